//! Finds the repair that each shard needs, and plans the most urgent ones first.
//!
//! What is absent: choosing the nodes (`targets`).

use super::state::Planner;
use super::voter_sets::odd_up_to;
use crate::metadata::node_list::MemberState;
use flotilla_shard::{GroupId, NodeId, Placement, ReplicaDescriptor, ShardReport};

/// Why a replica cannot leave its node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// Most of the shard's voters do not respond.
    NoMajority,
    /// Every responding node already has a replica of the shard, or must not get any.
    NoNode,
}

/// The kind of repair that a shard needs, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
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
pub(super) enum Change {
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

impl Planner<'_> {
    /// Plans repairs as [`plan`](super::plan) describes, skipping the shards that already have a placement.
    pub(super) fn repairs(&mut self, limit: usize) -> Vec<Placement> {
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

    /// What prevents the shard's replica from leaving `node`, if anything.
    pub(super) fn obstacle(&self, report: &ShardReport, node: NodeId) -> Option<Obstacle> {
        let members = &report.members;
        let votes = |node: &NodeId| members.voters.iter().any(|voter| voter.node == *node);
        if !self.has_majority(report) {
            return Some(Obstacle::NoMajority);
        }
        let is_surplus = members.voters.len() > self.wanted(report.descriptor.group).voters;
        let has_target = self.ready.iter().any(|ready| !votes(ready));
        (votes(&node) && !is_surplus && !has_target).then_some(Obstacle::NoNode)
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
    pub(super) fn is_complete(&self, report: &ShardReport) -> bool {
        let members = &report.members;
        let wanted = self.wanted(report.descriptor.group);
        members.voters.len() == wanted.voters
            && wanted.voters == wanted.copies
            && members.learners.is_empty()
            && !members.is_joint()
            && members.voters.iter().all(|voter| self.is_usable(voter.node))
    }

    /// True if the shard needs no repair that is possible now, and all its nodes respond.
    pub(super) fn is_at_rest(&self, report: &ShardReport) -> bool {
        let members = &report.members;
        members.voters.iter().chain(&members.learners).all(|member| self.is_ready(member.node))
            && self.task(report).is_none()
    }

    /// True if a balancing move is in progress: the shard has all its voters plus a learner on a
    /// member node or the learners for a cell, and all of them respond.
    pub(super) fn is_moving(&self, report: &ShardReport) -> bool {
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
    pub(super) fn leaving(&self, voters: &[ReplicaDescriptor]) -> Option<(Urgency, NodeId)> {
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
}
