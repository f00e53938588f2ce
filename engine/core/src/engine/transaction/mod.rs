//! Transactions: a program reads and writes any keys, with strict serializability.
//!
//! | file | subject |
//! | --- | --- |
//! | this one | [`Transaction`], the handle for reads and writes |
//! | `open` | `begin` and `commit` |
//! | `closure` | running a closure until it commits |
//! | `attempt` | the reads of one attempt, and its commit |
//! | `buffer` | evaluating batches into buffered rows |
//! | `page_reads` | keeping a paused scan from blocking its transaction |
//!
//! Invariant: within an attempt a key keeps the value that a get first returned, until the attempt
//! writes it.
//!
//! What is absent: validating, locking and committing (the router's `transaction`).

mod attempt;
mod buffer;
mod closure;
mod open;
mod page_reads;

pub use open::OpenTransaction;

use crate::batch::{StepResult, WriteBatch};
use crate::entry::check_string;
use crate::error::Error;
use crate::keys::{Keys, with_prefix};
use crate::scan::{PageFuture, PageSource, Scan};
use crate::view::View;
use attempt::Attempt;
use bytes::Bytes;
use flotilla_router::{PageOptions, Router};
use flotilla_shard::{Entry, KeyRange, detach_value};
use page_reads::PageReads;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::MutexGuard;

/// The largest page of a scan that is read all at once.
const PAGE: PageOptions =
    PageOptions { rows_max: 4096, bytes_max: 1 << 20, reverse: false, keys_only: false };

const ENDED: &str = "this transaction has ended: use its handles and scans only before the commit, \
    or within the run of the closure that got them";

/// The reads and writes of an [`OpenTransaction`], or of one run of the closure of
/// [`Engine::transaction`](crate::Engine::transaction).
///
/// Clones share the transaction. After its end their reads fail with [`Error::InvalidArgument`],
/// and their writes are discarded with a warning in the log.
#[derive(Clone, Debug)]
pub struct Transaction {
    shared: Arc<TransactionState>,
}

#[derive(Debug)]
struct TransactionState {
    router: Router,
    timeout: Duration,
    /// `None` once the transaction has ended.
    queue: parking_lot::Mutex<Option<Queue>>,
    /// The attempt, or why there is none.
    attempt: tokio::sync::Mutex<Result<Attempt, Error>>,
    page_reads: PageReads,
}

/// What calls that are not async have left for the next async one.
#[derive(Debug, Default)]
struct Queue {
    /// Their conditions are not checked yet, since that needs reads.
    batches: Vec<WriteBatch>,
    fences: Vec<(Bytes, Bytes)>,
}

impl Transaction {
    /// All reads of the transaction: versions, scans in both directions, keyspaces and types.
    pub fn view(&self) -> View {
        View::from(self)
    }

    /// The value of `key`, including the transaction's own writes; `None` if the key is absent.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`](crate::Engine::get), and [`Error::Conflict`] if a run of a closure has lost its locks.
    /// Return these errors from the closure.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        Ok(self.get_many([key]).await?.pop().flatten())
    }

    /// The values of `keys`, in their order, as [`Transaction::get`] returns them.
    ///
    /// # Errors
    ///
    /// As [`Transaction::get`].
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        self.view().get_many(keys).await
    }

    /// Up to `rows_max` keys from the start of `range`, with their values, including the
    /// transaction's writes. It commits only if no other write changes the range up to the last of
    /// these rows, or the whole range if there are fewer.
    ///
    /// # Errors
    ///
    /// As [`Transaction::get`].
    pub async fn scan<K>(
        &self,
        range: impl Keys<K>,
        rows_max: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (mut rest, mut rows) = (Some(range.into_range()), Vec::new());
        let mut run = self.lock().await;
        let run = self.catch_up(&mut run).await?;
        while let Some(range) = rest.filter(|it| !it.is_empty() && rows.len() < rows_max as usize) {
            let rows_max = PAGE.rows_max.min(rows_max - rows.len() as u32);
            let page =
                run.page(range, PageOptions { rows_max, ..PAGE }, run.deadline(), true).await?;
            for (key, entry) in page.rows {
                check_string(&key, Some(&entry))?;
                rows.push((key, detach_value(entry.value, self.shared.router.budget())));
            }
            rest = page.rest;
        }
        Ok(rows)
    }

    /// As [`Transaction::scan`], for the keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// As [`Transaction::get`].
    pub async fn scan_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
        rows_max: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.scan(with_prefix(prefix), rows_max).await
    }

    /// Stores `value` under `key` when the transaction commits. Copies both.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.write(std::mem::take(WriteBatch::new().put(key, value)));
    }

    /// Deletes `key` when the transaction commits.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.write(std::mem::take(WriteBatch::new().delete(key)));
    }

    /// Deletes the keys of `range` when the transaction commits. It lists them like a scan, so it
    /// suits some ten thousand keys.
    pub fn delete_range<K>(&self, range: impl Keys<K>) {
        self.write(std::mem::take(WriteBatch::new().delete_range(range)));
    }

    /// Applies `batch` when the transaction commits. Its conditions see earlier writes;
    /// if one does not hold, the transaction fails with [`Error::Unmet`].
    pub fn write(&self, batch: WriteBatch) {
        self.enqueue(|queue| queue.batches.push(batch));
    }

    /// As [`Transaction::write`], but evaluates the batch at once, and returns a result for each
    /// step. If the batch fails, so does the transaction.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::apply`](crate::Engine::apply) and of [`Transaction::get`].
    pub async fn apply(&self, batch: WriteBatch) -> Result<Vec<StepResult>, Error> {
        let mut run = self.lock().await;
        let run = self.catch_up(&mut run).await?;
        run.refused = Some(Error::Timeout { maybe_committed: false });
        let results = run.write(batch, true).await;
        run.refused = results.as_ref().err().cloned();
        results
    }

    /// As [`Engine::add`](crate::Engine::add), as a write of the transaction.
    ///
    /// # Errors
    ///
    /// As [`Transaction::apply`].
    pub async fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        let results = self.apply(std::mem::take(WriteBatch::new().add(key, number))).await?;
        Ok(results[0].sum().expect("the step is a sum"))
    }

    /// Lets the commit fail with `Error::Unmet` unless `key` has `value` then. Other versions with
    /// that value are no conflict.
    pub(crate) fn require_at_commit(&self, key: Bytes, value: Bytes) {
        self.enqueue(|queue| queue.fences.push((key, value)));
    }

    pub(crate) async fn entries(&self, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, Error> {
        let mut run = self.lock().await;
        let run = self.catch_up(&mut run).await?;
        run.fetch(keys.iter().collect()).await?;
        Ok(keys.iter().map(|key| run.entry(key)).collect())
    }

    pub(crate) fn rows(&self, range: KeyRange) -> Scan {
        let source = PageSource::Transaction(self.clone());
        Scan::new(self.shared.router.clone(), source, range, self.shared.timeout, true)
    }

    /// Reads the next page of a scan. With `may_block` it reads on this thread if its engine does.
    pub(crate) fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
        may_block: bool,
    ) -> PageFuture {
        let this = self.clone();
        self.shared.page_reads.add(Box::pin(async move {
            let mut run = this.shared.attempt.lock().await;
            this.catch_up(&mut run).await?.page(range, options, deadline, may_block).await
        }))
    }

    fn new(router: Router, timeout: Duration, attempt: Result<Attempt, Error>) -> Transaction {
        let (queue, attempt) = (Some(Queue::default()).into(), attempt.into());
        let page_reads = PageReads::default();
        Transaction {
            shared: Arc::new(TransactionState { router, timeout, queue, attempt, page_reads }),
        }
    }

    fn enqueue(&self, add: impl FnOnce(&mut Queue)) {
        match &mut *self.shared.queue.lock() {
            Some(queue) => add(queue),
            None => tracing::warn!("a write is discarded, because {ENDED}"),
        }
    }

    async fn lock(&self) -> MutexGuard<'_, Result<Attempt, Error>> {
        // Queue for the fair mutex first, so that no page read that begins later can get ahead.
        let mut guard =
            std::pin::pin!(tokio::task::coop::unconstrained(self.shared.attempt.lock()));
        tokio::select! {
            biased;
            guard = &mut guard => guard,
            () = self.shared.page_reads.finish() => guard.await,
        }
    }

    /// Applies the queue to the attempt, and returns it. Fails if the transaction has ended, or a
    /// batch was refused.
    async fn catch_up<'a>(
        &self,
        run: &'a mut Result<Attempt, Error>,
    ) -> Result<&'a mut Attempt, Error> {
        let queue = self.shared.queue.lock().as_mut().map(std::mem::take).ok_or_else(ended)?;
        let run = run.as_mut().map_err(|error| error.clone())?;
        run.evaluate(queue).await?;
        Ok(run)
    }

    /// Ends the transaction for all handles, and returns what is left to commit.
    async fn end(&self) -> Result<(Attempt, Queue), Error> {
        let run = std::mem::replace(&mut *self.lock().await, Err(ended()))?;
        Ok((run, self.shared.queue.lock().take().unwrap_or_default()))
    }
}

fn ended() -> Error {
    Error::InvalidArgument(ENDED.to_owned())
}
