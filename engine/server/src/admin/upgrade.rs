//! `/upgrade`: progress towards the next format, and orders of an operator.
//!
//! The route accepts orders only as JSON, by POST: an HTML form on another site cannot send that.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::refuse;
use flotilla_engine::{UpgradeOrder, UpgradeStatus};

/// The body of `/upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeView {
    /// The node that responds.
    pub node_id: u64,
    /// The highest format that this node's release reads and writes.
    pub reads: u8,
    /// The format in the data directory: releases that do not read it refuse the directory.
    pub marked: u8,
    /// The format that the cluster has reached.
    pub risen: u8,
    /// The lowest format of this node's shards; 0 while they are not open, and `risen` if it
    /// has none.
    pub shards: u8,
    /// An operator holds the upgrade.
    pub held: bool,
    /// The cluster's members other than the reporting node.
    pub members: Vec<MemberView>,
    /// The condition for the next step; `null` if there is none.
    pub waiting_for: Option<String>,
}

/// Another member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The member's id.
    pub node_id: u64,
    /// The highest format that the member reads; `null` if it was never connected.
    pub reads: Option<u8>,
}

/// The body of a POST to `/upgrade`: `{"order": "finish"}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderView {
    /// `finish`, `hold` or `back`.
    pub order: OrderName,
}

/// The names of orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OrderName {
    /// [`UpgradeOrder::Finish`].
    Finish,
    /// [`UpgradeOrder::Hold`].
    Hold,
    /// [`UpgradeOrder::Back`].
    Back,
}

impl From<OrderName> for UpgradeOrder {
    fn from(name: OrderName) -> UpgradeOrder {
        match name {
            OrderName::Finish => UpgradeOrder::Finish,
            OrderName::Hold => UpgradeOrder::Hold,
            OrderName::Back => UpgradeOrder::Back,
        }
    }
}

impl From<UpgradeStatus> for UpgradeView {
    fn from(status: UpgradeStatus) -> UpgradeView {
        let member = |(node, reads): (flotilla_engine::NodeId, Option<u8>)| MemberView {
            node_id: node.0,
            reads,
        };
        UpgradeView {
            node_id: status.node_id.0,
            reads: status.reads,
            marked: status.marked,
            risen: status.risen,
            shards: status.shards,
            held: status.is_held,
            members: status.members.into_iter().map(member).collect(),
            waiting_for: status.waiting_for,
        }
    }
}

pub(super) async fn show(State(node): State<Arc<dyn AdminNode>>) -> Response {
    match node.upgrade() {
        Some(view) => Json(view).into_response(),
        None => refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node has not opened its data yet, or is stopping",
        ),
    }
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Json(OrderView { order }): Json<OrderView>,
) -> Response {
    // Blocks: the order is written to a file.
    let obeyed = tokio::task::spawn_blocking(move || node.order_upgrade(order.into())).await;
    match obeyed {
        Ok(Ok(view)) => Json(view).into_response(),
        Ok(Err(reason)) => refuse(StatusCode::CONFLICT, &reason),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
