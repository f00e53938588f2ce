//! The transport between processes: one listener, and tasks that write to and read from each peer.
//!
//! * [`outbound`] dials and writes, from the queues in [`outbox`]. [`inbound`] accepts and reads.
//! * [`core`] has the state that all tasks share, and [`options`] their settings and timeouts.
//! * [`peers`] has the set of peers, which may change at any time. [`tasks`] starts and stops their tasks.
//! * [`status`] tracks the connections to a peer, and [`clock`] estimates the offset of its wall clock.
//! * [`duplicate_node`] decides which of two processes with the same node id is admitted.
//! * [`process_pause`] detects that this process was suspended, during which the cluster may have removed it.
//! * [`admission`] answers new nodes that want to join the cluster.
//! * [`client_table`] lists the clients without data, and [`client_connection`] serves one of them.
//!
//! All tasks of one peer run on one runtime, and the peers are spread over the runtimes. No task blocks its thread.

mod admission;
mod client_connection;
mod client_table;
mod clock;
mod core;
mod duplicate_node;
mod inbound;
mod options;
mod outbound;
mod outbox;
mod peers;
mod process_pause;
mod status;
mod tasks;

pub(crate) use inbound::refusal_for;
pub use options::{PeerAddress, PeerError, TransportOptions, TransportTiming};
pub use status::PeerStatus;

use self::client_table::Clients;
use self::core::{StartStanding, TaskScope, TransportCore};
use self::peers::Peer;
use self::tasks::PeerTasks;
use crate::metadata::bootstrap_record::{BootstrapRecord, BootstrapState};
use crate::transport::metrics::PeerMetrics;
use crate::transport::sockets::Port;
use crate::transport::start_history::Start;
use crate::transport::wire::bootstrap_view::View;
use crate::transport::wire::handshake::{Identity, Standing};
use crate::transport::wire::message::PeerMessage;
use crate::transport::{Inbound, SendReport, Transport};
use arc_swap::ArcSwap;
use flotilla_shard::{FRAMES_NEWEST, Format, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;

/// How long a refused connection attempt counts as recent. A node that takes this node for its peer
/// reconnects about once a second.
const CLAIM_VALID: Duration = Duration::from_secs(10);

/// Connections to peers over TCP.
pub struct TcpTransport {
    shared: Arc<TransportCore>,
    stop: watch::Sender<bool>,
    ended: tokio::sync::Mutex<mpsc::Receiver<()>>,
    /// Locked while the peers change.
    tasks: Mutex<PeerTasks>,
    local_address: SocketAddr,
}

impl TcpTransport {
    /// Starts to accept connections on `listener` and to dial every peer.
    ///
    /// # Errors
    ///
    /// [`PeerError`] if the listener or the options cannot be used; then nothing was started.
    pub fn start(
        options: TransportOptions,
        listener: TcpListener,
        inbound: Arc<dyn Inbound>,
        runtimes: Vec<Handle>,
        metrics: PeerMetrics,
    ) -> Result<Arc<TcpTransport>, PeerError> {
        let first = runtimes.first().ok_or(PeerError::NoRuntime)?.clone();
        let me = Identity {
            node: options.me,
            incarnation: options.incarnation,
            start: options.start.unwrap_or_else(|| Start::draw(options.boot)),
        };
        options::check(&options)?;
        let port = {
            let _context = first.enter();
            Port::open(listener, "peers").map_err(PeerError::Listener)?
        };
        let local_address = port.local_addr().map_err(PeerError::Listener)?;

        let bootstrap_view =
            options.bootstrap.as_ref().map(|bootstrap| member_view(&options, bootstrap).encode());
        let shared = Arc::new(TransportCore {
            me,
            peers: ArcSwap::default(),
            unlisted: Mutex::default(),
            unknown: Mutex::default(),
            claim: Mutex::default(),
            outranked: Mutex::new(StartStanding::NotYet),
            removed_since: Mutex::default(),
            started: Instant::now(),
            pause_detector: process_pause::PauseDetector::new(),
            inbound,
            metrics,
            bootstrap_view,
            joining: Arc::new(Semaphore::new(admission::JOINING_MAX)),
            clients: options.clients.clone().map(|it| Clients::new(it, runtimes.clone())),
            salt: rand::random(),
            options,
        });

        let (stop, stopped) = watch::channel(false);
        let (alive, ended) = mpsc::channel(1);
        let scope = TaskScope::new(stopped, alive);
        let accept = inbound::accept(shared.clone(), port, scope.clone());
        let tasks = Mutex::new(PeerTasks::new(runtimes, scope.clone()));
        tasks.lock().set_peers(&shared, &shared.options.peers, &BTreeSet::new(), false);
        let core = shared.clone();
        let watch = async move { core.pause_detector.watch(&core.peers).await };
        first.spawn(scope.clone().run(shared.watch("the watch for standstills", watch)));
        first.spawn(scope.run(shared.watch("the peer listener", accept)));
        let ended = tokio::sync::Mutex::new(ended);
        Ok(Arc::new(TcpTransport { shared, stop, ended, tasks, local_address }))
    }

    /// Replaces the list of peers. An entry for this node is ignored. Does nothing after
    /// [`TcpTransport::shutdown`].
    ///
    /// * A new peer is dialed, and may connect.
    /// * A new address counts from the next attempt to connect, which begins at once if there is no
    ///   connection. An empty address does not replace a known one.
    /// * A peer that is missing, or is listed with another incarnation, is disconnected and refused from
    ///   now on. Its queued requests are reported by [`Inbound::unsent`].
    pub fn set_peers(&self, peers: BTreeMap<NodeId, PeerAddress>) {
        self.set_nodes(peers, &BTreeSet::new());
    }

    /// Like [`TcpTransport::set_peers`], and also sets the nodes that have `left` the cluster. If
    /// such a node connects, it is refused with that reason, and stops.
    pub fn set_nodes(&self, peers: BTreeMap<NodeId, PeerAddress>, left: &BTreeSet<NodeId>) {
        self.set_members(peers, left, false);
    }

    /// Like [`TcpTransport::set_nodes`]. If the cluster `has_recovered` from a quorum loss, a node
    /// that has left stops at the first refusal, because other lost nodes might still accept it.
    pub fn set_members(
        &self,
        peers: BTreeMap<NodeId, PeerAddress>,
        left: &BTreeSet<NodeId>,
        has_recovered: bool,
    ) {
        self.tasks.lock().set_peers(&self.shared, &peers, left, has_recovered);
    }

    /// Nodes of this cluster that have recently tried to connect but are not in this node's list,
    /// because this node missed that they joined.
    pub fn unknown(&self) -> Vec<NodeId> {
        let (peers, unknown) = (self.shared.peers.load(), self.shared.unknown.lock());
        let calls = unknown.iter().filter(|(_, at)| at.elapsed() < CLAIM_VALID);
        let nodes = calls.map(|(node, _)| *node);
        nodes.filter(|node| peers.standing(*node) == Standing::Unknown).collect()
    }

    /// True once every peer has responded since the start, or was found unreachable. With a peer
    /// that stays silent, this may never become true.
    pub fn has_heard_all(&self) -> bool {
        process_pause::has_heard_all(&self.shared.peers.load())
    }

    /// A message for operators if a node of another cluster has recently tried to connect, taking
    /// this node for one of its members.
    pub fn claim(&self) -> Option<String> {
        let claim = self.shared.claim.lock();
        let recent = claim.as_ref().filter(|(at, _)| at.elapsed() < CLAIM_VALID);
        recent.map(|(_, claim)| claim.clone())
    }

    /// The address on which this node listens.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// The state of the connections to all peers.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.shared.peers.load().listed.values().map(|peer| peer.status()).collect()
    }

    /// Closes the listener and all connections, and returns when all tasks have ended. Queued messages are
    /// lost. May be called again.
    pub async fn shutdown(&self) {
        self.stop_tasks();
        // Returns `None` once every task has dropped its sender; nothing is ever sent.
        while self.ended.lock().await.recv().await.is_some() {}
    }

    fn stop_tasks(&self) {
        self.stop.send_replace(true);
        self.tasks.lock().stop();
        self.shared.peers.load().listed.values().for_each(|peer| peer.outbox.close());
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.stop_tasks();
    }
}

impl Transport for TcpTransport {
    fn send(&self, to: NodeId, mut messages: Vec<PeerMessage>) -> SendReport {
        let peers = self.shared.peers.load();
        let Some(peer) = peers.listed.get(&to) else {
            if let Some(queue) = self.shared.clients.as_ref().and_then(|it| it.queue(to)) {
                return client_connection::reply(&self.shared, &queue, messages);
            }
            let mut report = SendReport::default();
            messages.iter().for_each(|message| report.refuse(message));
            return report;
        };
        let reads = peer.reads();
        let mut unfit = SendReport::default();
        if reads < FRAMES_NEWEST {
            messages.retain_mut(|message| {
                let fits = message.fit(reads);
                if !fits {
                    unfit.refuse(message);
                }
                fits
            });
        }
        let salt = self.shared.salt;
        for message in &mut messages {
            if let PeerMessage::Request { id, .. } = message {
                *id = id.wrapping_add(salt);
            }
        }
        let mut report = peer.outbox.push(messages);
        report.refused_requests.iter_mut().for_each(|id| *id = id.wrapping_sub(salt));
        report.refused_requests.splice(..0, unfit.refused_requests);
        report.dropped += unfit.dropped;
        report
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.shared.peers.load().listed.get(&node).is_some_and(|peer| peer.outbox.is_connected())
    }

    fn may_be_given_up(&self) -> bool {
        self.shared.pause_detector.may_be_given_up(&self.shared.peers)
    }

    fn reads(&self, node: NodeId) -> Option<Format> {
        let reads = self.shared.peers.load().listed.get(&node)?.reads();
        (reads > 0).then_some(reads)
    }

    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        let offset =
            |(node, peer): (&NodeId, &Arc<Peer>)| Some((*node, peer.clock_offset_us()? / 1000));
        self.shared.peers.load().listed.iter().filter_map(offset).collect()
    }
}

/// The view with which a running member answers nodes that are still in the bootstrap.
fn member_view(options: &TransportOptions, record: &BootstrapRecord) -> View {
    let address = |node, listed: &String| {
        options.peers.get(node).map_or_else(|| listed.clone(), |peer| peer.address.clone())
    };
    let members = record.nodes.iter();
    View {
        cluster_name: record.cluster_name.clone(),
        from: options.me,
        incarnation: options.incarnation,
        members: members.map(|(node, listed)| (*node, address(node, &listed.address))).collect(),
        split_keys: Some(record.borders().to_vec()),
        state: BootstrapState::Committed(record.clone()),
        traits: None,
    }
}
