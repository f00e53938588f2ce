//! Queues between the parts of one simulated node and the event loop. They replace the lanes'
//! inboxes, the sockets and the timers.
//!
//! The router, checkpoints and snapshot service of an incarnation share the queues with the node,
//! which empties them after each of its steps.
//!
//! What is absent: threads. The locks exist because the product's traits are made for threads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_router::transport::{PeerMessage, SendReport, Transport};
use flotilla_router::{Environment, LocalShards};
use flotilla_shard::effects::Event;
use flotilla_shard::raft::{self, Position, Ticket};
use flotilla_shard::replica::OverdueTransaction;
use flotilla_shard::status::PublishedStatus;
use flotilla_shard::{
    Answer, Descriptor, Format, GroupId, GroupMessage, LaneHeartbeat, NodeId, Operation,
    OutboundMessage, Outbox, ReplicaId, ReplicaNote, ReplicaStart, Request, SnapshotEvent,
    SnapshotHandle, SnapshotMessage, SnapshotSink,
};
use flotilla_storage::store::{CheckpointCompletion, Checkpointed, StoreError};
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::sim::clock::ClockReading;
use crate::sim::random::Random;

/// The journal ticket of the record of a replica's removal. Replicas never use it, because they
/// count from 1.
pub const DEATH: u64 = u64::MAX;

/// A notice for the replica lifecycle, which starts and removes replicas.
pub enum Notice {
    /// A node has addressed a replica that does not run on this node.
    Addressed(NodeId, GroupId, ReplicaId),
    /// A note about a group that has no replica on this node.
    Noted(ReplicaNote),
    /// A new group is created with its only replica on this node.
    Founded(Descriptor),
    /// The group has removed its replica on this node.
    Removed(GroupId, ReplicaId),
    /// The journal has recorded the removal of the group's replica.
    JournalDone(GroupId),
    /// The store has deleted the group's rows.
    StoreDone(GroupId),
}

/// An order for the lane.
pub enum Order {
    /// Start this replica, with its first record in the journal.
    Begin(Bytes, Box<ReplicaStart>),
    /// Remove the group's replica, and delete its data.
    End(GroupId),
}

/// Events for the replicas of all groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broadcast {
    /// The given node cannot be reached.
    Unreachable(NodeId),
    /// Whether the node may lead.
    MayLead(bool),
}

#[derive(Default)]
struct Queues {
    events: Vec<(GroupId, Event)>,
    for_all: Vec<Broadcast>,
    heartbeats: Vec<(NodeId, LaneHeartbeat)>,
    outgoing: Vec<(NodeId, PeerMessage)>,
    timers: Vec<(Duration, oneshot::Sender<()>)>,
    tasks: Vec<BoxFuture<'static, ()>>,
    overdue: Vec<OverdueTransaction>,
    handovers: Vec<Descriptor>,
    connected: BTreeSet<NodeId>,
    /// The newest format that each node's release reads, according to its last handshake.
    reads: BTreeMap<NodeId, Format>,
    shards: BTreeMap<GroupId, (Descriptor, Arc<PublishedStatus>)>,
    snapshots: Option<SnapshotHandle>,
    /// Notices for the replica lifecycle.
    notices: VecDeque<Notice>,
    /// Orders from the replica lifecycle to the lane.
    orders: Vec<Order>,
    /// The disk is full, or will soon be.
    lacks_space: bool,
    /// The reason why the node must stop.
    halted: Option<String>,
    /// An invariant that the product itself found broken.
    broken: Option<String>,
}

/// The shared queues; clones share them.
#[derive(Clone)]
pub struct Mailbox {
    inner: Arc<Mutex<Queues>>,
    clock: ClockReading,
    random: Arc<Mutex<Random>>,
    handle: Handle,
}

impl Mailbox {
    /// Empty queues. `handle` is never used: no part of a simulated node runs by itself.
    pub fn new(clock: ClockReading, random: Random, handle: Handle) -> Mailbox {
        let random = Arc::new(Mutex::new(random));
        Mailbox { inner: Arc::default(), clock, random, handle }
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.inner.lock().expect("no thread panics while holding it")
    }

    /// Makes a replica known to the router.
    pub fn publish(&self, descriptor: Descriptor, status: Arc<PublishedStatus>) {
        self.lock().shards.insert(descriptor.group, (descriptor, status));
    }

    /// Hides the group's replica from the router, after its removal.
    pub fn withdraw(&self, group: GroupId) {
        self.lock().shards.remove(&group);
    }

    /// Queues a notice for the replica lifecycle.
    pub fn notify(&self, notice: Notice) {
        self.lock().notices.push_back(notice);
    }

    /// Removes and returns the next notice for the replica lifecycle.
    pub fn take_notice(&self) -> Option<Notice> {
        self.lock().notices.pop_front()
    }

    /// True if notices for the replica lifecycle are queued.
    pub fn has_notices(&self) -> bool {
        !self.lock().notices.is_empty()
    }

    /// Orders the lane to start or to remove a replica.
    pub fn order(&self, order: Order) {
        self.lock().orders.push(order);
    }

    /// Removes and returns the orders for the lane.
    pub fn take_orders(&self) -> Vec<Order> {
        std::mem::take(&mut self.lock().orders)
    }

    /// Makes the snapshot service known to the router.
    pub fn set_snapshots(&self, snapshots: SnapshotHandle) {
        self.lock().snapshots = Some(snapshots);
    }

    /// Queues an event.
    pub fn put(&self, group: GroupId, event: Event) {
        self.lock().events.push((group, event));
    }

    /// Delivers the journal's report that each group's writes up to its ticket in `tickets` are
    /// durable.
    pub fn durable(&self, tickets: Vec<(GroupId, u64)>) {
        let mut inner = self.lock();
        // Ticket 0 belongs to records without a waiting replica.
        for (group, ticket) in tickets.into_iter().filter(|(_, ticket)| *ticket != 0) {
            match ticket {
                DEATH => inner.notices.push_back(Notice::JournalDone(group)),
                _ => {
                    let persisted = raft::Event::Persisted(Ticket(ticket));
                    inner.events.push((group, Event::Raft(persisted)));
                }
            }
        }
    }

    /// Removes and returns the events for replicas.
    pub fn take_events(&self) -> (Vec<(GroupId, Event)>, Vec<Broadcast>) {
        let mut inner = self.lock();
        (std::mem::take(&mut inner.events), std::mem::take(&mut inner.for_all))
    }

    /// Removes and returns the heartbeats of other lanes.
    pub fn take_heartbeats(&self) -> Vec<(NodeId, LaneHeartbeat)> {
        std::mem::take(&mut self.lock().heartbeats)
    }

    /// True if the lane has events to deliver.
    pub fn has_events(&self) -> bool {
        let inner = self.lock();
        !inner.events.is_empty()
            || !inner.for_all.is_empty()
            || !inner.heartbeats.is_empty()
            || !inner.orders.is_empty()
    }

    /// Removes and returns the messages for other nodes.
    pub fn take_outgoing(&self) -> Vec<(NodeId, PeerMessage)> {
        std::mem::take(&mut self.lock().outgoing)
    }

    /// Removes and returns the router's timers, as local durations from now.
    pub fn take_timers(&self) -> Vec<(Duration, oneshot::Sender<()>)> {
        std::mem::take(&mut self.lock().timers)
    }

    /// Removes and returns the tasks that the router has spawned.
    pub fn take_tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        std::mem::take(&mut self.lock().tasks)
    }

    /// Reports overdue transactions to the router.
    pub fn report_overdue(&self, mut overdue: Vec<OverdueTransaction>) {
        self.lock().overdue.append(&mut overdue);
    }

    /// Reports shards whose handovers should continue to the router.
    pub fn report_handovers(&self, mut shards: Vec<Descriptor>) {
        self.lock().handovers.append(&mut shards);
    }

    /// Whether requests to `node` are accepted from now on.
    pub fn set_connected(&self, node: NodeId, is_connected: bool) {
        let mut inner = self.lock();
        match is_connected {
            true => inner.connected.insert(node),
            false => inner.connected.remove(&node),
        };
    }

    /// Records that the release of `node` reads formats up to `reads`.
    pub fn greeted(&self, node: NodeId, reads: Format) {
        self.lock().reads.insert(node, reads);
    }

    /// Whether the disk is full, or will soon be.
    pub fn set_lacks_space(&self, lacks_space: bool) {
        self.lock().lacks_space = lacks_space;
    }

    /// Stops the node.
    pub fn halt(&self, reason: &str) {
        self.lock().halted.get_or_insert_with(|| reason.to_owned());
    }

    /// The reason why the node must stop, if it must.
    pub fn halted(&self) -> Option<String> {
        self.lock().halted.clone()
    }

    /// An invariant that the product itself found broken, if any.
    pub fn broken(&self) -> Option<String> {
        self.lock().broken.clone()
    }
}

impl LocalShards for Mailbox {
    fn mark_old_copy(&self, reason: &str) {
        self.lock().broken.get_or_insert_with(|| reason.to_owned());
    }

    fn submit(&self, request: Request) {
        self.put(request.group, Event::Request(request));
    }

    fn submit_all(&self, requests: Vec<Request>) {
        requests.into_iter().for_each(|request| self.submit(request));
    }

    fn read_directly(&self, group: GroupId, read: &Operation, may_block: bool) -> Option<Answer> {
        let status = self.lock().shards.get(&group)?.1.clone();
        status.read_directly(raft::Time(self.clock.local()), read, may_block)
    }

    fn deliver(&self, from: NodeId, messages: Vec<GroupMessage>) {
        for message in messages {
            self.put(message.group, Event::Message(from, message));
        }
    }

    fn tell(&self, events: Vec<(GroupId, Event)>) {
        self.lock().events.extend(events);
    }

    fn receive_heartbeats(&self, from: NodeId, heartbeats: Vec<LaneHeartbeat>) {
        self.lock().heartbeats.extend(heartbeats.into_iter().map(|heartbeat| (from, heartbeat)));
    }

    fn unreachable(&self, node: NodeId) {
        self.lock().for_all.push(Broadcast::Unreachable(node));
    }

    fn receive_snapshots(&self, from: NodeId, messages: Vec<SnapshotMessage>) {
        let snapshots = self.lock().snapshots.clone();
        if let Some(snapshots) = snapshots {
            snapshots.receive(from, messages);
        }
    }

    fn snapshots_connected(&self, node: NodeId) {
        let snapshots = self.lock().snapshots.clone();
        if let Some(snapshots) = snapshots {
            snapshots.connected(node);
        }
    }

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.lock().shards.get(&group)?.1.leader_node()
    }

    fn descriptors(&self) -> Vec<Descriptor> {
        self.lock().shards.values().map(|(descriptor, _)| descriptor.clone()).collect()
    }

    fn halt(&self, reason: &str) {
        Mailbox::halt(self, reason);
    }

    fn handle(&self) -> Handle {
        self.handle.clone()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.lock().tasks.push(task);
    }

    fn take_overdue(&self) -> Vec<OverdueTransaction> {
        std::mem::take(&mut self.lock().overdue)
    }

    fn take_handovers(&self) -> Vec<Descriptor> {
        std::mem::take(&mut self.lock().handovers)
    }

    fn lacks_space(&self) -> bool {
        self.lock().lacks_space
    }

    fn found(&self, descriptor: Descriptor) {
        self.notify(Notice::Founded(descriptor));
    }
}

impl Transport for Mailbox {
    fn send(&self, to: NodeId, messages: Vec<PeerMessage>) -> SendReport {
        let mut inner = self.lock();
        let mut report = SendReport::default();
        let is_connected = inner.connected.contains(&to);
        let reads = inner.reads.get(&to).copied().unwrap_or(0);
        for mut message in messages {
            if !message.fit(reads) {
                continue;
            }
            match (is_connected, &message) {
                (true, _) => inner.outgoing.push((to, message)),
                (false, PeerMessage::Request { id, .. }) => report.refused_requests.push(*id),
                (false, _) => report.dropped += 1,
            }
        }
        report
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.lock().connected.contains(&node)
    }

    fn reads(&self, node: NodeId) -> Option<Format> {
        self.lock().reads.get(&node).copied()
    }

    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        BTreeMap::new()
    }
}

impl Outbox for Mailbox {
    fn send(&self, node: NodeId, outbound: Vec<OutboundMessage>) {
        let messages = outbound.into_iter().map(PeerMessage::from);
        // Lost messages are sent again; lost replies leave an unknown outcome at the sender.
        let _ = Transport::send(self, node, messages.collect());
    }
}

impl SnapshotSink for Mailbox {
    fn snapshot_event(&self, event: SnapshotEvent) {
        self.put(event.group(), Event::Snapshot(Box::new(event)));
    }
}

impl CheckpointCompletion for Mailbox {
    fn checkpointed(&self, done: &[Checkpointed]) {
        for (group, (index, term)) in done {
            self.put(*group, Event::Checkpointed(Position::new(*index, *term)));
        }
    }

    fn removed(&self, group: GroupId) {
        self.notify(Notice::StoreDone(group));
    }

    fn damaged(&self, groups: &[(GroupId, u64)]) {
        for (group, generation) in groups {
            self.put(*group, Event::RowsLost { generation: *generation });
        }
    }

    fn unavailable(&self, error: &StoreError) {
        self.lock().for_all.push(Broadcast::MayLead(error.is_disk_full()));
    }

    fn available(&self) {
        self.lock().for_all.push(Broadcast::MayLead(true));
    }

    fn failed(&self, error: &StoreError) {
        self.lock().broken.get_or_insert_with(|| error.to_string());
    }
}

impl Environment for Mailbox {
    fn now(&self) -> Instant {
        self.clock.instant()
    }

    fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    fn random(&self) -> u64 {
        self.random.lock().expect("no thread panics while holding it").number()
    }

    fn thread_slot(&self) -> usize {
        0
    }

    fn after(&self, pause: Duration) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.lock().timers.push((pause, wake));
        woken
    }
}
