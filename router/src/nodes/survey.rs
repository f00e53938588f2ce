//! The figures and orders that this node has received, for the threads that use them.

use super::figures::{Figures, NodeFigures, ShardFigures};
use super::order::Order;
use flotilla_shard::{GroupId, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// Further orders are dropped until these are taken. The plan repeats them.
const ORDERS_MAX: usize = 64;

/// Sizes, load and absences in the cluster, as known to this node.
#[derive(Debug, Default)]
pub struct Survey {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    figures: Figures,
    /// The shards among them that are busy.
    busy: BTreeSet<GroupId>,
    dead: BTreeSet<NodeId>,
    changes: u64,
    orders: Vec<Order>,
}

impl Survey {
    /// Takes the figures of the node `from`, and of some shards that it leads.
    pub fn receive(&self, from: NodeId, node: NodeFigures, shards: &[ShardFigures]) {
        let mut state = self.state.lock();
        let mut has_changed = state.figures.nodes.get(&from) != Some(&node);
        state.figures.nodes.insert(from, node);
        for shard in shards {
            has_changed |= state.figures.shards.insert(shard.group, *shard) != Some(*shard);
            match shard.is_busy {
                true => state.busy.insert(shard.group),
                false => state.busy.remove(&shard.group),
            };
        }
        state.changes += u64::from(has_changed);
    }

    /// Drops the figures of shards that have ended.
    pub fn retain(&self, exists: impl Fn(GroupId) -> bool) {
        let mut state = self.state.lock();
        state.figures.shards.retain(|group, _| exists(*group));
        state.busy.retain(|group| exists(*group));
    }

    /// All figures.
    pub fn figures(&self) -> Figures {
        self.state.lock().figures.clone()
    }

    /// The figures of the nodes.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeFigures> {
        self.state.lock().figures.nodes.clone()
    }

    /// The zones of the nodes that have reported one since this node's start.
    pub fn zones(&self) -> BTreeMap<NodeId, String> {
        let state = self.state.lock();
        let zoned = state.figures.nodes.iter().filter(|(_, figures)| !figures.zone.is_empty());
        zoned.map(|(node, figures)| (*node, figures.zone.clone())).collect()
    }

    /// True if `node`, which is away, has been so for `placement.replace_after`, or ever since this node's start.
    pub fn stays_away(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        state.dead.contains(&node) || !state.figures.nodes.contains_key(&node)
    }

    /// The figures of one shard.
    pub fn shard(&self, group: GroupId) -> Option<ShardFigures> {
        self.state.lock().figures.shards.get(&group).copied()
    }

    /// The shards whose leaders the plan chooses: the busy ones, while a node that `is_reached` makes a plan.
    pub fn led_by_plan(&self, is_reached: impl Fn(NodeId) -> bool) -> BTreeSet<GroupId> {
        let state = self.state.lock();
        let mut nodes = state.figures.nodes.iter();
        let is_planned = nodes.any(|(node, figures)| figures.is_planning && is_reached(*node));
        if is_planned { state.busy.clone() } else { BTreeSet::new() }
    }

    /// Sets the nodes that have been away for too long.
    pub fn set_dead(&self, dead: &BTreeSet<NodeId>) {
        let mut state = self.state.lock();
        state.changes += u64::from(state.dead != *dead);
        state.dead.clone_from(dead);
    }

    /// The nodes that have been away for too long.
    pub fn dead(&self) -> BTreeSet<NodeId> {
        self.state.lock().dead.clone()
    }

    /// Grows whenever figures or dead nodes change.
    pub fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Takes orders for shards that are led here.
    pub fn receive_orders(&self, orders: Vec<Order>) {
        let mut state = self.state.lock();
        state.orders.extend(orders);
        state.orders.truncate(ORDERS_MAX);
    }

    /// The orders that were received since the last call.
    pub fn take_orders(&self) -> Vec<Order> {
        std::mem::take(&mut self.state.lock().orders)
    }
}
