//! The clock of a shard's log: it timestamps commands, and keys expire by it.
//!
//! Wall clocks can be set, and differ between nodes. So a shard has its own clock, which advances
//! at the speed of its leader's monotonic clock. Followers synchronize with it through the leader's
//! messages, and the next leader continues it.
//!
//! Invariants:
//!
//! * While a replica runs, no change of a wall clock moves its log clock. An error left by wrong
//!   wall clocks shrinks by a small fraction of the elapsed time: see [`SLOWER`] and [`FASTER`].
//! * A replica that has not synchronized since its start takes the median of the nodes' wall clocks
//!   and adds the logged offset between the two: see [`LogClock::start`].
//!
//! What is absent: the meaning of a time for a row (`machine`, `replica::reads`), and comparing
//! wall clocks (the engine).

use crate::replica::effects::Now;
use crate::times::AHEAD_MAX_MS;
use flotilla_raft::Time;
use std::time::Duration;

/// A log clock that is ahead of the wall clocks' median is slowed by 1/`SLOWER`. Keys live longer
/// by the same fraction.
const SLOWER: u64 = 100;

/// A clock that is behind is sped up by only one part in this many, which is within normal clock
/// drift: a lock that expires early may be held twice.
const FASTER: u64 = 2_000;

/// A correction covers at most this much elapsed time: the median was compared now, not during the
/// whole interval.
const CORRECTED_MAX: Duration = Duration::from_secs(10);

const MILLISECOND: u64 = 1_000_000;

/// A replica's copy of the shard's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogClock {
    /// The last reading; `None`: not known since the start of the process.
    last: Option<ClockReading>,
}

#[derive(Clone, Copy, Debug)]
struct ClockReading {
    at: Time,
    /// The time to which the clock was last set, in milliseconds since the Unix epoch. A u64 of
    /// nanoseconds since the epoch would overflow in 2554, and wall clocks have shown later years.
    set_ms: u64,
    /// The time elapsed since the clock was set.
    nanos: u64,
}

impl LogClock {
    /// True once the clock is set, and can be read.
    pub(crate) fn is_set(&self) -> bool {
        self.last.is_some()
    }

    /// Synchronizes with the leader's clock, which showed `ms` at most `age_max` ago, if that is
    /// known. The leader's time wins: if the clocks of replicas differed, keys would expire early
    /// under the next leader. But a message that was delayed in flight must not set this clock
    /// back.
    pub(crate) fn sync(&mut self, now: &Now, ms: u64, age_max: Option<Duration>) {
        let shown_ms = self.read(now, ms);
        let age_max_ms = age_max.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let most_ms = age_max_ms.map_or(u64::MAX, |age_ms| ms.saturating_add(age_ms));
        match shown_ms {
            None => self.set(now.time, ms),
            Some(shown_ms) if shown_ms > most_ms => self.set(now.time, most_ms),
            Some(_) => {}
        }
    }

    fn set(&mut self, at: Time, ms: u64) {
        self.last = Some(ClockReading { at, set_ms: ms, nanos: 0 });
    }

    /// Starts the clock after a restart: at the median of the wall clocks plus the logged offset.
    /// The time that the shard was down has really passed.
    ///
    /// If the two median clocks differ, one is wrong: the one that is behind the log's last time,
    /// `floor_ms`, or else the later one, because keys that live too long do less harm than locks
    /// that expire too early.
    pub(crate) fn start(&mut self, at: Time, middle_ms: [u64; 2], ahead_ms: i64, floor_ms: u64) {
        let ahead_ms = if ahead_ms > AHEAD_MAX_MS { 0 } else { ahead_ms };
        let [earlier, later] = middle_ms.map(|wall_ms| wall_ms.saturating_add_signed(ahead_ms));
        self.set(at, if earlier >= floor_ms { earlier } else { later.max(floor_ms) });
    }

    /// The current time in milliseconds since the Unix epoch; never less than `floor_ms`. `None` if
    /// the clock is not set.
    pub(crate) fn read(&mut self, now: &Now, floor_ms: u64) -> Option<u64> {
        let last = self.last.as_mut()?;
        let nanos_before = last.nanos;
        let passed = now.time.0.saturating_sub(last.at.0);
        if passed > 0 {
            (last.at, last.nanos) = (now.time, last.nanos.saturating_add(passed));
            if let Some(median_ms) = now.median_ms() {
                let counted = passed.min(CORRECTED_MAX.as_nanos() as u64);
                let median = median_ms.saturating_sub(last.set_ms).saturating_mul(MILLISECOND);
                // The median is known in whole milliseconds.
                let right = last.nanos.clamp(median, median.saturating_add(MILLISECOND - 1));
                let fastest = last.nanos.saturating_add(counted / FASTER);
                last.nanos = right.clamp(last.nanos - counted / SLOWER, fastest);
            }
        }
        debug_assert!(last.nanos >= nanos_before, "no correction sets the clock back");
        let shown_ms = last.set_ms.saturating_add(last.nanos / MILLISECOND);
        if shown_ms < floor_ms {
            *last = ClockReading { at: last.at, set_ms: floor_ms, nanos: 0 };
        }
        Some(shown_ms.max(floor_ms))
    }

    /// The elapsed fraction of the current millisecond at the last reading, in nanoseconds.
    pub(crate) fn begun_nanos(&self) -> u64 {
        self.last.map_or(0, |last| last.nanos % MILLISECOND)
    }

    /// The elapsed fraction of the current millisecond, rounded up: 0 or 1.
    pub(crate) fn begun_ms(&self) -> u64 {
        u64::from(self.begun_nanos() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::effects::Conditions;
    use std::time::Instant;

    const HOUR_MS: u64 = 3_600_000;

    fn now(seconds: u64, wall_ms: u64) -> Now {
        let (time, instant) = (Time(seconds * 1_000_000_000), Instant::now());
        Now { time, instant, wall_ms, conditions: Conditions::default() }
    }

    /// Reads the clock once a second from `from` to `to`, while the wall clock is `ahead_ms` ahead.
    fn run(clock: &mut LogClock, from: u64, to: u64, ahead_ms: u64) -> u64 {
        let read = |at| clock.read(&now(at, HOUR_MS + at * 1000 + ahead_ms), 0);
        (from..=to).filter_map(read).last().expect("the clock is set")
    }

    #[test]
    fn a_wall_clock_that_is_set_does_not_move_it() {
        let mut clock = LogClock::default();
        assert_eq!(clock.read(&now(0, 1), 5), None);
        clock.start(Time(0), [HOUR_MS; 2], 0, 0);
        assert_eq!(run(&mut clock, 0, 10, 0), HOUR_MS + 10_000);
        let shown = run(&mut clock, 11, 110, HOUR_MS);
        assert_eq!(shown, HOUR_MS + 110_000 + 50, "100 s at 1 / 2,000 faster");
        assert_eq!(run(&mut clock, 111, 120, 0), HOUR_MS + 120_000, "and right again");
    }

    /// The wall clock is known in whole milliseconds.
    #[test]
    fn a_right_clock_does_not_lag_behind_the_parts_of_milliseconds() {
        let mut clock = LogClock::default();
        clock.start(Time(0), [HOUR_MS; 2], 0, 0);
        for micros in (0..2_000_000).step_by(300) {
            let now = Now { time: Time(micros * 1000), ..now(0, HOUR_MS + micros / 1000) };
            assert_eq!(clock.read(&now, 0), Some(HOUR_MS + micros / 1000));
            assert_eq!(clock.begun_nanos(), micros % 1000 * 1000);
        }
    }

    #[test]
    fn an_error_shrinks_slowly_where_keys_would_end_early() {
        let mut ahead = LogClock::default();
        ahead.start(Time(0), [HOUR_MS; 2], 5_000, 0);
        assert_eq!(run(&mut ahead, 0, 100, 0), HOUR_MS + 100_000 + 4_000);
        assert_eq!(run(&mut ahead, 101, 600, 0), HOUR_MS + 600_000);
        let mut behind = LogClock::default();
        behind.start(Time(0), [HOUR_MS; 2], -5_000, 0);
        assert_eq!(run(&mut behind, 0, 100, 0), HOUR_MS + 100_000 - 4_950);
    }

    /// A shard without requests for a day, during which the wall clock was right; now it is wrong.
    #[test]
    fn a_long_idle_time_allows_no_large_correction() {
        let mut clock = LogClock::default();
        clock.start(Time(0), [10 * HOUR_MS; 2], 0, 0);
        let day = 24 * 3600;
        let shown = clock.read(&now(day, HOUR_MS), 0).expect("the clock is set");
        assert_eq!(10 * HOUR_MS + day * 1000 - shown, 100);
    }

    /// Covers a computer whose wall clock started in the year 9999, and a log with timestamps from
    /// that year.
    #[test]
    fn it_goes_on_from_any_year() {
        const LATE_MS: u64 = 253_402_300_799_000;
        let mut clock = LogClock::default();
        clock.start(Time(0), [LATE_MS; 2], 0, 0);
        for seconds in 1..=3 {
            let now = now(seconds, LATE_MS + seconds * 1000);
            assert_eq!(clock.read(&now, 0), Some(LATE_MS + seconds * 1000));
        }
        let right = now(4, HOUR_MS);
        assert_eq!(clock.read(&right, LATE_MS), Some(LATE_MS + 3_990), "it is corrected slowly");
        clock.start(Time(0), [u64::MAX; 2], i64::MAX, 0);
        assert_eq!(clock.read(&now(1, u64::MAX), u64::MAX), Some(u64::MAX));
        clock.start(Time(0), [0; 2], i64::MIN, 0);
        assert_eq!(clock.read(&now(1, 0), LATE_MS), Some(LATE_MS));
        assert_eq!(clock.read(&now(2, 0), LATE_MS), Some(LATE_MS + 990));
    }

    #[test]
    fn it_follows_the_leader_s_clock_and_a_late_message_does_not_set_it_back() {
        let mut clock = LogClock::default();
        let later = now(5, HOUR_MS + 5_000);
        for (sent_ms, age_max, shown_ms) in [
            (1_000, None, 5_000),
            (1_000, Some(4_500), 5_000),
            (5_020, None, 5_020),
            (3_000, Some(100), 3_100),
        ] {
            clock.sync(&now(0, HOUR_MS), HOUR_MS, None);
            clock.sync(&later, HOUR_MS + sent_ms, age_max.map(Duration::from_millis));
            assert_eq!(clock.read(&later, 0), Some(HOUR_MS + shown_ms), "{sent_ms} {age_max:?}");
        }
    }

    #[test]
    fn the_log_shows_which_of_two_wall_clocks_is_wrong() {
        let started = |middle_ms, floor_ms| {
            let mut clock = LogClock::default();
            clock.start(Time(0), middle_ms, 0, floor_ms);
            clock.read(&now(0, 0), 0)
        };
        assert_eq!(started([5_000, 9_000], 4_000), Some(5_000));
        assert_eq!(started([5_000, 9_000], 8_000), Some(9_000), "one is behind the log");
        assert_eq!(started([5_000, 9_000], 9_500), Some(9_500), "both are");
    }

    #[test]
    fn it_is_never_behind_the_log() {
        let mut clock = LogClock::default();
        clock.start(Time(0), [HOUR_MS; 2], 0, 0);
        assert_eq!(clock.read(&now(1, HOUR_MS), 2 * HOUR_MS), Some(2 * HOUR_MS));
        assert!(clock.read(&now(2, HOUR_MS), 0).expect("the clock is set") > 2 * HOUR_MS + 900);
    }
}
