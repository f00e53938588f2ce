//! Writes: single keys, batches, deletions of ranges, and expiry.

use super::Engine;
use crate::batch::{Applied, Counters, WriteBatch};
use crate::entry::{Cas, Expect, Version};
use crate::error::{Error, unexpected};
use crate::keys::Keys;
use crate::options::{PutCondition, PutExpiry, PutOptions};
use bytes::Bytes;
use flotilla_shard::pages::alias;
use flotilla_shard::{
    Condition, ExpireCondition, Expiry, Guard, Operation, Step, StepOutcome, Write, WriteOutcome,
};
use std::time::{Duration, Instant, SystemTime};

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
            self.check_value(value)?;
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

    /// Applies all writes of `batch` atomically, and returns the version of the values that it stored. Its
    /// keys may lie in any shards, and have 32 MiB with their values.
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

    /// Gives the value of `key` the expiry of `options`, if their conditions hold, and returns its new version. `None`: they do
    /// not hold, or the key is absent. So only the holder of a lock renews it.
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

/// The version of its value; `None` if it has stored none.
pub(crate) fn version_of_put(outcome: WriteOutcome) -> Option<Version> {
    match outcome {
        WriteOutcome::Put { version, written, .. }
        | WriteOutcome::Swap { version, swapped: written, .. } => {
            written.then_some(Version(version))
        }
        other => unexpected(&other),
    }
}
