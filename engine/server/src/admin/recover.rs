//! `/recover`: what is left of the cluster without lost nodes, and how it goes on.
//!
//! As `/nodes` it accepts JSON only, by POST.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flotilla_engine::splits::escape_range;
use flotilla_router::cluster::forced_recovery::{Fate, Plan, SetAsideRows, ShardPlan};
use flotilla_shard::forced_recovery::{Condition, Survivor};
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::refuse;
use flotilla_engine::host::ForcedRecovery;
use flotilla_engine::{Error, GroupId, NodeId};

/// The body of a POST to `/recover`, such as `{"lost": [4, 5]}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoverOrder {
    /// The nodes that are lost for good.
    pub lost: Vec<u64>,
    /// Give them up, and have the shards without a majority go on. Else nothing is changed.
    #[serde(default)]
    pub apply: bool,
    /// Shards without a usable copy begin empty.
    #[serde(default)]
    pub begin_empty: bool,
}

/// The response: what is left, or the plan that was carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecoverView {
    /// All shards. Group 0 has the cluster's own data.
    pub shards: Vec<LeftView>,
    /// Keys of which no copy has rows and no shard is known, in words.
    #[serde(default)]
    pub unowned: Vec<String>,
    /// Shards that a split has begun on a lost node, and that have no keys. They end.
    #[serde(default)]
    pub without_keys: Vec<u64>,
    /// Shards without a usable copy, all of whose keys others have as they were earlier. They end, those with unusable
    /// copies only with `begin_empty`.
    #[serde(default)]
    pub superseded: Vec<LeftView>,
    /// Some shard has no majority, or some key no shard or several.
    #[serde(default)]
    pub needs_recovery: bool,
    /// The rows that were set aside. Empty unless the plan was carried out.
    #[serde(default)]
    pub set_aside: Vec<AsideView>,
}

/// Rows that a copy has given up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AsideView {
    /// The node of the copy.
    pub node: u64,
    /// Its shard.
    pub group: u64,
    /// The keys of the rows, in words.
    pub keys: Vec<String>,
    /// The backup on that node which has them; `null` if they were damaged.
    pub file: Option<String>,
}

/// What is left of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeftView {
    /// Its group.
    pub group: u64,
    /// Its first key, in hex.
    pub start: String,
    /// The key behind its last one, in hex; `null`: it has the highest keys.
    pub end: Option<String>,
    /// The nodes whose copies voted.
    pub voters: Vec<u64>,
    /// The nodes with a usable copy.
    pub copies: Vec<u64>,
    /// The logs of all replicas that are left, usable or not.
    pub logs: Vec<LogView>,
    /// What becomes of it.
    pub fate: FateView,
    /// Keys that had left it, and that it serves again as it last had them, in words.
    #[serde(default)]
    pub returning: Vec<String>,
    /// Keys whose rows it has and gives up, in words.
    #[serde(default)]
    pub set_aside: Vec<String>,
}

/// How far the log of a replica reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogView {
    /// Its node.
    pub node: u64,
    /// The index of its last entry; 0: it was just born.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The highest index that it knows to be committed.
    pub commit_index: u64,
    /// Why it is not usable: `empty`, `no rows`, `installing` or `suspect`; `null` if it is.
    pub defect: Option<String>,
}

/// What becomes of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
#[non_exhaustive]
pub enum FateView {
    /// It has a majority.
    Serves,
    /// The copy on `node` goes on.
    GoesOn {
        /// The node.
        node: u64,
        /// What was acknowledged later than this may be missing, in milliseconds since the Unix epoch; `null`: nothing
        /// is; 0: the time is unknown, for example after a restart.
        complete_until_ms: Option<u64>,
    },
    /// What is left is damaged.
    Unusable,
    /// Nothing is left.
    Lost,
}

impl RecoverView {
    fn of(plan: &Plan, set_aside: Vec<SetAsideRows>) -> RecoverView {
        let view = |SetAsideRows { node, group, keys, file }| {
            let keys = keys.iter().map(escape_range).collect();
            AsideView { node: node.0, group: group.0, keys, file }
        };
        RecoverView {
            superseded: plan
                .superseded
                .iter()
                .map(|(group, it)| LeftView::of(*group, it))
                .collect(),
            needs_recovery: !plan.is_whole(),
            set_aside: set_aside.into_iter().map(view).collect(),
            shards: plan.shards.iter().map(|(group, it)| LeftView::of(*group, it)).collect(),
            unowned: plan.unowned.iter().map(escape_range).collect(),
            without_keys: plan.stillborn.iter().map(|group| group.0).collect(),
        }
    }
}

impl LeftView {
    fn of(group: GroupId, shard: &ShardPlan) -> LeftView {
        let hex = |key: &[u8]| key.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let voters: BTreeSet<u64> = shard.members.voters.iter().map(|it| it.node.0).collect();
        let logs: Vec<LogView> = shard.copies.iter().map(LogView::of).collect();
        let copies = logs.iter().filter(|log| log.defect.is_none()).map(|log| log.node).collect();
        let until = shard.chosen().map(|copy| copy.complete_until_ms);
        LeftView {
            group: group.0,
            start: hex(&shard.range.start),
            end: shard.range.end.as_ref().map(|end| hex(end)),
            voters: voters.into_iter().collect(),
            copies,
            logs,
            returning: shard.returning.iter().map(escape_range).collect(),
            set_aside: shard.set_aside.iter().map(escape_range).collect(),
            fate: match shard.fate {
                Fate::GoesOn { node, is_complete } => FateView::GoesOn {
                    node: node.0,
                    complete_until_ms: until.filter(|_| !is_complete),
                },
                Fate::Serves => FateView::Serves,
                Fate::Unusable => FateView::Unusable,
                Fate::Lost => FateView::Lost,
            },
        }
    }
}

impl LogView {
    fn of(copy: &Survivor) -> LogView {
        let defect = match copy.condition {
            Condition::Whole => copy.is_newborn().then_some("empty"),
            Condition::LacksRows => Some("no rows"),
            Condition::Installing => Some("installing"),
            Condition::Suspect => Some("suspect"),
        };
        LogView {
            node: copy.node.0,
            last_index: copy.last.index.0,
            last_term: copy.last.term.0,
            commit_index: copy.commit.0,
            defect: defect.map(str::to_owned),
        }
    }
}

pub(super) async fn order(
    State(node): State<Arc<dyn AdminNode>>,
    Json(order): Json<RecoverOrder>,
) -> Response {
    let Some(engine) = node.engine() else {
        let text = "the node has not opened its data yet, or is stopping";
        return refuse(StatusCode::SERVICE_UNAVAILABLE, text);
    };
    let lost: BTreeSet<NodeId> = order.lost.iter().copied().map(NodeId).collect();
    // If the connection breaks, this future is dropped. The work then ends only if it has changed nothing yet.
    let (asker, _awaited) = tokio::sync::oneshot::channel::<()>();
    let is_wanted = move || !asker.is_closed();
    let work = tokio::spawn(async move {
        match order.apply {
            true => ForcedRecovery(&engine).apply(&lost, order.begin_empty, is_wanted).await,
            false => ForcedRecovery(&engine).look(&lost).await.map(|plan| (plan, Vec::new())),
        }
    });
    match work.await {
        Ok(Ok((plan, set_aside))) => Json(RecoverView::of(&plan, set_aside)).into_response(),
        Ok(Err(Error::Cluster(reason))) => refuse(StatusCode::CONFLICT, &reason),
        Ok(Err(error)) => refuse(StatusCode::CONFLICT, &error.to_string()),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
