//! A scan of client keys: it skips the stored collection [pages](crate::pages) without reading
//! them.

use std::sync::Arc;

use bytes::Bytes;

use super::cursor::Cursor;
use super::gap_finder::GapFinder;
use crate::pages;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::PinnedMemtable;
use crate::store::row::Row;
use crate::store::snapshot::merged_rows::KeyState;
use crate::store::snapshot::shard_rows::ShardRows;

/// Like [`Cursor`], but skips the key range of collection pages.
pub(crate) struct KeysCursor {
    current: Option<Cursor>,
    /// Starts the second part of the scan, on the other side of the pages' range. Lazy, because
    /// most scans end earlier.
    beyond: Option<Box<dyn FnOnce() -> Cursor>>,
}

impl KeysCursor {
    /// See [`Cursor::new`]. If `allows_pages` is false, nothing is skipped.
    pub(crate) fn new(
        pinned: Vec<PinnedMemtable>,
        redb: Option<&Arc<ShardRows>>,
        (range, allows_pages): (KeyRange, bool),
        reverse: bool,
        keys_only: bool,
        rows_max: usize,
        gaps: Option<GapFinder>,
    ) -> KeysCursor {
        let [first, second] = match pages::around(&range).filter(|_| allows_pages) {
            None => [Some(range), None],
            Some([below, above]) if reverse => [above, below],
            Some(parts) => parts,
        };
        let beyond = second.map(|range| {
            let (pinned, redb, gaps) = (pinned.clone(), redb.cloned(), gaps.clone());
            let begin = move || {
                Cursor::new(pinned, redb.as_ref(), range, reverse, keys_only, rows_max)
                    .with_gaps(gaps)
            };
            Box::new(begin) as Box<dyn FnOnce() -> Cursor>
        });
        let current = first
            .map(|it| Cursor::new(pinned, redb, it, reverse, keys_only, rows_max).with_gaps(gaps));
        KeysCursor { current, beyond }
    }

    /// The size of all entries so far, also of deleted and hidden ones.
    pub(crate) fn passed_bytes(&self) -> u64 {
        self.current.as_ref().map_or(0, |cursor| cursor.passed_bytes)
    }

    /// The next row.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Row)>, StoreError> {
        Ok(self.next_within(u64::MAX)?.and_then(|(key, row)| Some((key, row?))))
    }

    /// See [`Cursor::next_within`].
    pub(crate) fn next_within(&mut self, bytes_max: u64) -> Result<Option<KeyState>, StoreError> {
        loop {
            if let Some(cursor) = &mut self.current
                && let Some(row) = cursor.next_within(bytes_max)?
            {
                return Ok(Some(row));
            }
            let Some(begin) = self.beyond.take() else { return Ok(None) };
            let passed_bytes = self.passed_bytes();
            self.current.insert(begin()).passed_bytes = passed_bytes;
        }
    }
}
