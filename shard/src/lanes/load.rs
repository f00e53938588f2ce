//! The memory and the logs that the replicas of a lane hold, and the size to which logs are compacted when they are too
//! large together: the largest first.
//!
//! Logs are counted in size classes of powers of two, so that reporting a thousand groups costs no more than one. Logs
//! below the limit are kept whole: a shard with few writes does not lose the log that its disconnected follower needs
//! because other shards are busy.
//!
//! What is absent: compacting (`replica::compaction`), and the limit for the total (`shared`).

/// The resources that one replica holds: see [`LaneLoad`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaLoad {
    pub(crate) pressure_bytes: u64,
    pub(crate) memtable_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) log_records: u64,
    pub(crate) log_cache_bytes: u64,
    pub(crate) is_stalled: bool,
}

/// The resources that all groups of a lane hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LaneLoad {
    /// The checkpoint pressure: see
    /// [`Replica::checkpoint_pressure_bytes`](crate::Replica::checkpoint_pressure_bytes).
    pub(crate) pressure_bytes: u64,
    /// Bytes of rows in memtables.
    pub(crate) memtable_bytes: u64,
    /// Sizes of the logs in the journal, in bytes.
    pub(crate) logs: LogSizes,
    /// Sizes of the same logs, in records.
    pub(crate) log_records: LogSizes,
    /// Bytes of log entries cached in memory.
    pub(crate) log_cache_bytes: u64,
    /// Number of groups whose writes wait for the store.
    pub(crate) stalled: u64,
}

impl LaneLoad {
    /// Counts one more replica.
    pub(crate) fn include(&mut self, held: &ReplicaLoad) {
        self.pressure_bytes += held.pressure_bytes;
        self.memtable_bytes += held.memtable_bytes;
        self.logs.count(held.log_bytes);
        self.log_records.count(held.log_records);
        self.log_cache_bytes += held.log_cache_bytes;
        self.stalled += u64::from(held.is_stalled);
    }

    /// Undoes [`LaneLoad::include`].
    pub(crate) fn exclude(&mut self, held: &ReplicaLoad) {
        self.pressure_bytes -= held.pressure_bytes;
        self.memtable_bytes -= held.memtable_bytes;
        self.logs.discount(held.log_bytes);
        self.log_records.discount(held.log_records);
        self.log_cache_bytes -= held.log_cache_bytes;
        self.stalled -= u64::from(held.is_stalled);
    }
}

impl std::ops::Add for LaneLoad {
    type Output = LaneLoad;

    fn add(self, other: LaneLoad) -> LaneLoad {
        LaneLoad {
            pressure_bytes: self.pressure_bytes + other.pressure_bytes,
            memtable_bytes: self.memtable_bytes + other.memtable_bytes,
            logs: self.logs + other.logs,
            log_records: self.log_records + other.log_records,
            log_cache_bytes: self.log_cache_bytes + other.log_cache_bytes,
            stalled: self.stalled + other.stalled,
        }
    }
}

/// Sizes below this share the first class.
const FIRST_CLASS_SIZE: u64 = 1 << 10;
/// Number of size classes for logs. The last begins at 2^40.
const CLASSES: usize = 32;

/// Sizes of logs, by class. All have the same unit: bytes or records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSizes {
    counts: [u64; CLASSES],
    totals: [u64; CLASSES],
}

fn class_of(size: u64) -> usize {
    let class = (size / FIRST_CLASS_SIZE).checked_ilog2().map_or(0, |power| power + 1);
    (class as usize).min(CLASSES - 1)
}

impl LogSizes {
    /// Adds one log.
    pub(crate) fn count(&mut self, size: u64) {
        self.counts[class_of(size)] += 1;
        self.totals[class_of(size)] += size;
    }

    /// Removes one log that was added with this size.
    pub(crate) fn discount(&mut self, size: u64) {
        self.counts[class_of(size)] -= 1;
        self.totals[class_of(size)] -= size;
    }

    /// The total size of all logs.
    pub(crate) fn total(&self) -> u64 {
        self.totals.iter().sum()
    }

    /// The number of logs.
    pub(crate) fn groups(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The limit for each log so that all together hold no more than `total_max`. Logs of one class
    /// are treated alike: the limit is never too high, and too low by at most what the
    /// smallest logs of its class leave unused.
    pub(crate) fn limit(&self, total_max: u64) -> u64 {
        if self.total() <= total_max {
            return u64::MAX;
        }
        let (mut groups, mut below) = (self.groups(), 0);
        for class in 0..CLASSES {
            if groups == 0 {
                break;
            }
            // Each log of this class and above is compacted to this size.
            let line = total_max.saturating_sub(below) / groups;
            let end = FIRST_CLASS_SIZE << class;
            if line < end {
                return line;
            }
            groups -= self.counts[class];
            below += self.totals[class];
        }
        u64::MAX
    }
}

impl std::ops::Add for LogSizes {
    type Output = LogSizes;

    fn add(mut self, other: LogSizes) -> LogSizes {
        for class in 0..CLASSES {
            self.counts[class] += other.counts[class];
            self.totals[class] += other.totals[class];
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sizes(logs: &[u64]) -> LogSizes {
        logs.iter().fold(LogSizes::default(), |mut sizes, bytes| {
            sizes.count(*bytes);
            sizes
        })
    }

    fn cut(logs: &[u64], line: u64) -> u64 {
        logs.iter().map(|bytes| line.min(*bytes)).sum()
    }

    #[test]
    fn the_largest_logs_are_limited_and_small_ones_are_kept() {
        let mut logs = vec![100 << 10; 50];
        logs.push(1 << 30);
        let line = sizes(&logs).limit(64 << 20);
        assert!(line > 50 << 20, "{line}");
        assert!(cut(&logs, line) <= 64 << 20);
        assert_eq!(sizes(&logs).limit(2 << 30), u64::MAX, "all fit");
        assert_eq!(sizes(&[]).limit(0), u64::MAX);
        assert_eq!(sizes(&[1, 1 << 40]).limit(0), 0);
    }

    #[test]
    fn idle_shards_leave_a_small_budget_to_the_busy_one() {
        let mut logs = vec![100; 1_000];
        logs.push(50 << 20);
        assert!(sizes(&logs).limit(40 << 20) > 39 << 20);
    }

    proptest! {
        #[test]
        fn logs_at_the_limit_fit_the_budget(
            logs in proptest::collection::vec(0u64..1 << 36, 0..100),
            bytes_max in 0u64..1 << 40,
        ) {
            let line = sizes(&logs).limit(bytes_max);
            prop_assert!(cut(&logs, line) <= bytes_max);
            prop_assert_eq!(sizes(&logs).total(), logs.iter().sum::<u64>());
        }
    }
}
