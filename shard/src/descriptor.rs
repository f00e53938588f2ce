//! A shard's descriptor: its key range, its epoch, and the nodes of its replicas.
//!
//! Invariants:
//!
//! * The group itself is the source of truth for its descriptor; all others hold copies that are
//!   ordered by [`Epoch`].
//! * Replica ids are never reused within a group, node ids never within a cluster.
//!
//! What is absent: the leader (that is a hint, see the status), and addresses (those may change).

use crate::codec;
use crate::codec::Codec;
use bytes::Bytes;
use flotilla_raft::ReplicaId;
use flotilla_storage::{GroupId, KeyRange};
use std::fmt;

/// Identifies one node: a data directory with an identity. Chosen by the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

codec! { struct NodeId(u64) }

impl NodeId {
    /// The ids from this one on stand for the connections of clients without data.
    pub const FIRST_CLIENT: NodeId = NodeId(1 << 63);
}

/// The group that holds the list of the cluster's nodes. It has a key space of its own, and is no
/// shard of the users' keys.
pub const META_GROUP: GroupId = GroupId(0);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Orders the descriptors of one group. Compared field by field: both only ever grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    /// Grows with each change of the range: a split or a merge adds one or more.
    pub version: u64,
    /// Grows with each change of the members.
    pub conf_version: u64,
}

codec! {
    #[inline]
    struct Epoch { version, conf_version }
}

impl Epoch {
    /// The epoch of every new group.
    pub const FIRST: Epoch = Epoch { version: 1, conf_version: 1 };
}

/// One replica of a group and the node that hosts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaDescriptor {
    /// The hosting node.
    pub node: NodeId,
    /// Identifies the replica within its group; never reused, even on the same node.
    pub replica: ReplicaId,
}

codec! { struct ReplicaDescriptor { node, replica } }

/// A shard as its group describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Descriptor {
    /// The Raft group that holds the range.
    pub group: GroupId,
    /// The keys that the group holds, exclusively at this epoch.
    pub range: KeyRange,
    /// Orders this descriptor among all of the group.
    pub epoch: Epoch,
    /// The group's voters, in ascending order of node id.
    pub replicas: Vec<ReplicaDescriptor>,
}

codec! { pub struct Descriptor { group, range, epoch, replicas } }

impl Descriptor {
    /// The least number of bytes of an encoded descriptor: group, an empty range, epoch, a count of
    /// replicas.
    pub const ENCODED_BYTES_MIN: usize = <Descriptor as Codec>::BYTES_MIN;

    /// The node that hosts `replica`, if it is a member.
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.replicas.iter().find(|r| r.replica == replica).map(|r| r.node)
    }

    /// The replica that `node` hosts, if any.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas.iter().find(|r| r.node == node).map(|r| r.replica)
    }

    /// The replica that should lead if it can. Groups rotate through their nodes, so that leaders
    /// are spread evenly; every node computes the same replica.
    pub fn preferred(&self) -> ReplicaDescriptor {
        self.replicas[(self.group.0 % self.replicas.len() as u64) as usize]
    }

    /// The encoded descriptor, in a buffer of its own.
    pub fn to_bytes(&self) -> Bytes {
        codec::to_bytes(self)
    }
}
