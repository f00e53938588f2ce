//! The status of a node and its shards.

use crate::health::Health;
use flotilla_router::cluster::membership::MemberState;
use flotilla_shard::{GroupId, KeyRange, NodeId, Role, ShardStatus};

/// The status of a node and its shards. The values of different shards may come from slightly different
/// times.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The node's id.
    pub node_id: NodeId,
    /// The name of the node's cluster.
    pub cluster_name: String,
    /// Whether the node runs. Once it has stopped, `shards` keeps the last state.
    pub state: NodeState,
    /// The shards with a replica on this node, in key order.
    pub shards: Vec<ShardStatus>,
    /// The shards without a replica here for which this node cannot reach a quorum, each with the
    /// nodes of its voters. After a forced recovery, a shard whose voters are unknown is listed
    /// with all unreachable nodes.
    pub unreached: Vec<(GroupId, Vec<NodeId>)>,
    /// Key ranges for which this node knows no shard while other nodes are unreachable. All
    /// replicas of that shard may have been on those nodes.
    pub unowned: Vec<KeyRange>,
    /// The other nodes that this one is connected to, in ascending order.
    pub connected: Vec<NodeId>,
    /// All nodes of the cluster in ascending order, including those that were lost or removed.
    /// [`Engine::nodes`](crate::Engine::nodes) has more details.
    pub nodes: Vec<(NodeId, MemberState)>,
    /// The number of replicas that each shard gets as soon as there are enough nodes.
    pub copies: usize,
    /// Problems of the node.
    pub health: Health,
}

/// Whether a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node runs.
    Running,
    /// The node is shutting down: new calls are refused.
    Stopping,
    /// The node was shut down, or its last handle was dropped. Another engine can use its directory.
    Stopped,
    /// The node has stopped itself after a failure, to protect its data.
    Failed {
        /// As in [`Engine::failure`](crate::Engine::failure).
        reason: String,
    },
}

impl NodeState {
    /// True if the node has ended. To continue, open a new engine.
    pub fn is_over(&self) -> bool {
        matches!(self, NodeState::Stopped | NodeState::Failed { .. })
    }
}

impl Status {
    pub(crate) fn new(
        node_id: NodeId,
        cluster_name: &str,
        state: NodeState,
        mut shards: Vec<ShardStatus>,
        mut connected: Vec<NodeId>,
        nodes: Vec<(NodeId, MemberState)>,
        health: Health,
    ) -> Status {
        shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
        connected.sort_unstable();
        let cluster_name = cluster_name.to_owned();
        let (unreached, unowned, copies) = (Vec::new(), Vec::new(), 0);
        Status {
            node_id,
            cluster_name,
            state,
            shards,
            unreached,
            unowned,
            connected,
            nodes,
            copies,
            health,
        }
    }

    /// True if this status and `other` differ at most in numbers, such as log positions.
    pub(crate) fn is_alike(&self, other: &Status) -> bool {
        let alike = |a: &ShardStatus, b: &ShardStatus| {
            a.group == b.group
                && a.range == b.range
                && a.epoch == b.epoch
                && a.role == b.role
                && a.leader == b.leader
                && a.term == b.term
                && a.suspect == b.suspect
                && a.needs_snapshot == b.needs_snapshot
                && a.installing == b.installing
                && a.nodes == b.nodes
        };
        self.node_id == other.node_id
            && self.state == other.state
            && self.cluster_name == other.cluster_name
            && self.connected == other.connected
            && self.unreached == other.unreached
            && self.unowned == other.unowned
            && self.nodes == other.nodes
            && self.health.is_alike(&other.health)
            && self.shards.len() == other.shards.len()
            && self.shards.iter().zip(&other.shards).all(|(a, b)| alike(a, b))
    }

    /// True if the node runs and knows a leader for every shard with a replica here, so that it can
    /// serve requests. A node without replicas needs a connection to another node.
    pub fn is_ready(&self) -> bool {
        self.state == NodeState::Running
            && !(self.shards.is_empty() && self.connected.is_empty())
            && self.shards.iter().all(|shard| shard.leader.is_some())
    }

    /// Recommendations for the operator, one sentence each: about keys that are closed while a backup is
    /// being restored. Usually empty.
    pub fn hints(&self) -> Vec<String> {
        if self.health.restoring.is_empty() {
            return Vec::new();
        }
        vec![
            "A backup is being restored, and requests for its keys are refused meanwhile. If no restore is \
             running, repeat it, or end it with `flotilla backup restore --cancel`"
                .to_owned(),
        ]
    }

    /// Number of shards that this node leads.
    pub fn shards_led(&self) -> usize {
        if self.state.is_over() {
            return 0;
        }
        self.shards.iter().filter(|shard| shard.role == Role::Leader).count()
    }
}
