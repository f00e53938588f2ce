//! The nodes of a cluster, and the operator's orders that change its membership.
//!
//! What is absent: joining ([`Builder::join`](crate::Builder::join)), and how replicas move (the planner in
//! the router, and the shards' leaders).

use crate::error::Error;
use crate::node::NodeChanges;
use flotilla_router::client::Client;
use flotilla_router::cluster::handover::HandoverError;
use flotilla_router::cluster::membership::{
    self, ChangeContext, ChangeRefused, MemberState, NodeList,
};
use flotilla_router::cluster::planner::PlanView;
use flotilla_router::cluster::planner::Progress;
use flotilla_router::cluster::planner::StatsTable;
use flotilla_router::cluster::verify::Disputes;
use flotilla_shard::{GroupId, META_GROUP, NodeId, ShardReport};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Timeout for reading the newest node list. After it, the node's own copy is shown.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes of a cluster with their replicas, as the queried node sees them. See
/// [`Engine::nodes`](crate::Engine::nodes).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterNodes {
    /// All nodes in ascending order of their ids, also those that were lost or removed.
    pub nodes: Vec<ClusterNode>,
    /// The number of replicas that each shard gets as soon as there are enough nodes.
    pub copies: usize,
    /// Why membership changes are not possible now, in which case the list may be stale; `None` if
    /// they are possible.
    pub unchangeable: Option<String>,
}

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterNode {
    /// The node's id. It is never given to another node.
    pub id: NodeId,
    /// The address of the node's peer port, `host:port`; empty if it has none.
    pub address: String,
    /// The node's [zone](crate::Builder::zone). `None` if it has none, or has not been connected
    /// since the queried node started.
    pub zone: Option<String>,
    /// The node's membership state, such as joining, member or removed.
    pub state: MemberState,
    /// True for the queried node, and for the nodes that it is connected to.
    pub is_connected: bool,
    /// True for a member that has stayed unreachable and has no replicas left. Nothing depends on
    /// it: it may return, or be [removed](NodeOrder::Remove).
    pub is_vacated: bool,
    /// The number of shards with a replica on this node.
    pub replicas: usize,
    /// True if the node also has a replica of the meta group, which stores cluster metadata such as
    /// the node list.
    pub holds_node_list: bool,
    /// How many of the node's replicas do not vote: they are new, or wait until the number of
    /// voters can be odd.
    pub learners: usize,
    /// The number of shards that the node leads, as far as known; 0 if it is not connected.
    pub leaders: usize,
    /// The number of replicas that still have to move to or from the node before it reaches its
    /// target state. Includes the replica of the meta group, which is not a shard.
    pub left_to_move: usize,
    /// Why some replicas cannot move now, and what the operator should do; `None` if all replicas
    /// can move.
    pub waits_for: Option<String>,
}

/// An operator's order that changes the nodes of a cluster. Orders are idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeOrder {
    /// Move all replicas away from this node. It continues to serve clients.
    Drain(NodeId),
    /// End the drain of this node, which gets its share of the replicas again.
    Undrain(NodeId),
    /// Give up the data of this node, whose machine or disk is permanently lost, and replace its
    /// replicas on other nodes.
    Replace {
        /// The lost node.
        node: NodeId,
        /// Replace the node even if some shards have no quorum without it, and will never serve
        /// again.
        accept_data_loss: bool,
    },
    /// End the membership of this node, which holds no replica any more: it was drained or
    /// replaced, or has stayed unreachable.
    Remove(NodeId),
    /// Keep this number of replicas of each shard: 1, 3, 5 or 7.
    Copies(u8),
}

impl NodeOrder {
    fn change(
        self,
        list: &NodeList,
        facts: &ChangeContext,
    ) -> Result<Option<NodeList>, ChangeRefused> {
        match self {
            NodeOrder::Drain(node) => list.drain(node, facts),
            NodeOrder::Undrain(node) => list.undrain(node),
            NodeOrder::Replace { node, accept_data_loss } => list
                .replace(node, &ChangeContext { accepts_loss: accept_data_loss, ..facts.clone() }),
            NodeOrder::Remove(node) => list.remove(node, facts),
            NodeOrder::Copies(copies) => list.set_copies(copies),
        }
    }
}

/// Why `node` cannot be drained, if it has a replica of a disputed shard that may be the right one.
fn drain_hold(changes: &NodeChanges, disputes: &Disputes, node: NodeId) -> Option<String> {
    let shards = (!disputes.is_empty()).then(|| changes.shards())?;
    let (shard, _) = disputes.iter().find(|(shard, dispute)| {
        let votes = shards.get(shard).is_some_and(|it| it.descriptor.replica_on(node).is_some());
        votes && !dispute.distrusts(node)
    })?;
    Some(HandoverError::Disputed(*shard).to_string())
}

impl ClusterNodes {
    /// Reads the newest node list, and falls back to the node's own copy if that fails.
    pub(crate) async fn look(
        changes: &NodeChanges,
        leaders: &BTreeMap<GroupId, NodeId>,
    ) -> ClusterNodes {
        match changes.change(Instant::now() + QUERY_TIMEOUT, |_, _| Ok(None)).await {
            Ok(list) => ClusterNodes::of(changes, &list, leaders),
            Err(error) => {
                let unchangeable = Some(match error {
                    Error::Cluster(text) => text,
                    other => other.to_string(),
                });
                let known = ClusterNodes::of(changes, &changes.known(), leaders);
                ClusterNodes { unchangeable, ..known }
            }
        }
    }

    /// The number of replicas that still have to move, by the local node list. A replica that moves
    /// from a leaving node to a joining node counts once.
    pub(crate) fn left_to_move(changes: &NodeChanges) -> usize {
        let list = changes.known();
        // Fast path: counting is linear in the number of shards, and runs on every metrics scrape.
        let is_settled = |state| matches!(state, MemberState::Member | MemberState::Removed);
        if list.nodes.values().all(|node| is_settled(node.state)) {
            return 0;
        }
        let nodes = ClusterNodes::of(changes, &list, &BTreeMap::new()).nodes;
        let sum = |joins: bool| -> usize {
            let nodes = nodes.iter().filter(|node| (node.state == MemberState::Joining) == joins);
            nodes.map(|node| node.left_to_move).sum()
        };
        sum(true).max(sum(false))
    }

    /// The nodes that are [vacated](ClusterNode::is_vacated), by the local node list.
    pub(crate) fn vacated(changes: &NodeChanges) -> Vec<NodeId> {
        let (list, survey) = (changes.known(), changes.survey());
        // Fast path: `facts` is linear in the number of shards, and this runs on every metrics
        // scrape.
        let away = changes.away();
        if !away.iter().any(|node| survey.stays_away(*node)) {
            return Vec::new();
        }
        let facts = changes.facts(&list);
        away.into_iter().filter(|node| is_vacated(*node, &list, &facts, survey)).collect()
    }

    /// Executes `order`, and returns the new list.
    pub(crate) async fn order(
        changes: &NodeChanges,
        leaders: &BTreeMap<GroupId, NodeId>,
        order: NodeOrder,
        deadline: Instant,
    ) -> Result<ClusterNodes, Error> {
        changes.await_first_upgrade(deadline).await?;
        if let NodeOrder::Drain(node) = order
            && let Some(refusal) = drain_hold(changes, &changes.router.read_disputes().await, node)
        {
            return Err(Error::Cluster(refusal));
        }
        let known = changes.known();
        if let NodeOrder::Replace { node, accept_data_loss: false } = order
            && matches!(order.change(&known, &changes.facts(&known)), Ok(Some(_)))
        {
            changes.check_majorities(node, deadline).await?;
        }
        let list = changes.change(deadline, |list, facts| order.change(list, facts)).await?;
        Ok(ClusterNodes::of(changes, &list, leaders))
    }

    fn of(
        changes: &NodeChanges,
        list: &NodeList,
        leaders: &BTreeMap<GroupId, NodeId>,
    ) -> ClusterNodes {
        let mut all = ClusterNodes::of_reports(
            list,
            changes.shards(),
            &changes.facts(list),
            leaders,
            Some(changes.survey()),
        );
        let disputes = changes.router.verify_status().disputes();
        for node in all.nodes.iter_mut().filter(|it| it.state == MemberState::Draining) {
            node.waits_for =
                node.waits_for.take().or_else(|| drain_hold(changes, &disputes, node.id));
        }
        all
    }

    /// The cluster's nodes, as known to a client that stores no data.
    pub(crate) fn of_client(client: &Client) -> Result<ClusterNodes, Error> {
        let cluster = client.router.cluster();
        let missing = || Error::Cluster("no node has sent the list of nodes yet".to_owned());
        let (list, shards) = (cluster.nodes().ok_or_else(missing)?, cluster.shards());
        let facts = ChangeContext::of(&list, &shards, client.connected().into_iter().collect());
        Ok(ClusterNodes::of_reports(&list, shards, &facts, &client.leaders(), None))
    }

    /// Builds the view from the node list and the shard reports. `survey`, the load statistics, is
    /// `None` for a client without data.
    fn of_reports(
        list: &NodeList,
        shards: BTreeMap<GroupId, ShardReport>,
        facts: &ChangeContext,
        leaders: &BTreeMap<GroupId, NodeId>,
        survey: Option<&StatsTable>,
    ) -> ClusterNodes {
        let (reachable, zones) =
            (&facts.reachable, survey.map(StatsTable::zones).unwrap_or_default());
        let view = PlanView { nodes: list, shards: &shards, reachable, catching_up: 0 };
        let progress = Progress::of(&view, Some(leaders));
        // The meta group is not counted as a shard.
        let meta = shards.get(&META_GROUP).map(|report| &report.members);
        let node = |(id, listed): (&NodeId, &membership::ListedNode)| {
            let of_node = progress.nodes.get(id).cloned().unwrap_or_default();
            let hosts_meta = meta.is_some_and(|members| members.on(*id).is_some());
            let learns_meta = meta
                .is_some_and(|members| members.learners.iter().any(|learner| learner.node == *id));
            let waits = of_node.remaining.waits.iter().map(ToString::to_string);
            let waits = waits.collect::<Vec<_>>().join("; ");
            ClusterNode {
                id: *id,
                address: listed.address.clone(),
                zone: zones.get(id).cloned(),
                state: listed.state,
                is_connected: reachable.contains(id),
                is_vacated: survey.is_some_and(|survey| is_vacated(*id, list, facts, survey)),
                replicas: of_node.replicas - usize::from(hosts_meta),
                holds_node_list: hosts_meta,
                learners: of_node.learners - usize::from(learns_meta),
                leaders: of_node.leaders.filter(|_| reachable.contains(id)).unwrap_or(0),
                left_to_move: of_node.remaining.shards,
                waits_for: (!waits.is_empty()).then_some(waits),
            }
        };
        ClusterNodes {
            nodes: list.nodes.iter().map(node).collect(),
            copies: list.copies_wanted(),
            // Until all shards have reported, it is unknown which replicas are left to move.
            unchangeable: (!facts.is_complete).then(|| ChangeRefused::ReportsMissing.to_string()),
        }
    }
}

/// The rule behind [`ClusterNode::is_vacated`]. An empty node that only restarts is not vacated, so that a rolling restart
/// waits for it.
fn is_vacated(node: NodeId, list: &NodeList, facts: &ChangeContext, survey: &StatsTable) -> bool {
    list.nodes.get(&node).is_some_and(|listed| listed.state == MemberState::Member)
        && facts.is_away_and_empty(node)
        && survey.stays_away(node)
}
