//! Transactions as values: `begin`, then reads and writes, then `commit`.

use super::attempt::{Attempt, Isolation};
use super::{Transaction, ended};
use crate::engine::Engine;
use crate::entry::Version;
use crate::error::Error;
use crate::snapshot::Snapshot;
use flotilla_router::route::transaction::Commit;

/// A transaction that was begun by [`Engine::begin`] or [`Snapshot::begin`]. It has the methods of
/// [`Transaction`]. Dropping it rolls it back.
#[must_use = "a transaction writes nothing until it is committed"]
#[derive(Debug)]
pub struct OpenTransaction(Transaction);

impl Engine {
    /// Begins an optimistic transaction. It holds nothing on any node, so it may stay open for any
    /// time and delays nobody. Each of its calls has the engine's request timeout.
    ///
    /// Its reads see its own writes over the latest rows. **Two reads may be of different moments.**
    /// Only a successful [commit](OpenTransaction::commit) proves that they fit together, so commit
    /// even if you only read, or begin with [`Snapshot::begin`].
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let tx = db.begin();
    /// if tx.scan_prefix("seat/", 1).await?.is_empty() {
    ///     tx.put("seat/1", "ada");
    /// }
    /// db.put("seat/2", "bob").await?;
    /// assert!(matches!(tx.commit().await, Err(flotilla::Error::Conflict { .. })));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn begin(&self) -> OpenTransaction {
        OpenTransaction::new(Attempt::new(self.clone(), Isolation::Optimistic, 1, None))
    }
}

impl Snapshot {
    /// Begins a transaction whose reads see its own writes over this snapshot. Reading outside the
    /// snapshot's range is [`Error::OutsideSnapshot`]; it may `put` and `delete` anywhere.
    ///
    /// If it writes, it commits only if nothing that it read has changed since the snapshot. If it
    /// writes nothing, it always commits.
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let tx = db.snapshot(..).await?.begin();
    /// db.put("key", "later").await?;
    /// assert_eq!(tx.get("key").await?, None);
    /// assert_eq!(tx.commit().await?, None);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn begin(&self) -> OpenTransaction {
        let attempt = |engine| Attempt::new(engine, Isolation::Snapshot(self.clone()), 1, None);
        let attempt = self.engine().map(attempt);
        OpenTransaction(Transaction::new(self.router().clone(), self.timeout(), attempt))
    }
}

impl OpenTransaction {
    pub(super) fn new(attempt: Attempt) -> OpenTransaction {
        let (router, timeout) = (attempt.engine.router().clone(), attempt.engine.request_timeout());
        OpenTransaction(Transaction::new(router, timeout, Ok(attempt)))
    }

    /// Applies the writes atomically, if all keys and ranges that were read are unchanged. Returns
    /// the version of the writes; `None` if there are none. A transaction writes 32 MiB at most.
    ///
    /// The keys of its scans are listed again, under locks if it writes, and within the request timeout.
    /// So divide a job that scans more than some hundred thousand rows, or read them in a snapshot.
    ///
    /// Dropping the future leaves the outcome unknown: see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::Conflict`], without effect: begin again. Under contention prefer
    /// [`Engine::transaction`], which cannot starve. Otherwise as [`Engine::write`].
    pub async fn commit(self) -> Result<Option<Version>, Error> {
        let (mut attempt, queue) = self.0.end().await?;
        // Even a refusal counts only if the reads behind it fit together.
        let evaluated = attempt.evaluate(queue).await;
        match attempt.commit(evaluated.is_ok()).await? {
            Commit::Done(version) => evaluated.map(|()| version.map(Version)),
            Commit::Conflict => Err(attempt.conflict()),
            Commit::Fenced(key) => Err(Error::Unmet { key }),
        }
    }

    /// Discards the writes, as dropping does.
    pub fn rollback(self) {}
}

impl std::ops::Deref for OpenTransaction {
    type Target = Transaction;

    fn deref(&self) -> &Transaction {
        &self.0
    }
}

impl Drop for OpenTransaction {
    /// Clones of the handle may live on, and must keep neither locks nor the engine.
    fn drop(&mut self) {
        if self.0.shared.queue.lock().take().is_some()
            && let Ok(mut attempt) = self.0.shared.attempt.try_lock()
        {
            *attempt = Err(ended());
        }
    }
}
