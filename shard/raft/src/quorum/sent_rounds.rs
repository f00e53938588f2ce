//! Records when a leader sent its heartbeat rounds. Leases are measured from those times.

use std::{collections::VecDeque, time::Duration};

use crate::types::{Round, Time};

/// Send times recorded per election timeout. A lease is shorter than possible by at most this
/// fraction of a timeout.
const ROUNDS_PER_TIMEOUT: u32 = 64;

/// Send times of a sample of a leader's heartbeat rounds. For any other round, the time of the last
/// recorded round before it is a lower bound.
#[derive(Default)]
pub(crate) struct SentRounds {
    sent: VecDeque<(Round, Time)>,
}

impl SentRounds {
    /// Records that `round` is sent at `now` or later. Rounds older than `timeout` are dropped, as
    /// they support no lease.
    pub(crate) fn send(&mut self, round: Round, now: Time, timeout: Duration) {
        if self.sent.back().is_some_and(|(_, at)| now.since(*at) < timeout / ROUNDS_PER_TIMEOUT) {
            return;
        }
        while self.sent.front().is_some_and(|(_, at)| now.since(*at) > timeout) {
            self.sent.pop_front();
        }
        self.sent.push_back((round, now));
    }

    /// Lower bound of the time at which `round` was sent; `None` if it is too old.
    pub(crate) fn earliest(&self, round: Round) -> Option<Time> {
        let after = self.sent.partition_point(|(sent, _)| *sent <= round);
        after.checked_sub(1).map(|at| self.sent[at].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_rounds_are_remembered_and_the_others_count_as_older() {
        let timeout = Duration::from_nanos(64_000);
        let mut sent = SentRounds::default();
        assert_eq!(sent.earliest(Round(1)), None);
        for round in 1..=100_000 {
            sent.send(Round(round), Time(10 * round), timeout);
        }
        assert!(sent.sent.len() <= ROUNDS_PER_TIMEOUT as usize + 1);
        assert_eq!(sent.earliest(Round(1)), None, "too old to be of use");
        for round in 95_000..=100_000 {
            let at = sent.earliest(Round(round)).expect("a younger one");
            assert!(at <= Time(10 * round), "later than it was sent");
            assert!(Time(10 * round).since(at) < timeout / ROUNDS_PER_TIMEOUT);
        }
    }
}
