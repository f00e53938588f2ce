//! Why a recovery is refused or interrupted, in words for operators.

use crate::error::RouteError;
use flotilla_shard::{GroupId, NodeId};

/// Why a forced recovery cannot proceed. The messages say what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForcedRecoveryError {
    /// No node is named as lost, or the node that received the command is.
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
    /// A node does not respond, but was not named as lost.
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
    /// The lost nodes have not been unreachable for long enough, and may only be down briefly.
    #[error("the lost nodes were heard less than 10 seconds ago: try again in {} seconds", seconds.max(&1))]
    TooEarly {
        /// Seconds until a recovery is allowed.
        seconds: u64,
    },
    /// Another recovery has begun, or the logs have changed.
    #[error("the shards have changed meanwhile, or another operator recovers them too: try again")]
    Changed,
    /// This shard would lose more data than in the plan that the operator was shown.
    #[error(
        "less is left of shard {} than was shown before: run the command without --apply, and decide again", .0.0
    )]
    Worse(GroupId),
    /// More keys would be lost than in the plan that the operator was shown.
    #[error(
        "more keys are missing than was shown before: run the command without --apply, and decide again"
    )]
    MoreMissing,
    /// A node failed to save the rows that its replica has to delete.
    #[error(
        "node {node} has not set aside the rows that shard {} gives up: {reason}. No row was deleted: repeat the command, \
         after making room if the disk is full", .group.0
    )]
    NotSetAside {
        /// The node of the replica.
        node: NodeId,
        /// The replica's shard.
        group: GroupId,
        /// The reason that the node reported.
        reason: String,
    },
    /// Rows that a replica has to delete are unreadable, so they cannot be saved first.
    #[error(
        "rows that shard {} has to give up are damaged on node {node}, and cannot be set aside: copy the data directory of \
         that node, then add --begin-empty", .group.0
    )]
    Damaged {
        /// The node of the replica.
        node: NodeId,
        /// The replica's shard.
        group: GroupId,
    },
    /// A shard cannot be reached.
    #[error(transparent)]
    Route(#[from] RouteError),
}
