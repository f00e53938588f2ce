//! Holds: while a long call runs, the writers of its keys wait, so that it does not conflict with them forever.
//!
//! Invariants:
//!
//! * A hold exists only in the leader's memory, and safety does not depend on it: the guards of the entry still decide.
//! * A call takes all its keys at once, and then waits for no other call or transaction. So there is no deadlock.
//! * Reads, range deletions, handovers and the ends of locks pass.
//! * Few writers wait here for long. The others wait at their own nodes, and leave the admission budget to other keys.
//!
//! What is absent: which keys a call holds, and when (`long`).

use super::long::is_return_due;
use crate::calls::DEFERRED;
use crate::command::{Claim, TransactionOutcome, Write, WriteOutcome};
use crate::replica::Replica;
use crate::replica::effects::{Effects, Now, refuse};
use crate::request::{Operation, Request};
use bytes::Bytes;
use flotilla_raft::Time;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Any writer may wait here for this long, which is enough for most holds.
const BRIEF_WAIT: Duration = Duration::from_millis(20);

/// The admitted bytes of the writers that wait here for longer.
const WAITING_BYTES_MAX: u64 = 16 << 10;

/// After a hold that writers have waited for, the next one waits for at most this long until they are proposed.
const WRITERS_FIRST_MAX: Duration = Duration::from_millis(50);

/// The held keys of a shard, and the writers that wait for them.
#[derive(Default)]
pub(in crate::replica) struct Holds {
    pub(super) keys: Arc<BTreeSet<Bytes>>,
    pub(super) waiting: Vec<Request>,
    /// True if a hold has ended since the last batch of short calls began.
    pub(super) has_ended: bool,
    writers_first_until: Option<Time>,
}

impl Holds {
    /// True if a long call holds `key`.
    pub(in crate::replica) fn has(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    /// True if `write` has to wait.
    pub(in crate::replica) fn blocks(&self, write: &Write) -> bool {
        if self.keys.is_empty() || matches!(write, Write::Handover(_)) {
            return false;
        }
        let is_held = |claim: Claim<'_>| match claim {
            Claim::Key(key) => self.has(key),
            Claim::Range(range) => {
                write.as_lock().is_some() && self.keys.iter().any(|key| range.contains(key))
            }
        };
        write.find_claim(|claim| is_held(claim).then_some(())).is_some()
    }

    /// Lets a write or a call wait until a hold ends.
    pub(in crate::replica) fn wait(&mut self, request: Request) {
        self.waiting.push(request);
    }

    pub(super) fn insert(&mut self, keys: &BTreeSet<Bytes>) {
        Arc::make_mut(&mut self.keys).extend(keys.iter().cloned());
    }

    /// Returns the writers that have waited for long enough to their routers.
    pub(super) fn return_writers(&mut self, now: &Now, effects: &mut Effects) {
        let mut bytes = 0;
        let is_due = |request: &mut Request| {
            bytes += request.permit.bytes();
            is_return_due(now, request)
                || bytes > WAITING_BYTES_MAX && now.instant >= request.sent + BRIEF_WAIT
        };
        for request in self.waiting.extract_if(.., is_due) {
            // A transaction must release its keys in other shards before it tries again.
            if matches!(&request.operation, Operation::Write(write) if write.as_lock().is_some()) {
                let conflict = WriteOutcome::Transaction(TransactionOutcome::Conflict);
                super::answer_call(request, conflict, effects);
            } else {
                refuse(request.reply, request.permit, DEFERRED, effects);
            }
        }
    }
}

impl Replica {
    /// True while a long call holds keys of this shard.
    pub fn has_held_keys(&self) -> bool {
        !self.calls.holds.keys.is_empty()
    }

    /// Ends the hold on `keys`, and requeues all waiting writers ahead of later ones.
    pub(super) fn release_keys(&mut self, now: &Now, keys: &BTreeSet<Bytes>) {
        if keys.is_empty() {
            return;
        }
        let holds = &mut self.calls.holds;
        Arc::make_mut(&mut holds.keys).retain(|key| !keys.contains(key));
        holds.has_ended = true;
        self.needs_turn = true;
        for request in std::mem::take(&mut holds.waiting).into_iter().rev() {
            holds.writers_first_until = Some(now.time + WRITERS_FIRST_MAX);
            match request.operation {
                Operation::Write(Write::Call(_)) => self.calls.waiting.push_front(request),
                _ => self.queued_writes.push_front(request),
            }
        }
    }

    /// False while the writers that have waited for the last hold have their turn.
    pub(super) fn may_begin_hold(&mut self, now: &Now) -> bool {
        let calls = &mut self.calls;
        // Waiting calls cannot start before the last holder's entry is applied.
        let term = self.raft.term();
        if calls.proposed.iter().any(|((_, of), it)| *of == term && it.contended.is_some())
            && let Some(until) = &mut calls.holds.writers_first_until
        {
            *until = now.time + WRITERS_FIRST_MAX;
        }
        let are_proposed =
            self.queued_writes.is_empty() && calls.waiting.is_empty() && calls.running.is_none();
        calls.holds.writers_first_until.take_if(|until| are_proposed || now.time >= *until);
        calls.holds.writers_first_until.is_none()
    }
}
