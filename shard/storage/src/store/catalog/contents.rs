//! Metadata of the file: its format, the table counter and the records of all shards.
//!
//! What is absent: rows (`row_tables`), and when to read or write the metadata (`catalog`).

use std::collections::BTreeSet;
use std::sync::Arc;

use redb::{
    Database, ReadTransaction, ReadableTable, TableDefinition, TableHandle, WriteTransaction,
};

use crate::GroupId;
use crate::store::StoreOptions;
use crate::store::database::backend::FileIo;
use crate::store::database::location::StoreFile;
use crate::store::database::page_checksums::{self, Access};
use crate::store::database::{self, FORMAT_VERSION, FORMAT_WITH_LEVELS, FORMAT_WITHOUT_LEVELS};
use crate::store::error::{StoreError, guarded};
use crate::store::record::ShardState;
use crate::store::table::TableId;
use crate::store::table::totals::mix;

/// Properties of the whole file (called facts in the code), by name.
pub(crate) const STORE_TABLE: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("store");
/// The shards' records, by group.
pub(crate) const SHARDS_TABLE: TableDefinition<'static, u64, &[u8]> =
    TableDefinition::new("shards");
const FORMAT_KEY: &str = "format";
pub(crate) const TABLE_NEXT_KEY: &str = "table_next";
const REOPENS_KEY: &str = "reopens";
const RECORDS_KEY: &str = "records";
const PEAK_KEY: &str = "peak";
const STORE_ID_KEY: &str = "id";
/// Key prefix of the properties that mark a table as abandoned: its pages are never freed.
const ABANDONED_PREFIX: &str = "abandoned.";

/// A shard whose record cannot be read, or refers to a table that does not exist. Its tables are
/// kept.
#[derive(Clone, Debug)]
pub struct DamagedShard {
    /// The shard.
    pub group: GroupId,
    /// Describes the damage of the shard's record.
    pub error: StoreError,
}

/// Metadata read from the file, and the read transaction that it belongs to.
pub(crate) struct Catalog {
    pub(crate) transaction: ReadTransaction,
    pub(crate) states: Vec<Arc<ShardState>>,
    pub(crate) damaged: Vec<DamagedShard>,
    pub(crate) table_next: u64,
    /// Names the folder of the table files, from version 4 on.
    pub(crate) store_id: Option<u64>,
}

/// Checks the format of the file, or initializes an empty file. `must_exist`: an empty file counts
/// as damaged, and nothing is written to it.
pub(crate) fn initialize(database: &Database, must_exist: bool) -> Result<(), StoreError> {
    let tables = database::list_tables(&database::begin_read(database)?)?;
    if tables.is_empty() {
        if must_exist {
            return Err(not_new());
        }
        let transaction = database::begin_durable(database)?;
        {
            let mut store = open_store_table(&transaction)?;
            let mut put = |key, value: &[u8]| {
                store.insert(key, value).map(drop).map_err(|e| StoreError::database("write", e))
            };
            put(FORMAT_KEY, &FORMAT_WITHOUT_LEVELS.to_le_bytes())?;
            put(TABLE_NEXT_KEY, &1u64.to_le_bytes())?;
        }
        transaction
            .open_table(SHARDS_TABLE)
            .map(drop)
            .map_err(|error| StoreError::database("create the table of shards", error))?;
        return database::commit(transaction);
    }

    let wrong = |found: String| StoreError::Format { found, supported: FORMAT_VERSION };
    let is_ours = tables.iter().any(|name| name == STORE_TABLE.name());
    if !is_ours && must_exist {
        return Err(damaged("the table of its facts is gone"));
    }
    if !is_ours {
        return Err(wrong("a redb file of another program".to_owned()));
    }
    let found = read_fact(&database::begin_read(database)?, FORMAT_KEY)?;
    match found.as_deref().map(<[u8; 4]>::try_from) {
        Some(Ok(bytes)) => match u32::from_le_bytes(bytes) {
            FORMAT_WITHOUT_LEVELS..=FORMAT_VERSION => Ok(()),
            other => Err(wrong(other.to_string())),
        },
        _ => Err(damaged("its format is not recorded")),
    }
}

/// The error for a missing store where one must exist.
pub(crate) fn not_new() -> StoreError {
    damaged("it has no tables, and is no new one")
}

/// The error for a file that no release could have written: it is damaged, not of another format.
fn damaged(what: &str) -> StoreError {
    StoreError::Unreadable { what: what.to_owned() }
}

/// Reads the records of all shards.
pub(crate) fn load(database: &Database) -> Result<Catalog, StoreError> {
    let transaction = database::begin_read(database)?;
    let reading = |error| StoreError::database("read the shards", error);
    let recorded = match read_fact(&transaction, TABLE_NEXT_KEY)?.as_deref().map(TryFrom::try_from)
    {
        Some(Ok(bytes)) => u64::from_le_bytes(bytes),
        _ => return Err(damaged("its table counter is missing")),
    };
    // The table counter has no checksum of its own, so raise it above all existing tables: their
    // numbers must never be reused.
    let names = database::list_tables(&transaction)?;
    let tables: BTreeSet<_> = names.iter().filter_map(|name| TableId::from_name(name)).collect();
    let table_next = recorded.max(tables.last().map_or(0, |last| last.0 + 1));
    let table = transaction
        .open_table(SHARDS_TABLE)
        .map_err(|error| StoreError::database("read the shards", error))?;
    let mut states = Vec::new();
    let mut damaged = Vec::new();
    for entry in table.iter().map_err(reading)? {
        let (group, record) = entry.map_err(reading)?;
        let group = GroupId(group.value());
        match ShardState::decode(group, record.value()) {
            // Check the tables by name only: opening a table reads its page, and after one
            // unreadable page redb refuses all reads.
            Ok(state) => {
                let missing =
                    state.extents_in_redb().find(|extent| !tables.contains(&extent.table));
                match missing {
                    None => states.push(Arc::new(state)),
                    Some(extent) => {
                        let what = "the table does not exist".to_owned();
                        let error = StoreError::Corrupt { group, table: extent.table.name(), what };
                        damaged.push(DamagedShard { group, error });
                    }
                }
            }
            Err(what) => {
                let error =
                    StoreError::Corrupt { group, table: SHARDS_TABLE.name().to_owned(), what };
                damaged.push(DamagedShard { group, error });
            }
        }
    }
    drop(table);
    if damaged.is_empty() {
        check_records(&transaction, &states)?;
    }
    let store_id = read_fact(&transaction, STORE_ID_KEY)?
        .and_then(|id| id.try_into().ok())
        .map(u64::from_le_bytes);
    Ok(Catalog { transaction, states, damaged, table_next, store_id })
}

/// Opens and reads the file on a disk that refuses writes. `is_known`: the shard records were read
/// before, so damage in the pages that lead to them is an error.
pub(crate) fn load_unwritable(
    file: &dyn StoreFile,
    options: StoreOptions,
    file_io: &Arc<FileIo>,
    is_known: bool,
) -> Result<(Database, Catalog), StoreError> {
    let (database, access) = database::open_with(|| database::unwritable(file), options, file_io)?;
    let loaded = guarded("read the shards", || {
        if is_known {
            check_known(&database, access)?;
        }
        // Checks the format without creating anything.
        initialize(&database, true)?;
        load(&database)
    });
    match loaded {
        Ok(loaded) => Ok((database, loaded)),
        Err(error) => {
            // redb may panic while it closes a damaged file.
            if let Err(error) = database::close(database, file_io) {
                tracing::warn!(%error, "closing an unreadable file failed");
            }
            Err(error)
        }
    }
}

/// Checks that the pages leading to the shard records are intact, for a file that was open before.
/// A record hidden by damage would look like a shard without rows.
pub(crate) fn check_known(database: &Database, access: Access) -> Result<(), StoreError> {
    match access {
        Access::Full => read_records(database),
        Access::ReadOnly => Err(damaged("its list of tables is damaged")),
    }
}

/// Reads the file's properties and the shard records as strictly as a commit that rewrites them: a
/// damaged page is an error.
fn read_records(database: &Database) -> Result<(), StoreError> {
    guarded("read the records", || {
        page_checksums::refusing_damage(|| {
            let transaction = database::begin_read(database)?;
            let reading = |error| StoreError::database("read the records", error);
            let opening = |error| StoreError::database("read the records", error);
            let facts = transaction.open_table(STORE_TABLE).map_err(opening)?;
            facts.iter().map_err(reading)?.try_for_each(|fact| fact.map(drop)).map_err(reading)?;
            let records = transaction.open_table(SHARDS_TABLE).map_err(opening)?;
            records.iter().map_err(reading)?.try_for_each(|one| one.map(drop)).map_err(reading)
        })
    })
}

/// Compares the shard records with the stored checksum over all of them. A shard whose record redb
/// no longer finds would seem never to have existed, and an outdated record would bring back old
/// rows.
fn check_records(
    transaction: &ReadTransaction,
    states: &[Arc<ShardState>],
) -> Result<(), StoreError> {
    let Some(noted) = read_fact(transaction, RECORDS_KEY)? else { return Ok(()) };
    let found = records_checksum(states.iter().map(|state| &**state));
    if noted == found {
        return Ok(());
    }
    let count = noted.first_chunk().map_or(0, |count| u64::from_le_bytes(*count));
    let what =
        format!("records of shards are missing or outdated: found {} of {count}", states.len());
    Err(StoreError::Unreadable { what })
}

/// Number of shard records and checksum over all of them, encoded as the property `records`.
pub(crate) fn records_checksum<'a>(states: impl Iterator<Item = &'a ShardState>) -> [u8; 16] {
    let (mut count, mut sum) = (0u64, 0u64);
    for state in states {
        let ShardState { group, applied, version, .. } = state;
        let words = [group.0, applied.0, applied.1, *version];
        count += 1;
        sum = sum.wrapping_add(words.into_iter().fold(0, |sum, word| mix(sum ^ word)));
    }
    let mut fact = [0; 16];
    fact[..8].copy_from_slice(&count.to_le_bytes());
    fact[8..].copy_from_slice(&sum.to_le_bytes());
    fact
}

/// Writes the record of one shard.
pub(crate) fn write_record(
    transaction: &WriteTransaction,
    state: &ShardState,
) -> Result<(), StoreError> {
    let mut records = transaction
        .open_table(SHARDS_TABLE)
        .map_err(|error| StoreError::database("record a shard", error))?;
    records
        .insert(state.group.0, &state.encode()[..])
        .map(drop)
        .map_err(|error| StoreError::database("record a shard", error))
}

/// Removes the record of `group`, if there is one.
pub(crate) fn remove_record(
    transaction: &WriteTransaction,
    group: GroupId,
) -> Result<(), StoreError> {
    transaction
        .open_table(SHARDS_TABLE)
        .map_err(|error| StoreError::database("remove a shard", error))?
        .remove(group.0)
        .map(drop)
        .map_err(|error| StoreError::database("remove a shard", error))
}

/// Stores the number and checksum of all shard records; `None` removes them, because they are
/// unknown.
pub(crate) fn write_records(
    transaction: &WriteTransaction,
    records: Option<[u8; 16]>,
) -> Result<(), StoreError> {
    let writing = |error| StoreError::database("write the checksum of all records", error);
    let mut store = open_store_table(transaction)?;
    match records {
        Some(records) => store.insert(RECORDS_KEY, &records[..]).map(drop).map_err(writing),
        None => store.remove(RECORDS_KEY).map(drop).map_err(writing),
    }
}

/// Reads the peak of live bytes that the file has held, if it is recorded. Only an estimate depends
/// on the value, so a read error returns `None`.
pub(crate) fn read_peak(transaction: &ReadTransaction) -> Option<u64> {
    let fact = guarded("read the store's facts", || read_fact(transaction, PEAK_KEY)).ok()??;
    Some(u64::from_le_bytes(fact.try_into().ok()?))
}

/// Stores the peak of live bytes; see [`read_peak`].
pub(crate) fn write_peak(transaction: &WriteTransaction, bytes: u64) -> Result<(), StoreError> {
    open_store_table(transaction)?
        .insert(PEAK_KEY, &bytes.to_le_bytes()[..])
        .map(drop)
        .map_err(|error| StoreError::database("record the most live bytes", error))
}

/// Records the lowest version that can describe the store, so that earlier releases open it for as long as possible.
pub(crate) fn write_format(
    transaction: &WriteTransaction,
    has_levels: bool,
    store_id: Option<u64>,
) -> Result<(), StoreError> {
    let format = match store_id {
        Some(_) => FORMAT_VERSION,
        None if has_levels => FORMAT_WITH_LEVELS,
        None => return Ok(()),
    };
    let writing = |error| StoreError::database("record the format", error);
    let mut store = open_store_table(transaction)?;
    if let Some(id) = store_id {
        store.insert(STORE_ID_KEY, &id.to_le_bytes()[..]).map_err(writing)?;
    }
    store.insert(FORMAT_KEY, &format.to_le_bytes()[..]).map(drop).map_err(writing)
}

/// Makes the state found in a reopened file durable, by one small commit that only counts the
/// reopening.
pub(crate) fn confirm(database: &Database) -> Result<(), StoreError> {
    let transaction = database::begin_durable(database)?;
    {
        let writing = |error| StoreError::database("confirm the reopened store", error);
        let mut store = open_store_table(&transaction)?;
        let before = store.get(REOPENS_KEY).map_err(writing)?;
        let reopens =
            before.and_then(|bytes| bytes.value().try_into().ok()).map_or(0, u64::from_le_bytes);
        let reopens = (reopens + 1).to_le_bytes();
        store.insert(REOPENS_KEY, &reopens[..]).map_err(writing)?;
    }
    database::commit(transaction)
}

/// Records the number of the next table.
pub(crate) fn write_table_next(
    transaction: &WriteTransaction,
    table_next: u64,
) -> Result<(), StoreError> {
    let counter = table_next.to_le_bytes();
    open_store_table(transaction)?
        .insert(TABLE_NEXT_KEY, &counter[..])
        .map(drop)
        .map_err(|error| StoreError::database("record the table counter", error))
}

/// Records that `table` is abandoned: it is not dropped, and its pages are never freed.
pub(crate) fn abandon_table(
    transaction: &WriteTransaction,
    table: TableId,
) -> Result<(), StoreError> {
    let key = format!("{ABANDONED_PREFIX}{:016x}", table.0);
    open_store_table(transaction)?
        .insert(&key[..], &[][..])
        .map(drop)
        .map_err(|error| StoreError::database("abandon a table", error))
}

/// True if `table` is abandoned: it is not dropped, and its pages are never freed.
pub(crate) fn is_abandoned(
    transaction: &ReadTransaction,
    table: TableId,
) -> Result<bool, StoreError> {
    let key = format!("{ABANDONED_PREFIX}{:016x}", table.0);
    Ok(read_fact(transaction, &key)?.is_some())
}

fn read_fact(transaction: &ReadTransaction, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let table = transaction
        .open_table(STORE_TABLE)
        .map_err(|error| StoreError::database("read the store's facts", error))?;
    let value =
        table.get(key).map_err(|error| StoreError::database("read the store's facts", error))?;
    Ok(value.map(|value| value.value().to_vec()))
}

fn open_store_table(
    transaction: &WriteTransaction,
) -> Result<redb::Table<'_, &'static str, &'static [u8]>, StoreError> {
    transaction
        .open_table(STORE_TABLE)
        .map_err(|error| StoreError::database("open the table of facts", error))
}
