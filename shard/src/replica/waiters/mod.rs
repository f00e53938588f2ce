//! Clients that block on keys, as in `BLPOP`: they wait in queues at the leader until it gives them a *turn* to try again.
//!
//! A turn is only a hint, so the leadership is not confirmed for it: a deposed leader delays its waiters, but hands out no
//! data.
//!
//! A queue is *open* while its key may have something for it: from its creation and after each change of the key, until a
//! waiter reports that it found nothing and the key has not changed since that turn began. An open queue gives turns in
//! the order of tickets. So no change is missed, and no row has to be read from disk.
//!
//! Invariants:
//!
//! * A waiter is queued only while this replica leads and has all its keys.
//! * After [`Waiters::give_turns`] every open queue has a turn in progress, and every turn ends
//!   after [`TURN_MAX`].
//! * A waiter that found nothing keeps its place.
//! * Each request gets exactly one reply. It holds no memory of the admission budget while it
//!   waits.
//!
//! What is absent: what a client does in its turn.

use crate::collection::{Head, Kind};
use crate::descriptor::NodeId;
use crate::machine::Machine;
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::request::{Answer, Operation, Refusal, Reply, Request, Standing, Turn, Wait, WaitStep};
use bytes::Bytes;
use flotilla_raft::Time;
use flotilla_storage::KeyRange;
use flotilla_storage::store::Lookup;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest wait of a request, whatever its deadline is.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A waiter that does not report on its turn within this time is skipped: its node may be dead.
const TURN_MAX: Duration = Duration::from_millis(500);

/// After an answer, a waiter keeps its places in the queues for this long, until its next request.
const RETURN_MAX: Duration = Duration::from_secs(5);

/// Number of consecutive turns that are given one at a time, so that elements go out in the order
/// of the waiters. After that turns overlap, or a busy queue would hand out only one element per
/// commit.
const SINGLE_TURNS: usize = 4;

/// The most memory for the waiters of a shard, and the overhead counted for each key that a waiter
/// is queued on.
const BYTES_MAX: usize = 64 << 20;
const PLACE_BYTES: usize = 256;

/// A key, and the name of one of its queues.
type QueueName = (Bytes, Bytes);

/// The blocked clients of one leader, and their queues.
#[derive(Default)]
pub(super) struct Waiters {
    by_id: BTreeMap<u64, Waiter>,
    queues: BTreeMap<QueueName, WaitQueue>,
    /// The queues that may have turns to give.
    dirty: BTreeSet<QueueName>,
    /// Each waiter once, by [`Waiter::due`].
    timers: BTreeSet<(Time, u64)>,
    /// The highest ticket or turn number that was issued or seen.
    last_number: u64,
    bytes: usize,
    /// The version of the shard's range when the keys were last checked against it.
    range_version: u64,
    /// Answers that are still to be sent.
    answers: Vec<(Reply, Result<Answer, Refusal>)>,
}

struct Waiter {
    keys: Vec<Bytes>,
    queue: Bytes,
    takes: u32,
    ticket: u64,
    /// The waiter's node, if that is another process.
    node: Option<NodeId>,
    reply: Option<Reply>,
    /// When the waiter is answered at the latest; without `reply`, when it is dropped.
    until: Time,
    /// The waiter's turns in progress, by the index of their key: the turn's number, and
    /// [`WaitQueue::changes`] at its start.
    turns: BTreeMap<u32, (u64, u64)>,
    /// When the waiter's turns time out. Only meaningful while it has any.
    turns_until: Time,
}

#[derive(Default)]
struct WaitQueue {
    /// The waiters without a turn, by ticket and id, each with the index of this key among its
    /// keys.
    waiting: BTreeMap<(u64, u64), u32>,
    turns: usize,
    /// Number of elements that the turns in progress may take.
    claimed: u64,
    changes: u64,
    is_open: bool,
    /// Number of waiters that have left during their turn since the queue was last closed.
    served: usize,
}

impl Waiter {
    fn due(&self) -> Time {
        if self.turns.is_empty() { self.until } else { self.until.min(self.turns_until) }
    }

    fn name(&self, at: u32) -> QueueName {
        (self.keys[at as usize].clone(), self.queue.clone())
    }

    /// Builds the answer to the waiter's pending request, if a request is pending.
    fn answer(&mut self, now: Time) -> Option<(Reply, Result<Answer, Refusal>)> {
        let reply = self.reply.take()?;
        self.until = now + RETURN_MAX;
        let turn = self.turns.first_key_value();
        let turn = turn.map(|(key, (number, _))| Turn { key: *key, number: *number });
        Some((reply, Ok(Answer::Standing(Standing { ticket: self.ticket, turn }))))
    }
}

impl WaitQueue {
    fn close(&mut self) {
        (self.is_open, self.served) = (false, 0);
    }

    fn end_turn(&mut self, takes: u32) {
        self.turns -= 1;
        self.claimed -= u64::from(takes);
    }

    /// True if a waiter that `takes` this many elements may start a turn. `elements` is the key's
    /// element count, `None` if unknown.
    fn has_turn(&self, takes: u32, elements: Option<u64>) -> bool {
        let has_more = takes == 0 || elements.is_some_and(|elements| self.claimed < elements);
        self.turns == 0 || (self.served >= SINGLE_TURNS && self.turns < self.served && has_more)
    }
}

fn bytes_of(keys: &[Bytes], queue: &Bytes) -> usize {
    keys.iter().map(|key| key.len() + PLACE_BYTES).sum::<usize>() + queue.len()
}

impl Waiters {
    /// Takes the request of a waiter. The replica leads, and the keys lie in its shard. `retry_after` is the delay
    /// that is suggested to the client if there is no memory for another waiter.
    pub(super) fn serve(
        &mut self,
        now: &Now,
        request: Request,
        machine: &mut Machine,
        retry_after: Duration,
        effects: &mut Effects,
    ) {
        let Request { operation: Operation::Wait(wait), reply, permit, deadline, .. } = request
        else {
            unreachable!("only waiters come here")
        };
        if !self.has_room(&wait) {
            return refuse(reply, permit, Refusal::Busy { retry_after }, effects);
        }
        // A quarter of the time is left for the reply to reach the client.
        let hold = (deadline.saturating_duration_since(now.instant) / 4 * 3).min(WAIT_MAX);
        self.request(now.time, now.wall_ms, &wait, reply, now.time + hold);
        self.wake(now, machine, effects);
    }

    /// Answers the waiters whose keys have changed, or whose wait has timed out.
    pub(super) fn poll(&mut self, now: &Now, machine: &mut Machine, effects: &mut Effects) {
        if !self.is_empty() {
            self.wake(now, machine, effects);
        }
    }

    /// Refuses all waiters.
    pub(super) fn refuse_all(
        &mut self,
        refusal: &Refusal,
        machine: &mut Machine,
        effects: &mut Effects,
    ) {
        self.refuse(refusal, |_| true);
        self.send_answers(machine, effects);
    }

    fn wake(&mut self, now: &Now, machine: &mut Machine, effects: &mut Effects) {
        let descriptor = machine.descriptor();
        let version = descriptor.epoch.version;
        if std::mem::replace(&mut self.range_version, version) != version {
            let refusal = Refusal::OutOfRange { descriptor: descriptor.clone() };
            self.refuse(&refusal, |key| !descriptor.range.contains(key));
        }
        let changed = machine.changed_keys();
        changed.keys.drain(..).for_each(|key| self.key_changed(&key));
        changed.ranges.drain(..).for_each(|range| self.range_changed(&range));
        self.expire(now.time);
        self.give_turns(now.time, |key| elements(machine, key));
        self.send_answers(machine, effects);
    }

    /// Sends the pending answers. The state machine records changed keys only while there are waiters.
    fn send_answers(&mut self, machine: &mut Machine, effects: &mut Effects) {
        for (reply, result) in self.answers.drain(..) {
            answer(reply, result, effects);
        }
        match self.is_empty() {
            true => *machine.changed_keys() = Default::default(),
            false => machine.changed_keys().is_on = true,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// True if a client is blocked, or its answer is still to be sent.
    pub(super) fn has_waiting(&self) -> bool {
        !self.by_id.is_empty() || !self.answers.is_empty()
    }

    /// True if a client waits for a key.
    pub(super) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    /// When [`Waiters::expire`] is needed next.
    pub(super) fn next_tick(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |(due, _)| *due)
    }

    /// True if the waiter is already queued, or there is memory to queue it.
    fn has_room(&self, wait: &Wait) -> bool {
        wait.step == WaitStep::Leave
            || self.by_id.contains_key(&wait.waiter)
            || self.bytes + bytes_of(&wait.keys, &wait.queue) <= BYTES_MAX
    }

    /// Handles a waiter's request, which may be held up to `until`. New tickets follow the wall
    /// clock, so that those of earlier leaders are lower.
    pub(super) fn request(
        &mut self,
        now: Time,
        wall_ms: u64,
        wait: &Wait,
        reply: Reply,
        until: Time,
    ) {
        let is_known = self.by_id.contains_key(&wait.waiter);
        let has_queue = |key: &Bytes| self.queues.contains_key(&(key.clone(), wait.queue.clone()));
        let (ticket, tried, waits) = match wait.step {
            WaitStep::Stay { ticket, tried, waits } => (ticket, tried, waits),
            WaitStep::Arrive if is_known || wait.keys.iter().any(has_queue) => (0, 0, false),
            WaitStep::Arrive | WaitStep::Leave => {
                self.remove(wait.waiter, true, None);
                return self.answers.push((reply, Ok(Answer::Standing(Standing::default()))));
            }
        };
        self.last_number =
            self.last_number.max(wall_ms.saturating_mul(1000)).max(ticket).max(tried);
        if !is_known {
            self.enter(wait, ticket, now);
        }
        self.found_nothing(wait.waiter, tried, now);
        self.change(wait.waiter, |waiter, answers| {
            // Answer an earlier attempt of the request, if one is pending.
            answers.extend(waiter.answer(now));
            waiter.node = if let Reply::Peer { node, .. } = reply { Some(node) } else { None };
            waiter.reply = Some(reply);
            waiter.until = if waits && waiter.turns.is_empty() { until } else { now };
        });
    }

    fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.saturating_add(1);
        self.last_number
    }

    fn enter(&mut self, wait: &Wait, ticket: u64, now: Time) {
        // Slices would keep whole frames in memory.
        let keys = wait.keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        let waiter = Waiter {
            keys,
            queue: Bytes::copy_from_slice(&wait.queue),
            takes: wait.takes,
            ticket: if ticket == 0 { self.next_number() } else { ticket },
            node: None,
            reply: None,
            until: now,
            turns: BTreeMap::new(),
            turns_until: now,
        };
        for at in 0..waiter.keys.len() as u32 {
            let new = || WaitQueue { is_open: true, ..WaitQueue::default() };
            let queue = self.queues.entry(waiter.name(at)).or_insert_with(new);
            queue.waiting.entry((waiter.ticket, wait.waiter)).or_insert(at);
            self.dirty.insert(waiter.name(at));
        }
        self.bytes += bytes_of(&waiter.keys, &waiter.queue);
        self.timers.insert((waiter.due(), wait.waiter));
        self.by_id.insert(wait.waiter, waiter);
    }

    /// Changes a waiter, and its timer with it.
    fn change(
        &mut self,
        id: u64,
        change: impl FnOnce(&mut Waiter, &mut Vec<(Reply, Result<Answer, Refusal>)>),
    ) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        self.timers.remove(&(waiter.due(), id));
        change(waiter, &mut self.answers);
        self.timers.insert((waiter.due(), id));
    }

    /// Ends the turn with the number `tried`, if the waiter still has it.
    fn found_nothing(&mut self, id: u64, tried: u64, now: Time) {
        let Some(waiter) = self.by_id.get(&id) else { return };
        let turn = waiter.turns.iter().find(|(_, (number, _))| *number == tried);
        let Some((&at, &(_, changes))) = turn else { return };
        if let Some(queue) = self.queues.get_mut(&waiter.name(at)) {
            queue.end_turn(waiter.takes);
            queue.waiting.insert((waiter.ticket, id), at);
            if queue.changes == changes {
                queue.close();
            }
        }
        self.dirty.insert(waiter.name(at));
        self.change(id, |waiter, _| {
            waiter.turns.remove(&at);
            waiter.turns_until = now + TURN_MAX;
        });
    }

    /// Removes a waiter. Its pending request gets `refusal`, or else its ticket, with which it can
    /// queue again.
    fn remove(&mut self, id: u64, has_left: bool, refusal: Option<&Refusal>) {
        let Some(mut waiter) = self.by_id.remove(&id) else { return };
        self.timers.remove(&(waiter.due(), id));
        self.bytes -= bytes_of(&waiter.keys, &waiter.queue);
        for at in 0..waiter.keys.len() as u32 {
            let name = waiter.name(at);
            let Some(queue) = self.queues.get_mut(&name) else { continue };
            queue.waiting.remove(&(waiter.ticket, id));
            if waiter.turns.contains_key(&at) {
                queue.end_turn(waiter.takes);
                queue.served += usize::from(has_left);
            }
            if queue.turns == 0 && queue.waiting.is_empty() {
                self.queues.remove(&name);
                self.dirty.remove(&name);
            } else {
                self.dirty.insert(name);
            }
        }
        let standing = Answer::Standing(Standing { ticket: waiter.ticket, turn: None });
        let result = refusal.cloned().map_or(Ok(standing), Err);
        self.answers.extend(waiter.reply.take().map(|reply| (reply, result)));
    }

    /// Refuses the waiters that have a key for which `is_refused` is true.
    pub(super) fn refuse(&mut self, refusal: &Refusal, is_refused: impl Fn(&Bytes) -> bool) {
        let refused = self.by_id.iter().filter(|(_, waiter)| waiter.keys.iter().any(&is_refused));
        for id in refused.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(id, false, Some(refusal));
        }
    }

    /// Opens the queues of a key that has changed.
    fn key_changed(&mut self, key: &Bytes) {
        self.open(key, |other| other == key);
    }

    /// Opens the queues of all keys in a range.
    fn range_changed(&mut self, range: &KeyRange) {
        self.open(&range.start, |key| range.contains(key));
    }

    fn open(&mut self, first: &Bytes, is_changed: impl Fn(&Bytes) -> bool) {
        let queues = self.queues.range_mut((first.clone(), Bytes::new())..);
        for (name, queue) in queues.take_while(|((key, _), _)| is_changed(key)) {
            queue.changes += 1;
            queue.is_open = true;
            self.dirty.insert(name.clone());
        }
    }

    /// Removes the waiters whose turns have timed out, and those that have sent no new request in
    /// time.
    pub(super) fn expire(&mut self, now: Time) {
        let due = self.timers.iter().take_while(|(due, _)| *due <= now);
        for id in due.map(|(_, id)| *id).collect::<Vec<_>>() {
            let Some(waiter) = self.by_id.get(&id).filter(|it| it.reply.is_none()) else {
                continue;
            };
            // Also remove the queued waiters of the same node. If it is dead, each would time out
            // in turn; if it is alive, they queue again.
            let queues = waiter.turns.keys().filter_map(|at| self.queues.get(&waiter.name(*at)));
            let others = queues.flat_map(|queue| queue.waiting.keys().map(|(_, id)| *id));
            let is_beside = |other: &u64| {
                waiter.node.is_some()
                    && self.by_id.get(other).is_some_and(|it| it.node == waiter.node)
            };
            for id in others.filter(is_beside).chain([id]).collect::<Vec<_>>() {
                self.remove(id, false, None);
            }
        }
    }

    /// Gives the turns that are due, and answers the requests that got a turn or have timed out.
    /// `elements` returns the number of elements of a key, or `None` if that is unknown.
    fn give_turns(&mut self, now: Time, elements: impl Fn(&Bytes) -> Option<u64>) {
        while let Some(name) = self.dirty.pop_first() {
            if self.queues.get(&name).is_some_and(|queue| queue.is_open) {
                let elements = elements(&name.0);
                while self.give_turn(now, &name, elements) {}
                debug_assert!(
                    self.queues.get(&name).is_none_or(|queue| !queue.is_open || queue.turns > 0),
                    "an open queue has a turn in progress"
                );
            }
        }
        debug_assert_eq!(self.timers.len(), self.by_id.len(), "each waiter has one timer");
        // Answer only after all turns are given, so that a waiter whose keys were filled together
        // starts with the key that it prefers.
        let due = self.timers.iter().take_while(|(due, _)| *due <= now);
        for id in due.map(|(_, id)| *id).collect::<Vec<_>>() {
            self.change(id, |waiter, answers| answers.extend(waiter.answer(now)));
        }
    }

    /// Gives the next turn of a queue. False if the queue has no more to give.
    fn give_turn(&mut self, now: Time, name: &QueueName, elements: Option<u64>) -> bool {
        let Some(queue) = self.queues.get_mut(name) else { return false };
        let Some((&(ticket, id), &at)) = queue.waiting.first_key_value() else { return false };
        let Some(waiter) = self.by_id.get(&id) else { return false };
        if waiter.takes > 0 && elements == Some(0) {
            queue.close();
            return false;
        }
        if waiter.reply.as_ref().is_some_and(Reply::is_abandoned) {
            self.remove(id, false, None);
            return true;
        }
        if !queue.has_turn(waiter.takes, elements) {
            return false;
        }
        queue.waiting.remove(&(ticket, id));
        queue.turns += 1;
        queue.claimed += u64::from(waiter.takes);
        let changes = queue.changes;
        let number = self.next_number();
        self.change(id, |waiter, _| {
            if waiter.turns.is_empty() {
                waiter.turns_until = now + TURN_MAX;
            }
            waiter.turns.insert(at, (number, changes));
            if waiter.reply.is_some() {
                waiter.until = now;
            }
        });
        true
    }
}

/// The number of elements of `key`; `None` if that cannot be told from the rows in memory.
fn elements(machine: &Machine, key: &Bytes) -> Option<u64> {
    match machine.shard().lookup(key) {
        Lookup::Row(row) if Kind::of(row.flags) == Kind::String => Some(0),
        Lookup::Row(row) => Head::read(&row.value).map(|head| head.elements(Kind::of(row.flags))),
        Lookup::Absent => Some(0),
        Lookup::Below => None,
    }
}

#[cfg(test)]
mod tests;
