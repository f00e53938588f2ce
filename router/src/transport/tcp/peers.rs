//! The peers of a transport.
//!
//! Senders read the [`PeerSet`] without a lock.
//!
//! Invariant: a [`Peer`] has one incarnation. If a node is listed with another one, a new value replaces it.

use super::duplicate_node::LiveStarts;
use super::outbox::Outbox;
use super::status::Status;
use crate::transport::start_history::Start;
use crate::transport::wire::handshake::Standing;
use crate::transport::wire::message::Class;
use flotilla_shard::{Format, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};

/// A snapshot of the transport's peers.
#[derive(Default)]
pub(crate) struct PeerSet {
    pub(crate) listed: BTreeMap<NodeId, Arc<Peer>>,
    /// Nodes that have left the cluster.
    pub(super) removed: BTreeSet<NodeId>,
    /// True if the cluster has been through a forced recovery.
    pub(super) has_recovered: bool,
}

impl PeerSet {
    /// The standing of `node` according to this node's list of peers.
    pub(crate) fn standing(&self, node: NodeId) -> Standing {
        match self.listed.get(&node) {
            Some(peer) => Standing::Listed { incarnation: peer.incarnation },
            None if self.removed.contains(&node) && self.has_recovered => Standing::GivenUp,
            None if self.removed.contains(&node) => Standing::Removed,
            None => Standing::Unknown,
        }
    }
}

/// A node with which this one exchanges messages.
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    /// The peer's address, which is empty if not known yet. `None` means that the node is no longer
    /// a peer, which ends all its tasks.
    pub(super) address: watch::Sender<Option<String>>,
    pub(crate) outbox: Outbox,
    /// Index of the runtime on which all tasks of this peer run.
    pub(super) runtime_index: usize,
    pub(crate) runtime: Handle,
    /// By class: wakes a writer that pauses before it dials again.
    pub(crate) came_back: [Notify; Class::COUNT],
    /// By class: ends the reader of a connection that was replaced by a newer one.
    pub(super) readers: Mutex<[Reader; Class::COUNT]>,
    /// The highest format that the peer reads, from its last handshake. 0 before the first.
    pub(super) reads: AtomicU8,
    /// True if the peer's last response was that this node was removed from the cluster.
    pub(super) refuses_as_removed: AtomicBool,
    /// True once the peer has responded or its port was found closed, so that this node knows
    /// whether the peer accepts it.
    pub(super) was_heard: AtomicBool,
    /// One permit for each handshake of this peer that may wait outside the lobby.
    pub(super) handshakes: Arc<Semaphore>,
    pub(super) live_starts: LiveStarts,
    pub(super) status: Mutex<Status>,
}

/// The reader of an incoming connection.
#[derive(Default)]
pub(super) struct Reader {
    /// The start of the peer that opened the connection. `None` if there was no connection yet.
    start: Option<Start>,
    /// Signal that stops the reader.
    end: Arc<Notify>,
}

impl Peer {
    /// The highest format that the peer's release reads; 0 before the first handshake.
    pub(crate) fn reads(&self) -> Format {
        self.reads.load(Relaxed)
    }

    /// Stores the highest format that the peer's release reads.
    pub(crate) fn set_reads(&self, format: Format) {
        self.reads.store(format, Relaxed);
    }

    /// Stops the current reader of the peer's `class` connection, and returns the signal that stops
    /// the new reader.
    pub(crate) fn replace_inbound(&self, class: Class, start: Start) -> Arc<Notify> {
        let next = Reader { start: Some(start), end: Arc::new(Notify::new()) };
        let end = next.end.clone();
        std::mem::replace(&mut self.readers.lock()[class as usize], next).end.notify_one();
        end
    }

    /// Stops the readers of connections from any start other than `start`.
    pub(super) fn end_readers_but(&self, start: Start) {
        let readers = self.readers.lock();
        let others = readers.iter().filter(|reader| reader.start != Some(start));
        others.for_each(|reader| reader.end.notify_one());
    }

    /// Returns once the node is no longer a peer.
    pub(crate) async fn removed(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.address.subscribe().wait_for(Option::is_none).await;
    }

    /// The address to dial; empty if there is none.
    pub(super) fn address(&self) -> String {
        self.address.borrow().clone().unwrap_or_default()
    }

    pub(super) fn set_address(&self, address: &str) {
        self.address.send_if_modified(|known| {
            let is_new = !address.is_empty() && known.as_deref() != Some(address);
            if is_new {
                *known = Some(address.to_owned());
            }
            is_new
        });
    }
}
