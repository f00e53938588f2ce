//! The thread that starts and removes replicas, and stores the inventory.
//!
//! What is absent: the decisions ([`Lifecycle`]).

use super::{Lifecycle, LifecycleStep};
use crate::descriptor::{Descriptor, NodeId};
use crate::lanes::Lanes;
use crate::lanes::lane::lifecycle::LifecycleEvents;
use crate::lifecycle::creation_record::CreationRecord;
use crate::lifecycle::inventory::Inventory;
use crate::lifecycle::recovery::{StartOptions, new_learner};
use crate::machine::ShardMeta;
use crate::members::ReplicaNote;
use crate::outbox::{OutboundMessage, Outbox};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use flotilla_raft::ReplicaId;
use flotilla_storage::GroupId;
use flotilla_storage::store::Store;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Queue length beyond which messages are dropped, if their senders repeat them anyway.
const QUEUE_MAX: usize = 4096;

/// Pause after a failed write of the inventory.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Makes an inventory durable.
pub type SaveInventory = Box<dyn FnMut(&Inventory) -> io::Result<()> + Send>;

/// The dependencies and options of the lifecycle service.
pub struct LifecycleOptions {
    /// Options for newly created replicas.
    pub start: StartOptions,
    /// The replicas that exist or have existed on this node.
    pub inventory: Inventory,
    /// Stores the inventory.
    pub save: SaveInventory,
    /// The store for the rows of new replicas.
    pub store: Store,
    /// Sends notes to other nodes.
    pub outbox: Arc<dyn Outbox>,
}

/// The running thread.
pub struct LifecycleService {
    queue: Sender<Message>,
    /// Dropped to end the retries of a failed inventory write.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

/// Starts replicas of new groups. Clones share the thread.
#[derive(Clone)]
pub struct LifecycleHandle(Queue);

impl LifecycleHandle {
    /// Starts `replica`, one of the founders of the group in `meta`, unless this node has ever had
    /// a replica of the group. Idempotent.
    pub fn found(&self, replica: ReplicaId, meta: ShardMeta) {
        self.0.offer(Message::Founded(replica, Box::new(meta)));
    }
}

enum Message {
    Founded(ReplicaId, Box<ShardMeta>),
    Addressed(NodeId, GroupId, ReplicaId),
    Note(ReplicaNote),
    Removed(GroupId, ReplicaId),
    JournalDone(GroupId),
    StoreDone(GroupId),
    Stop,
}

struct Worker {
    lifecycle: Lifecycle,
    options: LifecycleOptions,
    lanes: Lanes,
    stopped: Receiver<()>,
}

impl LifecycleService {
    /// Starts the thread for the replicas on `lanes`.
    ///
    /// # Errors
    ///
    /// If the operating system refuses a thread.
    pub fn start(mut options: LifecycleOptions, lanes: &Lanes) -> io::Result<LifecycleService> {
        let (queue, received) = unbounded();
        let (stop, stopped) = unbounded();
        let lifecycle = Lifecycle::new(std::mem::take(&mut options.inventory));
        let mut worker = Worker { lifecycle, options, lanes: lanes.clone(), stopped };
        let thread =
            std::thread::Builder::new().name("flotilla-births".into()).spawn(move || {
                if catch_unwind(AssertUnwindSafe(|| worker.run(&received))).is_err() {
                    worker.lanes.halt("the thread that starts and ends replicas panicked");
                }
            })?;
        lanes.set_lifecycle(Arc::new(Queue(queue.clone())));
        Ok(LifecycleService { queue, stop, thread })
    }

    /// A handle to the service for other threads.
    pub fn handle(&self) -> LifecycleHandle {
        LifecycleHandle(Queue(self.queue.clone()))
    }

    /// Stops the thread. Removals in progress are finished at the next start.
    pub fn stop(self) {
        drop(self.stop);
        // Fails only if the thread has ended.
        let _ = self.queue.send(Message::Stop);
        let _ = self.thread.join();
    }
}

impl Worker {
    fn run(&mut self, received: &Receiver<Message>) {
        for message in received {
            let step = match message {
                Message::Addressed(from, group, replica) => {
                    self.lifecycle.addressed(from, group, replica)
                }
                Message::Note(note) => self.lifecycle.noted(note),
                Message::Founded(replica, meta) => self.lifecycle.founded(replica, *meta),
                Message::Removed(group, replica) => self.lifecycle.removed(group, replica),
                Message::JournalDone(group) => {
                    self.lifecycle.journal_done(group);
                    None
                }
                Message::StoreDone(group) => {
                    self.lifecycle.store_done(group);
                    None
                }
                Message::Stop => return,
            };
            match step {
                Some(LifecycleStep::Send(node, note)) => {
                    self.options.outbox.send(node, vec![OutboundMessage::Note(note)]);
                }
                Some(step) => self.carry_out(step),
                None => {}
            }
        }
    }

    /// Makes the inventory durable. While the disk is full or fails, this retries, and no replica
    /// is created or removed here. False if the node stops meanwhile.
    fn save(&mut self) -> bool {
        while let Err(error) = (self.options.save)(self.lifecycle.inventory()) {
            tracing::warn!(%error, "the list of replicas cannot be written: no replica begins or ends here");
            let ended = self.stopped.recv_timeout(RETRY_INTERVAL);
            if ended == Err(RecvTimeoutError::Disconnected) {
                return false;
            }
        }
        true
    }

    /// Starts or removes a replica, once the inventory is durable.
    fn carry_out(&mut self, step: LifecycleStep) {
        if step.needs_inventory() && !self.save() {
            return;
        }
        match step {
            LifecycleStep::Begin { replica, meta } => {
                let group = meta.descriptor.group;
                tracing::info!(group = group.0, replica = replica.0, "a replica begins here");
                let creation = CreationRecord { replica: Some(replica), meta: *meta };
                let record = creation.encode();
                let start =
                    new_learner(creation, &self.options.start, rand::random(), &self.options.store);
                self.lanes.start_replica(record, start);
            }
            LifecycleStep::End(group) => {
                tracing::info!(group = group.0, "a replica ends here, and its data are deleted");
                self.lanes.remove_replica(group);
            }
            LifecycleStep::Send(..) => {}
        }
    }
}

/// The sending side of the service's queue.
#[derive(Clone)]
struct Queue(Sender<Message>);

impl Queue {
    fn send(&self, message: Message) {
        // Fails only while the node stops. What is left undone is found at its next start.
        let _ = self.0.send(message);
    }

    /// Sends a message unless the queue is full. Only for messages that are repeated until they
    /// take effect.
    fn offer(&self, message: Message) {
        if self.0.len() < QUEUE_MAX {
            self.send(message);
        }
    }
}

impl LifecycleEvents for Queue {
    fn addressed(&self, from: NodeId, group: GroupId, replica: ReplicaId) {
        self.offer(Message::Addressed(from, group, replica));
    }

    fn noted(&self, _: NodeId, note: ReplicaNote) {
        self.offer(Message::Note(note));
    }

    fn founded(&self, descriptor: Descriptor) {
        if let [only] = descriptor.replicas[..] {
            self.offer(Message::Founded(only.replica, Box::new(ShardMeta::new(descriptor))));
        }
    }

    fn removed(&self, group: GroupId, replica: ReplicaId) {
        self.offer(Message::Removed(group, replica));
    }

    fn journal_done(&self, group: GroupId) {
        // The journal's completion is reported only once, so the message must not be dropped.
        self.send(Message::JournalDone(group));
    }

    fn store_done(&self, group: GroupId) {
        self.send(Message::StoreDone(group));
    }
}
