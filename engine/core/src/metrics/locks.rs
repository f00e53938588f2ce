//! The metrics of an engine's locks. They have no labels, because keys are unbounded.

use parking_lot::Mutex;
use prometheus::{Histogram, HistogramOpts, IntCounter, IntGauge, Registry, exponential_buckets};
use std::time::Instant;

/// The waits and losses of all locks of one engine.
pub(crate) struct LockMetrics {
    waiters: IntGauge,
    wait_seconds: Histogram,
    lost: IntCounter,
}

/// Counts as a waiter until it is dropped.
pub(crate) struct CountedWait<'a> {
    metrics: &'a LockMetrics,
    begun: Instant,
}

/// Counts the loss of one lock once, whether its renewals or its holder notice it first.
pub(crate) struct LossCount(Mutex<Option<IntCounter>>);

impl LossCount {
    /// The counter of lost locks, for the first caller only.
    pub(crate) fn take(&self) -> Option<IntCounter> {
        self.0.lock().take()
    }

    pub(crate) fn note_loss(&self) {
        self.take().inspect(IntCounter::inc);
    }
}

impl LockMetrics {
    /// Creates the metrics in the `registry` of a new engine.
    pub(crate) fn new(registry: &Registry) -> LockMetrics {
        LockMetrics::register(registry).expect("the names are valid, and new to the registry")
    }

    fn register(registry: &Registry) -> Result<LockMetrics, prometheus::Error> {
        let waiters = IntGauge::new("flotilla_lock_waiters", "Calls that wait for a lock.")?;
        let help = "Duration of the waits for locks that have ended, with or without the lock.";
        let options = HistogramOpts::new("flotilla_lock_wait_seconds", help);
        let wait_seconds =
            Histogram::with_opts(options.buckets(exponential_buckets(0.0005, 2.0, 22)?))?;
        let lost = IntCounter::new(
            "flotilla_locks_lost_total",
            "Locks that ended before their holders released them.",
        )?;
        registry.register(Box::new(waiters.clone()))?;
        registry.register(Box::new(wait_seconds.clone()))?;
        registry.register(Box::new(lost.clone()))?;
        Ok(LockMetrics { waiters, wait_seconds, lost })
    }

    pub(crate) fn loss_count(&self) -> LossCount {
        LossCount(Mutex::new(Some(self.lost.clone())))
    }

    /// Counts a waiter whose first attempt has `begun` at this time.
    pub(crate) fn count_wait(&self, begun: Instant) -> CountedWait<'_> {
        self.waiters.inc();
        CountedWait { metrics: self, begun }
    }
}

impl Drop for CountedWait<'_> {
    fn drop(&mut self) {
        self.metrics.wait_seconds.observe(self.begun.elapsed().as_secs_f64());
        self.metrics.waiters.dec();
    }
}
