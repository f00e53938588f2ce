//! Automatic placement as programs see it: what the cluster would do next, and why.
//!
//! What is absent: the plan itself, which is the router's.

use crate::error::Error;
use crate::node::Placing;
use flotilla_router::nodes::placement::Step;
use flotilla_shard::{FORMAT_WITH_SPLITS, GroupId, NodeId};
use std::time::Instant;

/// What the cluster does next to its shards. See [`Engine::placement_plan`](crate::Engine::placement_plan).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementPlan {
    /// True if no shard splits, merges or moves by itself. Orders about nodes are still executed, and missing copies
    /// are made.
    pub is_paused: bool,
    /// The next steps, the most urgent first; while paused, those that would follow a resume. Each node takes only a
    /// few at a time, so more may follow.
    pub steps: Vec<PlacementStep>,
    /// The nodes that have been away for longer than [`Builder::replace_after`](crate::Builder::replace_after).
    pub dead: Vec<NodeId>,
    /// Why only repairs can be planned now; `None` if nothing is missing.
    pub waits_for: Option<String>,
    /// The splits that are due and cannot be done now, each with what prevents it as its reason.
    pub held: Vec<PlacementStep>,
}

/// One step of a [`PlacementPlan`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementStep {
    /// The shard; 0 stands for the cluster's own data.
    pub shard: GroupId,
    /// What happens to it, in words for operators.
    pub action: String,
    /// Why, likewise.
    pub reason: String,
}

impl PlacementPlan {
    /// The plan that follows from what this node knows.
    pub(crate) async fn look(placing: &Placing, deadline: Instant) -> Result<PlacementPlan, Error> {
        let changes = &placing.changes;
        changes.await_rise(deadline).await?;
        let is_paused = placing.is_paused(deadline).await?;
        let (list, situation) = (changes.known(), placing.situation());
        let facts = changes.facts(&list);
        let outlook = situation.outlook(&list, &facts.reachable, !placing.is_possible());
        let step = |Step { group, action, reason }: Step| PlacementStep {
            shard: group,
            action: action.describe(&situation.shards[&group]),
            reason: reason.to_string(),
        };
        let waits_for = match outlook.silent().first() {
            _ if !placing.is_possible() => Some(format!(
                "the cluster has not risen to data format {FORMAT_WITH_SPLITS}: see `flotilla upgrade`"
            )),
            Some(node) => Some(format!("node {node} has not reported its shards yet")),
            None => None,
        };
        let steps = outlook.steps().into_iter().map(step).collect();
        let dead = outlook.dead.iter().copied().collect();
        let held = outlook.held().into_iter().map(|(shard, hold)| PlacementStep {
            shard,
            action: "split".to_owned(),
            reason: hold.to_string(),
        });
        Ok(PlacementPlan { is_paused, steps, dead, waits_for, held: held.collect() })
    }
}
