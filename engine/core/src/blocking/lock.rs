//! Locks and elections with blocking calls.

use super::{BlockingEngine, BlockingTransaction};
use crate::background::{wait, wait_until};
use crate::entry::Version;
use crate::error::Error;
use crate::lock::Lock;
use crate::options::deadline_after;
use bytes::Bytes;
use std::time::Duration;

/// A [`Lock`] with blocking calls.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// let lead = db.campaign("scheduler", "host-a:80", std::time::Duration::from_secs(30))?;
/// assert_eq!(db.leader("scheduler")?, Some("host-a:80".into()));
/// let mut batch = flotilla::WriteBatch::new();
/// batch.fence(&lead).put("jobs/17", "started");
/// db.write(batch)?;
/// lead.release()?;
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[must_use = "a lock is released when it is dropped"]
#[derive(Debug)]
pub struct BlockingLock {
    lock: Lock,
}

impl BlockingEngine {
    /// As [`Engine::lock`](crate::Engine::lock).
    pub fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<BlockingLock, Error> {
        Ok(BlockingLock { lock: wait(self.engine.lock(key, ttl))? })
    }

    /// As [`Engine::try_lock`](crate::Engine::try_lock).
    pub fn try_lock(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<BlockingLock>, Error> {
        Ok(wait(self.engine.try_lock(key, ttl))?.map(|lock| BlockingLock { lock }))
    }

    /// As [`Engine::campaign`](crate::Engine::campaign).
    pub fn campaign(
        &self,
        key: impl AsRef<[u8]>,
        label: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<BlockingLock, Error> {
        Ok(BlockingLock { lock: wait(self.engine.campaign(key, label, ttl))? })
    }

    /// As [`Engine::leader`](crate::Engine::leader).
    pub fn leader(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        wait(self.engine.leader(key))
    }
}

impl BlockingLock {
    /// As [`Lock::token`].
    pub fn token(&self) -> Version {
        self.lock.token()
    }

    /// As [`Lock::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.lock.is_lost()
    }

    /// As [`Lock::lost`], but waits for `time` at most. True if the lock is lost.
    pub fn lost_within(&self, time: Duration) -> bool {
        wait_until(self.lock.lost(), Some(deadline_after(time))).is_some() || self.is_lost()
    }

    /// As [`Lock::release`].
    pub fn release(self) -> Result<bool, Error> {
        wait(self.lock.release())
    }
}

impl AsRef<Lock> for BlockingLock {
    fn as_ref(&self) -> &Lock {
        &self.lock
    }
}

impl BlockingTransaction {
    /// As [`Transaction::fence`](crate::Transaction::fence).
    pub fn fence(&self, lock: &impl AsRef<Lock>) {
        self.transaction.fence(lock);
    }
}
