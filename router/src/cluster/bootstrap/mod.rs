//! Creation of a cluster: the listed nodes agree on its id, members and shards.
//!
//! The node with the lowest listed id, the coordinator, proposes a [`BootstrapRecord`]: a random cluster
//! id, all nodes with their incarnations, the shards and their cells, and the format version. Every listed node
//! stores it durably (*prepared*) before any node considers it decided (*committed*), and only a committed
//! node starts groups. So no group runs while a listed node could still join another cluster. Later, a
//! directory that was wiped or replaced has an incarnation that is not in the record, and is refused: it
//! has lost its votes and could vote twice.
//!
//! [`agree`] runs at every start of a node, on its peer port, before the transport does. Nodes exchange
//! their complete views until all have committed. They may start in any order and crash at any point,
//! because every step can be repeated. Nodes that are already running respond through their transport.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `agreement`, `check` | one node's decisions, without the network |
//! | `exchange` | sending and receiving views |
//! | `probe` | which node answers at an address |
//! | `error` | why a node cannot join |
//!
//! Invariants:
//!
//! * A node stores at most one record, and never replaces a prepared one by another.
//! * A node commits only the record that it had prepared, and the first node commits only after every
//!   listed node has reported it as prepared.
//!
//! What is absent: disks (see [`BootstrapStore`]), and later changes of members.

mod agreement;
mod check;
mod error;
mod exchange;
mod probe;

pub use crate::metadata::bootstrap_record::{
    BootstrapNode, BootstrapRecord, BootstrapState, FORMAT_VERSION, FounderTraits,
};
pub use check::check_options;
pub use error::BootstrapError;
pub use exchange::{agree, agree_on_cells};
pub use probe::{AddressProbe, NodeIncarnation, probe_address};

use crate::transport::tls::Tls;
use bytes::Bytes;
use flotilla_shard::NodeId;
use std::collections::BTreeMap;

/// Error of a [`BootstrapStore`].
pub type StoreError = Box<dyn std::error::Error + Send + Sync>;

/// Stores the bootstrap record in a node's directory. Writes are atomic.
pub trait BootstrapStore: Send {
    /// Reads the present state.
    fn load(&self) -> Result<BootstrapState, StoreError>;

    /// Makes `record` durable as prepared before it returns.
    fn save_prepared(&mut self, record: &BootstrapRecord) -> Result<(), StoreError>;

    /// Makes `record` durable as committed before it returns.
    fn save_committed(&mut self, record: &BootstrapRecord) -> Result<(), StoreError>;
}

/// One node's options for the bootstrap.
#[derive(Clone, Debug)]
pub struct BootstrapOptions {
    /// This node.
    pub me: NodeId,
    /// The incarnation that identifies this node's data directory.
    pub incarnation: u64,
    /// The name of the cluster to create or join.
    pub cluster_name: String,
    /// All nodes of the cluster, this one included, with their peer addresses (`host:port`).
    pub peers: BTreeMap<NodeId, String>,
    /// The first key of each shard but the first, strictly ascending. `None` adopts the split keys
    /// configured on other nodes, or one shard if no node has any.
    pub split_keys: Option<Vec<Bytes>>,
    /// TLS configuration for the connections.
    pub tls: Tls,
}
