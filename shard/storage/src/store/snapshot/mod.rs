//! The state of the file as of one read transaction, shared by all readers until the next commit.
//!
//! With the shared snapshot, a get starts no transaction and opens no table. Snapshots must be
//! dropped soon: redb cannot reuse pages that a snapshot may still read, so the file grows.
//!
//! The *generation* of a shard counts how often its rows were replaced as a whole: by an import, or
//! because the shard was removed. Memtables of an older generation than a snapshot's must not be
//! combined with that snapshot: they hold changes to different rows.
//!
//! * `shard_rows`, `merged_rows`: lookups and scans through the levels of one record.
//! * `scrub`, `health`: comparing rows with their totals, and the damage that is known.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use flotilla_mutation::all::{Mutation, planted};
use foldhash::fast::FixedState;
use redb::ReadTransaction;

use self::health::Health;
use self::shard_rows::ShardRows;
use crate::GroupId;
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;
use crate::store::record::sharing::{self, TableUsers, Tables};
use crate::store::record::{Extent, ShardState};
use crate::store::table::TableId;
use crate::store::table::file::folder::TableFolder;
use crate::store::table::file::reader::TableFile;
use crate::store::table::filters::KnownTables;

pub(super) mod health;
pub(super) mod large_rows;
pub(super) mod merged_rows;
mod scrub;
pub(super) mod shard_rows;

/// Generation of each shard; missing means 0.
pub(crate) type Generations = BTreeMap<GroupId, u64>;

/// The state of the file as of one read transaction.
pub(crate) struct ReadSnapshot {
    pub(crate) transaction: Arc<ReadTransaction>,
    /// The shards' records and opened tables. The hasher has a fixed seed: iteration order decides
    /// which levels are merged first, and must be the same in each run of a simulation.
    shards: HashMap<GroupId, ShardEntry, FixedState>,
    pub(crate) generations: Arc<Generations>,
    health: Arc<Health>,
    known: Arc<KnownTables>,
    folder: Arc<TableFolder>,
    /// Number of the file's opening that the transaction belongs to.
    opening: u64,
    /// Number of the next table.
    pub(crate) table_next: u64,
    /// The extents that `shards` have in redb by table, and the bytes of their rows; computed on first use.
    tables: OnceLock<Tables>,
    live_bytes: OnceLock<u64>,
}

#[derive(Clone)]
struct ShardEntry {
    state: Arc<ShardState>,
    files: HeldFiles,
    has_tables_in_redb: bool,
    bytes_above: u64,
    opened: OnceLock<Arc<ShardRows>>,
}

/// The file of each extent of a record; `None` for a table in redb.
type HeldFiles = Arc<[Option<Arc<TableFile>>]>;

fn hold_files(folder: &Arc<TableFolder>, state: &ShardState) -> HeldFiles {
    state.extents.iter().map(|extent| Some(folder.hold(extent.table, extent.seal?))).collect()
}

impl ShardEntry {
    fn new(folder: &Arc<TableFolder>, state: Arc<ShardState>) -> ShardEntry {
        let has_tables_in_redb = state.extents_in_redb().next().is_some();
        let bytes_above = state.extents_above().iter().map(|extent| state.bytes_of(extent)).sum();
        ShardEntry {
            files: hold_files(folder, &state),
            state,
            has_tables_in_redb,
            bytes_above,
            opened: OnceLock::new(),
        }
    }
}

impl ReadSnapshot {
    /// The snapshot of a store that is being opened.
    pub(crate) fn first(
        transaction: ReadTransaction,
        states: Vec<Arc<ShardState>>,
        table_next: u64,
        health: Arc<Health>,
        known: Arc<KnownTables>,
        folder: Arc<TableFolder>,
    ) -> ReadSnapshot {
        let shards = states
            .into_iter()
            .map(|state| (state.group, ShardEntry::new(&folder, state)))
            .collect();
        let (transaction, opening) = (Arc::new(transaction), health.opening());
        let (generations, tables, live_bytes) = Default::default();
        ReadSnapshot {
            transaction,
            shards,
            generations,
            health,
            known,
            folder,
            opening,
            table_next,
            tables,
            live_bytes,
        }
    }

    /// The snapshot after a commit or a reopening. The extents of unchanged records are not looked at.
    pub(crate) fn next(
        &self,
        transaction: ReadTransaction,
        states: impl IntoIterator<Item = Arc<ShardState>>,
        table_next: u64,
        generations: Arc<Generations>,
    ) -> ReadSnapshot {
        let entry = |state: Arc<ShardState>| match self.has(&state) {
            true => ShardEntry { opened: OnceLock::new(), ..self.shards[&state.group].clone() },
            false => ShardEntry::new(&self.folder, state),
        };
        let (transaction, opening) = (Arc::new(transaction), self.health.opening());
        ReadSnapshot {
            transaction,
            generations,
            opening,
            table_next,
            ..self.with(states.into_iter().map(entry))
        }
    }

    /// This snapshot for a reader that keeps it for long: it holds the files of no other shard than `group`.
    pub(crate) fn only(&self, group: GroupId) -> Arc<ReadSnapshot> {
        if planted(Mutation::ReaderHoldsAllFiles) {
            return Arc::new(self.with(self.shards.values().cloned()));
        }
        Arc::new(self.with(self.shards.get(&group).cloned()))
    }

    /// This snapshot with `state` as its only record.
    pub(crate) fn with_record(&self, state: Arc<ShardState>) -> Arc<ReadSnapshot> {
        Arc::new(self.with([ShardEntry::new(&self.folder, state)]))
    }

    /// The description of a known bad block that hides keys of `group`. Does not read the disk.
    pub(crate) fn bad_block(&self, group: GroupId) -> Option<String> {
        let mut extents = self.state(group)?.extents.iter();
        extents.find_map(|it| self.folder.failed_reads.first_in(it.table, &it.clip))
    }

    /// As [`ReadSnapshot::rows_of`], but without what is known about damage, so that only the rows decide whether they are intact.
    pub(crate) fn unbiased_rows(
        &self,
        state: &Arc<ShardState>,
        metrics: &StoreMetrics,
    ) -> ShardRows {
        ReadSnapshot { health: Arc::default(), known: Arc::default(), ..self.with([]) }
            .rows_of(state, metrics)
    }

    fn with(&self, shards: impl IntoIterator<Item = ShardEntry>) -> ReadSnapshot {
        ReadSnapshot {
            transaction: self.transaction.clone(),
            shards: shards.into_iter().map(|entry| (entry.state.group, entry)).collect(),
            generations: self.generations.clone(),
            health: self.health.clone(),
            known: self.known.clone(),
            folder: self.folder.clone(),
            opening: self.opening,
            table_next: self.table_next,
            tables: OnceLock::new(),
            live_bytes: OnceLock::new(),
        }
    }

    /// True if `state` itself is a record of this snapshot, and not only equal to one.
    pub(crate) fn has(&self, state: &Arc<ShardState>) -> bool {
        self.state(state.group).is_some_and(|own| Arc::ptr_eq(own, state))
    }

    /// The record of `group`; `None` before its first checkpoint, and if it cannot be read.
    pub(crate) fn state(&self, group: GroupId) -> Option<&Arc<ShardState>> {
        self.shards.get(&group).map(|shard| &shard.state)
    }

    /// Number of the file's opening that the snapshot belongs to.
    pub(crate) fn opening(&self) -> u64 {
        self.opening
    }

    pub(crate) fn generation(&self, group: GroupId) -> u64 {
        self.generations.get(&group).copied().unwrap_or(0)
    }

    /// The rows of `group`; each table is opened once per snapshot. `None` before the first
    /// checkpoint.
    pub(crate) fn shard(
        &self,
        group: GroupId,
        metrics: &StoreMetrics,
    ) -> Result<Option<Arc<ShardRows>>, StoreError> {
        let generation = self.generation(group);
        if let Some(damage) = self.health.damage(group, generation) {
            return Err(damage);
        }
        let Some(shard) = self.shards.get(&group) else { return Ok(None) };
        if let Some(opened) = shard.opened.get() {
            return Ok(Some(opened.clone()));
        }
        let opened = || Arc::new(self.rows_of(&shard.state, metrics));
        Ok(Some(shard.opened.get_or_init(opened).clone()))
    }

    /// Opens the rows that the record `state` refers to. It may differ from the shard's record in
    /// this snapshot.
    pub(crate) fn rows_of(&self, state: &Arc<ShardState>, metrics: &StoreMetrics) -> ShardRows {
        let health = (self.health.clone(), self.generation(state.group), self.opening);
        let files = match self.has(state) {
            true => self.shards[&state.group].files.clone(),
            false => hold_files(&self.folder, state),
        };
        ShardRows::new(&self.transaction, state, files, &self.known, health, metrics.clone())
    }

    /// As [`ReadSnapshot::shard`], for a merge: a shard without levels appears as a base, whose extent has totals.
    pub(crate) fn levelled(
        &self,
        group: GroupId,
        metrics: &StoreMetrics,
    ) -> Result<Option<Arc<ShardRows>>, StoreError> {
        Ok(self.shard(group, metrics)?.map(|rows| {
            if rows.state.has_levels() {
                return rows;
            }
            let base = ShardState::clone(&rows.state).with_extents(&rows.state.to_levels());
            Arc::new(self.rows_of(&Arc::new(base), metrics))
        }))
    }

    /// Runs `read`, which reads rows of `group`. If damaged pages were found, verifies all rows of
    /// the shard and runs `read` again: the first run may have missed rows, or returned rows that
    /// newer entries hide.
    ///
    /// # Errors
    ///
    /// Errors of `read` and of [`ReadSnapshot::verify`].
    pub(crate) fn verified<T>(
        &self,
        group: GroupId,
        metrics: &StoreMetrics,
        read: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            let found = read()?;
            if !self.verify(group, metrics)? {
                return Ok(found);
            }
        }
    }

    /// Verifies that no damaged page hides or changes rows of `group`. Cheap if no damage was
    /// found. Returns true if the rows had to be scanned, because it was not yet known which of
    /// them are damaged.
    ///
    /// # Errors
    ///
    /// If a damaged page hides or changes rows: the shard is not read from then on.
    /// [`StoreError::Reopened`] if damage was found and the file was reopened since: its pages may
    /// have changed under this snapshot.
    pub(crate) fn verify(
        &self,
        group: GroupId,
        metrics: &StoreMetrics,
    ) -> Result<bool, StoreError> {
        if self.health.damaged_pages() > 0 && self.opening != self.health.opening() {
            return Err(StoreError::Reopened);
        }
        let shard = (group, self.generation(group));
        if !self.shards.contains_key(&group) || !self.health.needs_verification(shard) {
            return Ok(false);
        }
        self.health.verify(shard, || self.scrub(group, metrics))?;
        Ok(true)
    }

    /// True if some page of the file is known to be damaged. Tables must then be verified before
    /// they are dropped, because redb frees all pages that they refer to.
    pub(crate) fn has_damaged_pages(&self) -> bool {
        self.health.has_damaged_pages()
    }

    /// Verifies all rows of `group` and returns the number of damaged rows.
    ///
    /// # Errors
    ///
    /// As [`ShardRows::scrub`].
    pub(crate) fn scrub(&self, group: GroupId, metrics: &StoreMetrics) -> Result<u64, StoreError> {
        let generation = self.generation(group);
        if let Some(damage) = self.health.damage(group, generation) {
            return Err(damage);
        }
        let Some(shard) = self.shards.get(&group) else { return Ok(0) };
        let damaged_pages = self.health.damaged_pages();
        // Opens the tables again: the pages leading to them may have been damaged since.
        let rows = self.rows_of(&shard.state, metrics);
        let damaged_rows = rows.scrub()?;
        self.health.mark_verified((group, generation), self.opening, damaged_pages);
        Ok(damaged_rows)
    }

    /// The records of all shards and gifts.
    pub(crate) fn states(&self) -> impl Iterator<Item = &Arc<ShardState>> {
        self.shards.values().map(|shard| &shard.state)
    }

    /// The records that have tables in redb.
    pub(crate) fn states_in_redb(&self) -> impl Iterator<Item = &Arc<ShardState>> {
        self.shards.values().filter(|shard| shard.has_tables_in_redb).map(|shard| &shard.state)
    }

    /// The bytes of all levels above the bases.
    pub(crate) fn bytes_above(&self) -> u64 {
        self.shards.values().map(|shard| shard.bytes_above).sum()
    }

    /// Number of extents that refer to each table in redb, over all shards.
    pub(crate) fn table_uses(&self) -> BTreeMap<TableId, usize> {
        let mut uses = BTreeMap::new();
        for extent in self.states_in_redb().flat_map(|state| state.extents_in_redb()) {
            *uses.entry(extent.table).or_default() += 1;
        }
        uses
    }

    /// The extents of all records in redb, by table.
    pub(crate) fn tables(&self) -> &Tables {
        self.tables.get_or_init(|| sharing::tables_of(self.states_in_redb()))
    }

    /// Bytes of the rows in redb that records refer to. Shared rows count once.
    pub(crate) fn redb_live_bytes(&self) -> u64 {
        *self.live_bytes.get_or_init(|| self.tables().values().map(TableUsers::bytes).sum())
    }

    /// True if a clip of another record overlaps one of `state`, a record of this snapshot.
    pub(crate) fn shares_rows(&self, state: &ShardState) -> bool {
        state.extents.iter().any(|extent| self.is_shared(state.group, extent))
    }

    /// True if a clip of another record overlaps `extent`, which `group` has in this snapshot.
    fn is_shared(&self, group: GroupId, extent: &Extent) -> bool {
        self.tables().get(&extent.table).is_some_and(|users| users.overlap(group, &extent.clip))
    }

    /// True if a damaged record may refer to `table`. It is then neither changed nor dropped.
    pub(crate) fn is_preserved(&self, table: TableId) -> bool {
        self.health.is_preserved(table)
    }

    /// True if another record, readable or not, may have rows of `extent` in redb.
    pub(crate) fn may_be_shared(&self, group: GroupId, extent: &Extent) -> bool {
        self.is_preserved(extent.table) || self.is_shared(group, extent)
    }

    /// All tables of rows in the file.
    pub(crate) fn row_tables(&self) -> Result<Vec<TableId>, StoreError> {
        let names =
            guarded("list tables", || crate::store::database::list_tables(&self.transaction))?;
        Ok(names.iter().filter_map(|name| TableId::from_name(name)).collect())
    }
}

/// Changes of a commit other than rows: the difference between two snapshots.
#[derive(Debug, Default)]
pub(crate) struct Committed {
    /// The new shard records.
    pub(crate) states: Vec<Arc<ShardState>>,
    /// Groups whose records were removed.
    pub(crate) removed: Vec<GroupId>,
    /// Groups whose rows were replaced as a whole, or removed with the shard: they get a new
    /// generation.
    pub(crate) replaced: Vec<GroupId>,
    pub(crate) table_next: u64,
}

impl Committed {
    /// The result of a commit that changes neither a record nor the table counter of `current`.
    pub(crate) fn unchanged(current: &ReadSnapshot) -> Committed {
        Committed { table_next: current.table_next, ..Committed::default() }
    }
}
