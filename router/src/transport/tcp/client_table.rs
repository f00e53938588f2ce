//! The clients without data that are connected to this node.
//!
//! Each connection gets a node id that no real node has, so that shards reply to it as to a peer.
//! The id is never reused, so replies to a closed connection are dropped.
//!
//! Invariant: the number of clients and their total memory are bounded.

use crate::transport::client_service::ClientService;
use crate::transport::duplex::{Allowance, FRAME_BYTES_MAX, Queue};
use flotilla_shard::platform::open_files_max;
use flotilla_shard::{Format, NodeId, Part};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of clients of one node. Every client connects to every node, so this is also the
/// limit of the cluster.
const CLIENTS_MAX: u64 = 16_384;

/// A node admits this many clients however few files it may open.
const CLIENTS_MIN: u64 = 1024;

/// Further clients leave this many file descriptors to Redis connections, peers and storage,
/// because a node halts if it cannot open a file.
const FILES_RESERVED: u64 = 16_384;

/// Unread replies may use the node's memory budget divided by this.
const REPLIES_PART: u64 = 4;

/// The id of the first connection.
const ID_FIRST: u64 = NodeId::FIRST_CLIENT.0;

/// The table of clients without data that are connected to this node.
pub(super) struct Clients {
    pub(super) service: Arc<dyn ClientService>,
    /// One permit per byte of the long frames that may be received at a time.
    pub(super) long_frames: Semaphore,
    /// Maximum number of clients.
    pub(super) capacity: usize,
    runtimes: Vec<Handle>,
    replies: Arc<Allowance>,
    id_next: AtomicU64,
    queues: RwLock<BTreeMap<NodeId, Arc<Queue>>>,
}

/// One connected client. Dropping it frees its slot in the table and its queued replies.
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
            capacity: capacity(open_files_max().unwrap_or(u64::MAX)),
            runtimes,
            id_next: AtomicU64::new(ID_FIRST),
            queues: RwLock::default(),
        })
    }

    /// Adds a client whose release reads formats up to `reads`; `None` if there are too many.
    pub(super) fn enter(self: &Arc<Self>, reads: Format) -> Option<ClientEntry> {
        let mut queues = self.queues.write();
        if queues.len() >= self.capacity {
            return None;
        }
        let id = NodeId(self.id_next.fetch_add(1, Relaxed));
        let queue = Queue::new(reads, self.replies.clone());
        queues.insert(id, queue.clone());
        Some(ClientEntry { clients: self.clone(), id, queue })
    }

    /// The queue of the client `id`. `None` if `id` is not a connected client.
    pub(super) fn queue(&self, id: NodeId) -> Option<Arc<Queue>> {
        self.queues.read().get(&id).cloned()
    }
}

/// The number of clients that a process admits if it may open `files` files.
fn capacity(files: u64) -> usize {
    files.saturating_sub(FILES_RESERVED).clamp(CLIENTS_MIN, CLIENTS_MAX) as usize
}

impl ClientEntry {
    /// The runtime for this client's connection. Clients are spread over all runtimes.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_clients_leave_files_for_the_node() {
        let files = [1024, 16_384, 26_384, 65_536, u64::MAX];
        assert_eq!(files.map(capacity), [1024, 1024, 10_000, 16_384, 16_384]);
    }
}
