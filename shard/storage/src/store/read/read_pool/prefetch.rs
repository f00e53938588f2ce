//! Prefetching: spare threads read rows into the caches, ahead of a reader that needs them one by one.
//!
//! The threads discard rows and errors, and the reader never waits for them. So a prefetch changes no result, and holds one
//! row for each thread at most.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::ReadHandle;
use crate::fs::DiskWait;

/// One more key is probed whenever the number of keys grows by this factor.
const PROBES_BASE: usize = 4;

/// A running prefetch. Dropping it cancels the reads that have not begun.
#[must_use]
pub struct Prefetch {
    reads: Arc<Reads>,
}

struct Reads {
    read: Box<dyn Fn(usize) + Send + Sync>,
    count: usize,
    next: AtomicUsize,
    /// Jobs that were spawned for these reads and have not started.
    queued: AtomicUsize,
    pool: ReadHandle,
}

impl ReadHandle {
    /// True if `keys` are several, and probably not cached. May `read` a few of them to find out.
    pub fn should_prefetch<K, R>(
        &self,
        keys: impl Iterator<Item = K> + Clone,
        read: impl Fn(K) -> R,
    ) -> bool {
        let count = keys.clone().count();
        if count < 2 || self.is_wide() {
            return count >= 2;
        }
        let (wait, probes) = (DiskWait::start(), count.ilog(PROBES_BASE) as usize);
        let is_cold = keys.step_by(count / (probes + 1)).skip(1).take(probes).any(|key| {
            read(key);
            wait.has_waited()
        });
        self.note_wait(wait);
        is_cold
    }

    /// Starts to `read` the `keys` in their order, on as many threads as are spare.
    pub fn prefetch<K: Send + Sync + 'static, R>(
        &self,
        keys: Vec<K>,
        read: impl Fn(&K) -> R + Send + Sync + 'static,
    ) -> Prefetch {
        let (count, next, queued) = (keys.len(), AtomicUsize::new(0), AtomicUsize::new(0));
        let read = Box::new(move |at: usize| drop(read(&keys[at])));
        let reads = Arc::new(Reads { read, count, next, queued, pool: self.clone() });
        reads.add_job();
        Prefetch { reads }
    }
}

impl Drop for Prefetch {
    fn drop(&mut self) {
        self.reads.next.store(self.reads.count, Relaxed);
    }
}

impl Reads {
    /// Spawns a job, unless each remaining key has one.
    fn add_job(self: &Arc<Reads>) {
        if self.next.load(Relaxed) + self.queued.load(Relaxed) < self.count {
            self.queued.fetch_add(1, Relaxed);
            // A job in the queue must not keep the rows of a cancelled prefetch pinned.
            let reads = Arc::downgrade(self);
            self.pool.spawn(move || reads.upgrade().iter().for_each(Reads::run));
        }
    }

    /// Reads up to the first wait for the disk, and then queues again behind the jobs of others.
    fn run(self: &Arc<Reads>) {
        let mut at = self.next.fetch_add(1, Relaxed);
        self.queued.fetch_sub(1, Relaxed);
        // The jobs double with each wake-up, so cached keys are used up before many threads wake.
        for _ in 0..2 {
            if self.pool.has_spare_thread() {
                self.add_job();
            }
        }
        let wait = DiskWait::start();
        while at < self.count {
            (self.read)(at);
            if wait.has_waited() {
                return self.add_job();
            }
            at = self.next.fetch_add(1, Relaxed);
        }
    }
}
