//! Events that the snapshot service reports to replicas.

use super::exchange::message::TransferId;
use crate::descriptor::NodeId;
use bytes::Bytes;
use flotilla_raft::{Position, ReplicaId, Term};
use flotilla_storage::GroupId;
use flotilla_storage::store::Shard;

/// An event about the snapshots of one group.
pub enum SnapshotEvent {
    /// Exports are being sent, the oldest of them at `position`: the log after it must stay, or the
    /// follower would need another snapshot at once. Replaces the previous position.
    Pinned {
        /// The group.
        group: GroupId,
        /// The last entry in the export.
        position: Position,
    },
    /// No export of the group is being sent any more.
    Unpinned {
        /// The group.
        group: GroupId,
    },
    /// The follower has installed the snapshot.
    Sent {
        /// The group.
        group: GroupId,
        /// The follower.
        to: ReplicaId,
        /// The snapshot's position.
        position: Position,
    },
    /// The transfer failed, or its outcome is unknown. It may be retried.
    Failed {
        /// The group.
        group: GroupId,
        /// The follower.
        to: ReplicaId,
    },
    /// The rows of this node are damaged and cannot be exported.
    ExportDamaged {
        /// The group.
        group: GroupId,
        /// The generation of the damaged rows: see [`Shard::generation`].
        generation: u64,
    },
    /// A peer offers a snapshot. Reply with
    /// [`SnapshotHandle::offer_answer`](super::SnapshotHandle::offer_answer).
    Offered {
        /// The group.
        group: GroupId,
        /// The offered transfer; unique together with `from`.
        transfer: TransferId,
        /// The offering node.
        from: NodeId,
        /// The replica that is to install the snapshot.
        to: ReplicaId,
        /// The offering leader's term.
        term: Term,
        /// The snapshot's position.
        position: Position,
    },
    /// A complete, verified snapshot is ready. Reply with
    /// [`SnapshotHandle::install`](super::SnapshotHandle::install) or
    /// [`SnapshotHandle::discard`](super::SnapshotHandle::discard).
    Received {
        /// The group.
        group: GroupId,
        /// The transfer.
        transfer: TransferId,
        /// The sending node.
        from: NodeId,
        /// The snapshot's position.
        position: Position,
    },
    /// The snapshot has durably replaced the group's rows.
    Installed {
        /// The group.
        group: GroupId,
        /// The snapshot's position.
        position: Position,
        /// The metadata that the sender had stored with its rows.
        meta: Bytes,
        /// The new rows. Replaces the replica's shard.
        shard: Shard,
    },
    /// The snapshot is missing, or could not be installed. The shard's rows are unchanged.
    InstallFailed {
        /// The group.
        group: GroupId,
        /// The snapshot's position.
        position: Position,
    },
}

impl SnapshotEvent {
    /// The group of the event.
    pub fn group(&self) -> GroupId {
        match self {
            SnapshotEvent::Pinned { group, .. }
            | SnapshotEvent::Unpinned { group }
            | SnapshotEvent::Sent { group, .. }
            | SnapshotEvent::Failed { group, .. }
            | SnapshotEvent::ExportDamaged { group, .. }
            | SnapshotEvent::Offered { group, .. }
            | SnapshotEvent::Received { group, .. }
            | SnapshotEvent::Installed { group, .. }
            | SnapshotEvent::InstallFailed { group, .. } => *group,
        }
    }
}

/// Delivers events to replicas. Called on the service's thread: implementations enqueue and return.
pub trait SnapshotSink: Send + Sync {
    /// Delivers `event` to the replica of [`SnapshotEvent::group`]; dropped if there is none.
    fn snapshot_event(&self, event: SnapshotEvent);

    /// Reports all snapshots that are being sent: their groups, their receivers, and the bytes so far.
    fn snapshots_sent(&self, _sent: Vec<(GroupId, NodeId, u64)>) {}

    /// The service's thread has panicked because of a bug. Requests get no reply any more.
    fn snapshots_panicked(&self, message: &str) {
        tracing::error!(message, "the snapshot service panicked");
    }
}
