//! Transactions: a closure reads and writes any keys, with strict serializability.
//!
//! The closure's first run is optimistic: it takes no locks, and its writes are buffered, then
//! committed if nothing that it read has changed. If something has, or if it read a range, the
//! closure runs again with locks on everything that it used. So a hot key cannot starve a
//! transaction, and ranges have no phantoms.
//!
//! Invariants:
//!
//! * The caller gets the outcome of a run, including an error or a panic, only if all its reads
//!   were consistent as of one moment.
//! * Reads are repeatable: within a run a key keeps the value that was first read, until the run
//!   writes it.
//!
//! What is absent: locking and committing (the router's `transaction`).

use super::Engine;
use crate::batch::{self, StepResult, WriteBatch, write_of_rows};
use crate::error::{Error, unexpected};
use crate::keys::Keys;
use bytes::Bytes;
use flotilla_router::route::transaction::{Coordinator, Footprint};
use flotilla_router::{Page, PageOptions, RouteError};
use flotilla_shard::machine::parse_integer;
use flotilla_shard::pages::alias;
use flotilla_shard::{
    Condition, Entry, Expect, Expiry, FORMAT_19, Guard, KeyRange, Kind, NewRow, Requirement, Step,
    Write, WriteOutcome, detach_value,
};
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Instant;

/// Maximum bytes of keys and values in one page of a scan.
const PAGE_BYTES: u64 = 1 << 20;

/// One run of the closure of [`Engine::transaction`].
#[derive(Clone, Debug)]
pub struct Transaction {
    shared: Arc<TransactionState>,
}

#[derive(Debug)]
struct TransactionState {
    /// Queued batches whose conditions are not checked yet, since checking needs async reads.
    batches: parking_lot::Mutex<Vec<WriteBatch>>,
    /// `None` when the run has ended.
    run: tokio::sync::Mutex<Option<Attempt>>,
}

/// The reads, buffered writes and locks of one run of a transaction's closure.
#[derive(Debug)]
struct Attempt {
    engine: Engine,
    deadline: Instant,
    /// The number of this run, from 1.
    number: u32,
    /// The coordinator that holds this run's locks; `None` in an optimistic run, such as the first.
    locks: Option<Coordinator>,
    read: BTreeMap<Bytes, Option<Entry>>,
    ranges: Vec<KeyRange>,
    written: BTreeMap<Bytes, NewRow>,
    /// The error of a refused batch. The run fails with it, even if the closure continues.
    refused: Option<Error>,
}

impl Transaction {
    /// The value of `key`, including this run's buffered writes; `None` if the key is absent.
    ///
    /// # Errors
    ///
    /// As [`Engine::get`], and [`Error::Conflict`] if this run cannot continue. Return these errors
    /// from the closure.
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
        let keys: Vec<Bytes> =
            keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let mut run = self.shared.run.lock().await;
        let run = self.catch_up(&mut run).await?;
        run.fetch(keys.iter().collect()).await?;
        keys.iter().map(|key| Ok(run.string(key)?.cloned())).collect()
    }

    /// Up to `rows_max` keys from the start of `range`, with their values, including this run's
    /// writes. Until the transaction ends, no other write can add or remove a key anywhere in the
    /// range, so keep the range small.
    ///
    /// # Errors
    ///
    /// As [`Transaction::get`].
    pub async fn scan<K>(
        &self,
        range: impl Keys<K>,
        rows_max: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.scan_range(range.into_range(), rows_max).await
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
        self.scan_range(KeyRange::prefix(Bytes::copy_from_slice(prefix.as_ref())), rows_max).await
    }

    async fn scan_range(
        &self,
        range: KeyRange,
        rows_max: u32,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut run = self.shared.run.lock().await;
        self.catch_up(&mut run).await?.scan(range, rows_max, false).await
    }

    /// Stores `value` under `key` when the transaction commits. Copies both.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.write(std::mem::take(WriteBatch::new().put(key, value)));
    }

    /// Deletes `key` when the transaction commits.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.write(std::mem::take(WriteBatch::new().delete(key)));
    }

    /// Applies `batch` when the transaction commits. Its conditions see this run's earlier writes;
    /// if one does not hold, the transaction fails with [`Error::Unmet`].
    pub fn write(&self, batch: WriteBatch) {
        self.shared.batches.lock().push(batch);
    }

    /// As [`Transaction::write`], but evaluates the batch at once, and returns a result for each
    /// step. If the batch fails, so does the transaction.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::apply`] and of [`Transaction::get`].
    pub async fn apply(&self, batch: WriteBatch) -> Result<Vec<StepResult>, Error> {
        let mut run = self.shared.run.lock().await;
        let run = self.catch_up(&mut run).await?;
        run.refused = Some(Error::Timeout { maybe_committed: false });
        let results = run.write(batch, true).await;
        run.refused = results.as_ref().err().cloned();
        results
    }

    /// As [`Engine::add`], as a write of this run.
    ///
    /// # Errors
    ///
    /// As [`Transaction::apply`].
    pub async fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        let results = self.apply(std::mem::take(WriteBatch::new().add(key, number))).await?;
        Ok(results[0].sum().expect("the step is a sum"))
    }

    /// Applies the queued batches to the run, and returns it. Fails if the run has ended, or a
    /// batch was refused.
    async fn catch_up<'a>(&self, run: &'a mut Option<Attempt>) -> Result<&'a mut Attempt, Error> {
        let run = run.as_mut().ok_or(Error::Conflict { attempts: 0 })?;
        let batches = std::mem::take(&mut *self.shared.batches.lock());
        if run.refused.is_none() && !batches.is_empty() {
            // This error stays set if the future is dropped after only some of the batches.
            run.refused = Some(Error::Timeout { maybe_committed: false });
            let written = async {
                for batch in batches {
                    run.write(batch, false).await?;
                }
                Ok(())
            };
            run.refused = written.await.err();
        }
        run.refused.clone().map_or(Ok(run), Err)
    }
}

impl Attempt {
    /// The value of a key that was read or written, unless it is a collection.
    fn string(&self, key: &Bytes) -> Result<Option<&Bytes>, Error> {
        match self.kind(key) {
            Kind::String => Ok(self.value(key)),
            kind => Err(Error::of_collection(key, Some(kind))),
        }
    }

    fn kind(&self, key: &Bytes) -> Kind {
        let own = self.written.get(key).map(|row| row.kind);
        own.or_else(|| Some(self.stored(key)?.kind)).unwrap_or_default()
    }

    /// The bytes of a key that was read or written: its value, or the head of its collection.
    fn value(&self, key: &Bytes) -> Option<&Bytes> {
        match self.written.get(key) {
            Some(row) => row.value.as_ref(),
            None => self.stored(key).map(|entry| &entry.value),
        }
    }

    fn stored(&self, key: &Bytes) -> Option<&Entry> {
        self.read.get(key)?.as_ref()
    }

    /// Reads the `keys` that this run has neither read nor written yet.
    async fn fetch(&mut self, keys: Vec<&Bytes>) -> Result<(), Error> {
        keys.iter().try_for_each(|key| self.engine.check_key(key))?;
        let is_new =
            |key: &&Bytes| !self.read.contains_key(*key) && !self.written.contains_key(*key);
        let new: Vec<Bytes> = keys.into_iter().filter(is_new).cloned().collect();
        if new.is_empty() {
            return Ok(());
        }
        let (router, conflict) = (self.engine.router(), Error::Conflict { attempts: self.number });
        let aliases: Vec<Bytes> = new.iter().cloned().map(alias).collect();
        let found = match &mut self.locks {
            None => router.get_many(aliases, self.deadline).await?,
            Some(locks) => {
                let reads = aliases.iter().cloned().collect();
                locks.extend(Footprint { reads, ..Footprint::default() }).await?;
                let locked = locks.rows().ok_or(conflict)?;
                aliases.iter().map(|key| locked.rows[key].clone()).collect()
            }
        };
        debug_assert_eq!(found.len(), new.len(), "each key that was read is remembered");
        let keep =
            |entry: Entry| Entry { value: detach_value(entry.value, router.budget()), ..entry };
        self.read.extend(new.into_iter().zip(found.into_iter().map(|entry| entry.map(keep))));
        Ok(())
    }

    async fn scan(
        &mut self,
        range: KeyRange,
        rows_max: u32,
        keys_only: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        self.ranges.push(range.clone());
        if let Some(locks) = &mut self.locks
            && !locks
                .extend(Footprint { ranges: vec![range.clone()], ..Footprint::default() })
                .await?
        {
            return Err(Error::Conflict { attempts: self.number });
        }
        let (router, own) = (self.engine.router(), self.written.range::<[u8], _>(range.bounds()));
        let (mut found, mut rest) = (BTreeMap::new(), Some(range.clone()));
        while let Some(left) = rest.filter(|_| found.len() < rows_max as usize) {
            let rows_max = rows_max - found.len() as u32;
            let options =
                PageOptions { rows_max, bytes_max: PAGE_BYTES, reverse: false, keys_only };
            let Page { rows, rest: after } = match &self.locks {
                None => router.page(left, options, self.deadline).await?,
                Some(locks) => locks.page(&left, options).await?,
            };
            let stored = rows.into_iter().filter(|(key, _)| !self.written.contains_key(key));
            let keep = |entry: Entry| (detach_value(entry.value, router.budget()), entry.kind);
            found.extend(stored.map(|(key, entry)| (key, keep(entry))));
            rest = after;
        }
        found.extend(
            own.filter_map(|(key, row)| Some((key.clone(), (row.value.clone()?, row.kind)))),
        );
        let row = |(key, (value, kind)): (Bytes, _)| match keys_only || kind == Kind::String {
            true => Ok((key, value)),
            false => Err(Error::of_collection(&key, Some(kind))),
        };
        found.into_iter().take(rows_max as usize).map(row).collect()
    }

    /// Checks the batch's conditions, and buffers its writes. Keys to delete are read only if
    /// `with_results` is set.
    async fn write(
        &mut self,
        batch: WriteBatch,
        with_results: bool,
    ) -> Result<Vec<StepResult>, Error> {
        self.engine.check_batch(&batch)?;
        if batch.name.is_some() {
            let words = "a batch in a transaction can have no name: require a key that the transaction writes";
            return Err(Error::InvalidArgument(words.to_owned()));
        }
        let reads = |step: &&batch::Step| match step {
            batch::Step::Row(row) => {
                row.expiry == Expiry::Keep || with_results && row.value.is_none()
            }
            _ => true,
        };
        let read = batch.steps.iter().filter(reads).filter_map(batch::Step::key);
        self.fetch(batch.requirements.iter().map(|it| &it.key).chain(read).collect()).await?;
        if let Some(unmet) = batch.requirements.iter().find(|it| !self.meets(it)) {
            return Err(Error::Unmet { key: unmet.key.clone() });
        }
        let mut results = Vec::with_capacity(batch.len());
        for step in batch.steps {
            results.push(self.step(step).await?);
        }
        Ok(results)
    }

    async fn step(&mut self, step: batch::Step) -> Result<StepResult, Error> {
        let present = step.key().and_then(|key| self.value(key)).cloned();
        Ok(match step {
            batch::Step::Row(NewRow { key, value, expiry, .. }) => {
                let deleted = value.is_none().then_some(StepResult::Deleted(present.is_some()));
                self.set(key, value, expiry);
                deleted.unwrap_or(StepResult::Stored)
            }
            batch::Step::Add(key, number) => {
                let before = self.string(&key)?.map_or(Some(0), |text| parse_integer(text));
                let before = before.ok_or_else(|| Error::NotANumber { key: key.clone() })?;
                let sum = before
                    .checked_add(number)
                    .ok_or_else(|| Error::Overflow { key: key.clone() })?;
                self.set(key, Some(sum.to_string().into()), Expiry::Keep);
                StepResult::Sum(sum)
            }
            batch::Step::Expire(_, _) if present.is_none() => StepResult::Expires(false),
            batch::Step::Expire(key, expiry) => {
                let kind = self.kind(&key);
                self.set_of_kind(key, present, kind, expiry);
                StepResult::Expires(true)
            }
            batch::Step::DeleteRange(range) => {
                for (key, _) in self.scan(range, u32::MAX, true).await? {
                    self.set(key, None, Expiry::Never);
                }
                StepResult::Cleared
            }
        })
    }

    fn set(&mut self, key: Bytes, value: Option<Bytes>, expiry: Expiry) {
        self.set_of_kind(key, value, Kind::String, expiry);
    }

    fn set_of_kind(&mut self, key: Bytes, value: Option<Bytes>, kind: Kind, mut expiry: Expiry) {
        // As in a shard, a value that expires at once is absent for the following steps.
        let is_gone = match expiry {
            Expiry::At(at_ms) => at_ms <= self.engine.router().environment().wall_ms(),
            other => other == Expiry::After(0),
        };
        if expiry == Expiry::Keep {
            let stored = || self.stored(&key)?.expires_at_ms.map(Expiry::At);
            let own = self.written.get(&key).map(|own| own.expiry);
            expiry = own.or_else(stored).unwrap_or(Expiry::Never);
        }
        let (value, expiry, kind) =
            if is_gone { (None, Expiry::Never, Kind::String) } else { (value, expiry, kind) };
        self.written.insert(key.clone(), NewRow { key: alias(key), value, expiry, kind });
    }

    fn meets(&self, Requirement { key, expect }: &Requirement) -> bool {
        match expect {
            None => self.value(key).is_some(),
            Some(Expect::Absent) => self.value(key).is_none(),
            Some(Expect::Value(value)) => self.string(key) == Ok(Some(value)),
            // A key that this run of the transaction has written has no version yet.
            Some(Expect::Version(version)) => {
                !self.written.contains_key(key)
                    && self.stored(key).is_some_and(|it| it.version == *version)
            }
        }
    }

    fn stores(&self) -> bool {
        self.written.values().any(|row| row.value.is_some())
    }

    /// All keys and ranges that this run has read or written.
    fn footprint(&self) -> Footprint {
        let keys = self.written.values().map(|row| row.key.clone()).collect();
        let reads = self.read.keys().cloned().map(alias).collect();
        Footprint { keys, reads, ranges: self.ranges.clone(), guards: Vec::new() }
    }

    /// Validates the run's reads and, if the closure `succeeded`, commits its writes. Returns false
    /// if the run must be repeated; nothing was written then.
    async fn commit(&mut self, succeeded: bool) -> Result<bool, Error> {
        let rows: Vec<NewRow> = self.written.values().filter(|_| succeeded).cloned().collect();
        match &mut self.locks {
            Some(locks) => Ok(locks.commit(rows).await?),
            None if !self.ranges.is_empty() => Ok(false),
            // Only a run with locks can write the head row of a collection, as a change of its
            // expiry does.
            None if rows.iter().any(|row| row.kind != Kind::String) => Ok(false),
            None => self.commit_unlocked(rows).await,
        }
    }

    async fn commit_unlocked(&self, rows: Vec<NewRow>) -> Result<bool, Error> {
        let (router, version) =
            (self.engine.router(), |entry: &Option<Entry>| entry.as_ref().map(|it| it.version));
        if rows.is_empty() && self.read.len() < 2 {
            return Ok(true);
        }
        // A key with the same version on a second read was unchanged in between. An absent key may
        // have been written and deleted again.
        let keys: Vec<Bytes> = self.read.keys().cloned().map(alias).collect();
        if rows.is_empty()
            && (router.is_in_one_shard(keys.iter()) || self.read.values().all(Option::is_some))
        {
            let found = router.get_within(keys, u64::MAX, true, self.deadline).await?;
            return Ok(found.iter().map(version).eq(self.read.values().map(version)));
        }
        let guard = |(key, entry): (&Bytes, _)| Guard {
            key: alias(key.clone()),
            version: version(entry).unwrap_or(0),
        };
        let (lasting, expiring): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.expiry == Expiry::Never);
        let batch = (!lasting.is_empty()).then(|| write_of_rows(Vec::new(), lasting));
        let put = |NewRow { key, value, expiry, .. }| {
            Some(Write::Put {
                key,
                value: value?,
                condition: Condition::Always,
                return_previous: false,
                expiry,
            })
        };
        let steps = expiring.into_iter().filter_map(put).chain(batch).map(Step::Write).collect();
        let write = Write::Atomic { guards: self.read.iter().map(guard).collect(), steps };
        match self.engine.change(write, self.deadline).await? {
            WriteOutcome::Atomic { outcomes, .. } => Ok(outcomes.is_some()),
            other => unexpected(&other),
        }
    }

    /// Takes the locks for the next run; `None` if the cluster's data format has no locks, so that
    /// the next run is optimistic again.
    async fn next_locks(mut self) -> Result<Option<Coordinator>, Error> {
        let (router, conflict) = (self.engine.router(), Error::Conflict { attempts: self.number });
        let mut locks = match self.locks.take() {
            Some(locks) => locks,
            None if !router.cluster().has_format(FORMAT_19) && self.ranges.is_empty() => {
                return if Instant::now() < self.deadline { Ok(None) } else { Err(conflict) };
            }
            None => router.coordinate(self.footprint(), self.stores(), self.deadline).await?,
        };
        match locks.lock().await {
            Ok(()) => Ok(Some(locks)),
            Err(RouteError::Busy { .. }) => Err(conflict),
            Err(error) => Err(error.into()),
        }
    }
}

/// Ends a run when its future is dropped. The closure may have leaked a `Transaction` handle, which
/// must not keep the locks.
struct EndOnDrop(Transaction);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        if let Ok(mut run) = self.0.shared.run.try_lock() {
            *run = None;
        }
    }
}

impl Engine {
    /// Runs the closure `run`, which reads and writes keys through its argument, and applies its
    /// writes atomically. Transactions are strictly serializable, in whichever shards their keys
    /// lie.
    ///
    /// If another write has changed a key that `run` has read, or if `run` has read a range,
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
    /// the errors of [`Engine::write`].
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
    pub async fn transaction<T, F, R>(&self, mut run: F) -> Result<T, Error>
    where
        F: FnMut(Transaction) -> R,
        R: Future<Output = Result<T, Error>>,
    {
        let (deadline, mut locks) = (self.deadline(None), None);
        for number in 1.. {
            let tx = EndOnDrop(self.begin_run(number, locks.take(), deadline));
            let mut result =
                AssertUnwindSafe(async { run(tx.0.clone()).await }).catch_unwind().await;
            let mut done = tx.0.shared.run.lock().await;
            if let Ok(Ok(_)) = &result
                && let Err(refused) = tx.0.catch_up(&mut done).await
            {
                result = Ok(Err(refused));
            }
            let mut done = done.take().expect("a run ends here");
            if done.commit(matches!(result, Ok(Ok(_)))).await? {
                return result.unwrap_or_else(|panic| resume_unwind(panic));
            }
            locks = done.next_locks().await?;
        }
        unreachable!("the deadline ends it")
    }

    fn begin_run(&self, number: u32, locks: Option<Coordinator>, deadline: Instant) -> Transaction {
        let run = Attempt {
            engine: self.clone(),
            deadline,
            number,
            locks,
            read: BTreeMap::new(),
            ranges: Vec::new(),
            written: BTreeMap::new(),
            refused: None,
        };
        let run = tokio::sync::Mutex::new(Some(run));
        Transaction {
            shared: Arc::new(TransactionState { batches: parking_lot::Mutex::default(), run }),
        }
    }
}
