//! Options and timeouts of a TCP transport, and the errors that prevent it from starting.

use crate::metadata::bootstrap_record::BootstrapRecord;
use crate::transport::admission::Admission;
use crate::transport::client_service::ClientService;
use crate::transport::settings::SharedSettings;
use crate::transport::start_history::{OwnStartHistory, Start, Starts};
use crate::transport::tls::Tls;
use crate::transport::wire::message::node_name;
use flotilla_shard::{Account, FORMAT_OLDEST, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::time::Duration;

/// Options of a [`TcpTransport`](super::TcpTransport).
#[derive(Clone, Debug)]
pub struct TransportOptions {
    /// This node.
    pub me: NodeId,
    /// The incarnation of this node's data directory.
    pub incarnation: u64,
    /// The number of the current start, as counted in the data directory.
    pub boot: u64,
    /// The id of this node's cluster.
    pub cluster_id: u128,
    /// The peers at the start; see [`TcpTransport::set_peers`](super::TcpTransport::set_peers). An entry for this node is ignored.
    pub peers: BTreeMap<NodeId, PeerAddress>,
    /// The bootstrap record, for nodes that missed the end of the bootstrap. `None`: such nodes are
    /// refused.
    pub bootstrap: Option<BootstrapRecord>,
    /// Admits new nodes to the cluster. `None`: they are refused.
    pub admission: Option<Arc<dyn Admission>>,
    /// Serves clients without data. `None`: they are refused.
    pub clients: Option<Arc<dyn ClientService>>,
    /// Queue limit per peer and class.
    pub outbox_bytes_max: usize,
    /// Maximum length of a frame, sent or received. Must be the same on all nodes.
    pub frame_bytes_max: usize,
    /// Target length of data frames. Longer data messages are sent in pieces of this length.
    pub data_frame_bytes: usize,
    /// Target length of liveness frames: enough for the heartbeats of all groups of a lane.
    pub liveness_frame_bytes: usize,
    /// Target length of bulk frames. One longer message still makes one frame.
    pub bulk_frame_bytes: usize,
    /// The format to which the cluster is upgraded. Peers whose release does not read it are
    /// refused.
    pub format_risen: Arc<AtomicU8>,
    /// The last known start of each node.
    pub starts: Arc<Starts>,
    /// The current start of this node, as stored in its directory. With `None`, a start is
    /// generated from `boot`.
    pub start: Option<Start>,
    /// The start history in this node's directory. With `None`, only start numbers are compared.
    pub lineage: Option<Arc<dyn OwnStartHistory>>,
    /// This node's values of the settings that should be the same on all nodes.
    pub settings: SharedSettings,
    /// TLS configuration for the connections.
    pub tls: Tls,
    /// Memory account for the bytes in all outboxes.
    pub outbox_account: Option<Account>,
    /// Intervals and timeouts.
    pub timing: TransportTiming,
}

/// The address of a peer and the incarnation that it must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// `host:port`. May differ from the address at the bootstrap. Empty: unknown, so that the peer is not
    /// dialed; it may connect to this node.
    pub address: String,
    /// The incarnation of the peer's data directory.
    pub incarnation: u64,
}

impl TransportOptions {
    /// Default limits, without peers.
    pub fn new(me: NodeId, incarnation: u64, boot: u64, cluster_id: u128) -> TransportOptions {
        TransportOptions {
            me,
            incarnation,
            boot,
            cluster_id,
            peers: BTreeMap::new(),
            bootstrap: None,
            admission: None,
            clients: None,
            outbox_bytes_max: 64 << 20,
            frame_bytes_max: 64 << 20,
            data_frame_bytes: 64 << 10,
            liveness_frame_bytes: 256 << 10,
            bulk_frame_bytes: 256 << 10,
            format_risen: Arc::new(AtomicU8::new(FORMAT_OLDEST)),
            starts: Arc::new(Starts::volatile()),
            start: None,
            lineage: None,
            settings: SharedSettings::new(),
            tls: Tls::default(),
            outbox_account: None,
            timing: TransportTiming::default(),
        }
    }

    /// The options of `me` in the cluster of `bootstrap`. `addresses` are the present peer addresses; nodes
    /// that are missing there keep the address of the record.
    pub fn for_cluster(
        me: NodeId,
        incarnation: u64,
        boot: u64,
        bootstrap: &BootstrapRecord,
        addresses: &BTreeMap<NodeId, String>,
    ) -> TransportOptions {
        let mut options = TransportOptions::new(me, incarnation, boot, bootstrap.cluster_id);
        for (node, listed) in &bootstrap.nodes {
            let address = addresses.get(node).unwrap_or(&listed.address).clone();
            options.peers.insert(*node, PeerAddress { address, incarnation: listed.incarnation });
        }
        options.bootstrap = Some(bootstrap.clone());
        options
    }
}

/// Why a transport cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The listener cannot be used.
    #[error("the peer port cannot be used: {0}")]
    Listener(#[source] std::io::Error),
    /// There is no runtime to run on.
    #[error("a transport needs at least one runtime")]
    NoRuntime,
    /// Options that contradict each other.
    #[error("{0}")]
    BadOptions(String),
}

/// Refuses options that contradict each other.
pub(super) fn check(options: &TransportOptions) -> Result<(), PeerError> {
    let bad = |text: String| Err(PeerError::BadOptions(text));
    let me = node_name(options.me);
    if let Some(listed) = options.peers.get(&options.me)
        && listed.incarnation != options.incarnation
    {
        return bad(format!(
            "{me} is listed with data directory {:016x} but has {:016x}",
            listed.incarnation, options.incarnation
        ));
    }
    Ok(())
}

/// Intervals and timeouts of a [`TcpTransport`](super::TcpTransport).
#[derive(Clone, Copy, Debug)]
pub struct TransportTiming {
    /// Idle time after which a keepalive is sent.
    pub keep_alive: Duration,
    /// A connection without incoming bytes is closed after this time.
    pub silence_max: Duration,
    /// Timeout for connecting and the handshake together.
    pub handshake_timeout: Duration,
    /// Timeout for the cluster's decision on a joining node, which is a write to the node list.
    pub admission_timeout: Duration,
    /// First pause before reconnecting. Each further pause is twice as long.
    pub reconnect_min: Duration,
    /// Longest pause before reconnecting.
    pub reconnect_max: Duration,
}

impl Default for TransportTiming {
    fn default() -> Self {
        TransportTiming {
            keep_alive: Duration::from_secs(1),
            silence_max: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(3),
            admission_timeout: Duration::from_secs(10),
            reconnect_min: Duration::from_millis(20),
            reconnect_max: Duration::from_millis(300),
        }
    }
}
