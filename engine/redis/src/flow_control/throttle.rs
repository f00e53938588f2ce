//! Pauses in reading for connections whose requests are refused.
//!
//! Refusing a request is cheap but not free: it must be read, parsed and answered. A client that
//! sends ten times the node's capacity would keep the node busy with refusals, and admitted
//! requests would starve on the same threads. So a connection with refused requests pauses before
//! it is read again, for long enough that all such connections together use only a part of their
//! threads' time. Meanwhile its requests wait in the socket buffers, and TCP flow control slows the
//! client down.
//!
//! Invariants:
//!
//! * Connections with refused requests use about a quarter of the time of their threads, regardless
//!   of their number and of the cost of a refusal, up to the maximum pause.
//! * A connection without refused requests never pauses.
//!
//! What is absent: the reasons for refusals.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Ratio of pause to work, over all connections with refused requests.
const PAUSE_TO_WORK_RATIO: u32 = 3;

/// Minimum pause: shorter ones are not worth a timer.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Maximum pause, so that a client that reduces its load is served again soon.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// State shared by all connections of a server.
#[derive(Debug)]
pub struct RefusedConnections {
    /// Number of connections that are pausing.
    resting: AtomicUsize,
    threads: usize,
}

impl RefusedConnections {
    /// For connections that are spread over `threads` threads.
    pub fn new(threads: usize) -> RefusedConnections {
        RefusedConnections { resting: AtomicUsize::new(0), threads: threads.max(1) }
    }

    /// A connection's pause after it has worked for `worked`, assuming that all throttled
    /// connections take turns doing the same work.
    fn rest(&self, worked: Duration) -> Duration {
        let sharing = 1 + self.resting.load(Relaxed) / self.threads;
        let rests = PAUSE_TO_WORK_RATIO.saturating_mul(u32::try_from(sharing).unwrap_or(u32::MAX));
        worked.saturating_mul(rests).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// The pauses of one connection.
#[derive(Debug)]
pub struct Throttle {
    refused: Arc<RefusedConnections>,
    /// A request was refused since the last turn ended.
    was_refused: bool,
    /// A request was refused in the last turn.
    is_refused: bool,
    timer: Option<Pin<Box<Sleep>>>,
    is_resting: bool,
}

impl Throttle {
    /// For a connection without refused requests.
    pub fn new(refused: &Arc<RefusedConnections>) -> Throttle {
        let refused = refused.clone();
        Throttle { refused, was_refused: false, is_refused: false, timer: None, is_resting: false }
    }

    /// Records that a request was refused for lack of memory, or before a login.
    pub fn note_refused(&mut self) {
        self.was_refused = true;
    }

    /// True if a request was refused recently.
    pub fn is_refused(&self) -> bool {
        self.is_refused || self.was_refused
    }

    /// True while the connection must not be read; the task is woken at the end of the pause.
    pub fn poll_resting(&mut self, context: &mut Context<'_>) -> bool {
        if self.is_resting {
            let timer = self.timer.as_mut().expect("a pausing connection has a timer");
            let is_over = timer.as_mut().poll(context).is_ready();
            self.set_resting(!is_over);
        }
        self.is_resting
    }

    /// Ends a turn that handled requests and took `worked`. Returns true if a pause begins: then
    /// call [`Throttle::poll_resting`], so that its end wakes the task.
    pub fn end_turn(&mut self, worked: Duration) -> bool {
        self.is_refused = std::mem::take(&mut self.was_refused);
        if !self.is_refused {
            self.timer = None;
            return false;
        }
        let until = Instant::now() + self.refused.rest(worked);
        match &mut self.timer {
            Some(timer) => timer.as_mut().reset(until),
            none => *none = Some(Box::pin(tokio::time::sleep_until(until))),
        }
        self.set_resting(true);
        true
    }

    fn set_resting(&mut self, is_resting: bool) {
        match (self.is_resting, is_resting) {
            (false, true) => self.refused.resting.fetch_add(1, Relaxed),
            (true, false) => self.refused.resting.fetch_sub(1, Relaxed),
            _ => return,
        };
        self.is_resting = is_resting;
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.set_resting(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    #[tokio::test]
    async fn only_a_connection_with_refused_requests_pauses() {
        let refused = Arc::new(RefusedConnections::new(1));
        let mut throttle = Throttle::new(&refused);
        let mut context = Context::from_waker(Waker::noop());
        assert!(!throttle.end_turn(Duration::from_millis(5)));
        assert!(!throttle.poll_resting(&mut context));
        throttle.note_refused();
        let begin = Instant::now();
        assert!(throttle.end_turn(Duration::from_millis(5)));
        poll_fn(|context| match throttle.poll_resting(context) {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
        .await;
        assert!(begin.elapsed() >= Duration::from_millis(15), "three times the work");
        assert!(!throttle.end_turn(Duration::from_millis(5)));
        assert!(!throttle.poll_resting(&mut context));
    }

    #[tokio::test]
    async fn all_that_are_refused_share_a_quarter_of_their_threads() {
        let refused = Arc::new(RefusedConnections::new(2));
        let mut throttles: Vec<Throttle> = (0..100).map(|_| Throttle::new(&refused)).collect();
        for throttle in &mut throttles {
            throttle.note_refused();
            assert!(throttle.end_turn(Duration::from_millis(1)));
        }
        assert_eq!(refused.rest(Duration::from_millis(1)), Duration::from_millis(3 * 51));
        assert_eq!(refused.rest(Duration::from_secs(1)), PAUSE_MAX);
        drop(throttles);
        assert_eq!(refused.rest(Duration::from_millis(1)), Duration::from_millis(3));
        assert_eq!(refused.rest(Duration::ZERO), PAUSE_MIN);
    }
}
