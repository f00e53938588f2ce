//! Gives joining nodes their share of the replicas, taken from the fullest nodes.

use super::Cell;
use super::state::Planner;
use super::voter_sets::{added, dropped, mix, replaced, voters};
use crate::metadata::node_list::{META_GROUP, MemberState};
use flotilla_shard::{GroupId, NodeId, Placement, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

impl Planner<'_> {
    /// The move for which a learner was added: from the fullest node to the learner's node.
    /// `Some(None)` if the move is no longer needed, `None` if that cannot be decided now.
    pub(super) fn unfinished_share(
        &self,
        report: &ShardReport,
    ) -> Option<Option<(NodeId, NodeId)>> {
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
    pub(super) fn fill_joining(&mut self, limit: usize) -> Vec<Placement> {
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
