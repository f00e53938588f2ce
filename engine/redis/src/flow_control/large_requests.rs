//! Memory permits for large requests, from their first bytes until the node has admitted them.
//!
//! If a thousand clients each send a megabyte, a gigabyte arrives before the node has served the
//! first ones. So the rest of a large request is received only once the connection has its turn,
//! that is, permits for the missing bytes. Until then the request waits in the socket, where it
//! takes none of the node's memory, and its timeout has not started.
//!
//! Invariants:
//!
//! * The large requests that have a turn together hold a bounded part of the node's budget.
//! * No connection keeps a turn for long, even if its client sends slowly or its shard does not
//!   answer. After its turn has expired, a request is received further only while few requests wait
//!   for admission.
//!
//! What is absent: small requests, which need no turn.

use flotilla_shard::Budget;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;

/// A request counts as large while at least this many of its bytes have yet to be received.
const MISSING_BYTES_MIN: usize = 16 << 10;

/// Large requests that hold permits may together use the node's memory budget divided by this.
const BUDGET_PART: u64 = 8;

/// How long a large request keeps its memory permits while it is still arriving.
const ARRIVES_WITHIN: Duration = Duration::from_millis(250);

/// How long a large request keeps its memory permits in total, including the wait for admission.
const ADMITTED_WITHIN: Duration = Duration::from_secs(2);

/// The memory permits for large requests, shared by all connections of a server.
#[derive(Debug)]
pub struct LargeRequests {
    /// One permit for each KiB.
    permits: Arc<Semaphore>,
    kib_max: u32,
}

impl LargeRequests {
    /// Derives the limit from the node's request `budget`.
    pub fn new(budget: &Budget) -> LargeRequests {
        let kib_max = (budget.bytes_max() / BUDGET_PART / 1024).clamp(1, 1 << 20) as u32;
        LargeRequests { permits: Arc::new(Semaphore::new(kib_max as usize)), kib_max }
    }
}

/// One connection's access to the permits for large requests.
pub struct LargeRequestGate {
    all: Arc<LargeRequests>,
    queued: Option<Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>> + Send>>>,
    /// True if the connection has asked for a turn since the last [`LargeRequestGate::poll_end`].
    is_asking: bool,
    turn: Option<Turn>,
    /// Bytes still to be received of a large request that was already granted its permits;
    /// otherwise 0.
    missing_bytes: usize,
}

struct Turn {
    _permits: OwnedSemaphorePermit,
    begun: Instant,
    timer: Pin<Box<Sleep>>,
}

impl LargeRequestGate {
    pub fn new(all: &Arc<LargeRequests>) -> LargeRequestGate {
        LargeRequestGate {
            all: all.clone(),
            queued: None,
            is_asking: false,
            turn: None,
            missing_bytes: 0,
        }
    }

    /// True if the current request, of which `missing_bytes` have not arrived, may be received
    /// further. Otherwise the task is woken when its turn comes. `is_packed`: many requests wait
    /// for admission.
    pub fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        missing_bytes: usize,
        is_packed: bool,
    ) -> bool {
        let goes_on = self.is_arriving(missing_bytes) && (self.turn.is_some() || !is_packed);
        if goes_on || missing_bytes < MISSING_BYTES_MIN {
            self.queued = None;
            return true;
        }
        // Release any earlier permits before waiting for new ones.
        self.turn = None;
        self.is_asking = true;
        let kib = (missing_bytes / 1024).min(self.all.kib_max as usize) as u32;
        let free = self.all.permits.clone();
        let mut permits = None;
        if self.queued.is_none() {
            permits = free.clone().try_acquire_many_owned(kib).ok();
        }
        if permits.is_none() {
            let queued = self.queued.get_or_insert_with(|| {
                Box::pin(async move { free.acquire_many_owned(kib).await.ok() })
            });
            let Poll::Ready(acquired) = queued.as_mut().poll(context) else { return false };
            permits = acquired;
        }
        self.queued = None;
        self.missing_bytes = missing_bytes;
        self.turn = permits.map(|permits| Turn {
            _permits: permits,
            begun: Instant::now(),
            timer: Box::pin(tokio::time::sleep(ARRIVES_WITHIN)),
        });
        true
    }

    /// Ends the turn if it has lasted too long, or if the request has arrived and is not waiting
    /// for admission. Call it whenever the connection has done all the work that it can.
    pub fn poll_end(&mut self, context: &mut Context<'_>, missing_bytes: usize, is_waiting: bool) {
        // The semaphore assigns permits to queued waiters even if they are not polled. A connection
        // that has stopped asking, because its client reads no replies, must leave the queue, or it
        // would block all others.
        if !std::mem::take(&mut self.is_asking) {
            self.queued = None;
        }
        let is_arriving = self.is_arriving(missing_bytes);
        while let Some(turn) = &mut self.turn {
            if !is_arriving && !is_waiting {
                self.turn = None;
            } else if turn.timer.as_mut().poll(context).is_pending() {
                return;
            } else if is_arriving || turn.begun.elapsed() >= ADMITTED_WITHIN {
                self.turn = None;
            } else {
                turn.timer = Box::pin(tokio::time::sleep(ARRIVES_WITHIN));
            }
        }
    }

    /// True if the request that had the turn is still arriving, judging by `missing_bytes`. That is
    /// 1 if nothing is known of the current request.
    fn is_arriving(&mut self, missing_bytes: usize) -> bool {
        let is_same = missing_bytes > 1 && missing_bytes <= self.missing_bytes;
        self.missing_bytes = if is_same { missing_bytes } else { 0 };
        is_same
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Waker;

    const MIB: usize = 1 << 20;

    fn all() -> Arc<LargeRequests> {
        Arc::new(LargeRequests::new(&Budget::new(16 << 20)))
    }

    fn receives(gate: &mut LargeRequestGate, missing_bytes: usize) -> bool {
        gate.poll_receive(&mut Context::from_waker(Waker::noop()), missing_bytes, false)
    }

    fn end(gate: &mut LargeRequestGate, missing_bytes: usize, is_waiting: bool) {
        gate.poll_end(&mut Context::from_waker(Waker::noop()), missing_bytes, is_waiting);
    }

    #[tokio::test]
    async fn large_requests_arrive_in_turn_and_small_ones_at_once() {
        let all = all();
        let mut gates: Vec<LargeRequestGate> =
            (0..4).map(|_| LargeRequestGate::new(&all)).collect();
        assert!(receives(&mut gates[0], MIB) && receives(&mut gates[1], MIB));
        assert!(!receives(&mut gates[2], 8 * MIB) && !receives(&mut gates[3], MIB));
        assert!(receives(&mut gates[3], 10), "a small one");
        // One request has arrived and was admitted; the other waits for admission.
        end(&mut gates[0], 1, false);
        end(&mut gates[1], 1, true);
        assert!(!receives(&mut gates[2], 8 * MIB), "it needs all there is");
        end(&mut gates[1], 1, false);
        assert!(receives(&mut gates[2], 8 * MIB) && !receives(&mut gates[3], MIB));
        drop(gates.remove(2));
        assert!(receives(&mut gates[2], MIB), "a closed connection leaves its room");
    }

    #[tokio::test]
    async fn a_connection_that_does_not_ask_keeps_no_others_waiting() {
        let all = all();
        let [mut has, mut queued, mut next] = [(); 3].map(|()| LargeRequestGate::new(&all));
        assert!(receives(&mut has, 2 * MIB) && !receives(&mut queued, 2 * MIB));
        end(&mut queued, 2 * MIB, false);
        assert!(!receives(&mut next, 2 * MIB), "it is behind the other");
        // The client of `queued` reads no replies, so that connection stops asking for a turn.
        end(&mut queued, 2 * MIB, false);
        drop(has);
        assert!(receives(&mut next, 2 * MIB));
    }

    #[tokio::test]
    async fn a_slow_sender_keeps_no_others_waiting() {
        let all = all();
        let (mut slow, mut next) = (LargeRequestGate::new(&all), LargeRequestGate::new(&all));
        assert!(receives(&mut slow, 2 * MIB) && !receives(&mut next, 2 * MIB));
        poll_fn(|context| {
            slow.poll_end(context, MIB, false);
            if slow.turn.is_some() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        assert!(receives(&mut next, 2 * MIB));
        assert!(receives(&mut slow, MIB), "it goes on");
        let mut context = Context::from_waker(Waker::noop());
        assert!(!slow.poll_receive(&mut context, MIB, true), "but not while many requests wait");
    }
}
