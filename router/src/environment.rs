//! Clocks, randomness and timers of a router.
//!
//! A running node uses the system's clocks, randomness and timers. A simulation provides its own,
//! so that the same code runs deterministically.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Clocks, randomness and timers.
pub trait Environment: Send + Sync + 'static {
    /// The current time of a monotonic clock; deadlines refer to it.
    fn now(&self) -> Instant;

    /// Milliseconds since the Unix epoch by the wall clock.
    fn wall_ms(&self) -> u64;

    /// A uniformly distributed random number.
    fn random(&self) -> u64;

    /// A number for the calling thread. Threads may share one.
    fn thread_slot(&self) -> usize;

    /// Completes after `pause`. The sender is dropped if the timers have stopped.
    fn after(&self, pause: Duration) -> oneshot::Receiver<()>;
}

/// The clocks and randomness of the system, and the timers of a runtime.
#[derive(Debug)]
pub(crate) struct System {
    timers: Handle,
}

impl System {
    pub(crate) fn new(timers: Handle) -> System {
        System { timers }
    }
}

impl Environment for System {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis());
        u64::try_from(now).unwrap_or(u64::MAX)
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn thread_slot(&self) -> usize {
        thread_slot()
    }

    fn after(&self, pause: Duration) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.timers.spawn(async move {
            tokio::time::sleep(pause).await;
            let _ = wake.send(());
        });
        woken
    }
}

/// Numbers threads in the order of their first call.
pub(crate) fn thread_slot() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static MINE: usize = THREADS.fetch_add(1, Ordering::Relaxed);
    }
    MINE.with(|mine| *mine)
}
