//! `/recover`: plans or runs a forced recovery from quorum loss.
//!
//! Like `/nodes`, the route accepts only JSON, by POST.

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
    /// Give up the lost nodes, and force the shards without a quorum to continue. Otherwise only
    /// the plan is returned.
    #[serde(default)]
    pub apply: bool,
    /// Let shards without a usable replica start empty.
    #[serde(default)]
    pub begin_empty: bool,
}

/// The response of `/recover`: the recovery plan, as proposed or as carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecoverView {
    /// All shards. Group 0 is the meta group.
    pub shards: Vec<LeftView>,
    /// Key ranges for which no replica has rows and no shard is known, as text.
    #[serde(default)]
    pub unowned: Vec<String>,
    /// Shards that a split had created on a lost node, and that have no keys yet. They are removed.
    #[serde(default)]
    pub without_keys: Vec<u64>,
    /// Shards without a usable replica, all of whose keys other shards still have in an earlier
    /// state. They are removed; those with unusable replicas only with `begin_empty`.
    #[serde(default)]
    pub superseded: Vec<LeftView>,
    /// True if some shard has no quorum, or some key belongs to no shard or to several.
    #[serde(default)]
    pub needs_recovery: bool,
    /// The rows that were set aside. Empty unless the plan was carried out.
    #[serde(default)]
    pub set_aside: Vec<AsideView>,
}

/// Rows that a replica has discarded in the recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AsideView {
    /// The replica's node.
    pub node: u64,
    /// The replica's shard.
    pub group: u64,
    /// The key ranges of the rows, as text.
    pub keys: Vec<String>,
    /// The backup file on that node with the rows; `null` if they were damaged.
    pub file: Option<String>,
}

/// The surviving replicas of a shard, and the recovery plan for the shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeftView {
    /// The shard's group.
    pub group: u64,
    /// The shard's first key, in hex.
    pub start: String,
    /// The exclusive end of the key range, in hex; `null` for the last shard.
    pub end: Option<String>,
    /// The nodes of the shard's voters before the recovery.
    pub voters: Vec<u64>,
    /// The nodes with a usable replica.
    pub copies: Vec<u64>,
    /// The logs of all surviving replicas, usable or not.
    pub logs: Vec<LogView>,
    /// What the recovery does with the shard.
    pub fate: FateView,
    /// Key ranges that the shard had handed over, and serves again in the state in which it last
    /// had them, as text.
    #[serde(default)]
    pub returning: Vec<String>,
    /// Key ranges whose rows the shard has and discards, as text.
    #[serde(default)]
    pub set_aside: Vec<String>,
}

/// How far the log of a replica reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogView {
    /// The replica's node.
    pub node: u64,
    /// The index of the replica's last entry; 0 for a newly created replica.
    pub last_index: u64,
    /// The term of the last entry.
    pub last_term: u64,
    /// The highest index that the replica knows to be committed.
    pub commit_index: u64,
    /// Why the replica is not usable: `empty`, `no rows`, `installing` or `suspect`; `null` if it
    /// is usable.
    pub defect: Option<String>,
}

/// What a forced recovery does with a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
#[non_exhaustive]
pub enum FateView {
    /// The shard still has a quorum.
    Serves,
    /// The shard continues from the replica on `node`.
    GoesOn {
        /// The node.
        node: u64,
        /// Writes acknowledged after this time may be missing, in milliseconds since the Unix
        /// epoch. `null`: none are missing; 0: the time is unknown, for example after a restart.
        complete_until_ms: Option<u64>,
    },
    /// The surviving replicas are damaged.
    Unusable,
    /// No replica survives.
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
    // If the connection breaks, this future is dropped. The spawned recovery then aborts only if it
    // has changed nothing yet.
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
