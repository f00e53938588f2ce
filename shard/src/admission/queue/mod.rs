//! The queue of requests that wait for free capacity in the memory budget.
//!
//! A client that waits for its replies limits itself, so a request that finds no room waits for its
//! turn. It is refused only if its turn does not come in time, or if too much waits already.
//!
//! Admission is fair by bytes between shards, and between the small and the large requests of a
//! shard (start-time fair queueing). Each such flow is a FIFO line. A request's virtual start time
//! is the finish time of its predecessor in the line, but not before the current virtual time; the
//! earliest start is served next. So a small read overtakes large writes, and the requests of a
//! quiet shard overtake those of a busy one.
//!
//! Invariants:
//!
//! * A waiting request holds nothing that others wait for. If it is granted a permit and not
//!   polled, it loses the permit again.
//! * A dropped [`Waiting`] leaves the queue, or returns its permit, at once.
//! * A new request never overtakes the requests that wait in its line.
//! * No wakeup is lost: returning bytes checks for waiting requests afterwards, and enqueueing
//!   checks for free bytes afterwards. [`Budget::tend`] checks too, for bytes that are freed
//!   without a permit.
//! * No permit is dropped while the queue is locked: dropping it locks the queue.
//!
//! What is absent: clocks (the callers pass the time), and the rules for admission (the parent
//! module).

use super::{Budget, NO_GROUP, Permit, Rule, number_of};
use flotilla_storage::GroupId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// Requests of at least this size queue separately from a shard's smaller requests.
const LARGE_BYTES_MIN: u64 = 4 << 10;

/// Backpressure on clients starts when waiting requests hold the memory budget divided by this.
const BACKPRESSURE_DIVISOR: u64 = 8;

/// A queued request that was granted a permit loses the permit if it is not polled for this long.
const FETCHED_WITHIN: Duration = Duration::from_millis(250);

/// The result of admission control for a request.
#[derive(Debug)]
pub enum Admission {
    /// The request may proceed.
    Admitted(Permit),
    /// The request is queued until there is capacity.
    Waits(Waiting),
    /// The wait queue is full.
    Refused,
}

/// A queued request: a future that resolves to its permit, or to `None` if the request was removed
/// from the queue. That happens when it waits too long, or is not polled in time to fetch its
/// permit.
#[derive(Debug)]
#[must_use = "a permit that is not fetched is lost"]
pub struct Waiting {
    budget: Budget,
    line: LineKey,
    id: u64,
    until: Instant,
}

/// Identifies a FIFO line: the shard's counter index, and whether the line is for large requests.
type LineKey = (u32, bool);

/// The requests that wait for admission, and the admitted requests that have not fetched their
/// permits.
#[derive(Debug, Default)]
pub(super) struct Queue {
    next_id: u64,
    lines: BTreeMap<LineKey, Line>,
    /// Non-empty lines, ordered by the virtual start time of their first request. Excludes skipped
    /// lines (`is_skipped`).
    order: BTreeSet<(u64, LineKey)>,
    /// The current virtual time: the start time of the request that was admitted last.
    served: u64,
    states: BTreeMap<u64, RequestState>,
    /// Number of requests that wait, and their bytes.
    count: usize,
    bytes: u64,
    /// A lower bound on the deadlines of the waiting requests.
    earliest: Option<Instant>,
}

/// A FIFO of waiting requests.
#[derive(Debug, Default)]
struct Line {
    /// The waiting requests, by ascending id.
    places: VecDeque<QueuedRequest>,
    /// The virtual start time of the first request.
    begin: u64,
    bytes: u64,
    /// The line is skipped because its shard holds its full share of the budget. The shard then has
    /// requests in flight, whose completion clears this flag.
    is_skipped: bool,
}

#[derive(Debug)]
struct QueuedRequest {
    id: u64,
    bytes: u64,
    until: Instant,
}

#[derive(Debug)]
enum RequestState {
    Waits(Option<Waker>),
    /// The request was granted a permit. The time is when [`Budget::tend`] first saw it unfetched.
    Admitted(Permit, Option<Instant>),
}

impl Queue {
    fn enter(&mut self, key: LineKey, bytes: u64, until: Instant) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let line = self.lines.entry(key).or_default();
        if line.places.is_empty() {
            line.begin = line.begin.max(self.served);
            self.order.insert((line.begin, key));
        }
        line.places.push_back(QueuedRequest { id, bytes, until });
        line.bytes += bytes;
        self.bytes += bytes;
        self.count += 1;
        self.earliest = Some(self.earliest.map_or(until, |earliest| earliest.min(until)));
        self.states.insert(id, RequestState::Waits(None));
        id
    }

    /// Takes the request at position `at` out of its line.
    fn take_out(&mut self, key: LineKey, at: usize) -> Option<QueuedRequest> {
        let line = self.lines.get_mut(&key)?;
        let place = line.places.remove(at)?;
        line.bytes -= place.bytes;
        self.bytes -= place.bytes;
        self.count -= 1;
        if at == 0 {
            self.order.remove(&(line.begin, key));
            line.begin += place.bytes;
            line.is_skipped &= !line.places.is_empty();
            if !line.places.is_empty() && !line.is_skipped {
                self.order.insert((line.begin, key));
            }
        }
        if self.count == 0 {
            // The queue is empty, so the fairness state can be reset.
            (self.lines, self.served, self.earliest) = Default::default();
        }
        Some(place)
    }

    /// Fails a waiting request and returns its waker.
    fn lose(&mut self, key: LineKey, at: usize) -> Option<Waker> {
        let place = self.take_out(key, at)?;
        match self.states.remove(&place.id) {
            Some(RequestState::Waits(waker)) => waker,
            state => unreachable!("a request in a line is in state {state:?}"),
        }
    }

    /// Grants permits in fair order while there is capacity. Returns the wakers to call.
    fn serve(&mut self, budget: &Budget) -> Vec<Waker> {
        let mut woken = Vec::new();
        while let Some(&(begin, key)) = self.order.first() {
            let bytes = self.lines[&key].places[0].bytes;
            match budget.shared.reserve(key.0, bytes) {
                Ok(()) => {}
                Err(Rule::Group) => {
                    self.set_skipped(key, true);
                    continue;
                }
                Err(Rule::Bytes | Rule::Time) => break,
            }
            self.served = self.served.max(begin);
            let id = self.take_out(key, 0).expect("the line was seen above").id;
            let state = RequestState::Admitted(budget.permit(bytes, key.0), None);
            if let Some(RequestState::Waits(Some(waker))) = self.states.insert(id, state) {
                woken.push(waker);
            }
        }
        woken
    }

    /// Sets whether a line is skipped because its shard holds its full share.
    fn set_skipped(&mut self, key: LineKey, is_skipped: bool) {
        let Some(line) = self.lines.get_mut(&key) else { return };
        if line.places.is_empty() || line.is_skipped == is_skipped {
            return;
        }
        line.is_skipped = is_skipped;
        match is_skipped {
            true => self.order.remove(&(line.begin, key)),
            false => self.order.insert((line.begin, key)),
        };
    }

    /// Fails the waiting requests whose deadline has passed. Returns the wakers to call.
    fn expire(&mut self, now: Instant) -> Vec<Waker> {
        let mut woken = Vec::new();
        if self.earliest.is_none_or(|earliest| earliest > now) {
            return woken;
        }
        for key in self.keys() {
            let is_late = |place: &QueuedRequest| place.until <= now;
            while let Some(at) =
                self.lines.get(&key).and_then(|it| it.places.iter().position(is_late))
            {
                woken.extend(self.lose(key, at));
            }
        }
        let places = self.lines.values().flat_map(|line| &line.places);
        self.earliest = places.map(|place| place.until).min();
        woken
    }

    fn keys(&self) -> Vec<LineKey> {
        self.lines.keys().copied().collect()
    }

    /// Takes back the permits that were not fetched.
    fn reclaim_unfetched(&mut self, now: Instant) -> Vec<Permit> {
        let mut lost = Vec::new();
        for (id, state) in &mut self.states {
            if let RequestState::Admitted(_, since) = state
                && now.saturating_duration_since(*since.get_or_insert(now)) >= FETCHED_WITHIN
            {
                lost.push(*id);
            }
        }
        let take = |id| match self.states.remove(&id) {
            Some(RequestState::Admitted(permit, _)) => Some(unused(permit)),
            _ => None,
        };
        lost.into_iter().filter_map(take).collect()
    }
}

/// Marks a permit as unused before it is returned. Counted as finished work, it would inflate the
/// measured throughput.
fn unused(mut permit: Permit) -> Permit {
    permit.note_unserved();
    permit
}

impl Budget {
    /// Takes `bytes` for a request to `group`, if that is known. If they are not available, the request
    /// waits for them until the time that `until` returns.
    pub fn admit(
        &self,
        group: Option<GroupId>,
        bytes: u64,
        until: impl FnOnce() -> Instant,
    ) -> Admission {
        let number = group.map_or(NO_GROUP, number_of);
        if !self.is_crowded() && self.shared.reserve(number, bytes).is_ok() {
            return Admission::Admitted(self.permit(bytes, number));
        }
        let line = (number, bytes >= LARGE_BYTES_MIN);
        let until = until();
        let shared = &self.shared;
        let (id, state) = self.change(|queue| {
            // Waiting requests take memory too. Each line leaves as much room for others as it uses.
            let before = queue.lines.get(&line).map_or(0, |line| line.bytes);
            let room = shared.bytes_max.saturating_sub(queue.bytes);
            if before != 0 && before.saturating_add(bytes) > room {
                return ((0, None), Vec::new());
            }
            let id = queue.enter(line, bytes, until);
            shared.waiting.store(queue.states.len() as u64, SeqCst);
            let woken = queue.serve(self);
            let is_admitted = matches!(queue.states.get(&id), Some(RequestState::Admitted(..)));
            let state = if is_admitted {
                queue.states.remove(&id)
            } else {
                Some(RequestState::Waits(None))
            };
            ((id, state), woken)
        });
        match state {
            Some(RequestState::Admitted(permit, _)) => Admission::Admitted(permit),
            Some(RequestState::Waits(_)) => {
                Admission::Waits(Waiting { budget: self.clone(), line, id, until })
            }
            None => {
                shared.count_refusals(Rule::Bytes, 1);
                Admission::Refused
            }
        }
    }

    /// True while requests wait for free capacity.
    pub fn is_crowded(&self) -> bool {
        self.shared.waiting.load(SeqCst) != 0
    }

    /// True if waiting requests hold at least an eighth of the memory budget.
    pub fn is_packed(&self) -> bool {
        self.shared.waiting_bytes.load(Relaxed) >= self.shared.bytes_max / BACKPRESSURE_DIVISOR
    }

    /// Number of requests that wait for free capacity.
    pub fn waiting(&self) -> u64 {
        self.shared.waiting.load(Relaxed)
    }

    /// Ends requests that have waited for too long, takes back permits that are not fetched, and
    /// uses bytes that have become free without a permit. To be called many times a second.
    pub fn tend(&self, now: Instant) {
        if !self.is_crowded() {
            return;
        }
        let unfetched = self.change(|queue| {
            let before = queue.states.len();
            let mut woken = queue.expire(now);
            let late = before - queue.states.len();
            self.shared.count_refusals(Rule::Time, late as u64);
            let unfetched = queue.reclaim_unfetched(now);
            queue.keys().into_iter().for_each(|key| queue.set_skipped(key, false));
            woken.extend(queue.serve(self));
            (unfetched, woken)
        });
        // Dropping the permits passes their bytes to the requests that still wait.
        drop(unfetched);
    }

    /// Ends all waiting requests.
    pub fn end_waiting(&self) {
        self.change(|queue| {
            let mut woken = Vec::new();
            for key in queue.keys() {
                while queue.lines.get(&key).is_some_and(|line| !line.places.is_empty()) {
                    woken.extend(queue.lose(key, 0));
                }
            }
            ((), woken)
        });
    }

    /// Grants the bytes that group `number` has returned to waiting requests.
    pub(super) fn grant_returned_bytes(&self, number: u32) {
        self.change(|queue| {
            [false, true].into_iter().for_each(|large| queue.set_skipped((number, large), false));
            ((), queue.serve(self))
        });
    }

    /// Runs `change` with the queue locked, then calls the wakers that it returns.
    fn change<T>(&self, change: impl FnOnce(&mut Queue) -> (T, Vec<Waker>)) -> T {
        let mut queue = self.shared.queue.lock();
        let (result, woken) = change(&mut queue);
        debug_assert!(queue.count <= queue.states.len(), "each waiting request has a state");
        debug_assert!(queue.count > 0 || queue.bytes == 0, "only waiting requests count");
        self.shared.waiting.store(queue.states.len() as u64, SeqCst);
        self.shared.waiting_bytes.store(queue.bytes, Relaxed);
        drop(queue);
        woken.into_iter().for_each(Waker::wake);
        result
    }
}

impl Waiting {
    /// The deadline at which the request is removed from the queue.
    pub fn until(&self) -> Instant {
        self.until
    }
}

impl Future for Waiting {
    type Output = Option<Permit>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Permit>> {
        self.budget.change(|queue| {
            if let Some(RequestState::Waits(waker)) = queue.states.get_mut(&self.id) {
                *waker = Some(context.waker().clone());
                return (Poll::Pending, Vec::new());
            }
            let permit = match queue.states.remove(&self.id) {
                Some(RequestState::Admitted(permit, _)) => Some(permit),
                _ => None,
            };
            (Poll::Ready(permit), Vec::new())
        })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let state = self.budget.change(|queue| {
            let state = queue.states.remove(&self.id);
            if let Some(RequestState::Waits(_)) = state {
                let places = queue.lines.get(&self.line).map(|line| &line.places);
                let at = places.and_then(|places| {
                    places.binary_search_by_key(&self.id, |place| place.id).ok()
                });
                if let Some(at) = at {
                    queue.take_out(self.line, at);
                }
                // The next request in the line may be small enough to fit.
                return (state, queue.serve(&self.budget));
            }
            (state, Vec::new())
        });
        if let Some(RequestState::Admitted(permit, _)) = state {
            drop(unused(permit));
        }
    }
}

#[cfg(test)]
mod tests;
