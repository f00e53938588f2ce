//! Decides when the next attempt of a request is made.
//!
//! A request needs no timer of its own: lanes reply at the deadline, and a periodic sweep ends overdue
//! forwarded requests. Only the rare pause before a retry sets a timer, on the shards' runtime, so that the
//! caller needs none. Pauses double up to a limit, with jitter, so that requests that were lost together do
//! not return together.

use super::{Pending, State};
use crate::error::RouteError;
use crate::metrics::Cause;
use crate::route::attempt::{self, RequestParams};
use crate::route::deferral::Deferral;
use flotilla_shard::admission::ExpectedReply;
use flotilla_shard::calls::deferral_time;
use std::time::Duration;

/// Maximum number of immediate retries after a leader hint or a new descriptor. Then the request
/// backs off, since nodes may be redirecting it in a circle.
const IMMEDIATE_RETRIES_MAX: u32 = 3;

/// A deferred request of up to this size pauses without a permit. Otherwise thousands of writers of one held key would
/// keep those of other keys from being admitted.
const DEFERRED_FREE_BYTES: u64 = 4 << 10;

impl Pending {
    /// Retries at once, or after a pause if there were too many retries in a row.
    pub(super) fn follow(&mut self, cause: Cause) {
        let now = self.core.environment.now();
        if self.tries.follows >= IMMEDIATE_RETRIES_MAX || now >= self.terms.deadline {
            return self.pause(cause);
        }
        self.core.metrics.retried(cause);
        self.tries.cause = Some(cause);
        self.tries.follows += 1;
        self.state = State::Due;
    }

    /// Retries after a pause, if the deadline allows.
    pub(super) fn pause(&mut self, cause: Cause) {
        if self.may_dissolve() {
            return self.fail(RouteError::Dissolved);
        }
        self.release_room();
        self.tries.cause = Some(cause);
        let left = self.terms.deadline.saturating_duration_since(self.core.environment.now());
        if left.is_zero() {
            return self.fail(self.out_of_time());
        }
        self.core.metrics.retried(cause);
        let pause = self.pause_length().min(left);
        self.tries.attempt += 1;
        self.tries.follows = 0;
        // A request in backoff occupies memory too. If none is free, the wait for admission
        // replaces the pause.
        if self.permit.is_none() && !self.admit(self.tries.group) {
            return;
        }
        self.state = State::Pausing(self.core.environment.after(pause));
    }

    /// Prepares the next attempt after the leader has deferred this one.
    pub(super) fn deferred(&mut self, is_for_reply: bool) {
        let RequestParams { entered, sent, deadline, .. } = self.terms;
        let now = self.core.environment.now();
        let deferral =
            self.deferral.get_or_insert_with(|| Box::new(Deferral::new(entered, deadline)));
        if self.is_patient {
            self.terms.deadline = deferral.deadline(now);
        }
        let mut pause = deferral.pause(sent, now);
        if is_for_reply {
            // A call that still waits for memory is deferred in the same way, but never this early.
            let announced = (now < deferral_time(sent, deadline)).then_some(now);
            let reply = ExpectedReply::in_turn(&self.core.budget, self.turn.clone());
            deferral.expect_reply(reply, announced);
            pause = Duration::ZERO;
        }
        deferral.is_awaited = pause.is_zero();
        self.core.metrics.retried(Cause::Busy);
        (self.tries.cause, self.state) = (Some(Cause::Busy), State::Due);
        if !pause.is_zero() {
            self.pause_deferred(pause);
        }
    }

    pub(super) fn pause_deferred(&mut self, pause: Duration) {
        if self.permit.is_none() && self.operation.payload_bytes() > DEFERRED_FREE_BYTES {
            self.permit = Some(attempt::readmit(&self.core, &self.operation, None));
        }
        let left = self.terms.deadline.saturating_duration_since(self.core.environment.now());
        self.state =
            State::Pausing(self.core.environment.after(self.core.jittered(pause).min(left)));
    }

    fn pause_length(&self) -> Duration {
        let options = &self.core.options;
        let doubled = options.backoff_min.saturating_mul(1 << self.tries.attempt.min(16));
        self.core.jittered(doubled.min(options.backoff_max))
    }

    /// The error if the deadline passes between attempts: nothing was proposed.
    pub(super) fn out_of_time(&self) -> RouteError {
        match self.tries.cause {
            Some(
                Cause::NotLeader
                | Cause::NoLeader
                | Cause::NoRoute
                | Cause::GroupNotFound
                | Cause::Refused
                | Cause::Suspect
                | Cause::Stopping,
            ) => RouteError::NoLeader { group: self.tries.group },
            Some(
                Cause::Epoch
                | Cause::OutOfRange
                | Cause::LostRead
                | Cause::LostWrite
                | Cause::Session
                | Cause::Unable
                | Cause::Locked
                | Cause::Rising
                | Cause::TimedOut,
            )
            | None => RouteError::Timeout { maybe_committed: false },
            Some(Cause::Busy) => self.core.busy(),
        }
    }
}
