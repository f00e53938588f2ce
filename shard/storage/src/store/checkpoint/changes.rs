//! The changes that frozen memtables of one shard make in redb, and whether they need a new table.
//!
//! Only the newest state of each key counts. Two ways of writing are fast in redb, as measured:
//! sorted `insert`s into a table if a small share of its rows changes, and appending to a new table
//! with a cursor if a large share does. A shard is therefore *updated* in place or *rewritten* into
//! a new table, see [`REWRITE_SHARE`]. A new table needs space beside the old one: on a disk
//! without that space the shard is updated.

use std::sync::Arc;

use parking_lot::RwLockReadGuard;

use super::progress::CheckpointProgress;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::memtable::{Cell, MemtableData, prefetch_values};
use crate::store::metrics::StoreMetrics;
use crate::store::record::{Extent, ShardState};
use crate::store::shard::Frozen;
use crate::store::snapshot::ReadSnapshot;
use crate::store::snapshot::shard_rows::ShardRows;

/// A shard is rewritten if at least 1/`REWRITE_SHARE` of its rows change. In place a change costs 5
/// to 20 µs; rewriting costs 1 to 1.7 µs for every row of the shard.
pub(super) const REWRITE_SHARE: u64 = 6;

/// The newest state of one key.
pub(super) type Change<'a> = (&'a [u8], &'a Cell);

/// The changes that frozen memtables of one shard make in redb.
pub(super) struct ShardChanges<'a> {
    /// The shard's record before the changes. `None`: the shard has no rows.
    pub(super) old: Option<&'a Arc<ShardState>>,
    /// The changed keys in key order, without keys that a range deletion hides.
    pub(super) changes: Vec<Change<'a>>,
    /// Ranges deleted from the old rows.
    pub(super) deleted: Vec<KeyRange>,
    /// The bad blocks that are given up.
    pub(super) lost: &'a [crate::store::LostBlock],
    /// The keys that the shard owns.
    pub(super) range: &'a KeyRange,
    /// Rows that are expired at this time are left out.
    pub(super) now_ms: u64,
    pub(super) progress: &'a CheckpointProgress,
}

impl<'a> ShardChanges<'a> {
    /// Collects the changes of `memtables` (see [`visible_memtables`]). `newest` is the frozen form
    /// of the last of these memtables.
    pub(super) fn new(
        old: Option<&'a Arc<ShardState>>,
        newest: &'a Frozen,
        memtables: &'a [RwLockReadGuard<'_, MemtableData>],
    ) -> ShardChanges<'a> {
        let (changes, deleted) = newest_changes(memtables);
        let (range, now_ms) = (&newest.shared.range, newest.now_ms);
        let progress = &newest.shared.store.metrics().progress;
        ShardChanges { old, changes, deleted, lost: &newest.lost, range, now_ms, progress }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.deleted.is_empty()
    }

    /// The extents of the old rows.
    pub(super) fn extents(&self) -> &'a [Extent] {
        self.old.map_or(&[][..], |state| &state.extents)
    }

    /// Opens the shard's existing rows in redb, if it has any.
    pub(super) fn open_old_rows(
        &self,
        current: &ReadSnapshot,
        metrics: &StoreMetrics,
    ) -> Result<Option<Arc<ShardRows>>, StoreError> {
        match self.old {
            Some(state) => current.shard(state.group, metrics),
            None => Ok(None),
        }
    }

    /// True if a new table is cheaper than updating the old tables, or if some new rows lie in no
    /// extent. With `saves_space`, only the second reason counts.
    pub(super) fn must_rewrite(&self, saves_space: bool) -> bool {
        let old_rows = self.old.map_or(0, |state| state.rows);
        if !saves_space && self.changes.len() as u64 * REWRITE_SHARE >= old_rows {
            return true;
        }
        let mut rest = &self.changes[..];
        for extent in self.extents() {
            let (below, after) = split_at_end(rest, &extent.clip);
            let lies_outside =
                |(key, cell): &Change<'_>| cell.content.is_some() && !extent.clip.encloses(key);
            if below.iter().any(lies_outside) {
                return true;
            }
            rest = after;
        }
        rest.iter().any(|(_, cell)| cell.content.is_some())
    }
}

/// Returns the memtables that are still visible, oldest first, and whether the shard was cleared
/// before them. Clearing hides all older memtables and the rows in redb.
pub(super) fn visible_memtables<'a>(
    batch: &[&'a Frozen],
) -> (Vec<RwLockReadGuard<'a, MemtableData>>, bool) {
    let emptied_at = batch.iter().rposition(|frozen| frozen.memtable.hides_older());
    let visible = &batch[emptied_at.unwrap_or(0)..];
    (visible.iter().map(|frozen| frozen.memtable.read_ordered()).collect(), emptied_at.is_some())
}

/// The newest state of each key in `memtables` (oldest first), in key order, and the ranges deleted
/// from the rows below them. Keys that a range deletion hides are left out.
fn newest_changes<'a>(
    memtables: &'a [RwLockReadGuard<'_, MemtableData>],
) -> (Vec<Change<'a>>, Vec<KeyRange>) {
    let mut changes: Vec<Change<'a>> = Vec::new();
    for (position, memtable) in memtables.iter().enumerate().rev() {
        let newer = &memtables[position + 1..];
        let hidden = |key: &[u8]| {
            newer.iter().any(|memtable| memtable.tombstones().version_at(key).is_some())
        };
        changes.extend(memtable.newest().filter(|(key, _)| !hidden(key)));
    }
    // The sort is stable, so of equal keys the newest comes first. It only has to merge sorted
    // runs.
    changes.sort_by_key(|(key, _)| *key);
    changes.dedup_by(|(later, _), (first, _)| later == first);
    let deleted = memtables.iter().flat_map(|memtable| memtable.tombstones().ranges()).collect();
    (changes, deleted)
}

/// The number of changes that [`prefetch`] reads.
pub(super) const PREFETCHED_CHANGES: usize = 32;

/// Brings the first of `changes` into the processor's cache. Rows that are neighbours by key lie far apart in a memtable,
/// and the cache misses of a short loop overlap.
pub(super) fn prefetch(changes: &[Change<'_>]) {
    let mut values = [&[][..]; PREFETCHED_CHANGES];
    for (value, (_, cell)) in values.iter_mut().zip(changes) {
        *value = cell.content.as_ref().map_or(&[], |content| &content.value[..]);
    }
    prefetch_values(&values);
}

/// Splits `changes`, which are in key order, at the end of `clip`.
pub(super) fn split_at_end<'c, 'a>(
    changes: &'c [Change<'a>],
    clip: &KeyRange,
) -> (&'c [Change<'a>], &'c [Change<'a>]) {
    let end = match &clip.end {
        Some(end) => changes.partition_point(|(key, _)| *key < &end[..]),
        None => changes.len(),
    };
    changes.split_at(end)
}
