//! Reading the rows of one shard in redb: lookups, and access to the tables behind its extents.
//!
//! Every row is verified against its checksum before any part of it is returned; a damaged row is
//! an error that names shard and table. After an error in a newer level, a lookup never falls
//! through to an older row.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use redb::ReadTransaction;

use super::filters::{self, Filter, KnownTables};
use super::hidden::{HiddenBytes, SAMPLES};
use super::levels::position_of;
use super::read_snapshot::ReadSnapshot;
use super::record::{Extent, ShardState, TableId};
use super::row_tables::{self, RowTable};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::maintenance::health::Health;
use crate::store::metrics::StoreMetrics;
use crate::store::row::{self, Lookup, Row};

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
    /// The table of each extent of the record, in the same order; opened on first use.
    tables: Vec<OnceLock<RowTable>>,
    /// The Bloom filter of each extent above the base level; fetched on first use.
    filters: Vec<OnceLock<Arc<Filter>>>,
    known: Arc<KnownTables>,
    /// The `Health` that failures are reported to, the shard's generation, and the number of the
    /// file's opening.
    health: (Arc<Health>, u64, u64),
    metrics: StoreMetrics,
}

impl ShardRows {
    /// Creates a reader for the rows that the record `state` refers to.
    pub(crate) fn new(
        transaction: &Arc<ReadTransaction>,
        state: &Arc<ShardState>,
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
            tables: state.extents.iter().map(|_| OnceLock::new()).collect(),
            filters: (0..base).map(|_| OnceLock::new()).collect(),
            known: known.clone(),
            health,
            metrics,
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
        Ok(self.tables[position].get_or_init(|| opened))
    }

    /// The row under `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.get_in(&self.levels, key)
    }

    /// Samples the entry `stored` of the level at index `place`: looks its key up in the older
    /// levels, and adds the hidden bytes to `hidden` with `weight`. Read errors are ignored: they
    /// are left to readers that need the rows.
    pub(crate) fn sample_below(
        &self,
        place: usize,
        (key, stored): (&[u8], &[u8]),
        weight: u64,
        hidden: &mut HiddenBytes,
    ) {
        let below = self.get_in(&self.levels[place + 1..], key);
        if let (Ok(Some(below)), Ok(own)) = (below, row::decode_entry(key, stored)) {
            hidden.sample(key, own.map(|own| own.value.len()), &below, weight);
        }
    }

    /// True if the levels below the extent at `position` have a row under `key`.
    pub(crate) fn is_below(&self, position: usize, key: &[u8]) -> Result<bool, StoreError> {
        let older = self.levels.partition_point(|level| level.start <= position);
        Ok(self.get_in(&self.levels[older..], key)?.is_some())
    }

    fn get_in(&self, levels: &[Range<usize>], key: &[u8]) -> Result<Option<Row>, StoreError> {
        let hash = if self.filters.is_empty() { 0 } else { filters::hash(key) };
        for level in levels {
            let Some(position) = position_of(&self.state.extents, level, key) else { continue };
            if !self.may_have_at(position, hash) {
                continue;
            }
            let read = guarded("read a row", || self.look_up(position, key));
            match self.report(Some(position), read)? {
                Lookup::Row(row) => return Ok(Some(row)),
                Lookup::Absent => return Ok(None),
                Lookup::Below => {}
            }
        }
        Ok(None)
    }

    /// False if the shard certainly has neither a row nor a tombstone under `key`.
    pub(crate) fn may_have(&self, key: &[u8]) -> bool {
        let hash = if self.filters.is_empty() { 0 } else { filters::hash(key) };
        self.levels.iter().any(|level| {
            let position = position_of(&self.state.extents, level, key);
            position.is_some_and(|position| self.may_have_at(position, hash))
        })
    }

    /// False if an extent certainly lacks the key with this hash.
    fn may_have_at(&self, position: usize, hash: u64) -> bool {
        let Some(filter) = self.filters.get(position) else { return true };
        let filter = filter.get().or_else(|| {
            let Extent { table, clip, .. } = &self.state.extents[position];
            let made = self.known.filter(*table).filter(|made| made.serves(clip))?;
            Some(filter.get_or_init(|| made))
        });
        filter.is_none_or(|filter| filter.may_have(hash))
    }

    /// Builds a Bloom filter for the first extent above the base that has none; false if all have
    /// one. Rows are verified first: a damaged key would give a false negative for the true key.
    /// The filter also serves the other records of `snapshot` that use the table. `piece_bytes`: the
    /// size of tables.
    pub(crate) fn make_filter(
        &self,
        snapshot: &ReadSnapshot,
        piece_bytes: u64,
    ) -> Result<bool, StoreError> {
        let above = &self.state.extents[..self.filters.len()];
        let lacks_it = |extent: &Extent| {
            !self.known.is_damaged(extent.table) && self.known.filter(extent.table).is_none()
        };
        let Some(first) = above.iter().position(lacks_it) else { return Ok(false) };
        let extent = &above[first];
        for position in (0..above.len()).filter(|at| above[*at].table == extent.table) {
            match self.verify_extent(position) {
                Err(_) if self.known.is_damaged(extent.table) => return Ok(true),
                verified => verified?,
            }
        }
        let walking = |error| StoreError::database("walk over rows", error);
        let users = self.verified_users(snapshot, extent.table);
        let clip_of =
            |(rows, position): &(Arc<ShardRows>, usize)| rows.state.extents[*position].clip.clone();
        let clips: Vec<KeyRange> = users.iter().map(clip_of).collect();
        let mut hidden = HiddenBytes::new(piece_bytes);
        let hashes = guarded("walk over rows", || {
            let every =
                row_tables::count(&self.transaction, extent.table)?.div_ceil(SAMPLES).max(1);
            // Scan the whole table: other extents may refer to parts of it.
            let table = row_tables::open(&self.transaction, extent.table)?;
            let mut hashes = Vec::new();
            for entry in redb::ReadableTable::iter(&table).map_err(walking)? {
                let (key, stored) = entry.map_err(walking)?;
                hashes.push(filters::hash(key.value()));
                if (hashes.len() as u64).is_multiple_of(every)
                    && let Some(user) = clips.iter().position(|clip| clip.encloses(key.value()))
                {
                    let (rows, position) = &users[user];
                    let place = rows.levels.partition_point(|level| level.end <= *position);
                    rows.sample_below(place, (key.value(), stored.value()), every, &mut hidden);
                }
            }
            Ok(hashes)
        });
        let filter = Filter::within(&self.report(None, hashes)?, clips);
        self.known.add_filter(extent.table, filter, hidden);
        Ok(true)
    }

    /// The extents of all records that refer to `table` and match their totals, each as the rows of
    /// its record and its position there.
    fn verified_users(
        &self,
        snapshot: &ReadSnapshot,
        table: TableId,
    ) -> Vec<(Arc<ShardRows>, usize)> {
        let groups: BTreeSet<GroupId> = snapshot.tables()[&table].groups().collect();
        let mut users = Vec::new();
        for group in groups {
            let Ok(Some(rows)) = snapshot.shard(group, &self.metrics) else { continue };
            for (position, extent) in rows.state.extents.iter().enumerate() {
                if extent.table == table && rows.verify_extent(position).is_ok() {
                    users.push((rows.clone(), position));
                }
            }
        }
        users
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

    /// Looks up `key` in the extent at `position`.
    fn look_up(&self, position: usize, key: &[u8]) -> Result<Lookup, StoreError> {
        self.check_extent(position)?;
        let mut unkept = None;
        let table = self.table(position, &mut unkept)?;
        let stored = table.get(key).map_err(|error| StoreError::database("read a row", error))?;
        let Some(stored) = stored else {
            return self.check_neighbours(position, key).map(|()| Lookup::Below);
        };
        match row::decode_entry(key, stored.value()) {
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
    ) -> Result<Option<StoredRows>, StoreError> {
        let Some(clip) = self.state.extents[position].clip.clip(range) else { return Ok(None) };
        let rows = self.table(position, &mut None)?.range::<&[u8]>(clip.bounds());
        rows.map(Some).map_err(|error| StoreError::database("walk over rows", error))
    }

    /// Compares the rows of an extent with their totals: once per opening of the file, and again
    /// after each newly found damaged page. If a row or tombstone were missing from a level, the
    /// key's older row would be visible again.
    ///
    /// # Errors
    ///
    /// If rows and totals differ: the shard is not read from then on. [`StoreError::Corrupt`] for a
    /// damaged row above the base, since its true key is unknown.
    pub(crate) fn verify_extent(&self, position: usize) -> Result<(), StoreError> {
        let Extent { table, clip, totals: Some(_) } = &self.state.extents[position] else {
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

/// Iterator over the stored rows of one table.
pub(crate) type StoredRows = redb::Range<'static, &'static [u8], &'static [u8]>;
