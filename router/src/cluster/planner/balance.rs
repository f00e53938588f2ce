//! The complete plan: repairs first, then balancing by size, load and zone.
//!
//! Like [`plan`](super::plan), the complete plan depends only on the cluster's current state. Each
//! part has a quantity that all its steps reduce, so the plan converges under constant load: see
//! `replicas`, `leaders` and `ranges`.
//!
//! Invariants:
//!
//! * A shard gets one step at most.
//! * Only the shards that have grown on a lone node split before their repair.
//! * While placement is paused the plan has repairs only, and no node counts as dead.

use super::replicas::Spread;
use super::state::Planner;
use super::step::{Action, Hold, Reason, Step};
use super::voter_sets::voters;
use super::zones::Zones;
use super::{Cell, Layout, PlanView, form_cells, leaders, ranges};
use crate::cluster::planner::policy::{GROWN_BYTES_MAX, Policy, SizeLimits};
use crate::cluster::verify::Disputes;
use crate::metadata::load_stats::{LoadStats, ShardStats};
use crate::metadata::node_list::{MemberState, NodeList};
use bytes::Bytes;
use flotilla_shard::{GroupId, NodeId, Placement, ReplicaDescriptor, ShardReport};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of concurrent shard repairs, unless the cluster has more nodes than this.
const REPAIRS_MAX: usize = 16;

impl<'v> PlannerInput<'v> {
    /// The steps to take now, most urgent first. Send each step to the leader of its shard, and
    /// plan again every few seconds.
    pub fn steps(&self) -> Vec<Step> {
        self.steps_towards(&Layout::default())
    }

    /// The cells for the present nodes, with as many of the `previous` ones as possible. Store them for
    /// the next call. Empty if nearly every set of nodes would be a cell, or a shard has one replica.
    pub fn cells(&self, previous: &[Cell]) -> Vec<Cell> {
        let zones = Zones::new(self.figures);
        let list = self.nodes(&zones);
        let (stats, copies) = (&self.figures.nodes, list.copies_wanted());
        let zone = |node| (node, stats.get(&node).map_or("", |it| &it.zone[..]));
        let nodes: BTreeMap<NodeId, &str> = list.usable().map(zone).collect();
        if copies == 1 || nodes.len() <= copies + 1 {
            return Vec::new();
        }
        let mut cells = previous.to_vec();
        cells.retain(|cell| cell.len() == copies);
        cells.sort_unstable();
        cells.dedup();
        // Zones are not stored, so that of an absent node may be unknown. A guess could move shards.
        let lacks_zone = zones.are_used() && nodes.keys().any(|node| !stats.contains_key(node));
        // During a pause dead nodes count as usable, but must not return into cells.
        if lacks_zone || (self.is_paused && !self.dead.is_empty()) || !self.silent().is_empty() {
            return cells;
        }
        let mut uses: BTreeMap<NodeId, usize> = BTreeMap::new();
        cells.iter().flatten().for_each(|node| *uses.entry(*node).or_default() += 1);
        // Disjoint cells are kept first. If a ring falls apart, its cell with the most shards stays.
        cells.sort_by_cached_key(|cell| {
            let is_on_cell = |it: &&ShardReport| voters(it).all(|voter| cell.contains(&voter));
            let overlaps = cell.iter().any(|node| uses[node] > 1);
            overlaps.then(|| Reverse(self.view.shards.values().filter(is_on_cell).count()))
        });
        let mut cells = form_cells(&nodes, copies, &cells);
        cells.sort_unstable();
        cells
    }

    /// As [`PlannerInput::steps`], but keeps replicas and leaders where `layout` wants them.
    pub fn steps_towards(&self, layout: &Layout) -> Vec<Step> {
        self.steps_around(layout, &Disputes::new(), &SizeLimits::new())
    }

    /// As [`PlannerInput::steps_towards`], but the shards of `disputes` only get back the copies that they lack.
    /// Those of `size_limits` split at their own size.
    #[doc(hidden)]
    pub fn steps_around(
        &self,
        layout: &Layout,
        disputes: &Disputes,
        size_limits: &SizeLimits,
    ) -> Vec<Step> {
        let zones = Zones::new(self.figures);
        let nodes = self.nodes(&zones);
        let mut planner = Planner::new(PlanView { nodes: &nodes, ..self.view });
        planner.zones = zones;
        planner.size_limits.clone_from(size_limits);
        let is_automatic = !self.is_paused && self.silent().is_empty();
        planner.is_automatic = is_automatic;
        for cell in &layout.cells {
            cell.iter().for_each(|node| planner.cells.entry(*node).or_default().push(cell));
        }
        let full = self.figures.nodes.iter().filter(|(_, stats)| !stats.takes_replicas);
        planner.full = full.map(|(node, _)| *node).collect();
        let mut repairs = planner.hold(disputes);
        let splitting = ranges::before_copies(self, &planner);
        planner.placed.extend(&splitting);
        let undisputed =
            || self.view.shards.values().filter(|it| !disputes.contains_key(&it.descriptor.group));
        let moving: Vec<&ShardReport> = match is_automatic {
            true => undisputed().filter(|it| planner.is_moving(it)).collect(),
            false => Vec::new(),
        };
        planner.placed.extend(moving.iter().map(|report| report.descriptor.group));
        // Moves that fill a joining node count towards its share of the repairs.
        for learner in moving.iter().flat_map(|report| &report.members.learners) {
            planner.places.entry(learner.node).and_modify(|place| {
                place.arriving += usize::from(place.state == MemberState::Joining);
            });
        }
        repairs.extend(planner.repairs(REPAIRS_MAX.max(planner.ready.len())));
        let mut steps: Vec<Step> = repairs.into_iter().map(|it| self.explain(it)).collect();
        if !is_automatic {
            return steps;
        }
        let mut steady: Vec<StableShard<'v>> =
            undisputed().filter_map(|report| self.steady(&planner, report)).collect();
        let mut spread = Spread::new(self, &planner, &steps);
        steps.extend(moving.into_iter().map(|report| spread.finish(report)));
        let mut add = |steady: &mut Vec<StableShard<'v>>, new: Vec<Step>| {
            let taken = new.iter().flat_map(|step| step.taker().into_iter().chain([step.group]));
            let taken: BTreeSet<GroupId> = taken.collect();
            steady.retain(|shard| !taken.contains(&shard.report.descriptor.group));
            steps.extend(new);
        };
        let first = splitting.iter().filter_map(|group| self.measured(&self.view.shards[group]));
        let first = first.filter(|shard| shard.figures.bytes > GROWN_BYTES_MAX);
        let candidates: Vec<StableShard<'v>> = steady.iter().copied().chain(first).collect();
        let new = ranges::plan(self, &planner, &candidates);
        add(&mut steady, new);
        let new = leaders::plan(self, &planner, &steady, &layout.preference);
        add(&mut steady, new);
        // Do not move replicas of a shard that is about to split.
        let waiting = ranges::waiting(self, &planner, &steady);
        steady.retain(|shard| !waiting.contains(&shard.figures.group));
        // Joining nodes get their share first, from the fullest nodes.
        if planner.joining().next().is_none() {
            steps.extend(spread.begin(&steady));
        }
        steps
    }

    /// The shards that exceed a limit but cannot split now, with the reasons.
    pub fn held(&self) -> Vec<(GroupId, Hold)> {
        self.held_at(&SizeLimits::new())
    }

    /// As [`PlannerInput::held`], but the shards of `size_limits` split at their own size.
    #[doc(hidden)]
    pub fn held_at(&self, size_limits: &SizeLimits) -> Vec<(GroupId, Hold)> {
        ranges::held(self, size_limits)
    }

    /// The joining nodes that are ready to become members.
    pub fn settled(&self) -> Vec<NodeId> {
        let nodes = self.nodes(&Zones::new(self.figures));
        let has_joined = |node: &&NodeId| {
            self.view.nodes.nodes[node].state == MemberState::Joining
                && nodes.nodes[node].state == MemberState::Member
        };
        let mut settled = super::settled(&PlanView { nodes: &nodes, ..self.view });
        settled.extend(nodes.nodes.keys().filter(has_joined));
        settled.retain(|node| !self.has_unreplaced_predecessor(*node));
        settled
    }

    /// True while a lost node with the same address as `node` still has replicas. `node` then stays
    /// joining and reports not ready, so an orchestrator stops no other node until the shards are
    /// fully replicated again.
    fn has_unreplaced_predecessor(&self, node: NodeId) -> bool {
        let nodes = &self.view.nodes.nodes;
        let is_predecessor = |member: &ReplicaDescriptor| {
            let listed = nodes.get(&member.node);
            listed.is_some_and(|it| it.state.has_left() && it.address == nodes[&node].address)
        };
        let mut shards = self.view.shards.values().filter(|it| !it.descriptor.range.is_empty());
        shards.any(|shard| {
            shard.members.voters.iter().chain(&shard.members.outgoing).any(is_predecessor)
        })
    }

    /// The nodes that respond but have sent no load statistics yet. Only repairs are planned while
    /// there are any.
    pub fn silent(&self) -> Vec<NodeId> {
        let reachable = self.view.nodes.usable().filter(|node| self.view.reachable.contains(node));
        reachable.filter(|node| !self.figures.nodes.contains_key(node)).collect()
    }

    /// The node list with states adjusted for placement. For example, dead nodes count as lost.
    fn nodes(&self, zones: &Zones) -> NodeList {
        let mut list = self.view.nodes.clone();
        for (node, listed) in list.nodes.iter_mut().filter(|_| !self.is_paused) {
            if self.dead.contains(node) && !listed.state.has_left() {
                listed.state = MemberState::Lost;
            } else if listed.state == MemberState::Joining && zones.are_used() {
                // With zones, an equal share may need two replicas of a shard in one zone. So treat
                // the joining node like any empty member.
                listed.state = MemberState::Member;
            }
        }
        list
    }

    fn steady(&self, planner: &Planner<'_>, report: &'v ShardReport) -> Option<StableShard<'v>> {
        self.measured(report).filter(|_| planner.is_at_rest(report))
    }

    /// The shard with its leader and statistics, if those describe its current range.
    fn measured(&self, report: &'v ShardReport) -> Option<StableShard<'v>> {
        let descriptor = &report.descriptor;
        let figures = self.figures.shards.get(&descriptor.group)?;
        let leader = *self.leaders.get(&descriptor.group)?;
        let is_current =
            figures.version == descriptor.epoch.version && !descriptor.range.is_empty();
        is_current.then_some(StableShard { report, figures, leader })
    }

    /// Wraps a repair in a step, with the reason for it.
    fn explain(&self, placement: Placement) -> Step {
        let report = &self.view.shards[&placement.group];
        let members = &report.members;
        let state = |node: &NodeId| self.view.nodes.nodes.get(node).map(|listed| listed.state);
        let before = members.voters.iter().chain(&members.learners).map(|member| member.node);
        let after = || placement.voters.iter().chain(&placement.learners);
        let left = before.clone().find(|node| !after().any(|stays| stays == node));
        let votes = |node: &&NodeId| members.voters.iter().any(|voter| voter.node == **node);
        let promoted = placement.voters.iter().find(|node| !votes(node));
        let reason = match (left, promoted) {
            _ if members.is_joint() => Reason::Unfinished,
            (None, _) if report.descriptor.range.is_empty() => Reason::New,
            (None, _) => Reason::Missing,
            (Some(node), _) if state(&node).is_some_and(MemberState::has_left) => {
                Reason::Lost(node)
            }
            (Some(node), _) if state(&node) == Some(MemberState::Draining) => {
                Reason::Draining(node)
            }
            (Some(node), _) if self.dead.contains(&node) => Reason::Dead(node),
            (Some(_), Some(node)) => Reason::Few(*node),
            (Some(_), None) => Reason::Surplus,
        };
        Step { group: placement.group, action: Action::Place(placement), reason }
    }
}

/// The planner's input: the state of the cluster at one moment. [`PlannerInput::steps`] makes the
/// plan.
#[derive(Clone, Copy, Debug)]
pub struct PlannerInput<'v> {
    /// Nodes and shards.
    pub view: PlanView<'v>,
    /// The leaders of the shards, as far as known.
    pub leaders: &'v BTreeMap<GroupId, NodeId>,
    /// Sizes, load and zones.
    pub figures: &'v LoadStats,
    /// The nodes that have been away for too long.
    pub dead: &'v BTreeSet<NodeId>,
    /// The shard boundaries set at bootstrap, in ascending order. Automatic merges keep them.
    pub borders: &'v [Bytes],
    /// The thresholds.
    pub policy: &'v Policy,
    /// True if only repairs are wanted.
    pub is_paused: bool,
}

/// A shard that needs no repair, whose nodes all respond, and whose load statistics describe its
/// current range.
#[derive(Clone, Copy)]
pub(super) struct StableShard<'v> {
    pub(super) report: &'v ShardReport,
    pub(super) figures: &'v ShardStats,
    pub(super) leader: NodeId,
}
