//! Rewriting the whole file, if it can be read but no longer be written.
//!
//! redb does not verify its list of free pages before it needs it: a damaged bit there makes all
//! commits fail permanently, although all rows are readable. So everything that is provably intact
//! is copied into a new file.
//!
//! Invariants:
//!
//! * A shard is copied row for row, and the rows must match the totals in its record. Otherwise it
//!   is *lost*: its record in the new file references a table that never exists, which marks it as
//!   damaged.
//! * Table files are not read: the new file refers to the same ones.
//! * A row that several records share is written once, and compared with the totals of each.
//! * A row that fails its checksum is copied as it is, and reading it remains an error.
//! * If the disk fails while reading or writing, the copy is discarded, so that no intact shard is
//!   lost that way.
//!
//! What is absent: when to rewrite the file, and how the new file replaces the old one (`reopen`,
//! `create`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use redb::Database;

use super::contents::{self, SHARDS_TABLE};
use super::create;
use super::failures::{READ_FAILURES_MAX, Unreadable};
use super::oversized::is_oversized;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::StoreOptions;
use crate::store::database::location::StoreFile;
use crate::store::database::page_checksums;
use crate::store::database::{self};
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;
use crate::store::record::{Extent, ShardState};
use crate::store::row;
use crate::store::snapshot::ReadSnapshot;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::table::TableId;
use crate::store::table::Walk;
use crate::store::table::row_tables::{self, KeyOrder};
use crate::store::table::totals::Totals;

/// Maximum bytes of rows per commit; they are in memory twice during the commit.
const SLICE_BYTES_MAX: usize = 8 << 20;

/// The id of a table that never exists: tables are numbered from 1.
const NO_TABLE: TableId = TableId(0);

/// The tables that several records use, each with the clips that were copied and found intact.
type SharedTables = BTreeMap<TableId, Vec<KeyRange>>;

/// The file to be copied.
pub(crate) struct OldFile<'a> {
    /// The records, and access to the rows.
    pub(crate) snapshot: &'a ReadSnapshot,
    /// False if the file cannot be read any more: all rows are lost.
    pub(crate) is_readable: bool,
    /// Shards whose records are damaged.
    pub(crate) damaged: BTreeSet<GroupId>,
    pub(crate) store_id: Option<u64>,
}

/// Writes a new file beside the old one. Returns the lost shards.
///
/// # Errors
///
/// If the disk fails. The new file is removed then, and a shard that could not be read is added to
/// `unreadable`.
pub(crate) fn write(
    source: &OldFile<'_>,
    unreadable: &mut Unreadable,
    file: &dyn StoreFile,
    options: StoreOptions,
    metrics: &StoreMetrics,
) -> Result<BTreeSet<GroupId>, StoreError> {
    create::write_sibling(file, options, |database, file_bytes| {
        let lost = copy(source, unreadable, database, metrics)?;
        let live_bytes = source.snapshot.redb_live_bytes();
        if is_oversized(file_bytes(), live_bytes, options.compact_file_bytes_min) {
            // Shrink the new file, which has grown by doubling. An interruption is harmless,
            // because an incomplete file is never used.
            guarded("truncate a new file", || {
                page_checksums::refusing_damage(|| database.compact())
                    .map_err(|error| StoreError::database("truncate a new file", error))
            })?;
        }
        Ok(lost)
    })
}

/// Copies all shards into `to`, which is empty. Returns the shards that are lost.
///
/// # Errors
///
/// If the disk fails. The new file is useless then.
fn copy(
    source: &OldFile<'_>,
    unreadable: &mut Unreadable,
    to: &Database,
    metrics: &StoreMetrics,
) -> Result<BTreeSet<GroupId>, StoreError> {
    guarded("initialize a new file", || contents::initialize(to, false))?;
    let snapshot = source.snapshot;
    let mut shared = SharedTables::new();
    for (table, users) in snapshot.tables() {
        if users.groups().min() != users.groups().max() {
            shared.insert(*table, Vec::new());
        }
    }
    let mut states: Vec<&Arc<ShardState>> = snapshot.states().collect();
    states.sort_by_key(|state| state.group);
    let mut lost = source.damaged.clone();
    for state in &states {
        let shard = (state.group, snapshot.generation(state.group));
        let failures = unreadable.get(&shard).copied().unwrap_or(0);
        let copied = match source.is_readable && failures < READ_FAILURES_MAX {
            _ if state.has_files() && state.extents_in_redb().next().is_none() => Ok(()),
            true => copy_rows(&snapshot.unbiased_rows(state, metrics), &mut shared, to),
            false => Err(CopyError::Lost("it cannot be read".to_owned())),
        };
        match copied {
            Ok(()) => {}
            Err(CopyError::Lost(what)) => {
                tracing::error!(
                    group = state.group.0,
                    what,
                    "the rows of a shard could not be copied and are lost"
                );
                lost.insert(state.group);
            }
            Err(CopyError::ReadFailed(error)) => {
                if error.is_io() {
                    unreadable.insert(shard, failures + 1);
                }
                return Err(error);
            }
            Err(CopyError::WriteFailed(error)) => return Err(error),
        }
    }
    guarded("complete a new file", || {
        write_records(&states, &lost, snapshot.table_next, source.store_id, to)
    })?;
    Ok(lost)
}

/// Reasons why a shard was not copied.
pub(super) enum CopyError {
    /// The shard's rows are damaged or missing.
    Lost(String),
    /// The disk failed to read the shard, which does not show that the shard's rows are damaged.
    ReadFailed(StoreError),
    /// Writing to the new file failed.
    WriteFailed(StoreError),
}

impl CopyError {
    pub(super) fn reading(error: StoreError) -> CopyError {
        match error.is_structural() || error.is_of_whole_file() {
            true => CopyError::Lost(error.to_string()),
            false => CopyError::ReadFailed(error),
        }
    }
}

/// Copies all rows of a shard, including empty tables.
fn copy_rows(shard: &ShardRows, shared: &mut SharedTables, to: &Database) -> Result<(), CopyError> {
    let (mut seen, mut damaged) = (Totals::default(), 0);
    let check =
        |recorded: &Totals, seen: &Totals, damaged| match recorded.matches_damaged(seen, damaged) {
            true => Ok(()),
            false => {
                Err(CopyError::Lost(format!("its {} rows are not those of its record", seen.rows)))
            }
        };
    for (position, extent) in
        shard.state.extents.iter().enumerate().filter(|(_, it)| !it.table.is_file())
    {
        let (rows, damaged_rows) = copy_extent(shard, position, shared, to)?;
        extent.totals.map_or(Ok(()), |totals| check(&totals, &rows, damaged_rows))?;
        seen.add_all(&rows);
        damaged += damaged_rows;
    }
    if !shard.state.has_levels() {
        check(&shard.state.totals(), &seen, damaged)?;
    }
    for Extent { table, clip, .. } in &shard.state.extents {
        shared.entry(*table).and_modify(|copied| copied.push(clip.clone()));
    }
    Ok(())
}

/// Copies the rows of an extent. Returns their totals, and the number of damaged rows.
fn copy_extent(
    shard: &ShardRows,
    position: usize,
    shared: &SharedTables,
    to: &Database,
) -> Result<(Totals, u64), CopyError> {
    let (mut seen, mut damaged) = (Totals::default(), 0);
    let mut order = KeyOrder::default();
    let Extent { table, clip, .. } = &shard.state.extents[position];
    let copied = shared.get(table);
    let walk = guarded("walk over rows", || shard.walk(position, &KeyRange::whole()));
    let Some(mut walk) = walk.map_err(CopyError::reading)? else { return Ok((seen, damaged)) };
    let (mut slice, mut has_more) = (Vec::new(), true);
    while has_more {
        slice.clear();
        has_more = guarded("walk over rows", || take_slice(&mut walk, &mut slice, SLICE_BYTES_MAX))
            .map_err(CopyError::reading)?;
        for (key, stored) in &slice {
            // In a shared table, a key outside of the clip could replace a row of another shard.
            if !order.accepts(key) || copied.is_some() && !clip.encloses(key) {
                return Err(CopyError::Lost("its keys are out of order".to_owned()));
            }
            seen.add(key, stored);
            damaged += u64::from(row::decode_entry(key, stored).is_err());
        }
        guarded("write rows into a new file", || match copied {
            Some(copied) => write_shared(*table, &slice, copied, to),
            None => write_slice(*table, &slice, to),
        })
        .map_err(CopyError::WriteFailed)?;
    }
    Ok((seen, damaged))
}

/// Key and stored form of a row.
pub(super) type StoredRow = (Vec<u8>, Vec<u8>);

/// Reads the next rows; false if there are no more.
fn take_slice(
    walk: &mut Walk,
    slice: &mut Vec<StoredRow>,
    bytes_max: usize,
) -> Result<bool, StoreError> {
    let mut bytes = 0;
    while bytes < bytes_max {
        let Some(entry) = walk.next() else { return Ok(false) };
        let entry = entry?;
        bytes += entry.key().len() + entry.stored().len();
        slice.push((entry.key().to_vec(), entry.stored().to_vec()));
    }
    Ok(true)
}

/// Adds consecutive rows to a table, which is created if it does not exist.
fn write_slice(table: TableId, slice: &[StoredRow], to: &Database) -> Result<(), StoreError> {
    let transaction = database::begin_durable(to)?;
    let first = slice.first().map_or(&[][..], |(key, _)| key);
    row_tables::insert_from(&transaction, table, first, |appender| {
        slice.iter().try_for_each(|(key, stored)| appender.push(key, stored))
    })?;
    database::commit(transaction)
}

/// Adds the rows outside of `copied` to a shared table, which is created if it does not exist. They
/// replace any rows that the copy of a lost shard has left.
fn write_shared(
    table: TableId,
    slice: &[StoredRow],
    copied: &[KeyRange],
    to: &Database,
) -> Result<(), StoreError> {
    let transaction = database::begin_durable(to)?;
    let mut rows = row_tables::open_mut(&transaction, table)?;
    for (key, stored) in slice {
        if !copied.iter().any(|clip| clip.encloses(key)) {
            rows.insert(&key[..], &stored[..])
                .map_err(|error| StoreError::database("load a table", error))?;
        }
    }
    drop(rows);
    database::commit(transaction)
}

/// Writes the records of all shards in the last commit. Lost shards get a record that counts as
/// damaged.
pub(super) fn write_records(
    states: &[&Arc<ShardState>],
    lost: &BTreeSet<GroupId>,
    table_next: u64,
    store_id: Option<u64>,
    to: &Database,
) -> Result<(), StoreError> {
    let transaction = database::begin_durable(to)?;
    {
        let writing = |error| StoreError::database("write a record", error);
        let mut table = transaction
            .open_table(SHARDS_TABLE)
            .map_err(|error| StoreError::database("open the table of shards", error))?;
        for state in states.iter().filter(|state| !lost.contains(&state.group)) {
            table.insert(state.group.0, &state.encode()[..]).map_err(writing)?;
        }
        for group in lost {
            table.insert(group.0, &lost_record(*group).encode()[..]).map_err(writing)?;
        }
    }
    contents::write_table_next(&transaction, table_next)?;
    contents::write_format(&transaction, states.iter().any(|state| state.has_levels()), store_id)?;
    let records = states.iter().map(|state| &***state);
    contents::write_records(
        &transaction,
        lost.is_empty().then(|| contents::records_checksum(records)),
    )?;
    database::commit(transaction)
}

/// The record of a lost shard.
fn lost_record(group: GroupId) -> ShardState {
    let extents = vec![Extent::new(NO_TABLE, KeyRange::whole())];
    ShardState { checksum: None, extents, ..ShardState::empty(group, bytes::Bytes::new()) }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::store::{RowChange, Store};

    fn store() -> Store {
        let (store, _) = Store::open_with_backend(
            Box::new(|| Ok(Box::new(InMemoryBackend::new()))),
            StoreOptions { cache_bytes: 64 << 20, ..StoreOptions::default() },
            StoreMetrics::new(),
        )
        .unwrap();
        for (group, rows) in [(1, 1500u32), (2, 3), (3, 0)] {
            let mut shard =
                store.create_shard(GroupId(group), KeyRange::whole(), bytes::Bytes::new());
            let put = |row: u32| RowChange::Put {
                key: bytes::Bytes::copy_from_slice(&row.to_be_bytes()),
                value: vec![row as u8; 16 << 10].into(),
                flags: 0,
                expires_at_ms: None,
            };
            shard.apply((0..rows).map(put).collect());
            store.checkpoint(&[shard.freeze((7, 2), "meta".into(), 0)]).unwrap();
        }
        store
    }

    fn copied(snapshot: &ReadSnapshot) -> (Database, BTreeSet<GroupId>) {
        let to = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        let damaged = BTreeSet::from([GroupId(9)]);
        let source = OldFile { snapshot, is_readable: true, damaged, store_id: None };
        let lost = copy(&source, &mut Unreadable::new(), &to, &StoreMetrics::new()).unwrap();
        (to, lost)
    }

    /// One shard fills three slices, one has no rows, and the record of another was damaged before.
    #[test]
    fn a_rewritten_file_has_the_same_rows() {
        let store = store();
        let old = store.redb().snapshot();
        let (to, lost) = copied(&old);
        assert_eq!(lost, BTreeSet::from([GroupId(9)]));
        let loaded = contents::load(&to).unwrap();
        let mut states = loaded.states.clone();
        states.sort_by_key(|state| state.group);
        assert!(states.iter().map(|state| &**state).eq(&store.redb().states()));
        assert_eq!(loaded.table_next, old.table_next);
        let damaged: Vec<GroupId> = loaded.damaged.iter().map(|shard| shard.group).collect();
        assert_eq!(damaged, [GroupId(9)]);
        let new = old.next(loaded.transaction, states, 1, Arc::default());
        for group in (1..=3).map(GroupId) {
            let shard = new.shard(group, &StoreMetrics::new()).unwrap().unwrap();
            assert_eq!(shard.scrub().unwrap(), 0, "all rows match the record");
        }
    }

    #[test]
    fn a_shard_whose_rows_are_not_those_of_its_record_is_lost() {
        let store = store();
        let states = store.redb().states().into_iter().map(|mut state| {
            if state.group == GroupId(2) {
                state.checksum = state.checksum.map(|sum| sum ^ 1);
            }
            Arc::new(state)
        });
        let old = store.redb().snapshot();
        let (sound, _) = copied(&old);
        let transaction = database::begin_read(&sound).unwrap();
        let forged = old.next(transaction, states, 9, Arc::default());
        let (to, lost) = copied(&forged);
        assert_eq!(lost, BTreeSet::from([GroupId(2), GroupId(9)]));
        let found = contents::load(&to).unwrap().states.len();
        assert_eq!(found, 2, "the other shards are sound");
    }
}
