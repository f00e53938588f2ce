//! Runs a closure as a transaction, until it commits.
//!
//! The first run is optimistic. After a conflict the closure runs again with locks on everything
//! that it used, so a hot key cannot starve it.
//!
//! Invariant: the caller gets the outcome of a run, including an error or a panic, only if all its
//! reads were consistent as of one moment.

use super::attempt::{Attempt, Isolation};
use super::{OpenTransaction, Transaction};
use crate::engine::Engine;
use crate::error::Error;
use flotilla_router::route::transaction::Commit;
use futures_util::FutureExt;
use std::panic::{AssertUnwindSafe, resume_unwind};

impl Engine {
    /// Runs the closure `run`, which reads and writes keys through its argument, and applies its
    /// writes atomically. Transactions are strictly serializable, in whichever shards their keys
    /// lie.
    ///
    /// If another write has changed a key or a range that `run` has read,
    /// nothing is written, and `run` is called again with its keys locked. So it should have no
    /// side effects, access data only through its argument, and finish quickly: other writers wait
    /// for these keys, and all runs together share the engine's request timeout. A run whose reads
    /// were inconsistent is discarded, even if it fails or panics because of them.
    ///
    /// If `run` returns an error, nothing is written. A transaction writes 32 MiB at most.
    ///
    /// Dropping the future does not cancel writes that have begun; see [Dropping a
    /// future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// The error of `run`; [`Error::Conflict`] if other writers held the keys until the timeout;
    /// [`Error::LocksExpired`] if `run` was too slow; the errors of [`Engine::write`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// db.put("stock/bolt", "3").await?;
    /// let sold = db
    ///     .transaction(|tx| async move {
    ///         let stock = tx.get("stock/bolt").await?.unwrap_or_default();
    ///         let stock: u32 = String::from_utf8_lossy(&stock).parse().unwrap_or(0);
    ///         if stock == 0 {
    ///             return Ok(false);
    ///         }
    ///         tx.put("stock/bolt", (stock - 1).to_string());
    ///         tx.put("order/17", "bolt");
    ///         Ok(true)
    ///     })
    ///     .await?;
    /// assert!(sold);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn transaction<T, F, R>(&self, run: F) -> Result<T, Error>
    where
        F: FnMut(Transaction) -> R,
        R: Future<Output = Result<T, Error>>,
    {
        self.try_transaction(run).await
    }

    /// As [`Engine::transaction`], for a closure with the program's own error type. Any error rolls
    /// the transaction back, and is returned only if the reads behind it were consistent.
    ///
    /// # Errors
    ///
    /// As [`Engine::transaction`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let paid: Result<i64, Box<dyn std::error::Error>> = db
    ///     .try_transaction(async |tx| match tx.add("balance", -5).await? {
    ///         ..0 => Err("overdrawn".into()),
    ///         left => Ok(left),
    ///     })
    ///     .await;
    /// assert_eq!(paid.unwrap_err().to_string(), "overdrawn");
    /// assert_eq!(db.get("balance").await?, None);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn try_transaction<T, E, F, R>(&self, mut run: F) -> Result<T, E>
    where
        E: From<Error>,
        F: FnMut(Transaction) -> R,
        R: Future<Output = Result<T, E>>,
    {
        let deadline = Some(self.deadline(None));
        let mut attempt = Attempt::new(self.clone(), Isolation::Optimistic, 1, deadline);
        loop {
            let tx = OpenTransaction::new(attempt);
            let running = AssertUnwindSafe(async { run(Transaction::clone(&tx)).await });
            let mut result = running.catch_unwind().await;
            let (mut done, queue) = tx.end().await?;
            if matches!(result, Ok(Ok(_)))
                && let Err(refused) = done.evaluate(queue).await
            {
                result = Ok(Err(refused.into()));
            }
            let commit = done.commit(matches!(result, Ok(Ok(_)))).await?;
            match commit {
                Commit::Done(_) => return result.unwrap_or_else(|panic| resume_unwind(panic)),
                Commit::Fenced(key) => return Err(Error::Unmet { key }.into()),
                Commit::Conflict => attempt = done.next().await?,
            }
        }
    }
}
