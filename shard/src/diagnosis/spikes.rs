//! The highest latency of each second, for commands and for the steps of writes, like Redis'
//! latency monitor.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

/// Spikes that are kept for each name, as in Redis.
const HISTORY_MAX: usize = 160;

/// The highest latency in one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spike {
    /// Seconds since the Unix epoch.
    pub second: u64,
    /// The latency in milliseconds.
    pub ms: u64,
}

/// The latency spikes recorded under one name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpikeHistory {
    /// The latest spikes, the oldest first; never empty.
    pub spikes: VecDeque<Spike>,
    /// The highest latency of all, including spikes that were evicted.
    pub max_ms: u64,
}

/// The latency spikes of a node. None are recorded until a threshold is set.
#[derive(Debug, Default)]
pub struct Spikes {
    /// The lowest latency that is recorded; 0 turns recording off.
    threshold_ms: AtomicU64,
    by_name: Mutex<BTreeMap<&'static str, SpikeHistory>>,
}

impl Spikes {
    /// The lowest latency that counts as a spike, in milliseconds; 0: none are recorded.
    pub fn threshold_ms(&self) -> u64 {
        self.threshold_ms.load(Relaxed)
    }

    /// Changes [`Spikes::threshold_ms`].
    pub fn set_threshold_ms(&self, threshold_ms: u64) {
        self.threshold_ms.store(threshold_ms, Relaxed);
    }

    /// True if the latency `took` reaches the threshold.
    pub fn is_spike(&self, took: Duration) -> bool {
        let threshold_ms = self.threshold_ms();
        threshold_ms > 0 && took.as_millis() >= u128::from(threshold_ms)
    }

    /// Records a latency that was just measured, if it reaches the threshold.
    pub fn note(&self, name: &'static str, took: Duration) {
        if self.is_spike(took) {
            let second = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs());
            let spike = Spike { second, ms: took.as_millis() as u64 };
            self.by_name.lock().entry(name).or_default().add(spike);
        }
    }

    /// All spikes by their names.
    pub fn all(&self) -> BTreeMap<&'static str, SpikeHistory> {
        self.by_name.lock().clone()
    }

    /// Forgets the names for which `is_meant` is true, and returns their number.
    pub fn reset(&self, is_meant: impl Fn(&str) -> bool) -> usize {
        let mut by_name = self.by_name.lock();
        let before = by_name.len();
        by_name.retain(|name, _| !is_meant(name));
        before - by_name.len()
    }
}

impl SpikeHistory {
    fn add(&mut self, spike: Spike) {
        self.max_ms = self.max_ms.max(spike.ms);
        match self.spikes.back_mut() {
            Some(last) if last.second == spike.second => last.ms = last.ms.max(spike.ms),
            _ => self.spikes.push_back(spike),
        }
        if self.spikes.len() > HISTORY_MAX {
            self.spikes.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_keeps_its_longest_time_and_the_longest_of_all_is_not_forgotten() {
        let mut history = SpikeHistory::default();
        [30, 900, 40].into_iter().for_each(|ms| history.add(Spike { second: 1, ms }));
        assert_eq!(history.spikes, [Spike { second: 1, ms: 900 }]);
        (2..500).for_each(|second| history.add(Spike { second, ms: 10 }));
        assert_eq!((history.spikes.len(), history.max_ms), (HISTORY_MAX, 900));
    }
}
