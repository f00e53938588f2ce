//! The working state of one plan: the nodes with their replicas, including those planned so far.
//!
//! What is absent: decisions. The other files extend [`Planner`] with them.

use super::policy::SizeLimits;
use super::voter_sets::{added, mix, odd_up_to};
use super::zones::Zones;
use super::{Cell, PlanView};
use crate::cluster::membership::covers_all_keys;
use crate::metadata::abandoned::{abandoned_shards, has_quorum};
use crate::metadata::node_list::{META_GROUP, MemberState};
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{GroupId, NodeId, Placement, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of voters of the meta group, unless the other shards have more.
const META_VOTERS_MAX: usize = 5;

/// Minimum number of replicas of the meta group, given enough nodes, even with `copies` set to 1.
/// The cluster cannot change without the meta group.
const META_COPIES_MIN: usize = 3;

/// A node, as far as placement is concerned.
pub(super) struct NodeSlot {
    pub(super) state: MemberState,
    is_reachable: bool,
    /// The node's number of replicas after the placements planned so far.
    pub(super) replicas: usize,
    /// The number of planned replicas on the node that still have to receive their data.
    pub(super) arriving: usize,
}

/// The numbers of voters and replicas that a shard should have.
#[derive(Clone, Copy)]
pub(super) struct ReplicaTarget {
    pub(super) voters: usize,
    /// The number of voters, plus learners that cannot be promoted yet because the number of voters
    /// would become even.
    pub(super) copies: usize,
}

/// A `PlanView` with per-node data precomputed for planning many shards.
pub(super) struct Planner<'v> {
    pub(super) view: PlanView<'v>,
    pub(super) places: BTreeMap<NodeId, NodeSlot>,
    /// The shards whose replicas count, which are all except the abandoned ones.
    pub(super) counted: Vec<&'v ShardReport>,
    /// The nodes to which replicas can move now.
    pub(super) ready: Vec<NodeId>,
    wanted: ReplicaTarget,
    wanted_of_meta: ReplicaTarget,
    /// See [`Planner::share`].
    pub(super) share: Option<usize>,
    /// Maximum number of planned replicas that may be moving to one node.
    pub(super) arriving_max: usize,
    /// The shards that already have a placement in this plan.
    pub(super) placed: BTreeSet<GroupId>,
    pub(super) zones: Zones,
    pub(super) size_limits: SizeLimits,
    /// The cells of each node. Empty if shards may be on any nodes.
    pub(super) cells: BTreeMap<NodeId, Vec<&'v Cell>>,
    /// The nodes whose disks have no room for more replicas.
    pub(super) full: BTreeSet<NodeId>,
    /// True if the plan includes balancing, which alone completes a move to another cell.
    pub(super) is_automatic: bool,
}

impl<'v> Planner<'v> {
    pub(super) fn new(view: PlanView<'v>) -> Planner<'v> {
        let mut places: BTreeMap<NodeId, NodeSlot> = BTreeMap::new();
        for (node, listed) in &view.nodes.nodes {
            let is_reachable = !listed.state.has_left() && view.reachable.contains(node);
            let place = NodeSlot { state: listed.state, is_reachable, replicas: 0, arriving: 0 };
            places.insert(*node, place);
        }
        let responds = |node| places.get(&node).is_some_and(|place| place.is_reachable);
        let abandoned = abandoned_shards(view.shards, responds);
        let mut counted: Vec<&ShardReport> = view.shards.values().collect();
        counted.retain(|report| !abandoned.contains(&report.descriptor.group));
        for report in &counted {
            for member in report.members.voters.iter().chain(&report.members.learners) {
                if let Some(place) = places.get_mut(&member.node) {
                    place.replicas += 1;
                }
            }
        }
        let is_ready = |place: &NodeSlot| place.state.is_usable() && place.is_reachable;
        let ready = places.iter().filter(|(_, place)| is_ready(place)).map(|(node, _)| *node);
        let ready = ready.collect();
        let usable = view.nodes.usable().count();
        let copies = view.nodes.copies_wanted();
        let wanted = ReplicaTarget { voters: copies, copies };
        let meta_voters = copies.max(odd_up_to(usable.min(META_VOTERS_MAX)));
        let wanted_of_meta =
            ReplicaTarget { voters: meta_voters, copies: meta_voters.max(META_COPIES_MIN) };
        let mut planner = Planner {
            view,
            places,
            counted,
            ready,
            wanted,
            wanted_of_meta,
            size_limits: SizeLimits::new(),
            share: None,
            arriving_max: usize::MAX,
            placed: BTreeSet::new(),
            zones: Zones::default(),
            cells: BTreeMap::new(),
            full: BTreeSet::new(),
            is_automatic: false,
        };
        if planner.places.values().any(|place| place.state == MemberState::Joining)
            && covers_all_keys(view.shards)
        {
            let copies = |group| planner.wanted(group).copies.min(usable);
            let all: usize = planner.counted.iter().map(|it| copies(it.descriptor.group)).sum();
            planner.share = Some(all / usable);
        }
        planner
    }

    pub(super) fn wanted(&self, group: GroupId) -> ReplicaTarget {
        if group == META_GROUP { self.wanted_of_meta } else { self.wanted }
    }

    /// True if `node` may keep its replicas. That includes nodes that are not in the node list yet.
    pub(super) fn is_usable(&self, node: NodeId) -> bool {
        self.places.get(&node).is_none_or(|place| place.state.is_usable())
    }

    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.places.get(&node).is_some_and(|place| place.is_reachable)
    }

    pub(super) fn is_ready(&self, node: NodeId) -> bool {
        self.is_reachable(node) && self.is_usable(node)
    }

    pub(super) fn replicas(&self, node: NodeId) -> usize {
        self.places.get(&node).map_or(0, |place| place.replicas)
    }

    pub(super) fn cells_of(&self, node: NodeId) -> impl Iterator<Item = &'v Cell> {
        self.cells.get(&node).into_iter().flatten().copied()
    }

    /// True if all nodes of `cell` respond, and those that are new to the shard have room for it.
    pub(super) fn accepts(&self, cell: &[NodeId], report: &ShardReport) -> bool {
        cell.iter().all(|node| self.is_ready(*node))
            && !added(report, cell).any(|node| self.full.contains(&node))
    }

    /// The cells to which the shard may be moving: they consist of all its learners and some voters.
    pub(super) fn cells_ahead(&self, report: &ShardReport) -> impl Iterator<Item = &'v Cell> {
        let learners = &report.members.learners;
        let first = learners.first().filter(|_| !planted(Mutation::AbandonCellMove));
        first.into_iter().flat_map(|first| self.cells_of(first.node)).filter(move |cell| {
            learners.iter().all(|learner| cell.contains(&learner.node))
                && added(report, cell).count() == learners.len()
                && self.accepts(cell, report)
                && report.descriptor.group != META_GROUP
        })
    }

    /// True if no further replica may be moved to `node` now.
    pub(super) fn is_busy(&self, node: NodeId) -> bool {
        self.places.get(&node).is_some_and(|place| place.arriving >= self.arriving_max)
    }

    /// The joining nodes that respond.
    pub(super) fn joining(&self) -> impl Iterator<Item = NodeId> {
        let is_joining = |node: &NodeId| self.places[node].state == MemberState::Joining;
        self.ready.iter().copied().filter(is_joining)
    }

    /// The number of replicas on each node, without the learners that are on their way to become voters.
    pub(super) fn replicas_in_place(&self) -> BTreeMap<NodeId, usize> {
        let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
        for report in &self.counted {
            let members = &report.members;
            let stay = self.room(report, members.voters.iter().map(|voter| voter.node)) > 0;
            let learners = members.learners.iter().filter(|_| stay);
            for member in members.voters.iter().chain(learners) {
                *replicas.entry(member.node).or_default() += 1;
            }
        }
        replicas
    }

    /// The number of replicas that a joining node should get; `None` if no node is joining, or while
    /// shards have not reported.
    pub(super) fn share(&self) -> Option<usize> {
        self.share
    }

    /// True if a majority of the shard's voters responds, so that it can change its members.
    pub(super) fn has_majority(&self, report: &ShardReport) -> bool {
        has_quorum(&report.members, |node| self.is_reachable(node))
    }

    /// The number of learners that a shard with these voters keeps.
    pub(super) fn room(&self, report: &ShardReport, voters: impl Iterator<Item = NodeId>) -> usize {
        let voters = voters.filter(|node| self.is_usable(*node)).count();
        self.wanted(report.descriptor.group).copies.saturating_sub(voters)
    }

    /// Records that the shard gets these members, and updates the nodes' replica counts.
    pub(super) fn placement(
        &mut self,
        report: &ShardReport,
        mut voters: Vec<NodeId>,
        mut learners: Vec<NodeId>,
    ) -> Placement {
        for member in report.members.voters.iter().chain(&report.members.learners) {
            if let Some(place) = self.places.get_mut(&member.node) {
                place.replicas -= 1;
            }
        }
        let members = &report.members;
        let votes = |node: &NodeId| members.voters.iter().any(|voter| voter.node == *node);
        for node in voters.iter().chain(&learners) {
            if let Some(place) = self.places.get_mut(node) {
                place.replicas += 1;
                place.arriving += usize::from(!votes(node));
            }
        }
        voters.sort_unstable();
        learners.sort_unstable();
        let descriptor = &report.descriptor;
        self.placed.insert(descriptor.group);
        Placement { group: descriptor.group, epoch: descriptor.epoch, voters, learners }
    }

    /// Sort key that orders nodes by their number of replicas. A hash breaks ties, so that shards
    /// spread over all nodes.
    pub(super) fn fullness(&self, group: GroupId, node: NodeId) -> (usize, u64) {
        (self.replicas(node), mix(group, node))
    }
}
