//! The interface of the snapshot service for the rest of the node. Its functions never block.

use super::exchange::IncomingId;
use super::exchange::message::{SnapshotMessage, TransferId};
use crate::descriptor::NodeId;

use crossbeam_channel::Sender;
use flotilla_raft::{ReplicaId, Term};
use flotilla_storage::GroupId;
use flotilla_storage::store::{Shard, StoreError};

/// All inputs of the service.
pub(crate) enum Input {
    Command(Command),
    /// From the store: a chunk was written.
    Written {
        key: IncomingId,
        number: u64,
        result: Result<(), StoreError>,
    },
    /// From the store: the import was verified.
    Verified {
        key: IncomingId,
        result: Result<(), StoreError>,
    },
    /// From the store: the rows were replaced.
    Swapped {
        key: IncomingId,
        result: Result<Box<Shard>, StoreError>,
    },
}

/// Requests of lanes, and events of the transport.
#[derive(Debug)]
pub(crate) enum Command {
    Send { group: GroupId, node: NodeId, to: ReplicaId, term: Term },
    Cancel { group: GroupId },
    OfferAnswer { from: NodeId, transfer: TransferId, wanted: bool },
    Install { group: GroupId, from: NodeId, transfer: TransferId },
    Discard { from: NodeId, transfer: TransferId },
    Receive { from: NodeId, messages: Vec<SnapshotMessage> },
    Connected(NodeId),
    Shutdown,
}

/// A handle to the snapshot service of one node. Clones share the service. After a shutdown every
/// call is ignored.
#[derive(Clone, Debug)]
pub struct SnapshotHandle {
    sender: Option<Sender<Input>>,
}

impl SnapshotHandle {
    pub(crate) fn new(sender: Sender<Input>) -> SnapshotHandle {
        SnapshotHandle { sender: Some(sender) }
    }

    /// A handle without a service, for a node without peers: it neither sends nor receives
    /// snapshots.
    pub fn unconnected() -> SnapshotHandle {
        SnapshotHandle { sender: None }
    }

    fn put(&self, command: Command) {
        if let Some(sender) = &self.sender
            && sender.send(Input::Command(command)).is_err()
        {
            tracing::debug!("a message for the snapshot service arrived after its shutdown");
        }
    }

    pub(crate) fn shutdown(&self) {
        self.put(Command::Shutdown);
    }

    /// Sends a snapshot of `group`, which is led on this node, to the follower `to`. Ends with
    /// [`SnapshotEvent::Sent`](super::SnapshotEvent::Sent) or
    /// [`SnapshotEvent::Failed`](super::SnapshotEvent::Failed), unless it is cancelled. A second
    /// call for the same follower while the first is in progress changes nothing.
    pub fn send(&self, group: GroupId, to: (NodeId, ReplicaId), term: Term) {
        self.put(Command::Send { group, node: to.0, to: to.1, term });
    }

    /// The replica of `group` no longer leads: ends every transfer that sends for it, with no event
    /// except [`SnapshotEvent::Unpinned`](super::SnapshotEvent::Unpinned).
    pub fn cancel(&self, group: GroupId) {
        self.put(Command::Cancel { group });
    }

    /// The reply to [`SnapshotEvent::Offered`](super::SnapshotEvent::Offered).
    pub fn offer_answer(&self, from: NodeId, transfer: TransferId, wanted: bool) {
        self.put(Command::OfferAnswer { from, transfer, wanted });
    }

    /// Replaces the replica's rows with the snapshot of
    /// [`SnapshotEvent::Received`](super::SnapshotEvent::Received). The replica's intent must be
    /// durable, and memtables that it froze must have been submitted before. Always ends with
    /// [`SnapshotEvent::Installed`](super::SnapshotEvent::Installed) or
    /// [`SnapshotEvent::InstallFailed`](super::SnapshotEvent::InstallFailed).
    pub fn install(&self, group: GroupId, from: NodeId, transfer: TransferId) {
        self.put(Command::Install { group, from, transfer });
    }

    /// The replica no longer needs an offered or received snapshot.
    pub fn discard(&self, from: NodeId, transfer: TransferId) {
        self.put(Command::Discard { from, transfer });
    }

    /// Handles messages of another node.
    pub fn receive(&self, from: NodeId, messages: Vec<SnapshotMessage>) {
        self.put(Command::Receive { from, messages });
    }

    /// Messages to `node` can be sent from now on. Earlier ones may be lost, so the other end is
    /// informed at once of the state of all transfers. Without this call the timeouts would notice.
    pub fn connected(&self, node: NodeId) {
        self.put(Command::Connected(node));
    }
}
