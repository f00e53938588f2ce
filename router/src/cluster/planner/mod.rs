//! The planner: decides where replicas and leaders belong, and which shards split or merge.
//!
//! A plan is a pure function of the cluster's present state, not of earlier plans. So it can be recomputed at any time, and
//! any node can take over planning.
//!
//! [`plan`] computes the *repairs*. In order of urgency, they finish moves, replace lost replicas, empty draining
//! nodes, add missing replicas, remove surplus ones, and give joining nodes their share. [`PlannerInput::steps`] adds the
//! balancing by size, load and zone.
//!
//! | file | subject |
//! | --- | --- |
//! | `repairs`, `targets`, `joining` | which repair a shard needs; the nodes for it; the share of joining nodes |
//! | `state`, `zones`, `voter_sets` | the working state of one plan, and its helpers |
//! | `balance` | the complete plan: repairs, then the steps of `ranges`, `leaders` and `replicas` |
//! | `disputed` | the shards that stay as they are, because their replicas differ |
//! | `step`, `policy` | one step with its reason; the thresholds |
//! | `layout` | stored inputs: the cells, and the preferred leaders |
//! | `meter`, `absence` | inputs: the load of each shard; the nodes that have been away for too long |
//! | `progress` | how far the replicas are from where they belong, for operators |
//!
//! Invariants:
//!
//! * A plan never reduces the number of a shard's responding voters, unless fewer replicas are configured.
//! * Replicas move only to nodes that respond, one at a time for each shard. Only new replicas are added together, so that
//!   the number of voters is not even in between. A move to another cell replaces all its voters in one change.
//! * No repair is planned when no node is joining, draining or lost, and every shard has all its replicas.
//!
//! What is absent: the Raft membership changes that carry a placement out. The shard's leader makes them.

mod absence;
mod balance;
mod disputed;
mod joining;
mod layout;
mod leaders;
mod meter;
mod policy;
mod progress;
mod ranges;
mod repairs;
mod replicas;
mod state;
mod step;
mod targets;
mod voter_sets;
mod zones;

pub use crate::metadata::cells::{Cell, form_cells};
pub use crate::metadata::load_stats::{
    DeclinedOrders, LoadStats, NodeStats, ShardStats, StatsTable,
};
pub use crate::metadata::order::{Order, OrderKind};
pub use absence::Absences;
pub use balance::PlannerInput;
pub use layout::{Layout, LeaderPreference};
pub use meter::Meter;
pub use policy::Policy;
pub use progress::{NodeProgress, Progress, RemainingMoves, WaitReason};
pub use step::{Action, Hold, Reason, Step};

use crate::metadata::node_list::NodeList;
use flotilla_shard::{GroupId, NodeId, Placement, ShardReport};
use state::Planner;
use std::collections::{BTreeMap, BTreeSet};

/// The cluster state from which a plan is computed.
#[derive(Clone, Copy, Debug)]
pub struct PlanView<'v> {
    /// The newest node list.
    pub nodes: &'v NodeList,
    /// The newest reports of all shards, including the meta group.
    pub shards: &'v BTreeMap<GroupId, ShardReport>,
    /// The nodes that respond, including this one. A restarting node should stay in this set for a
    /// few seconds, because learners on nodes outside it are abandoned.
    pub reachable: &'v BTreeSet<NodeId>,
    /// The number of learners that leaders are currently catching up, as far as known. Shard
    /// reports do not show this. While it is at the limit, no further replica is added.
    pub catching_up: usize,
}

/// The placements of up to `limit` shards that should change now. Send them to the shards' leaders,
/// and plan again every few seconds, because any membership change of a shard invalidates its
/// placement.
///
/// A shard without a majority of voters that respond cannot change, and is left out.
///
/// Each node that can take replicas first gets an equal part of `limit`, and the rest goes to the
/// nodes that need more. So a node that declines moves because its disk is full does not block all
/// other moves.
pub fn plan(view: &PlanView<'_>, limit: usize) -> Vec<Placement> {
    Planner::new(*view).repairs(limit)
}

/// The joining nodes that have their share of the replicas, and can become members.
pub fn settled(view: &PlanView<'_>) -> Vec<NodeId> {
    let planner = Planner::new(*view);
    let Some(share) = planner.share else { return Vec::new() };
    let replicas = planner.replicas_in_place();
    let has_share = |node: &NodeId| replicas.get(node).copied().unwrap_or(0) >= share;
    planner.joining().filter(has_share).collect()
}

#[cfg(test)]
mod tests;
