//! `/shards`: the shards of the cluster, and orders of an operator that split and merge them.
//!
//! Like `/nodes`, the route accepts orders only as JSON, by POST.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::refuse;
use flotilla_engine::splits::{escape_key, parse_key};
use flotilla_engine::{ClusterShard, Engine, GroupId};

/// An order that takes longer than this is answered as unfinished, and continues in the background,
/// because the port closes idle connections.
pub(super) const ANSWER_AFTER: Duration = Duration::from_secs(5);

pub(super) const NOT_OPEN: &str = "the node has not opened its data yet, or is stopping";

/// The body of `/shards`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardsView {
    /// All shards in key order, and last those without keys.
    pub shards: Vec<ClusterShardView>,
}

/// A shard of the cluster. Keys are text, with `\xNN` for any byte and `\\` for a backslash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterShardView {
    /// The shard's id.
    pub shard: u64,
    /// The shard's first key.
    pub start: String,
    /// The exclusive end of the key range; `null` for the last shard. Equal to `start` if the shard
    /// has no keys.
    pub end: Option<String>,
    /// The nodes of the replicas that vote.
    pub voters: Vec<u64>,
    /// The node that leads the shard, as far as known.
    pub leader: Option<u64>,
    /// Estimated number of keys; `null` if unknown.
    pub keys_estimate: Option<u64>,
    /// The shard to which this shard is handing over keys.
    pub gives_to: Option<u64>,
    /// The shard that is handing over keys to this shard.
    pub takes_from: Option<u64>,
}

/// The body of a POST to `/shards`, such as `{"order": "split", "at": "user:m"}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase", deny_unknown_fields)]
#[non_exhaustive]
pub enum ShardOrderView {
    /// [`Engine::split`].
    Split {
        /// The first key of the new shard.
        at: String,
    },
    /// [`Engine::split_in_halves`].
    Halve {
        /// The shard.
        shard: u64,
    },
    /// [`Engine::merge`].
    Merge {
        /// Two neighbouring shards.
        shards: [u64; 2],
    },
}

/// The response to an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardOrderResult {
    /// The new shard of a split, or the remaining shard of a merge; `null`: the order is still
    /// running, and `/shards` shows its progress.
    pub shard: Option<u64>,
}

impl ClusterShardView {
    fn of(shard: &ClusterShard) -> ClusterShardView {
        ClusterShardView {
            shard: shard.id.0,
            start: escape_key(&shard.range.start),
            end: shard.range.end.as_deref().map(escape_key),
            voters: shard.voters.iter().map(|node| node.0).collect(),
            leader: shard.leader.map(|node| node.0),
            keys_estimate: shard.keys_estimate,
            gives_to: shard.gives_to.map(|shard| shard.0),
            takes_from: shard.takes_from.map(|shard| shard.0),
        }
    }
}

pub(super) async fn show(State(node): State<Arc<dyn AdminNode>>) -> Response {
    let Some(engine) = node.engine() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, NOT_OPEN);
    };
    match engine.shards().await {
        Ok(shards) => {
            Json(ShardsView { shards: shards.iter().map(ClusterShardView::of).collect() })
                .into_response()
        }
        Err(_) => refuse(StatusCode::SERVICE_UNAVAILABLE, NOT_OPEN),
    }
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Json(order): Json<ShardOrderView>,
) -> Response {
    let Some(engine) = node.engine() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, NOT_OPEN);
    };
    match tokio::time::timeout(ANSWER_AFTER, tokio::spawn(obey(engine, order))).await {
        Ok(Ok(Ok(shard))) => Json(ShardOrderResult { shard: Some(shard.0) }).into_response(),
        Ok(Ok(Err((code, reason)))) => refuse(code, &reason),
        Ok(Err(error)) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        Err(_) => Json(ShardOrderResult { shard: None }).into_response(),
    }
}

async fn obey(engine: Engine, order: ShardOrderView) -> Result<GroupId, (StatusCode, String)> {
    let result = match order {
        ShardOrderView::Split { at } => {
            let key =
                parse_key(&at).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
            engine.split(key).await
        }
        ShardOrderView::Halve { shard } => engine.split_in_halves(GroupId(shard)).await,
        ShardOrderView::Merge { shards: [one, other] } => {
            engine.merge(GroupId(one), GroupId(other)).await
        }
    };
    // Log the error: the operator may already have got the response that the order is still
    // running.
    result
        .inspect_err(|error| tracing::warn!(%error, "no split or merge"))
        .map_err(|error| (StatusCode::CONFLICT, error.to_string()))
}
