//! The interface through which a lane sends messages to other nodes.
//!
//! A lane collects the effects of all its replicas and hands the messages over once per turn and
//! peer. The layer above implements [`Outbox`]; this crate does not know the transport.

use crate::descriptor::NodeId;
use crate::heartbeats::{LaneGenerations, LaneHeartbeat};
use crate::members::ReplicaNote;
use crate::request::{Answer, Refusal};
use crate::snapshot::SnapshotMessage;
use flotilla_raft::{Index, Message, ReplicaId};
use flotilla_storage::GroupId;

/// A Raft message with its group and replicas.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupMessage {
    /// The group.
    pub group: GroupId,
    /// The sending replica.
    pub from: ReplicaId,
    /// The receiving replica. Any other replica must ignore the message.
    pub to: ReplicaId,
    /// The generations of the lanes that send heartbeats for both replicas; only on heartbeats and
    /// their replies.
    pub generations: LaneGenerations,
    /// Extra data carried with the Raft message; only between releases that support it.
    pub piggyback: Option<Piggyback>,
    /// The Raft message.
    pub message: Message,
}

/// Data that travels with a Raft message of a leader or a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piggyback {
    /// The shard's clock, milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// The highest log index that the follower has acknowledged in the current term.
    pub acknowledged: Index,
}

/// A message to another node.
#[derive(Clone, Debug, PartialEq)]
pub enum OutboundMessage {
    /// A Raft message from one replica to another. May be lost: Raft retries.
    Raft(GroupMessage),
    /// The reply to a request that another node forwarded.
    Reply {
        /// The request's id, chosen by the node that forwarded it.
        id: u64,
        /// The reply.
        result: Result<Answer, Refusal>,
    },
    /// A heartbeat from one lane to the lanes of another node. May be lost: lanes repeat
    /// heartbeats.
    LaneHeartbeat(LaneHeartbeat),
    /// A note on whether a replica exists. It may be lost, so it is repeated.
    Note(ReplicaNote),
    /// Between the snapshot services of two nodes. May be lost: they retry.
    Snapshot(SnapshotMessage),
}

/// Sends messages to other nodes.
pub trait Outbox: Send + Sync {
    /// Queues `outbound` for `node`. Never blocks. Messages that cannot be sent are dropped: Raft
    /// retries, and a caller whose reply is lost learns that its outcome is unknown.
    fn send(&self, node: NodeId, outbound: Vec<OutboundMessage>);
}
