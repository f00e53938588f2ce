//! Counts the gifts and adoptions that the checkpoint thread has not received yet. Keys are
//! unavailable until they are done, so the thread interrupts longer work for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The number of such requests in the thread's queue. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Awaited(Arc<AtomicUsize>);

impl Awaited {
    /// Counts a request that is about to be sent.
    pub(super) fn add(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Uncounts a request that was received, or could not be sent.
    pub(super) fn remove(&self) {
        let _ = self.0.fetch_update(Relaxed, Relaxed, |count| count.checked_sub(1));
    }

    /// Forgets the requests to an earlier thread.
    pub(super) fn clear(&self) {
        self.0.store(0, Relaxed);
    }

    /// True if a request waits.
    pub(crate) fn any(&self) -> bool {
        self.0.load(Relaxed) > 0
    }
}
