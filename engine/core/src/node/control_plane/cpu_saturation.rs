//! Whether the machine has idle CPU time. More shards use more threads, and make each request more
//! expensive.
//!
//! What is absent: a container's CPU quota.

use std::collections::VecDeque;

/// The latest readings of the machine's idle and total CPU time, in ticks.
#[derive(Default)]
pub(super) struct CpuSaturation(VecDeque<[u64; 2]>);

impl CpuSaturation {
    /// Takes a reading. True if the CPU was idle less than `idle_percent` of the time since the
    /// last call, or over the last `calls` calls. False if the system does not report it.
    pub(super) fn look(&mut self, idle_percent: u8, calls: usize) -> bool {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        times(&stat).is_some_and(|now| self.observe(now, idle_percent, calls))
    }

    fn observe(&mut self, now: [u64; 2], idle_percent: u8, calls: usize) -> bool {
        let is_short = |before: &[u64; 2]| {
            let [idle, all] = [0, 1].map(|at| now[at].saturating_sub(before[at]));
            idle * 100 < all * u64::from(idle_percent)
        };
        let is_saturated = self.0.front().into_iter().chain(self.0.back()).any(is_short);
        if self.0.len() >= calls {
            self.0.pop_front();
        }
        self.0.push_back(now);
        is_saturated
    }
}

/// Parses idle and total ticks from `/proc/stat`. The columns are user, nice, system, idle, iowait
/// and three more; later columns are already included in the first two.
fn times(stat: &str) -> Option<[u64; 2]> {
    let columns = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
    let ticks: Vec<u64> = columns.map(|it| it.parse().ok()).collect::<Option<_>>()?;
    Some([ticks.get(3..5)?.iter().sum(), ticks.iter().sum()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_saturated_at_once_and_for_a_while() {
        assert_eq!(times("cpu  10 0 5 70 10 1 2 2 9 9\ncpu0 1 2 3"), Some([80, 100]));
        assert_eq!((times(""), times("cpu  1 2")), (None, None));
        let mut saturation = CpuSaturation::default();
        let readings = [[0, 0], [90, 100], [95, 200], [95, 300], [145, 400], [195, 500]];
        let found = readings.map(|now| saturation.observe(now, 25, 3));
        assert_eq!(found, [false, false, true, true, true, false]);
        assert!(!saturation.observe([195, 600], 0, 3));
    }
}
