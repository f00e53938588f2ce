//! The list of a cluster's nodes: their ids, addresses and membership states.
//!
//! The [`NodeList`] is one row of the meta group (Raft group 0). Every node keeps the newest version that it has seen and
//! passes it on to its peers, so nodes can find each other while the meta group is unavailable.
//!
//! Invariants:
//!
//! * A node id is never reused for another data directory.
//! * Of two lists of a cluster, the one with the higher version is newer. Lists are never merged.
//!
//! What is absent: the changes that are allowed (`cluster/membership`), and storing the list on disk.

use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, GroupId, NodeId, Reader, Writer};
use std::collections::BTreeMap;

/// The group that holds the node list.
pub const META_GROUP: GroupId = GroupId(0);

/// The number of voters of a shard, unless the cluster began with more nodes or `copies` is set.
const COPIES_DEFAULT: usize = 3;

/// All nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeList {
    /// Increases by one with each change of the list. The list at bootstrap has version 1.
    pub version: u64,
    /// The nodes, including removed nodes.
    pub nodes: BTreeMap<NodeId, ListedNode>,
    /// The number of voters that each shard should have; `None`: as many as the cluster had nodes at
    /// its bootstrap, and three once a cluster of one or two has grown.
    pub copies: Option<u8>,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedNode {
    /// The incarnation that identifies the node's data directory.
    pub incarnation: u64,
    /// The node's peer address, `host:port`. Empty if it has none yet.
    pub address: String,
    /// The node's membership state.
    pub state: MemberState,
    /// True if the node took part in the cluster's bootstrap.
    pub is_founder: bool,
}

/// The membership state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum MemberState {
    /// The node has joined the cluster, and is receiving its share of the replicas.
    Joining,
    /// The node is a full member and keeps its replicas.
    Member,
    /// The node's replicas are being moved to other nodes.
    Draining,
    /// The node's data is lost. Its replicas are replaced on other nodes, and it can never rejoin.
    Lost,
    /// The node holds no replicas, and can never rejoin.
    Removed,
}

impl MemberState {
    const ALL: [MemberState; 5] = [
        MemberState::Joining,
        MemberState::Member,
        MemberState::Draining,
        MemberState::Lost,
        MemberState::Removed,
    ];

    /// One of `joining`, `member`, `draining`, `lost`, `removed`.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberState::Joining => "joining",
            MemberState::Member => "member",
            MemberState::Draining => "draining",
            MemberState::Lost => "lost",
            MemberState::Removed => "removed",
        }
    }

    /// True if the node is lost or removed, and can never rejoin.
    pub fn has_left(self) -> bool {
        matches!(self, MemberState::Lost | MemberState::Removed)
    }

    /// True if replicas may stay on the node and move to it.
    pub(crate) fn is_usable(self) -> bool {
        matches!(self, MemberState::Joining | MemberState::Member)
    }
}

impl NodeList {
    /// The least number of bytes of an encoded list.
    pub const ENCODED_BYTES_MIN: usize = 8 + 1 + 4;

    /// The number of voters that each shard gets as soon as there are enough nodes.
    pub fn copies_wanted(&self) -> usize {
        let founders = self.nodes.values().filter(|node| node.is_founder).count();
        self.copies.map_or(founders.max(COPIES_DEFAULT), usize::from)
    }

    /// The nodes that replicas may move to, reachable or not.
    pub fn usable(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, listed)| listed.state.is_usable()).map(|(node, _)| *node)
    }

    /// Encodes the list.
    pub fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        self.encode(&mut Writer::new(&mut buffer));
        buffer.freeze()
    }

    /// Appends the list's bytes to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.version);
        out.u8(self.copies.unwrap_or(0));
        out.u32(self.nodes.len() as u32);
        for (node, listed) in &self.nodes {
            out.u64(node.0);
            out.u64(listed.incarnation);
            out.bytes(listed.address.as_bytes());
            out.u8(listed.state as u8);
            out.bool(listed.is_founder);
        }
    }

    /// Reads the bytes that [`NodeList::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<NodeList, DecodeError> {
        let version = input.u64()?;
        let copies = Some(input.u8()?).filter(|copies| *copies > 0);
        let mut nodes = BTreeMap::new();
        for _ in 0..input.count(8 + 8 + 4 + 2)? {
            let (node, incarnation) = (NodeId(input.u64()?), input.u64()?);
            let address = String::from_utf8(input.bytes()?.to_vec())
                .map_err(|_| DecodeError("the address of a node is not text"))?;
            let state = MemberState::ALL.get(usize::from(input.u8()?)).copied();
            let state = state.ok_or(DecodeError("a node has an unknown state"))?;
            let is_founder = input.bool()?;
            nodes.insert(node, ListedNode { incarnation, address, state, is_founder });
        }
        Ok(NodeList { version, nodes, copies })
    }
}
