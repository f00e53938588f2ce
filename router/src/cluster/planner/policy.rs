//! The thresholds and periods of automatic placement, and the thresholds derived from them.

use crate::metadata::load_stats::LoadStats;
use crate::metadata::node_list::{META_GROUP, NodeList};
use flotilla_shard::{GroupId, ShardReport};
use std::collections::BTreeMap;
use std::time::Duration;

/// A growing size limit aims at this many shards for each lane, which is enough to spread them
/// evenly. More shards would only make the batches of writes smaller.
const SHARDS_PER_LANE: u64 = 2;

/// The size limit grows no further, because a split or a move copies the shard's rows.
pub(super) const GROWN_BYTES_MAX: u64 = 2 << 30;

/// The size limit on a lone node, where nothing moves and writes across shards only cost more. It is
/// no higher because a shard has one lane and one merge at a time, and is lost or sent whole.
const LONE_BYTES: u64 = 32 << 30;

/// The shards that split at another size than that of the [`Policy`].
pub(super) type SizeLimits = BTreeMap<GroupId, u64>;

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
    /// This policy with `split_bytes` raised towards two shards for each lane of the cluster, up to
    /// 2 GiB. A limit of 0 stays.
    ///
    /// Use it for planning only. Leaders measure with the original policy, so shards are merged only
    /// below a quarter of the original limit, and nodes that come and go undo no split.
    #[must_use]
    pub fn grown(
        self,
        nodes: &NodeList,
        shards: &BTreeMap<GroupId, ShardReport>,
        figures: &LoadStats,
    ) -> Policy {
        let members = nodes.nodes.iter().filter(|(_, listed)| !listed.state.has_left());
        let lanes = total(members.map(|(node, _)| Some(figures.nodes.get(node)?.lanes.into())));
        let with_keys = shards
            .iter()
            .filter(|(group, report)| **group != META_GROUP && !report.descriptor.range.is_empty());
        let bytes = total(with_keys.map(|(group, _)| Some(figures.shards.get(group)?.bytes)));
        match bytes.checked_div(lanes.saturating_mul(SHARDS_PER_LANE)) {
            Some(share) if self.split_bytes > 0 => {
                Policy { split_bytes: self.split_bytes.max(share.min(GROWN_BYTES_MAX)), ..self }
            }
            _ => self,
        }
    }

    /// This policy with the size limit of a cluster in which every node, or all but one, keeps both halves of a shard.
    /// A split by size spreads little there, and may part keys that are used together. A limit of 0 stays.
    #[doc(hidden)]
    #[must_use]
    pub fn unspread(self) -> Policy {
        match self.split_bytes {
            0 => self,
            bytes => Policy { split_bytes: bytes.max(GROWN_BYTES_MAX), ..self },
        }
    }

    /// This policy with the size limit of a lone node. A limit of 0 stays.
    #[doc(hidden)]
    #[must_use]
    pub fn alone(self) -> Policy {
        match self.split_bytes {
            0 => self,
            bytes => Policy { split_bytes: bytes.max(LONE_BYTES), ..self },
        }
    }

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

/// The sum of `values`, in which each unknown one counts as the mean of the others. So the limit
/// stays as it is when a planner starts while nodes are away.
fn total(values: impl Iterator<Item = Option<u64>>) -> u64 {
    let (mut sum, mut known, mut all) = (0_u64, 0, 0);
    for value in values {
        sum = sum.saturating_add(value.unwrap_or(0));
        known += u64::from(value.is_some());
        all += 1;
    }
    sum.saturating_add(sum.checked_div(known).unwrap_or(0).saturating_mul(all - known))
}
