//! Writes: single keys, batches, deletions of ranges, expiry, and read-modify-write.
//!
//! An update's closure runs in the caller's task, and its result is stored by compare-and-swap. If
//! other writes keep interfering, the update locks the key instead, and queues at the shard's
//! leader. Updates of one key through one engine do not wait for each other's commits: see
//! [`super::update_chains`].

use super::Engine;
use super::update_chains::{Basis, Link};
use crate::batch::{Applied, Counters, WriteBatch, of_sum};
use crate::entry::{Cas, Entry, Expect, Version, check_string};
use crate::error::{Error, unexpected};
use crate::keys::Keys;
use crate::options::{PutCondition, PutExpiry, PutOptions};
use bytes::Bytes;
use flotilla_router::route::transaction::Footprint;
use flotilla_shard::pages::alias;
use flotilla_shard::{
    Answer, Condition, ExpireCondition, Expiry, FORMAT_19, Guard, Kind, NewRow, Operation, Step,
    StepOutcome, Write, WriteOutcome,
};
use std::time::{Duration, Instant, SystemTime};

/// Failed compare-and-swap attempts of an update before it locks its key.
const MISMATCHES_MAX: u32 = 3;

/// An update locks its key once other updates have extended the key's update chain this many times
/// while its closure ran.
const OVERTAKEN_MAX: u32 = 16;

impl Engine {
    /// Stores `value` under `key` without an expiry, replacing any previous value. Returns the new value's
    /// version. Copies both arguments; see [`Engine::put_bytes`].
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], [`Error::TooLarge`], or another [`Error`], which says whether the write may
    /// have taken effect.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        let written = self.put_with(key, value, &PutOptions::default()).await?;
        Ok(written.expect("an unconditional put writes"))
    }

    /// As [`Engine::put`], without copying the arguments.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::put`].
    pub async fn put_bytes(&self, key: Bytes, value: Bytes) -> Result<Version, Error> {
        self.check_key(&key)?;
        self.check_value(&value)?;
        let written = self.put_checked(alias(key), value, &PutOptions::default()).await?;
        Ok(written.expect("an unconditional put writes"))
    }

    /// Stores `value` under `key` if the condition in `options` holds, and returns the value's version.
    /// `None`: the condition did not hold, and nothing was changed.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::put`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// use flotilla::PutOptions;
    ///
    /// assert!(db.put_with("lock", "me", &PutOptions::new().if_absent()).await?.is_some());
    /// assert!(db.put_with("lock", "you", &PutOptions::new().if_absent()).await?.is_none());
    ///
    /// let minute = PutOptions::new().expires_in(std::time::Duration::from_secs(60));
    /// db.put_with("session", "open", &minute).await?;
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        let key = self.copy_key(key.as_ref())?;
        self.check_value(value.as_ref())?;
        self.put_checked(key, Bytes::copy_from_slice(value.as_ref()), options).await
    }

    async fn put_checked(
        &self,
        key: Bytes,
        value: Bytes,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        let Some(write) = put_of(key, value, options) else { return Ok(None) };
        Ok(version_of_put(self.change(write, self.deadline(options.timeout)).await?))
    }

    /// Deletes `key`. True if it was present.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], or another [`Error`], which says whether the key may have been deleted.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = self.copy_key(key.as_ref())?;
        match self.change(Write::Delete { keys: vec![key] }, self.deadline(None)).await? {
            WriteOutcome::Deleted { count, .. } => Ok(count > 0),
            other => unexpected(&other),
        }
    }

    /// Replaces the value of `key` by `new` if the present value matches `expect`; a `new` of `None`
    /// deletes the key. The new value does not expire.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], [`Error::TooLarge`], or another [`Error`], which says whether the write may
    /// have taken effect. A value that does not match is not an error: see [`Cas::Mismatch`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// use flotilla::{Cas, Expect};
    ///
    /// let swapped = db.compare_and_swap("config", Expect::Absent, Some("a".into())).await?;
    /// let Cas::Swapped { version } = swapped else { panic!("nothing was there") };
    /// db.put("config", "b").await?;
    /// match db.compare_and_swap("config", Expect::Version(version), Some("c".into())).await? {
    ///     Cas::Mismatch { current } => assert_eq!(&current.unwrap().value[..], b"b"),
    ///     Cas::Swapped { .. } => panic!("the value had changed"),
    /// }
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expect: Expect<'_>,
        new: Option<Bytes>,
    ) -> Result<Cas, Error> {
        let key = self.copy_key(key.as_ref())?;
        if let Expect::Value(value) = expect {
            self.check_stored_value(value)?;
        }
        if let Some(value) = &new {
            self.check_value(value)?;
        }
        let expect = expect.to_shard();
        self.swap(key, expect, new, Expiry::Never, self.deadline(None)).await
    }

    pub(super) async fn swap(
        &self,
        key: Bytes,
        expect: flotilla_shard::Expect,
        new: Option<Bytes>,
        expiry: Expiry,
        deadline: Instant,
    ) -> Result<Cas, Error> {
        let write = Write::CompareAndSwap { key: key.clone(), expect, new, expiry };
        Cas::of(&key, self.router().start(Operation::Write(write), deadline).await?)
    }

    /// Applies all writes of `batch` atomically, and returns the version of the values that it
    /// stored. Its keys may lie in any shards. Keys and values may total up to 32 MiB.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::Unmet`] if a condition does not hold, [`Error::EmptyBatch`], those of [`Engine::add`],
    /// [`Error::InvalidKey`], [`Error::TooLarge`], or another [`Error`], which says whether the batch may
    /// have taken effect.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// let mut batch = flotilla::WriteBatch::new();
    /// batch.put("a", "1").put("b", "2").delete("c");
    /// db.write(batch).await?;
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn write(&self, batch: WriteBatch) -> Result<Version, Error> {
        Ok(self.write_batch(batch, false).await?.version)
    }

    /// As [`Engine::write`], with a result for each step.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::write`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// use flotilla::StepResult::{Deleted, Stored, Sum};
    ///
    /// let mut batch = flotilla::WriteBatch::new();
    /// batch.put("order/1", "bolt").add("orders", 1).delete("cart/17");
    /// assert_eq!(db.apply(batch).await?.steps, [Stored, Sum(1), Deleted(false)]);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn apply(&self, batch: WriteBatch) -> Result<Applied, Error> {
        self.write_batch(batch, true).await
    }

    async fn write_batch(&self, batch: WriteBatch, with_results: bool) -> Result<Applied, Error> {
        let (name, counters) = (batch.name, Counters::of(&batch));
        let write = self.write_of(batch, with_results)?;
        counters.applied(match name {
            None => self.change(write, self.deadline(None)).await?,
            Some((session, name)) => self.session(session).change(name, write, None).await?,
        })
    }

    /// Deletes all keys in `range`: atomically within each shard, not over several shards.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::Partial`] if some shards deleted their keys and others did not, or perhaps not; or another
    /// [`Error`], which says whether keys may have been deleted.
    pub async fn delete_range<K>(&self, range: impl Keys<K>) -> Result<(), Error> {
        let range = range.into_range();
        if range.is_empty() {
            return Ok(());
        }
        Ok(self.router().delete_range(range, self.deadline(None)).await?)
    }

    /// Lets the value of `key` expire after `ttl`, counted from when the shard's leader receives the call.
    /// An expired key is absent, on every replica and after every change of leaders. False: the key is
    /// absent already.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidKey`], or another [`Error`], which says whether the expiry may have been set.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// use flotilla::ReadOptions;
    /// use std::time::Duration;
    ///
    /// db.put("code", "1234").await?;
    /// assert!(db.expire("code", Duration::from_secs(300)).await?);
    /// let entry = db.get_with("code", &ReadOptions::new()).await?.expect("not yet");
    /// assert!(entry.expires_at.is_some());
    /// assert!(db.persist("code").await?, "it had an expiry");
    /// assert!(!db.persist("code").await?, "it has none any more");
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        self.set_expiry(key.as_ref(), PutExpiry::In(ttl)).await
    }

    /// Lets the value of `key` expire at `time`; a time in the past deletes it. Otherwise as
    /// [`Engine::expire`].
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::expire`].
    pub async fn expire_at(&self, key: impl AsRef<[u8]>, time: SystemTime) -> Result<bool, Error> {
        self.set_expiry(key.as_ref(), PutExpiry::At(time)).await
    }

    /// Removes the expiry of `key`. False if it had none, or if the key is absent.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::expire`].
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.set_expiry(key.as_ref(), PutExpiry::Never).await
    }

    /// Sets the expiry of `key` to that in `options`, if the conditions in `options` hold, and
    /// returns the value's new version. `None`: they do not hold, or the key is absent. With a
    /// version condition, only the holder of a lock can renew it.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::expire`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let minute = flotilla::PutOptions::new().expires_in(std::time::Duration::from_secs(60));
    /// let taken = db.put_with("lock", "me", &minute.if_absent()).await?.expect("it was free");
    /// let renewed = db.expire_with("lock", &minute.if_version(taken)).await?.expect("it is mine");
    /// assert!(renewed > taken);
    /// assert_eq!(db.expire_with("lock", &minute.if_version(taken)).await?, None);
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn expire_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        let key = self.copy_key(key.as_ref())?;
        if options.condition == PutCondition::IfAbsent {
            return Ok(None);
        }
        let guards = options.version.iter().map(|it| Guard { key: key.clone(), version: it.0 });
        let steps = vec![Step::Write(expire_of(key.clone(), options.expiry))];
        let write = Write::Atomic { guards: guards.collect(), steps };
        match self.change(write, self.deadline(options.timeout)).await? {
            WriteOutcome::Atomic { outcomes, .. } => Ok(match outcomes.as_deref() {
                Some(&[StepOutcome::Written(WriteOutcome::Expired { version, .. })]) => {
                    (version > 0).then_some(Version(version))
                }
                _ => None,
            }),
            other => unexpected(&other),
        }
    }

    async fn set_expiry(&self, key: &[u8], expiry: PutExpiry) -> Result<bool, Error> {
        match self.change(expire_of(self.copy_key(key)?, expiry), self.deadline(None)).await? {
            WriteOutcome::Expired { changed, .. } => Ok(changed),
            other => unexpected(&other),
        }
    }

    /// Adds `number`, which may be negative, to the counter under `key`, and returns the sum. An absent key counts as 0.
    /// The counter is stored as decimal text, as by Redis' `INCRBY`, and keeps its expiry.
    ///
    /// The shard's leader does the addition, so concurrent calls never conflict.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::NotANumber`], [`Error::Overflow`], and those of [`Engine::put`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// assert_eq!(db.add("visits", 5).await?, 5);
    /// assert_eq!(db.add("visits", -2).await?, 3);
    /// assert_eq!(db.get("visits").await?.as_deref(), Some(&b"3"[..]));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        let key = self.copy_key(key.as_ref())?;
        let add = Operation::Write(Write::Add { key: key.clone(), delta: number });
        match self.router().start_shared(add, self.deadline(None)).await? {
            Answer::Written(WriteOutcome::Number(sum)) => Ok(sum),
            Answer::Written(WriteOutcome::Failed(failure)) => Err(of_sum(&failure, &key)),
            other => unexpected(&other),
        }
    }

    /// Replaces the value of `key` by the result of `change`, atomically, and returns what it wrote. `None` stands for an
    /// absent key. The expiry does not change.
    ///
    /// `change` may be called several times, also with a value that another update was about to
    /// store but never does, so it should have no side effects. Concurrent updates of one key share
    /// their commits, and none fails because others were faster.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::put`]; [`Error::Busy`] if the update did not get the key's lock within the
    /// timeout.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let append = |text: Option<&[u8]>| Some([text.unwrap_or_default(), b"again;"].concat().into());
    /// db.update("log", append).await?;
    /// assert_eq!(db.update("log", append).await?.as_deref(), Some(&b"again;again;"[..]));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        self.try_update(key.as_ref(), |value| Ok(change(value))).await
    }

    /// As [`Engine::update`], with a fallible `change`. Its error is returned only if its input was
    /// a stored value, not a speculative one from the chain.
    pub(crate) async fn try_update(
        &self,
        key: &[u8],
        mut change: impl FnMut(Option<&[u8]>) -> Result<Option<Bytes>, Error>,
    ) -> Result<Option<Bytes>, Error> {
        let (key, deadline) = (self.copy_key(key)?, self.deadline(None));
        let mut change = |value: Option<&Bytes>| self.checked(change(value.map(Bytes::as_ref))?);
        let link = self.shared.chains.join(&key);
        let (mut mismatches, mut overtaken) = (0, 0);
        while mismatches < MISMATCHES_MAX && overtaken < OVERTAKEN_MAX || !self.has_locks() {
            let (basis, is_fresh) = self.basis(&link, &key, deadline).await?;
            let new = match change(basis.value.as_ref()) {
                Ok(None) if is_fresh && basis.value.is_none() => return Ok(None),
                Ok(new) => new,
                Err(error) if is_fresh => return Err(error),
                Err(_) => {
                    link.restart(basis.chain, None);
                    mismatches += 1;
                    continue;
                }
            };
            let (expect, expiry) = (basis.expect(), Expiry::Keep);
            let swap = Write::CompareAndSwap { key: key.clone(), expect, new: new.clone(), expiry };
            let send = || self.router().start(Operation::Write(swap), deadline);
            let Some(sent) = link.extend(&basis, &new, send) else {
                overtaken += 1;
                continue;
            };
            match Cas::of(&key, sent.await?)? {
                Cas::Swapped { .. } => return Ok(new),
                Cas::Mismatch { current } => link.restart(basis.chain, Some(current)),
            }
            mismatches += 1;
        }
        let change = |entry: Option<&Entry>| {
            change(entry.map(|entry| &entry.value)).inspect(|new| link.begin_with(new))
        };
        Ok(self.update_locked(&key, deadline, change).await?.0)
    }

    /// Returns the value at the end of the key's update chain, and true if that value was unknown
    /// and has just been read from the shard.
    async fn basis(
        &self,
        link: &Link<'_>,
        key: &Bytes,
        deadline: Instant,
    ) -> Result<(Basis, bool), Error> {
        match link.end() {
            Some(basis) => Ok((basis, false)),
            None => {
                Ok(link.offer(self.read(key.clone(), Some(deadline), &Default::default()).await?))
            }
        }
    }

    /// As [`Engine::update`], for a `change` that needs the version or the expiry too. Returns the new value's version;
    /// `None` if the key is absent afterwards.
    ///
    /// `change` sees only entries that are stored, so concurrent calls for one key take one commit each.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::update`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// for _ in 0..2 {
    ///     db.read_modify_write("log", |entry| {
    ///         let mut text = entry.map_or(Vec::new(), |entry| entry.value.to_vec());
    ///         text.extend_from_slice(b"again;");
    ///         Some(text.into())
    ///     })
    ///     .await?;
    /// }
    /// assert_eq!(db.get("log").await?.as_deref(), Some(&b"again;again;"[..]));
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn read_modify_write(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&Entry>) -> Option<Bytes>,
    ) -> Result<Option<Version>, Error> {
        let (key, deadline) = (self.copy_key(key.as_ref())?, self.deadline(None));
        let mut change = |entry: Option<&Entry>| self.checked(change(entry));
        let mut current = self.read(key.clone(), Some(deadline), &Default::default()).await?;
        loop {
            let new = change(current.as_ref())?;
            if new.is_none() && current.is_none() {
                return Ok(None);
            }
            let expect =
                current.map_or(Expect::Absent, |entry| Expect::Version(entry.version)).to_shard();
            let is_put = new.is_some();
            match self.swap(key.clone(), expect, new, Expiry::Keep, deadline).await? {
                Cas::Swapped { version } => return Ok(is_put.then_some(version)),
                Cas::Mismatch { .. } if self.has_locks() => break,
                Cas::Mismatch { current: newer } => current = newer,
            }
        }
        let (new, version) = self.update_locked(&key, deadline, change).await?;
        Ok(new.map(|_| version))
    }

    fn checked(&self, value: Option<Bytes>) -> Result<Option<Bytes>, Error> {
        value.iter().try_for_each(|value| self.check_value(value))?;
        Ok(value)
    }

    /// True once the cluster's data format supports key locks. Until then, updates retry until
    /// their deadline.
    fn has_locks(&self) -> bool {
        self.router().cluster().has_format(FORMAT_19)
    }

    /// Runs `change` while the key is locked. Returns what it wrote.
    async fn update_locked(
        &self,
        key: &Bytes,
        deadline: Instant,
        mut change: impl FnMut(Option<&Entry>) -> Result<Option<Bytes>, Error>,
    ) -> Result<(Option<Bytes>, Version), Error> {
        let footprint = Footprint { reads: [key.clone()].into(), ..Footprint::default() };
        let mut locks = self.router().coordinate(footprint, true, deadline).await?;
        loop {
            locks.lock().await?;
            let locked = locks.rows().expect("they were just locked");
            let (current, version) = (locked.rows[key].clone(), Version(locked.version));
            check_string(key, current.as_ref())?;
            let expiry =
                current.as_ref().and_then(|it| it.expires_at_ms).map_or(Expiry::Never, Expiry::At);
            let value = change(current.map(Entry::from).as_ref())?;
            if locks
                .commit(vec![NewRow {
                    key: key.clone(),
                    value: value.clone(),
                    expiry,
                    kind: Kind::String,
                }])
                .await?
            {
                return Ok((value, version));
            }
        }
    }
}

fn expire_of(key: Bytes, expiry: PutExpiry) -> Write {
    let (expiry, condition) = (expiry.to_shard(), ExpireCondition::Always);
    Write::Expire { key, expiry, condition, return_value: false }
}

/// The write for a put; `None` if its conditions contradict each other.
pub(crate) fn put_of(key: Bytes, value: Bytes, options: &PutOptions) -> Option<Write> {
    let expiry = options.expiry.to_shard();
    let condition = match (options.condition, options.version) {
        (PutCondition::IfAbsent, Some(_)) => return None,
        (_, Some(version)) => {
            let expect = Expect::Version(version).to_shard();
            return Some(Write::CompareAndSwap { key, expect, new: Some(value), expiry });
        }
        (PutCondition::Always, None) => Condition::Always,
        (PutCondition::IfAbsent, None) => Condition::IfAbsent,
        (PutCondition::IfPresent, None) => Condition::IfPresent,
    };
    Some(Write::Put { key, value, condition, return_previous: false, expiry })
}

/// The version of the value that a put stored; `None` if its condition did not hold.
pub(crate) fn version_of_put(outcome: WriteOutcome) -> Option<Version> {
    match outcome {
        WriteOutcome::Put { version, written, .. }
        | WriteOutcome::Swap { version, swapped: written, .. } => {
            written.then_some(Version(version))
        }
        other => unexpected(&other),
    }
}
