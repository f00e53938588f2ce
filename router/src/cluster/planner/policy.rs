//! The thresholds and periods of automatic placement, and those that follow from them.

use std::time::Duration;

/// When shards split, merge and move by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// A shard with more bytes is split. 0: sizes count for nothing.
    pub split_bytes: u64,
    /// A shard of which more keys are read or written each second is split. 0: load counts for nothing.
    pub split_load: u64,
    /// A node is saturated while less of its machine's processor time is idle. While all are, load splits nothing.
    pub idle_percent: u8,
    /// Load is measured over this time.
    pub period: Duration,
    /// Neighbours are merged that have been small and quiet for this long.
    pub merge_after: Duration,
    /// The replicas of a node that has been away for this long are replaced.
    pub replace_after: Duration,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            split_bytes: 256 << 20,
            split_load: 20_000,
            idle_percent: 25,
            period: Duration::from_secs(10),
            merge_after: Duration::from_secs(3600),
            replace_after: Duration::from_secs(600),
        }
    }
}

impl Policy {
    /// True below a quarter of both limits. The halves of a split have twice as much, so they are not merged again.
    pub(super) fn is_small(&self, bytes: u64, load: u64) -> bool {
        let is_quiet = self.split_load == 0 || load.saturating_mul(4) < self.split_load;
        bytes.saturating_mul(4) < self.split_bytes && is_quiet
    }

    /// True from a twentieth of the limit on. A shard that `was_busy` stays so down to half of that.
    pub(super) fn is_busy(&self, load: u64, was_busy: bool) -> bool {
        let part = if was_busy { 40 } else { 20 };
        self.split_load > 0 && load.saturating_mul(part) >= self.split_load
    }
}
