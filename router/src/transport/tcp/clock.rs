//! Estimates the difference between a peer's wall clock and this node's.
//!
//! The peer echoes the token of a keepalive together with its wall clock time. The error of such a
//! sample is at most half the round trip, so the sample with the shortest round trip is used.
//! Samples that contradict the latest by more than their errors are ignored, because a clock was
//! stepped since. Nodes on one machine share its clock, so their offset stays zero when it is
//! stepped.
//!
//! What is absent: the consequences. The engine decides whether a node may lead.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Number of samples that are kept.
const SAMPLES_MAX: usize = 8;

/// Samples with a longer round trip are too inaccurate.
const ROUND_TRIP_US_MAX: u64 = 1_000_000;

/// Upper bound for the gradual correction of a clock while a sample is kept.
const SLEWED_US_MAX: u64 = 10_000;

/// Clock samples of one connection.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    /// The round trip, and the peer's wall clock minus this node's monotonic clock, both in microseconds;
    /// oldest first. With the monotonic clock, a change of this node's wall clock takes effect at once.
    recent: VecDeque<(u64, i128)>,
}

impl Samples {
    /// Adds a sample: the peer's wall clock showed `their_wall_us` in response to a keepalive that was sent
    /// at `sent_us`. `sent_us` and `now_us` are times of the same monotonic clock.
    ///
    /// Returns the best estimate of the peer's wall clock minus this node's, in microseconds; `None`
    /// without a usable sample.
    pub(crate) fn add(
        &mut self,
        sent_us: u64,
        now_us: u64,
        their_wall_us: u64,
        my_wall_us: u64,
    ) -> Option<i64> {
        // A token that was never sent looks like a time in the future.
        let round_trip_us = now_us.checked_sub(sent_us);
        if let Some(round_trip_us) = round_trip_us.filter(|us| *us <= ROUND_TRIP_US_MAX) {
            let then_us = now_us - round_trip_us / 2;
            let offset_us = i128::from(their_wall_us) - i128::from(then_us);
            if self.recent.len() == SAMPLES_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((round_trip_us, offset_us));
        }
        let (latest_trip_us, latest_us) = *self.recent.back()?;
        let still_holds = |(trip_us, offset_us): &&(u64, i128)| {
            let wrong_by_us = (trip_us + latest_trip_us) / 2 + SLEWED_US_MAX;
            (offset_us - latest_us).unsigned_abs() <= wrong_by_us.into()
        };
        let (_, offset_us) = self.recent.iter().filter(still_holds).min_by_key(|(us, _)| *us)?;
        let offset_us = offset_us + i128::from(now_us) - i128::from(my_wall_us);
        Some(offset_us.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }
}

/// Microseconds of a monotonic clock since an arbitrary time of this process; never 0.
pub(crate) fn monotonic_us() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_micros()).unwrap_or(u64::MAX).saturating_add(1)
}

/// The wall clock in microseconds since the Unix epoch.
pub(crate) fn wall_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_round_trip_is_taken_off() {
        let mut samples = Samples::default();
        // Sent at 100, back at 300: the peer's clock was at 1,000,500 when ours was at 1,000,000.
        assert_eq!(samples.add(100, 300, 1_000_500, 1_000_100), Some(500));
    }

    #[test]
    fn the_quickest_sample_counts_until_it_is_old() {
        let mut samples = Samples::default();
        assert_eq!(samples.add(0, 10, 5005, 5010), Some(0));
        for _ in 1..SAMPLES_MAX {
            assert_eq!(samples.add(0, 1000, 7000, 6000), Some(0), "a slower sample replaced it");
        }
        assert_eq!(samples.add(0, 1000, 7000, 6000), Some(1500));
    }

    #[test]
    fn a_clock_that_is_set_here_shows_at_once() {
        let mut samples = Samples::default();
        assert_eq!(samples.add(0, 10, 5005, 5010), Some(0));
        assert_eq!(samples.add(1000, 2000, 6500, 1_007_000), Some(-1_000_000));
    }

    /// Nodes on one machine must not measure large clock offsets when the machine's clock is set,
    /// or when it wakes from sleep.
    #[test]
    fn clocks_that_are_set_together_do_not_differ() {
        const HOUR_US: u64 = 3_600_000_000;
        let mut samples = Samples::default();
        assert_eq!(samples.add(0, 10, 5005, 5010), Some(0));
        assert_eq!(samples.add(2000, 2100, HOUR_US + 50, HOUR_US + 100), Some(0));
        assert_eq!(samples.add(3000, 3010, HOUR_US + 1005, 1010), Some(HOUR_US as i64), "set back");
    }

    #[test]
    fn slow_and_unsolicited_samples_do_not_count() {
        let mut samples = Samples::default();
        assert_eq!(samples.add(0, ROUND_TRIP_US_MAX + 1, 1, 1), None);
        assert_eq!(samples.add(50, 10, 1, 1), None);
    }

    #[test]
    fn wild_clocks_do_not_overflow() {
        let mut samples = Samples::default();
        assert_eq!(samples.add(0, 0, u64::MAX, 0), Some(i64::MAX));
    }
}
