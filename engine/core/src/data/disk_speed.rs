//! Judges the speed of a disk by how long the journal took for its last syncs.
//!
//! A disk may be too slow for its users long before single writes take so long that the node transfers its
//! leaderships: with a third of a second for each sync, a node cannot replace one that is stopped.
//!
//! Invariant: without writes the speed is unknown, and the disk does not count as slow.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// Number of readings in the sliding window: ten seconds.
const READINGS: usize = 20;

/// Minimum number of fsyncs in the window to call the disk slow. Fewer may have been delayed by
/// something else.
const SYNCS_MIN: u64 = 4;

/// Count and total duration of the journal's fsyncs since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct SyncTotals {
    pub(crate) count: u64,
    /// Total time of the fsyncs, including the writes before them.
    pub(crate) seconds: f64,
}

/// Decides from readings whether the disk is slow. Uses no clock and no thread.
#[derive(Debug)]
pub(crate) struct SpeedJudge {
    /// The mean fsync time at which the disk counts as slow.
    sync_max: Duration,
    readings: VecDeque<SyncTotals>,
    is_slow: bool,
}

impl SpeedJudge {
    /// Starts with a disk that counts as fast.
    pub(crate) fn new(sync_max: Duration) -> SpeedJudge {
        SpeedJudge { sync_max, readings: VecDeque::with_capacity(READINGS + 1), is_slow: false }
    }

    /// Processes a reading. True if the disk is slow.
    pub(crate) fn observe(&mut self, now: SyncTotals) -> bool {
        let first = *self.readings.front().unwrap_or(&now);
        self.readings.push_back(now);
        if self.readings.len() > READINGS {
            self.readings.pop_front();
        }
        let count = now.count - first.count;
        // Hysteresis: a slow disk must become clearly faster, so that the state does not flap.
        let limit = if self.is_slow { self.sync_max / 2 } else { self.sync_max };
        let mean = (now.seconds - first.seconds) / count.max(1) as f64;
        let is_known = count >= if self.is_slow { 1 } else { SYNCS_MIN };
        self.is_slow = is_known && mean >= limit.as_secs_f64();
        self.is_slow
    }
}

/// Whether the node's disk is slow. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskSpeed(Arc<AtomicBool>);

impl DiskSpeed {
    pub(crate) fn is_slow(&self) -> bool {
        self.0.load(Relaxed)
    }

    pub(crate) fn set_slow(&self, is_slow: bool) {
        self.0.store(is_slow, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds `times` readings to the judge, with `each` fsyncs of `millis` milliseconds per
    /// reading.
    fn observe(
        judge: &mut SpeedJudge,
        now: &mut SyncTotals,
        each: u64,
        millis: u64,
        times: u32,
    ) -> bool {
        (0..times).fold(false, |_, _| {
            now.count += each;
            now.seconds += (each * millis) as f64 / 1000.0;
            judge.observe(*now)
        })
    }

    #[test]
    fn three_writes_a_second_are_slow_until_they_are_clearly_faster() {
        let (mut judge, mut now) =
            (SpeedJudge::new(Duration::from_millis(250)), SyncTotals::default());
        assert!(!observe(&mut judge, &mut now, 100, 5, 50), "a sound disk");
        assert!(observe(&mut judge, &mut now, 2, 333, 20));
        assert!(observe(&mut judge, &mut now, 3, 150, 20), "not clearly faster");
        assert!(!observe(&mut judge, &mut now, 10, 50, 20));
    }

    #[test]
    fn few_syncs_say_nothing() {
        let (mut judge, mut now) =
            (SpeedJudge::new(Duration::from_millis(250)), SyncTotals::default());
        assert!(!observe(&mut judge, &mut now, 1, 900, 3), "one sync may wait for anything");
        assert!(observe(&mut judge, &mut now, 1, 900, 3));
        assert!(!observe(&mut judge, &mut now, 0, 0, 20), "there are no more writes");
    }
}
