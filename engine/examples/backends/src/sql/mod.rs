//! A GlueSQL store with serializable transactions, indexes and `ALTER TABLE`.
//!
//! `BEGIN` is `db.begin()`, `COMMIT` is `commit()`, and `ROLLBACK` drops the transaction. The store
//! has no locks, versions or undo log of its own, and does not know where shards end.
//!
//! | key in the database's keyspace | value |
//! | --- | --- |
//! | `tables/<name>` | the table's id and schema |
//! | `data/<table id>/rows/<primary key>` | a row |
//! | `data/<table id>/indexes/<name>/<value><primary key>` | an index entry |
//! | `sequence` | the last id given to a table, or to a row without a primary key |
//!
//! ```
//! use flotilla_backends::sql::SqlStore;
//! use gluesql_core::prelude::{Glue, Payload};
//!
//! let db = flotilla::BlockingEngine::temporary()?;
//! let mut sql = Glue::new(SqlStore::new(&db, "harbour"));
//! sql.execute("CREATE TABLE ships (name TEXT PRIMARY KEY, port TEXT)")?;
//! sql.execute("BEGIN; INSERT INTO ships VALUES ('Belle', 'Brest'); COMMIT")?;
//! assert_eq!(sql.execute("DELETE FROM ships WHERE port = 'Brest'")?, [Payload::Delete(1)]);
//! # db.shutdown()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod alter;
mod indexes;
mod order;
mod tables;

use flotilla::{
    BlockingEngine, BlockingKeyspace, BlockingOpenTransaction, BlockingTransaction, BlockingView,
};
use gluesql_core::error::{Error, Result};
use gluesql_core::store::{CustomFunction, CustomFunctionMut, Transaction};

/// One connection to an SQL database. Any number of them, on any nodes, may share a database.
pub struct SqlStore {
    db: BlockingEngine,
    root: BlockingKeyspace,
    transaction: Option<BlockingOpenTransaction>,
    /// A statement may have made only some of its writes, so the transaction must not commit.
    has_failed: bool,
}

impl SqlStore {
    /// Connects to the database in the keyspace `name`.
    pub fn new(db: &BlockingEngine, name: &str) -> SqlStore {
        SqlStore { db: db.clone(), root: db.keyspace(name), transaction: None, has_failed: false }
    }

    /// The source of all reads. GlueSQL plans a statement before it begins a transaction for it.
    fn view(&self) -> BlockingView {
        self.transaction.as_ref().map_or_else(|| self.db.view(), |tx| tx.view())
    }

    /// Makes writes in the open transaction.
    fn write(&mut self, run: impl FnOnce(&Self, &BlockingTransaction) -> Result<()>) -> Result<()> {
        let tx = self.transaction.as_ref().ok_or_else(|| storage("no transaction is open"))?;
        run(self, tx).inspect_err(|_| self.has_failed = true)
    }

    /// Reserves ids outside of the transaction, so that concurrent inserts do not conflict, and
    /// returns the first. A rollback leaves a gap, as with any SQL sequence.
    fn reserve_ids(&self, count: usize) -> Result<u64> {
        let last = self.root.add("sequence", count as i64).map_err(storage)?;
        Ok(last as u64 + 1 - count as u64)
    }
}

impl Transaction for SqlStore {
    /// Returns true if GlueSQL must commit after the statement.
    fn begin(&mut self, autocommit: bool) -> Result<bool> {
        match self.transaction {
            Some(_) if autocommit => Ok(false),
            Some(_) => Err(storage("a transaction is open: end it with COMMIT or ROLLBACK")),
            None => {
                self.transaction = Some(self.db.begin());
                self.has_failed = false;
                Ok(autocommit)
            }
        }
    }

    fn commit(&mut self) -> Result<()> {
        match self.transaction.take() {
            Some(_) if self.has_failed => Err(storage("rolled back, because a write has failed")),
            Some(tx) => tx.commit().map(drop).map_err(storage),
            None => Ok(()),
        }
    }

    fn rollback(&mut self) -> Result<()> {
        self.transaction = None;
        Ok(())
    }
}

// GlueSQL requires these traits. Their default methods refuse `CREATE FUNCTION`.
impl CustomFunction for SqlStore {}
impl CustomFunctionMut for SqlStore {}

/// GlueSQL carries the errors of stores as text.
fn storage(error: impl ToString) -> Error {
    Error::StorageMsg(error.to_string())
}
