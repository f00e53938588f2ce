//! Why a change of a node list is refused, in words for operators.

use crate::metadata::node_list::MemberState;
use flotilla_shard::NodeId;

/// The most voters that a shard can be given.
pub const COPIES_MAX: u8 = 7;

/// Why a node list was not changed. The texts say what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeRefused {
    /// The node list has no node with the given id.
    #[error("there is no node {node}; the nodes are {known}")]
    UnknownNode {
        /// The id that was given.
        node: NodeId,
        /// The ids of all nodes that are not removed.
        known: String,
    },
    /// The node was declared lost or removed, and cannot rejoin.
    #[error(
        "node {node} is {}, and its data directory can never return to the cluster: to use its \
         machine again, start it with an empty directory and --join. Keep the old one while `flotilla status` is not Healthy",
        state.as_str()
    )]
    NeverReturns {
        /// The node.
        node: NodeId,
        /// Lost or removed.
        state: MemberState,
    },
    /// Other nodes could not connect to the address.
    #[error(
        "other nodes cannot connect to the address {address:?}: give the node one of the form \
         host:port that they can reach"
    )]
    BadAddress {
        /// The address that was given.
        address: String,
    },
    /// Another node of the cluster has the address.
    #[error(
        "{address} is the address of node {node}: give the new node another one. If it is to take \
         the place of node {node}, whose data are lost, first run `flotilla node replace {node}`"
    )]
    AddressTaken {
        /// The address that was given.
        address: String,
        /// The node that already uses the address.
        node: NodeId,
    },
    /// A node already has the greatest id.
    #[error("no node can join: node {0} has the greatest id that there is")]
    NoIdLeft(NodeId),
    /// The node responds, so its data are not lost.
    #[error(
        "node {node} responds, so its replicas need not be given up: run `flotilla node drain \
         {node}` to move them to other nodes. If its data are lost all the same, stop it first"
    )]
    Responds {
        /// The node.
        node: NodeId,
    },
    /// Some shards have no majority without the node.
    #[error(
        "{shards} {} no majority without node {node}, and could not serve without help: start this \
         node or the others that are away, if a disk can be read. If not, `flotilla recover --lost {node}`, with all \
         other lost nodes too, has them go on with the copies that are left",
        if *shards == 1 { "shard has" } else { "shards have" }
    )]
    MajorityLost {
        /// The node.
        node: NodeId,
        /// The number of shards that would have no majority.
        shards: usize,
    },
    /// The remaining nodes could not hold all copies of a shard.
    #[error(
        "without node {node} there {} for {}",
        match left { 1 => "is 1 node".to_owned(), left => format!("are {left} nodes") },
        match copies {
            1 => "its replicas: let another node join first".to_owned(),
            copies => format!(
                "the {copies} copies of each shard: let another node join first, or lower the number \
                 of copies"
            ),
        }
    )]
    TooFewNodes {
        /// The node to be drained.
        node: NodeId,
        /// The number of other nodes that may hold replicas.
        left: usize,
        /// The number of nodes that each shard needs.
        copies: usize,
    },
    /// The node is an active member: it keeps its replicas, or could be assigned some at any time.
    #[error(
        "node {node} is in use and holds {}: run `flotilla node drain {node}` first, or `flotilla \
         node replace {node}` if its data are lost",
        replicas_text(*replicas, "no shards")
    )]
    InUse {
        /// The node.
        node: NodeId,
        /// The number of the node's replicas, excluding the meta group's.
        replicas: usize,
    },
    /// The node's replicas have not all been moved or replaced yet.
    #[error(
        "node {node} still holds {}: wait until all is on other nodes; `flotilla node list` shows \
         what is left, and what it waits for",
        replicas_text(*replicas, "a copy of the list of nodes")
    )]
    NotEmpty {
        /// The node.
        node: NodeId,
        /// The number of the node's replicas, excluding the meta group's.
        replicas: usize,
    },
    /// Not all shards have reported their members.
    #[error(
        "not all shards have reported yet where their replicas are: try again in a few seconds. If \
         this stays, `flotilla status` shows which shards have no leader"
    )]
    ReportsMissing,
    /// The number of copies is even, zero or too high.
    #[error(
        "a shard cannot have {copies} copies: choose an odd number up to {COPIES_MAX}. One more than \
         an odd number would not survive the failure of more nodes"
    )]
    BadCopies {
        /// The number that was given.
        copies: u8,
    },
}

fn replicas_text(replicas: usize, if_none: &str) -> String {
    match replicas {
        0 => if_none.to_owned(),
        1 => "1 replica".to_owned(),
        _ => format!("{replicas} replicas"),
    }
}
