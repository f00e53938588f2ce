//! What a lane passes on because no replica of its own can handle it: messages for replicas that do
//! not live here, and replicas that their groups have removed.
//!
//! What is absent: the decisions (`lifecycle` in the crate's root).

use crate::descriptor::{Descriptor, NodeId};
use crate::members::ReplicaNote;
use flotilla_raft::ReplicaId;
use flotilla_storage::GroupId;

/// Decides about replicas that begin or end on this node. Called on lanes: must not block.
pub(crate) trait LifecycleEvents: Send + Sync {
    /// `from` has sent a Raft message to a replica that this node does not host.
    fn addressed(&self, from: NodeId, group: GroupId, replica: ReplicaId);
    /// `from` has sent a note about a group that has no replica here.
    fn noted(&self, from: NodeId, note: ReplicaNote);
    /// A new group begins with its only replica here.
    fn founded(&self, descriptor: Descriptor);
    /// The group has removed its replica on this node.
    fn removed(&self, group: GroupId, replica: ReplicaId);
    /// The journal has recorded the death of the group's replica.
    fn journal_done(&self, group: GroupId);
    /// The store has removed the rows of the group.
    fn store_done(&self, group: GroupId);
}
