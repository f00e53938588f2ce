//! A copy of the store's file that is written in steps, while checkpoints continue to change the
//! file.
//!
//! Tables keep their numbers in the copy. For each table the copy tracks the *stale* key ranges, in
//! which it may differ from the rows that records refer to. A step replaces some stale ranges with
//! the rows of the newest snapshot. No snapshot is held between steps, so the old file reuses its
//! pages as usual.
//!
//! Invariants:
//!
//! * Table numbers are never reused while the file is open. So rows become stale in three ways
//!   only: a table is new, its clips have changed, or a checkpoint has changed it in place and
//!   called [`FileCopy::note_changes`].
//! * The copy keeps totals of the rows in each of its tables. They are compared with the records
//!   before the copy is complete, which detects both damage of the old file and a missed change.
//! * An incomplete copy has no records, and is never used after a restart.
//!
//! What is absent: when steps are made, and how the copy replaces the file (`compact`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use redb::{Database, ReadableTable, WriteTransaction};

use super::contents;
use super::rewrite_file::{self, CopyError, StoredRow};
use crate::range::KeyRange;
use crate::store::StoreOptions;
use crate::store::database;
use crate::store::database::backend::FileIo;
use crate::store::database::location::StoreFile;
use crate::store::database::page_checksums;
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;
use crate::store::record::ShardState;
use crate::store::row;
use crate::store::snapshot::ReadSnapshot;
use crate::store::table::TableId;
use crate::store::table::row_tables::{self, KeyOrder};
use crate::store::table::totals::Totals;

/// Maximum bytes of rows copied in one step. A checkpoint or a shutdown waits for one step at most.
const STEP_BYTES_MAX: u64 = 2 << 20;

/// Fixed cost of each key range in a step's byte budget, on top of its rows: at least one page is
/// written for it.
const RANGE_BYTES: u64 = 4 << 10;

/// An obsolete table of the copy with up to this many steps' worth of bytes is dropped in one step.
/// Larger tables are emptied step by step.
const DROPPED_STEPS_MAX: u64 = 32;

/// Maximum cache of the new file. Small, because the file is mostly appended to and its cache adds
/// to the store's memory.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// The new file of a compaction, and the key ranges that still have to be copied into it.
pub(crate) struct FileCopy {
    database: Database,
    file_io: Arc<FileIo>,
    tables: BTreeMap<TableId, CopiedTable>,
    /// The snapshot from which the tables' clips were last taken.
    followed: Weak<ReadSnapshot>,
    step_bytes: u64,
    /// Memory limit for tracking the keys that checkpoints have changed. Beyond it, a table is
    /// copied again as a whole.
    noted_bytes_max: usize,
    /// The most live bytes that the old file had at any step.
    live_bytes_max: u64,
    /// Bytes of rows that were copied and removed again.
    wasted_bytes: u64,
}

#[derive(Default)]
struct CopiedTable {
    /// The key ranges that records refer to, disjoint and in order. If there are none, the table is
    /// dropped.
    clips: Vec<KeyRange>,
    /// Key ranges that still have to be copied, in any order; they may overlap.
    stale: VecDeque<KeyRange>,
    /// Memory of the changed ranges that were recorded since `stale` was last empty.
    noted_bytes: usize,
    totals: Totals,
    /// Number of rows that failed their checksum and were copied as they are.
    damaged: u64,
}

impl FileCopy {
    /// Creates an empty file beside the store's file.
    ///
    /// # Errors
    ///
    /// If the disk fails. The new file may exist then.
    pub(super) fn begin(file: &dyn StoreFile, options: StoreOptions) -> Result<Self, StoreError> {
        let cache_bytes = options.cache_bytes.min(CACHE_BYTES_MAX);
        let options = StoreOptions { cache_bytes, ..options };
        let file_io = Arc::new(FileIo::new(&StoreMetrics::new()));
        let (database, _) = database::open_with(|| file.create_sibling(), options, &file_io)?;
        let copy = FileCopy {
            database,
            file_io,
            tables: BTreeMap::new(),
            followed: Weak::new(),
            step_bytes: options.piece_bytes.min(STEP_BYTES_MAX),
            noted_bytes_max: cache_bytes,
            live_bytes_max: 0,
            wasted_bytes: 0,
        };
        match guarded("initialize a new file", || contents::initialize(&copy.database, false)) {
            Ok(()) => Ok(copy),
            Err(error) => {
                copy.abandon();
                Err(error)
            }
        }
    }

    /// Bytes of rows that the next step writes, unless its last row is large.
    pub(super) fn step_bytes(&self) -> u64 {
        self.step_bytes
    }

    /// True if starting over would be better: this copy has pages for many more rows than are left,
    /// or rows change about as fast as they are copied.
    pub(super) fn is_wasteful(&self, live_bytes: u64) -> bool {
        let twice = 2 * live_bytes + self.step_bytes;
        self.live_bytes_max > twice || self.wasted_bytes > twice
    }

    /// Marks keys of `table` as stale, because a checkpoint changes them in place.
    pub(crate) fn note_changes(&mut self, table: TableId, changes: impl Iterator<Item = KeyRange>) {
        let noted_bytes: usize = self.tables.values().map(|table| table.noted_bytes).sum();
        let Some(table) = self.tables.get_mut(&table) else { return };
        let bytes_max = self.noted_bytes_max.saturating_sub(noted_bytes - table.noted_bytes);
        for range in changes {
            let key_bytes = range.start.len() + range.end.as_ref().map_or(0, |end| end.len());
            table.noted_bytes += size_of::<KeyRange>() + key_bytes;
            if table.noted_bytes > bytes_max {
                (table.stale, table.noted_bytes) = (VecDeque::from([KeyRange::whole()]), 0);
                return;
            }
            table.stale.push_back(range);
        }
    }

    /// Copies the next stale rows from `newest`, in one commit. True if none are left.
    ///
    /// # Errors
    ///
    /// After any error the copy must be discarded.
    pub(super) fn step(&mut self, newest: &Arc<ReadSnapshot>) -> Result<bool, CopyError> {
        self.follow(newest);
        let transaction = writing(|| database::begin_durable(&self.database))?;
        let mut step = Step {
            from: newest,
            to: &transaction,
            bytes_left: self.step_bytes,
            dropped_bytes_max: self.step_bytes * DROPPED_STEPS_MAX,
            removed_bytes: 0,
        };
        // Copy the oldest tables first: they are the least likely to be replaced meanwhile.
        let renewed = self.tables.iter_mut().try_for_each(|(id, table)| step.renew(*id, table));
        self.wasted_bytes += step.removed_bytes;
        // Dropping the transaction is guarded, too: after a panic in redb, the drop panics again.
        let commits = renewed.is_ok();
        let ended = writing(move || if commits { database::commit(transaction) } else { Ok(()) });
        renewed.and(ended)?;
        self.tables.retain(|_, table| !table.clips.is_empty() || !table.stale.is_empty());
        Ok(self.tables.values().all(|table| table.stale.is_empty()))
    }

    /// Marks as stale the key ranges that records have started or stopped referring to since the
    /// last step.
    fn follow(&mut self, newest: &Arc<ReadSnapshot>) {
        let followed = std::mem::replace(&mut self.followed, Arc::downgrade(newest));
        if followed.ptr_eq(&self.followed) {
            return;
        }
        self.live_bytes_max = self.live_bytes_max.max(newest.redb_live_bytes());
        let mut clips: BTreeMap<TableId, Vec<KeyRange>> = BTreeMap::new();
        for extent in newest.states_in_redb().flat_map(|state| state.extents_in_redb()) {
            clips.entry(extent.table).or_default().push(extent.clip.clone());
            self.tables.entry(extent.table).or_default();
        }
        for (id, table) in &mut self.tables {
            let clips = KeyRange::joined(&clips.remove(id).unwrap_or_default());
            if clips.is_empty() || table.clips.is_empty() {
                table.stale = VecDeque::from([KeyRange::whole()]);
            } else if clips != table.clips {
                table.stale.extend(without(&table.clips, &clips));
                table.stale.extend(without(&clips, &table.clips));
            }
            table.clips = clips;
        }
    }

    /// Writes the shard records of `newest` and closes the file. The last step must have left
    /// nothing stale for this snapshot.
    ///
    /// # Errors
    ///
    /// After any error the copy must be discarded.
    pub(super) fn complete(
        self,
        newest: &ReadSnapshot,
        store_id: Option<u64>,
    ) -> Result<(), CopyError> {
        if let Err(error) = self.write_records(newest, store_id) {
            self.abandon();
            return Err(error);
        }
        // A file that cannot be closed is not complete.
        database::close(self.database, &self.file_io).map_err(CopyError::WriteFailed)
    }

    /// Closes the file without another write.
    pub(crate) fn abandon(self) {
        self.file_io.refuse_writes(true);
        // Ignore errors: they concern data that is never read again.
        let _ = database::close(self.database, &self.file_io);
    }

    fn write_records(&self, newest: &ReadSnapshot, store_id: Option<u64>) -> Result<(), CopyError> {
        let mut states: Vec<&Arc<ShardState>> = newest.states().collect();
        states.sort_by_key(|state| state.group);
        self.check_totals(newest)?;
        let (lost, to) = (BTreeSet::new(), &self.database);
        writing(|| rewrite_file::write_records(&states, &lost, newest.table_next, store_id, to))?;
        // Load the records as a restart would: once the new file is in use there is no way back.
        let loaded = writing(|| contents::load(to))?;
        let is_same = loaded.damaged.is_empty()
            && loaded.states.len() == states.len()
            && loaded.states.iter().all(|state| newest.state(state.group) == Some(state));
        match is_same && self.file_io.damaged_pages() == 0 {
            true => Ok(()),
            false => Err(CopyError::Lost("the copy differs from what was written".to_owned())),
        }
    }

    /// Compares the copied rows of each table with the totals of the extents that refer to it.
    fn check_totals(&self, newest: &ReadSnapshot) -> Result<(), CopyError> {
        let check = |recorded: Totals, copied: Totals, damaged| {
            let differs = || format!("{} copied rows are not those of their record", copied.rows);
            let is_same = recorded.matches_damaged(&copied, damaged);
            is_same.then_some(()).ok_or_else(|| CopyError::Lost(differs()))
        };
        for (id, users) in newest.tables() {
            let table = &self.tables[id];
            if let Some(recorded) = users.totals() {
                check(recorded, table.totals, table.damaged)?;
                continue;
            }
            // The totals of clips that overlap in part cannot be added up.
            for extent in users.outermost() {
                let Some(recorded) = extent.totals else { continue };
                check(recorded, writing(|| self.read_back(*id, &extent.clip))?, table.damaged)?;
            }
        }
        Ok(())
    }

    /// The totals of the copied rows of `table` in `clip`.
    fn read_back(&self, table: TableId, clip: &KeyRange) -> Result<Totals, StoreError> {
        let walking = |error| StoreError::database("walk over rows", error);
        let table = row_tables::open(&database::begin_read(&self.database)?, table)?;
        let mut totals = Totals::default();
        for entry in table.range::<&[u8]>(clip.bounds()).map_err(walking)? {
            let (key, stored) = entry.map_err(walking)?;
            totals.add(key.value(), stored.value());
        }
        Ok(totals)
    }
}

/// The work of one commit of the copy.
struct Step<'a> {
    from: &'a ReadSnapshot,
    to: &'a WriteTransaction,
    bytes_left: u64,
    dropped_bytes_max: u64,
    removed_bytes: u64,
}

impl Step<'_> {
    fn spend(&mut self, bytes: u64) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    /// Copies stale ranges of a table again, until the step's budget is used up.
    fn renew(&mut self, id: TableId, table: &mut CopiedTable) -> Result<(), CopyError> {
        while self.bytes_left > 0 {
            let Some(range) = table.stale.pop_front() else { break };
            if table.clips.is_empty() && table.totals.bytes <= self.dropped_bytes_max {
                writing(|| row_tables::delete(self.to, id))?;
                self.removed_bytes += table.totals.bytes;
                self.spend(table.totals.bytes / DROPPED_STEPS_MAX);
                *table = CopiedTable::default();
            } else if !writing(|| self.remove(id, table, &range))? || table.clips.is_empty() {
                table.stale.push_front(range);
            } else if let Some(rest) = self.copy(id, table, &range)? {
                table.stale.push_front(rest);
            }
            self.spend(RANGE_BYTES);
        }
        if table.stale.is_empty() {
            (table.stale, table.noted_bytes) = (VecDeque::new(), 0);
        }
        Ok(())
    }

    /// Removes the first rows in `range` from the copy, and creates the table if there is none. True if no row is left.
    fn remove(
        &mut self,
        id: TableId,
        table: &mut CopiedTable,
        range: &KeyRange,
    ) -> Result<bool, StoreError> {
        let removing = |error| StoreError::database("remove rows from a new file", error);
        let mut rows = row_tables::open_mut(self.to, id)?;
        let (mut removed, mut part) = (Totals::default(), range.clone());
        for entry in rows.range::<&[u8]>(range.bounds()).map_err(removing)? {
            let (key, stored) = entry.map_err(removing)?;
            if removed.bytes >= self.bytes_left {
                part.end = Some(key.value().to_vec().into());
                break;
            }
            removed.add(key.value(), stored.value());
        }
        if removed.rows > 0 {
            rows.retain_in::<&[u8], _>(part.bounds(), |_, _| false).map_err(removing)?;
        }
        table.totals.remove_all(&removed);
        self.removed_bytes += removed.bytes;
        self.spend(removed.bytes);
        Ok(part == *range)
    }

    /// Copies the first rows in `range`, which must be empty in the copy. Returns the part of the
    /// range that is left.
    fn copy(
        &mut self,
        id: TableId,
        table: &mut CopiedTable,
        range: &KeyRange,
    ) -> Result<Option<KeyRange>, CopyError> {
        let (rows, has_more) = guarded("walk over rows", || self.read(id, &table.clips, range))
            .map_err(CopyError::reading)?;
        let mut order = KeyOrder::default();
        for (key, stored) in &rows {
            if !order.accepts(key) || !range.encloses(key) {
                return Err(CopyError::Lost("keys are out of order".to_owned()));
            }
            table.totals.add(key, stored);
            table.damaged += u64::from(row::decode_entry(key, stored).is_err());
        }
        let Some((first, _)) = rows.first() else { return Ok(has_more.then(|| range.clone())) };
        writing(|| {
            row_tables::insert_from(self.to, id, first, |appender| {
                rows.iter().try_for_each(|(key, stored)| appender.push(key, stored))
            })
        })?;
        let rest = |last: Vec<u8>| KeyRange::new(KeyRange::successor(&last), range.end.clone());
        Ok(order.into_last().filter(|_| has_more).map(rest))
    }

    /// The first rows of the old file that lie in both `clips` and `range`, and whether there are more.
    fn read(
        &mut self,
        id: TableId,
        clips: &[KeyRange],
        range: &KeyRange,
    ) -> Result<(Vec<StoredRow>, bool), StoreError> {
        let walking = |error| StoreError::database("walk over rows", error);
        let (table, mut rows) = (row_tables::open(&self.from.transaction, id)?, Vec::new());
        for part in clips.iter().filter_map(|clip| clip.clip(range)) {
            for entry in table.range::<&[u8]>(part.bounds()).map_err(walking)? {
                if self.bytes_left == 0 {
                    return Ok((rows, true));
                }
                let (key, stored) = entry.map_err(walking)?;
                self.spend((key.value().len() + stored.value().len()) as u64);
                rows.push((key.value().to_vec(), stored.value().to_vec()));
            }
        }
        Ok((rows, false))
    }
}

/// Runs a redb operation on the new file. A damaged page there is always an error, since the copy
/// can simply be discarded.
fn writing<T>(write: impl FnOnce() -> Result<T, StoreError>) -> Result<T, CopyError> {
    guarded("write a new file", || page_checksums::refusing_damage(write))
        .map_err(CopyError::WriteFailed)
}

/// The parts of `ranges` that none of `others` covers.
fn without(ranges: &[KeyRange], others: &[KeyRange]) -> Vec<KeyRange> {
    let gaps = KeyRange::gaps_between(others.iter());
    ranges.iter().flat_map(|range| gaps.iter().filter_map(|gap| range.clip(gap))).collect()
}
