//! `/nodes`: the nodes of the cluster, and orders of an operator that change them.
//!
//! Like `/upgrade`, the route accepts orders only as JSON, by POST: an HTML form on another site
//! cannot send that.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::refuse;
use flotilla_engine::{ClusterNode, ClusterNodes, NodeId, NodeOrder};

/// The body of `/nodes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodesView {
    /// The node that responds.
    pub node_id: u64,
    /// All nodes by id, also those that were lost or removed.
    pub nodes: Vec<ClusterNodeView>,
    /// The number of replicas that each shard gets as soon as there are enough nodes.
    pub copies: usize,
    /// Why membership changes are not possible now, in which case this list may be stale; `null` if
    /// they are possible.
    pub unchangeable: Option<String>,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterNodeView {
    /// The node's id.
    pub node_id: u64,
    /// The node's peer address; empty if it has none.
    pub address: String,
    /// The node's zone; `null` if it has none, or that is unknown.
    #[serde(default)]
    pub zone: Option<String>,
    /// `joining`, `member`, `draining`, `lost` or `removed`.
    pub state: String,
    /// True for the responding node, and for the nodes that it is connected to.
    pub connected: bool,
    /// True for a member that has stayed unreachable and has no replicas left: it may return, or be
    /// removed.
    #[serde(default)]
    pub vacated: bool,
    /// Number of shards with a replica on the node.
    pub replicas: usize,
    /// True if the node also has a replica of the meta group, which stores the node list. That
    /// replica counts in `left_to_move`.
    #[serde(default)]
    pub holds_node_list: bool,
    /// How many of the node's replicas do not vote.
    pub learners: usize,
    /// Number of shards that the node leads, as far as known.
    pub leaders: usize,
    /// Number of replicas that still have to move to or from the node.
    pub left_to_move: usize,
    /// Why some replicas cannot move now; `null` if all can.
    pub waits_for: Option<String>,
}

/// The body of a POST to `/nodes`, such as `{"order": "drain", "node": 3}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase", deny_unknown_fields)]
#[non_exhaustive]
pub enum NodeOrderView {
    /// [`NodeOrder::Drain`].
    Drain {
        /// The node.
        node: u64,
    },
    /// [`NodeOrder::Undrain`].
    Undrain {
        /// The node.
        node: u64,
    },
    /// [`NodeOrder::Replace`].
    Replace {
        /// The node.
        node: u64,
        /// Replace the node even if that gives up shards which have no quorum without it.
        #[serde(default)]
        accept_data_loss: bool,
    },
    /// [`NodeOrder::Remove`].
    Remove {
        /// The node.
        node: u64,
    },
    /// [`NodeOrder::Copies`].
    Copies {
        /// The number of replicas of each shard.
        copies: u8,
    },
}

impl From<NodeOrderView> for NodeOrder {
    fn from(order: NodeOrderView) -> NodeOrder {
        match order {
            NodeOrderView::Drain { node } => NodeOrder::Drain(NodeId(node)),
            NodeOrderView::Undrain { node } => NodeOrder::Undrain(NodeId(node)),
            NodeOrderView::Replace { node, accept_data_loss } => {
                NodeOrder::Replace { node: NodeId(node), accept_data_loss }
            }
            NodeOrderView::Remove { node } => NodeOrder::Remove(NodeId(node)),
            NodeOrderView::Copies { copies } => NodeOrder::Copies(copies),
        }
    }
}

impl NodesView {
    /// The nodes as `node` sees them.
    pub fn of(node: NodeId, nodes: &ClusterNodes) -> NodesView {
        NodesView {
            node_id: node.0,
            nodes: nodes.nodes.iter().map(ClusterNodeView::of).collect(),
            copies: nodes.copies,
            unchangeable: nodes.unchangeable.clone(),
        }
    }
}

impl ClusterNodeView {
    fn of(node: &ClusterNode) -> ClusterNodeView {
        ClusterNodeView {
            node_id: node.id.0,
            address: node.address.clone(),
            state: node.state.as_str().to_owned(),
            connected: node.is_connected,
            zone: node.zone.clone(),
            vacated: node.is_vacated,
            replicas: node.replicas,
            holds_node_list: node.holds_node_list,
            learners: node.learners,
            leaders: node.leaders,
            left_to_move: node.left_to_move,
            waits_for: node.waits_for.clone(),
        }
    }
}

pub(super) async fn show(State(node): State<Arc<dyn AdminNode>>) -> Response {
    // Blocks: the node list may have to be read from another node.
    match tokio::task::spawn_blocking(move || node.nodes()).await {
        Ok(Some(view)) => Json(view).into_response(),
        Ok(None) => refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node has not opened its data yet, or is stopping",
        ),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Json(order): Json<NodeOrderView>,
) -> Response {
    match tokio::task::spawn_blocking(move || node.order_node(order.into())).await {
        Ok(Ok(view)) => Json(view).into_response(),
        Ok(Err(reason)) => refuse(StatusCode::CONFLICT, &reason),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
