//! Why a recovery is refused or interrupted, in words for operators.

use crate::error::RouteError;
use flotilla_shard::{GroupId, NodeId};

/// Why a recovery cannot go on. The texts say what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForcedRecoveryError {
    /// No node is named, or all are.
    #[error("name the lost nodes, and ask one of the others")]
    NoneLeft,
    /// There is no such node.
    #[error("there is no node {node}; the nodes are {known}")]
    UnknownNode {
        /// The id that was given.
        node: NodeId,
        /// The ids of all nodes that have not left.
        known: String,
    },
    /// A node that was named as lost responds.
    #[error("node {0} responds, so it is not lost. If its disk is, stop it first")]
    Responds(NodeId),
    /// A node is neither lost nor there.
    #[error(
        "node {0} does not respond, and is not named as lost: start it. If it is lost for good, add it to the others"
    )]
    Silent(NodeId),
    /// A node runs an older release.
    #[error(
        "node {0} runs an older release, which cannot recover: upgrade the nodes that are left first"
    )]
    OlderRelease(NodeId),
    /// The data have the format of the first release.
    #[error(
        "the data have the format of the first release, whose shards cannot change their members: use `flotilla recover \
         --data-dir`"
    )]
    OlderFormat,
    /// The nodes may only be away for a moment.
    #[error("the lost nodes were heard less than 10 seconds ago: try again in {} seconds", seconds.max(&1))]
    TooEarly {
        /// Time until then.
        seconds: u64,
    },
    /// Another recovery has begun, or the logs have changed.
    #[error("the shards have changed meanwhile, or another operator recovers them too: try again")]
    Changed,
    /// Less would be kept than the operator was shown.
    #[error(
        "less is left of shard {} than was shown before: run the command without --apply, and decide again", .0.0
    )]
    Worse(GroupId),
    /// More keys would be given up than the operator was shown.
    #[error(
        "more keys are missing than was shown before: run the command without --apply, and decide again"
    )]
    MoreMissing,
    /// Rows that a copy has to give up are not safe yet.
    #[error(
        "node {node} has not set aside the rows that shard {} gives up: {reason}. No row was deleted: repeat the command, \
         after making room if the disk is full", .group.0
    )]
    NotSetAside {
        /// The node of the copy.
        node: NodeId,
        /// Its shard.
        group: GroupId,
        /// What the node has answered.
        reason: String,
    },
    /// Rows that a copy has to give up cannot be read.
    #[error(
        "rows that shard {} has to give up are damaged on node {node}, and cannot be set aside: copy the data directory of \
         that node, then add --begin-empty", .group.0
    )]
    Damaged {
        /// The node of the copy.
        node: NodeId,
        /// Its shard.
        group: GroupId,
    },
    /// A shard cannot be reached.
    #[error(transparent)]
    Route(#[from] RouteError),
}
