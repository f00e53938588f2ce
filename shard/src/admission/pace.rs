//! How much work may be in flight so that no request waits too long.
//!
//! A limit in bytes alone admits more than can be finished in time: a hundred megabytes of small
//! requests are seconds of work, and all of it would be late. So admission also measures how much
//! the node finishes, and admits no more than it can finish in a stated time at its recent pace
//! (Little's law: waiting time is work in flight divided by throughput).
//!
//! Invariants:
//!
//! * The limit never falls below a floor: a node that is cold, idle, or slow for a moment takes a
//!   burst of that size.
//! * While the node finishes its work sooner than in the stated time, the limit is above the work
//!   in flight, and grows with the pace: a limit that was too low corrects itself.
//!
//! What is absent: clocks (the caller passes the elapsed time) and counting (the parent module).

use std::collections::VecDeque;
use std::time::Duration;

/// Shortest window for measuring throughput. In a shorter one, a single batch would skew the
/// result.
pub(super) const WINDOW_MIN: Duration = Duration::from_millis(250);

/// Number of recent windows whose highest throughput sets the limit, so that a short pause, such as
/// a slow fsync, does not lower it.
const WINDOWS: usize = 4;

/// A group is stuck when it finished nothing in this many windows although it had work all the
/// time.
pub(super) const STUCK_WINDOWS: u8 = 4;

/// The time limit for work in flight, and the floor that is always admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The time in which all admitted work should be finished.
    pub time_max: Duration,
    /// Bytes that are always admitted.
    pub bytes_min: u64,
    /// Number of requests that are always admitted, however large: a few large ones are no queue.
    pub requests_min: u64,
}

impl Pace {
    /// For a node that admits at most `bytes_max` bytes: half a second, and a floor of a 32nd of the
    /// bytes or four requests. That keeps a disk busy until the pace is known.
    pub fn of_budget(bytes_max: u64) -> Pace {
        Pace { time_max: Duration::from_millis(500), bytes_min: bytes_max / 32, requests_min: 4 }
    }
}

/// Recent throughput, by window.
#[derive(Debug, Default)]
pub(super) struct Throughput {
    bytes_per_second: VecDeque<f64>,
}

impl Throughput {
    /// Records that `bytes` were finished within `elapsed` since the last call.
    pub(super) fn note(&mut self, elapsed: Duration, bytes: u64) {
        if self.bytes_per_second.len() == WINDOWS {
            self.bytes_per_second.pop_front();
        }
        self.bytes_per_second.push_back(bytes as f64 / elapsed.as_secs_f64());
    }

    /// The number of bytes that may be in flight.
    pub(super) fn limit_bytes(&self, pace: &Pace) -> u64 {
        let best = self.bytes_per_second.iter().copied().fold(0.0, f64::max);
        ((best * pace.time_max.as_secs_f64()) as u64).max(pace.bytes_min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACE: Pace =
        Pace { time_max: Duration::from_millis(500), bytes_min: 1000, requests_min: 4 };

    #[test]
    fn a_cold_node_takes_the_floor() {
        let mut throughput = Throughput::default();
        assert_eq!(throughput.limit_bytes(&PACE), 1000);
        throughput.note(WINDOW_MIN, 0);
        assert_eq!(throughput.limit_bytes(&PACE), 1000);
    }

    #[test]
    fn the_best_of_the_last_second_counts() {
        let mut throughput = Throughput::default();
        throughput.note(WINDOW_MIN, 10_000);
        assert_eq!(throughput.limit_bytes(&PACE), 20_000, "half a second at 40,000 per second");
        for _ in 1..WINDOWS {
            throughput.note(WINDOW_MIN, 0);
            assert_eq!(throughput.limit_bytes(&PACE), 20_000);
        }
        throughput.note(WINDOW_MIN, 2_500);
        assert_eq!(throughput.limit_bytes(&PACE), 5_000);
    }

    /// Models a fixed-rate server with unlimited demand: the limit converges from below, and work
    /// is finished within the target time.
    #[test]
    fn work_in_hand_settles_at_the_stated_time() {
        let mut throughput = Throughput::default();
        let served_per_window = 25_000;
        let mut in_hand = 0;
        for _ in 0..20 {
            in_hand += throughput.limit_bytes(&PACE).saturating_sub(in_hand);
            // Several rounds per window: what is finished makes room for more at once, so a queue
            // that never runs empty is served at full pace; round trips take 50 ms.
            let served = served_per_window.min(in_hand * 5);
            throughput.note(WINDOW_MIN, served);
        }
        assert_eq!(in_hand, 50_000, "half a second at 100,000 per second");
    }
}
