//! Stands in for the replicas of a node in the router of a client.
//!
//! It knows the leaders as a local replica would. So the router also gives up a request to a silent node as soon as another
//! one leads its shard.

use super::links::Links;
use crate::shards::LocalShards;
use flotilla_shard::{
    Descriptor, GroupId, GroupMessage, LaneHeartbeat, NodeId, Request, SnapshotMessage,
};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;

pub(super) struct NoShards {
    pub(super) links: Arc<Links>,
    pub(super) runtime: Handle,
    /// Takes the reason why the client cannot go on.
    pub(super) failure: watch::Sender<Option<String>>,
}

impl LocalShards for NoShards {
    // No descriptor names the client, so that its router submits nothing here.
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
