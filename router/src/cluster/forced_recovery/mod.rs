//! Forced recovery from quorum loss: shards that have lost most of their voters for good continue with a surviving replica.
//!
//! An operator names the lost nodes. The node that receives the command coordinates the recovery, in this file. It asks all
//! surviving nodes for an inventory of their replicas, chooses one replica for each shard without a quorum, and orders that
//! replica to become the only voter. One durable step of one replica decides each shard, so the command can be repeated
//! after any crash.
//!
//! | file | subject |
//! | --- | --- |
//! | [`plan`] | what becomes of each shard, as a pure function of the inventories |
//! | `wire`, `handler` | the RPC requests, and how a surviving node serves them |
//! | `node_state` | which nodes this node has fenced off, and which coordinator it obeys |
//! | `key_ownership`, `range_repair` | replicas may have missed splits and merges: who owns each key, and the steps to get there |
//! | `set_aside` | saving the rows that the repair of the ranges deletes |
//! | `abandoned` | ending shards without keys, which needs only an inventory |
//!
//! Invariants:
//!
//! * A node that is prepared for a recovery ignores the lost nodes for a while, so that they cannot form a quorum with it
//!   before the node list excludes them. A preparation that leads to no order is withdrawn.
//! * A node obeys an order only if it carries the token of the node's latest preparation. So two operators cannot make
//!   two different replicas of one shard continue.
//! * No handover makes progress from the preparation until the ranges are repaired.
//! * Shards that have a quorum keep their members.
//!
//! What is absent: excluding the lost nodes permanently, which is a change of the node list.

mod abandoned;
mod error;
#[cfg(test)]
mod golden;
mod handler;
mod key_ownership;
mod node_state;
pub mod plan;
mod range_repair;
mod set_aside;
mod wire;

pub use error::ForcedRecoveryError;
pub(crate) use handler::RecoveryHandler;
pub(crate) use node_state::RecoveryState;
pub use plan::{Fate, Plan, ShardPlan};
pub use range_repair::RecoveryOutcome;
pub use set_aside::{SetAsideOutcome, SetAsideRows, SetAsideWriter};

use crate::cluster::rpc::{self, RpcError, Topic};
use crate::core::RouterCore;
use crate::metadata::node_list::{ListedNode, NodeList};
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::forced_recovery::Condition;
use flotilla_shard::process::long_wait::LongWait;
use flotilla_shard::{FORMAT_20, GroupId, NodeId};
use futures_util::FutureExt;
use futures_util::future::join_all;
use plan::Orders;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use wire::{NodeInventory, RecoveryRequest};

/// Timeout for a node's response. It is long because the node's lanes may be busy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for withdrawing a preparation. A node that misses the withdrawal lifts its fence when
/// that expires.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);

/// How long nodes must be disconnected, and the shards that need them leaderless, before the nodes
/// count as lost. Until then a lost leader may still serve reads under its lease.
const SILENCE: LongWait = LongWait::from_secs(10);

/// Polling interval while waiting for shards to have leaders.
const PAUSE: Duration = Duration::from_millis(100);

/// The state of a cluster without its lost nodes, and the resulting recovery plan.
#[derive(Debug)]
pub struct RecoveryAssessment {
    /// All surviving nodes have stored at least this version of the node list.
    pub list_version: u64,
    /// The recovery plan for each shard.
    pub plan: Plan,
    /// Each node's preparation token. Orders carry it, so that a node can reject them after a later
    /// preparation.
    tokens: BTreeMap<NodeId, u64>,
}

impl RecoveryAssessment {
    /// The preparation token of `node`, or 0 if it was not prepared.
    fn token(&self, node: NodeId) -> u64 {
        self.tokens.get(&node).copied().unwrap_or(0)
    }
}

impl Router {
    /// Asks all nodes except the `lost` ones for an inventory of their replicas. With `prepares`,
    /// they also fence off the lost nodes for a while.
    ///
    /// # Errors
    ///
    /// [`ForcedRecoveryError`] if a lost node responds, or a surviving node does not.
    pub async fn look_at_remains(
        &self,
        lost: &BTreeSet<NodeId>,
        prepares: bool,
        deadline: Instant,
    ) -> Result<RecoveryAssessment, ForcedRecoveryError> {
        let core = &self.core;
        let mut asked = core.other_nodes();
        asked.insert(core.options.node);
        if lost.is_empty() || lost.contains(&core.options.node) {
            return Err(ForcedRecoveryError::NoneLeft);
        }
        if core.cluster.nodes().is_some()
            && let Some(node) = lost.difference(&known_nodes(core)).next()
        {
            let known = asked.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
            return Err(ForcedRecoveryError::UnknownNode { node: *node, known });
        }
        asked.retain(|node| !lost.contains(node));
        let request = |node| {
            let is_older = core.transport.reads(node).is_some_and(|reads| reads < FORMAT_20);
            RecoveryRequest::Inventory { lost: lost.clone(), prepares, with_handovers: !is_older }
        };
        let (mut inventories, mut failure) = (BTreeMap::new(), None);
        for (node, answer) in self.call_each(&asked, request, deadline).await {
            match answer.map(NodeInventory::decode) {
                Ok(Ok(inventory)) => drop(inventories.insert(node, inventory)),
                Ok(Err(_)) | Err(RpcError::Unserved) => {
                    failure = failure.or(Some(ForcedRecoveryError::OlderRelease(node)));
                }
                Err(_) => failure = failure.or(Some(ForcedRecoveryError::Silent(node))),
            }
        }
        let tokens = inventories.iter().map(|(node, inventory)| (*node, inventory.token)).collect();
        if let Err(error) = failure.map_or_else(|| self.check_inventories(lost, &inventories), Err)
        {
            self.withdraw_tokens(&tokens).await;
            return Err(error);
        }
        let list_version =
            inventories.values().map(|inventory| inventory.stored).min().unwrap_or(0);
        let older =
            inventories.iter().find(|(_, it)| it.next_group.is_none()).map(|(node, _)| *node);
        let plan = Plan::of(lost, inventories, |group| core.cluster.has_ended(group));
        // An older release does not report which rows its handover sources still store, does not
        // pause handovers, and does not set rows aside.
        if let Some(node) = older.filter(|_| plan.has_handovers()) {
            self.withdraw_tokens(&tokens).await;
            return Err(ForcedRecoveryError::OlderRelease(node));
        }
        Ok(RecoveryAssessment { list_version, plan, tokens })
    }

    /// Fails unless each node is either lost or has answered.
    fn check_inventories(
        &self,
        lost: &BTreeSet<NodeId>,
        inventories: &BTreeMap<NodeId, NodeInventory>,
    ) -> Result<(), ForcedRecoveryError> {
        if let Some(node) = inventories.values().flat_map(|inventory| &inventory.connected).next() {
            return Err(ForcedRecoveryError::Responds(*node));
        }
        // A surviving node may know nodes that this node has not heard of.
        let lists = || inventories.values().filter_map(|inventory| inventory.nodes.as_ref());
        let newest = lists().max_by_key(|list| list.version);
        newest.iter().for_each(|list| self.core.cluster.receive_nodes(NodeList::clone(list)));
        let mut listed = newest.iter().flat_map(|list| &list.nodes);
        let is_unasked = |(node, listed): &(&NodeId, &ListedNode)| {
            !listed.state.has_left() && !lost.contains(node) && !inventories.contains_key(node)
        };
        if let Some((node, _)) = listed.find(is_unasked) {
            return Err(ForcedRecoveryError::Silent(*node));
        }
        Ok(())
    }

    /// Withdraws the preparation `remains`, which restores each node's previous fence. No order
    /// must have been sent under this preparation.
    pub async fn withdraw_recovery(&self, remains: RecoveryAssessment) {
        self.withdraw_tokens(&remains.tokens).await;
    }

    async fn withdraw_tokens(&self, tokens: &BTreeMap<NodeId, u64>) {
        let prepared = tokens.iter().filter(|(_, token)| **token != 0).map(|(node, _)| *node);
        let request = |node| RecoveryRequest::Withdraw { token: tokens[&node] };
        let deadline = self.core.environment.now() + WITHDRAW_TIMEOUT;
        self.call_each(&prepared.collect(), request, deadline).await;
    }

    /// Stores the plan that was shown to an operator, replacing the previous plan.
    pub fn note_shown(&self, plan: &Plan) {
        *self.core.recovery.shown.lock() = Some(plan.clone());
    }

    /// The last plan that this node showed to an operator, if that plan is for the same `lost`
    /// nodes.
    pub fn shown(&self, lost: &BTreeSet<NodeId>) -> Option<Plan> {
        self.core.recovery.shown.lock().clone().filter(|plan| plan.lost == *lost)
    }

    /// Prepares a recovery: like [`Router::look_at_remains`], but first waits until the lost nodes
    /// have been unreachable for long enough. A node that returns during the wait is not fenced
    /// off.
    ///
    /// # Errors
    ///
    /// As [`Router::look_at_remains`], and [`ForcedRecoveryError::TooEarly`] at the deadline.
    pub async fn prepare_recovery(
        &self,
        lost: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<RecoveryAssessment, ForcedRecoveryError> {
        let (environment, mut prepares) = (&self.core.environment, false);
        loop {
            let remains = self.look_at_remains(lost, prepares, deadline).await?;
            let silence = remains.plan.silence();
            let early = silence.map_or(Duration::ZERO, |time| SILENCE.get().saturating_sub(time));
            if early.is_zero() && prepares {
                return Ok(remains);
            }
            self.withdraw_recovery(remains).await;
            prepares = early.is_zero();
            let is_in_time = environment.now() + early < deadline;
            if !prepares && (!is_in_time || environment.after(early).await.is_err()) {
                return Err(ForcedRecoveryError::TooEarly { seconds: early.as_secs() + 1 });
            }
        }
    }

    /// Orders each of `groups` that has lost its quorum to continue with its chosen replica, and
    /// waits until these groups have leaders. Take a new assessment before the next call.
    ///
    /// # Errors
    ///
    /// [`ForcedRecoveryError`]. Some shards may have been recovered. The call may be retried with a
    /// new assessment.
    pub async fn go_on(
        &self,
        remains: &RecoveryAssessment,
        groups: impl Fn(GroupId) -> bool,
        deadline: Instant,
    ) -> Result<(), ForcedRecoveryError> {
        let orders = remains.plan.orders(self.core.environment.random(), groups);
        self.order(remains, orders, deadline).await
    }

    /// Sends the forced reconfigurations in `orders`, and waits until their shards have leaders.
    async fn order(
        &self,
        remains: &RecoveryAssessment,
        orders: Orders,
        deadline: Instant,
    ) -> Result<(), ForcedRecoveryError> {
        let ordered: BTreeMap<GroupId, u64> =
            orders.values().flatten().map(|(group, order)| (*group, order.conf_version)).collect();
        let request = |token, orders| RecoveryRequest::GoOn { token, orders };
        self.tell_each(remains, orders, request, deadline).await?;
        self.await_leaders(&remains.plan.lost, &ordered, deadline).await
    }

    /// Sends each node its entry of `parts`. A node refuses if another operator has prepared a
    /// recovery on it since `remains`.
    async fn tell_each<Part: Clone>(
        &self,
        remains: &RecoveryAssessment,
        parts: BTreeMap<NodeId, Part>,
        request: impl Fn(u64, Part) -> RecoveryRequest,
        deadline: Instant,
    ) -> Result<(), ForcedRecoveryError> {
        if remains.plan.is_older_format() {
            return Err(ForcedRecoveryError::OlderFormat);
        }
        let request = |node| request(remains.token(node), parts[&node].clone());
        let answers = self.call_each(&parts.keys().copied().collect(), request, deadline).await;
        match answers.into_iter().all(|(_, answer)| answer.is_ok()) {
            true => Ok(()),
            false => Err(ForcedRecoveryError::Changed),
        }
    }

    /// Sleeps until the next poll. Fails if that would pass `deadline`.
    async fn pause(&self, deadline: Instant) -> Result<(), ForcedRecoveryError> {
        let environment = &self.core.environment;
        match environment.now() + PAUSE < deadline && environment.after(PAUSE).await.is_ok() {
            true => Ok(()),
            false => Err(ForcedRecoveryError::Changed),
        }
    }

    /// Waits until each `ordered` group has a leader with at least the ordered configuration
    /// version.
    async fn await_leaders(
        &self,
        lost: &BTreeSet<NodeId>,
        ordered: &BTreeMap<GroupId, u64>,
        deadline: Instant,
    ) -> Result<(), ForcedRecoveryError> {
        loop {
            let remains = self.look_at_remains(lost, false, deadline).await?;
            let is_led = |(group, version): (&GroupId, &u64)| {
                let shard = remains.plan.shards.get(group);
                let copies = shard.iter().flat_map(|shard| &shard.copies);
                copies
                    .clone()
                    .any(|copy| copy.leads && copy.descriptor.epoch.conf_version >= *version)
            };
            if ordered.iter().filter(|(group, _)| !self.cluster().has_ended(**group)).all(is_led) {
                return Ok(());
            }
            self.pause(deadline).await?;
        }
    }

    /// Restarts empty each of `groups` that has no usable replica according to `plan`. These shards
    /// refuse earlier client sessions, and their remaining data is deleted.
    ///
    /// # Errors
    ///
    /// As [`Router::go_on`].
    pub async fn begin_anew(
        &self,
        plan: &Plan,
        groups: impl Fn(GroupId) -> bool,
        deadline: Instant,
    ) -> Result<(), ForcedRecoveryError> {
        let without = plan.dead().filter(|(group, it)| it.fate.has_no_copy() && groups(*group));
        let groups: BTreeSet<GroupId> = without.map(|(group, _)| group).collect();
        if groups.is_empty() {
            return Ok(());
        }
        let environment = &self.core.environment;
        loop {
            let remains = self.prepare_recovery(&plan.lost, deadline).await?;
            let shards = || remains.plan.dead().filter(|(group, _)| groups.contains(group));
            if shards().any(|(_, shard)| shard.chosen().is_some()) {
                return Err(ForcedRecoveryError::Changed);
            }
            // Wait for a replica that is installing a snapshot: it is about to become usable.
            let mut copies = shards().flat_map(|(_, shard)| &shard.copies);
            if !copies.any(|copy| copy.condition == Condition::Installing) {
                let now_ms = environment.wall_ms();
                let births = remains.plan.births(now_ms, &groups);
                if births.is_empty() {
                    let orders =
                        remains.plan.orders_to_restart_empty(environment.random(), now_ms, &groups);
                    return self.order(&remains, orders, deadline).await;
                }
                let request = |token, notes| RecoveryRequest::Begin { token, notes };
                self.tell_each(&remains, births, request, deadline).await?;
            }
            self.pause(deadline).await?;
        }
    }

    /// Sends an RPC to each of `nodes`, which may include this node, and collects the responses.
    async fn call_each(
        &self,
        nodes: &BTreeSet<NodeId>,
        request: impl Fn(NodeId) -> RecoveryRequest,
        deadline: Instant,
    ) -> Vec<(NodeId, Result<Bytes, RpcError>)> {
        let deadline = deadline.min(self.core.environment.now() + ANSWER_TIMEOUT);
        let call = |&node: &NodeId| {
            let request = request(node).encode();
            rpc::call(&self.core, Topic::Recovery, node, request, deadline)
                .map(move |it| (node, it))
        };
        let calls: Vec<_> = nodes.iter().map(call).collect();
        join_all(calls).await
    }
}

/// All nodes that have ever been listed.
fn known_nodes(core: &RouterCore) -> BTreeSet<NodeId> {
    match core.cluster.nodes() {
        Some(list) => list.nodes.keys().copied().collect(),
        None => core.other_nodes(),
    }
}
