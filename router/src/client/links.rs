//! The open connections of a client, and the groups that each connected node leads.
//!
//! Invariant: a node counts as the leader of a group only while it is connected and reports that
//! itself. Each connection delivers reports in order, so a former leader's stale report is
//! corrected by its next report.

use crate::local_shards::LocalShards;
use crate::transport::{PeerMessage, Queue, SendReport, Transport};
use flotilla_shard::{
    Descriptor, Format, GroupId, GroupMessage, LaneHeartbeat, NodeId, Request, SnapshotMessage,
};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// A client's open connections, and the leaders that their nodes report.
#[derive(Debug, Default)]
pub(super) struct Links {
    queues: RwLock<BTreeMap<NodeId, Arc<Queue>>>,
    /// For each group, the nodes that claim to lead it, with the latest claim last. There may be
    /// several, because a deposed leader notices only after a while.
    leaders: RwLock<BTreeMap<GroupId, Vec<NodeId>>>,
}

impl Links {
    /// Registers `queue` as the connection to `node`. Returns false if the node already has a
    /// connection.
    pub(super) fn open(&self, node: NodeId, queue: &Arc<Queue>) -> bool {
        Arc::ptr_eq(self.queues.write().entry(node).or_insert_with(|| queue.clone()), queue)
    }

    pub(super) fn close(&self, node: NodeId) {
        self.note_led(node, Vec::new());
        self.queues.write().remove(&node);
    }

    /// The nodes with a connection, in ascending order.
    pub(super) fn connected(&self) -> Vec<NodeId> {
        self.queues.read().keys().copied().collect()
    }

    /// Records that `node` leads exactly these groups.
    pub(super) fn note_led(&self, node: NodeId, groups: Vec<GroupId>) {
        let mut new: BTreeSet<GroupId> = groups.into_iter().collect();
        let mut leaders = self.leaders.write();
        leaders.retain(|group, nodes| {
            nodes.retain(|known| *known != node || new.remove(group));
            !nodes.is_empty()
        });
        new.into_iter().for_each(|group| leaders.entry(group).or_default().push(node));
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.read().get(&group)?.last().copied()
    }

    pub(super) fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let leaders = self.leaders.read();
        leaders.iter().filter_map(|(group, nodes)| Some((*group, *nodes.last()?))).collect()
    }
}

impl Transport for Links {
    fn send(&self, to: NodeId, messages: Vec<PeerMessage>) -> SendReport {
        if let Some(queue) = self.queues.read().get(&to) {
            return queue.push(messages);
        }
        let mut report = SendReport::default();
        messages.iter().for_each(|message| report.refuse(message));
        report
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.queues.read().contains_key(&node)
    }

    fn reads(&self, node: NodeId) -> Option<Format> {
        Some(self.queues.read().get(&node)?.reads)
    }

    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        BTreeMap::new()
    }
}

/// Stands in for the local replicas in the router of a client.
///
/// Reports leaders as a local replica would, so that the router abandons a request to an
/// unresponsive node as soon as another node leads the shard.
pub(super) struct NoShards {
    pub(super) links: Arc<Links>,
    pub(super) runtime: Handle,
    /// Receives the reason for a fatal failure of the client.
    pub(super) failure: watch::Sender<Option<String>>,
}

impl LocalShards for NoShards {
    // No descriptor lists the client as a replica, so its router never submits a request here.
    fn submit(&self, _: Request) {}

    fn submit_all(&self, _: Vec<Request>) {}

    fn deliver(&self, _: NodeId, _: Vec<GroupMessage>) {}

    fn receive_heartbeats(&self, _: NodeId, _: Vec<LaneHeartbeat>) {}

    fn unreachable(&self, _: NodeId) {}

    fn receive_snapshots(&self, _: NodeId, _: Vec<SnapshotMessage>) {}

    fn snapshots_connected(&self, _: NodeId) {}

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.links.leader(group)
    }

    fn descriptors(&self) -> Vec<Descriptor> {
        Vec::new()
    }

    fn halt(&self, reason: &str) {
        self.failure.send_replace(Some(reason.to_owned()));
    }

    fn mark_old_copy(&self, _: &str) {}

    fn handle(&self) -> Handle {
        self.runtime.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_report_of_a_former_leader_is_corrected_by_its_next_one() {
        let (links, group) = (Links::default(), GroupId(5));
        links.note_led(NodeId(2), vec![group]);
        links.note_led(NodeId(1), vec![group]);
        // Repeating a report does not make it a newer one.
        links.note_led(NodeId(2), vec![group, GroupId(6)]);
        assert_eq!(links.leader(group), Some(NodeId(1)));
        links.note_led(NodeId(1), Vec::new());
        assert_eq!(links.leader(group), Some(NodeId(2)));
        links.close(NodeId(2));
        assert!(links.leaders().is_empty());
    }
}
