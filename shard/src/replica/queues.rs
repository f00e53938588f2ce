//! All queues in which requests wait in a replica, and the events that end their waiting.
//!
//! A request in a queue that this file forgets would hang. A new queue belongs into one of the first three functions, each of
//! which includes the one before, and into `answer_all`. If only a leader serves it, `end_leader_waits` empties it too.
//!
//! Invariant: a replica that has stopped holds no request.

use super::Replica;
use super::effects::{Effects, Now, refuse};
use crate::request::Refusal;
use std::time::Instant;

impl Replica {
    /// True if requests wait that may still add to the log.
    pub(super) fn has_queued_writes(&self) -> bool {
        !self.queued_writes.is_empty() || self.calls.has_waiting() || self.locks.has_waiting()
    }

    /// True if requests wait whose deadlines are checked at every tick.
    fn has_queued_requests(&self) -> bool {
        self.has_queued_writes() || !self.reads.is_empty()
    }

    /// True if any request waits for its reply.
    pub(super) fn holds_requests(&self) -> bool {
        self.has_queued_requests()
            || !self.proposals.is_empty()
            || !self.unconfirmed.is_empty()
            || self.watchers.has_waiting()
            || self.waiters.has_waiting()
    }

    fn needs_every_tick(&self) -> bool {
        let applies_later =
            self.apply_queue.is_pausing() || self.holds_apply || self.giving_up.is_some();
        self.has_queued_requests() || applies_later && !self.suspect
    }

    /// The time at which this replica's waiting requests need a tick; `None` if no request waits. A
    /// time in the past means that every tick is needed.
    pub fn waiting_until(&self, now: Instant) -> Option<Instant> {
        if self.needs_every_tick() { Some(now) } else { self.proposals.deadline_min() }
    }

    /// True if a request has a deadline that may pass, or rows that could not be read are to be
    /// read again.
    pub fn has_waiting(&self) -> bool {
        !self.proposals.is_empty() || self.needs_every_tick()
    }

    /// Refuses all requests whose deadline has passed.
    pub(super) fn expire(&mut self, now: &Now, effects: &mut Effects) {
        self.proposals.expire(now.instant, |late| {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(late.reply, late.permit, refusal, effects);
        });
        self.reads.expire(now.instant, |late| {
            let refusal = Refusal::Timeout { maybe_committed: false };
            refuse(late.reply, late.permit, refusal, effects);
        });
        self.expire_calls(now, effects);
        if self.queued_writes.iter().any(|request| request.deadline <= now.instant) {
            let (late, waiting) = std::mem::take(&mut self.queued_writes)
                .into_iter()
                .partition::<Vec<_>, _>(|request| request.deadline <= now.instant);
            self.queued_writes = waiting.into();
            for late in late {
                let refusal = Refusal::Timeout { maybe_committed: false };
                refuse(late.reply, late.permit, refusal, effects);
            }
        }
    }

    /// Completes all waiting requests: the node is stopping.
    pub fn close(&mut self, effects: &mut Effects) {
        self.answer_all(&Refusal::Shutdown, effects);
    }

    /// Completes all waiting requests. Proposed writes may still take effect, all others certainly
    /// do not.
    pub(super) fn answer_all(&mut self, refusal: &Refusal, effects: &mut Effects) {
        self.revoke_grant();
        self.read_points.pins.clear();
        self.end_key_waits(refusal, effects);
        for waiting in self.proposals.drain() {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(waiting.reply, waiting.permit, refusal, effects);
        }
        self.refuse_unproposed(refusal, effects);
        self.calls.refuse_all(refusal, effects);
        self.locks.reset(refusal, effects);
        debug_assert!(!self.holds_requests(), "all queues are emptied");
    }

    /// Refuses the reads, writes and calls that wait and are not in the log.
    pub(super) fn refuse_unproposed(&mut self, refusal: &Refusal, effects: &mut Effects) {
        let unconfirmed = self.unconfirmed.drain(..).map(|unconfirmed| unconfirmed.read);
        for read in self.reads.drain().into_iter().chain(unconfirmed) {
            refuse(read.reply, read.permit, refusal.clone(), effects);
        }
        for request in self.queued_writes.drain(..).chain(self.calls.take_all()) {
            refuse(request.reply, request.permit, refusal.clone(), effects);
        }
    }

    /// Ends the holds of read points, and refuses the clients that wait for keys to change.
    fn end_key_waits(&mut self, refusal: &Refusal, effects: &mut Effects) {
        self.read_points.end_holds();
        self.watchers.refuse_all(refusal, effects);
        self.waiters.refuse_all(refusal, &mut self.machine, effects);
    }

    /// Refuses the requests that only the present leadership can serve.
    pub(super) fn end_leader_waits(&mut self, refusal: &Refusal, effects: &mut Effects) {
        self.locks.reset(refusal, effects);
        self.end_key_waits(refusal, effects);
        for read in self.reads.take_timed() {
            refuse(read.reply, read.permit, refusal.clone(), effects);
        }
    }
}
