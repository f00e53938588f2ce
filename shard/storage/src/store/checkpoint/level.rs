//! Writes the changes of a large shard as its newest LSM level.
//!
//! The cost depends only on the changes: the rows in older levels are not rewritten.
//!
//! Invariants:
//!
//! * A deleted or expired key gets a tombstone if an older level may contain it.
//! * A range deletion removes the extents that it covers completely from the shard's record, and
//!   a large one is cut out of the others (`cut`). Each row in the range that is still visible gets a
//!   tombstone.
//! * A large file without tombstones, among whose keys no older entry lies, joins the base at once. So ascending keys are
//!   written only once.
//! * The tables are on disk before the checkpoint that refers to them; the orphan sweep drops
//!   the tables of a checkpoint that failed.
//!
//! What is absent: which shards have levels (`preload`), and their record (`merge`).

use std::sync::Arc;

use bytes::Bytes;

use super::changes::{Change, PREFETCHED_CHANGES, ShardChanges, prefetch};
use super::cut;
use super::progress::CheckpointProgress;
use crate::range::KeyRange;
use crate::store::catalog::RedbFile;
use crate::store::catalog::table_files::Destination;
use crate::store::error::{StoreError, guarded};
use crate::store::loss;
use crate::store::memtable::Cell;
use crate::store::record::{Extent, ShardState};
use crate::store::row;
use crate::store::snapshot::ReadSnapshot;
use crate::store::snapshot::large_rows::LargeRows;
use crate::store::snapshot::merged_rows::MergedRows;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::stack::MergeTally;
use crate::store::table::Appender;
use crate::store::table::summary::Sampler;

/// A newly written level of a shard, and the parts of the older levels that range deletions have
/// left.
#[derive(Clone, Debug, Default)]
pub(crate) struct BuiltLevel {
    /// The new extents, in key order.
    pub(super) extents: Vec<Extent>,
    /// The older levels, the newest first.
    pub(super) older: Vec<Vec<Extent>>,
    pub(super) tally: MergeTally,
    /// Number of visible rows that range deletions have removed.
    pub(super) range_deleted: u64,
    /// True if range deletions may have left rows that no clip covers.
    pub(super) leaves_rows: bool,
}

/// Writes a level, table by table.
pub(super) struct LevelBuilder<'a> {
    changes: &'a [Change<'a>],
    /// The shard's rows in the older levels.
    below: Option<Arc<ShardRows>>,
    large_rows: LargeRows,
    /// Deleted ranges that have not been scanned for rows yet.
    ranges: std::vec::IntoIter<KeyRange>,
    /// Scan of the visible rows in the current deleted range.
    deleted: Option<MergedRows>,
    /// The next key of the `deleted` scan, and the size of its row.
    deleted_key: Option<Bytes>,
    deleted_bytes: u64,
    /// True if the rows in the deleted ranges were counted in advance.
    is_counted: bool,
    /// Version given to the tombstones of range deletions.
    version: u64,
    now_ms: u64,
    progress: &'a CheckpointProgress,

    built: BuiltLevel,
    stored: Vec<u8>,
    /// The open table has a tombstone.
    has_tombstones: bool,
    /// The last table has joined the base.
    extends_base: bool,
}

impl<'a> LevelBuilder<'a> {
    /// Creates a builder positioned before the first key. `version`: the version of the newest
    /// command.
    pub(super) fn new(
        current: &ReadSnapshot,
        changes: &'a ShardChanges<'_>,
        version: u64,
        redb: &RedbFile,
    ) -> Result<LevelBuilder<'a>, StoreError> {
        let (mut built, mut below) = (BuiltLevel::default(), None);
        let mut is_counted = false;
        let ranges = KeyRange::joined(&changes.deleted);
        if let Some(old) = changes.old {
            let mut rows =
                current.shard(old.group, redb.metrics())?.expect("the shard has a record");
            if !changes.lost.is_empty() {
                let rest = loss::without(&rows, changes.lost, redb.options().piece_bytes)?;
                rows = Arc::new(current.rows_of(&rest, redb.metrics()));
            }
            let remaining = cut::remaining(&rows, &ranges, redb.options().piece_bytes)?;
            // Without the tombstones of a removed extent, older rows would count as deleted again.
            let is_small = remaining.leaves_rows && !remaining.has_large;
            let count = || guarded("walk over rows", || visible_rows(&rows, &ranges)).ok();
            let counted = is_small.then(count).flatten();
            is_counted = counted.is_some();
            below = Some(rows);
            built.leaves_rows = remaining.leaves_rows || !changes.lost.is_empty();
            if built.leaves_rows {
                let rest = Arc::new(ShardState::clone(old).with_extents(&remaining.levels));
                below = Some(Arc::new(current.rows_of(&rest, redb.metrics())));
                // The visible rows are assumed to shrink like the entries of all levels.
                let (before, after) = (entries(&old.to_levels()), entries(&remaining.levels));
                let deleted = u128::from(old.rows) * before.saturating_sub(after) / before.max(1);
                built.range_deleted = counted.unwrap_or(deleted as u64);
            }
            built.older = remaining.levels;
        }
        Ok(LevelBuilder {
            changes: &changes.changes,
            below,
            large_rows: LargeRows::from_level(0),
            ranges: ranges.into_iter(),
            deleted: None,
            deleted_key: None,
            deleted_bytes: 0,
            is_counted,
            version,
            now_ms: changes.now_ms,
            progress: changes.progress,

            built,
            stored: Vec::new(),
            has_tombstones: false,
            extends_base: false,
        })
    }

    /// Writes the next rows as one new table. Returns true if there are more.
    ///
    /// # Errors
    ///
    /// Errors of redb, or damage of the rows in deleted ranges.
    pub(super) fn append(
        &mut self,
        redb: &RedbFile,
        to: Destination<'_>,
    ) -> Result<bool, StoreError> {
        let size =
            self.below.as_ref().map_or((0, 0), |below| (below.state.rows, below.state.bytes));
        let (mut has_more, bytes_max) = (true, redb.table_bytes(to));
        let table = redb.write_table(to, |rows| {
            let mut sampler = Sampler::new(size, redb.options().piece_bytes);
            has_more = self.step(rows, &mut sampler)?;
            while has_more && rows.bytes() < bytes_max {
                has_more = self.step(rows, &mut sampler)?;
            }
            // Ignore read errors: damage in older levels must not keep newer rows from being written.
            let (summary, hits) = sampler.finish(|key| self.below.as_ref()?.get(key).ok()?);
            self.built.tally.puts_new -= hits.puts;
            self.built.tally.deletes_hit += hits.deletes;
            Ok(Some(summary))
        })?;
        // A file needs no hold here: it is written within the commit that refers to it, when none is removed.
        let Some(extent) = table.map(|table| table.extent) else { return Ok(has_more) };
        // Small files would stay small in the base, while levels are joined.
        let is_large =
            self.extends_base || extent.totals.is_some_and(|it| it.bytes >= bytes_max / 4);
        let may_join =
            !std::mem::take(&mut self.has_tombstones) && is_large && extent.table.is_file();
        self.extends_base = may_join && self.add_to_base(&extent).is_some();
        if !self.extends_base {
            self.built.extents.push(extent);
        }
        Ok(has_more)
    }

    /// `None` if older entries lie within the clip of `new`, or may do so.
    fn add_to_base(&mut self, new: &Extent) -> Option<()> {
        let (below, (base, above)) = (self.below.as_ref()?, self.built.older.split_last_mut()?);
        let overlaps = |old: &Extent| old.clip.clip(&new.clip).is_some();
        let at = base.partition_point(|old| old.clip.start < new.clip.start);
        if base.is_empty() || above.iter().flatten().chain(base.get(at)).any(overlaps) {
            return None;
        }
        // The clips of the base reach beyond their last rows.
        if let Some(last) = base[..at].last_mut().filter(|old| overlaps(old)) {
            let file =
                below.file(below.state.extents.iter().position(|old| old.table == last.table)?)?;
            file.totals_in(&KeyRange::new(new.clip.start.clone(), last.clip.end.clone()))
                .ok()
                .filter(|it| it.rows == 0)?;
            last.clip.end = Some(new.clip.start.clone());
        }
        base.insert(at, new.clone());
        Some(())
    }

    pub(super) fn finish(self) -> BuiltLevel {
        self.built
    }

    /// Processes the next key; false if there is none.
    fn step(&mut self, rows: &mut Appender<'_>, sampler: &mut Sampler) -> Result<bool, StoreError> {
        self.find_deleted()?;
        let deleted = self.deleted_key.as_deref();
        let comes_first = |change: &&Change<'a>| deleted.is_none_or(|deleted| change.0 <= deleted);
        if let Some((key, cell)) = self.changes.first().filter(comes_first) {
            if self.changes.len().is_multiple_of(PREFETCHED_CHANGES) {
                prefetch(self.changes);
            }
            self.changes = &self.changes[1..];
            if deleted == Some(*key) {
                self.deleted_key = None;
            }
            self.change(rows, sampler, key, cell)?;
            return Ok(true);
        }
        let Some(key) = self.deleted_key.take() else { return Ok(false) };
        sampler.note_deleted(&key, self.deleted_bytes);
        self.delete(rows, &key, self.version)?;
        Ok(true)
    }

    /// Reads the next visible row of a deleted range ahead.
    fn find_deleted(&mut self) -> Result<(), StoreError> {
        let Some(below) = &self.below else { return Ok(()) };
        while self.deleted_key.is_none() {
            let Some(deleted) = &mut self.deleted else {
                let Some(range) = self.ranges.next() else { return Ok(()) };
                self.deleted = Some(MergedRows::new(below, range, false));
                continue;
            };
            let Some(entry) = deleted.next(|_| ())? else {
                self.deleted = None;
                continue;
            };
            let key = entry.key();
            // Verify the entry: a damaged key may have misled the range search, so that the wrong
            // rows would be deleted or kept.
            let found = row::decode_entry(key, entry.stored())
                .map_err(|what| below.corrupt(entry.position, what))?;
            if found.is_some() {
                self.built.range_deleted += u64::from(!self.is_counted);
                self.deleted_bytes = (key.len() + entry.stored().len()) as u64;
                self.deleted_key = Some(Bytes::copy_from_slice(key));
            }
        }
        Ok(())
    }

    /// Writes the new state of a key.
    fn change(
        &mut self,
        rows: &mut Appender<'_>,
        sampler: &mut Sampler,
        key: &[u8],
        cell: &Cell,
    ) -> Result<(), StoreError> {
        self.progress.merged_row();
        let Some(row) = cell.row_at(self.now_ms) else {
            self.built.tally.deletes += 1;
            let Some(below) = self.below.as_ref().filter(|below| below.may_have(key)) else {
                return Ok(());
            };
            self.built.tally.deletes_hit +=
                u64::from(sampler.note_tombstone(key, self.large_rows.find(below, key)));
            return self.delete(rows, key, cell.version);
        };
        self.built.tally.puts += 1;
        self.built.tally.puts_new += 1;
        sampler.note(key, Some(row.value.len()));
        row::encode_borrowed(key, &row, &mut self.stored);
        rows.push(key, &self.stored)
    }

    fn delete(
        &mut self,
        rows: &mut Appender<'_>,
        key: &[u8],
        version: u64,
    ) -> Result<(), StoreError> {
        self.has_tombstones = true;
        row::encode_deletion(key, version, &mut self.stored);
        rows.push(key, &self.stored)
    }
}

/// Number of visible rows in `ranges`.
fn visible_rows(rows: &Arc<ShardRows>, ranges: &[KeyRange]) -> Result<u64, StoreError> {
    let mut count = 0;
    for range in ranges {
        let mut scan = MergedRows::new(rows, range.clone(), false);
        while let Some(entry) = scan.next(|_| ())? {
            let found = row::decode_entry(entry.key(), entry.stored());
            count += u64::from(matches!(found, Ok(Some(_))));
        }
    }
    Ok(count)
}

/// Number of rows and tombstones in `levels`.
fn entries(levels: &[Vec<Extent>]) -> u128 {
    let totals = levels.iter().flatten().filter_map(|extent| extent.totals);
    totals.map(|totals| u128::from(totals.rows)).sum()
}
