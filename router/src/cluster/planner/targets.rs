//! Chooses the nodes that gain or lose a replica in a repair: by zone, then by cell, then by their
//! numbers of replicas.

use super::Cell;
use super::repairs::Change;
use super::state::Planner;
use super::voter_sets::voters;
use crate::metadata::node_list::META_GROUP;
use flotilla_shard::{NodeId, Placement, ReplicaDescriptor, ShardReport};

impl Planner<'_> {
    /// Chooses the nodes for a change of a shard, and updates their replica counts. `None` if no
    /// node is available now.
    pub(super) fn place(&mut self, report: &ShardReport, change: Change) -> Option<Placement> {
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
}
