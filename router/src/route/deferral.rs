//! The waiting of a request that its leader has deferred: a long call, or a write to a key that such a call holds.
//!
//! Each deferral shows that the leader is alive and at work, so it may restart the timeout.
//!
//! What is absent: sending the request again (`pending`).

use flotilla_shard::admission::ExpectedReply;
use flotilla_shard::calls::{COMMAND_TIME_MAX, REPLY_KEPT};
use std::time::{Duration, Instant};

/// A request may wait for one command of the greatest length, and then be one itself.
const RENEWED_MAX: Duration = COMMAND_TIME_MAX.saturating_mul(2);

/// The least and the greatest time between two attempts.
const INTERVALS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(500)];

/// The state of a request since its first deferral.
pub(super) struct Deferral {
    entered: Instant,
    timeout: Duration,
    reply: Option<ExpectedReply>,
    /// The next attempt must wait until the node has room for the reply.
    awaits_room: bool,
    /// Until then the leader keeps the finished reply. Later, or without one, the next attempt only runs the call.
    kept_until: Option<Instant>,
    /// The leader may be waiting for the next attempt, which therefore bypasses admission.
    pub(super) is_awaited: bool,
}

impl Deferral {
    pub(super) fn new(entered: Instant, deadline: Instant) -> Deferral {
        let timeout = deadline.saturating_duration_since(entered);
        Deferral {
            entered,
            timeout,
            reply: None,
            awaits_room: false,
            kept_until: None,
            is_awaited: false,
        }
    }

    /// The deadline after a deferral at `now`.
    pub(super) fn deadline(&self, now: Instant) -> Instant {
        now.min(self.entered + RENEWED_MAX) + self.timeout
    }

    /// The pause after an attempt that was `sent` at this time. It is zero if the attempt has waited at the leader.
    pub(super) fn pause(&self, sent: Instant, now: Instant) -> Duration {
        let interval = now.saturating_duration_since(self.entered) / 2;
        (sent + interval.clamp(INTERVALS[0], INTERVALS[1])).saturating_duration_since(now)
    }

    /// Notes that the call has a large reply, and when the leader has `announced` it, if it is finished.
    pub(super) fn expect_reply(&mut self, reply: ExpectedReply, announced: Option<Instant>) {
        (self.reply, self.awaits_room) = (Some(reply), true);
        self.kept_until = announced.map(|time| time + REPLY_KEPT);
    }

    /// Returns the room that was reserved for the last attempt.
    pub(super) fn release_room(&mut self) {
        self.reply = None;
    }

    /// The new deadline, if the wait for room has restarted the timeout.
    pub(super) fn renewed_deadline(&mut self, now: Instant) -> Option<Instant> {
        (self.awaits_room && self.reply.as_mut()?.renews_timeout()).then(|| self.deadline(now))
    }

    /// True while the next attempt must wait for room. Only an attempt that fetches a finished reply reserves it: one
    /// that waits for the leader's memory would block the fetch that frees that memory.
    pub(super) fn lacks_room(&mut self, now: Instant) -> bool {
        let Some(reply) = self.reply.as_mut().filter(|_| self.awaits_room) else { return false };
        let is_kept = self.kept_until.is_some_and(|until| now < until);
        let may_go = if is_kept { reply.reserve() } else { reply.may_run_again() };
        self.awaits_room = !may_go;
        self.awaits_room
    }
}
