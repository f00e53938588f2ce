//! An ordered scan of a shard: merges memtables and redb, and skips deleted keys.
//!
//! Sources are ordered from the newest memtable to redb; for equal keys the newest source wins.
//! Memtables are read in chunks at the pinned version, and their lock is held only briefly for each
//! chunk.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::gap_finder::GapFinder;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::key::Key;
use crate::store::memtable::tombstones::Tombstones;
use crate::store::memtable::{Cell, PinnedMemtable};
use crate::store::row::Row;
use crate::store::snapshot::merged_rows::{KeyState, ShardRowsCursor};
use crate::store::snapshot::shard_rows::ShardRows;

/// Number of keys read from a memtable per acquisition of its lock; that takes about ten
/// microseconds.
const CHUNK_KEYS: usize = 128;

/// A scan does not read the values in memtables. Passing one costs about as much as this many stored bytes.
const CELL_BYTES: u64 = 32;

/// One memtable in a scan.
struct MemtableSource {
    pinned: PinnedMemtable,
    chunk: VecDeque<(Key, Cell)>,
    /// The part of the range that has not been read yet. `None`: the memtable is exhausted.
    rest: Option<KeyRange>,
}

impl MemtableSource {
    /// Reads the next chunk if the current one is used up.
    fn fill(&mut self, reverse: bool, chunk_keys: usize) {
        while self.chunk.is_empty() {
            let Some(rest) = &mut self.rest else { return };
            let last = self.pinned.chunk(rest.bounds(), reverse, chunk_keys, &mut self.chunk);
            match last {
                None => self.rest = None,
                Some(key) if reverse => rest.end = Some(key.to_bytes()),
                Some(key) => rest.start = KeyRange::successor(key.as_slice()),
            }
        }
    }
}

/// The redb rows of a scan, with the next key read ahead.
struct RedbSource {
    cursor: ShardRowsCursor,
    head: Option<KeyState>,
    ended: bool,
}

/// A scan of the rows of a range, at one version.
pub(crate) struct Cursor {
    /// The memtables, newest first.
    sources: Vec<MemtableSource>,
    redb: Option<RedbSource>,
    range: KeyRange,
    gaps: Option<GapFinder>,
    /// Range deletions of all memtables that have any.
    tombstones: Vec<Arc<Tombstones>>,
    reverse: bool,
    keys_only: bool,
    chunk_keys: usize,
    /// The size of all entries so far, also of deleted and hidden ones.
    pub(crate) passed_bytes: u64,
}

impl Cursor {
    /// A scan of `range` over `pinned` (newest first) and, below them, `redb`. `rows_max`:
    /// about how many rows the caller will read.
    pub(crate) fn new(
        pinned: Vec<PinnedMemtable>,
        redb: Option<&Arc<ShardRows>>,
        range: KeyRange,
        reverse: bool,
        keys_only: bool,
        rows_max: usize,
    ) -> Cursor {
        let tombstones = pinned
            .iter()
            .map(PinnedMemtable::tombstones)
            .filter(|tombstones| !tombstones.is_empty())
            .cloned()
            .collect();
        let source = |pinned| {
            let rest = Some(range.clone());
            MemtableSource { pinned, chunk: VecDeque::new(), rest }
        };
        Cursor {
            sources: pinned.into_iter().map(source).collect(),
            redb: redb.map(|redb| RedbSource {
                cursor: ShardRowsCursor::new(redb, range.clone(), reverse),
                head: None,
                ended: false,
            }),
            range,
            gaps: None,
            tombstones,
            reverse,
            keys_only,
            chunk_keys: rows_max.min(CHUNK_KEYS),
            passed_bytes: 0,
        }
    }

    /// Makes the scan use and extend the shard's [gaps](crate::store::read::gaps).
    pub(crate) fn with_gaps(self, gaps: Option<GapFinder>) -> Cursor {
        Cursor { gaps, ..self }
    }

    /// The next row.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Row)>, StoreError> {
        Ok(self.next_within(u64::MAX)?.and_then(|(key, row)| Some((key, row?))))
    }

    /// The next row, or else the deleted key at which the passed bytes reach `bytes_max`. That is never the first key of
    /// the scan. So a scan that begins again at that key advances, and its gap adjoins this one.
    pub(crate) fn next_within(&mut self, bytes_max: u64) -> Result<Option<KeyState>, StoreError> {
        let found = loop {
            let before = self.passed_bytes;
            let key = match self.next_key()? {
                Some((key, None)) => key,
                found => break found,
            };
            let last = (before > 0 && self.passed_bytes >= bytes_max).then(|| key.clone());
            let bytes = self.passed_bytes - before;
            if let Some(bound) = self.gaps.as_mut().and_then(|it| it.pass(key, bytes, self.reverse))
            {
                self.jump(bound);
            }
            if let Some(last) = last {
                break Some((last, None));
            }
        };
        if let Some(gaps) = &mut self.gaps {
            gaps.end_run();
        }
        Ok(found)
    }

    /// Continues at `bound`, or in reverse below it.
    fn jump(&mut self, bound: Bytes) {
        let ahead = match self.reverse {
            true => KeyRange::new(Bytes::new(), Some(bound)),
            false => KeyRange::new(bound, None),
        };
        let rest = self.range.clip(&ahead);
        for source in &mut self.sources {
            source.chunk.clear();
            source.rest.clone_from(&rest);
        }
        if let Some(redb) = &mut self.redb {
            (redb.head, redb.ended) = (None, rest.is_none());
            redb.cursor.seek(rest);
        }
    }

    /// The next key that has a row or is deleted.
    fn next_key(&mut self) -> Result<Option<KeyState>, StoreError> {
        for source in &mut self.sources {
            source.fill(self.reverse, self.chunk_keys);
        }
        self.fill_redb()?;

        let heads = self.sources.iter().filter_map(|source| source.chunk.front());
        let keys = heads.map(|(key, _)| key.as_slice());
        let newest = if self.reverse { keys.max() } else { keys.min() };
        let redb_key = self.redb.as_ref().and_then(|redb| redb.head.as_ref());
        let from_redb = match (newest, redb_key) {
            (None, None) => return Ok(None),
            (Some(_), None) => false,
            (None, Some(_)) => true,
            (Some(key), Some((redb_key, _))) if self.reverse => &redb_key[..] > key,
            (Some(key), Some((redb_key, _))) => &redb_key[..] < key,
        };
        if let Some(redb) = self.redb.as_mut().filter(|_| from_redb) {
            self.passed_bytes += redb.cursor.last_bytes;
            return Ok(redb.head.take());
        }
        Ok(self.take_newest())
    }

    /// Removes the next memtable key from all sources that contain it, and returns its newest state.
    fn take_newest(&mut self) -> Option<KeyState> {
        let mut taken: Option<(Key, Cell)> = None;
        let mut next: Option<usize> = None;
        // Find the first source with the smallest key (in reverse: the largest). It is the newest
        // source that has this key.
        for (position, source) in self.sources.iter().enumerate() {
            let Some((key, _)) = source.chunk.front() else { continue };
            let beats = next.is_none_or(|best| {
                let (best, _) =
                    self.sources[best].chunk.front().expect("the source has a next cell");
                if self.reverse { key > best } else { key < best }
            });
            if beats {
                next = Some(position);
            }
        }
        for source in &mut self.sources[next?..] {
            match (&taken, source.chunk.front()) {
                (None, _) => taken = source.chunk.pop_front(),
                (Some((key, _)), Some((same, _))) if key == same => {
                    source.chunk.pop_front();
                }
                _ => {}
            }
        }
        let (key, cell) = taken?;
        self.passed_bytes += key.as_slice().len() as u64 + CELL_BYTES;
        if let Some(redb) = &mut self.redb
            && redb.head.as_ref().is_some_and(|(redb_key, _)| &redb_key[..] == key.as_slice())
        {
            self.passed_bytes += redb.cursor.last_bytes;
            redb.head = None;
        }
        let deleted = self.deleted_at(key.as_slice());
        let mut row = cell.to_row().filter(|_| deleted.is_none_or(|at| at <= cell.version));
        if let Some(row) = row.as_mut().filter(|_| self.keys_only) {
            row.value = Bytes::new();
        }
        Some((key.to_bytes(), row))
    }

    /// Reads the next key of redb ahead. Of a deleted range only the first key is read, and counts as
    /// deleted.
    fn fill_redb(&mut self) -> Result<(), StoreError> {
        let Some(redb) = self.redb.as_mut().filter(|it| it.head.is_none() && !it.ended) else {
            return Ok(());
        };
        let Some((key, row)) = redb.cursor.next(self.keys_only)? else {
            redb.ended = true;
            return Ok(());
        };
        let deleted = self.tombstones.iter().find_map(|tombstones| tombstones.range_at(&key));
        redb.head = Some((key, row.filter(|_| deleted.is_none())));
        if let Some(deleted) = deleted {
            let rest = if self.reverse {
                Some(KeyRange { start: self.range.start.clone(), end: Some(deleted.start) })
            } else {
                deleted.end.map(|start| KeyRange { start, end: self.range.end.clone() })
            };
            let rest = rest.filter(|rest| !rest.is_empty());
            redb.ended = rest.is_none();
            redb.cursor.seek(rest);
        }
        Ok(())
    }

    /// Version of the newest range deletion that covers `key`.
    fn deleted_at(&self, key: &[u8]) -> Option<u64> {
        self.tombstones.iter().filter_map(|tombstones| tombstones.version_at(key)).max()
    }
}
