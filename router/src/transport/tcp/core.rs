//! The state that all tasks of a TCP transport share, and the decision whether this node was removed from its cluster.
//!
//! Peers refuse a node that was removed. But a single peer can be wrong: its address may lead to a copy of it, whose
//! cluster has removed this node. So the peers that refuse this node are counted against those that accept it.

use super::client_table::Clients;
use super::options::{TransportOptions, TransportTiming};
use super::peers::{Peer, PeerSet};
use super::process_pause::PauseDetector;
use crate::transport::Inbound;
use crate::transport::metrics::PeerMetrics;
use crate::transport::wire::handshake::{Formats, Identity};
use crate::transport::wire::message::PeerMessage;
use arc_swap::ArcSwap;
use bytes::Bytes;
use flotilla_shard::{FRAMES_NEWEST, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;

/// State that all tasks of a transport share.
pub(crate) struct TransportCore {
    pub(crate) options: TransportOptions,
    pub(crate) me: Identity,
    /// Read for each message, and replaced as a whole.
    pub(crate) peers: ArcSwap<PeerSet>,
    /// Nodes that are not in the node list, and whose refusal was already logged since the list
    /// last changed.
    pub(crate) unlisted: Mutex<BTreeSet<NodeId>>,
    /// Nodes of this cluster that this node does not know yet, and when each last connected.
    pub(crate) unknown: Mutex<BTreeMap<NodeId, Instant>>,
    /// See [`TcpTransport::claim`](super::TcpTransport::claim).
    pub(crate) claim: Mutex<Option<(Instant, String)>>,
    pub(super) outranked: Mutex<StartStanding>,
    /// Since when more peers report this node as removed than accept it.
    pub(super) removed_since: Mutex<Option<Instant>>,
    pub(super) started: Instant,
    pub(super) pause_detector: PauseDetector,
    pub(crate) inbound: Arc<dyn Inbound>,
    pub(crate) metrics: PeerMetrics,
    pub(crate) bootstrap_view: Option<Bytes>,
    /// One permit for each request of a new node that waits for a decision.
    pub(super) joining: Arc<Semaphore>,
    /// `None` if the node serves no clients without data.
    pub(super) clients: Option<Arc<Clients>>,
    /// Added to the ids of this node's requests and subtracted in replies, so that a reply to an earlier
    /// run of this node matches no request.
    pub(super) salt: u64,
}

/// Ends a task when the transport stops. Dropping it shows that the task has ended.
#[derive(Clone)]
pub(crate) struct TaskScope {
    stop: watch::Receiver<bool>,
    _alive: mpsc::Sender<()>,
}

impl TaskScope {
    pub(super) fn new(stop: watch::Receiver<bool>, alive: mpsc::Sender<()>) -> TaskScope {
        TaskScope { stop, _alive: alive }
    }

    /// Runs `task` until it or the transport ends.
    pub(crate) async fn run(mut self, task: impl Future<Output = ()>) {
        tokio::select! {
            _ = self.stop.wait_for(|stopped| *stopped) => {}
            () = task => {}
        }
    }
}

/// Whether peers refuse this process because another process with the same node id is alive.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StartStanding {
    /// No peer has answered.
    NotYet,
    /// Since this time, every peer that responded has refused this process as a duplicate.
    Since(Instant),
    /// Further refusals are ignored: a peer has welcomed this process, or the process has already
    /// been declared the duplicate.
    Never,
}

impl TransportCore {
    pub(crate) fn timing(&self) -> TransportTiming {
        self.options.timing
    }

    pub(crate) fn formats(&self) -> Formats {
        let risen = self.options.format_risen.load(Relaxed);
        Formats { newest: FRAMES_NEWEST, risen }
    }

    /// Converts ids on the wire to ids of the router.
    pub(crate) fn unsalted(&self, mut ids: Vec<u64>) -> Vec<u64> {
        ids.iter_mut().for_each(|id| *id = id.wrapping_sub(self.salt));
        ids
    }

    /// Passes the messages of a connection to the router.
    pub(crate) fn received(&self, peer: &Peer, mut messages: Vec<PeerMessage>) {
        for message in &mut messages {
            if let PeerMessage::Reply { id, .. } = message {
                *id = id.wrapping_sub(self.salt);
            }
        }
        self.inbound.receive(peer.node, messages);
    }
}

/// For this long after a start or a process pause, one peer's report that the cluster was recovered
/// without this node is enough to stop it. All lost nodes may have returned, and would be a
/// majority of the old cluster. A node that has been serving for longer may have been declared lost
/// by mistake.
const RECENT_START: Duration = Duration::from_secs(60);

impl TransportCore {
    /// Handles the report of `peer` that a forced recovery has declared this node lost.
    pub(super) fn was_given_up(&self, peer: &Peer, reason: &str) {
        if self.pause_detector.awake_for() >= RECENT_START {
            return self.was_removed(peer, reason);
        }
        self.pause_detector.is_given_up.store(true, Relaxed);
        self.inbound.has_left(reason);
    }

    /// Handles the report of `peer` that this node was removed from the cluster. Stops this node if
    /// a majority says so: a majority of all known peers, or after a while of the peers that have
    /// responded.
    pub(super) fn was_removed(&self, peer: &Peer, reason: &str) {
        peer.refuses_as_removed.store(true, Relaxed);
        let peers = self.peers.load();
        let refuses = |peer: &Peer| peer.refuses_as_removed.load(Relaxed);
        let refusing = peers.listed.values().filter(|it| refuses(it)).count();
        let accepts = |peer: &Peer| !refuses(peer) && peer.outbox.is_connected();
        let accepting = peers.listed.values().filter(|it| accepts(it)).count();
        let mut removed_since = self.removed_since.lock();
        if refusing <= accepting {
            *removed_since = None;
            return;
        }
        let since = *removed_since.get_or_insert_with(Instant::now);
        // Shortly after this node's start, the remaining peers may not have responded yet.
        let have_answered = since.elapsed() >= 2 * self.liveness_window();
        drop(removed_since);
        if 2 * refusing > peers.listed.len() || have_answered {
            self.inbound.has_left(reason);
        }
    }
}
