//! Lets a transaction rename or copy a large collection without reading its pages.
//!
//! The new head gets a provisional collection id, whose pages the overlay looks up in the locked
//! original. So later commands of the transaction use the new key as usual. Before it commits, the
//! router gives each such head real pages and their id.
//!
//! What is absent: copying the pages (the router's `transaction::copies`).

use bytes::Bytes;
use flotilla_storage::pages::{self, OWNER, PageId};
use std::collections::BTreeMap;

/// The most pages that one run remembers in all its [`BorrowedPages`]. A script could otherwise
/// multiply the pages that it has written by copying their collection.
const WRITTEN_MAX: usize = 1 << 18;

/// The pages that a provisional collection id stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BorrowedPages {
    /// The locked key of the original.
    pub from: Bytes,
    /// The collection id of the original.
    pub number: u128,
    /// The pages that the transaction had changed before, by page number; `None`: deleted.
    pub written: BTreeMap<u64, Option<Bytes>>,
}

/// Where a borrowed page is.
pub(super) enum BorrowedPage {
    Written(Option<Bytes>),
    /// In the original, under this name.
    Stored(Bytes),
}

/// The provisional collection ids of one run.
#[derive(Default)]
pub(super) struct Borrowings {
    pub(super) by_number: BTreeMap<u128, BorrowedPages>,
    written: usize,
}

impl Borrowings {
    /// Makes `number` stand for `original` with the further `changes`. Returns false at the limit.
    pub(super) fn add(
        &mut self,
        number: u128,
        mut original: BorrowedPages,
        changes: impl Iterator<Item = (u64, Option<Bytes>)>,
    ) -> bool {
        original.written.extend(changes.filter(|(page, _)| *page != OWNER));
        self.written += original.written.len() + 1;
        let has_room = self.written <= WRITTEN_MAX;
        if has_room {
            self.by_number.insert(number, original);
        }
        has_room
    }

    /// `None` unless the page belongs to a provisional id.
    pub(super) fn find(&self, id: PageId) -> Option<BorrowedPage> {
        let BorrowedPages { from, number, written } = self.by_number.get(&id.collection)?;
        Some(match written.get(&id.page) {
            Some(page) => BorrowedPage::Written(page.clone()),
            None => BorrowedPage::Stored(pages::name(from, *number, id.page)),
        })
    }
}
