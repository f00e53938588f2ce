//! Reading the rows of one shard on disk: lookups, and access to the tables behind its extents.
//!
//! Every row is verified against its checksum before any part of it is returned; a damaged row is
//! an error that names shard and table. After an error in a newer level, a lookup never falls
//! through to an older row.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use flotilla_mutation::all::{Mutation, planted};
use redb::ReadTransaction;

use super::HeldFiles;
use super::health::Health;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;
use crate::store::record::levels::position_of;
use crate::store::record::{Extent, ShardState};
use crate::store::row::{self, Lookup, Row};
use crate::store::table::TableId;
use crate::store::table::file::reader::{ReadError, TableFile};
use crate::store::table::filters::{Filter, KnownTables};
use crate::store::table::row_tables::{self, RowTable};
use crate::store::table::summary::Summary;
use crate::store::table::totals::Totals;
use crate::store::table::{Walk, bloom};

/// An open table keeps its root page in memory, outside the cache. With so few rows the root may be
/// a leaf, and so as large as their values.
const ROOT_ROWS_MAX: u64 = 8;

/// A table whose root may be larger than this is opened for each use.
const KEPT_ROOT_BYTES_MAX: u64 = 64 << 10;

/// The rows of one shard as of one read transaction.
pub(crate) struct ShardRows {
    pub(crate) state: Arc<ShardState>,
    transaction: Arc<ReadTransaction>,
    /// The index range of each level in the record's extents, the newest level first.
    levels: Vec<Range<usize>>,
    files: HeldFiles,
    /// The table in redb of each extent of the record, in the same order; opened on first use.
    tables: Vec<OnceLock<Box<RowTable>>>,
    /// The Bloom filter of each table in redb above the base level; fetched on first use.
    filters: Vec<OnceLock<Arc<Filter>>>,
    known: Arc<KnownTables>,
    /// The `Health` that failures are reported to, the shard's generation, and the number of the
    /// file's opening.
    health: (Arc<Health>, u64, u64),
    metrics: StoreMetrics,
    uses_cache: bool,
}

impl ShardRows {
    /// Creates a reader for the rows that the record `state` refers to.
    pub(super) fn new(
        transaction: &Arc<ReadTransaction>,
        state: &Arc<ShardState>,
        files: HeldFiles,
        known: &Arc<KnownTables>,
        health: (Arc<Health>, u64, u64),
        metrics: StoreMetrics,
    ) -> ShardRows {
        let levels = state.levels();
        let base = levels.last().map_or(0, |base| base.start);
        ShardRows {
            state: state.clone(),
            transaction: transaction.clone(),
            levels,
            files,
            tables: state.extents.iter().map(|_| OnceLock::new()).collect(),
            filters: (0..base).map(|_| OnceLock::new()).collect(),
            known: known.clone(),
            health,
            metrics,
            uses_cache: true,
        }
    }

    /// The index range of each level in the record's extents, the newest level first.
    pub(crate) fn levels(&self) -> &[Range<usize>] {
        &self.levels
    }

    /// See [`KnownTables`].
    pub(crate) fn known(&self) -> &KnownTables {
        &self.known
    }

    /// The table of an extent. `unkept` holds one that must not stay open.
    fn table<'a>(
        &'a self,
        position: usize,
        unkept: &'a mut Option<RowTable>,
    ) -> Result<&'a RowTable, StoreError> {
        if let Some(table) = self.tables[position].get() {
            return Ok(table);
        }
        let id = self.state.extents[position].table;
        let opened = row_tables::open(&self.transaction, id).map_err(|error| {
            match error.is_missing_table() {
                true => corrupt(self.state.group, id, "the table does not exist".to_owned()),
                false => error,
            }
        })?;
        let totals = self.state.extents[position].totals.unwrap_or_else(|| self.state.totals());
        if totals.rows <= ROOT_ROWS_MAX && totals.bytes > KEPT_ROOT_BYTES_MAX {
            return Ok(unkept.insert(opened));
        }
        // Another reader may have opened the table first; both handles are equivalent.
        Ok(self.tables[position].get_or_init(|| Box::new(opened)))
    }

    /// The row under `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.get_in(&self.levels, key)
    }

    /// The row under `key` in the levels that are older than the one at index `level`.
    pub(crate) fn get_below(&self, level: usize, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.get_in(&self.levels[level + 1..], key)
    }

    /// The index of the level with the extent at `position`.
    pub(crate) fn level_of(&self, position: usize) -> usize {
        self.levels.partition_point(|level| level.end <= position)
    }

    pub(crate) fn is_file(&self, position: usize) -> bool {
        self.files[position].is_some()
    }

    /// Runs `read` on the file of an extent; `None` if its table is in redb.
    fn read_file<'a, T>(
        &'a self,
        position: usize,
        read: impl FnOnce(&'a Arc<TableFile>) -> Result<T, ReadError>,
    ) -> Option<Result<T, StoreError>> {
        let file = self.files[position].as_ref()?;
        Some(read(file).map_err(|error| file.failed(self.state.group, error)))
    }

    /// The stored estimates of an extent's table; `None` if it is in redb.
    pub(crate) fn summary(&self, position: usize) -> Result<Option<&Summary>, StoreError> {
        self.read_file(position, |file| file.summary()).transpose()
    }

    /// Reads all blocks of files that lie within clips, also behind a bad one. Other errors go before those of bad blocks.
    pub(crate) fn check_files(&self) -> Result<(), StoreError> {
        let errors = self.state.extents.iter().enumerate().filter_map(|(position, extent)| {
            self.read_file(position, |file| file.check(&extent.clip))?.err()
        });
        errors.min_by_key(StoreError::is_bad_block).map_or(Ok(()), Err)
    }

    pub(crate) fn file(&self, position: usize) -> Option<&TableFile> {
        self.files[position].as_deref()
    }

    /// The keys that known bad blocks hide in any level, as disjoint ranges in key order.
    pub(crate) fn bad_keys(&self) -> Vec<KeyRange> {
        let files = self.files.iter().zip(&self.state.extents);
        let keys = files.filter_map(|(file, extent)| Some(file.as_ref()?.bad_keys(&extent.clip)));
        KeyRange::joined(&Vec::from_iter(keys.flatten()))
    }

    /// Makes scans read files from the disk, even where they are cached.
    pub(crate) fn past_cache(self) -> ShardRows {
        ShardRows { uses_cache: false, ..self }
    }

    /// As [`ShardRows::totals_in`] for a file. If a bound lies in a bad block, the totals have no sum, and count all of
    /// that block: an extent is dropped when no rows seem to be left, so an estimate must never be too low.
    pub(crate) fn totals_at_most(
        &self,
        position: usize,
        part: &KeyRange,
    ) -> Result<Totals, StoreError> {
        let (file, extent) = (self.file(position), &self.state.extents[position]);
        match (self.totals_in(position, part), file.zip(extent.totals)) {
            (Err(StoreError::Corrupt { .. }), Some((file, whole))) => {
                let mut wider = file.bad_keys(&KeyRange::whole());
                wider.retain(|keys| keys.clip(part).is_some());
                wider.push(part.clone());
                let most = file.totals_in(&KeyRange::joined(&wider)[0]).unwrap_or(whole);
                let rows =
                    if planted(Mutation::EstimateNoRows) { 0 } else { most.rows.min(whole.rows) };
                Ok(Totals { rows, bytes: most.bytes.min(whole.bytes), checksum: None })
            }
            (totals, _) => totals,
        }
    }

    /// Totals of the entries of an extent in `range`. A table in redb is scanned for them, without verifying it.
    pub(crate) fn totals_in(
        &self,
        position: usize,
        range: &KeyRange,
    ) -> Result<Totals, StoreError> {
        let (extent, mut seen) = (&self.state.extents[position], Totals::default());
        let Some(clip) = extent.clip.clip(range) else { return Ok(seen) };
        let recorded = extent.totals.filter(|_| clip == extent.clip).map(Ok);
        if let Some(totals) =
            recorded.or_else(|| self.read_file(position, |file| file.totals_in(&clip)))
        {
            return totals;
        }
        for entry in self.walk(position, range)?.into_iter().flatten() {
            let entry = entry?;
            seen.add(entry.key(), entry.stored());
        }
        Ok(seen)
    }

    /// The state of `key` in the levels that are newer than the extent at `position`.
    pub(crate) fn look_above(&self, position: usize, key: &[u8]) -> Result<Lookup, StoreError> {
        self.look_in(&self.levels[..self.level_of(position)], key)
    }

    fn get_in(&self, levels: &[Range<usize>], key: &[u8]) -> Result<Option<Row>, StoreError> {
        Ok(match self.look_in(levels, key)? {
            Lookup::Row(row) => Some(row),
            Lookup::Absent | Lookup::Below => None,
        })
    }

    fn look_in(&self, levels: &[Range<usize>], key: &[u8]) -> Result<Lookup, StoreError> {
        let hash = if self.state.has_levels() { bloom::hash(key) } else { 0 };
        for level in levels {
            let Some(position) = position_of(&self.state.extents, level, key) else { continue };
            let read = match self.read_file(position, |file| file.get(key, hash)) {
                Some(Ok(None)) => continue,
                Some(Ok(Some(entry))) => self.decode(position, key, entry.stored()),
                Some(Err(_)) if planted(Mutation::ReadBelowBadBlock) => continue,
                Some(Err(error)) => Err(error),
                None if !self.may_have_at(position, hash) => continue,
                None => guarded("read a row", || self.look_up(position, key)),
            };
            match self.report(Some(position), read)? {
                Lookup::Below => {}
                found => return Ok(found),
            }
        }
        Ok(Lookup::Below)
    }

    /// False if the shard certainly has neither a row nor a tombstone under `key`. Never reads the disk.
    pub(crate) fn may_have(&self, key: &[u8]) -> bool {
        let hash = if self.state.has_levels() { bloom::hash(key) } else { 0 };
        self.levels.iter().any(|level| {
            let position = position_of(&self.state.extents, level, key);
            position.is_some_and(|position| match &self.files[position] {
                Some(file) => file.may_have(key, hash),
                None => self.may_have_at(position, hash),
            })
        })
    }

    /// False if an extent in redb certainly lacks the key with this hash.
    pub(super) fn may_have_at(&self, position: usize, hash: u64) -> bool {
        let Some(filter) = self.filters.get(position) else { return true };
        let filter = filter.get().or_else(|| {
            let Extent { table, clip, .. } = &self.state.extents[position];
            let made = self.known.filter(*table).filter(|made| made.serves(clip))?;
            Some(filter.get_or_init(|| made))
        });
        filter.is_none_or(|filter| filter.may_have(hash))
    }

    /// Refuses to read an extent above the base that has a damaged row. The damage may have changed
    /// that row's key, so that an older row under its true key would be visible again.
    pub(crate) fn check_extent(&self, position: usize) -> Result<(), StoreError> {
        match self.known.is_damaged(self.state.extents[position].table) {
            true => Err(self.corrupt(position, "a row above older ones is damaged".to_owned())),
            false => Ok(()),
        }
    }

    /// True if the extent lies above the base.
    pub(crate) fn is_above(&self, position: usize) -> bool {
        position < self.filters.len()
    }

    /// Looks up `key` in the extent at `position`, whose table is in redb.
    fn look_up(&self, position: usize, key: &[u8]) -> Result<Lookup, StoreError> {
        self.check_extent(position)?;
        let mut unkept = None;
        let table = self.table(position, &mut unkept)?;
        let stored = table.get(key).map_err(|error| StoreError::database("read a row", error))?;
        let Some(stored) = stored else {
            return self.check_neighbours(position, key).map(|()| Lookup::Below);
        };
        self.decode(position, key, stored.value())
    }

    fn decode(&self, position: usize, key: &[u8], stored: &[u8]) -> Result<Lookup, StoreError> {
        match row::decode_entry(key, stored) {
            Ok(Some(row)) => Ok(Lookup::Row(row.to_row())),
            Ok(None) => Ok(Lookup::Absent),
            Err(what) => Err(self.corrupt(position, what)),
        }
    }

    /// True if a lookup of `key` in the extent at `position` returns exactly the bytes `stored`.
    pub(crate) fn finds(
        &self,
        position: usize,
        key: &[u8],
        stored: &[u8],
    ) -> Result<bool, StoreError> {
        let found = self
            .table(position, &mut None)?
            .get(key)
            .map_err(|error| StoreError::database("read a row", error))?;
        Ok(found.is_some_and(|found| found.value() == stored))
    }

    /// Verifies the rows on both sides of a key that was not found. A damaged key in a leaf
    /// misleads the search, which then ends beside that key; the row's checksum covers the key and
    /// reveals the damage.
    fn check_neighbours(&self, position: usize, key: &[u8]) -> Result<(), StoreError> {
        use std::ops::Bound::{Excluded, Unbounded};
        let reading = |error| StoreError::database("read a row", error);
        let mut unkept = None;
        let table = self.table(position, &mut unkept)?;
        let mut below = table.range::<&[u8]>((Unbounded, Excluded(key))).map_err(reading)?;
        let mut above = table.range::<&[u8]>((Excluded(key), Unbounded)).map_err(reading)?;
        for neighbour in [below.next_back(), above.next()].into_iter().flatten() {
            let (key, stored) = neighbour.map_err(reading)?;
            row::decode_entry(key.value(), stored.value())
                .map_err(|what| self.corrupt(position, what))?;
        }
        Ok(())
    }

    /// Verifies the rows on both sides of the key at which a scan began or ended, because a damaged
    /// key could have misled the search. Call it after the scan has read the pages there: it costs
    /// nothing if no damaged page was found.
    pub(crate) fn check_edge(&self, position: usize, key: &[u8]) -> Result<(), StoreError> {
        match self.health.0.damaged_pages() {
            0 => Ok(()),
            _ if self.is_file(position) => Ok(()),
            _ => self.check_neighbours(position, key),
        }
    }

    /// Returns `result`. Failures are recorded in the store's health, and possible damage becomes
    /// an error that names the shard.
    pub(crate) fn report<T>(
        &self,
        position: Option<usize>,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        result.map_err(|error| {
            let group = self.state.group;
            let table = |position: usize| self.state.extents[position].table.name();
            let (health, generation, opening) = &self.health;
            let is_row = matches!(error, StoreError::Corrupt { .. });
            let error = error.of_shard(group, || position.map_or_else(String::new, table));
            if !is_row && matches!(error, StoreError::Corrupt { .. }) {
                self.metrics.corruptions_total.inc();
                health.mark_damaged(group, *generation, &error);
            }
            health.read_failed(group, *generation, *opening, &error);
            error
        })
    }

    /// The stored rows of one extent in `range`, not verified; `None` if extent and range do not
    /// overlap.
    pub(crate) fn walk(
        &self,
        position: usize,
        range: &KeyRange,
    ) -> Result<Option<Walk>, StoreError> {
        let clip = self.state.extents[position].clip.clip(range);
        clip.map(|clip| self.walk_clip(position, &clip, false)).transpose()
    }

    /// As [`ShardRows::walk`] in either direction, for a range within the extent's clip.
    pub(super) fn walk_clip(
        &self,
        position: usize,
        clip: &KeyRange,
        reverse: bool,
    ) -> Result<Walk, StoreError> {
        if let Some(rows) = self.read_file(position, |file| {
            let rows = file.walk(clip.clone(), reverse)?;
            Ok(if self.uses_cache { rows } else { rows.past_cache() })
        }) {
            return Ok(Walk::File { rows: rows?, group: self.state.group });
        }
        let rows = self.table(position, &mut None)?.range::<&[u8]>(clip.bounds());
        let rows = Box::new(rows.map_err(|error| StoreError::database("walk over rows", error))?);
        Ok(Walk::Redb { rows, reverse })
    }

    /// Compares the rows of an extent in redb with their totals: once per opening of the file, and again
    /// after each newly found damaged page. If a row or tombstone were missing from a level, the
    /// key's older row would be visible again.
    ///
    /// # Errors
    ///
    /// If rows and totals differ: the shard is not read from then on. [`StoreError::Corrupt`] for a
    /// damaged row above the base, since its true key is unknown.
    pub(crate) fn verify_extent(&self, position: usize) -> Result<(), StoreError> {
        let Extent { table, clip, totals: Some(_), seal: None } = &self.state.extents[position]
        else {
            return Ok(());
        };
        let damaged_pages = self.health.0.damaged_pages();
        if self.known.is_verified(*table, clip, damaged_pages) {
            return Ok(());
        }
        self.scrub_extent(position, false)?;
        self.check_extent(position)?;
        self.known.mark_verified(*table, clip, damaged_pages);
        Ok(())
    }

    /// Marks the shard as damaged, so that it is not read from now on, and returns the error for
    /// its damaged B-tree.
    pub(crate) fn broken(&self, what: String) -> StoreError {
        self.metrics.corruptions_total.inc();
        let table = self.state.extents.first().map_or_else(String::new, |first| first.table.name());
        let error = StoreError::Corrupt { group: self.state.group, table, what };
        let (health, generation, _) = &self.health;
        health.mark_damaged(self.state.group, *generation, &error);
        error
    }

    pub(crate) fn corrupt(&self, position: usize, what: String) -> StoreError {
        self.metrics.corruptions_total.inc();
        corrupt(self.state.group, self.state.extents[position].table, what)
    }
}

fn corrupt(group: GroupId, table: TableId, what: String) -> StoreError {
    StoreError::Corrupt { group, table: table.name(), what }
}
