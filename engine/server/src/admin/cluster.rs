//! `/cluster/status` and `/cluster/upgrade`: the reports of all nodes, which this node collects by
//! RPC.
//!
//! The RPCs use the peer connections, so an operator needs only one address, and the admin ports
//! need not reach each other. A request is the name of a [`Topic`], and its response is JSON.
//!
//! Invariant: every answer was computed after the request arrived, and each node that has not left
//! the cluster is listed either among the answers or as silent.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use flotilla_engine::host::Host;
use flotilla_router::Router;
use flotilla_router::cluster::rpc::{self, Responder, RpcError, RpcHandler};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::access::guard::SeesKeys;
use super::admin_node::AdminNode;
use super::health::NodeReport;
use super::refuse;
use super::single_flight::SharedResult;
use super::telemetry::activity::measure;
use super::telemetry::records::{NodeEvents, SlowRecords};

/// RPC timeout, after which a node is listed as silent. The `flotilla` commands wait at least five
/// seconds.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Maximum number of RPCs from other nodes that are handled concurrently. Further ones get an empty
/// response.
const CONCURRENT_RPCS_MAX: usize = 256;

/// The responses of all nodes to one request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gathered<T> {
    /// The answer of the queried node first, then those of the other nodes by id.
    pub answers: Vec<NodeAnswer<T>>,
    /// The nodes that did not answer.
    pub silent: Vec<SilentNode>,
}

/// One node's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeAnswer<T> {
    /// The node.
    pub node_id: u64,
    /// The body, as that node's own admin port would return it.
    pub body: T,
}

/// A node that did not answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SilentNode {
    /// The node.
    pub node_id: u64,
    /// Why there is no answer.
    pub reason: String,
    /// True if the node runs, but its release does not support this RPC.
    #[serde(default)]
    pub is_earlier_release: bool,
}

/// The subject of an RPC between admin servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Status,
    Upgrade,
    Activity,
    Slow,
    Events,
}

impl Topic {
    /// All topics with their names, which are part of the protocol between nodes.
    const ALL: [(Topic, &'static str); 5] = [
        (Topic::Status, "status"),
        (Topic::Upgrade, "upgrade"),
        (Topic::Activity, "activity"),
        (Topic::Slow, "slow"),
        (Topic::Events, "events"),
    ];
}

/// Sends and handles the RPCs between the admin servers of the nodes.
#[derive(Clone)]
pub(super) struct AdminRpc {
    /// Weak, since the node's router holds this.
    node: Weak<dyn AdminNode>,
    runtime: Handle,
    activity: Arc<SharedResult<Bytes>>,
    questions: Arc<Semaphore>,
}

impl AdminRpc {
    /// Creates a handler that runs on the current tokio runtime.
    pub(super) fn new(node: &Arc<dyn AdminNode>) -> AdminRpc {
        AdminRpc {
            node: Arc::downgrade(node),
            runtime: Handle::current(),
            activity: Arc::default(),
            questions: Arc::new(Semaphore::new(CONCURRENT_RPCS_MAX)),
        }
    }

    /// From now on serves the requests that other nodes' admin servers send to `router`.
    pub(super) fn serve(&self, router: &Router) {
        router.serve_rpc(rpc::Topic::Admin, Arc::new(self.clone()));
    }

    /// Sends the RPC for `topic` to all nodes, including this node, and collects the responses.
    pub(super) async fn gather<T>(&self, topic: Topic) -> Result<Gathered<T>, NotOpen>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let engine = self.node.upgrade().and_then(|node| node.engine()).ok_or(NotOpen)?;
        let (router, name) = (Host::router(&engine), Topic::ALL[topic as usize].1);
        let deadline = Instant::now() + ANSWER_WITHIN;
        let others = router.broadcast_rpc(rpc::Topic::Admin, name.into(), deadline);
        let own = (engine.status().node_id, Ok(self.own(topic).await.ok_or(NotOpen)?));
        let others = others.await;
        // Parse on a blocking thread: with thousands of shards the answers are megabytes.
        let read = move || {
            let mut gathered = Gathered { answers: Vec::new(), silent: Vec::new() };
            for (node, answer) in [own].into_iter().chain(others) {
                let invalid = |error| format!("its answer is invalid: {error}");
                let is_earlier_release = answer == Err(RpcError::EarlierRelease);
                let answer = answer.map_err(|error| error.to_string());
                match answer.and_then(|json| serde_json::from_slice(&json).map_err(invalid)) {
                    Ok(body) => gathered.answers.push(NodeAnswer { node_id: node.0, body }),
                    Err(reason) => gathered.silent.push(SilentNode {
                        node_id: node.0,
                        reason,
                        is_earlier_release,
                    }),
                }
            }
            gathered
        };
        tokio::task::spawn_blocking(read).await.map_err(|_| NotOpen)
    }

    /// This node's answer; `None` if it has none now.
    async fn own(&self, topic: Topic) -> Option<Bytes> {
        let node = self.node.upgrade()?;
        let now: fn(&dyn AdminNode) -> Option<Bytes> = match topic {
            Topic::Status => |node| json(&NodeReport::new(node.view(), node.health())),
            Topic::Upgrade => |node| json(&node.upgrade()?),
            Topic::Slow => |node| json(&SlowRecords::of(node.engine()?.lanes()?.diagnosis())),
            Topic::Events => |node| json(&NodeEvents::of(node.engine()?.lanes()?.diagnosis())),
            // Spawn a task, so that a measurement completes even if its caller is cancelled.
            Topic::Activity => {
                let activity = self.activity.clone();
                return tokio::spawn(async move { activity.next(measure(node)).await })
                    .await
                    .ok()?;
            }
        };
        tokio::task::spawn_blocking(move || now(&*node)).await.ok()?
    }
}

impl RpcHandler for AdminRpc {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        let respond = responder.defer();
        let topic = Topic::ALL.into_iter().find(|(_, name)| name.as_bytes() == request);
        let (Some((topic, _)), Ok(place)) = (topic, self.questions.clone().try_acquire_owned())
        else {
            return respond(Bytes::new());
        };
        let asker = self.clone();
        self.runtime.spawn(async move {
            respond(asker.own(topic).await.unwrap_or_default());
            drop(place);
        });
    }
}

impl std::fmt::Debug for AdminRpc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asker").finish_non_exhaustive()
    }
}

fn json(body: &impl Serialize) -> Option<Bytes> {
    serde_json::to_vec(body).ok().map(Bytes::from)
}

/// The node cannot query the other nodes now: it has not opened its data yet, or is stopping.
pub(super) struct NotOpen;

impl IntoResponse for NotOpen {
    fn into_response(self) -> Response {
        let reason = "the node has not opened its data yet, or is stopping";
        refuse(StatusCode::SERVICE_UNAVAILABLE, reason)
    }
}

/// The answers as raw JSON, so that fields of later releases are passed through.
type RawAnswers = Result<Json<Gathered<Box<RawValue>>>, NotOpen>;

pub(super) async fn status(
    Extension(asker): Extension<AdminRpc>,
    Extension(SeesKeys(sees)): Extension<SeesKeys>,
) -> RawAnswers {
    let mut gathered: Gathered<Box<RawValue>> = asker.gather(Topic::Status).await?;
    let has_keys = |body: &RawValue| !sees && body.get().contains("\"differences\"");
    for answer in gathered.answers.iter_mut().filter(|answer| has_keys(&answer.body)) {
        answer.body = without_keys(&answer.body).unwrap_or_default();
    }
    Ok(Json(gathered))
}

/// A node's report without the keys of its differences. Fields of other releases are kept.
fn without_keys(report: &RawValue) -> serde_json::Result<Box<RawValue>> {
    let mut report: serde_json::Value = serde_json::from_str(report.get())?;
    let differences = report.pointer_mut("/health/differences").and_then(|it| it.as_array_mut());
    for keys in differences.into_iter().flatten().filter_map(|it| it.get_mut("keys")) {
        keys.take();
    }
    serde_json::value::to_raw_value(&report)
}

#[cfg(test)]
#[test]
fn readers_of_metrics_get_differences_without_keys() {
    let report = r#"{"health":{"differences":[{"keys":"secret"}]}}"#.to_owned();
    let shown = without_keys(&RawValue::from_string(report).unwrap()).unwrap();
    assert_eq!(shown.get(), r#"{"health":{"differences":[{"keys":null}]}}"#);
}

pub(super) async fn upgrade(Extension(asker): Extension<AdminRpc>) -> RawAnswers {
    asker.gather(Topic::Upgrade).await.map(Json)
}

#[cfg(test)]
mod golden;
