//! The router's interface to the shards on its own node.
//!
//! A running node implements it by [`Lanes`]; tests and simulations have their own.

use flotilla_shard::diagnosis::Diagnosis;
use flotilla_shard::effects::Event;
use flotilla_shard::replica::OverdueTransaction;
use flotilla_shard::{
    Answer, Descriptor, GroupId, GroupMessage, LaneHeartbeat, Lanes, NodeId, Operation, Request,
    SnapshotMessage,
};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The replicas on this node.
pub trait LocalShards: Send + Sync + 'static {
    /// Passes a request to its group. It is always answered through its reply channel.
    fn submit(&self, request: Request);
    /// Passes several requests and wakes each thread once. Order within a group is kept.
    fn submit_all(&self, requests: Vec<Request>);
    /// Serves a get or a scan page on the calling thread, if the replica of `group` allows that
    /// now. Without `may_block`, only rows in memory can be read.
    fn read_directly(&self, group: GroupId, read: &Operation, may_block: bool) -> Option<Answer> {
        let _ = (group, read, may_block);
        None
    }

    /// Delivers Raft messages of the node `from`.
    fn deliver(&self, from: NodeId, messages: Vec<GroupMessage>);
    /// Passes events that have no method of their own here to the replicas of their groups.
    fn tell(&self, events: Vec<(GroupId, Event)>) {
        let _ = events;
    }
    /// Delivers lane heartbeats of `from`.
    fn receive_heartbeats(&self, from: NodeId, heartbeats: Vec<LaneHeartbeat>);
    /// Reports to the replicas that `node` is unreachable.
    fn unreachable(&self, node: NodeId);
    /// Delivers messages from the snapshot service of `from`.
    fn receive_snapshots(&self, from: NodeId, messages: Vec<SnapshotMessage>);
    /// Reports to the snapshot service that messages reach `node` from now on.
    fn snapshots_connected(&self, node: NodeId);
    /// The leader of `group` as known to the local replica; `None` if it knows none or there is no such
    /// replica. Lock-free.
    fn leader(&self, group: GroupId) -> Option<NodeId>;
    /// Descriptors of the shards with a replica on this node.
    fn descriptors(&self) -> Vec<Descriptor>;
    /// Halts the replicas after a failure of the node: they send and persist nothing any more.
    fn halt(&self, reason: &str);
    /// Marks the data directory as a stale copy, whose replicas must neither vote nor acknowledge
    /// entries.
    fn mark_old_copy(&self, reason: &str);
    /// A runtime that lives as long as the shards. Timers run there, because callers may have none.
    fn handle(&self) -> Handle;
    /// Runs a task of the router.
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.handle().spawn(task);
    }
    /// Takes the overdue transactions that local leaders have reported since the last call.
    fn take_overdue(&self) -> Vec<OverdueTransaction> {
        Vec::new()
    }
    /// Takes the shards whose local leaders have reported a handover to drive since the last call.
    fn take_handovers(&self) -> Vec<Descriptor> {
        Vec::new()
    }
    /// True while this node's disk is full, or will soon be.
    fn lacks_space(&self) -> bool {
        false
    }
    /// Creates the first replica of a new group, unless this node has ever had a replica of that
    /// group. Idempotent.
    fn found(&self, descriptor: Descriptor) {
        let _ = descriptor;
    }
    /// The node's diagnostic data for operators, if it keeps any.
    fn diagnosis(&self) -> Option<Arc<Diagnosis>> {
        None
    }
}

impl LocalShards for Lanes {
    fn diagnosis(&self) -> Option<Arc<Diagnosis>> {
        Some(Lanes::diagnosis(self).clone())
    }

    fn submit(&self, request: Request) {
        Lanes::submit(self, request);
    }

    fn submit_all(&self, requests: Vec<Request>) {
        Lanes::submit_all(self, requests);
    }

    fn read_directly(&self, group: GroupId, read: &Operation, may_block: bool) -> Option<Answer> {
        Lanes::read_directly(self, group, read, may_block)
    }

    fn deliver(&self, from: NodeId, messages: Vec<GroupMessage>) {
        Lanes::deliver(self, from, messages);
    }

    fn tell(&self, events: Vec<(GroupId, Event)>) {
        self.tell_many(events);
    }

    fn receive_heartbeats(&self, from: NodeId, heartbeats: Vec<LaneHeartbeat>) {
        Lanes::receive_heartbeats(self, from, &heartbeats);
    }

    fn unreachable(&self, node: NodeId) {
        Lanes::unreachable(self, node);
    }

    fn receive_snapshots(&self, from: NodeId, messages: Vec<SnapshotMessage>) {
        if let Some(snapshots) = self.snapshots() {
            snapshots.receive(from, messages);
        }
    }

    fn snapshots_connected(&self, node: NodeId) {
        if let Some(snapshots) = self.snapshots() {
            snapshots.connected(node);
        }
    }

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        Lanes::leader(self, group)
    }

    fn lacks_space(&self) -> bool {
        Lanes::lacks_space(self)
    }

    fn descriptors(&self) -> Vec<Descriptor> {
        Lanes::descriptors(self)
    }

    fn halt(&self, reason: &str) {
        Lanes::halt(self, reason);
    }

    fn mark_old_copy(&self, reason: &str) {
        Lanes::mark_old_copy(self, reason);
    }

    fn handle(&self) -> Handle {
        self.handles()[0].clone()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        // If called on a lane, spawn on that lane, which wakes no other thread.
        let (handles, current) = (self.handles(), Handle::try_current().map(|it| it.id()).ok());
        let own = handles.iter().find(|handle| Some(handle.id()) == current);
        own.unwrap_or(&handles[crate::environment::thread_slot() % handles.len()]).spawn(task);
    }

    fn take_overdue(&self) -> Vec<OverdueTransaction> {
        Lanes::take_overdue(self)
    }

    fn take_handovers(&self) -> Vec<Descriptor> {
        Lanes::take_handovers(self)
    }

    fn found(&self, descriptor: Descriptor) {
        Lanes::found(self, descriptor);
    }
}
