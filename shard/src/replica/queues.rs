//! All queues in which requests wait in a replica, and the events that end their waiting.

use super::Replica;
use super::effects::{Effects, Now, refuse};
use crate::request::Refusal;
use std::time::Instant;

impl Replica {
    /// The time at which this replica's waiting requests need a tick; `None` if no request waits. A
    /// time in the past means that every tick is needed.
    pub fn waiting_until(&self, now: Instant) -> Option<Instant> {
        let needs_ticks = !self.reads.is_empty()
            || !self.queued_writes.is_empty()
            || self.calls.has_waiting()
            || self.locks.has_waiting()
            || (self.apply_queue.is_pausing() || self.holds_apply) && !self.suspect;
        if needs_ticks { Some(now) } else { self.proposals.deadline_min() }
    }

    /// True if a request has a deadline that may pass, or rows that could not be read are to be
    /// read again.
    pub fn has_waiting(&self) -> bool {
        !self.proposals.is_empty()
            || !self.reads.is_empty()
            || !self.queued_writes.is_empty()
            || self.calls.has_waiting()
            || self.locks.has_waiting()
            || (self.apply_queue.is_pausing() || self.holds_apply) && !self.suspect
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
        self.read_points.end_holds();
        self.read_points.pins.clear();
        self.watchers.refuse_all(refusal, effects);
        self.waiters.refuse_all(refusal, &mut self.machine, effects);
        for waiting in self.proposals.drain() {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(waiting.reply, waiting.permit, refusal, effects);
        }
        let unconfirmed = self.unconfirmed.drain(..).map(|unconfirmed| unconfirmed.read);
        for read in self.reads.drain().into_iter().chain(unconfirmed) {
            refuse(read.reply, read.permit, refusal.clone(), effects);
        }
        for request in self.queued_writes.drain(..) {
            refuse(request.reply, request.permit, refusal.clone(), effects);
        }
        self.calls.refuse_all(refusal, effects);
        self.locks.reset(refusal, effects);
    }
}
