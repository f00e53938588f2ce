//! `/placement`: the planned splits, merges and moves of shards, and the orders that pause and
//! resume automatic placement or prefer leaders.
//!
//! Like `/nodes`, the route accepts orders only as JSON, by POST: an HTML form on another site
//! cannot send that.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::refuse;
use flotilla_engine::{
    BlockingEngine, Error, LeaderPreference, NodeId, PlacementPlan, PlacementStep,
};

const NOT_RUNNING: &str = "the node has not opened its data yet, or is stopping";

/// The body of `/placement`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacementView {
    /// True if automatic splits, merges and moves are paused.
    pub paused: bool,
    /// The next steps; while paused, those that would follow a resume.
    pub steps: Vec<StepView>,
    /// The nodes that have been unreachable for longer than `placement.replace_after`.
    pub dead_nodes: Vec<u64>,
    /// Why only repairs can be planned now; `null` if nothing is missing.
    pub waits_for: Option<String>,
    /// Splits that are due but blocked. Each step's `reason` says what blocks it.
    #[serde(default)]
    pub held: Vec<StepView>,
    /// The size above which shards split now; 0 if they do not split by size. Earlier releases omit it.
    #[serde(default)]
    pub split_bytes: Option<u64>,
    /// The zone whose nodes should lead, if one is preferred.
    #[serde(default)]
    pub preferred_zone: Option<String>,
    /// The node that should lead, if one is preferred.
    #[serde(default)]
    pub preferred_node: Option<u64>,
    /// The shards whose leaders are not on a preferred node. Each step's `reason` says why.
    #[serde(default)]
    pub led_elsewhere: Vec<StepView>,
    /// The sets of nodes that hold shards together. Empty if shards may be on any nodes.
    #[serde(default)]
    pub cells: Vec<Vec<u64>>,
    /// The setting `placement.merge_after`. Earlier releases omit it.
    #[serde(default)]
    pub merge_after_seconds: Option<u64>,
}

/// One step of the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StepView {
    /// The shard; 0 stands for the meta group, which stores the cluster's metadata.
    pub shard: u64,
    /// What is done to the shard.
    pub action: String,
    /// The reason for the step.
    pub reason: String,
}

/// The body of a POST to `/placement`, such as `{"order": "pause"}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase")]
#[non_exhaustive]
pub enum PlacementOrderView {
    /// [`Engine::pause_placement`](flotilla_engine::Engine::pause_placement).
    Pause,
    /// [`Engine::resume_placement`](flotilla_engine::Engine::resume_placement).
    Resume,
}

/// The body of a POST to `/placement/prefer`: `{"zone": "north"}`, `{"node": 2}`, or `{}` for no
/// preference. See [`Engine::prefer_leaders`](flotilla_engine::Engine::prefer_leaders).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PreferenceView {
    /// The zone whose nodes should lead.
    pub zone: Option<String>,
    /// The node that should lead.
    pub node: Option<u64>,
}

impl From<PlacementPlan> for PlacementView {
    fn from(plan: PlacementPlan) -> PlacementView {
        let step = |step: PlacementStep| StepView {
            shard: step.shard.0,
            action: step.action,
            reason: step.reason,
        };
        let (preferred_zone, preferred_node) = match plan.preference {
            LeaderPreference::Zone(zone) => (Some(zone), None),
            LeaderPreference::Node(node) => (None, Some(node.0)),
            _ => (None, None),
        };
        PlacementView {
            paused: plan.is_paused,
            steps: plan.steps.into_iter().map(step).collect(),
            dead_nodes: plan.dead.iter().map(|node| node.0).collect(),
            waits_for: plan.waits_for,
            held: plan.held.into_iter().map(step).collect(),
            split_bytes: Some(plan.split_bytes),
            merge_after_seconds: Some(plan.merge_after.as_secs()),
            preferred_zone,
            preferred_node,
            led_elsewhere: plan.led_elsewhere.into_iter().map(step).collect(),
            cells: plan.cells.iter().map(|cell| cell.iter().map(|node| node.0).collect()).collect(),
        }
    }
}

pub(super) async fn show(State(node): State<Arc<dyn AdminNode>>) -> Response {
    respond(&*node, |_| Ok(())).await
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Json(order): Json<PlacementOrderView>,
) -> Response {
    let order = move |engine: &BlockingEngine| match order {
        PlacementOrderView::Pause => engine.pause_placement(),
        PlacementOrderView::Resume => engine.resume_placement(),
    };
    respond(&*node, order).await
}

pub(super) async fn prefer(
    State(node): State<Arc<dyn AdminNode>>,
    Json(view): Json<PreferenceView>,
) -> Response {
    let preference = match (view.zone, view.node) {
        (None, None) => LeaderPreference::None,
        (Some(zone), None) => LeaderPreference::Zone(zone),
        (None, Some(node)) => LeaderPreference::Node(NodeId(node)),
        (Some(_), Some(_)) => {
            return refuse(StatusCode::BAD_REQUEST, "prefer a zone or a node, not both");
        }
    };
    respond(&*node, |engine| engine.prefer_leaders(preference)).await
}

async fn respond(
    node: &dyn AdminNode,
    order: impl FnOnce(&BlockingEngine) -> Result<(), Error> + Send + 'static,
) -> Response {
    let Some(engine) = node.engine() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, NOT_RUNNING);
    };
    // A plan for many shards takes a while.
    let planned = tokio::task::spawn_blocking(move || {
        let engine = engine.blocking();
        order(&engine)?;
        engine.placement_plan()
    });
    match planned.await {
        Ok(Ok(plan)) => Json(PlacementView::from(plan)).into_response(),
        Ok(Err(Error::Cluster(reason))) => refuse(StatusCode::CONFLICT, &reason),
        Ok(Err(Error::InvalidArgument(reason))) => refuse(StatusCode::BAD_REQUEST, &reason),
        Ok(Err(error)) => refuse(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
