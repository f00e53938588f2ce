//! The other nodes of the cluster, as of now.

use flotilla_router::cluster::ClusterView;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_shard::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Lists the other nodes of the cluster. Clones share the same cluster view.
#[derive(Clone)]
pub(super) struct OtherNodes {
    me: NodeId,
    /// The nodes of the bootstrap record, which are used until a node list is known.
    founders: Arc<[NodeId]>,
    cluster: Arc<ClusterView>,
}

impl OtherNodes {
    pub(super) fn new(
        me: NodeId,
        record: &BootstrapRecord,
        cluster: Arc<ClusterView>,
    ) -> OtherNodes {
        OtherNodes { me, founders: record.nodes.keys().copied().collect(), cluster }
    }

    /// The shards whose leaders the placement planner chooses, as long as the planner runs on this
    /// node or on one that `is_connected`.
    pub(super) fn led_by_plan(&self, is_connected: impl Fn(NodeId) -> bool) -> BTreeSet<GroupId> {
        self.cluster.survey().led_by_plan(|node| node == self.me || is_connected(node))
    }

    /// The other nodes that belong to the cluster now.
    pub(super) fn get(&self) -> Vec<NodeId> {
        let mut nodes = match self.cluster.nodes() {
            Some(list) => {
                let admitted = list.nodes.iter().filter(|(_, node)| !node.state.has_left());
                admitted.map(|(node, _)| *node).collect()
            }
            None => self.founders.to_vec(),
        };
        nodes.retain(|node| *node != self.me);
        nodes
    }
}
