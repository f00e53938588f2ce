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
//! * A waiter either times out or is taken into a group, never both.

use super::coordinator::group::Member;
use crate::error::RouteError;
use bytes::Bytes;
use flotilla_shard::WriteOutcome;
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum time for which a transaction holds its latch. Then the next transaction proceeds, and
/// waits for the locks if they are still held.
const LATCH_HOLD_MAX: Duration = Duration::from_secs(1);

/// The most waiters among which a group looks for members.
const LOOKED_AT_MAX: usize = 256;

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
    /// Wakes the waiter. `None` once it holds the latch, and while it is in a group.
    wake: Option<oneshot::Sender<Turn>>,
    /// The waiter's write, if a group may take it along.
    member: Option<Arc<Member>>,
}

/// How a wait ends.
pub(super) enum Turn {
    Granted,
    TimedOut,
    /// A group has carried the write out.
    Done(Result<WriteOutcome, RouteError>),
    /// The waiter's place has expired in a group that had no effect on it.
    Displaced,
}

/// A waiter that a group has taken along. It keeps its place in the queues.
pub(super) struct Follower {
    pub(super) member: Arc<Member>,
    number: u64,
    until: Option<Instant>,
    wake: oneshot::Sender<Turn>,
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
        let (latch, turn) = self.queue(keys, until, None).await;
        matches!(turn, Turn::Granted).then_some(latch)
    }

    /// As [`Latches::acquire`], but meanwhile the holder may take `member` along.
    pub(super) async fn queue(
        &self,
        keys: Vec<Bytes>,
        until: Instant,
        member: Option<Arc<Member>>,
    ) -> (Latch, Turn) {
        let (number, turn) = self.queues.lock().join(keys, until, member);
        let latch = Latch { queues: self.queues.clone(), number };
        let Some(turn) = turn else { return (latch, Turn::Granted) };
        // Only a group that has lost its task leaves a waiter without an answer.
        (
            latch,
            turn.await.unwrap_or(Turn::Done(Err(RouteError::Timeout { maybe_committed: true }))),
        )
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
        queues.by_key.clear();
        std::mem::take(&mut queues.places).values_mut().for_each(|it| it.end_wait(Turn::TimedOut));
    }
}

impl Latch {
    /// Takes along up to `count` of the waiters for this latch's most wanted key, and returns them with that key. They must
    /// `fit`, and need no other latch. A waiter that is passed over loses nothing: it stays ahead of all that remain.
    pub(super) fn take_followers(
        &self,
        count: usize,
        mut fits: impl FnMut(&Member) -> bool,
    ) -> Option<(Bytes, Vec<Follower>)> {
        let Queues { by_key, places, .. } = &mut *self.queues.lock();
        let own = places.get(&self.number)?.keys.iter().filter_map(|key| by_key.get_key_value(key));
        let (key, queue) = own.max_by_key(|(_, queue)| queue.len())?;
        let mut followers: Vec<Follower> = Vec::new();
        for &number in queue.iter().skip(1).take(LOOKED_AT_MAX) {
            let is_free = |key: &Bytes| {
                let first = by_key[key][0];
                first == self.number
                    || first == number
                    || followers.iter().any(|it| it.number == first)
            };
            if followers.len() < count
                && let Some(place) = places.get_mut(&number)
                && let Some(member) = place.member.clone()
                && place.keys.iter().all(is_free)
                && let Some(wake) = place.wake.take_if(|_| fits(&member))
            {
                followers.push(Follower { member, number, until: place.until.take(), wake });
            }
        }
        (!followers.is_empty()).then(|| (key.clone(), followers))
    }

    /// Gives a follower its result. Without one, it waits again in its old place.
    pub(super) fn dismiss(
        &self,
        follower: Follower,
        result: Option<Result<WriteOutcome, RouteError>>,
    ) {
        let (Follower { number, until, wake, .. }, mut queues) = (follower, self.queues.lock());
        let turn = match (result, queues.places.get_mut(&number)) {
            (Some(result), _) => {
                queues.leave(number);
                Turn::Done(result)
            }
            (None, None) => Turn::Displaced,
            (None, Some(place)) if place.behind == 0 => Turn::Granted,
            (None, Some(place)) => {
                (place.until, place.wake) = (until, Some(wake));
                return;
            }
        };
        // The node may be stopping.
        let _ = wake.send(turn);
    }
}

impl Queues {
    fn join(
        &mut self,
        keys: Vec<Bytes>,
        until: Instant,
        member: Option<Arc<Member>>,
    ) -> (u64, Option<oneshot::Receiver<Turn>>) {
        self.last += 1;
        let mut behind = 0;
        for key in &keys {
            let queue = self.by_key.entry(key.clone()).or_default();
            behind += usize::from(!queue.is_empty());
            queue.push_back(self.last);
        }
        let (wake, turn) = (behind > 0).then(oneshot::channel).unzip();
        self.places.insert(
            self.last,
            Waiter { keys, behind, until: (behind > 0).then_some(until), wake, member },
        );
        (self.last, turn)
    }

    fn leave(&mut self, number: u64) {
        let Some(mut place) = self.places.remove(&number) else { return };
        place.end_wait(Turn::TimedOut);
        for key in place.keys {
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
        if self.behind == 0 {
            self.end_wait(Turn::Granted);
        }
    }

    fn end_wait(&mut self, turn: Turn) {
        if let Some(wake) = self.wake.take() {
            self.until = None;
            // If the caller is gone, its latch has been dropped too.
            let _ = wake.send(turn);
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
