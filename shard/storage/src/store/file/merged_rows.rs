//! Scans the rows of a shard in key order: merges its LSM levels, and returns only the newest entry
//! of each key.
//!
//! [`MergedRows`] returns stored rows and tombstones undecoded, for callers that copy them;
//! [`ShardRowsCursor`] verifies and decodes rows, for readers.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use redb::AccessGuard;

use super::shard_rows::{ShardRows, StoredRows};
use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::row::{self, Row};

/// An entry of a table as stored: a row or a tombstone, not verified.
pub(crate) struct StoredEntry {
    /// Index of the entry's extent in the shard's list of extents.
    pub(crate) position: usize,
    pub(crate) key: AccessGuard<'static, &'static [u8]>,
    pub(crate) stored: AccessGuard<'static, &'static [u8]>,
}

/// One level in a scan, with its next entry read ahead.
struct LevelWalk {
    /// Index range of the level in the shard's list of extents.
    level: Range<usize>,
    /// The part of the scanned range that comes after the current extent; `None` if nothing is
    /// left.
    rest: Option<KeyRange>,
    current: Option<ExtentWalk>,
    head: Option<StoredEntry>,
}

/// The scan of a level's current extent.
struct ExtentWalk {
    position: usize,
    rows: StoredRows,
    /// The last key read; before the first read, the key at which the scan began.
    last: Vec<u8>,
}

/// A scan of stored entries over some levels of a shard, in key order or in reverse.
pub(crate) struct MergedRows {
    shard: Arc<ShardRows>,
    /// The scanned levels, newest first.
    levels: Vec<LevelWalk>,
    reverse: bool,
    /// Extents are compared with their totals before any of their rows is returned.
    verifies: bool,
    /// Index of the extent that was read last.
    position: Option<usize>,
}

impl MergedRows {
    /// A scan of `range` over all levels.
    pub(crate) fn new(shard: &Arc<ShardRows>, range: KeyRange, reverse: bool) -> MergedRows {
        MergedRows::of_levels(shard, shard.levels(), range, reverse)
    }

    fn of_levels(
        shard: &Arc<ShardRows>,
        levels: &[Range<usize>],
        range: KeyRange,
        reverse: bool,
    ) -> MergedRows {
        let walk = |level: &Range<usize>| {
            let rest = Some(range.clone()).filter(|range| !range.is_empty());
            LevelWalk { level: level.clone(), rest, current: None, head: None }
        };
        let levels = levels.iter().map(walk).collect();
        MergedRows { shard: shard.clone(), levels, reverse, verifies: false, position: None }
    }

    /// A scan for copying `levels` (indexes into the shard's list of levels): each extent is first
    /// verified against its totals.
    pub(crate) fn verified(
        shard: &Arc<ShardRows>,
        levels: Range<usize>,
        range: KeyRange,
    ) -> MergedRows {
        let rows = MergedRows::of_levels(shard, &shard.levels()[levels], range, false);
        MergedRows { verifies: true, ..rows }
    }

    /// The key of the next entry.
    pub(crate) fn peek(&mut self) -> Result<Option<&[u8]>, StoreError> {
        let next = self.next_level()?;
        Ok(next.map(|level| self.levels[level].head.as_ref().expect("it has one").key.value()))
    }

    /// Returns the newest entry of the next key. Calls `take` for each older entry of that key, and
    /// then for the returned entry.
    ///
    /// # Errors
    ///
    /// Errors of redb. [`StoreError::Corrupt`] if a hidden entry is damaged: its real key may be
    /// another one, whose row would be lost silently. The returned entry is not verified.
    pub(crate) fn next(
        &mut self,
        mut take: impl FnMut(&StoredEntry),
    ) -> Result<Option<StoredEntry>, StoreError> {
        let Some(newest) = self.next_level()? else { return Ok(None) };
        let entry = self.levels[newest].head.take().expect("the next level has an entry");
        for older in &mut self.levels[newest + 1..] {
            if let Some(hidden) = older.head.take_if(|head| head.key.value() == entry.key.value()) {
                row::decode_entry(hidden.key.value(), hidden.stored.value())
                    .map_err(|what| self.shard.corrupt(hidden.position, what))?;
                take(&hidden);
            }
        }
        take(&entry);
        Ok(Some(entry))
    }

    /// Continues at the first entry within `range`.
    fn seek(&mut self, range: Option<&KeyRange>) {
        for walk in &mut self.levels {
            (walk.current, walk.head, walk.rest) = (None, None, range.cloned());
        }
    }

    /// The newest level that has the next key.
    fn next_level(&mut self) -> Result<Option<usize>, StoreError> {
        for level in 0..self.levels.len() {
            self.fill(level)?;
        }
        let mut next: Option<(usize, &[u8])> = None;
        for (level, walk) in self.levels.iter().enumerate() {
            let Some(head) = &walk.head else { continue };
            let key = head.key.value();
            let comes_first = |best: &[u8]| if self.reverse { key > best } else { key < best };
            if next.is_none_or(|(_, best)| comes_first(best)) {
                next = Some((level, key));
            }
        }
        Ok(next.map(|(level, _)| level))
    }

    /// Reads the next entry of a level ahead, unless one is already buffered.
    fn fill(&mut self, level: usize) -> Result<(), StoreError> {
        while self.levels[level].head.is_none() {
            let Some(walk) = &mut self.levels[level].current else {
                match self.next_extent(level)? {
                    true => continue,
                    false => return Ok(()),
                }
            };
            let position = walk.position;
            self.position = Some(position);
            let entry = if self.reverse { walk.rows.next_back() } else { walk.rows.next() };
            let Some(entry) = entry else {
                self.shard.check_edge(position, &walk.last)?;
                self.levels[level].current = None;
                continue;
            };
            let walking = |error| StoreError::database("walk over rows", error);
            let (key, stored) = entry.map_err(walking)?;
            walk.last.clear();
            walk.last.extend_from_slice(key.value());
            self.levels[level].head = Some(StoredEntry { position, key, stored });
        }
        Ok(())
    }

    /// Begins the next extent of a level that overlaps the rest of the range; false if there is none.
    fn next_extent(&mut self, level: usize) -> Result<bool, StoreError> {
        let walk = &mut self.levels[level];
        let Some(rest) = walk.rest.take() else { return Ok(false) };
        let extents = &self.shard.state.extents[walk.level.clone()];
        // The clips are disjoint and in key order.
        let found = if self.reverse {
            let before = match &rest.end {
                Some(end) => extents.partition_point(|extent| extent.clip.start < *end),
                None => extents.len(),
            };
            before.checked_sub(1)
        } else {
            let ended = |end: &Option<Bytes>| end.as_ref().is_some_and(|end| *end <= rest.start);
            Some(extents.partition_point(|extent| ended(&extent.clip.end)))
        };
        let clip = found.and_then(|found| extents.get(found)?.clip.clip(&rest));
        let Some((found, clip)) = found.zip(clip) else { return Ok(false) };
        let position = walk.level.start + found;
        walk.rest = if self.reverse {
            Some(KeyRange { start: rest.start, end: Some(clip.start.clone()) })
        } else {
            clip.end.clone().map(|start| KeyRange { start, end: rest.end })
        }
        .filter(|rest| !rest.is_empty());
        self.position = Some(position);
        match self.verifies {
            true => self.shard.verify_extent(position)?,
            false => self.shard.check_extent(position)?,
        }
        let Some(rows) = self.shard.walk(position, &clip)? else { return Ok(true) };
        let begin = if self.reverse { clip.end.as_ref() } else { Some(&clip.start) };
        let last = begin.map_or_else(Vec::new, |begin| begin.to_vec());
        if !last.is_empty() {
            self.shard.check_edge(position, &last)?;
        }
        self.levels[level].current = Some(ExtentWalk { position, rows, last });
        Ok(true)
    }
}

/// A key and its row; `None` if the key is deleted.
pub(crate) type KeyState = (Bytes, Option<Row>);

/// A scan of a shard's rows in redb, in key order or in reverse.
pub(crate) struct ShardRowsCursor {
    rows: MergedRows,
}

impl ShardRowsCursor {
    /// Scans the rows of `range`.
    pub(crate) fn new(shard: &Arc<ShardRows>, range: KeyRange, reverse: bool) -> ShardRowsCursor {
        ShardRowsCursor { rows: MergedRows::new(shard, range, reverse) }
    }

    /// Returns the next row or tombstone. With `keys_only` a value is left out, but is still verified.
    pub(crate) fn next(&mut self, keys_only: bool) -> Result<Option<KeyState>, StoreError> {
        let next = guarded("walk over rows", || self.next_unguarded(keys_only));
        match next {
            Ok(next) => Ok(next),
            Err(error) => self.rows.shard.report(self.rows.position, Err(error)),
        }
    }

    /// Continues at the first row within `range`.
    pub(crate) fn seek(&mut self, range: Option<KeyRange>) {
        self.rows.seek(range.as_ref());
    }

    fn next_unguarded(&mut self, keys_only: bool) -> Result<Option<KeyState>, StoreError> {
        let Some(entry) = self.rows.next(|_| ())? else { return Ok(None) };
        let key = Bytes::copy_from_slice(entry.key.value());
        let row = row::decode_entry(&key, entry.stored.value())
            .map_err(|what| self.rows.shard.corrupt(entry.position, what))?;
        let row =
            row.map(|row| if keys_only { row.with_value(Bytes::new()) } else { row.to_row() });
        Ok(Some((key, row)))
    }
}
