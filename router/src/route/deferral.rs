//! The waiting of a request that its leader has deferred: a long call, or a write to a key that such a call holds.
//!
//! Each deferral shows that the leader is alive and at work, so it may restart the timeout.
//!
//! What is absent: sending the request again (`pending`).

use flotilla_shard::Budget;
use flotilla_shard::admission::ExpectedReply;
use flotilla_shard::calls::COMMAND_TIME_MAX;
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
    /// The leader may be waiting for the next attempt, which therefore bypasses admission.
    pub(super) is_awaited: bool,
}

impl Deferral {
    pub(super) fn new(entered: Instant, deadline: Instant) -> Deferral {
        let timeout = deadline.saturating_duration_since(entered);
        Deferral { entered, timeout, reply: None, awaits_room: false, is_awaited: false }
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

    /// Notes that the next attempt may bring a large reply.
    pub(super) fn expect_reply(&mut self, budget: &Budget) {
        self.reply.get_or_insert_with(|| ExpectedReply::new(budget, self.entered));
        self.awaits_room = true;
    }

    /// True while the next attempt must wait for room.
    pub(super) fn lacks_room(&mut self) -> bool {
        self.awaits_room &= self.reply.as_ref().is_some_and(|reply| !reply.has_room());
        self.awaits_room
    }
}
