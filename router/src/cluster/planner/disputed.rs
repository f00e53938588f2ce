//! Keeps shards with open findings where they are: a move deletes one copy, and fills the new one from the leader.

use super::state::Planner;
use super::voter_sets::voters;
use crate::cluster::verify::{Dispute, Disputes};
use crate::metadata::node_list::MemberState;
use flotilla_shard::{Placement, ShardReport};

impl Planner<'_> {
    /// Excludes the disputed shards from this plan. Returns the placements that call off their moves in progress.
    pub(super) fn hold(&mut self, disputes: &Disputes) -> Vec<Placement> {
        let (shards, mut placements) = (self.view.shards, Vec::new());
        for (group, dispute) in disputes {
            let Some(report) = shards.get(group).filter(|it| !self.may_repair(it, dispute)) else {
                continue;
            };
            self.placed.insert(*group);
            if !report.members.learners.is_empty() && self.has_majority(report) {
                placements.push(self.placement(report, voters(report).collect(), Vec::new()));
            }
        }
        placements
    }

    /// True if the shard needs a repair that removes no voter, or only one that is lost or distrusted.
    fn may_repair(&self, report: &ShardReport, dispute: &Dispute) -> bool {
        let members = &report.members;
        let wanted = self.wanted(report.descriptor.group).voters;
        match self.leaving(&members.voters) {
            _ if members.is_joint() => true,
            _ if members.voters.len() > wanted => false,
            Some((_, node)) => {
                self.places[&node].state != MemberState::Draining || dispute.distrusts(node)
            }
            None => members.voters.len() < wanted,
        }
    }
}
