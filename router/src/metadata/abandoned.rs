//! Abandoned shards: those that an interrupted split or merge has left without keys and without a quorum.
//!
//! Such a shard cannot change its members or end by itself. No key depends on it, so nothing may wait for it.

use flotilla_shard::{GroupId, KeyRange, META_GROUP, Members, NodeId, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// True if the nodes for which `counts` holds are a majority of the voters, and of the outgoing voters.
pub(crate) fn has_quorum(members: &Members, counts: impl Fn(NodeId) -> bool) -> bool {
    [&members.voters, &members.outgoing].into_iter().all(|voters| {
        voters.is_empty() || voters.iter().filter(|it| counts(it.node)).count() > voters.len() / 2
    })
}

/// The shards without keys that have no quorum among the nodes for which `counts` holds. Empty while some keys are in no
/// shard's range, because such a shard may have their rows.
pub(crate) fn abandoned_shards(
    shards: &BTreeMap<GroupId, ShardReport>,
    counts: impl Fn(NodeId) -> bool,
) -> BTreeSet<GroupId> {
    let all = || shards.values().filter(|it| it.descriptor.group != META_GROUP);
    let stuck =
        all().filter(|it| it.descriptor.range.is_empty() && !has_quorum(&it.members, &counts));
    let mut stuck: BTreeSet<GroupId> = stuck.map(|it| it.descriptor.group).collect();
    let ranges = all().map(|it| &it.descriptor.range).filter(|range| !range.is_empty());
    if !stuck.is_empty() && !KeyRange::gaps_between(ranges).is_empty() {
        stuck.clear();
    }
    stuck
}
