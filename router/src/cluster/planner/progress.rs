//! How many replicas each node holds, how many still have to move, and what they wait for.
//!
//! What is absent: when a move will end, which depends on sizes that reports do not contain.

use super::PlanView;
use super::repairs::Obstacle;
use super::state::Planner;
use crate::metadata::node_list::{MemberState, NodeList};
use flotilla_shard::{GroupId, NodeId, ShardReport};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The replicas of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// All listed nodes.
    pub nodes: BTreeMap<NodeId, NodeProgress>,
}

/// The replicas of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeProgress {
    /// All replicas on the node.
    pub replicas: usize,
    /// The number of the node's replicas that do not vote.
    pub learners: usize,
    /// The number of shards that the node leads, if known.
    pub leaders: Option<usize>,
    /// The moves that remain until the node has joined or is empty.
    pub remaining: RemainingMoves,
}

/// The shards that still have to move to a joining node, or away from one that is draining or lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemainingMoves {
    /// The number of shards that still have to move.
    pub shards: usize,
    /// Why some or all of these shards cannot move now. Empty if they only wait for other moves to
    /// finish.
    pub waits: Vec<WaitReason>,
}

/// Why shards cannot move now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Every node that responds and may hold replicas already has a replica of the shard.
    ForNode {
        /// The number of shards that wait for a node to move to.
        shards: usize,
        /// Unreachable nodes that could take the waiting shards if they responded.
        down: BTreeSet<NodeId>,
    },
    /// Most voters of the shard do not respond.
    ForMajority {
        /// The number of shards whose voters have no reachable majority.
        shards: usize,
        /// The nodes of the waiting shards that do not respond, but may return.
        down: BTreeSet<NodeId>,
    },
    /// The joining node itself does not respond.
    ForResponse(NodeId),
    /// The share of a joining node is unknown until all shards have reported their replicas.
    ForReports,
}

impl Progress {
    /// Counts the replicas in a view. `leaders` names the leader of each shard, if they are known.
    pub fn of(view: &PlanView<'_>, leaders: Option<&BTreeMap<GroupId, NodeId>>) -> Progress {
        let planner = Planner::new(*view);
        let no_leaders = leaders.map(|_| 0);
        let empty = |node: &NodeId| {
            (*node, NodeProgress { leaders: no_leaders, ..NodeProgress::default() })
        };
        let mut nodes: BTreeMap<NodeId, NodeProgress> =
            view.nodes.nodes.keys().map(empty).collect();
        for leader in leaders.into_iter().flat_map(BTreeMap::values) {
            if let Some(leaders) = nodes.get_mut(leader).and_then(|node| node.leaders.as_mut()) {
                *leaders += 1;
            }
        }
        let down = unreachable(view);
        for report in &planner.counted {
            let members = report.members.all().into_iter().map(|member| member.node);
            for node in members.collect::<BTreeSet<_>>() {
                let Some(progress) = nodes.get_mut(&node) else { continue };
                progress.replicas += 1;
                progress.learners +=
                    usize::from(report.members.learners.iter().any(|learner| learner.node == node));
                if !view.nodes.nodes[&node].state.is_usable() {
                    progress.remaining.shards += 1;
                    if let Some(obstacle) = planner.obstacle(report, node) {
                        progress.remaining.add(report, obstacle, &down);
                    }
                }
            }
        }
        add_joining(view, &planner, &mut nodes);
        Progress { nodes }
    }

    /// How many shards still have to move to `node` or away from it, and what they wait for.
    pub fn remaining(&self, node: NodeId) -> RemainingMoves {
        self.nodes.get(&node).map_or_else(RemainingMoves::default, |node| node.remaining.clone())
    }
}

/// Adds the number of replicas that each joining node still lacks, and what it waits for.
fn add_joining(
    view: &PlanView<'_>,
    planner: &Planner<'_>,
    nodes: &mut BTreeMap<NodeId, NodeProgress>,
) {
    let in_place = planner.replicas_in_place();
    let is_joining = |list: &NodeList, node| list.nodes[node].state == MemberState::Joining;
    for (node, progress) in nodes.iter_mut().filter(|(node, _)| is_joining(view.nodes, node)) {
        let remaining = &mut progress.remaining;
        match planner.share() {
            None => remaining.waits.push(WaitReason::ForReports),
            Some(share) => {
                remaining.shards = share.saturating_sub(in_place.get(node).copied().unwrap_or(0));
            }
        }
        if !view.reachable.contains(node) {
            remaining.waits.push(WaitReason::ForResponse(*node));
        }
    }
}

/// The nodes that do not respond but may return, with their states.
fn unreachable(view: &PlanView<'_>) -> Vec<(NodeId, MemberState)> {
    let nodes = view.nodes.nodes.iter().map(|(node, listed)| (*node, listed.state));
    nodes.filter(|(node, state)| !state.has_left() && !view.reachable.contains(node)).collect()
}

impl RemainingMoves {
    /// Counts a shard that cannot move, and notes which of the nodes that are `down` would help it.
    fn add(&mut self, report: &ShardReport, obstacle: Obstacle, down: &[(NodeId, MemberState)]) {
        let needs_node = obstacle == Obstacle::NoNode;
        let at =
            self.waits.iter().position(|w| matches!(w, WaitReason::ForNode { .. }) == needs_node);
        let at = at.unwrap_or_else(|| {
            let (shards, down) = (0, BTreeSet::new());
            self.waits.push(match obstacle {
                Obstacle::NoNode => WaitReason::ForNode { shards, down },
                Obstacle::NoMajority => WaitReason::ForMajority { shards, down },
            });
            self.waits.len() - 1
        });
        let (WaitReason::ForNode { shards, down: helpful }
        | WaitReason::ForMajority { shards, down: helpful }) = &mut self.waits[at]
        else {
            return;
        };
        *shards += 1;
        let members = &report.members;
        let votes = |node: NodeId| {
            members.voters.iter().chain(&members.outgoing).any(|voter| voter.node == node)
        };
        let helps = |node, state: MemberState| match obstacle {
            Obstacle::NoNode => state.is_usable() && !votes(node),
            Obstacle::NoMajority => votes(node),
        };
        helpful.extend(
            down.iter().filter(|(node, state)| helps(*node, *state)).map(|(node, _)| *node),
        );
    }
}

impl fmt::Display for RemainingMoves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shards {
            0 if self.waits.is_empty() => f.write_str("nothing is left to move")?,
            0 => {}
            1 => f.write_str("1 shard still has to move")?,
            shards => write!(f, "{shards} shards still have to move")?,
        }
        for (at, waiting) in self.waits.iter().enumerate() {
            let separator = if at == 0 && self.shards == 0 { "" } else { "; " };
            write!(f, "{separator}{waiting}")?;
        }
        Ok(())
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitReason::ForNode { shards, down } => {
                write!(f, "no node is free for {}: let another one join", count(*shards))?;
                if down.is_empty() { Ok(()) } else { write!(f, ", or start {}", list(down)) }
            }
            WaitReason::ForMajority { shards, down } => {
                write!(f, "most voters of {} do not respond: ", count(*shards))?;
                match down.is_empty() {
                    true => f.write_str("run `flotilla recover --lost`"),
                    false => write!(
                        f,
                        "start {}, or run `flotilla recover --lost` if they are lost for good, too",
                        list(down)
                    ),
                }
            }
            WaitReason::ForResponse(node) => write!(f, "node {node} does not respond: start it"),
            WaitReason::ForReports => {
                f.write_str("not all shards have reported yet where their replicas are")
            }
        }
    }
}

/// Formats a number of groups. Says "groups" because the meta group, which is not a shard, may be
/// among them.
fn count(groups: usize) -> String {
    if groups == 1 { "1 group".to_owned() } else { format!("{groups} groups") }
}

fn list(nodes: &BTreeSet<NodeId>) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::planner::tests::cluster::{Cluster, nodes};

    fn remaining(cluster: &Cluster, node: u64) -> String {
        cluster.view(|view| Progress::of(view, None)).remaining(NodeId(node)).to_string()
    }

    #[test]
    fn replicas_learners_and_leaders_are_counted() {
        let mut cluster = Cluster::new(3, 1, 2);
        cluster.set(1, &[1, 2, 3], &[4]);
        let leaders = [(GroupId(0), NodeId(1)), (GroupId(1), NodeId(2)), (GroupId(2), NodeId(1))];
        let progress = cluster.view(|view| Progress::of(view, Some(&leaders.into())));
        let counts = progress.nodes.values().map(|n| (n.replicas, n.learners, n.leaders));
        let expected = [(3, 0, Some(2)), (3, 0, Some(1)), (3, 0, Some(0)), (1, 1, Some(0))];
        assert_eq!(counts.collect::<Vec<_>>(), expected);
        let progress = cluster.view(|view| Progress::of(view, None));
        assert!(progress.nodes.values().all(|node| node.leaders.is_none()));
    }

    #[test]
    fn a_node_that_is_left_shows_what_its_shards_wait_for() {
        let mut cluster = Cluster::new(3, 1, 7);
        assert_eq!(remaining(&cluster, 3), "nothing is left to move");
        cluster.state(3, MemberState::Draining);
        assert_eq!(remaining(&cluster, 3), "8 shards still have to move");
        cluster.down = nodes(&[4]).into_iter().collect();
        cluster.set(1, &[1, 2, 4], &[3]);
        assert_eq!(
            remaining(&cluster, 3),
            "8 shards still have to move; no node is free for 7 groups: let another one join, or \
             start node 4"
        );
        cluster.state(4, MemberState::Removed);
        assert!(remaining(&cluster, 3).ends_with("let another one join"));
        // Node 2 could take nothing, since it has a replica of each shard.
        cluster.set(1, &[1, 2, 3], &[]);
        cluster.down = nodes(&[2]).into_iter().collect();
        assert!(remaining(&cluster, 3).ends_with("let another one join"));
        cluster.down = nodes(&[1, 2]).into_iter().collect();
        assert!(
            remaining(&cluster, 3).contains("of 8 groups do not respond: start nodes 1, 2, or")
        );
    }

    #[test]
    fn a_joining_node_shows_what_it_lacks() {
        let mut cluster = Cluster::new(3, 1, 7);
        assert_eq!(remaining(&cluster, 4), "6 shards still have to move");
        cluster.set(1, &[1, 2, 4], &[]);
        cluster.set(2, &[1, 2, 3], &[4]);
        cluster.down = nodes(&[4]).into_iter().collect();
        let text = "5 shards still have to move; node 4 does not respond: start it";
        assert_eq!(remaining(&cluster, 4), text);
        cluster.down.clear();
        cluster.finish(3);
        assert_eq!(remaining(&cluster, 4), "nothing is left to move");
        cluster.state(4, MemberState::Joining);
        cluster.shards.remove(&GroupId(1));
        assert!(remaining(&cluster, 4).starts_with("not all shards have reported yet"));
    }
}
