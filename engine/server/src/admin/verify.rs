//! `/verify`: POST starts a comparison of all replicas, and GET shows the progress and result of this node's latest one.
//!
//! A node runs one comparison at a time. It continues when its caller disconnects.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use flotilla_engine::splits::escape_range;
use flotilla_engine::{Difference, Engine, GroupId, NodeId, Repair, VerifyProgress, VerifyReport};
use serde::{Deserialize, Serialize};

use super::access::guard::SeesKeys;
use super::admin_node::AdminNode;
use super::refuse;

/// The body of `/verify`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct VerifyView {
    /// The node that drives the comparison; 0 if it has run none since its start.
    pub node_id: u64,
    /// True until the comparison has a result or an error.
    pub running: bool,
    /// The number of shards, counting the group with the lists of nodes and users as shard 0.
    pub shards: u64,
    /// The number of shards that are done.
    pub shards_done: u64,
    /// Estimated progress within the current shard, in thousandths.
    pub shard_permille: u64,
    /// About how many bytes were compared, counting one replica.
    pub bytes: u64,
    /// Shards whose replicas were all compared, and are equal.
    pub equal: Vec<u64>,
    /// Shards with one replica, which have nothing to compare with.
    pub single: Vec<u64>,
    /// The differences, whether repaired or not.
    pub differences: Vec<DifferenceView>,
    /// Shards that were not compared completely.
    pub uncompared: Vec<UncomparedView>,
    /// Key ranges for which no shard is known, as text.
    pub unowned: Vec<String>,
    /// Why the comparison was refused, or has ended early.
    pub error: Option<String>,
}

/// Replicas of a shard that had different rows: [`Difference`] as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DifferenceView {
    /// The shard.
    pub shard: u64,
    /// The keys from the first difference to the last, as text; `null` for users who may see no keys.
    pub keys: Option<String>,
    /// The node whose replica a majority contradicts. Without a majority, all nodes that were compared.
    pub nodes: Vec<u64>,
    /// True if the replica was rebuilt.
    pub rebuilt: bool,
    /// The file on that node with the former rows of a rebuilt replica.
    pub file: Option<String>,
    /// Why the replica was not rebuilt although a majority contradicts it.
    pub reason: Option<String>,
}

/// A shard that was not compared completely.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct UncomparedView {
    /// The shard.
    pub shard: u64,
    /// The nodes whose replicas gave no result; empty if the shard had no leader, or its members kept changing.
    pub nodes: Vec<u64>,
}

/// The body of a POST to `/verify`: `{"order": "start"}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase")]
#[non_exhaustive]
pub enum VerifyOrderView {
    /// [`Engine::verify`], unless the node is running one.
    Start,
}

/// Every body that a POST to `/verify` accepts. [`VerifyOrderView`] takes no variant with fields, because programs can
/// cast it to a number.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "lowercase")]
#[serde(expecting = "internally tagged enum VerifyOrderView")] // As released in error responses.
#[non_exhaustive]
pub enum VerifyRequest {
    /// As [`VerifyOrderView::Start`].
    Start,
    /// [`Engine::trust_replica`], and then as `Start`.
    Trust {
        /// The shard with an open finding.
        shard: u64,
        /// The node whose replica is right.
        node: u64,
    },
}

fn ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

impl From<&Difference> for DifferenceView {
    fn from(difference: &Difference) -> DifferenceView {
        let (file, reason) = match &difference.repair {
            Repair::Rebuilt { file } => (file.clone(), None),
            Repair::NotRebuilt { reason } => (None, Some(reason.clone())),
            _ => (None, None),
        };
        DifferenceView {
            shard: difference.shard.0,
            keys: Some(escape_range(&difference.range)),
            nodes: ids(&difference.nodes),
            rebuilt: difference.is_repaired(),
            file,
            reason,
        }
    }
}

/// The finding, with what to do.
impl std::fmt::Display for DifferenceView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let nodes = self.nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let shard = match self.shard {
            0 => "the lists of nodes and users".to_owned(),
            shard => format!("shard {shard}"),
        };
        let keys = self.keys.as_ref().map(|keys| format!(" in the keys from {keys}"));
        let keys = keys.unwrap_or_default();
        match (&self.reason, self.rebuilt) {
            (_, true) => {
                let file =
                    self.file.as_ref().map(|file| format!(" Its former rows are in {file}."));
                write!(
                    f,
                    "The replica of {shard} on node {nodes} differed from the majority{keys}, and was rebuilt.{} Check \
                     that machine; the next `flotilla verify` clears this finding.",
                    file.unwrap_or_default()
                )
            }
            (Some(reason), false) => write!(
                f,
                "The replica of {shard} on node {nodes} differs from the majority{keys}, and is not rebuilt: {reason}. \
                 Remove the cause, and run `flotilla verify`. Until then the shard does not split, merge or move."
            ),
            (None, false) => write!(
                f,
                "The replicas of {shard} on nodes {nodes} differ{keys}, and no majority agrees, so none is rebuilt. Start \
                 all nodes, write the right values again, or choose the right replica with `flotilla verify --shard {} \
                 --trust NODE`. Until then the shard does not split, merge or move.",
                self.shard
            ),
        }
    }
}

/// The state of this node's latest comparison. Clones share it.
#[derive(Clone, Default)]
pub(super) struct LatestRun(Arc<Mutex<VerifyView>>);

impl LatestRun {
    fn view(&self) -> MutexGuard<'_, VerifyView> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self, engine: Engine) {
        let result = engine.verify_with(|progress| self.view().advance(progress)).await;
        let mut view = self.view();
        view.running = false;
        match result {
            Ok(report) => view.conclude(&report),
            Err(error) => view.error = Some(error.to_string()),
        }
    }
}

impl VerifyView {
    fn advance(&mut self, progress: VerifyProgress) {
        (self.shards, self.shards_done) = (progress.shards, progress.shards_done);
        (self.shard_permille, self.bytes) = (progress.shard_permille, progress.bytes);
    }

    fn conclude(&mut self, report: &VerifyReport) {
        self.equal = report.equal.iter().map(|shard| shard.0).collect();
        self.single = report.single.iter().map(|shard| shard.0).collect();
        self.differences = report.differences.iter().map(DifferenceView::from).collect();
        let uncompared = report.uncompared.iter();
        self.uncompared = uncompared
            .map(|it| UncomparedView { shard: it.shard.0, nodes: ids(&it.nodes) })
            .collect();
        self.unowned = report.unowned.iter().map(escape_range).collect();
    }
}

/// Removes the keys from `differences`, unless the caller may see keys.
pub(super) fn redact(differences: &mut [DifferenceView], SeesKeys(sees): SeesKeys) {
    differences.iter_mut().filter(|_| !sees).for_each(|difference| difference.keys = None);
}

pub(super) async fn show(
    Extension(latest): Extension<LatestRun>,
    Extension(sees): Extension<SeesKeys>,
) -> Json<VerifyView> {
    let mut view = latest.view().clone();
    redact(&mut view.differences, sees);
    Json(view)
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Extension(latest): Extension<LatestRun>,
    Json(order): Json<VerifyRequest>,
) -> Response {
    let Some(engine) = node.engine() else {
        let reason = "the node has not opened its data yet, or is stopping";
        return refuse(StatusCode::SERVICE_UNAVAILABLE, reason);
    };
    if let VerifyRequest::Trust { shard, node } = order
        && let Err(error) = engine.trust_replica(GroupId(shard), NodeId(node)).await
    {
        return refuse(StatusCode::CONFLICT, &error.to_string());
    }
    let node_id = engine.status().node_id.0;
    let mut view = latest.view();
    if !view.running {
        *view = VerifyView { node_id, running: true, ..VerifyView::default() };
        tokio::spawn(latest.clone().run(engine));
    }
    Json(view.clone()).into_response()
}
