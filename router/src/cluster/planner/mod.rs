//! The planner: decides where replicas and leaders belong, and which shards split or merge.
//!
//! A plan is a pure function of the cluster's present state, not of earlier plans. So it can be recomputed at any time, and
//! any node can take over planning.
//!
//! This file plans the *repairs* ([`plan`]). In order of urgency, they finish moves, replace lost replicas, empty draining
//! nodes, add missing replicas, remove surplus ones, and give joining nodes their share. [`PlannerInput::steps`] adds the
//! balancing by size, load and zone.
//!
//! | file | subject |
//! | --- | --- |
//! | `balance` | the complete plan: repairs, then the steps of `ranges`, `leaders` and `replicas` |
//! | `step`, `policy` | one step with its reason; the thresholds |
//! | `layout` | stored inputs: the cells, and the preferred leaders |
//! | `meter`, `absence` | inputs: the load of each shard; the nodes that have been away for too long |
//! | `progress` | how far the replicas are from where they belong, for operators |
//!
//! Invariants:
//!
//! * A plan never reduces the number of a shard's responding voters, unless fewer replicas are configured.
//! * Replicas move only to nodes that respond, one at a time for each shard. Only new replicas are added together, so that
//!   the number of voters is not even in between. A move to another cell replaces all its voters in one change.
//! * No repair is planned when no node is joining, draining or lost, and every shard has all its replicas.
//!
//! What is absent: the Raft membership changes that carry a placement out. The shard's leader makes them.

mod absence;
mod balance;
mod layout;
mod leaders;
mod meter;
mod policy;
mod progress;
mod ranges;
mod replicas;
mod step;

pub use crate::metadata::cells::{Cell, form_cells};
pub use crate::metadata::load_stats::{
    DeclinedOrders, LoadStats, NodeStats, ShardStats, StatsTable,
};
pub use crate::metadata::order::{Order, OrderKind};
pub use absence::Absences;
pub use balance::PlannerInput;
pub use layout::{Layout, LeaderPreference};
pub use meter::Meter;
pub use policy::Policy;
pub use progress::{NodeProgress, Progress, RemainingMoves, WaitReason};
pub use step::{Action, Hold, Reason, Step};

use super::membership::covers_all_keys;
use crate::metadata::node_list::{META_GROUP, MemberState, NodeList};
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{GroupId, NodeId, Placement, ReplicaDescriptor, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of voters of the meta group, unless the other shards have more.
const META_VOTERS_MAX: usize = 5;

/// Minimum number of replicas of the meta group, given enough nodes, even with `copies` set to 1.
/// The cluster cannot change without the meta group.
const META_COPIES_MIN: usize = 3;

/// The cluster state from which a plan is computed.
#[derive(Clone, Copy, Debug)]
pub struct PlanView<'v> {
    /// The newest node list.
    pub nodes: &'v NodeList,
    /// The newest reports of all shards, including the meta group.
    pub shards: &'v BTreeMap<GroupId, ShardReport>,
    /// The nodes that respond, including this one. A restarting node should stay in this set for a
    /// few seconds, because learners on nodes outside it are abandoned.
    pub reachable: &'v BTreeSet<NodeId>,
    /// The number of learners that leaders are currently catching up, as far as known. Shard
    /// reports do not show this. While it is at the limit, no further replica is added.
    pub catching_up: usize,
}

/// The placements of up to `limit` shards that should change now. Send them to the shards' leaders,
/// and plan again every few seconds, because any membership change of a shard invalidates its
/// placement.
///
/// A shard without a majority of voters that respond cannot change, and is left out.
///
/// Each node that can take replicas first gets an equal part of `limit`, and the rest goes to the
/// nodes that need more. So a node that declines moves because its disk is full does not block all
/// other moves.
pub fn plan(view: &PlanView<'_>, limit: usize) -> Vec<Placement> {
    Planner::new(*view).repairs(limit)
}

/// The joining nodes that have their share of the replicas, and can become members.
pub fn settled(view: &PlanView<'_>) -> Vec<NodeId> {
    let planner = Planner::new(*view);
    let Some(share) = planner.share else { return Vec::new() };
    let replicas = planner.replicas_in_place();
    let has_share = |node: &NodeId| replicas.get(node).copied().unwrap_or(0) >= share;
    planner.joining().filter(has_share).collect()
}

/// Why a replica cannot leave its node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    /// Most of the shard's voters do not respond.
    NoMajority,
    /// Every responding node already has a replica of the shard, or must not get any.
    NoNode,
}

/// The kind of repair that a shard needs, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// A move whose new replicas already exist.
    Unfinished,
    /// A split waits for the replicas of its new shard, which has no rows yet.
    New,
    Lost,
    Draining,
    Missing,
    Surplus,
}

/// How a shard's voters change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// The voters stay. Only learners change, or the leader is about to leave the joint
    /// configuration.
    None,
    /// Another node replaces the voter on this node.
    Replace(NodeId),
    /// This many voters are added.
    Grow(usize),
    /// Voters are removed until the wanted number remains.
    Shrink,
    /// A learner on a joining node replaces the voter on the fullest node, or is removed.
    Share,
}

#[derive(Clone, Copy, Debug)]
struct Task {
    urgency: Urgency,
    /// The number of new replicas that have to receive the shard's data.
    copies: usize,
    group: GroupId,
    change: Change,
}

/// A node, as far as placement is concerned.
struct NodeSlot {
    state: MemberState,
    is_reachable: bool,
    /// The node's number of replicas after the placements planned so far.
    replicas: usize,
    /// The number of planned replicas on the node that still have to receive their data.
    arriving: usize,
}

/// The numbers of voters and replicas that a shard should have.
#[derive(Clone, Copy)]
struct ReplicaTarget {
    voters: usize,
    /// The number of voters, plus learners that cannot be promoted yet because the number of voters
    /// would become even.
    copies: usize,
}

/// A `PlanView` with per-node data precomputed for planning many shards.
struct Planner<'v> {
    view: PlanView<'v>,
    places: BTreeMap<NodeId, NodeSlot>,
    /// The nodes to which replicas can move now.
    ready: Vec<NodeId>,
    wanted: ReplicaTarget,
    wanted_of_meta: ReplicaTarget,
    /// See [`Planner::share`].
    share: Option<usize>,
    /// Maximum number of planned replicas that may be moving to one node.
    arriving_max: usize,
    /// The shards that already have a placement in this plan.
    placed: BTreeSet<GroupId>,
    zones: Zones,
    /// The cells of each node. Empty if shards may be on any nodes.
    cells: BTreeMap<NodeId, Vec<&'v Cell>>,
    /// The nodes whose disks have no room for more replicas.
    full: BTreeSet<NodeId>,
    /// True if the plan includes balancing, which alone completes a move to another cell.
    is_automatic: bool,
}

impl<'v> Planner<'v> {
    fn new(view: PlanView<'v>) -> Planner<'v> {
        let mut places: BTreeMap<NodeId, NodeSlot> = BTreeMap::new();
        for (node, listed) in &view.nodes.nodes {
            let is_reachable = !listed.state.has_left() && view.reachable.contains(node);
            let place = NodeSlot { state: listed.state, is_reachable, replicas: 0, arriving: 0 };
            places.insert(*node, place);
        }
        for report in view.shards.values() {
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
            ready,
            wanted,
            wanted_of_meta,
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
            planner.share = Some(view.shards.keys().map(|g| copies(*g)).sum::<usize>() / usable);
        }
        planner
    }

    /// Plans repairs as [`plan`] describes, skipping the shards that already have a placement.
    fn repairs(&mut self, limit: usize) -> Vec<Placement> {
        let view = self.view;
        let open = view.shards.values().filter(|r| !self.placed.contains(&r.descriptor.group));
        let mut tasks: Vec<Task> = open.filter_map(|r| self.task(r)).collect();
        tasks.sort_unstable_by_key(|task| (task.urgency, task.copies, task.group));
        let mut placements = Vec::new();
        for arriving_max in [limit.div_ceil(self.ready.len().max(1)), limit] {
            self.arriving_max = arriving_max;
            tasks.retain(|task| {
                let busy = if task.copies == 0 { 0 } else { view.catching_up };
                if placements.len().max(busy) >= limit {
                    return true;
                }
                let placement = self.place(&view.shards[&task.group], task.change);
                let is_placed = placement.is_some();
                placements.extend(placement);
                !is_placed
            });
            let busy = placements.len().max(view.catching_up);
            placements.extend(self.fill_joining(limit.saturating_sub(busy)));
        }
        placements
    }

    fn wanted(&self, group: GroupId) -> ReplicaTarget {
        if group == META_GROUP { self.wanted_of_meta } else { self.wanted }
    }

    /// True if `node` may keep its replicas. That includes nodes that are not in the node list yet.
    fn is_usable(&self, node: NodeId) -> bool {
        self.places.get(&node).is_none_or(|place| place.state.is_usable())
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        self.places.get(&node).is_some_and(|place| place.is_reachable)
    }

    fn is_ready(&self, node: NodeId) -> bool {
        self.is_reachable(node) && self.is_usable(node)
    }

    fn replicas(&self, node: NodeId) -> usize {
        self.places.get(&node).map_or(0, |place| place.replicas)
    }

    fn cells_of(&self, node: NodeId) -> impl Iterator<Item = &'v Cell> {
        self.cells.get(&node).into_iter().flatten().copied()
    }

    /// True if all nodes of `cell` respond, and those that are new to the shard have room for it.
    fn accepts(&self, cell: &[NodeId], report: &ShardReport) -> bool {
        cell.iter().all(|node| self.is_ready(*node))
            && !added(report, cell).any(|node| self.full.contains(&node))
    }

    /// The cells to which the shard may be moving: they consist of all its learners and some voters.
    fn cells_ahead(&self, report: &ShardReport) -> impl Iterator<Item = &'v Cell> {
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
    fn is_busy(&self, node: NodeId) -> bool {
        self.places.get(&node).is_some_and(|place| place.arriving >= self.arriving_max)
    }

    /// The joining nodes that respond.
    fn joining(&self) -> impl Iterator<Item = NodeId> {
        let is_joining = |node: &NodeId| self.places[node].state == MemberState::Joining;
        self.ready.iter().copied().filter(is_joining)
    }

    /// The number of replicas on each node, without the learners that are on their way to become voters.
    fn replicas_in_place(&self) -> BTreeMap<NodeId, usize> {
        let mut replicas: BTreeMap<NodeId, usize> = BTreeMap::new();
        for report in self.view.shards.values() {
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
    fn share(&self) -> Option<usize> {
        self.share
    }

    /// What prevents the shard's replica from leaving `node`, if anything.
    fn obstacle(&self, report: &ShardReport, node: NodeId) -> Option<Obstacle> {
        let members = &report.members;
        let votes = |node: &NodeId| members.voters.iter().any(|voter| voter.node == *node);
        if !self.has_majority(report) {
            return Some(Obstacle::NoMajority);
        }
        let is_surplus = members.voters.len() > self.wanted(report.descriptor.group).voters;
        let has_target = self.ready.iter().any(|ready| !votes(ready));
        (votes(&node) && !is_surplus && !has_target).then_some(Obstacle::NoNode)
    }

    /// True if a majority of the shard's voters responds, so that it can change its members.
    fn has_majority(&self, report: &ShardReport) -> bool {
        [&report.members.voters, &report.members.outgoing].into_iter().all(|voters| {
            let reachable = voters.iter().filter(|voter| self.is_reachable(voter.node)).count();
            voters.is_empty() || reachable > voters.len() / 2
        })
    }

    /// The number of learners that a shard with these voters keeps.
    fn room(&self, report: &ShardReport, voters: impl Iterator<Item = NodeId>) -> usize {
        let voters = voters.filter(|node| self.is_usable(*node)).count();
        self.wanted(report.descriptor.group).copies.saturating_sub(voters)
    }

    /// The repair that the shard needs. `None` if it needs none, or none is possible now. Does not
    /// choose nodes, since most tasks have to wait.
    fn task(&self, report: &ShardReport) -> Option<Task> {
        let group = report.descriptor.group;
        let members = &report.members;
        if self.is_complete(report) || !self.has_majority(report) {
            return None;
        }
        if members.is_joint() {
            let (urgency, change) = (Urgency::Unfinished, Change::None);
            return Some(Task { urgency, copies: 0, group, change });
        }
        let wanted = self.wanted(group).voters;
        let count = members.voters.len();
        let ready = |list: &[ReplicaDescriptor]| {
            list.iter().filter(|member| self.is_ready(member.node)).count()
        };
        let spares = self.ready.len() - ready(&members.voters);
        let leaving = self.leaving(&members.voters);
        let most = count + spares;
        let grown = if most >= wanted { wanted } else { odd_up_to(most).max(count) };
        let (urgency, added, change) = match leaving {
            _ if count > wanted => (Urgency::Surplus, 0, Change::Shrink),
            Some((urgency, node)) if spares > 0 => (urgency, 1, Change::Replace(node)),
            None if grown > count => (Urgency::Missing, grown - count, Change::Grow(grown - count)),
            _ => return self.task_of_learners(report, spares - ready(&members.learners)),
        };
        let copies = added.saturating_sub(ready(&members.learners));
        let is_unfinished = added > 0 && copies == 0;
        let urgency = match urgency {
            _ if is_unfinished => Urgency::Unfinished,
            Urgency::Missing if report.descriptor.range.is_empty() => Urgency::New,
            urgency => urgency,
        };
        Some(Task { urgency, copies, group, change })
    }

    /// Fast check that the shard needs no repair, which is true of nearly all shards.
    /// [`task`](Self::task) would find the same, but looks up each node several times.
    fn is_complete(&self, report: &ShardReport) -> bool {
        let members = &report.members;
        let wanted = self.wanted(report.descriptor.group);
        members.voters.len() == wanted.voters
            && wanted.voters == wanted.copies
            && members.learners.is_empty()
            && !members.is_joint()
            && members.voters.iter().all(|voter| self.is_usable(voter.node))
    }

    /// True if the shard needs no repair that is possible now, and all its nodes respond.
    fn is_at_rest(&self, report: &ShardReport) -> bool {
        let members = &report.members;
        members.voters.iter().chain(&members.learners).all(|member| self.is_ready(member.node))
            && self.task(report).is_none()
    }

    /// True if a balancing move is in progress: the shard has all its voters plus a learner on a
    /// member node or the learners for a cell, and all of them respond.
    fn is_moving(&self, report: &ShardReport) -> bool {
        let members = &report.members;
        let is_on_member =
            |it: ReplicaDescriptor| self.places[&it.node].state == MemberState::Member;
        let wanted = self.wanted(report.descriptor.group);
        !members.learners.is_empty()
            && members.voters.len() == wanted.voters
            && wanted.voters == wanted.copies
            && !members.is_joint()
            && members
                .voters
                .iter()
                .chain(&members.learners)
                .all(|member| self.is_ready(member.node))
            && (matches!(members.learners[..], [learner] if is_on_member(learner))
                || self.cells_ahead(report).next().is_some())
    }

    /// The voter that has to be replaced first, if any.
    fn leaving(&self, voters: &[ReplicaDescriptor]) -> Option<(Urgency, NodeId)> {
        let unusable = voters.iter().map(|voter| voter.node).filter(|node| !self.is_usable(*node));
        let urgency = |node: &NodeId| match self.places[node].state {
            MemberState::Draining => Urgency::Draining,
            _ => Urgency::Lost,
        };
        unusable.map(|node| (urgency(&node), node)).min()
    }

    /// The task for the learners of a shard whose voters stay. `spares` is the number of ready
    /// nodes without a replica of the shard.
    fn task_of_learners(&self, report: &ShardReport, spares: usize) -> Option<Task> {
        let group = report.descriptor.group;
        let learners = &report.members.learners;
        let room = self.room(report, report.members.voters.iter().map(|voter| voter.node));
        if room == 0 && learners.is_empty() {
            return None;
        }
        let kept = learners.iter().filter(|learner| self.is_usable(learner.node)).count();
        let copies = spares.min(room.saturating_sub(kept));
        let (urgency, change) = match () {
            () if copies > 0 => (Urgency::Missing, Change::None),
            () if room == 0 && kept > 0 => (Urgency::Unfinished, Change::Share),
            () if kept > room || kept < learners.len() => (Urgency::Surplus, Change::None),
            () => return None,
        };
        Some(Task { urgency, copies, group, change })
    }

    /// Chooses the nodes for a change of a shard, and updates their replica counts. `None` if no
    /// node is available now.
    fn place(&mut self, report: &ShardReport, change: Change) -> Option<Placement> {
        let members = &report.members;
        let mut voters: Vec<NodeId> = members.voters.iter().map(|voter| voter.node).collect();
        match change {
            Change::None => {}
            Change::Replace(node) => {
                let target = self.target(report, &voters)?;
                voters.retain(|voter| *voter != node);
                voters.push(target);
            }
            Change::Grow(added) => {
                for _ in 0..added {
                    voters.push(self.target(report, &voters)?);
                }
            }
            Change::Shrink => voters = self.remaining(report),
            Change::Share => {
                if let Some((from, to)) = self.unfinished_share(report)? {
                    if self.is_busy(to) {
                        return None;
                    }
                    voters.retain(|voter| *voter != from);
                    voters.push(to);
                }
            }
        }
        let adds_learners = change == Change::None && !members.is_joint();
        let learners = self.learners(report, &voters, adds_learners);
        let stay = |learner: &ReplicaDescriptor| learners.contains(&learner.node);
        let is_unchanged = learners.len() == members.learners.len()
            && members.learners.iter().all(stay)
            && adds_learners;
        (!is_unchanged).then(|| self.placement(report, voters, learners))
    }

    /// The voters that stay when a shard has too many. They are chosen by zone and cell, so that no
    /// replica has to be copied back afterwards.
    fn remaining(&self, report: &ShardReport) -> Vec<NodeId> {
        let (group, mut kept) = (report.descriptor.group, Vec::new());
        for _ in 0..self.wanted(group).voters {
            let best = voters(report).filter(|node| !kept.contains(node)).min_by_key(|node| {
                let shared = self.zones.shared(*node, kept.iter().copied());
                let strays = !self.shares_cell(report, *node, &kept);
                (
                    !self.is_reachable(*node),
                    !self.is_usable(*node),
                    shared,
                    strays,
                    self.fullness(group, *node),
                )
            });
            kept.extend(best);
        }
        kept
    }

    /// True if `node` and those of the `others` that stay are in a cell that accepts the shard.
    fn shares_cell(&self, report: &ShardReport, node: NodeId, others: &[NodeId]) -> bool {
        let has_others =
            |cell: &Cell| others.iter().all(|it| cell.contains(it) || !self.is_usable(*it));
        report.descriptor.group != META_GROUP
            && self.cells_of(node).any(|cell| has_others(cell) && self.accepts(cell, report))
    }

    fn placement(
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
    fn fullness(&self, group: GroupId, node: NodeId) -> (usize, u64) {
        (self.replicas(node), mix(group, node))
    }

    /// Chooses the node for another replica. Prefers a node that has a learner, then the zone with
    /// the fewest of the shard's replicas, then their cell, then the node with the fewest replicas.
    fn target(&self, report: &ShardReport, taken: &[NodeId]) -> Option<NodeId> {
        let is_free = |node: &NodeId| self.is_ready(*node) && !taken.contains(node);
        let learners = report.members.learners.iter().map(|learner| learner.node);
        let mut nodes: Vec<NodeId> = learners.filter(is_free).collect();
        if nodes.is_empty() {
            nodes.extend(self.ready.iter().copied().filter(is_free));
        }
        let staying = || taken.iter().copied().filter(|node| self.is_usable(*node));
        let fewest = nodes.iter().map(|node| self.zones.shared(*node, staying())).min();
        nodes.retain(|node| Some(self.zones.shared(*node, staying())) == fewest);
        if nodes.iter().any(|node| self.shares_cell(report, *node, taken)) {
            nodes.retain(|node| self.shares_cell(report, *node, taken));
        }
        let idle = nodes.into_iter().filter(|node| !self.is_busy(*node));
        idle.min_by_key(|node| self.fullness(report.descriptor.group, *node))
    }

    /// The learners for a shard that will have these voters: its current learners up to the wanted
    /// number, plus new learners if `adds`.
    fn learners(&self, report: &ShardReport, voters: &[NodeId], adds: bool) -> Vec<NodeId> {
        let room = self.room(report, voters.iter().copied());
        let known = report.members.learners.iter().map(|learner| learner.node);
        let known = known.filter(|node| self.is_usable(*node) && !voters.contains(node));
        let mut learners: Vec<NodeId> = known.collect();
        learners.sort_by_key(|node| !self.is_reachable(*node));
        learners.truncate(room);
        while adds && learners.len() < room {
            let taken = [voters, &learners].concat();
            let Some(node) = self.target(report, &taken) else { break };
            learners.push(node);
        }
        learners
    }

    /// The move for which a learner was added: from the fullest node to the learner's node.
    /// `Some(None)` if the move is no longer needed, `None` if that cannot be decided now.
    fn unfinished_share(&self, report: &ShardReport) -> Option<Option<(NodeId, NodeId)>> {
        let learners = report.members.learners.iter().map(|learner| learner.node);
        let Some(to) = self.joining().find(|node| learners.clone().any(|l| l == *node)) else {
            return Some(None);
        };
        let share = self.share?;
        let group = report.descriptor.group;
        let voters = report.members.voters.iter().map(|voter| voter.node);
        let from = voters.max_by_key(|node| self.fullness(group, *node))?;
        let is_needed = self.replicas(to) <= share && self.replicas(from) > share;
        Some(is_needed.then_some((from, to)))
    }

    /// The cell of the joining node `to` to which a shard of `from` moves. No other joining node may
    /// lose its replica by that, or two of them would take the shard from each other for ever.
    fn cell_of_joining(&self, report: &ShardReport, from: NodeId, to: NodeId) -> Option<Cell> {
        let is_spared = |node| {
            node != from
                && self.places.get(&node).is_some_and(|it| it.state == MemberState::Joining)
        };
        let cells = self.cells_of(to).filter(|cell| {
            report.descriptor.group != META_GROUP
                && self.is_automatic
                && voters(report).all(|voter| self.is_ready(voter))
                && self.accepts(cell, report)
                && !dropped(report, cell).any(is_spared)
        });
        let cost = |cell: &&Cell| {
            let replicas: usize = added(report, cell).map(|node| self.replicas(node)).sum();
            (cell.contains(&from), added(report, cell).count(), replicas)
        };
        cells.min_by_key(cost).cloned()
    }

    /// Starts up to `limit` moves from the fullest nodes to joining ones that lack replicas.
    fn fill_joining(&mut self, limit: usize) -> Vec<Placement> {
        let mut placements = Vec::new();
        let Some(share) = self.share else { return placements };
        let mut sources = Sources::default();
        while placements.len() < limit {
            let is_poor = |node: &NodeId| self.replicas(*node) < share && !self.is_busy(*node);
            let poor = self.joining().filter(is_poor);
            let Some(to) = poor.min_by_key(|node| self.replicas(*node)) else { break };
            if placements.is_empty() {
                sources = Sources::new(self, share);
            }
            let Some((from, group)) = sources.take(self.view.shards, to) else { break };
            let report = &self.view.shards[&group];
            let voters = self
                .cell_of_joining(report, from, to)
                .unwrap_or_else(|| replaced(report, from, to));
            placements.push(self.placement(report, voters, Vec::new()));
            sources.put_back(from, self.replicas(from), share);
        }
        placements
    }
}

/// The nodes that have more than their share, with the shards that can move.
#[derive(Default)]
struct Sources {
    by_replicas: BTreeSet<(usize, NodeId)>,
    groups: BTreeMap<NodeId, Vec<GroupId>>,
    moved: BTreeSet<GroupId>,
}

impl Sources {
    fn new(planner: &Planner<'_>, share: usize) -> Sources {
        let mut sources = Sources { moved: planner.placed.clone(), ..Sources::default() };
        for (node, place) in &planner.places {
            if place.state.is_usable() && place.replicas > share {
                sources.by_replicas.insert((place.replicas, *node));
                sources.groups.insert(*node, Vec::new());
            }
        }
        for (group, report) in planner.view.shards {
            if !planner.is_complete(report) || !planner.has_majority(report) {
                continue;
            }
            for voter in &report.members.voters {
                if let Some(groups) = sources.groups.get_mut(&voter.node) {
                    groups.push(*group);
                }
            }
        }
        // Shards adjacent in key order are often busy together, so they should not all move to one
        // node.
        for (node, groups) in &mut sources.groups {
            groups.sort_unstable_by_key(|group| mix(*group, *node));
        }
        sources
    }

    /// Takes a shard without a replica on `to` from the fullest node that has one.
    fn take(
        &mut self,
        shards: &BTreeMap<GroupId, ShardReport>,
        to: NodeId,
    ) -> Option<(NodeId, GroupId)> {
        let is_on_target =
            |group: &GroupId| shards[group].members.voters.iter().any(|voter| voter.node == to);
        let found = self.by_replicas.iter().rev().find_map(|(replicas, from)| {
            let groups = self.groups.get_mut(from)?;
            let at = groups.iter().position(|g| !self.moved.contains(g) && !is_on_target(g))?;
            Some((*replicas, *from, groups.remove(at)))
        });
        let (replicas, from, group) = found?;
        self.by_replicas.remove(&(replicas, from));
        self.moved.insert(group);
        Some((from, group))
    }

    /// Puts `node` back among the sources after a shard was taken from it, if it still has more
    /// than its share.
    fn put_back(&mut self, node: NodeId, replicas: usize, share: usize) {
        if replicas > share {
            self.by_replicas.insert((replicas, node));
        }
    }
}

fn voters(report: &ShardReport) -> impl Iterator<Item = NodeId> {
    report.members.voters.iter().map(|voter| voter.node)
}

/// The shard's voters with `to` in the place of `from`.
fn replaced(report: &ShardReport, from: NodeId, to: NodeId) -> Vec<NodeId> {
    voters(report).filter(|node| *node != from).chain([to]).collect()
}

/// The nodes that get a voter if the shard moves to `nodes`.
fn added(report: &ShardReport, nodes: &[NodeId]) -> impl Iterator<Item = NodeId> {
    nodes.iter().copied().filter(|node| !voters(report).any(|voter| voter == *node))
}

/// The nodes that lose their voter if the shard moves to `nodes`.
fn dropped(report: &ShardReport, nodes: &[NodeId]) -> impl Iterator<Item = NodeId> {
    voters(report).filter(|node| !nodes.contains(node))
}

/// The greatest odd number up to `count`; 0 for 0.
fn odd_up_to(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// A hash of a group and a node (the finalizer of splitmix64).
fn mix(group: GroupId, node: NodeId) -> u64 {
    let mut hash = group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ node.0.rotate_left(32);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// The zone of each node that has one, as a number. A node without a zone shares a zone with no
/// other node.
#[derive(Debug, Default)]
struct Zones {
    of: BTreeMap<NodeId, usize>,
}

impl Zones {
    fn new(figures: &LoadStats) -> Zones {
        let mut numbers: BTreeMap<&str, usize> = BTreeMap::new();
        let mut of = BTreeMap::new();
        for (node, figures) in figures.nodes.iter().filter(|(_, it)| !it.zone.is_empty()) {
            let next = numbers.len();
            of.insert(*node, *numbers.entry(&figures.zone).or_insert(next));
        }
        Zones { of }
    }

    fn are_used(&self) -> bool {
        !self.of.is_empty()
    }

    /// How many of the `others` are in the zone of `node`.
    fn shared(&self, node: NodeId, others: impl Iterator<Item = NodeId>) -> usize {
        let Some(zone) = self.of.get(&node) else { return 0 };
        others.filter(|other| self.of.get(other) == Some(zone)).count()
    }

    /// Picks from `nodes` one node per zone, and one node without a zone.
    fn one_of_each(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let by_zone: BTreeMap<_, _> = nodes.iter().map(|node| (self.of.get(node), *node)).collect();
        by_zone.into_values().collect()
    }
}

#[cfg(test)]
mod tests;
