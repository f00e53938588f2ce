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

pub use error::RecoveringError;
pub(crate) use handler::RecoveryHandler;
pub(crate) use node_state::Prepared;
pub use plan::{Fate, LeftShard, Plan};
pub use range_repair::Mended;
pub use set_aside::{AsideOutcome, AsideWriter, SetAside};

use bytes::Bytes;
use crate::cluster::rpc::{RpcError, Topic, self};
use crate::core::RouterCore;
use crate::metadata::node_list::{ListedNode, NodeList};
use crate::router::Router;
use flotilla_shard::{FORMAT_20, GroupId, NodeId};
use flotilla_shard::long_wait::LongWait;
use flotilla_shard::survivors::Condition;
use futures_util::FutureExt;
use futures_util::future::join_all;
use plan::Orders;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use wire::{Look, Question};

/// Longest wait for the answer of a node. Its lanes may be busy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest wait until the nodes have taken back a preparation. One that misses it listens again later.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);

/// Nodes count as lost when they have been silent, and the shards that need them without a leader, for so long. Until then a lost leader
/// may serve reads by its lease.
const SILENCE: LongWait = LongWait::from_secs(10);

/// How often the router looks whether the shards have leaders.
const PAUSE: Duration = Duration::from_millis(100);

/// What is left of a cluster without some nodes.
#[derive(Debug)]
pub struct Remains {
    /// All nodes that are left have stored this version of the list of nodes, or a later one.
    pub list_version: u64,
    /// What becomes of each shard.
    pub plan: Plan,
    /// By node: shows that no later question was asked.
    tokens: BTreeMap<NodeId, u64>,
}

impl Router {
    /// Asks all nodes but the `lost` ones for their replicas. If it `prepares` a recovery, they do not listen to the
    /// lost ones for a while.
    ///
    /// # Errors
    ///
    /// [`RecoveringError`] if a lost node responds, or another one does not.
    pub async fn look_at_remains(
        &self,
        lost: &BTreeSet<NodeId>,
        prepares: bool,
        deadline: Instant,
    ) -> Result<Remains, RecoveringError> {
        let core = &self.core;
        let mut asked = core.other_nodes();
        asked.insert(core.options.node);
        if lost.is_empty() || lost.contains(&core.options.node) {
            return Err(RecoveringError::NoneLeft);
        }
        if core.cluster.nodes().is_some()
            && let Some(node) = lost.difference(&known_nodes(&core)).next()
        {
            let known = asked.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
            return Err(RecoveringError::UnknownNode { node: *node, known });
        }
        asked.retain(|node| !lost.contains(node));
        let question = |node| {
            let is_older = core.transport.reads(node).is_some_and(|reads| reads < FORMAT_20);
            Question::Look { lost: lost.clone(), prepares, with_handovers: !is_older }
        };
        let (mut looks, mut failure) = (BTreeMap::new(), None);
        for (node, answer) in self.ask_each(&asked, question, deadline).await {
            match answer.map(Look::decode) {
                Ok(Ok(look)) => drop(looks.insert(node, look)),
                Ok(Err(_)) | Err(RpcError::Unserved) => {
                    failure = failure.or(Some(RecoveringError::OlderRelease(node)));
                }
                Err(_) => failure = failure.or(Some(RecoveringError::Silent(node))),
            }
        }
        let tokens = looks.iter().map(|(node, look)| (*node, look.token)).collect();
        if let Err(error) = failure.map_or_else(|| self.check_looks(lost, &looks), Err) {
            self.withdraw_tokens(&tokens).await;
            return Err(error);
        }
        let list_version = looks.values().map(|look| look.stored).min().unwrap_or(0);
        let older = looks.iter().find(|(_, it)| it.next_group.is_none()).map(|(node, _)| *node);
        let plan = Plan::of(lost, looks, |group| core.cluster.has_ended(group));
        // It neither says which rows its givers have, nor holds handovers, nor sets rows aside.
        if let Some(node) = older.filter(|_| plan.has_handovers()) {
            self.withdraw_tokens(&tokens).await;
            return Err(RecoveringError::OlderRelease(node));
        }
        Ok(Remains { list_version, plan, tokens })
    }

    /// Fails unless each node is either lost or has answered.
    fn check_looks(
        &self,
        lost: &BTreeSet<NodeId>,
        looks: &BTreeMap<NodeId, Look>,
    ) -> Result<(), RecoveringError> {
        if let Some(node) = looks.values().flat_map(|look| &look.connected).next() {
            return Err(RecoveringError::Responds(*node));
        }
        // One of them may know nodes that this one has not heard of.
        let lists = || looks.values().filter_map(|look| look.nodes.as_ref());
        let newest = lists().max_by_key(|list| list.version);
        newest.iter().for_each(|list| self.core.cluster.receive_nodes(NodeList::clone(list)));
        let mut listed = newest.iter().flat_map(|list| &list.nodes);
        let is_unasked = |(node, listed): &(&NodeId, &ListedNode)| {
            !listed.state.has_left() && !lost.contains(node) && !looks.contains_key(node)
        };
        if let Some((node, _)) = listed.find(is_unasked) {
            return Err(RecoveringError::Silent(*node));
        }
        Ok(())
    }

    /// Has the nodes listen as they did before `remains` were prepared. No order may have been given by these.
    pub async fn withdraw_recovery(&self, remains: Remains) {
        self.withdraw_tokens(&remains.tokens).await;
    }

    async fn withdraw_tokens(&self, tokens: &BTreeMap<NodeId, u64>) {
        let prepared = tokens.iter().filter(|(_, token)| **token != 0).map(|(node, _)| *node);
        let question = |node| Question::Withdraw { token: tokens[&node] };
        let deadline = self.core.environment.now() + WITHDRAW_TIMEOUT;
        self.ask_each(&prepared.collect(), question, deadline).await;
    }

    /// Remembers the plan that an operator is shown, until the next one.
    pub fn note_shown(&self, plan: &Plan) {
        *self.core.prepared.shown.lock() = Some(plan.clone());
    }

    /// The last plan that an operator was shown here, if it is for these `lost` nodes.
    pub fn shown(&self, lost: &BTreeSet<NodeId>) -> Option<Plan> {
        self.core.prepared.shown.lock().clone().filter(|plan| plan.lost == *lost)
    }

    /// Prepares a recovery: as [`Router::look_at_remains`], once the lost nodes have been silent for long enough. One
    /// that returns until then is listened to.
    ///
    /// # Errors
    ///
    /// As [`Router::look_at_remains`], and [`RecoveringError::TooEarly`] at the deadline.
    pub async fn prepare_recovery(
        &self,
        lost: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<Remains, RecoveringError> {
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
                return Err(RecoveringError::TooEarly { seconds: early.as_secs() + 1 });
            }
        }
    }

    /// Has those of `groups` that have lost their majority go on with the chosen replica, and waits until they have
    /// leaders. Look at the remains again before the next call.
    ///
    /// # Errors
    ///
    /// [`RecoveringError`]; some shards may have gone on. The call may be repeated after another look.
    pub async fn go_on(
        &self,
        remains: &Remains,
        groups: impl Fn(GroupId) -> bool,
        deadline: Instant,
    ) -> Result<(), RecoveringError> {
        let orders = remains.plan.orders(self.core.environment.random(), groups);
        self.order(remains, orders, deadline).await
    }

    /// Gives the orders, and waits until their shards have leaders.
    async fn order(
        &self,
        remains: &Remains,
        orders: Orders,
        deadline: Instant,
    ) -> Result<(), RecoveringError> {
        let ordered: BTreeMap<GroupId, u64> =
            orders.values().flatten().map(|(group, order)| (*group, order.conf_version)).collect();
        let question = |token, orders| Question::GoOn { token, orders };
        self.tell_each(remains, orders, question, deadline).await?;
        self.await_leaders(&remains.plan.lost, &ordered, deadline).await
    }

    /// Has each of these nodes do its part, unless it was asked by another operator since `remains`.
    async fn tell_each<Part: Clone>(
        &self,
        remains: &Remains,
        parts: BTreeMap<NodeId, Part>,
        question: impl Fn(u64, Part) -> Question,
        deadline: Instant,
    ) -> Result<(), RecoveringError> {
        if remains.plan.is_older_format() {
            return Err(RecoveringError::OlderFormat);
        }
        let token = |node| remains.tokens.get(&node).copied().unwrap_or(0);
        let question = |node| question(token(node), parts[&node].clone());
        let answers = self.ask_each(&parts.keys().copied().collect(), question, deadline).await;
        match answers.into_iter().all(|(_, answer)| answer.is_ok()) {
            true => Ok(()),
            false => Err(RecoveringError::Changed),
        }
    }

    /// Waits until it is time to look again.
    async fn pause(&self, deadline: Instant) -> Result<(), RecoveringError> {
        let environment = &self.core.environment;
        match environment.now() + PAUSE < deadline && environment.after(PAUSE).await.is_ok() {
            true => Ok(()),
            false => Err(RecoveringError::Changed),
        }
    }

    /// Waits until each of these groups is led with these members.
    async fn await_leaders(
        &self,
        lost: &BTreeSet<NodeId>,
        ordered: &BTreeMap<GroupId, u64>,
        deadline: Instant,
    ) -> Result<(), RecoveringError> {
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

    /// Has those of `groups` begin empty of which no copy can go on by `plan`. They refuse the sessions of before, and what
    /// was left of them is deleted.
    ///
    /// # Errors
    ///
    /// As [`Router::go_on`].
    pub async fn begin_anew(
        &self,
        plan: &Plan,
        groups: impl Fn(GroupId) -> bool,
        deadline: Instant,
    ) -> Result<(), RecoveringError> {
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
                return Err(RecoveringError::Changed);
            }
            // It is about to become a copy.
            let mut copies = shards().flat_map(|(_, shard)| &shard.copies);
            if !copies.any(|copy| copy.condition == Condition::Installing) {
                let now_ms = environment.wall_ms();
                let births = remains.plan.births(now_ms, &groups);
                if births.is_empty() {
                    let orders = remains.plan.orders_anew(environment.random(), now_ms, &groups);
                    return self.order(&remains, orders, deadline).await;
                }
                let question = |token, notes| Question::Begin { token, notes };
                self.tell_each(&remains, births, question, deadline).await?;
            }
            self.pause(deadline).await?;
        }
    }

    /// Sends each of `nodes`, which may include this one, its request.
    async fn ask_each(
        &self,
        nodes: &BTreeSet<NodeId>,
        question: impl Fn(NodeId) -> Question,
        deadline: Instant,
    ) -> Vec<(NodeId, Result<Bytes, RpcError>)> {
        let deadline = deadline.min(self.core.environment.now() + ANSWER_TIMEOUT);
        let call = |&node: &NodeId| {
            let request = question(node).encode();
            rpc::call(&self.core, Topic::Recovery, node, request, deadline).map(move |it| (node, it))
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
