//! Ends the abandoned shards whose quorum was on nodes that have left the cluster. This loses nothing, so it needs no operator.
//!
//! Invariant: reports only nominate a shard, because they may be older than its first keys. The replicas of all remaining
//! nodes must confirm that it can never elect a leader, and that other shards serve all keys.

use super::{Fate, Plan, ShardPlan};
use crate::cluster::handover::group_ids;
use crate::metadata::abandoned::has_quorum;
use crate::router::Router;
use flotilla_shard::GroupId;
use std::collections::BTreeSet;
use std::time::Instant;

impl Router {
    /// Ends the shards without keys that have lost their quorum for good. Does nothing while a remaining node is away, so
    /// call it periodically.
    #[doc(hidden)]
    pub async fn end_abandoned_shards(&self, deadline: Instant) {
        let core = &self.core;
        let Some(list) = core.cluster.nodes() else { return };
        let lost: BTreeSet<_> =
            list.nodes.keys().copied().filter(|it| core.has_left(*it)).collect();
        if lost.is_empty() {
            return;
        }
        let mut nominated = core.cluster.abandoned_shards(|node| !lost.contains(&node));
        // A restart forgets the reports, but keeps the replicas.
        let keyless = core.lanes.descriptors().into_iter().filter(|it| it.range.is_empty());
        nominated.extend(keyless.map(|it| it.group).filter(|it| core.lanes.leader(*it).is_none()));
        nominated.retain(|group| !core.cluster.has_ended(*group));
        if nominated.is_empty() {
            return;
        }
        let Ok(remains) = self.look_at_remains(&lost, false, deadline).await else { return };
        for group in nominated.into_iter().filter(|group| remains.plan.can_spare(*group)) {
            if !core.holds_handovers() && group_ids::end_group(core, group).await.is_ok() {
                tracing::info!(
                    group = group.0,
                    "a shard without keys has lost its quorum, and ends"
                );
            }
        }
    }
}

impl Plan {
    fn can_spare(&self, group: GroupId) -> bool {
        let is_sound = |it: &ShardPlan| {
            it.range.is_empty() || it.fate == Fate::Serves && it.returning.is_empty()
        };
        let is_dead = |it: &ShardPlan| {
            it.range.is_empty() && !has_quorum(&it.members, |node| !self.lost.contains(&node))
        };
        self.missing().is_empty()
            && self.shards.values().all(is_sound)
            && (self.stillborn.contains(&group) || self.shards.get(&group).is_some_and(is_dead))
    }
}
