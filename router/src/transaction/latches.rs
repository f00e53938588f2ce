//! Transactions of one node that need the same key take turns here, before they lock anything.
//!
//! So a shard sees at most one contender from each node, and a transaction that waits keeps none of its other keys
//! locked. This only saves work: locks alone are enough for safety.
//!
//! Invariant: a transaction joins the queues of all its keys at once, so all queues have the same order, and the first
//! of all can always go on.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// The queues of a router.
#[derive(Default)]
pub(crate) struct Latches {
    queues: Arc<Mutex<Queues>>,
}

#[derive(Default)]
struct Queues {
    by_key: BTreeMap<Bytes, VecDeque<u64>>,
    waiting: BTreeMap<u64, Waiting>,
    last: u64,
}

struct Waiting {
    /// In so many queues it is not the first.
    behind: usize,
    until: Instant,
    wake: oneshot::Sender<()>,
}

/// A place in the queues of some keys, until it is dropped.
pub(super) struct Latch {
    queues: Arc<Mutex<Queues>>,
    number: u64,
    keys: Vec<Bytes>,
}

impl Latches {
    /// Waits for the turn on all `keys`, which are distinct. `None`: it has not come `until` then.
    pub(super) async fn acquire(&self, keys: Vec<Bytes>, until: Instant) -> Option<Latch> {
        let (number, turn) = self.queues.lock().join(&keys, until);
        let latch = Latch { queues: self.queues.clone(), number, keys };
        if let Some(turn) = turn {
            turn.await.ok()?;
        }
        Some(latch)
    }

    /// Ends the waits that are over.
    pub(crate) fn sweep(&self, now: Instant) {
        self.queues.lock().waiting.retain(|_, waiting| waiting.until > now);
    }

    /// Ends all waits.
    pub(crate) fn close(&self) {
        self.queues.lock().waiting.clear();
    }
}

impl Queues {
    fn join(&mut self, keys: &[Bytes], until: Instant) -> (u64, Option<oneshot::Receiver<()>>) {
        self.last += 1;
        let mut behind = 0;
        for key in keys {
            let queue = self.by_key.entry(key.clone()).or_default();
            behind += usize::from(!queue.is_empty());
            queue.push_back(self.last);
        }
        let turn = (behind > 0).then(|| {
            let (wake, turn) = oneshot::channel();
            self.waiting.insert(self.last, Waiting { behind, until, wake });
            turn
        });
        (self.last, turn)
    }

    fn leave(&mut self, number: u64, key: Bytes) {
        let Entry::Occupied(mut queue) = self.by_key.entry(key) else { return };
        let Ok(at) = queue.get().binary_search(&number) else { return };
        queue.get_mut().remove(at);
        let Some(&first) = queue.get().front() else {
            queue.remove();
            return;
        };
        if let (0, Entry::Occupied(mut next)) = (at, self.waiting.entry(first)) {
            next.get_mut().behind -= 1;
            if next.get().behind == 0 {
                // If its caller is gone, its latch is dropped too.
                let _ = next.remove().wake.send(());
            }
        }
    }
}

impl Drop for Latch {
    fn drop(&mut self) {
        let mut queues = self.queues.lock();
        queues.waiting.remove(&self.number);
        self.keys.drain(..).for_each(|key| queues.leave(self.number, key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::time::Duration;

    #[test]
    fn turns_come_in_order_and_nothing_is_left() {
        let (latches, now) = (Latches::default(), Instant::now());
        let acquire = |keys: &[&'static str], seconds| {
            let keys = keys.iter().map(|key| Bytes::from(*key)).collect();
            Box::pin(latches.acquire(keys, now + Duration::from_secs(seconds)))
        };
        let first = acquire(&["a", "b"], 9).now_or_never().unwrap();
        let other = acquire(&["z"], 9).now_or_never().unwrap();
        let mut waiting = [acquire(&["b", "c"], 1), acquire(&["a", "z"], 9), acquire(&["c"], 9)];
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        latches.sweep(now + Duration::from_secs(1));
        let [late, mut both, last] = waiting;
        assert!(late.now_or_never().unwrap().is_none());
        assert!(last.now_or_never().unwrap().is_some(), "the one before it has given up");
        drop(first);
        assert!((&mut both).now_or_never().is_none());
        drop(other);
        assert!(both.now_or_never().unwrap().is_some());
        let queues = latches.queues.lock();
        assert!(queues.by_key.is_empty() && queues.waiting.is_empty());
    }
}
