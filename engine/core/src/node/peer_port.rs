//! Opens the node's peer port: at its start, or while it runs.

use super::client_admission::NodeForClients;
use super::control_plane::PeerPort;
use super::control_plane::node_list::NodeChanges;
use super::control_plane::placement_state::PlacementState;
use crate::error::Error;
use crate::identity::peer_starts;
use crate::identity::stale_directory::StaleDirectoryCheck;
use flotilla_router::cluster::planner::Policy;
use flotilla_router::transport::tls::Tls;
use flotilla_router::transport::{PeerMetrics, SharedSettings, TcpTransport, TransportOptions};
use flotilla_shard::{Format, Lanes, NodeId, Part};
use prometheus::Registry;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

/// Everything that a transport needs but the listener. Clones share it.
#[derive(Clone)]
pub(super) struct PortOpener {
    pub(super) changes: NodeChanges,
    pub(super) incarnation: u64,
    pub(super) boot: u64,
    /// The data format with which the directory is marked.
    pub(super) marked: Format,
    pub(super) directory: PathBuf,
    pub(super) accepts_old_copies: bool,
    pub(super) stale_check: Arc<StaleDirectoryCheck>,
    /// Settings that should be equal on all nodes.
    pub(super) settings: SharedSettings,
    pub(super) tls: Tls,
    pub(super) has_password: bool,
    pub(super) lanes: Lanes,
    pub(super) registry: Registry,
    pub(super) port: PeerPort,
    pub(super) policy: Policy,
    pub(super) split_bytes_grow: bool,
}

impl PortOpener {
    /// The node's access to placement.
    pub(super) fn placement_state(&self) -> PlacementState {
        PlacementState {
            changes: self.changes.clone(),
            lanes: self.lanes.clone(),
            policy: self.policy,
            split_bytes_grow: self.split_bytes_grow,
        }
    }

    /// Accepts other nodes on `listener`, and connects to the cluster's members. `addresses` are
    /// the peer addresses that the operator has configured.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if the node has a peer port already, or the listener cannot be used.
    pub(super) fn open(
        &self,
        listener: TcpListener,
        addresses: &BTreeMap<NodeId, String>,
    ) -> Result<(), Error> {
        let cannot = |error: &dyn std::fmt::Display| Error::Cluster(error.to_string());
        if let Some(open) = self.port.get() {
            let address = open.local_address();
            return Err(cannot(&format!(
                "this node listens for other nodes already, on {address}"
            )));
        }
        let starts = peer_starts::load(&self.directory, self.accepts_old_copies)?;
        let metrics = PeerMetrics::new();
        metrics.register(&self.registry).map_err(|error| cannot(&error))?;
        let NodeChanges { me, record, router, risen, .. } = &self.changes;
        let mut options =
            TransportOptions::for_cluster(*me, self.incarnation, self.boot, record, addresses);
        options.format_risen = risen.clone();
        options.starts = Arc::new(starts);
        options.start = self.stale_check.present();
        options.lineage = Some(self.stale_check.clone());
        options.settings = self.settings.clone();
        options.tls = self.tls.clone();
        options.outbox_account = Some(router.budget().account(Part::Outboxes));
        options.admission = Some(Arc::new(self.changes.clone()));
        let clients = NodeForClients::new(router.clone(), self.lanes.clone(), self.has_password);
        options.clients = Some(Arc::new(clients));
        let runtimes = self.lanes.handles().to_vec();
        let transport = TcpTransport::start(options, listener, router.sink(), runtimes, metrics);
        let transport = transport.map_err(|error| cannot(&error))?;
        self.changes.transport.fill(transport.clone());
        assert!(self.port.set(transport).is_ok(), "a node has one peer port");
        Ok(())
    }
}
