//! Compares a shard's voters with other sets of nodes, and breaks ties between nodes.

use flotilla_shard::{GroupId, NodeId, ShardReport};

pub(super) fn voters(report: &ShardReport) -> impl Iterator<Item = NodeId> {
    report.members.voters.iter().map(|voter| voter.node)
}

/// The shard's voters with `to` in the place of `from`.
pub(super) fn replaced(report: &ShardReport, from: NodeId, to: NodeId) -> Vec<NodeId> {
    voters(report).filter(|node| *node != from).chain([to]).collect()
}

/// The nodes that get a voter if the shard moves to `nodes`.
pub(super) fn added(report: &ShardReport, nodes: &[NodeId]) -> impl Iterator<Item = NodeId> {
    nodes.iter().copied().filter(|node| !voters(report).any(|voter| voter == *node))
}

/// The nodes that lose their voter if the shard moves to `nodes`.
pub(super) fn dropped(report: &ShardReport, nodes: &[NodeId]) -> impl Iterator<Item = NodeId> {
    voters(report).filter(|node| !nodes.contains(node))
}

/// The greatest odd number up to `count`; 0 for 0.
pub(super) fn odd_up_to(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// A hash of a group and a node (the finalizer of splitmix64).
pub(super) fn mix(group: GroupId, node: NodeId) -> u64 {
    let mut hash = group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ node.0.rotate_left(32);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}
