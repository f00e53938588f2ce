//! The content of a checkpoint: frozen memtables of many shards merged into one redb transaction.
//!
//! Invariants:
//!
//! * Tables that were preloaded for large shards (`preload`) are referenced by this merge or never.
//! * A shard's rows, applied index, version, extents and meta change in the same commit.
//! * A gift is a copy of the record that the same commit writes for its giver.
//! * A table is dropped in the commit that removes its last reference, and its number is never
//!   reused. After a damaged row, a damaged page or a failed attempt the table may not be a valid
//!   B-tree, so it is left to the orphan sweep. So is a table that a damaged record may share.
//! * Rows that are expired at the timestamp of the newest merged command are not written to redb.
//! * An error names the shard that caused it, and other shards are not affected.
//!
//! What is absent: the choice between update and rewrite (`changes`), how a new table or a new level
//! is built (`rewrite`, `level`), and the reaction to errors (`checkpoint`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use redb::{ReadableTableMetadata, WriteTransaction};

use super::changes::{ShardChanges, split_at_end, visible_memtables};
use super::level::{BuiltLevel, LevelBuilder};
use super::preload::PreloadedTables;
use super::rewrite::{BuiltTable, TableBuilder};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::catalog::RedbFile;
use crate::store::catalog::contents::{self, SHARDS_TABLE};
use crate::store::catalog::table_files::Destination;
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;
use crate::store::record::{Extent, ShardState};
use crate::store::row;
use crate::store::shard::Frozen;
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::stack::MergeTally;
use crate::store::table::TableId;
use crate::store::table::row_tables;
use crate::store::table::totals::Totals;

/// Approximate limit on the bytes of tables that one checkpoint drops; dropping that much takes
/// some tenths of a second. The orphan sweep drops the remaining tables.
const DROPPED_BYTES_MAX: u64 = 128 << 20;

/// Result of merging the shards of one checkpoint.
#[derive(Debug, Default)]
pub(crate) struct MergeResult {
    /// Number of rows put or deleted in redb.
    pub(crate) rows: u64,
    /// Row count and tally of changes of each shard, for updating the shard's row estimates.
    pub(crate) shards: Vec<(GroupId, u64, MergeTally)>,
    /// Shards with damaged rows, which were copied as they are.
    pub(crate) damaged: BTreeSet<GroupId>,
    /// True if some unreferenced tables were not dropped.
    pub(crate) leaves_tables: bool,
    /// True if tables may have rows that no clip covers any more.
    pub(crate) leaves_rows: bool,
}

/// Why a merge failed.
pub(crate) struct MergeError {
    /// The shard that was being merged, if any.
    pub(crate) group: Option<GroupId>,
    pub(crate) error: StoreError,
}

impl From<StoreError> for MergeError {
    fn from(error: StoreError) -> MergeError {
        MergeError { group: None, error }
    }
}

/// Merges `batches` into `transaction`, which began at the state of `current`. Each batch has the
/// frozen memtables of one shard in the order in which they were frozen. `preloaded`: the result of
/// [`preload`](super::preload::preload) for the same batches. `drops_tables`: also drop
/// unreferenced tables, which redb has to read for that.
pub(crate) fn merge(
    transaction: &WriteTransaction,
    current: &ReadSnapshot,
    batches: &BTreeMap<GroupId, Vec<&Frozen>>,
    preloaded: &PreloadedTables,
    drops_tables: bool,
    redb: &RedbFile,
) -> Result<(Committed, MergeResult), MergeError> {
    if !preloaded.is_empty() && preloaded.opening != current.opening() {
        return Err(StoreError::Reopened.into());
    }
    let metrics = redb.metrics();
    let mut merger = Merger::new(transaction, current, preloaded, redb);
    let mut committed = Committed::default();
    {
        let recording = |error| StoreError::database("record a shard", error);
        let mut records = transaction
            .open_table(SHARDS_TABLE)
            .map_err(|error| StoreError::database("record a shard", error))?;
        for (group, batch) in batches {
            let state = guarded("merge a shard", || {
                let state = merger.shard(*group, batch)?;
                // Verify the shard first, or a damaged page could be rewritten with a valid
                // checksum.
                current.verify(*group, metrics)?;
                Ok(state)
            })
            .map_err(|error| MergeError { group: Some(*group), error })?;
            records.insert(group.0, &state.encode()[..]).map_err(recording)?;
            for number in batch.iter().filter_map(|frozen| frozen.gift) {
                let gift = merger.gift(number, &state);
                records.insert(number.0, &gift.encode()[..]).map_err(recording)?;
                committed.states.push(Arc::new(gift));
                committed.replaced.push(number);
            }
            committed.states.push(Arc::new(state));
        }
    }
    merger.finish(drops_tables)?;
    committed.table_next = merger.table_next;
    Ok((committed, merger.merged))
}

struct Merger<'a> {
    transaction: &'a WriteTransaction,
    current: &'a ReadSnapshot,
    preloaded: &'a PreloadedTables,
    redb: &'a RedbFile,
    metrics: &'a StoreMetrics,
    table_next: u64,
    /// Number of extents that refer to each table in redb. Unreferenced tables are dropped at the end.
    table_uses: BTreeMap<TableId, usize>,
    /// Tables with damaged rows.
    damaged_tables: BTreeSet<TableId>,
    /// Bytes of tables that lost a reference.
    released_bytes: BTreeMap<TableId, u64>,
    merged: MergeResult,
}

impl<'a> Merger<'a> {
    fn new(
        transaction: &'a WriteTransaction,
        current: &'a ReadSnapshot,
        preloaded: &'a PreloadedTables,
        redb: &'a RedbFile,
    ) -> Merger<'a> {
        Merger {
            transaction,
            current,
            preloaded,
            redb,
            metrics: redb.metrics(),
            table_next: current.table_next,
            table_uses: current.table_uses(),
            damaged_tables: BTreeSet::new(),
            released_bytes: BTreeMap::new(),
            merged: MergeResult::default(),
        }
    }

    /// Drops the unreferenced tables, and records the number of the next table.
    fn finish(&mut self, drops_tables: bool) -> Result<(), StoreError> {
        let is_sure = drops_tables && !self.current.has_damaged_pages();
        let mut dropped_bytes = 0;
        for (table, _) in self.table_uses.iter().filter(|(_, uses)| **uses == 0) {
            dropped_bytes += self.released_bytes.get(table).copied().unwrap_or(0);
            let is_much = self.redb.uses_levels() && dropped_bytes > DROPPED_BYTES_MAX;
            // Before levels are allowed, no table is shared.
            let is_preserved = self.redb.uses_levels() && self.current.is_preserved(*table);
            match is_sure && !is_much && !is_preserved && !self.damaged_tables.contains(table) {
                true => row_tables::delete(self.transaction, *table)?,
                false => self.merged.leaves_tables = true,
            }
        }
        match self.table_next == self.current.table_next {
            true => Ok(()),
            false => contents::write_table_next(self.transaction, self.table_next),
        }
    }
}

impl Merger<'_> {
    /// Merges one shard. Returns its new record.
    fn shard(&mut self, group: GroupId, batch: &[&Frozen]) -> Result<ShardState, StoreError> {
        let newest = batch.last().expect("every batch has a memtable");
        let before = self.current.state(group);
        if self.preloaded.levelled.contains(&group) {
            return self.levelled(group, batch, before);
        }
        let (totals, extents, tally) = match self.preloaded.tables.get(&group) {
            Some((table, loaded)) => {
                self.check_preloaded(*table, loaded.totals.rows)?;
                self.rewritten(group, *table, *loaded, &newest.shared.range)
            }
            None => self.rows(group, batch, before)?,
        };
        let Totals { rows, bytes, checksum } = totals;
        let empty = ShardState::empty(group, Bytes::new());
        let state = ShardState { rows, bytes, checksum, extents, ..empty };
        Ok(self.recorded(state, newest, before, tally))
    }

    /// Returns the record of the gift `number`, which replaces any earlier one, and updates the
    /// reference counts of tables.
    fn gift(&mut self, number: GroupId, giver: &ShardState) -> ShardState {
        self.acquire(giver);
        let current = self.current;
        if let Some(earlier) = current.state(number) {
            self.release(earlier);
            self.merged.leaves_rows = true;
        }
        ShardState { group: number, ..giver.clone() }
    }

    /// Completes the shard's new record from `rows` and the `newest` memtable, and updates the
    /// reference counts of tables.
    fn recorded(
        &mut self,
        rows: ShardState,
        newest: &Frozen,
        before: Option<&Arc<ShardState>>,
        tally: MergeTally,
    ) -> ShardState {
        self.acquire(&rows);
        if let Some(before) = before {
            self.release(before);
            // A table that the shard has given up stays if another record refers to it.
            let kept: BTreeSet<TableId> = rows.extents.iter().map(|extent| extent.table).collect();
            let stays =
                |old: &Extent| !kept.contains(&old.table) && self.table_uses[&old.table] > 0;
            let leaves_rows = before.extents_in_redb().any(stays);
            self.merged.leaves_rows |= leaves_rows;
        }
        self.merged.rows += tally.puts + tally.deletes;
        self.merged.shards.push((rows.group, rows.rows, tally));
        let applied = match planted(Mutation::CheckpointWithoutAppliedIndex) {
            true => before.map_or((0, 0), |state| state.applied),
            false => newest.applied,
        };
        ShardState { applied, version: newest.version, meta: newest.meta.clone(), ..rows }
    }

    /// Adds the changes to the shard as a new level, which is written now unless it was preloaded.
    /// Returns the new record.
    fn levelled(
        &mut self,
        group: GroupId,
        batch: &[&Frozen],
        before: Option<&Arc<ShardState>>,
    ) -> Result<ShardState, StoreError> {
        let newest = batch.last().expect("every batch has a memtable");
        let level = match self.preloaded.levels.get(&group) {
            Some(level) => {
                for Extent { table, totals, .. } in &level.extents {
                    self.check_preloaded(*table, totals.map_or(0, |totals| totals.rows))?;
                }
                level.clone()
            }
            None => self.write_level(batch, before)?,
        };
        let BuiltLevel { mut extents, older, tally, range_deleted, leaves_rows } = level;
        self.merged.leaves_rows |= leaves_rows;
        if let ([only], true) = (&mut extents[..], older.iter().all(Vec::is_empty)) {
            only.clip = newest.shared.range.clone();
        }
        let is_emptied = batch.iter().any(|frozen| frozen.memtable.hides_older());
        let old_rows = before.filter(|_| !is_emptied).map_or(0, |state| state.rows);
        let mut state = ShardState::empty(group, Bytes::new());
        state.rows = (old_rows + tally.puts_new).saturating_sub(tally.deletes_hit + range_deleted);
        state.now_ms = newest.now_ms;
        // If no older level has rows, the new level becomes the base.
        let has_older = older.iter().any(|level| !level.is_empty());
        let older = if has_older { older } else { Vec::new() };
        state.set_levels(std::iter::once(extents).chain(older).collect());
        Ok(self.recorded(state, newest, before, tally))
    }

    fn write_level(
        &mut self,
        batch: &[&Frozen],
        before: Option<&Arc<ShardState>>,
    ) -> Result<BuiltLevel, StoreError> {
        let newest = batch.last().expect("every batch has a memtable");
        let (memtables, is_emptied) = visible_memtables(batch);
        let changes = ShardChanges::new(before.filter(|_| !is_emptied), newest, &memtables);
        let mut builder = LevelBuilder::new(self.current, &changes, newest.version, self.redb)?;
        let mut has_more = !changes.is_empty();
        while has_more {
            let mut to = Destination::File;
            if !self.preloaded.in_files.contains(&newest.group()) {
                to = Destination::Redb(self.transaction, TableId(self.table_next));
                self.table_next += 1;
            }
            has_more = builder.append(self.redb, to)?;
        }
        Ok(builder.finish())
    }

    /// Writes the changes of the memtables. Returns the shard's new totals and extents.
    fn rows(
        &mut self,
        group: GroupId,
        batch: &[&Frozen],
        before: Option<&Arc<ShardState>>,
    ) -> Result<(Totals, Vec<Extent>, MergeTally), StoreError> {
        let newest = batch.last().expect("every batch has a memtable");
        let (memtables, is_emptied) = visible_memtables(batch);
        let changes = ShardChanges::new(before.filter(|_| !is_emptied), newest, &memtables);
        if changes.is_empty() || !changes.must_rewrite(self.preloaded.saves_space) {
            let (totals, tally) = self.update(&changes)?;
            return Ok((totals, changes.extents().to_vec(), tally));
        }
        let old_rows = changes.open_old_rows(self.current, self.metrics)?;
        let table = TableId(self.table_next);
        self.table_next += 1;
        let mut builder = TableBuilder::new(old_rows.as_ref(), &changes);
        builder.append(self.transaction, table, u64::MAX)?;
        Ok(self.rewritten(group, table, builder.built(), changes.range))
    }

    /// Writes the changes into the existing tables. Returns the shard's new totals. No other record
    /// has these rows: a shard that shares any gets a level instead (`preload`).
    fn update(&self, changes: &ShardChanges<'_>) -> Result<(Totals, MergeTally), StoreError> {
        let updating = |error| StoreError::database("update a table", error);
        let mut totals = changes.old.map_or_else(Totals::default, |state| state.totals());
        let mut tally = MergeTally::default();
        let mut stored = Vec::new();
        let mut rest = &changes.changes[..];
        for extent in changes.extents() {
            let (below, after) = split_at_end(rest, &extent.clip);
            rest = after;
            let clips: Vec<_> =
                changes.deleted.iter().filter_map(|range| range.clip(&extent.clip)).collect();
            if below.is_empty() && clips.is_empty() {
                continue;
            }
            let keys = below.iter().map(|(key, _)| KeyRange::only(&Bytes::copy_from_slice(key)));
            self.redb.note_changes(extent.table, keys.chain(clips.iter().cloned()));
            let mut table = row_tables::open_mut(self.transaction, extent.table)?;
            for clip in clips {
                let remove = |key: &[u8], stored: &[u8]| {
                    totals.remove(key, stored);
                    false
                };
                table.retain_in::<&[u8], _>(clip.bounds(), remove).map_err(updating)?;
            }
            for (key, cell) in below {
                changes.progress.merged_row();
                match cell.row_at(changes.now_ms) {
                    Some(row) => {
                        row::encode_borrowed(key, &row, &mut stored);
                        let old = table.insert(*key, &stored[..]).map_err(updating)?;
                        tally.puts += 1;
                        totals.add(key, &stored);
                        match old {
                            Some(old) => totals.remove(key, old.value()),
                            None => tally.puts_new += 1,
                        }
                    }
                    // The deleted key lies outside of every extent's clip, so the shard has no such
                    // row.
                    None if !extent.clip.encloses(key) => {}
                    None => {
                        tally.deletes += 1;
                        if let Some(old) = table.remove(*key).map_err(updating)? {
                            tally.deletes_hit += 1;
                            totals.remove(key, old.value());
                        }
                    }
                }
            }
        }
        Ok((totals, tally))
    }

    /// Checks that a preloaded table still contains its rows.
    fn check_preloaded(&self, table: TableId, loaded: u64) -> Result<(), StoreError> {
        let rows = row_tables::open_mut(self.transaction, table)?
            .len()
            .map_err(|error| StoreError::database("count rows", error))?;
        if rows == loaded { Ok(()) } else { Err(StoreError::Reopened) }
    }

    /// Replaces the tables of a shard with the newly built `table`.
    fn rewritten(
        &mut self,
        group: GroupId,
        table: TableId,
        loaded: BuiltTable,
        range: &KeyRange,
    ) -> (Totals, Vec<Extent>, MergeTally) {
        let BuiltTable { totals, damaged, tally } = loaded;
        // Register the table without references: if it is empty, it is dropped at the end like an
        // old table.
        self.table_uses.insert(table, 0);
        self.metrics.rewrites_total.inc();
        if damaged > 0 {
            self.metrics.corruptions_total.inc_by(damaged);
            self.merged.damaged.insert(group);
            let old = self.current.state(group).into_iter().flat_map(|state| &state.extents);
            self.damaged_tables.extend(old.map(|extent| extent.table));
        }
        let extent = Extent::new(table, range.clone());
        (totals, if totals.rows == 0 { Vec::new() } else { vec![extent] }, tally)
    }

    fn acquire(&mut self, state: &ShardState) {
        for extent in state.extents_in_redb() {
            *self.table_uses.entry(extent.table).or_default() += 1;
        }
    }

    fn release(&mut self, state: &ShardState) {
        for extent in state.extents_in_redb() {
            let bytes = state.bytes_of(extent);
            *self.released_bytes.entry(extent.table).or_default() += bytes;
            let uses =
                self.table_uses.get_mut(&extent.table).expect("every referenced table is counted");
            *uses -= 1;
        }
    }
}
