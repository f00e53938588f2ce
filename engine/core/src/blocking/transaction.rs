//! Transactions with blocking calls.

use super::{BlockingEngine, BlockingView};
use crate::background::wait;
use crate::batch::{StepResult, WriteBatch};
use crate::engine::{OpenTransaction, Transaction};
use crate::entry::Version;
use crate::error::Error;
use crate::keys::Keys;
use bytes::Bytes;
use std::future::ready;

impl BlockingEngine {
    /// As [`Engine::begin`](crate::Engine::begin).
    pub fn begin(&self) -> BlockingOpenTransaction {
        BlockingOpenTransaction::new(self.reader.begin())
    }

    /// As [`Engine::transaction`](crate::Engine::transaction).
    pub fn transaction<T>(
        &self,
        run: impl FnMut(BlockingTransaction) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.try_transaction(run)
    }

    /// As [`Engine::try_transaction`](crate::Engine::try_transaction).
    pub fn try_transaction<T, E: From<Error>>(
        &self,
        mut run: impl FnMut(BlockingTransaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let run = |transaction| ready(run(BlockingTransaction { transaction }));
        wait(self.reader.try_transaction(run))
    }
}

/// An [`OpenTransaction`] with blocking calls. It has the methods of [`BlockingTransaction`].
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// let tx = db.begin();
/// let number = tx.add("last_order", 1)?;
/// tx.put(format!("order/{number}"), "bolt");
/// tx.commit()?;
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[must_use = "a transaction writes nothing until it is committed"]
#[derive(Debug)]
pub struct BlockingOpenTransaction {
    open: OpenTransaction,
    handle: BlockingTransaction,
}

impl BlockingOpenTransaction {
    pub(super) fn new(open: OpenTransaction) -> BlockingOpenTransaction {
        let handle = BlockingTransaction { transaction: Transaction::clone(&open) };
        BlockingOpenTransaction { open, handle }
    }

    /// As [`OpenTransaction::commit`].
    pub fn commit(self) -> Result<Option<Version>, Error> {
        wait(self.open.commit())
    }

    /// As [`OpenTransaction::rollback`].
    pub fn rollback(self) {}
}

impl std::ops::Deref for BlockingOpenTransaction {
    type Target = BlockingTransaction;

    fn deref(&self) -> &BlockingTransaction {
        &self.handle
    }
}

/// A [`Transaction`] with blocking calls.
#[derive(Clone, Debug)]
pub struct BlockingTransaction {
    pub(super) transaction: Transaction,
}

impl BlockingTransaction {
    /// As [`Transaction::view`].
    pub fn view(&self) -> BlockingView {
        BlockingView::from(self)
    }

    /// As [`Transaction::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        wait(self.transaction.get(key))
    }

    /// As [`Transaction::get_many`].
    pub fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        wait(self.transaction.get_many(keys))
    }

    /// As [`Transaction::scan`].
    pub fn scan<K>(
        &self,
        range: impl Keys<K>,
        rows_max: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        wait(self.transaction.scan(range, rows_max))
    }

    /// As [`Transaction::scan_prefix`].
    pub fn scan_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
        rows_max: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        wait(self.transaction.scan_prefix(prefix, rows_max))
    }

    /// As [`Transaction::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.transaction.put(key, value);
    }

    /// As [`Transaction::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.transaction.delete(key);
    }

    /// As [`Transaction::delete_range`].
    pub fn delete_range<K>(&self, range: impl Keys<K>) {
        self.transaction.delete_range(range);
    }

    /// As [`Transaction::add`].
    pub fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        wait(self.transaction.add(key, number))
    }

    /// As [`Transaction::apply`].
    pub fn apply(&self, batch: WriteBatch) -> Result<Vec<StepResult>, Error> {
        wait(self.transaction.apply(batch))
    }

    /// As [`Transaction::write`].
    pub fn write(&self, batch: WriteBatch) {
        self.transaction.write(batch);
    }
}
