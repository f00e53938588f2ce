//! Changes of a value that depend on it: sums, and closures of the program.
//!
//! A closure runs at its caller, and its result is stored if the key is still as it was. Where other writes keep coming
//! between, the update locks the key instead, and waits for its turn at the shard's leader.
//!
//! Updates of one key through one engine do not wait for each other's commits: see [`super::update_chains`].

use super::Engine;
use super::update_chains::{Basis, Link};
use crate::batch::of_sum;
use crate::entry::{Cas, Entry, Version, check_string};
use crate::error::{Error, unexpected};
use bytes::Bytes;
use flotilla_router::transaction::Footprint;
use flotilla_shard::{
    Answer, Expect, Expiry, FORMAT_WITH_TRANSACTIONS, Kind, NewRow, Operation, Write, WriteOutcome,
};
use std::time::Instant;

/// An update locks its key after so many writes in vain,
const MISMATCHES_MAX: u32 = 3;

/// or after other threads have added to the chain so often while its closure ran.
const OVERTAKEN_MAX: u32 = 16;

impl Engine {
    /// Adds `number`, which may be negative, to the counter under `key`, and returns the sum. An absent key counts as 0.
    /// The counter is stored as decimal text, as by Redis' `INCRBY`, and keeps its expiry.
    ///
    /// The shard's leader adds, so concurrent calls never get in each other's way.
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
        match self.router().start(add, self.deadline(None)).await? {
            Answer::Written(WriteOutcome::Number(sum)) => Ok(sum),
            Answer::Written(WriteOutcome::Failed(failure)) => Err(of_sum(&failure, &key)),
            other => unexpected(&other),
        }
    }

    /// Replaces the value of `key` by the result of `change`, atomically, and returns what it wrote. `None` stands for an
    /// absent key. The expiry does not change.
    ///
    /// `change` may be called several times, also with a value that another update is about to store and then does not. So
    /// it should have no side effects. Concurrent updates of one key share their commits, and none fails because others were
    /// faster.
    ///
    /// Dropping the future does not cancel the write; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::put`]; [`Error::Busy`] if it has not had its turn within the timeout.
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

    /// As [`Engine::update`]. An error of `change` counts only for a value that was stored.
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
                    link.mend(basis.chain, None);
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
                Cas::Mismatch { current } => link.mend(basis.chain, Some(current)),
            }
            mismatches += 1;
        }
        let change = |entry: Option<&Entry>| {
            change(entry.map(|entry| &entry.value)).inspect(|new| link.begin_with(new))
        };
        Ok(self.update_locked(&key, deadline, change).await?.0)
    }

    /// The end of the chain, and whether it was just read.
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
            let expect = current.map_or(Expect::Absent, |entry| Expect::Version(entry.version.0));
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

    /// False before an upgrade is complete: then updates try again until their deadline.
    fn has_locks(&self) -> bool {
        self.router().cluster().risen() >= FORMAT_WITH_TRANSACTIONS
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
