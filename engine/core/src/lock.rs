//! Locks with a time to live and a fencing token, and leader elections on top of them.
//!
//! A lock is one expiring row: `lock1:`, a random id of 32 hexadecimal digits, `:`, and the holder's label.
//!
//! Invariants:
//!
//! * Each attempt to acquire has its own id. Renewals, releases and fences compare the row's value, so they have no
//!   effect once the row has expired, however late they arrive.
//! * The token is the version of the write that created the row.
//! * A lock that has once counted as lost never counts as held again.
//!
//! What is absent: a fair order of waiters, reentrancy, and the key locks of transactions.

mod queue;

use crate::background::{Task, within};
use crate::batch::WriteBatch;
use crate::engine::{Engine, Transaction};
use crate::entry::{Cas, Entry, Expect, Version};
use crate::error::Error;
use crate::metrics::locks::LossCount;
use crate::options::{PutExpiry, ReadOptions, WAIT_MAX, deadline_after};
use bytes::Bytes;
use flotilla_router::{Pending, Router};
use flotilla_shard::{Operation, Write, pages};
use flotilla_storage::platform::monotonic_time as now;
use futures_util::FutureExt;
use queue::QueuePlace;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

/// The start of a lock's value.
const MARK: &str = "lock1:";

/// The length of a lock's value without its label.
const HEADER_BYTES: usize = MARK.len() + 33;

/// A shorter time to live would hardly outlast a commit.
const TTL_MIN: Duration = Duration::from_millis(100);

/// The pause before a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The longest wait for a time. Timers stop while the machine is suspended, and wall clocks differ.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An exclusive lock on a key, from [`Engine::lock`] or [`Engine::campaign`]. It is renewed in the background, and
/// dropping it releases it in the background. It counts as a handle of its engine.
///
/// A process can be paused at any point and lose the lock unawares. So protect writes to this engine with
/// [`WriteBatch::fence`] or [`Transaction::fence`], and writes to other systems with [`Lock::token`].
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let db = flotilla::Engine::temporary().await?;
/// let ttl = std::time::Duration::from_secs(30);
/// let lock = db.lock("locks/report", ttl).await?;
/// assert!(db.try_lock("locks/report", ttl).await?.is_none());
///
/// let mut batch = flotilla::WriteBatch::new();
/// batch.fence(&lock).put("report", format!("written under token {}", lock.token()));
/// db.write(batch).await?;
/// lock.release().await?;
/// # db.shutdown().await
/// # }).unwrap();
/// ```
#[must_use = "a lock is released when it is dropped"]
pub struct Lock {
    _renewals: Task,
    claim: Claim,
    token: Version,
    /// By [`now`]. The channel closes when the lock is lost.
    held_until: watch::Receiver<Duration>,
    loss: Arc<LossCount>,
}

/// A row that may have been stored. The drop deletes it, so that a cancelled or failed attempt to acquire does not
/// block others for the whole time to live.
struct Claim {
    engine: Engine,
    row: LockRow,
    may_exist: bool,
}

#[derive(Clone)]
struct LockRow {
    router: Router,
    /// As the caller gave it, without an alias.
    key: Bytes,
    value: Bytes,
    ttl: Duration,
}

impl Engine {
    /// Waits until the [`Lock`] on `key` is free, and takes it. If this process dies or is cut off, the lock is free
    /// again after `ttl`. Choose some seconds, so that it outlasts the election of a shard's leader.
    ///
    /// This waits without a timeout, also while the shard is unavailable; drop the future to give up. Waiters are
    /// served in no particular order.
    ///
    /// # Errors
    ///
    /// As [`Engine::try_lock`], except for [`Error::Timeout`], [`Error::NoLeader`] and [`Error::Busy`].
    pub async fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, Error> {
        self.campaign(key, "", ttl).await
    }

    /// As [`Engine::lock`], but returns `None` if the lock is held.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] unless `ttl` is between 100 ms and a day, [`Error::WrongType`] if the key holds
    /// something else than a lock, and those of [`Engine::put`]. After an unknown outcome the lock may stay taken for
    /// `ttl`.
    pub async fn try_lock(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Lock>, Error> {
        acquire(self, key.as_ref(), &new_caller(), b"", ttl).await
    }

    /// Waits to become the leader of the election `key`. This is [`Engine::lock`] with a `label`, such as an address,
    /// that others get from [`Engine::leader`].
    ///
    /// # Errors
    ///
    /// As [`Engine::lock`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let lead = db.campaign("scheduler", "host-a:80", std::time::Duration::from_secs(30)).await?;
    /// assert_eq!(db.leader("scheduler").await?, Some("host-a:80".into()));
    /// tokio::select! {
    ///     () = lead.lost() => println!("deposed"),
    ///     () = async { /* the leader's work */ } => {}
    /// }
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub async fn campaign(
        &self,
        key: impl AsRef<[u8]>,
        label: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Lock, Error> {
        let (key, label, caller) = (key.as_ref(), label.as_ref(), new_caller());
        let (begun, mut counted) = (Instant::now(), None);
        let mut count = || {
            counted.get_or_insert_with(|| self.lock_metrics().count_wait(begun));
        };
        let mut place = QueuePlace::new(self, key);
        loop {
            let waited = match acquire(self, key, &caller, label, ttl).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => {
                    count();
                    await_free(self, key, &caller, &mut place).await
                }
                Err(error) => Err(error),
            };
            match waited {
                Ok(()) => {}
                Err(Error::Timeout { .. } | Error::NoLeader { .. } | Error::Busy { .. }) => {
                    count();
                    within(self.runtimes(), RETRY_PAUSE, std::future::pending::<()>()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The label that the holder of the lock on `key` gave to [`Engine::campaign`]; `None` if the lock is free.
    ///
    /// # Errors
    ///
    /// [`Error::WrongType`] if the key holds something else than a lock, and those of [`Engine::get`].
    pub async fn leader(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let key = key.as_ref();
        let entry = self.get_with(key, &ReadOptions::new()).await?;
        entry.map(|entry| label_of(key, &entry)).transpose()
    }
}

/// How the rows of all attempts of one call begin: with the mark and the first half of their ids.
fn new_caller() -> String {
    format!("{MARK}{:016x}", rand::random::<u64>())
}

async fn acquire(
    engine: &Engine,
    key: &[u8],
    caller: &str,
    label: &[u8],
    ttl: Duration,
) -> Result<Option<Lock>, Error> {
    if !(TTL_MIN..=WAIT_MAX).contains(&ttl) {
        let text = format!("a lock's time to live must be between 100 ms and a day, not {ttl:?}");
        return Err(Error::InvalidArgument(text));
    }
    let header = format!("{caller}{:016x}:", rand::random::<u64>());
    let value = Bytes::from([header.as_bytes(), label].concat());
    engine.check_key(key)?;
    engine.check_value(&value)?;
    let row =
        LockRow { router: engine.router().clone(), key: Bytes::copy_from_slice(key), value, ttl };
    let mut claim = Claim { engine: engine.clone(), row: row.clone(), may_exist: true };
    let sent = now();
    let answer =
        row.swap(Expect::Absent, Some(row.value.clone()), engine.request_timeout()).await?;
    match Cas::of(key, answer)? {
        Cas::Mismatch { current } => {
            claim.may_exist = false;
            current.map(|entry| label_of(key, &entry)).transpose()?;
            Ok(None)
        }
        Cas::Swapped { .. } if now() >= row.held_until(sent) => {
            Err(Error::Timeout { maybe_committed: true })
        }
        Cas::Swapped { version: token } => {
            let (sender, held_until) = watch::channel(row.held_until(sent));
            let loss = Arc::new(engine.lock_metrics().loss_count());
            let counted = loss.clone();
            let renewals = async move {
                row.keep(sent, &sender).await;
                // The holder learns of the loss after this, when `sender` is dropped.
                counted.note_loss();
            };
            let _renewals = Task::spawn(engine.runtimes(), renewals);
            Ok(Some(Lock { _renewals, claim, token, held_until, loss }))
        }
    }
}

/// Waits until `key` is absent.
async fn await_free(
    engine: &Engine,
    key: &[u8],
    caller: &str,
    place: &mut QueuePlace<'_>,
) -> Result<(), Error> {
    while let Some(entry) = engine.get_with(key, &ReadOptions::new()).await? {
        label_of(key, &entry)?;
        // An earlier attempt of unknown outcome has succeeded. Nobody holds or renews that row.
        if entry.value.starts_with(caller.as_bytes()) {
            return engine.compare_and_swap(key, Expect::Value(&entry.value), None).await.map(drop);
        }
        // A release gives a turn, but an expiry does not.
        let left = entry.expires_at.and_then(|at| at.duration_since(SystemTime::now()).ok());
        let pause = left.unwrap_or_default().clamp(RETRY_PAUSE, CHECK_INTERVAL);
        within(engine.runtimes(), pause, place.await_turn()).await.transpose()?;
    }
    Ok(())
}

fn label_of(key: &[u8], Entry { value, expires_at, .. }: &Entry) -> Result<Bytes, Error> {
    if value.starts_with(MARK.as_bytes()) && value.len() >= HEADER_BYTES && expires_at.is_some() {
        return Ok(value.slice(HEADER_BYTES..));
    }
    let why = "it is not a lock; choose another key for the lock, or delete the row".to_owned();
    Err(Error::WrongType { key: Bytes::copy_from_slice(key), why })
}

impl Lock {
    /// The fencing token: higher than that of every earlier holder of this key. Send it with requests to another
    /// system, which must refuse tokens below the highest that it has seen.
    ///
    /// Tokens may repeat after a backup was restored, or after a forced recovery.
    pub fn token(&self) -> Version {
        self.token
    }

    /// True once the lock is [lost](Lock::lost).
    pub fn is_lost(&self) -> bool {
        self.held_until.has_changed().is_err() || self.has_lapsed()
    }

    fn has_lapsed(&self) -> bool {
        // Read the clock under the channel's lock, as a renewal does.
        let until = self.held_until.borrow();
        now() >= *until
    }

    /// Waits until the holder should stop its work: no renewal has succeeded for 80 % of the time to live, a renewal
    /// found the row gone, or the engine has ended. A lost lock is no longer renewed.
    ///
    /// This is late if the engine's threads stall. [`Lock::is_lost`] reads the clock itself.
    pub async fn lost(&self) {
        let mut held_until = self.held_until.clone();
        while !self.has_lapsed() && held_until.changed().await.is_ok() {}
    }

    /// Releases the lock. False if it had already expired, or its row was removed.
    ///
    /// # Errors
    ///
    /// As [`Engine::delete`]. The lock then expires by itself.
    pub async fn release(mut self) -> Result<bool, Error> {
        // A renewal that finds the row released must not count as a loss.
        let (has_lapsed, uncounted) = (self.has_lapsed(), self.loss.take());
        let answer = self.claim.delete().await?;
        self.claim.may_exist = false;
        let was_held = Cas::of(&self.claim.row.key, answer)?.is_swapped();
        if let Some(lost) = uncounted.filter(|_| has_lapsed || !was_held) {
            lost.inc();
        }
        Ok(was_held)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some(lost) = self.loss.take().filter(|_| self.has_lapsed()) {
            lost.inc();
        }
    }
}

impl AsRef<Lock> for Lock {
    fn as_ref(&self) -> &Lock {
        self
    }
}

impl std::fmt::Debug for Lock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lock")
            .field("key", &self.claim.row.key)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

impl WriteBatch {
    /// Adds the condition that `lock` is still held when the batch takes effect. Otherwise the batch fails with
    /// [`Error::Unmet`]. See [`Lock`] for an example.
    pub fn fence(&mut self, lock: &impl AsRef<Lock>) -> &mut WriteBatch {
        let row = &lock.as_ref().claim.row;
        self.require(&row.key, Expect::Value(&row.value))
    }
}

impl Transaction {
    /// Lets the transaction commit only while `lock` is held. Otherwise the commit fails with [`Error::Unmet`].
    /// Renewals of the lock cause no conflict.
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let db = flotilla::Engine::temporary().await?;
    /// let lock = db.lock("locks/report", std::time::Duration::from_secs(30)).await?;
    /// let tx = db.begin();
    /// tx.fence(&lock);
    /// tx.put("report", "done");
    /// tx.commit().await?;
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn fence(&self, lock: &impl AsRef<Lock>) {
        let row = &lock.as_ref().claim.row;
        self.require_at_commit(pages::alias(row.key.clone()), row.value.clone());
    }
}

impl Claim {
    fn delete(&self) -> Pending {
        self.row.swap(Expect::Value(&self.row.value), None, self.engine.request_timeout())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.may_exist {
            // Send the request now, so that a shutdown that follows waits for it.
            let mut deletion = Box::pin(self.delete().map(drop));
            if deletion.as_mut().now_or_never().is_none() {
                self.engine.runtimes()[0].spawn(deletion);
            }
        }
    }
}

impl LockRow {
    fn swap(&self, expect: Expect<'_>, new: Option<Bytes>, timeout: Duration) -> Pending {
        let (key, expiry) = (pages::alias(self.key.clone()), PutExpiry::In(self.ttl).to_shard());
        let write = Write::CompareAndSwap { key, expect: expect.to_shard(), new, expiry };
        self.router.start(Operation::Write(write), deadline_after(timeout))
    }

    /// Until when a write that was `sent` at this time holds the lock. The shard counts the time to live from a later
    /// moment.
    fn held_until(&self, sent: Duration) -> Duration {
        sent + held_for(self.ttl)
    }

    /// Renews the row until the lock is lost.
    async fn keep(self, mut sent: Duration, held_until: &watch::Sender<Duration>) {
        loop {
            sleep_until(sent + self.ttl / 3).await;
            let renewed = tokio::select! {
                biased;
                () = sleep_until(self.held_until(sent)) => None,
                renewed = self.renew() => renewed,
            };
            let Some(renewed) = renewed else { return };
            sent = renewed;
            let is_in_time = held_until.send_if_modified(|until| {
                let is_in_time = now() < *until;
                if is_in_time {
                    *until = self.held_until(renewed);
                }
                is_in_time
            });
            if !is_in_time {
                return;
            }
        }
    }

    /// Returns when the successful attempt was sent; `None` if none can succeed any more.
    async fn renew(&self) -> Option<Duration> {
        loop {
            let sent = now();
            let answer =
                self.swap(Expect::Value(&self.value), Some(self.value.clone()), self.ttl).await;
            match answer.map_err(Error::from).and_then(|answer| Cas::of(&self.key, answer)) {
                Ok(outcome) => return outcome.is_swapped().then_some(sent),
                Err(Error::Shutdown | Error::WrongType { .. }) => return None,
                Err(_) => tokio::time::sleep(RETRY_PAUSE.max(self.ttl / 30)).await,
            }
        }
    }
}

/// How much of a time to live the holder relies on. The rest allows for the holder's clock to be a tenth too slow while the
/// shard's is a tenth too fast, and for the holder to stop.
fn held_for(ttl: Duration) -> Duration {
    ttl * 4 / 5
}

async fn sleep_until(time: Duration) {
    while let Some(left) = time.checked_sub(now()) {
        tokio::time::sleep(left.min(CHECK_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::read_mode::ClockDrift;

    #[test]
    fn the_slowest_holder_stops_before_the_fastest_shard_frees_its_lock() {
        let (ttl, drift) = (Duration::from_secs(10), f64::from(ClockDrift::default().ppm()) / 1e6);
        assert!(held_for(ttl).div_f64(1.0 - drift) < ttl.div_f64(1.0 + drift));
    }
}
