//! One step of the plan, and its reason in words.

use crate::metadata::order::{Order, OrderKind};
use flotilla_shard::{GroupId, NodeId, Placement, ShardReport};
use std::fmt;

/// A planned action for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The shard.
    pub group: GroupId,
    /// The order for the shard's leader.
    pub action: Action,
    /// Why the step is planned.
    pub reason: Reason,
}

/// An order for the leader of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Place the shard's replicas on these nodes.
    Place(Placement),
    /// A leader transfer, split or merge, with the node that leads the shard.
    Order(NodeId, Order),
}

/// Why a step is planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// A change of the voters has begun.
    Unfinished,
    /// The shard was created by a split, and waits for its replicas.
    New,
    /// The shard has too few replicas.
    Missing,
    /// The shard has a replica that it does not need.
    Surplus,
    /// An operator has declared this node lost.
    Lost(NodeId),
    /// This node has been away for too long.
    Dead(NodeId),
    /// This node is being drained.
    Draining(NodeId),
    /// Another voter is in the zone of this node.
    Zone(NodeId),
    /// This node has too few replicas.
    Few(NodeId),
    /// This node has too many replicas.
    Many(NodeId),
    /// This node has too many bytes.
    Bytes(NodeId),
    /// This node applies too many writes.
    Writes(NodeId),
    /// Leader load is uneven: the total load of the shards led by the current leader's node, and by
    /// the new leader's node.
    Leads(u64, u64),
    /// The shard is too large, with this many bytes.
    Large(u64),
    /// The shard is too busy, with this many key reads and writes per second.
    Hot(u64),
    /// The shard and its neighbour are small, with this many bytes together.
    Small(u64),
    /// The shard is not on the nodes of a cell.
    Cell,
}

impl Step {
    /// The shard that takes the keys, if this is a merge.
    pub(super) fn taker(&self) -> Option<GroupId> {
        match self.action {
            Action::Order(_, Order { duty: OrderKind::Merge(taker), .. }) => Some(taker),
            _ => None,
        }
    }
}

impl Action {
    /// Describes for operators what the action does to the shard of `report`.
    pub fn describe(&self, report: &ShardReport) -> String {
        match self {
            Action::Place(placement) => describe(placement, report),
            Action::Order(from, order) => match order.duty {
                OrderKind::Transfer(to) => {
                    format!("move the leadership from node {from} to node {to}")
                }
                OrderKind::SplitBySize | OrderKind::SplitByLoad => "split".to_owned(),
                OrderKind::Merge(taker) => format!("merge into shard {}", taker.0),
            },
        }
    }
}

fn describe(placement: &Placement, report: &ShardReport) -> String {
    let members = &report.members;
    let stays =
        |node: &NodeId| placement.voters.contains(node) || placement.learners.contains(node);
    let left = members.all().into_iter().map(|member| member.node).filter(|node| !stays(node));
    let votes = |node: &&NodeId| members.voters.iter().any(|voter| voter.node == **node);
    let new_voters = placement.voters.iter().filter(|node| !votes(node));
    let new_learners = placement.learners.iter().filter(|node| members.on(**node).is_none());
    match (listed(left), listed(new_voters.chain(new_learners).copied())) {
        (Some(from), Some(to)) => format!("move a replica from {from} to {to}"),
        (None, Some(to)) => format!("copy to {to}"),
        (Some(from), None) => format!("remove from {from}"),
        (None, None) => "change the voters".to_owned(),
    }
}

fn listed(nodes: impl Iterator<Item = NodeId>) -> Option<String> {
    match &nodes.map(|node| node.to_string()).collect::<Vec<_>>()[..] {
        [] => None,
        [node] => Some(format!("node {node}")),
        nodes => Some(format!("nodes {}", nodes.join(", "))),
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Unfinished => write!(f, "the change has begun"),
            Reason::New => write!(f, "a split waits for the copies of the new shard"),
            Reason::Cell => write!(f, "its replicas are not on the nodes of one cell"),
            Reason::Missing => write!(f, "it lacks copies"),
            Reason::Surplus => write!(f, "it has more replicas than it needs"),
            Reason::Lost(node) => write!(f, "node {node} was given up"),
            Reason::Dead(node) => {
                write!(f, "node {node} has been away for longer than placement.replace_after")
            }
            Reason::Draining(node) => write!(f, "node {node} is being drained"),
            Reason::Zone(node) => write!(f, "another replica is in the zone of node {node}"),
            Reason::Few(node) => write!(f, "node {node} has fewer replicas than the others"),
            Reason::Many(node) => write!(f, "node {node} has more replicas than the others"),
            Reason::Bytes(node) => write!(f, "node {node} has more bytes than the others"),
            Reason::Writes(node) => write!(f, "node {node} applies more writes than the others"),
            Reason::Leads(from, to) => {
                write!(f, "they lead shards with {from} and {to} keys a second")
            }
            Reason::Large(bytes) => {
                write!(f, "it has {:.1} MiB, more than placement.split_bytes", mib(bytes))
            }
            Reason::Hot(load) => {
                write!(f, "it serves {load} keys a second, more than placement.split_load")
            }
            Reason::Small(bytes) => write!(
                f,
                "both have {:.1} MiB together, and have been small and quiet for placement.merge_after",
                mib(bytes)
            ),
        }
    }
}

/// Why a shard above `placement.split_bytes` or `placement.split_load` does not split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hold {
    /// The shard has a single key, with this many bytes.
    SingleKey(u64),
    /// The disk of this node, which has one of the shard's replicas, is nearly full.
    NoRoom(NodeId),
    /// The shard's last split has failed.
    Failed,
    /// The shard is too busy, with this many keys a second, but no border would help.
    Indivisible(u64),
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hold::SingleKey(bytes) => write!(
                f,
                "it has {:.1} MiB in a single key, and keys are never divided. It serves as it is; to spread it, \
                 use several keys",
                mib(bytes)
            ),
            Hold::NoRoom(node) => {
                write!(f, "the disk of node {node} is nearly full: make room there")
            }
            Hold::Indivisible(load) => write!(
                f,
                "it serves {load} keys a second, but every border would leave the load on one side, or cut its \
                 transactions: `flotilla explain` names the key that they share"
            ),
            Hold::Failed => f.write_str(
                "its last split has failed, and is tried again later: `flotilla events` says why",
            ),
        }
    }
}

fn mib(bytes: &u64) -> f64 {
    *bytes as f64 / f64::from(1 << 20)
}
