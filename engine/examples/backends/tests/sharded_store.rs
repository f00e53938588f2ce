//! An SQL store that puts shard borders inside its tables.
//!
//! After each commit, every table and every index with two or more rows spans several shards.

use flotilla::{BlockingEngine, Bytes};
use flotilla_backends::sql::SqlStore;
use gluesql_core::ast::{ColumnDef, IndexOperator, OrderByExpr};
use gluesql_core::data::{Key, Schema, Value};
use gluesql_core::error::Result;
use gluesql_core::plan::StatementPlan;
use gluesql_core::store::*;

pub struct ShardedStore {
    pub db: BlockingEngine,
    store: SqlStore,
}

impl ShardedStore {
    pub fn start() -> ShardedStore {
        let db = crate::builder().start_blocking().unwrap();
        ShardedStore { store: SqlStore::new(&db, "sql"), db }
    }

    fn split_tables(&self) {
        let rows = self.db.scan_prefix("sql/data/").keys_only();
        let keys: Vec<Bytes> = rows.map(|row| row.unwrap().key).collect();
        // A typed key begins with the byte 0 or 1, and the name of its keyspace has neither.
        let keyspace = |key: &Bytes| key.slice(..key.iter().position(|byte| *byte <= 1).unwrap());
        for keys in keys.chunk_by(|one, other| keyspace(one) == keyspace(other)) {
            let [first, .., last] = keys else { continue };
            let has_border = || {
                let shards = self.db.shards().unwrap();
                shards.iter().any(|shard| *first < shard.range.start && shard.range.start <= *last)
            };
            if !has_border() {
                self.db.split(&keys[keys.len() / 2]).unwrap();
                assert!(has_border());
            }
        }
    }
}

impl Drop for ShardedStore {
    fn drop(&mut self) {
        _ = self.db.shutdown();
    }
}

macro_rules! forward {
    ($receiver:ty: $($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        fn $name(self: $receiver, $($argument: $type),*) -> Result<$result> {
            self.store.$name($($argument),*)
        }
    )*};
}

impl Transaction for ShardedStore {
    forward! { &mut Self:
        begin(autocommit: bool) -> bool;
        rollback() -> ();
    }

    fn commit(&mut self) -> Result<()> {
        self.store.commit().inspect(|()| self.split_tables())
    }
}

impl Store for ShardedStore {
    forward! { &Self:
        fetch_schema(table: &str) -> Option<Schema>;
        fetch_all_schemas() -> Vec<Schema>;
        fetch_data(table: &str, key: &Key) -> Option<Vec<Value>>;
        scan_data(table: &str) -> RowIter<'_>;
    }
}

impl StoreMut for ShardedStore {
    forward! { &mut Self:
        insert_schema(schema: &Schema) -> ();
        delete_schema(table: &str) -> ();
        append_data(table: &str, rows: Vec<Vec<Value>>) -> ();
        insert_data(table: &str, rows: Vec<(Key, Vec<Value>)>) -> ();
        delete_data(table: &str, keys: Vec<Key>) -> ();
    }
}

impl AlterTable for ShardedStore {
    forward! { &mut Self:
        rename_schema(old: &str, new: &str) -> ();
        rename_column(table: &str, old: &str, new: &str) -> ();
        add_column(table: &str, column: &ColumnDef) -> ();
        drop_column(table: &str, column: &str, if_exists: bool) -> ();
    }
}

impl Index for ShardedStore {
    forward! { &Self:
        scan_indexed_data(
            table: &str,
            index: &str,
            ascending: Option<bool>,
            condition: Option<(&IndexOperator, Value)>
        ) -> RowIter<'_>;
    }
}

impl IndexMut for ShardedStore {
    forward! { &mut Self:
        create_index(table: &str, index: &str, column: &OrderByExpr) -> ();
        drop_index(table: &str, index: &str) -> ();
    }
}

impl Metadata for ShardedStore {
    forward! { &Self: scan_table_meta() -> MetaIter; }
}

impl Planner for ShardedStore {
    forward! { &Self: plan(statement: StatementPlan) -> StatementPlan; }
}

impl CustomFunction for ShardedStore {}
impl CustomFunctionMut for ShardedStore {}
