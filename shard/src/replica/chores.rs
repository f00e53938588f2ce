//! When a leader does the [chores](crate::collection::Collection::do_chore) of its collections.
//!
//! The sweep reports the keys. They take turns, one step at a time. A step is a call like a client's, so it obeys the same
//! rules about locks, handovers, backups and a full disk, and shares a batch with the writers of its key.
//!
//! Invariant: a key may be forgotten at any time, since the sweep finds it again.

use super::Replica;
use super::effects::{Effects, Now};
use crate::admission::Budget;
use crate::calls::chore;
use crate::command::{Origin, Write, WriteOutcome};
use crate::request::{Answer, Consistency, Operation, OwnResult, Refusal, Request};
use bytes::Bytes;
use flotilla_raft::Time;
use std::collections::VecDeque;
use std::time::Duration;

/// The most keys that take turns.
const KEYS_MAX: usize = 256;

/// The pause between steps, which leaves most of the time to clients.
const PAUSE: Duration = Duration::from_millis(10);

/// The pause when the steps of all keys were refused, for example because the disk is full.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The longest time for which a step waits, for example for a lock.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The chores that a leader knows of.
#[derive(Default)]
pub(super) struct Chores {
    keys: VecDeque<Bytes>,
    /// The key whose step is under way, and its result.
    step: Option<(Bytes, OwnResult)>,
    /// The steps that were refused since the last success.
    refusals: usize,
    /// When to look at the step again, or to begin the next.
    pub(super) resume_at: Option<Time>,
}

impl Replica {
    /// Notes that the collection at `key` may have chores.
    pub(super) fn note_chores(&mut self, key: Bytes) {
        let keys = &mut self.chores.keys;
        if keys.len() < KEYS_MAX && !keys.contains(&key) {
            keys.push_back(Bytes::copy_from_slice(&key));
            self.needs_turn = true;
        }
    }

    /// Takes the result of the last step, and queues the next one when it is due.
    pub(super) fn do_chores(&mut self, now: &Now, effects: &mut Effects) {
        if let Some((key, mut step)) = self.chores.step.take() {
            match step.take() {
                None => self.await_chore(now, key, step),
                Some(result) => self.chore_ended(now, key, result),
            }
        }
        if self.chores.resume_at.is_some_and(|at| now.time < at) {
            return;
        }
        let Some(key) = self.chores.keys.pop_front() else { return };
        let (reply, step) = OwnResult::new();
        self.request(
            now,
            Request {
                group: self.group,
                epoch: self.descriptor().epoch,
                operation: Operation::Write(Write::Call(Box::new(chore::call(key.clone())))),
                consistency: Consistency::Linearizable,
                origin: Origin::default(),
                deadline: now.instant + TIMEOUT,
                entered: now.instant,
                sent: now.instant,
                // One small step at a time needs no admission.
                permit: Budget::new(0).carry_on(None, 0),
                reply,
            },
            effects,
        );
        self.await_chore(now, key, step);
    }

    fn await_chore(&mut self, now: &Now, key: Bytes, step: OwnResult) {
        self.chores.step = Some((key, step));
        // A refusal causes no turn by itself.
        self.chores.resume_at = Some(now.time + RETRY_PAUSE);
    }

    fn chore_ended(&mut self, now: &Now, key: Bytes, result: Result<Answer, Refusal>) {
        self.chores.refusals += 1;
        let goes_on = match result {
            Ok(Answer::Written(WriteOutcome::Called { reply })) => {
                self.chores.refusals = 0;
                reply == chore::MORE
            }
            Err(Refusal::Storage(error) | Refusal::Corrupt(error)) => {
                tracing::warn!(group = self.group.0, %error, "cannot free the space of elements that were removed from a collection");
                false
            }
            _ => self.leads() && self.descriptor().range.contains(&key),
        };
        let pause = if self.chores.refusals > self.chores.keys.len() { RETRY_PAUSE } else { PAUSE };
        self.chores.resume_at = Some(now.time + pause);
        if goes_on && !self.chores.keys.contains(&key) {
            self.chores.keys.push_back(key);
        }
    }
}
