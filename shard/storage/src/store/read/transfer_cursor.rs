//! A scan of a shard for transfer to another store: each collection's head is followed by its
//! [pages](crate::pages), under their names. Client keys that look like page names are returned as
//! their aliases.
//!
//! Pages are reached only through their head, so the pages of removed collections never appear.

use std::sync::Arc;

use bytes::Bytes;

use super::cursor::Cursor;
use super::keys_cursor::KeysCursor;
use crate::pages::{self, OWNER, PageId};
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::PinnedMemtable;
use crate::store::row::Row;
use crate::store::snapshot::shard_rows::ShardRows;

/// The rows of a range in the [order](pages::order) of transfers.
pub(crate) struct TransferCursor {
    pinned: Vec<PinnedMemtable>,
    redb: Option<Arc<ShardRows>>,
    keys: KeysCursor,
    /// The key of the last head returned, and a cursor over its remaining pages.
    pages: Option<(Bytes, Cursor)>,
    now_ms: u64,
}

impl TransferCursor {
    /// See [`KeysCursor::new`]. Paged collections that have expired at `now_ms` are left out: some
    /// of their pages may already be removed.
    pub(crate) fn new(
        pinned: Vec<PinnedMemtable>,
        redb: Option<Arc<ShardRows>>,
        range: (KeyRange, bool),
        now_ms: u64,
    ) -> TransferCursor {
        // Transfers and comparisons read each range once, and rely on nothing but the stored rows.
        let keys =
            KeysCursor::new(pinned.clone(), redb.as_ref(), range, false, false, usize::MAX, None);
        TransferCursor { pinned, redb, keys, pages: None, now_ms }
    }

    /// Makes the cursor return next the pages, from `first` on, of the collection whose head has
    /// `key`.
    pub(crate) fn enter(&mut self, key: Bytes, first: PageId) {
        let (pinned, range) = (self.pinned.clone(), pages::from(first, false));
        let cursor = Cursor::new(pinned, self.redb.as_ref(), range, false, false, usize::MAX);
        self.pages = Some((key, cursor));
    }

    /// The size of all entries of keys so far, also of deleted and hidden ones.
    pub(crate) fn passed_bytes(&self) -> u64 {
        self.keys.passed_bytes()
    }

    /// The next row.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Row)>, StoreError> {
        if let Some((key, cursor)) = &mut self.pages
            && let Some((stored, row)) = cursor.next()?
        {
            return Ok(Some(([&key[..], &stored].concat().into(), row)));
        }
        self.pages = None;
        while let Some((key, row)) = self.keys.next()? {
            let key = pages::alias(key);
            match pages::number_in(&row) {
                Some(_) if row.is_expired(self.now_ms) => continue,
                Some(collection) => self.enter(key.clone(), PageId { collection, page: OWNER }),
                None => {}
            }
            return Ok(Some((key, row)));
        }
        Ok(None)
    }
}
