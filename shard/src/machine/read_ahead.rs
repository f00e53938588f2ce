//! Read-ahead of collection pages for a call that runs as a transaction.
//!
//! Each page that such a call lacks costs a round of locks and another run. So the transaction also locks pages that the call
//! may need next, from all its collections. The bytes that it holds at least double with each round, as far as the parents
//! of further pages are known, so the number of rounds grows with their logarithm. Beyond 8 MiB they grow only in proportion to the
//! bytes that the call has used.
//!
//! Invariant: read-ahead stays below the limits of a transaction, and leaves room for the pages that are really needed.
//!
//! What is absent: locking the pages (the router).

use super::base_rows::LockedRows;
use super::overlay::READ_BYTES_MAX;
use crate::collection::{Child, Head, Kind, Node};
use bytes::Bytes;
use flotilla_storage::pages;
use std::collections::BTreeSet;

/// A transaction with fewer pages reads none ahead: most commands need only one path through a tree.
const PAGES_MIN: usize = 6;

/// A call that uses the pages it gets, as a scan does, receives this multiple of them, up to
/// `GROWN_BYTES_MAX`.
const GROWTH: usize = 8;
const GROWN_BYTES_MAX: usize = 8 << 20;

/// Read-ahead leaves a limit divided by this unused.
const RESERVE_DIVISOR: usize = 16;

/// What one run of a call has done with pages.
#[derive(Default)]
pub(super) struct PageUse {
    /// The names of the pages that the call needed and did not get.
    pub(super) missed: BTreeSet<Bytes>,
    /// The bytes of the pages that it got, counted at each access.
    pub(super) used_bytes: usize,
}

/// The pages of one collection that are not locked, but whose parents are.
struct Frontier {
    /// True if the call has missed one of these pages.
    is_needed: bool,
    /// Names and estimated sizes, nearest to a missed page first.
    pages: Vec<(Bytes, usize)>,
}

impl PageUse {
    /// The names of the pages to lock before the next run. A transaction may lock `key_bytes_max`
    /// bytes of keys.
    pub(super) fn read_ahead(&self, locked: &LockedRows, key_bytes_max: usize) -> Vec<Bytes> {
        if self.missed.is_empty() {
            return Vec::new();
        }
        let (mut page_count, mut page_bytes, mut key_bytes, mut value_bytes) = (0, 0, 0, 0);
        for (key, row) in &locked.rows {
            let bytes = row.as_ref().map_or(0, |row| row.value.len());
            key_bytes += key.len();
            value_bytes += bytes;
            if pages::is_name(key) {
                page_count += 1;
                page_bytes += bytes;
            }
        }
        if page_count < PAGES_MIN {
            return Vec::new();
        }
        let grown = (self.used_bytes.min(page_bytes) * GROWTH).min(GROWN_BYTES_MAX);
        let room = |max: usize, held: usize| (max - max / RESERVE_DIVISOR).saturating_sub(held);
        // Beyond that, the pages double only as far as the call uses them.
        let doubled = page_bytes.min(GROWN_BYTES_MAX.max(self.used_bytes * 2));
        let mut values_left = grown.max(doubled).min(room(READ_BYTES_MAX, value_bytes));
        let mut keys_left = room(key_bytes_max, key_bytes);

        let mut frontiers: Vec<_> =
            locked.rows.keys().filter_map(|key| self.frontier(locked, key)).collect();
        // Small collections go first, so that a large one of which little is needed cannot starve them.
        frontiers.sort_by_key(|it| (!it.is_needed, it.pages.len()));
        let take = |(name, bytes): (Bytes, usize)| {
            values_left = values_left.checked_sub(bytes)?;
            keys_left = keys_left.checked_sub(name.len())?;
            Some(name)
        };
        frontiers.into_iter().flat_map(|it| it.pages).map_while(take).collect()
    }

    /// The frontier of the collection at `key`; `None` unless that is a collection with pages.
    fn frontier(&self, locked: &LockedRows, key: &Bytes) -> Option<Frontier> {
        let row = locked.rows.get(key)?.as_ref().filter(|row| row.kind != Kind::String)?;
        let head = Head::read(&row.value)?;
        let number = head.number?;
        let mut left: Vec<Child> = head.roots.iter().flat_map(Node::sized_children).collect();
        let mut lacking = Vec::new();
        while let Some(child) = left.pop() {
            let name = pages::name(key, number, child.page);
            match locked.rows.get(&name) {
                None => lacking.push((name, child.bytes)),
                Some(Some(row)) if child.level > 0 => {
                    let node = Node::read(row.value.clone()).filter(|it| it.level() == child.level);
                    left.extend(node.iter().flat_map(Node::sized_children));
                }
                Some(_) => {}
            }
        }
        let missed = lacking.iter().position(|(name, _)| self.missed.contains(name));
        let mut placed: Vec<_> = lacking.into_iter().enumerate().collect();
        placed.sort_by_key(|(at, _)| at.abs_diff(missed.unwrap_or(0)));
        let pages = placed.into_iter().map(|(_, page)| page).collect();
        Some(Frontier { is_needed: missed.is_some(), pages })
    }
}
