//! `/shards/discard`: shows what the bad blocks of a shard cost, and gives them up.
//!
//! That reads the whole shard, and may outlast a connection. With `?poll` the caller then repeats its order until it gets the result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use flotilla_engine::splits::{escape_key, parse_key};
use flotilla_engine::{DataLoss, Engine, Error, GroupId, KeyRange};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::admin_node::AdminNode;
use super::refuse;
use super::shards::{ANSWER_AFTER, NOT_OPEN};

/// The body of a POST. Keys are text, and an empty `to` means no end.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DiscardOrder {
    shard: u64,
    from: Option<String>,
    to: Option<String>,
    rows: Option<u64>,
    #[serde(default)]
    apply: bool,
}

/// An order whose result was not fetched yet.
pub(super) struct Running {
    order: DiscardOrder,
    task: JoinHandle<Result<DataLoss, Error>>,
    asked_at: Instant,
}

/// One order runs at a time.
pub(super) type Discards = Arc<Mutex<Option<Running>>>;

pub(super) async fn discard(
    State(node): State<Arc<dyn AdminNode>>,
    Extension(discards): Extension<Discards>,
    RawQuery(query): RawQuery,
    Json(order): Json<DiscardOrder>,
) -> Response {
    let Some(engine) = node.engine() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, NOT_OPEN);
    };
    let keys = match order.keys() {
        Ok(keys) => keys,
        Err(why) => return refuse(StatusCode::BAD_REQUEST, &why),
    };
    let mut slot = discards.lock().await;
    slot.take_if(|it| {
        it.task.is_finished() && (it.order != order || it.asked_at.elapsed() > 3 * ANSWER_AFTER)
    });
    let running = slot.get_or_insert_with(|| Running {
        order: order.clone(),
        task: tokio::spawn(obey(engine, order.clone(), keys)),
        asked_at: Instant::now(),
    });
    if running.order != order {
        return refuse(StatusCode::CONFLICT, "another discard is running: try again later");
    }
    running.asked_at = Instant::now();
    // The command of an earlier release takes any reply for the result.
    let patience = if query.as_deref() == Some("poll") { ANSWER_AFTER } else { Duration::MAX };
    let Ok(result) = tokio::time::timeout(patience, &mut running.task).await else {
        return Json(json!({ "running": true })).into_response();
    };
    *slot = None;
    match result.unwrap_or(Err(Error::Shutdown)) {
        Ok(loss) => Json(view(&loss, order.apply)).into_response(),
        Err(Error::InvalidArgument(reason)) => refuse(StatusCode::CONFLICT, &reason),
        Err(error) => refuse(StatusCode::CONFLICT, &error.to_string()),
    }
}

impl DiscardOrder {
    fn keys(&self) -> Result<Option<KeyRange>, String> {
        let key = |text| parse_key(text).map_err(|error| error.to_string());
        match (&self.from, &self.to) {
            (Some(from), Some(to)) => {
                Ok(Some(KeyRange::new(key(from)?, Some(key(to)?).filter(|it| !it.is_empty()))))
            }
            (None, None) if !self.apply => Ok(None),
            _ => {
                Err("`from` and `to` are needed: an order with only `shard` returns them"
                    .to_owned())
            }
        }
    }
}

async fn obey(
    engine: Engine,
    order: DiscardOrder,
    keys: Option<KeyRange>,
) -> Result<DataLoss, Error> {
    let (shard, rows_max) = (GroupId(order.shard), order.rows.unwrap_or(u64::MAX));
    if let Some(keys) = keys.clone().filter(|_| order.apply) {
        return engine.discard_blocks(shard, keys, rows_max).await;
    }
    let sound = || Error::InvalidArgument(format!("shard {} has no bad block", shard.0));
    let loss = engine.assess_damage(shard).await?.ok_or_else(sound)?;
    keys.map_or(Ok(()), |keys| loss.check(&keys, rows_max)).map(|()| loss)
}

fn view(loss: &DataLoss, apply: bool) -> Value {
    let KeyRange { start, end } = loss.span();
    json!({
        "shard": loss.shard.0,
        "from": escape_key(&start),
        "to": escape_key(&end.unwrap_or_default()),
        "rows": loss.rows(),
        "apply": apply,
        "deleted": Vec::from_iter(loss.deleted.iter().map(|key| escape_key(key))),
        "description": loss.to_string(),
        "command": loss.command(),
    })
}
