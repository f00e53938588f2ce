//! Tables of rows: opening, appending, counting and dropping them.
//!
//! What is absent: which shard a table belongs to (`record`), and the checksums of rows (`row`).

use std::ops::Bound;

use redb::{
    CursorMut, ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata, Table,
    TableDefinition, WriteTransaction,
};

use super::TableId;
use crate::store::database::page_checksums;
use crate::store::error::{StoreError, guarded};

/// A table of rows, opened for reading; keeps its read transaction alive.
pub(crate) type RowTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// A table of rows, opened for writing.
pub(crate) type RowTableMut<'t> = Table<'t, &'static [u8], &'static [u8]>;

/// Opens a table of rows for reading.
pub(crate) fn open(transaction: &ReadTransaction, table: TableId) -> Result<RowTable, StoreError> {
    transaction
        .open_table(definition(&table.name()))
        .map_err(|error| StoreError::database("open a table", error))
}

/// Opens a table of rows for writing; creates it if it does not exist.
pub(crate) fn open_mut(
    transaction: &WriteTransaction,
    table: TableId,
) -> Result<RowTableMut<'_>, StoreError> {
    transaction
        .open_table(definition(&table.name()))
        .map_err(|error| StoreError::database("open a table", error))
}

fn definition(name: &str) -> TableDefinition<'_, &'static [u8], &'static [u8]> {
    TableDefinition::new(name)
}

/// Appends rows after the last row of a table, which is created if it does not exist.
///
/// # Errors
///
/// Errors of the `append` callback and of redb.
pub(crate) fn append<T>(
    transaction: &WriteTransaction,
    table: TableId,
    append: impl FnOnce(&mut RowAppender<'_>) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let mut table = open_mut(transaction, table)?;
    let cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded).map_err(loading)?;
    fill(cursor, append)
}

/// Inserts rows into a table at the position of `first`, the first new key, before any rows with
/// higher keys. Shards may share a table, and the shard with the higher keys may have been written
/// first.
///
/// # Errors
///
/// Errors of the `insert` callback and of redb.
pub(crate) fn insert_from<T>(
    transaction: &WriteTransaction,
    table: TableId,
    first: &[u8],
    insert: impl FnOnce(&mut RowAppender<'_>) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let mut table = open_mut(transaction, table)?;
    let cursor = table.lower_bound_mut(Bound::Included(first)).map_err(loading)?;
    fill(cursor, insert)
}

fn fill<T>(
    cursor: CursorMut<'_, &'static [u8], &'static [u8]>,
    add: impl FnOnce(&mut RowAppender<'_>) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let mut appender = RowAppender { cursor };
    let added = add(&mut appender)?;
    appender.cursor.close().map_err(loading)?;
    Ok(added)
}

/// Appends rows to a table, in key order.
pub(crate) struct RowAppender<'t> {
    cursor: CursorMut<'t, &'static [u8], &'static [u8]>,
}

impl RowAppender<'_> {
    pub(crate) fn push(&mut self, key: &[u8], stored: &[u8]) -> Result<(), StoreError> {
        self.cursor.insert_before(key, stored).map_err(loading)
    }
}

fn loading(error: impl Into<redb::Error>) -> StoreError {
    StoreError::database("load a table", error)
}

/// Number of rows in a table according to redb's counter.
pub(crate) fn count(transaction: &ReadTransaction, table: TableId) -> Result<u64, StoreError> {
    guarded("count rows", || {
        open(transaction, table)?.len().map_err(|error| StoreError::database("count rows", error))
    })
}

/// Checks that keys come in strictly ascending order.
#[derive(Default)]
pub(crate) struct KeyOrder {
    last: Option<Vec<u8>>,
}

impl KeyOrder {
    /// Creates a checker that expects keys above `key`; with `None`, any first key.
    pub(crate) fn after(key: Option<&[u8]>) -> KeyOrder {
        KeyOrder { last: key.map(<[u8]>::to_vec) }
    }

    /// Checks the next key; false if it is not greater than the previous key.
    pub(crate) fn accepts(&mut self, key: &[u8]) -> bool {
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return false;
        }
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        true
    }

    /// The last key that was accepted.
    pub(crate) fn into_last(self) -> Option<Vec<u8>> {
        self.last
    }
}

/// Drops a table of rows, if it exists. redb frees all pages that the table refers to, so they must
/// not be damaged.
pub(crate) fn delete(transaction: &WriteTransaction, table: TableId) -> Result<(), StoreError> {
    let name = table.name();
    page_checksums::refusing_damage(|| transaction.delete_table(definition(&name)))
        .map(drop)
        .map_err(|error| StoreError::database("drop a table", error))
}

/// True if `table` is a valid B-tree: every row is reached once and in order, and the number of
/// rows matches redb's counter. Freeing the pages of a damaged tree could free pages of other
/// tables.
///
/// # Errors
///
/// If the table cannot be read.
pub(crate) fn is_tree(transaction: &ReadTransaction, table: TableId) -> Result<bool, StoreError> {
    guarded("walk over rows", || {
        let walking = |error| StoreError::database("walk over rows", error);
        let table = open(transaction, table)?;
        let (mut rows, mut order) = (0, KeyOrder::default());
        for entry in table.iter().map_err(walking)? {
            let (key, _) = entry.map_err(walking)?;
            if !order.accepts(key.value()) {
                return Ok(false);
            }
            rows += 1;
        }
        Ok(rows == table.len().map_err(walking)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use redb::backends::InMemoryBackend;

    #[test]
    fn a_shared_table_may_be_written_from_its_higher_keys_on() {
        let file = redb::Database::builder().create_with_backend(InMemoryBackend::new());
        let file = file.expect("memory takes a file");
        let table = TableId(7);
        for keys in [["m", "n"], ["a", "b"]] {
            let transaction = file.begin_write().expect("nothing else writes");
            let written = insert_from(&transaction, table, keys[0].as_bytes(), |rows| {
                keys.iter().try_for_each(|key| rows.push(key.as_bytes(), b"row"))
            });
            written.expect("the keys are in order");
            transaction.commit().expect("memory takes a commit");
        }
        let transaction = redb::ReadableDatabase::begin_read(&file).expect("the file is open");
        assert_eq!(count(&transaction, table).expect("the table can be read"), 4);
        assert!(is_tree(&transaction, table).expect("the table can be read"));
    }
}
