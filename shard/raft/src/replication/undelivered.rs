//! Counts the terms that a replica abandoned as leader because its entries did not arrive. Each one
//! doubles the delivery timeout, after which it abandons the next term.

use std::time::Duration;

use crate::types::Time;

/// The delivery timeout doubles with each abandoned term, at most this many times.
const DOUBLINGS_MAX: u32 = 5;

/// Abandoned terms count as consecutive if they are at most this many delivery timeouts apart.
const CONSECUTIVE_GAP_TIMEOUTS_MAX: u32 = 16;

/// Terms that this replica abandoned as leader because its entries did not arrive.
#[derive(Default)]
pub(crate) struct UndeliveredTerms {
    count: u32,
    last: Time,
}

impl UndeliveredTerms {
    /// The delivery timeout: how long followers may receive no entries before this leader steps
    /// down. It starts at `shortest` and doubles with each consecutive abandoned term.
    pub(crate) fn patience(&self, now: Time, shortest: Duration) -> Duration {
        patience(self.consecutive_count(now, shortest), shortest)
    }

    /// Records that another term is abandoned at `now`.
    pub(crate) fn add(&mut self, now: Time, shortest: Duration) {
        *self = Self { count: self.consecutive_count(now, shortest) + 1, last: now };
    }

    /// Number of consecutive abandoned terms as of `now`.
    fn consecutive_count(&self, now: Time, shortest: Duration) -> u32 {
        let is_recent =
            now.since(self.last) <= patience(self.count, shortest) * CONSECUTIVE_GAP_TIMEOUTS_MAX;
        if is_recent { self.count } else { 0 }
    }
}

/// The delivery timeout after `terms` consecutive abandoned terms.
fn patience(terms: u32, shortest: Duration) -> Duration {
    shortest * (1 << terms.min(DOUBLINGS_MAX))
}
