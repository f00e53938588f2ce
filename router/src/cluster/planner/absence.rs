//! Decides which nodes have been unreachable for so long that their replicas are replaced.
//!
//! Invariants:
//!
//! * A node counts as away only while neither this node nor any node that it reaches is connected
//!   to it.
//! * The timers are reset while more than a third of the nodes are away, because that indicates a
//!   network failure.
//!
//! What is absent: clocks, and replacing the replicas, which the plan's repair steps do.

use crate::metadata::load_stats::NodeStats;
use flotilla_shard::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The unreachable nodes, as this node has observed them since it started.
#[derive(Debug, Default)]
pub struct Absences {
    since: BTreeMap<NodeId, Instant>,
    dead: BTreeSet<NodeId>,
}

impl Absences {
    /// Records the current connectivity, and returns the nodes that have been away for at least
    /// `limit`. `others` are all other nodes, and `away` are the ones among them that this node
    /// cannot reach.
    pub fn observe(
        &mut self,
        now: Instant,
        limit: Duration,
        others: &[NodeId],
        away: &[NodeId],
        figures: &BTreeMap<NodeId, NodeStats>,
    ) -> &BTreeSet<NodeId> {
        let reached = || others.iter().filter(|node| !away.contains(node));
        let is_missed = |node: &&NodeId| {
            reached().filter_map(|other| figures.get(other)).all(|it| it.away.contains(node))
        };
        let away: BTreeSet<NodeId> = away.iter().filter(is_missed).copied().collect();
        self.dead.retain(|node| away.contains(node));
        self.since.retain(|node, _| away.contains(node));
        // Leave nodes that are already dead out of both counts, so that successive failures are
        // repaired.
        let (missed, all) = (away.len() - self.dead.len(), others.len() + 1 - self.dead.len());
        if missed * 3 > all {
            self.since.clear();
            return &self.dead;
        }
        for node in away {
            if now - *self.since.entry(node).or_insert(now) >= limit {
                self.dead.insert(node);
            }
        }
        &self.dead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 of six, which checks once a minute with a limit of ten minutes.
    struct Observer {
        absences: Absences,
        now: Instant,
    }

    impl Observer {
        fn new() -> Observer {
            Observer { absences: Absences::default(), now: Instant::now() }
        }

        /// The dead nodes after `minutes` in which node 1 cannot reach `away`, and all other nodes
        /// cannot reach `also_away`.
        fn run(&mut self, minutes: u32, away: &[u64], also_away: &[u64]) -> Vec<u64> {
            let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
            let (others, away) = (nodes(&[2, 3, 4, 5, 6]), nodes(away));
            let of_other = NodeStats { away: nodes(also_away), ..NodeStats::default() };
            let figures = others.iter().map(|node| (*node, of_other.clone())).collect();
            for _ in 0..minutes {
                self.now += Duration::from_secs(60);
                self.absences.observe(self.now, Duration::from_secs(600), &others, &away, &figures);
            }
            self.absences.dead.iter().map(|node| node.0).collect()
        }
    }

    #[test]
    fn one_node_after_another_is_dead_until_it_returns() {
        let mut observer = Observer::new();
        assert_eq!(observer.run(10, &[5, 6], &[5, 6]), [0; 0]);
        assert_eq!(observer.run(1, &[5, 6], &[5, 6]), [5, 6]);
        assert_eq!(observer.run(11, &[4, 5, 6], &[4, 5, 6]), [4, 5, 6]);
        assert_eq!(observer.run(1, &[4, 6], &[4, 6]), [4, 6]);
    }

    #[test]
    fn no_node_is_dead_while_half_of_them_are_cut_off_nor_while_they_return() {
        let mut observer = Observer::new();
        assert_eq!(observer.run(60, &[4, 5, 6], &[4, 5, 6]), [0; 0]);
        assert_eq!(observer.run(5, &[6], &[6]), [0; 0]);
    }

    #[test]
    fn a_node_that_others_reach_is_not_dead() {
        assert_eq!(Observer::new().run(60, &[6], &[]), [0; 0]);
    }
}
