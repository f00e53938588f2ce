//! The thresholds and periods of automatic placement, and the thresholds derived from them.

use std::time::Duration;

/// The thresholds at which shards split, merge and move automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// A shard with more bytes than this is split. 0 makes placement ignore sizes.
    pub split_bytes: u64,
    /// A shard with more key reads and writes per second than this is split. 0 makes placement
    /// ignore load.
    pub split_load: u64,
    /// A node is saturated while less than this percentage of its machine's CPU time is idle. While
    /// all nodes are saturated, no shard is split by load.
    pub idle_percent: u8,
    /// Load is measured over this time.
    pub period: Duration,
    /// Neighbouring shards are merged once they have been small and quiet for this long.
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
    /// True if size and load are both below a quarter of their split limits. The halves of a split
    /// have twice that, so they are not merged again.
    pub(super) fn is_small(&self, bytes: u64, load: u64) -> bool {
        let is_quiet = self.split_load == 0 || load.saturating_mul(4) < self.split_load;
        bytes.saturating_mul(4) < self.split_bytes && is_quiet
    }

    /// True if `load` is at least a twentieth of the split limit. For hysteresis, a shard that
    /// `was_busy` stays busy down to half of that.
    pub(super) fn is_busy(&self, load: u64, was_busy: bool) -> bool {
        let part = if was_busy { 40 } else { 20 };
        self.split_load > 0 && load.saturating_mul(part) >= self.split_load
    }
}
