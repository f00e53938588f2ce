//! `/cluster/status` and `/cluster/upgrade`: what each node of the cluster says about itself, asked by this one.
//!
//! Nodes ask each other over their peer connections, so an operator needs one address, and the admin ports need not
//! reach each other. An RPC request is the name of a [`Topic`], and its response is JSON.
//!
//! Invariant: every answer was made after the request had arrived, and each node that has not left the cluster is
//! either among the answers or silent.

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

use super::admin_node::AdminNode;
use super::health::NodeReport;
use super::refuse;
use super::single_flight::SharedResult;
use super::telemetry::activity::measure;
use super::telemetry::records::{NodeEvents, SlowRecords};

/// A node that has not answered by then is silent. Commands wait five seconds at least.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Questions of other nodes that are answered at a time. Further ones get nothing.
const QUESTIONS_MAX: usize = 256;

/// What the nodes have said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gathered<T> {
    /// First that of the node which was asked, then those of the others by their ids.
    pub answers: Vec<NodeAnswer<T>>,
    /// The other nodes.
    pub silent: Vec<SilentNode>,
}

/// What one node has said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeAnswer<T> {
    /// The node.
    pub node_id: u64,
    /// As its own admin port would respond.
    pub body: T,
}

/// A node without an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SilentNode {
    /// The node.
    pub node_id: u64,
    /// Why.
    pub reason: String,
    /// It runs, but its release does not know such questions.
    #[serde(default)]
    pub is_earlier_release: bool,
}

/// What a node is asked about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Status,
    Upgrade,
    Activity,
    Slow,
    Events,
}

impl Topic {
    /// With their names, which are part of the protocol between nodes.
    const ALL: [(Topic, &'static str); 5] = [
        (Topic::Status, "status"),
        (Topic::Upgrade, "upgrade"),
        (Topic::Activity, "activity"),
        (Topic::Slow, "slow"),
        (Topic::Events, "events"),
    ];
}

/// This node's part in the questions between admin servers: it asks and it answers.
#[derive(Clone)]
pub(super) struct Asker {
    /// Weak, since the node's router holds this.
    node: Weak<dyn AdminNode>,
    runtime: Handle,
    activity: Arc<SharedResult<Bytes>>,
    questions: Arc<Semaphore>,
}

impl Asker {
    /// Answers on the current runtime.
    pub(super) fn new(node: &Arc<dyn AdminNode>) -> Asker {
        Asker {
            node: Arc::downgrade(node),
            runtime: Handle::current(),
            activity: Arc::default(),
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
        }
    }

    /// From now on serves the requests that other nodes' admin servers send to `router`.
    pub(super) fn serve(&self, router: &Router) {
        router.serve_rpc(rpc::Topic::Admin, Arc::new(self.clone()));
    }

    /// Asks all nodes, this one too.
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
        // Megabytes, if there are thousands of shards.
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
            // In a task, so that a measurement ends also if its caller leaves.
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

impl RpcHandler for Asker {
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

impl std::fmt::Debug for Asker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asker").finish_non_exhaustive()
    }
}

fn json(body: &impl Serialize) -> Option<Bytes> {
    serde_json::to_vec(body).ok().map(Bytes::from)
}

/// The node cannot ask the others now.
pub(super) struct NotOpen;

impl IntoResponse for NotOpen {
    fn into_response(self) -> Response {
        let reason = "the node has not opened its data yet, or is stopping";
        refuse(StatusCode::SERVICE_UNAVAILABLE, reason)
    }
}

/// Answers as they were given, also those of later releases.
type Unread = Result<Json<Gathered<Box<RawValue>>>, NotOpen>;

pub(super) async fn status(Extension(asker): Extension<Asker>) -> Unread {
    asker.gather(Topic::Status).await.map(Json)
}

pub(super) async fn upgrade(Extension(asker): Extension<Asker>) -> Unread {
    asker.gather(Topic::Upgrade).await.map(Json)
}

#[cfg(test)]
mod golden;
