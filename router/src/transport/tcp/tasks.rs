//! The tasks of each peer, which start and end with changes of the peers.
//!
//! A change replaces the [`PeerSet`] as a whole, then ends the tasks of the peers that left and starts those of new ones.
//!
//! Invariant: two writers of one node and class never run at the same time, so that the loss of an old connection is
//! reported before a new one opens.

use super::core::{TaskScope, TransportCore};
use super::duplicate_node::LiveStarts;
use super::options::PeerAddress;
use super::outbound;
use super::outbox::Outbox;
use super::peers::{Peer, PeerSet};
use crate::transport::wire::message::Class;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

/// Starts the tasks of peers.
pub(super) struct PeerTasks {
    runtimes: Vec<Handle>,
    /// `None` once the transport has stopped.
    scope: Option<TaskScope>,
    /// The latest writer task for each node and class. A new writer waits until its predecessor has
    /// ended.
    writers: BTreeMap<(NodeId, Class), JoinHandle<()>>,
}

impl PeerTasks {
    pub(super) fn new(runtimes: Vec<Handle>, scope: TaskScope) -> PeerTasks {
        PeerTasks { runtimes, scope: Some(scope), writers: BTreeMap::new() }
    }

    /// Prevents any further task from being started.
    pub(super) fn stop(&mut self) {
        self.scope = None;
    }

    /// See [`TcpTransport::set_peers`](super::TcpTransport::set_peers).
    pub(super) fn set_peers(
        &mut self,
        shared: &Arc<TransportCore>,
        peers: &BTreeMap<NodeId, PeerAddress>,
        left: &BTreeSet<NodeId>,
        has_recovered: bool,
    ) {
        let Some(scope) = self.scope.clone() else { return };
        let old = shared.peers.load_full();
        let mut next =
            PeerSet { listed: BTreeMap::new(), removed: old.removed.clone(), has_recovered };
        let mut added = Vec::new();
        for (node, listed) in peers.iter().filter(|(node, _)| **node != shared.options.me) {
            let known = old.listed.get(node).filter(|it| it.incarnation == listed.incarnation);
            let peer = known.cloned().unwrap_or_else(|| {
                let peer = self.create(shared, *node, listed, &next);
                added.push(peer.clone());
                peer
            });
            peer.set_address(&listed.address);
            next.removed.remove(node);
            next.listed.insert(*node, peer);
        }
        next.removed.extend(old.listed.keys().filter(|node| !next.listed.contains_key(node)));
        next.removed.extend(left.iter().filter(|node| !next.listed.contains_key(node)));
        let next = Arc::new(next);
        shared.peers.store(next.clone());
        shared.unlisted.lock().clear();

        for (node, peer) in &old.listed {
            if !next.listed.get(node).is_some_and(|kept| Arc::ptr_eq(kept, peer)) {
                tracing::info!(peer = %node, incarnation = peer.incarnation, "no longer a peer");
                peer.address.send_replace(None);
            }
        }
        self.writers.retain(|_, writer| !writer.is_finished());
        added.iter().for_each(|peer| self.start_writers(shared, peer, &scope));
    }

    /// Creates a peer on the runtime with the fewest peers of `others`.
    fn create(
        &self,
        shared: &TransportCore,
        node: NodeId,
        peer: &PeerAddress,
        others: &PeerSet,
    ) -> Arc<Peer> {
        let users = |index: &usize| {
            others.listed.values().filter(|other| other.runtime_index == *index).count()
        };
        let runtime_index = (0..self.runtimes.len()).min_by_key(users).unwrap_or_default();
        let options = &shared.options;
        Arc::new(Peer {
            node,
            incarnation: peer.incarnation,
            address: watch::Sender::new(Some(peer.address.clone())),
            outbox: Outbox::new(
                options.outbox_bytes_max,
                options.data_frame_bytes,
                options.outbox_account.clone(),
                shared.metrics.clone(),
            ),
            runtime_index,
            runtime: self.runtimes[runtime_index].clone(),
            came_back: Default::default(),
            readers: Mutex::default(),
            reads: AtomicU8::new(0),
            refuses_as_removed: AtomicBool::new(false),
            was_heard: AtomicBool::new(false),
            handshakes: Arc::new(Semaphore::new(Class::COUNT)),
            live_starts: LiveStarts::default(),
            status: Mutex::default(),
        })
    }

    fn start_writers(&mut self, shared: &Arc<TransportCore>, peer: &Arc<Peer>, scope: &TaskScope) {
        for class in Class::ALL {
            let former = self.writers.remove(&(peer.node, class));
            let writer = outbound::run(shared.clone(), peer.clone(), class);
            let writer = shared.watch("the writer of a peer connection", async move {
                if let Some(former) = former {
                    // An error means that the former writer was cancelled, so it has ended too.
                    let _ = former.await;
                }
                writer.await;
            });
            let task = peer.runtime.spawn(scope.clone().run(writer));
            self.writers.insert((peer.node, class), task);
        }
    }
}
