//! Counts the requests that have started and not ended, and waits until there are none.
//!
//! Invariant: counting takes no lock; only the end of the last request wakes waiting tasks.

use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The number of requests in flight.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    count: AtomicU64,
    none: Notify,
}

impl InFlight {
    /// Counts the start of a request.
    pub(crate) fn enter(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the end of a request.
    pub(crate) fn leave(&self) {
        self.leave_all(1);
    }

    /// Counts the end of several requests.
    pub(crate) fn leave_all(&self, count: u64) {
        let before = self.count.fetch_sub(count, Ordering::AcqRel);
        assert!(before >= count, "a request ended twice");
        if before == count {
            self.none.notify_waiters();
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// True if no request is in flight.
    pub(crate) fn is_none(&self) -> bool {
        self.count() == 0
    }

    /// Returns when no request is in flight.
    pub(crate) async fn none(&self) {
        loop {
            // Registered before the count is read, so that no notification is missed in between.
            let mut left = std::pin::pin!(self.none.notified());
            left.as_mut().enable();
            if self.count.load(Ordering::Acquire) == 0 {
                return;
            }
            left.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn waits_for_the_last_one() {
        let in_flight = InFlight::default();
        let mut context = Context::from_waker(Waker::noop());
        assert!(std::pin::pin!(in_flight.none()).poll(&mut context).is_ready());
        in_flight.enter();
        in_flight.enter();
        let mut none = std::pin::pin!(in_flight.none());
        assert_eq!(none.as_mut().poll(&mut context), Poll::Pending);
        in_flight.leave();
        assert_eq!(none.as_mut().poll(&mut context), Poll::Pending);
        in_flight.leave();
        assert_eq!(none.as_mut().poll(&mut context), Poll::Ready(()));
    }
}
