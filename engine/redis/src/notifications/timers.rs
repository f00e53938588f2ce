//! Expiry timers of keys, within a memory limit. The timers that are due last are dropped, and left
//! to a later scan.
//!
//! Invariant: each key that expires before the [horizon](Timers::horizon) has a timer, once the changes are read.

use bytes::Bytes;
use flotilla_shard::KeyRange;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The memory of a timer besides its key.
const OVERHEAD_BYTES: usize = 192;

/// The expiry timers of keys, within a memory limit.
#[derive(Debug)]
pub struct Timers {
    by_key: BTreeMap<Bytes, Instant>,
    by_time: BTreeSet<(Instant, Bytes)>,
    bytes: usize,
    bytes_max: usize,
    /// The earliest timer that was dropped since the last scan began.
    dropped_from: Option<Instant>,
    /// During a scan: the time from which keys that it has not reached may expire without a timer.
    unscanned_from: Option<Instant>,
}

impl Timers {
    /// Creates an empty set whose horizon is `now`, so that a scan is due.
    pub fn new(now: Instant, bytes_max: usize) -> Timers {
        let (by_key, by_time) = Default::default();
        let (dropped_from, unscanned_from) = (Some(now), None);
        Timers { by_key, by_time, bytes: 0, bytes_max, dropped_from, unscanned_from }
    }

    /// Replaces the timer of a stored key; `None`: it does not expire.
    pub fn set(&mut self, key: &[u8], due: Option<Instant>) {
        let known = self.remove(key);
        let Some(due) = due else { return };
        // Copy the key, so that it does not keep a shard's whole response in memory.
        let key = known.unwrap_or_else(|| Bytes::copy_from_slice(key));
        self.bytes += key.len() + OVERHEAD_BYTES;
        self.by_key.insert(key.clone(), due);
        self.by_time.insert((due, key));
        while self.bytes > self.bytes_max
            && let Some((due, key)) = self.by_time.last().cloned()
        {
            self.remove(&key);
            self.dropped_from = Some(self.dropped_from.map_or(due, |from| from.min(due)));
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<Bytes> {
        let (key, due) = self.by_key.remove_entry(key)?;
        self.bytes -= key.len() + OVERHEAD_BYTES;
        self.by_time.take(&(due, key)).map(|(_, key)| key)
    }

    /// Removes the timers of all keys in `range`.
    pub fn clear(&mut self, range: &KeyRange) {
        let keys = self.by_key.range(range.start.clone()..).map(|(key, _)| key);
        for key in keys.take_while(|key| range.contains(key)).cloned().collect::<Vec<_>>() {
            self.remove(&key);
        }
    }

    /// When the first timer is due.
    pub fn next_due(&self) -> Option<Instant> {
        self.by_time.first().map(|(due, _)| *due)
    }

    /// Removes the first timers that are due, and returns their keys.
    pub fn take_due(&mut self, now: Instant, count_max: usize) -> Vec<Bytes> {
        let due = self.by_time.iter().take_while(|(due, _)| *due <= now).take(count_max);
        let keys: Vec<Bytes> = due.map(|(_, key)| key.clone()).collect();
        keys.iter().filter_map(|key| self.remove(key)).collect()
    }

    /// The time from which keys without a timer may expire; `None` if every expiring key has a
    /// timer.
    pub fn horizon(&self) -> Option<Instant> {
        self.dropped_from.into_iter().chain(self.unscanned_from).min()
    }

    /// Records the start of a scan that sets the timers of all keys.
    pub fn begin_scan(&mut self) {
        self.unscanned_from = self.horizon();
        self.dropped_from = None;
    }

    /// Records that the scan has set the timers of all keys.
    pub fn end_scan(&mut self) {
        self.unscanned_from = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_latest_timers_make_room_and_bring_the_horizon_closer() {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let mut timers = Timers::new(now, 2 * (1 + OVERHEAD_BYTES));
        timers.begin_scan();
        for (key, seconds) in [("a", 9), ("b", 1), ("a", 3), ("c", 2), ("d", 4)] {
            timers.set(key.as_bytes(), Some(at(seconds)));
        }
        assert_eq!(timers.horizon(), Some(now));
        timers.end_scan();
        assert_eq!(timers.horizon(), Some(at(3)));
        assert_eq!(timers.take_due(at(1), 9), ["b"]);

        timers.begin_scan();
        timers.set(b"a", Some(at(3)));
        assert_eq!(timers.horizon(), Some(at(3)));
        timers.end_scan();
        assert_eq!(timers.horizon(), None);
        timers.clear(&KeyRange::prefix("c"));
        assert_eq!(timers.take_due(at(9), 9), ["a"]);
        assert_eq!(timers.bytes, 0);
    }
}
