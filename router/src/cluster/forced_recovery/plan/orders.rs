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

/// Base of the row versions of a shard that restarts empty. [`VERSIONS_PER_MS`] is added for each
/// millisecond since the Unix epoch, so the versions exceed all that the shard ever assigned, even
/// if it has restarted empty before.
pub(super) const EMPTY_RESTART_VERSION_BASE: u64 = SKIPPED << 16;
const VERSIONS_PER_MS: u64 = 1 << 10;

impl Plan {
    /// The orders for each of `groups` that has lost its quorum and has a usable replica.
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

    /// The shards among `groups` without a usable replica, each with the node on which it restarts
    /// empty and its existing replica there, if any.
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

    /// The notes, by node, that create a new empty replica for each of `groups`. An unusable
    /// replica on that node is removed first.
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
                // Add the time, because an interrupted creation has used up its replica id.
                None => (ReplicaId(shard.skipped().0 + now_ms), shard.birth(group)),
            };
            notes.entry(node).or_default().push(ReplicaNote { group, replica, news });
        }
        notes
    }

    /// The orders that restart `groups` empty, for the groups whose new replica already exists.
    pub(in crate::cluster::forced_recovery) fn orders_to_restart_empty(
        &self,
        random: u64,
        now_ms: u64,
        groups: &BTreeSet<GroupId>,
    ) -> Orders {
        let mut orders = Orders::new();
        for (group, shard, node, there) in self.beginning(groups) {
            let Some(newborn) = there.filter(|there| there.is_newborn()) else { continue };
            let order = shard.order(newborn, random, self.risen);
            let version = order.version.max(EMPTY_RESTART_VERSION_BASE + now_ms * VERSIONS_PER_MS);
            let order = ForcedReconfiguration { version, learners: Vec::new(), ..order };
            orders.entry(node).or_default().push((group, order));
        }
        orders
    }
}

impl ShardPlan {
    fn order(&self, copy: &Survivor, random: u64, format: Format) -> ForcedReconfiguration {
        let of = |copy: &Survivor| ReplicaDescriptor { node: copy.node, replica: copy.replica };
        // A replica stays as a learner only if the chosen log has all that it knows to be committed
        // or gets by snapshot, since that cannot be rolled back.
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
            // Randomize the term, because another forced recovery of the same shard may be unaware
            // of this recovery.
            term: Term(term.0 + SKIPPED + random % SKIPPED),
            conf_version: self.epoch.conf_version + SKIPPED,
            next_replica: self.skipped(),
            version: self.copies.iter().map(|copy| copy.version).max().unwrap_or(0) + SKIPPED,
        }
    }

    /// A replica id that has never been used.
    fn skipped(&self) -> ReplicaId {
        let known = self.copies.iter().flat_map(|copy| [copy.members.next_replica, copy.replica]);
        ReplicaId(known.fold(self.members.next_replica, ReplicaId::max).0 + SKIPPED)
    }

    /// The note that creates a replica which is not a member, so that it serves nothing until it
    /// gets its recovery order.
    fn birth(&self, group: GroupId) -> ReplicaNews {
        ReplicaNews::Birth { meta: ShardMeta::new(self.descriptor(group)).encode() }
    }
}
