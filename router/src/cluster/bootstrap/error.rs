//! Errors that prevent a node from joining the bootstrap of its cluster. Their texts say what to do.

use super::StoreError;
use flotilla_shard::NodeId;

/// Why [`agree`](super::agree) failed. Retrying cannot help with any of these errors.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BootstrapError {
    /// The options are invalid on their own.
    #[error("{0}")]
    BadOptions(String),
    /// Another node, or the directory, belongs to a cluster of another name.
    #[error(
        "this node is configured for the cluster {mine:?}, but {who} belongs to {theirs:?}: \
         correct --cluster-name, or the address of that peer"
    )]
    OtherCluster {
        /// The cluster name that is configured on this node.
        mine: String,
        /// The name found.
        theirs: String,
        /// The node or directory that has the conflicting cluster name.
        who: String,
    },
    /// Another node has the same cluster name, but a different cluster id.
    #[error(
        "{who} belongs to another cluster of the same name (id {theirs:032x}, not {mine:032x}): \
         two clusters cannot be joined; correct --peers, or start this node on its own directory"
    )]
    OtherClusterId {
        /// The cluster id of this node.
        mine: u128,
        /// The cluster id of the other node.
        theirs: u128,
        /// The other node.
        who: String,
    },
    /// The nodes list different peers.
    #[error(
        "contradictory peer lists: this node lists the nodes {mine}, but {who} lists {theirs}: \
         give all nodes the same --peers, or none to a node that was restored from a backup"
    )]
    OtherPeers {
        /// The peers that are configured on this node.
        mine: String,
        /// The nodes that the other node lists.
        theirs: String,
        /// The other node.
        who: String,
    },
    /// The cluster has other shard boundaries.
    #[error(
        "this node was started with {mine}, but {who} has {theirs}: start all nodes with the \
         same --shards or --split-at as at the cluster's bootstrap (shards are chosen once)"
    )]
    OtherShards {
        /// The shards that are configured on this node.
        mine: String,
        /// The shards found.
        theirs: String,
        /// The node or directory that has the conflicting shards.
        who: String,
    },
    /// The cluster was bootstrapped with another data directory of this node.
    #[error(
        "{who} knows node {me} with another data directory (incarnation {known:016x}, this one is \
         {mine:016x}): having forgotten its votes it would vote twice. Restore the original \
         directory of node {me}; if it is lost, start a new node with --join and an empty directory, \
         without node_id and peers, and give this one up with `flotilla node replace {me}`. Only if \
         the cluster never came up: start all nodes again with new data directories"
    )]
    OtherIncarnation {
        /// This node.
        me: NodeId,
        /// The incarnation of this directory.
        mine: u64,
        /// The incarnation in the bootstrap record.
        known: u64,
        /// The node that has the record.
        who: String,
    },
    /// The directory is the right one, but it lost the bootstrap record that it had stored.
    #[error(
        "{who} holds a bootstrap record that this directory of node {me} had stored and no longer \
         has: the directory lost durable data (restored from an early copy?). Restore a complete \
         one"
    )]
    RecordLost {
        /// This node.
        me: NodeId,
        /// The node that has the record.
        who: String,
    },
    /// This node is not a member of the cluster.
    #[error(
        "node {me} is not a member of the cluster that {who} belongs to (members: {members}): \
         correct --node-id or --peers, or join the cluster with --join and an empty directory"
    )]
    NotAMember {
        /// This node.
        me: NodeId,
        /// The node that has the record.
        who: String,
        /// The members of the cluster.
        members: String,
    },
    /// Another running node has this node's id.
    #[error(
        "two nodes claim the id {me}: {who} knows another one that is running. Give each node \
         its own --node-id"
    )]
    DuplicateNode {
        /// The shared id.
        me: NodeId,
        /// The node that noticed.
        who: String,
    },
    /// Another node responds at a peer's address.
    #[error(
        "the address {address} is listed for node {listed}, but {found} answers there: correct \
         --peers"
    )]
    WrongAddress {
        /// The peer address, as configured on this node.
        address: String,
        /// The node for which `address` is listed.
        listed: NodeId,
        /// The node that responded.
        found: String,
    },
    /// The other node uses another format version.
    #[error(
        "{who} uses format version {theirs}, this node {mine}: run releases of the same format \
         on all nodes"
    )]
    OtherFormat {
        /// The version of this release.
        mine: u32,
        /// The version of the other node.
        theirs: u32,
        /// The other node.
        who: String,
    },
    /// A peer refused this node.
    #[error("{who} refused: {reason}")]
    Refused {
        /// The peer.
        who: String,
        /// The peer's reason for refusing.
        reason: String,
    },
    /// The bootstrap record could not be read or written.
    #[error("the bootstrap record cannot be {action}: {source}")]
    Store {
        /// "read" or "written".
        action: &'static str,
        /// The cause.
        source: StoreError,
    },
    /// The peer port cannot be used.
    #[error("the peer port cannot be used: {0}")]
    Listener(#[source] std::io::Error),
}
