//! What keeps the [`sweep`](super::sweep) awake.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Alarm {
    pub(super) has_rung: AtomicBool,
    pub(super) bell: Notify,
}

impl Alarm {
    /// Something may wait for the next sweep. Costs one load, except for the first call between two sweeps.
    pub(crate) fn ring(&self) {
        if !self.has_rung.load(Ordering::Relaxed) {
            self.has_rung.store(true, Ordering::Relaxed);
            self.bell.notify_one();
        }
    }
}
