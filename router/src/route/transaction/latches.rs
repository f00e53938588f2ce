//! Per-key latches: transactions of one node that need an exclusive lock on the same key queue here before
//! they take any locks in shards.
//!
//! So a shard sees at most one contender from each node, and a waiting transaction keeps none of
//! its other keys locked. Latches only save work: the locks alone ensure safety.
//!
//! Invariants:
//!
//! * A transaction joins the queues of all its keys atomically. So all queues have the same order,
//!   and the oldest transaction can always proceed.
//! * A latch is held for at most [`LATCH_HOLD_MAX`], because a transaction's closure may never return.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum time for which a transaction holds its latch. Then the next transaction proceeds, and
/// waits for the locks if they are still held.
const LATCH_HOLD_MAX: Duration = Duration::from_secs(1);

/// The per-key latch queues of a router.
#[derive(Default)]
pub(crate) struct Latches {
    queues: Arc<Mutex<Queues>>,
}

#[derive(Default)]
struct Queues {
    by_key: BTreeMap<Bytes, VecDeque<u64>>,
    places: BTreeMap<u64, Waiter>,
    last: u64,
}

struct Waiter {
    keys: Vec<Bytes>,
    /// The number of queues in which this waiter is not the first.
    behind: usize,
    /// When the wait times out, or when the held latch expires. `None` from the moment the latch is
    /// granted until the next sweep.
    until: Option<Instant>,
    /// Wakes the waiter. `None` once it holds the latch.
    wake: Option<oneshot::Sender<()>>,
}

/// A transaction's place in the queues of its keys. Dropping it leaves the queues.
pub(super) struct Latch {
    queues: Arc<Mutex<Queues>>,
    number: u64,
}

impl Latches {
    /// Acquires the latch on all `keys`, which must be distinct. `None` if that does not happen
    /// before `until`.
    pub(super) async fn acquire(&self, keys: Vec<Bytes>, until: Instant) -> Option<Latch> {
        let (number, turn) = self.queues.lock().join(keys, until);
        let latch = Latch { queues: self.queues.clone(), number };
        if let Some(turn) = turn {
            turn.await.ok()?;
        }
        Some(latch)
    }

    /// Removes the waiters that have timed out, and the latches that have expired.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut queues = self.queues.lock();
        let is_over = |place: &mut Waiter| *place.until.get_or_insert(now + LATCH_HOLD_MAX) <= now;
        let places = queues.places.iter_mut();
        let over: Vec<u64> =
            places.filter_map(|(number, it)| is_over(it).then_some(*number)).collect();
        // Remove the newest first, so that no expired waiter is granted the latch.
        over.into_iter().rev().for_each(|number| queues.leave(number));
    }

    /// Ends all waits.
    pub(crate) fn close(&self) {
        let mut queues = self.queues.lock();
        (queues.by_key, queues.places) = Default::default();
    }
}

impl Queues {
    fn join(&mut self, keys: Vec<Bytes>, until: Instant) -> (u64, Option<oneshot::Receiver<()>>) {
        self.last += 1;
        let mut behind = 0;
        for key in &keys {
            let queue = self.by_key.entry(key.clone()).or_default();
            behind += usize::from(!queue.is_empty());
            queue.push_back(self.last);
        }
        let (wake, turn) = (behind > 0).then(oneshot::channel).unzip();
        self.places
            .insert(self.last, Waiter { keys, behind, until: (behind > 0).then_some(until), wake });
        (self.last, turn)
    }

    fn leave(&mut self, number: u64) {
        for key in self.places.remove(&number).into_iter().flat_map(|place| place.keys) {
            let Entry::Occupied(mut queue) = self.by_key.entry(key) else { continue };
            let Ok(at) = queue.get().binary_search(&number) else { continue };
            queue.get_mut().remove(at);
            match queue.get().front().and_then(|first| self.places.get_mut(first)) {
                None => drop(queue.remove()),
                Some(next) if at == 0 => next.advance(),
                Some(_) => {}
            }
        }
    }
}

impl Waiter {
    /// Records that the waiter has reached the front of one more queue, and wakes the waiter once
    /// it heads all its queues.
    fn advance(&mut self) {
        self.behind -= 1;
        if let Some(wake) = self.wake.take_if(|_| self.behind == 0) {
            self.until = None;
            // If the caller is gone, its latch has been dropped too.
            let _ = wake.send(());
        }
    }
}

impl Drop for Latch {
    fn drop(&mut self) {
        self.queues.lock().leave(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn turns_come_in_order_and_nothing_is_left() {
        let (latches, now) = (Latches::default(), Instant::now());
        let acquire = |keys: &[&'static str], seconds| {
            let keys = keys.iter().map(|key| Bytes::from(*key)).collect();
            Box::pin(latches.acquire(keys, now + Duration::from_secs(seconds)))
        };
        let first = acquire(&["a", "b"], 9).now_or_never().unwrap();
        let _forgotten = acquire(&["z"], 9).now_or_never().unwrap();
        let mut waiting = [acquire(&["b", "c"], 1), acquire(&["a", "z"], 9), acquire(&["c"], 9)];
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        latches.sweep(now + Duration::from_secs(1));
        let [late, mut both, last] = waiting;
        assert!(late.now_or_never().unwrap().is_none());
        assert!(last.now_or_never().unwrap().is_some(), "the one before it has given up");
        drop(first);
        assert!((&mut both).now_or_never().is_none());
        latches.sweep(now + Duration::from_secs(1) + LATCH_HOLD_MAX);
        assert!(both.now_or_never().unwrap().is_some());
        let queues = latches.queues.lock();
        assert!(queues.by_key.is_empty() && queues.places.is_empty());
    }
}
