//! Clients wait at the leader until their keys may have something for them.
//!
//! A turn is only a hint, so the leadership is not confirmed for it: a replica that has not noticed its end delays its
//! waiters, and gives nothing away.
//!
//! Invariant: a waiter is here only while this replica leads and has all its keys.
//!
//! What is absent: who gets a turn (`state::waiters`), and what a waiter does in it.

use super::Replica;
use crate::collection::{Head, Kind};
use crate::machine::Machine;
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::request::{Operation, Refusal, Request};
use bytes::Bytes;
use flotilla_storage::store::Lookup;
use std::time::Duration;

/// The longest wait of a request, whatever its deadline is.
const WAIT_MAX: Duration = Duration::from_secs(60);

impl Replica {
    /// Takes the request of a waiter, whose keys lie in the shard.
    pub(super) fn serve_waiter(&mut self, now: &Now, request: Request, effects: &mut Effects) {
        let Request { operation: Operation::Wait(wait), reply, permit, deadline, .. } = request
        else {
            unreachable!("only waiters come here")
        };
        if !self.leads() {
            return refuse(reply, permit, self.not_leader(self.raft.leader()), effects);
        }
        if !self.waiters.has_room(&wait) {
            let busy = Refusal::Busy { retry_after: self.options.retry_after };
            return refuse(reply, permit, busy, effects);
        }
        // The rest is for the way back.
        let hold = (deadline.saturating_duration_since(now.instant) / 4 * 3).min(WAIT_MAX);
        self.waiters.request((now.time, now.wall_ms), &wait, reply, now.time + hold);
        self.wake_waiters(now, effects);
    }

    /// Answers the waiters whose keys have changed, or whose time is over.
    pub(super) fn tend_waiters(&mut self, now: &Now, effects: &mut Effects) {
        if !self.waiters.is_empty() {
            self.wake_waiters(now, effects);
        }
    }

    fn wake_waiters(&mut self, now: &Now, effects: &mut Effects) {
        let Replica { waiters, machine, .. } = self;
        let descriptor = machine.descriptor();
        let version = descriptor.epoch.version;
        if std::mem::replace(&mut waiters.range_version, version) != version {
            let refusal = Refusal::OutOfRange { descriptor: descriptor.clone() };
            waiters.refuse(&refusal, |key| !descriptor.range.contains(key));
        }
        let touched = machine.touched();
        touched.keys.drain(..).for_each(|key| waiters.key_changed(&key));
        touched.ranges.drain(..).for_each(|range| waiters.range_changed(&range));
        waiters.expire(now.time);
        waiters.give_turns(now.time, |key| elements(machine, key));
        self.answer_waiters(effects);
    }

    /// Refuses all waiters.
    pub(super) fn refuse_waiters(&mut self, refusal: &Refusal, effects: &mut Effects) {
        self.waiters.refuse(refusal, |_| true);
        self.answer_waiters(effects);
    }

    fn answer_waiters(&mut self, effects: &mut Effects) {
        for (reply, result) in self.waiters.answers.drain(..) {
            answer(reply, result, effects);
        }
        match self.waiters.is_empty() {
            true => *self.machine.touched() = Default::default(),
            false => self.machine.touched().is_on = true,
        }
    }
}

/// The number of elements of `key`, as far as memory tells.
fn elements(machine: &Machine, key: &Bytes) -> Option<u64> {
    match machine.shard().lookup(key) {
        Lookup::Row(row) if Kind::of(row.flags) == Kind::String => Some(0),
        Lookup::Row(row) => Head::read(&row.value).map(|head| head.first_count()),
        Lookup::Absent => Some(0),
        Lookup::Below => None,
    }
}
