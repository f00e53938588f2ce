//! The clients without data that are connected to this node.
//!
//! Each connection gets a node id that no node has, so that shards reply to it as to a peer. It is never used again: replies
//! to a connection that has ended are dropped.
//!
//! Invariant: number and memory of all clients together are bounded.

use crate::transport::client_service::ClientService;
use crate::transport::duplex::{Allowance, FRAME_BYTES_MAX, Queue};
use flotilla_shard::{Format, NodeId, Part};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of clients of one node.
pub(super) const CLIENTS_MAX: usize = 1024;

/// Unread replies may hold this fraction of the node's budget.
const REPLIES_PART: u64 = 4;

/// The id of the first connection.
const ID_FIRST: u64 = 1 << 63;

/// See the module's documentation.
pub(super) struct Clients {
    pub(super) service: Arc<dyn ClientService>,
    /// For the long frames that are being received.
    pub(super) long_frames: Semaphore,
    runtimes: Vec<Handle>,
    replies: Arc<Allowance>,
    id_next: AtomicU64,
    queues: RwLock<BTreeMap<NodeId, Arc<Queue>>>,
}

/// One client. Dropping it frees its place and its replies.
pub(super) struct ClientEntry {
    pub(super) clients: Arc<Clients>,
    pub(super) id: NodeId,
    pub(super) queue: Arc<Queue>,
}

impl Clients {
    pub(super) fn new(service: Arc<dyn ClientService>, runtimes: Vec<Handle>) -> Arc<Clients> {
        let budget = service.budget();
        let bytes_max = usize::try_from(budget.bytes_max() / REPLIES_PART).unwrap_or(usize::MAX);
        Arc::new(Clients {
            replies: Allowance::new(bytes_max, Some(budget.account(Part::Outboxes))),
            service,
            long_frames: Semaphore::new(FRAME_BYTES_MAX),
            runtimes,
            id_next: AtomicU64::new(ID_FIRST),
            queues: RwLock::default(),
        })
    }

    /// Adds a client whose release reads formats up to `reads`; `None` if there are too many.
    pub(super) fn enter(self: &Arc<Self>, reads: Format) -> Option<ClientEntry> {
        let mut queues = self.queues.write();
        if queues.len() >= CLIENTS_MAX {
            return None;
        }
        let id = NodeId(self.id_next.fetch_add(1, Relaxed));
        let queue = Queue::new(reads, self.replies.clone());
        queues.insert(id, queue.clone());
        Some(ClientEntry { clients: self.clone(), id, queue })
    }

    /// The queue of the client `id`, if that is one and it is still connected.
    pub(super) fn queue(&self, id: NodeId) -> Option<Arc<Queue>> {
        self.queues.read().get(&id).cloned()
    }
}

impl ClientEntry {
    /// The runtime for its connection: clients are spread over all.
    pub(super) fn runtime(&self) -> Handle {
        let runtimes = &self.clients.runtimes;
        runtimes[(self.id.0 % runtimes.len() as u64) as usize].clone()
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        self.clients.queues.write().remove(&self.id);
        self.queue.close();
    }
}
