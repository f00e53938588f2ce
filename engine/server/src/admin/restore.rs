//! `/restore`: restores a backup into the running cluster, for `flotilla backup restore`.
//!
//! Orders are JSON, by POST, as for `/backup`. Rows are sent to `/restore/rows`, as an encoded
//! [`Write::Restore`]. The route is stateless: each request may go to a different node, and may be
//! retried.
//!
//! What is absent: reading backups; the client does that.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::Json;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::{KeyRange, Reader, RestoreStep, Row, Write, Writer, pages};
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::backup::{ask, refused};
use super::client::Body as Sent;
use super::digest::{PARAMETER, digest, parameter_in};
use flotilla_engine::Engine;
use flotilla_engine::backup::{BackupError, RestoreTarget};
use flotilla_engine::host::{RestoreSteps, VALUE_BYTES_LIMIT};
use flotilla_engine::splits::{escape_key, parse_key};

/// A request with rows may exceed the largest value that any setting allows by this much. The
/// node's own value limit does not apply, because rows of collections may exceed it.
const ROWS_BYTES: usize = 4 << 20;

/// Attempts of a step when nodes do not respond. `PAUSE` is the time between them.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);

/// The body of a POST to `/restore`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "lowercase", deny_unknown_fields)]
#[non_exhaustive]
pub enum RestoreOrder {
    /// Begins a restore: closes the keys with a prefix to clients. No such key may exist yet. The
    /// response is a [`RestoreView`].
    Begin {
        /// The backup's id, in hex.
        backup: String,
        /// The key prefix, with `\xNN` escapes; empty: all keys.
        prefix: String,
    },
    /// Completes the restore and opens the keys to clients, if all rows have arrived.
    Finish {
        /// [`RestoreView::restore`].
        restore: String,
        /// The same prefix as in `Begin`.
        prefix: String,
        /// How many rows were restored.
        keys: u64,
        /// Unknown sessions that began up to this time are refused. Milliseconds since the Unix
        /// epoch.
        sessions_ms: u64,
    },
    /// Ends a restore, and deletes what it has restored. The response is a [`CancelView`].
    Cancel {
        /// [`RestoreView::restore`]; without it any restore is ended.
        #[serde(default)]
        restore: Option<String>,
    },
}

/// The response to the beginning of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreView {
    /// Identifies the restore in later requests; `null`: this backup is already restored, by a
    /// command that was interrupted at its very end.
    pub restore: Option<String>,
}

/// The response to [`RestoreOrder::Cancel`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CancelView {
    /// False if there was no restore to cancel.
    pub cancelled: bool,
    /// True if all keys had already been restored: they are served now, not deleted.
    pub opened: bool,
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Json(order): Json<RestoreOrder>,
) -> Response {
    carry_out(&*node, order).await.unwrap_or_else(|error| refused(&error))
}

async fn carry_out(node: &dyn AdminNode, order: RestoreOrder) -> Result<Response, BackupError> {
    let engine = engine(node)?;
    Ok(match order {
        RestoreOrder::Begin { backup, prefix } => {
            let begun = RestoreSteps(&engine).begin(number(&backup)?, &key(&prefix)?).await?;
            let restore = match begun {
                Begun::Closed(restore) => Some(format!("{restore:016x}")),
                Begun::Complete => None,
            };
            Json(RestoreView { restore }).into_response()
        }
        RestoreOrder::Finish { restore, prefix, keys, sessions_ms } => {
            let (restore, prefix) = (number(&restore)?, key(&prefix)?);
            RestoreSteps(&engine).finish(restore, &prefix, keys, sessions_ms).await?;
            StatusCode::NO_CONTENT.into_response()
        }
        RestoreOrder::Cancel { restore } => {
            let only = restore.as_deref().map(number).transpose()?;
            let cancelled = RestoreSteps(&engine).cancel(only).await?;
            let opened = cancelled == Cancelled::Opened;
            let cancelled = cancelled != Cancelled::None;
            Json(CancelView { cancelled, opened }).into_response()
        }
    })
}

pub(super) async fn rows(State(node): State<Arc<dyn AdminNode>>, uri: Uri, body: Body) -> Response {
    match add_rows(&*node, parameter_in(&uri), body).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => refused(&error),
    }
}

/// Stores the rows in `body`, if they have the digest `stated`. Commands of earlier releases state none.
async fn add_rows(
    node: &dyn AdminNode,
    stated: Option<&str>,
    body: Body,
) -> Result<(), BackupError> {
    let engine = engine(node)?;
    let bytes_max = VALUE_BYTES_LIMIT as usize + ROWS_BYTES;
    let is_too_long = body.size_hint().lower() > bytes_max as u64;
    let body = to_bytes(body, bytes_max).await.map_err(|error| match is_too_long {
        true => BackupError::Refused(format!("the rows: {error}")),
        false => BackupError::Node(format!("the rows did not arrive whole: {error}")),
    })?;
    let rows = match Write::decode(&mut Reader::new(body.clone())) {
        Ok(Write::Restore { restore, step, .. }) => match *step {
            RestoreStep::Rows(rows) => Some((restore, rows)),
            _ => None,
        },
        _ => None,
    };
    let count = rows.as_ref().map_or(0, |(_, rows)| rows.len());
    if stated.is_some_and(|stated| stated != digest(count, &body)) {
        let text = "the rows did not arrive as they were sent: check the connection, and any proxy or tunnel";
        return Err(BackupError::Node(text.to_owned()));
    }
    let (restore, rows) = rows
        .ok_or_else(|| BackupError::Refused("the request has no rows of a restore".to_owned()))?;
    if !rows.is_sorted_by(|(one, _), (next, _)| pages::order(one, next).is_lt()) {
        return Err(BackupError::Refused("the rows are not in the order of their keys".to_owned()));
    }
    RestoreSteps(&engine).add(restore, rows).await
}

fn engine(node: &dyn AdminNode) -> Result<Engine, BackupError> {
    let text = "the node has not opened its data yet, or is stopping";
    node.engine().ok_or_else(|| BackupError::Node(text.to_owned()))
}

fn number(text: &str) -> Result<u64, BackupError> {
    u64::from_str_radix(text, 16)
        .map_err(|_| BackupError::Refused(format!("{text:?} is not a hexadecimal number")))
}

fn key(text: &str) -> Result<Bytes, BackupError> {
    parse_key(text).map_err(|error| BackupError::Refused(format!("`prefix`: {error}")))
}

/// A `RestoreTarget` that restores into a running cluster through the admin ports of its nodes.
/// Calls block.
#[derive(Clone, Debug)]
pub struct RemoteTarget {
    /// The admin addresses. The one that responded last comes first.
    addresses: Vec<String>,
    timeout: Duration,
    /// The number of the restore that this target has begun; 0: none.
    begun: Arc<AtomicU64>,
}

impl RemoteTarget {
    /// The cluster with these admin addresses. `timeout` is for each request.
    ///
    /// # Panics
    ///
    /// If there is no address.
    pub fn new(addresses: Vec<String>, timeout: Duration) -> RemoteTarget {
        assert!(!addresses.is_empty(), "a cluster has an address");
        RemoteTarget { addresses, timeout, begun: Arc::default() }
    }

    /// The number of the restore that this target, or a clone of it, has begun.
    pub fn begun(&self) -> Option<u64> {
        Some(self.begun.load(Relaxed)).filter(|restore| *restore > 0)
    }

    /// The admin addresses, beginning with the one that has responded last.
    #[doc(hidden)]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Sends a request, and retries on the other nodes in turn after a transient error.
    fn ask(&mut self, path: &str, body: &Sent<'_>) -> Result<Bytes, BackupError> {
        let mut attempt = 1;
        loop {
            let error = match ask(&self.addresses[0], path, body, self.timeout) {
                Err(error @ BackupError::Node(_)) => error,
                settled => return settled,
            };
            self.addresses.rotate_left(1);
            if attempt >= ATTEMPTS.max(self.addresses.len() as u32) {
                return Err(error);
            }
            if attempt as usize >= self.addresses.len() {
                std::thread::sleep(PAUSE);
            }
            attempt += 1;
        }
    }

    fn order(&mut self, order: &RestoreOrder) -> Result<Bytes, BackupError> {
        let json = serde_json::to_string(order).expect("an order has no maps");
        self.ask("/restore", &Sent::Json(&json))
    }
}

fn invalid(_: serde_json::Error) -> BackupError {
    BackupError::Refused("the response of the node is invalid".to_owned())
}

impl RestoreTarget for RemoteTarget {
    fn begin(&mut self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError> {
        let (backup, prefix) = (format!("{backup:016x}"), escape_key(prefix));
        let body = self.order(&RestoreOrder::Begin { backup, prefix })?;
        let view: RestoreView = serde_json::from_slice(&body).map_err(invalid)?;
        let Some(restore) = view.restore else { return Ok(Begun::Complete) };
        let restore = number(&restore)?;
        self.begun.store(restore, Relaxed);
        Ok(Begun::Closed(restore))
    }

    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError> {
        let count = rows.len();
        let (range, step) = (KeyRange::whole(), Box::new(RestoreStep::Rows(rows)));
        let mut body = BytesMut::new();
        Write::Restore { restore, range, step }.encode(&mut Writer::new(&mut body));
        let path = format!("/restore/rows?{PARAMETER}={}", digest(count, &body));
        self.ask(&path, &Sent::Binary(&body)).map(drop)
    }

    fn finish(
        &mut self,
        restore: u64,
        prefix: &Bytes,
        keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError> {
        let (restore, prefix) = (format!("{restore:016x}"), escape_key(prefix));
        self.order(&RestoreOrder::Finish { restore, prefix, keys, sessions_ms }).map(drop)
    }

    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError> {
        let restore = only.map(|restore| format!("{restore:016x}"));
        let body = self.order(&RestoreOrder::Cancel { restore })?;
        let view: CancelView = serde_json::from_slice(&body).map_err(invalid)?;
        Ok(match view {
            CancelView { opened: true, .. } => Cancelled::Opened,
            CancelView { cancelled: true, .. } => Cancelled::Deleted,
            CancelView { .. } => Cancelled::None,
        })
    }
}
