//! Turns a plan into orders for the surviving nodes: which replica becomes the only voter, and where a shard restarts empty.
//!
//! Orders skip far ahead in terms, versions and replica ids, because the lost nodes may have used the next ones.
//!
//! Invariant: the node on which a shard restarts empty depends only on the group and the set of surviving nodes. So two
//! operators choose the same node, which obeys only one of them.

use super::fate::has_log;
use super::{Orders, Plan, ShardPlan};
use flotilla_shard::forced_recovery::{ForcedReconfiguration, SKIPPED, Survivor};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::Term;
use flotilla_shard::{
    Format, GroupId, NodeId, ReplicaDescriptor, ReplicaId, ReplicaNews, ReplicaNote,
};
use std::collections::{BTreeMap, BTreeSet};

/// Shards that begin empty count their versions from here, and from [`VERSIONS_PER_MS`] more for each millisecond since the
/// Unix epoch: above all that they have ever given, also if they have begun empty before.
pub(super) const VERSIONS_ANEW: u64 = SKIPPED << 16;
const VERSIONS_PER_MS: u64 = 1 << 10;

impl Plan {
    /// The orders for those of `groups` that can go on.
    pub(in crate::cluster::forced_recovery) fn orders(
        &self,
        random: u64,
        groups: impl Fn(GroupId) -> bool,
    ) -> Orders {
        let mut orders = Orders::new();
        for (group, shard) in self.dead().filter(|(group, _)| groups(*group)) {
            if let Some(copy) = shard.chosen() {
                let order = shard.order(copy, random, self.risen);
                orders.entry(copy.node).or_default().push((group, order));
            }
        }
        orders
    }

    /// The shards without a copy among `groups`, each with the node on which it begins empty, and its replica there.
    fn beginning<'a>(
        &'a self,
        groups: &'a BTreeSet<GroupId>,
    ) -> impl Iterator<Item = (GroupId, &'a ShardPlan, NodeId, Option<&'a Survivor>)> {
        let shards =
            self.dead().filter(|(group, it)| it.fate.has_no_copy() && groups.contains(group));
        shards.filter_map(|(group, shard)| {
            let at = group.0.checked_rem(self.left.len() as u64)?;
            let node = *self.left.iter().nth(at as usize)?;
            Some((group, shard, node, shard.copies.iter().find(|copy| copy.node == node)))
        })
    }

    /// The notes for each node by which these `groups` get a newborn replica. An unusable one has to end first.
    pub(in crate::cluster::forced_recovery) fn births(
        &self,
        now_ms: u64,
        groups: &BTreeSet<GroupId>,
    ) -> BTreeMap<NodeId, Vec<ReplicaNote>> {
        let mut notes: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (group, shard, node, there) in self.beginning(groups) {
            let (replica, news) = match there {
                Some(there) if there.is_newborn() => continue,
                Some(there) => (there.replica, ReplicaNews::Gone),
                // A birth that was interrupted has used up its id.
                None => (ReplicaId(shard.skipped().0 + now_ms), shard.birth(group)),
            };
            notes.entry(node).or_default().push(ReplicaNote { group, replica, news });
        }
        notes
    }

    /// The orders by which those of `groups` begin empty that have their newborn replica.
    pub(in crate::cluster::forced_recovery) fn orders_anew(
        &self,
        random: u64,
        now_ms: u64,
        groups: &BTreeSet<GroupId>,
    ) -> Orders {
        let mut orders = Orders::new();
        for (group, shard, node, there) in self.beginning(groups) {
            let Some(newborn) = there.filter(|there| there.is_newborn()) else { continue };
            let order = shard.order(newborn, random, self.risen);
            let version = order.version.max(VERSIONS_ANEW + now_ms * VERSIONS_PER_MS);
            let order = ForcedReconfiguration { version, learners: Vec::new(), ..order };
            orders.entry(node).or_default().push((group, order));
        }
        orders
    }
}

impl ShardPlan {
    fn order(&self, copy: &Survivor, random: u64, format: Format) -> ForcedReconfiguration {
        let of = |copy: &Survivor| ReplicaDescriptor { node: copy.node, replica: copy.replica };
        // What another one knows to be committed, or gets by a snapshot, cannot be taken back.
        let is_learner = |other: &&Survivor| {
            other.node != copy.node
                && has_log(other)
                && copy.has(other.committed())
                && self.members.contains(other.replica)
        };
        let mut learners: Vec<_> = self.copies.iter().filter(is_learner).map(of).collect();
        learners.sort_by_key(|learner| learner.replica);
        let term = self.copies.iter().map(|copy| copy.term).max().unwrap_or(copy.term);
        ForcedReconfiguration {
            voter: of(copy),
            last: copy.last,
            format,
            learners,
            // Drawn, because another recovery may not know of this one.
            term: Term(term.0 + SKIPPED + random % SKIPPED),
            conf_version: self.epoch.conf_version + SKIPPED,
            next_replica: self.skipped(),
            version: self.copies.iter().map(|copy| copy.version).max().unwrap_or(0) + SKIPPED,
        }
    }

    /// An id that no replica has had.
    fn skipped(&self) -> ReplicaId {
        let known = self.copies.iter().flat_map(|copy| [copy.members.next_replica, copy.replica]);
        ReplicaId(known.fold(self.members.next_replica, ReplicaId::max).0 + SKIPPED)
    }

    /// The birth of a replica that is no member, so that it serves nothing until it is ordered to go on.
    fn birth(&self, group: GroupId) -> ReplicaNews {
        ReplicaNews::Birth { meta: ShardMeta::new(self.descriptor(group)).encode() }
    }
}
