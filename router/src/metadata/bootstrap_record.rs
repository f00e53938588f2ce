//! The record of a cluster's bootstrap, and its bytes.

use super::cells::{Cell, founding_cells};
use bytes::{BufMut, Bytes, BytesMut};
use flotilla_shard::{
    DecodeError, Descriptor, Epoch, GroupId, KeyRange, NodeId, Reader, ReplicaDescriptor,
    ReplicaId, Writer, codec,
};
use std::collections::BTreeMap;

/// Version of all formats that the nodes of a cluster share: journal, store, commands. Fixed at the
/// bootstrap.
pub const FORMAT_VERSION: u32 = 1;

/// The upper 32 bits of the id of a cluster that has automatic placement enabled from the start.
/// Earlier releases chose all bits at random. As part of the id, this marker is durable on all
/// nodes from the first moment, in a form that those releases can read.
const AUTOMATIC: u128 = 0x706c_616e;

/// The result of a cluster's bootstrap. Never changes; members and shards may change later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapRecord {
    /// [`FORMAT_VERSION`] of the nodes that agreed.
    pub format_version: u32,
    /// The name that the operator chose.
    pub cluster_name: String,
    /// Distinguishes clusters of the same name: see [`BootstrapRecord::new_cluster_id`].
    pub cluster_id: u128,
    /// All nodes at the time of the bootstrap.
    pub nodes: BTreeMap<NodeId, BootstrapNode>,
    /// The first key of each shard but the first: strictly ascending, none empty. Read them with
    /// [`BootstrapRecord::borders`]: in a cluster that was founded on cells, an empty key and the
    /// encoded cells follow. Programs build this struct by literal, so it cannot gain a field.
    pub split_keys: Vec<Bytes>,
}

/// A node at the time of the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapNode {
    /// The incarnation that identifies the node's data directory.
    pub incarnation: u64,
    /// The node's address as the coordinator lists it. Addresses may change later.
    pub address: String,
}

/// The settings of a founder that decide where the initial shards are placed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FounderTraits {
    /// The number of voters of each shard, if it is configured.
    pub copies: Option<u8>,
    /// The founder's zone; empty if it has none.
    pub zone: String,
}

codec! { struct FounderTraits { copies, zone } }

impl FounderTraits {
    /// The [`BootstrapRecord::cells`] for these founders. If they name different numbers of copies,
    /// the highest counts, so that none gets less redundancy than it asks for, also by default.
    pub fn cells(founders: &BTreeMap<NodeId, FounderTraits>, shards: usize) -> Vec<Cell> {
        let copies =
            founders.values().map(|it| it.copies.map_or(founders.len(), usize::from)).max();
        let zones = founders.iter().map(|(node, founder)| (*node, &founder.zone[..])).collect();
        founding_cells(&zones, copies.unwrap_or(0), shards)
    }
}

impl BootstrapRecord {
    /// Generates the id of a new cluster: 96 random bits below the marker for automatic placement.
    pub fn new_cluster_id() -> u128 {
        AUTOMATIC << 96 | rand::random::<u128>() >> 32
    }

    /// True if automatic placement is enabled from the start. If an earlier release created the
    /// cluster, placement is paused until an operator resumes it.
    pub fn begins_automatic(&self) -> bool {
        self.cluster_id >> 96 == AUTOMATIC
    }

    /// This record with `cells` in place of its own.
    #[must_use]
    pub fn with_cells(mut self, cells: Vec<Cell>) -> BootstrapRecord {
        self.split_keys.truncate(self.borders().len());
        if !cells.is_empty() {
            self.split_keys.extend([Bytes::new(), codec::to_bytes(&cells)]);
        }
        self
    }

    /// The first key of each initial shard but the first.
    pub fn borders(&self) -> &[Bytes] {
        match &self.split_keys[..] {
            [borders @ .., separator, _cells] if separator.is_empty() => borders,
            borders => borders,
        }
    }

    /// The voters of the initial shards, which take these cells in turn. Empty if every node holds
    /// every shard; releases before format 20 read no other record.
    pub fn cells(&self) -> Vec<Cell> {
        let encoded = self.split_keys.get(self.borders().len() + 1);
        encoded.and_then(|bytes| codec::from_bytes(bytes.clone()).ok()).unwrap_or_default()
    }

    /// The initial shards: groups `1..=N` in key order, each with one replica per node of its cell. A
    /// replica's id is that of its node.
    pub fn descriptors(&self) -> Vec<Descriptor> {
        let mut cells = self.cells();
        if cells.is_empty() {
            cells.push(self.nodes.keys().copied().collect());
        }
        let replica = |node: &NodeId| ReplicaDescriptor { node: *node, replica: ReplicaId(node.0) };
        let starts = std::iter::once(Bytes::new()).chain(self.borders().iter().cloned());
        let ends = self.borders().iter().cloned().map(Some).chain(std::iter::once(None));
        starts
            .zip(ends)
            .zip((1..).zip(cells.iter().cycle()))
            .map(|((start, end), (group, cell))| Descriptor {
                group: GroupId(group),
                range: KeyRange { start, end },
                epoch: Epoch::FIRST,
                replicas: cell.iter().map(replica).collect(),
            })
            .collect()
    }

    /// Encodes the record, with a checksum at the end.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u32(self.format_version);
        out.bytes(self.cluster_name.as_bytes());
        out.u64(self.cluster_id as u64);
        out.u64((self.cluster_id >> 64) as u64);
        out.u32(self.nodes.len() as u32);
        for (node, listed) in &self.nodes {
            out.u64(node.0);
            out.u64(listed.incarnation);
            out.bytes(listed.address.as_bytes());
        }
        out.u32(self.borders().len() as u32);
        self.borders().iter().for_each(|key| out.bytes(key));
        let cells = self.cells();
        if !cells.is_empty() {
            out.put(&cells);
        }
        let checksum = crc32c::crc32c(&buffer);
        buffer.put_u32_le(checksum);
        buffer.freeze()
    }

    /// Decodes the bytes of [`BootstrapRecord::encode`].
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the checksum fails, bytes are missing or left over, or a field is invalid.
    pub fn decode(mut bytes: Bytes) -> Result<BootstrapRecord, DecodeError> {
        if bytes.len() < 4 {
            return Err(DecodeError("the bootstrap record ends early"));
        }
        let checksum = bytes.split_off(bytes.len() - 4);
        if crc32c::crc32c(&bytes).to_le_bytes() != checksum[..] {
            return Err(DecodeError("the bootstrap record fails its checksum"));
        }
        let mut input = Reader::new(bytes);
        let format_version = input.u32()?;
        let cluster_name = text(&mut input)?;
        let cluster_id = u128::from(input.u64()?) | u128::from(input.u64()?) << 64;
        let mut nodes = BTreeMap::new();
        for _ in 0..input.count(20)? {
            let node = NodeId(input.u64()?);
            let incarnation = input.u64()?;
            nodes.insert(node, BootstrapNode { incarnation, address: text(&mut input)? });
        }
        let split_keys = split_keys(&mut input)?;
        let cells: Vec<Cell> = if input.remaining() > 0 { input.take()? } else { Vec::new() };
        input.finish()?;
        let is_valid = |cell: &Cell| {
            !cell.is_empty()
                && cell.is_sorted_by(|a, b| a < b)
                && cell.iter().all(|node| nodes.contains_key(node))
        };
        if !cells.iter().all(is_valid) {
            return Err(DecodeError("a cell of the bootstrap record is no set of its nodes"));
        }
        if nodes.is_empty() || nodes.contains_key(&NodeId(0)) {
            return Err(DecodeError("the bootstrap record lists no node, or node 0"));
        }
        let record =
            BootstrapRecord { format_version, cluster_name, cluster_id, nodes, split_keys };
        Ok(record.with_cells(cells))
    }

    /// The node that proposed the record.
    pub fn coordinator(&self) -> NodeId {
        *self.nodes.keys().next().expect("a record lists at least one node")
    }
}

/// A node's state in the bootstrap, as stored in its directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BootstrapState {
    /// The directory belongs to no cluster.
    #[default]
    Blank,
    /// The directory belongs to this cluster, unless its bootstrap is abandoned.
    Prepared(BootstrapRecord),
    /// The directory belongs to this cluster.
    Committed(BootstrapRecord),
}

impl BootstrapState {
    /// The record in the directory, if any.
    pub fn record(&self) -> Option<&BootstrapRecord> {
        match self {
            BootstrapState::Blank => None,
            BootstrapState::Prepared(record) | BootstrapState::Committed(record) => Some(record),
        }
    }
}

/// Decodes a string.
pub(crate) fn text(input: &mut Reader) -> Result<String, DecodeError> {
    String::from_utf8(input.bytes()?.to_vec()).map_err(|_| DecodeError("a name is not UTF-8"))
}

/// Decodes split keys: strictly ascending, none empty. Copied, so that they do not keep the buffer in
/// memory.
pub(crate) fn split_keys(input: &mut Reader) -> Result<Vec<Bytes>, DecodeError> {
    let count = input.count(5)?;
    let mut keys: Vec<Bytes> = Vec::with_capacity(count);
    for _ in 0..count {
        let key = Bytes::copy_from_slice(&input.bytes()?);
        if keys.last().map_or(&[][..], |last| last) >= &key[..] {
            return Err(DecodeError("split keys do not ascend"));
        }
        keys.push(key);
    }
    Ok(keys)
}
