//! Scans the rows of a shard in key order: merges its LSM levels, and returns only the newest entry
//! of each key.
//!
//! [`MergedRows`] returns stored rows and tombstones undecoded, for callers that copy them;
//! [`ShardRowsCursor`] verifies and decodes rows, for readers.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::shard_rows::ShardRows;
use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::row::{self, Row};
use crate::store::table::{Entry, Walk};

/// An entry of a table as stored: a row or a tombstone, not verified.
pub(crate) struct StoredEntry {
    /// Index of the entry's extent in the shard's list of extents.
    pub(crate) position: usize,
    entry: Entry,
}

impl StoredEntry {
    pub(crate) fn key(&self) -> &[u8] {
        self.entry.key()
    }

    pub(crate) fn stored(&self) -> &[u8] {
        self.entry.stored()
    }
}

/// One level in a scan.
struct LevelWalk {
    /// Index range of the level in the shard's list of extents.
    level: Range<usize>,
    /// The part of the scanned range that comes after the current extent; `None` if nothing is
    /// left.
    rest: Option<KeyRange>,
    current: Option<ExtentWalk>,
}

/// The scan of a level's current extent.
struct ExtentWalk {
    position: usize,
    rows: Walk,
    /// The last key read; before the first read, the key at which the scan began.
    last: Vec<u8>,
}

/// A scan of stored entries over some levels of a shard, in key order or in reverse.
pub(crate) struct MergedRows {
    shard: Arc<ShardRows>,
    /// The scanned levels, newest first.
    levels: Vec<LevelWalk>,
    /// The next entry of each level, with the level's index. The one that the scan returns next is last.
    heads: Vec<(usize, StoredEntry)>,
    /// The levels whose next entry has yet to be read.
    unread: Vec<usize>,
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
            LevelWalk { level: level.clone(), rest, current: None }
        };
        let (heads, unread) = (Vec::with_capacity(levels.len()), (0..levels.len()).rev().collect());
        let levels = levels.iter().map(walk).collect();
        MergedRows {
            shard: shard.clone(),
            levels,
            heads,
            unread,
            reverse,
            verifies: false,
            position: None,
        }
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
        self.read_heads()?;
        Ok(self.heads.last().map(|(_, head)| head.key()))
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
        self.read_heads()?;
        let Some((newest, entry)) = self.heads.pop() else { return Ok(None) };
        self.unread.push(newest);
        while let Some((older, hidden)) = self.heads.pop_if(|(_, head)| head.key() == entry.key()) {
            self.unread.push(older);
            row::decode_entry(hidden.key(), hidden.stored())
                .map_err(|what| self.shard.corrupt(hidden.position, what))?;
            take(&hidden);
        }
        take(&entry);
        Ok(Some(entry))
    }

    /// Continues at the first entry within `range`.
    fn seek(&mut self, range: Option<&KeyRange>) {
        for walk in &mut self.levels {
            (walk.current, walk.rest) = (None, range.cloned());
        }
        self.heads.clear();
        self.unread = (0..self.levels.len()).rev().collect();
    }

    fn read_heads(&mut self) -> Result<(), StoreError> {
        while let Some(&level) = self.unread.last() {
            if let Some(head) = self.read(level)? {
                let comes_later = |(other, entry): &(usize, StoredEntry)| {
                    let order = entry.key().cmp(head.key());
                    let order = if self.reverse { order.reverse() } else { order };
                    order.then(other.cmp(&level)).is_gt()
                };
                // Most rows come from the base, so the search from the end is short.
                let place = self.heads.iter().rposition(comes_later).map_or(0, |later| later + 1);
                self.heads.insert(place, (level, head));
            }
            self.unread.pop();
        }
        Ok(())
    }

    /// The next entry of a level.
    fn read(&mut self, level: usize) -> Result<Option<StoredEntry>, StoreError> {
        loop {
            let Some(walk) = &mut self.levels[level].current else {
                match self.next_extent(level)? {
                    true => continue,
                    false => return Ok(None),
                }
            };
            let position = walk.position;
            self.position = Some(position);
            let Some(entry) = walk.rows.next().transpose()? else {
                self.shard.check_edge(position, &walk.last)?;
                self.levels[level].current = None;
                continue;
            };
            entry.key().clone_into(&mut walk.last);
            return Ok(Some(StoredEntry { position, entry }));
        }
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
        let rows = self.shard.walk_clip(position, &clip, self.reverse)?;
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

/// A scan of a shard's rows on disk, in key order or in reverse.
pub(crate) struct ShardRowsCursor {
    rows: MergedRows,
    /// The size of all entries of the last key, in all levels.
    pub(crate) last_bytes: u64,
}

impl ShardRowsCursor {
    /// Scans the rows of `range`.
    pub(crate) fn new(shard: &Arc<ShardRows>, range: KeyRange, reverse: bool) -> ShardRowsCursor {
        ShardRowsCursor { rows: MergedRows::new(shard, range, reverse), last_bytes: 0 }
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
        self.last_bytes = 0;
        let count = |entry: &StoredEntry| {
            self.last_bytes += (entry.key().len() + entry.stored().len()) as u64
        };
        let Some(entry) = self.rows.next(count)? else { return Ok(None) };
        let key = Bytes::copy_from_slice(entry.key());
        let row = row::decode_entry(&key, entry.stored())
            .map_err(|what| self.rows.shard.corrupt(entry.position, what))?;
        let row =
            row.map(|row| if keys_only { row.with_value(Bytes::new()) } else { row.to_row() });
        Ok(Some((key, row)))
    }
}
