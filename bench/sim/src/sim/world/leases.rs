//! The check that no lease outlasts the election of the next leader.
//!
//! A history shows such a lease only if a client writes and another reads in those few milliseconds.

use flotilla_shard::raft::Time;

use super::World;
use crate::sim::judges::{Rule, Violation};
use crate::sim::node::HostedReplica;
use crate::sim::state::name;

impl World {
    /// Checks the leases of the leaders on the node `at`.
    pub(super) fn check_leases(&self, at: usize) -> Result<(), Violation> {
        let node = &self.nodes[at];
        let now = Time(node.clock.local(self.sim.now));
        let term = |it: &HostedReplica| it.status.snapshot(it.replica.descriptor()).term;
        for (group, holder) in node.life.iter().flat_map(|life| &life.replicas) {
            let Some(until) = holder.replica.lease().filter(|until| now < *until) else { continue };
            for (other, rival) in self.hosted(*group) {
                if rival.id != holder.id && rival.is_leader() && term(rival) > term(holder) {
                    let (node, left) = (name(at), until.since(now));
                    let text = format!(
                        "group {group} has elected node {other}, and node {node} may read for {left:?} more"
                    );
                    return Err(Violation::new(Rule::OneLeader, text));
                }
            }
        }
        Ok(())
    }
}
