//! Tables and their rows.
//!
//! Every access to rows reads their table's record in the same transaction. A statement therefore
//! conflicts with a concurrent change of the schema, and no row misses a new index.

use super::order::{SortKey, sort_key};
use super::{SqlStore, storage};
use chrono::{NaiveDateTime, Utc};
use flotilla::{BlockingKeyspace, BlockingTransaction, BlockingTyped};
use gluesql_core::data::{Key, Schema, Value};
use gluesql_core::error::{FetchError, Result};
use gluesql_core::store::{MetaIter, Metadata, RowIter, Store, StoreMut};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Table {
    /// Rows are stored under the id, so that renaming the table moves none.
    id: u64,
    created: NaiveDateTime,
    pub schema: Schema,
}

#[derive(Serialize, Deserialize)]
pub struct Row {
    pub key: Key,
    pub values: Vec<Value>,
    /// The full keys of its index entries. They cannot be computed from an old row while
    /// `ALTER TABLE` replaces it, because the columns have changed by then.
    entries: Vec<Vec<u8>>,
}

stored_with_postcard!(Table, Row);

impl SqlStore {
    pub(super) fn tables(&self) -> BlockingTyped<String, Table> {
        self.root.keyspace("tables").typed()
    }

    /// The rows and indexes of a table.
    pub(super) fn data(&self, table: &Table) -> BlockingKeyspace {
        self.root.keyspace("data").keyspace(table.id.to_string())
    }

    pub(super) fn rows(&self, table: &Table) -> BlockingTyped<SortKey, Row> {
        self.data(table).keyspace("rows").typed()
    }

    pub(super) fn find_table(&self, name: &str) -> Result<Option<Table>> {
        self.tables().at(self.view()).get(&name.to_owned()).map_err(storage)
    }

    pub(super) fn table(&self, name: &str) -> Result<Table> {
        self.find_table(name)?.ok_or_else(|| FetchError::TableNotFound(name.to_owned()).into())
    }

    pub(super) fn put_table(&self, tx: &BlockingTransaction, table: &Table) {
        self.tables().put_in(tx, &table.schema.table_name, table);
    }

    /// Writes a row and its index entries. Those of an earlier row with its key stay.
    pub(super) fn put_row(
        &self,
        tx: &BlockingTransaction,
        table: &Table,
        key: Key,
        values: Vec<Value>,
    ) -> Result<()> {
        let entries = self.put_entries(tx, table, &key, &values)?;
        self.rows(table).put_in(tx, &sort_key(&key), &Row { key, values, entries });
        Ok(())
    }

    fn delete_row(&self, tx: &BlockingTransaction, table: &Table, key: &Key) -> Result<()> {
        let (rows, key) = (self.rows(table), sort_key(key));
        if !table.schema.indexes.is_empty()
            && let Some(row) = rows.at(tx).get(&key).map_err(storage)?
        {
            row.entries.iter().for_each(|entry| tx.delete(entry));
        }
        rows.delete_in(tx, &key);
        Ok(())
    }
}

impl Store for SqlStore {
    fn fetch_schema(&self, name: &str) -> Result<Option<Schema>> {
        Ok(self.find_table(name)?.map(|table| table.schema))
    }

    fn fetch_all_schemas(&self) -> Result<Vec<Schema>> {
        let tables = self.tables().at(self.view()).scan(..);
        tables.map(|found| found.map(|(_, table)| table.schema).map_err(storage)).collect()
    }

    fn fetch_data(&self, name: &str, key: &Key) -> Result<Option<Vec<Value>>> {
        let rows = self.rows(&self.table(name)?).at(self.view());
        Ok(rows.get(&sort_key(key)).map_err(storage)?.map(|row| row.values))
    }

    fn scan_data<'a>(&'a self, name: &str) -> Result<RowIter<'a>> {
        let rows = self.rows(&self.table(name)?).at(self.view()).scan(..);
        Ok(Box::new(rows.map(|found| found.map(|(_, row)| (row.key, row.values)).map_err(storage))))
    }
}

impl StoreMut for SqlStore {
    fn insert_schema(&mut self, schema: &Schema) -> Result<()> {
        self.write(|store, tx| {
            let schema = schema.clone();
            let table = match store.find_table(&schema.table_name)? {
                Some(table) if has_primary_key(&table.schema) != has_primary_key(&schema) => {
                    return Err(storage(
                        "a primary key cannot be added or dropped: copy the table",
                    ));
                }
                Some(table) => Table { schema, ..table },
                None => {
                    Table { id: store.reserve_ids(1)?, created: Utc::now().naive_utc(), schema }
                }
            };
            store.put_table(tx, &table);
            Ok(())
        })
    }

    fn delete_schema(&mut self, name: &str) -> Result<()> {
        self.write(|store, tx| {
            if let Some(table) = store.find_table(name)? {
                tx.delete_range(store.data(&table).range(..));
                store.tables().delete_in(tx, &table.schema.table_name);
            }
            Ok(())
        })
    }

    fn append_data(&mut self, name: &str, rows: Vec<Vec<Value>>) -> Result<()> {
        self.write(|store, tx| {
            let table = store.table(name)?;
            let keys = (store.reserve_ids(rows.len())?..).map(Key::U64);
            keys.zip(rows).try_for_each(|(key, values)| store.put_row(tx, &table, key, values))
        })
    }

    fn insert_data(&mut self, name: &str, rows: Vec<(Key, Vec<Value>)>) -> Result<()> {
        self.write(|store, tx| {
            let table = store.table(name)?;
            rows.into_iter().try_for_each(|(key, values)| {
                store.delete_row(tx, &table, &key)?;
                store.put_row(tx, &table, key, values)
            })
        })
    }

    fn delete_data(&mut self, name: &str, keys: Vec<Key>) -> Result<()> {
        self.write(|store, tx| {
            let table = store.table(name)?;
            keys.iter().try_for_each(|key| store.delete_row(tx, &table, key))
        })
    }
}

fn has_primary_key(schema: &Schema) -> bool {
    let columns = schema.column_defs.iter().flatten();
    columns.filter_map(|column| column.unique).any(|unique| unique.is_primary)
}

impl Metadata for SqlStore {
    fn scan_table_meta(&self) -> Result<MetaIter> {
        Ok(Box::new(self.tables().at(self.view()).scan(..).map(|found| {
            let (name, table) = found.map_err(storage)?;
            Ok((name, [("CREATED".to_owned(), Value::Timestamp(table.created))].into()))
        })))
    }
}
