//! Load statistics: what each node reports about itself and about the shards that it leads.
//!
//! Every node receives the statistics of all others and keeps the latest in its [`StatsTable`]. So any node can take over
//! planning, or show the plan to an operator.
//!
//! What is absent: measuring (`cluster/planner/meter.rs`), and the decisions that follow (`cluster/planner`).

use super::order::{Order, OrderKind};
use flotilla_shard::{DecodeError, GroupId, NodeId, Reader, Writer};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The latest load statistics of all nodes and shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadStats {
    /// The statistics of each node. An unreachable node keeps its last reported statistics.
    pub nodes: BTreeMap<NodeId, NodeStats>,
    /// The statistics of each shard, from the last leader that measured it.
    pub shards: BTreeMap<GroupId, ShardStats>,
}

/// The statistics that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// The node's failure domain: nodes with the same zone may fail together. Empty if the node
    /// shares it with no other.
    pub zone: String,
    /// The number of the node's lanes.
    pub lanes: u32,
    /// True if the node's disk has space for more replicas.
    pub takes_replicas: bool,
    /// True if the node has been running for a while, and has no reason to avoid leading shards.
    pub takes_leaderships: bool,
    /// True if the node's machine has no spare CPU time.
    pub is_saturated: bool,
    /// True if the node runs the planner, and placement is not paused.
    pub is_planning: bool,
    /// The members to which the node has no connection.
    pub away: Vec<NodeId>,
}

/// The load statistics of a shard, as its leader measured them over one period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// The shard.
    pub group: GroupId,
    /// The version of the shard's range throughout the measured period.
    pub version: u64,
    /// The approximate size of the shard's keys and values, in bytes.
    pub bytes: u64,
    /// Keys that were read or written each second.
    pub load: u64,
    /// Keys that were written each second, averaged over several periods.
    pub writes: u64,
    /// True if the shard has enough load for the planner to choose its leader.
    pub is_busy: bool,
    /// True if the shard has been small and quiet for long enough to be merged.
    pub is_small: bool,
    /// The kinds of orders that the shard declines: those that failed recently, or all during a
    /// handover.
    pub declined: DeclinedOrders,
}

/// The kinds of planner orders that a shard's leader declines for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeclinedOrders {
    /// Declines leader transfers.
    pub transfer: bool,
    /// Declines splits by load, because no key divides the requests.
    pub split_by_load: bool,
    /// Declines all splits and merges.
    pub handover: bool,
}

impl DeclinedOrders {
    /// The orders that a shard declines during a handover.
    pub(crate) const ALL: DeclinedOrders =
        DeclinedOrders { transfer: true, split_by_load: true, handover: true };

    /// The orders that a shard with a single key declines. Other shards never report this
    /// combination, since `handover` already includes splits by load.
    pub(crate) const SINGLE_KEY: DeclinedOrders =
        DeclinedOrders { transfer: false, ..DeclinedOrders::ALL };

    pub(crate) fn is_handing_over(self) -> bool {
        self == DeclinedOrders::ALL
    }

    pub(crate) fn has_single_key(self) -> bool {
        self == DeclinedOrders::SINGLE_KEY
    }

    /// True if orders of this kind are declined.
    pub fn includes(self, duty: OrderKind) -> bool {
        match duty {
            OrderKind::Transfer(_) => self.transfer,
            OrderKind::SplitByLoad => self.split_by_load || self.handover,
            OrderKind::SplitBySize | OrderKind::Merge(_) => self.handover,
        }
    }
}

impl NodeStats {
    /// Minimum size of the encoded statistics, in bytes.
    pub const ENCODED_BYTES_MIN: usize = 4 + 4 + 4 + 4;

    /// Appends the encoded statistics to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(self.zone.as_bytes());
        out.u32(self.lanes);
        out.bool(self.takes_replicas);
        out.bool(self.takes_leaderships);
        out.bool(self.is_saturated);
        out.bool(self.is_planning);
        out.list(&self.away, |node, out| out.u64(node.0));
    }

    /// Reads the bytes that [`NodeStats::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<NodeStats, DecodeError> {
        let zone = String::from_utf8(input.bytes()?.to_vec());
        Ok(NodeStats {
            zone: zone.map_err(|_| DecodeError("the zone of a node is not text"))?,
            lanes: input.u32()?,
            takes_replicas: input.bool()?,
            takes_leaderships: input.bool()?,
            is_saturated: input.bool()?,
            is_planning: input.bool()?,
            away: input.list(8, |input| input.u64().map(NodeId))?,
        })
    }
}

impl ShardStats {
    /// Size of the encoded statistics, in bytes.
    pub const ENCODED_BYTES: usize = 5 * 8 + 5;

    /// Appends the encoded statistics to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        for number in [self.group.0, self.version, self.bytes, self.load, self.writes] {
            out.u64(number);
        }
        let DeclinedOrders { transfer, split_by_load, handover } = self.declined;
        for flag in [self.is_busy, self.is_small, transfer, split_by_load, handover] {
            out.bool(flag);
        }
    }

    /// Reads the bytes that [`ShardStats::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<ShardStats, DecodeError> {
        Ok(ShardStats {
            group: GroupId(input.u64()?),
            version: input.u64()?,
            bytes: input.u64()?,
            load: input.u64()?,
            writes: input.u64()?,
            is_busy: input.bool()?,
            is_small: input.bool()?,
            declined: DeclinedOrders {
                transfer: input.bool()?,
                split_by_load: input.bool()?,
                handover: input.bool()?,
            },
        })
    }
}

/// Maximum number of queued planner orders. Further orders are dropped; the planner repeats them.
const ORDERS_MAX: usize = 64;

/// The cluster's load statistics and dead nodes, as known to this node.
#[derive(Debug, Default)]
pub struct StatsTable {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    figures: LoadStats,
    /// The shards that are busy according to their statistics.
    busy: BTreeSet<GroupId>,
    dead: BTreeSet<NodeId>,
    changes: u64,
    orders: Vec<Order>,
}

impl StatsTable {
    /// Stores the statistics of the node `from`, and of some shards that it leads.
    pub fn receive(&self, from: NodeId, node: NodeStats, shards: &[ShardStats]) {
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

    /// Drops the statistics of shards that have ended.
    pub fn retain(&self, exists: impl Fn(GroupId) -> bool) {
        let mut state = self.state.lock();
        state.figures.shards.retain(|group, _| exists(*group));
        state.busy.retain(|group| exists(*group));
    }

    /// A copy of all load statistics.
    pub fn figures(&self) -> LoadStats {
        self.state.lock().figures.clone()
    }

    /// The statistics of all nodes.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeStats> {
        self.state.lock().figures.nodes.clone()
    }

    /// The zones of the nodes that have reported one since this node's start.
    pub fn zones(&self) -> BTreeMap<NodeId, String> {
        let state = self.state.lock();
        let zoned = state.figures.nodes.iter().filter(|(_, figures)| !figures.zone.is_empty());
        zoned.map(|(node, figures)| (*node, figures.zone.clone())).collect()
    }

    /// True if the unreachable `node` has been away for `placement.replace_after`, or ever since
    /// this node started.
    pub fn stays_away(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        state.dead.contains(&node) || !state.figures.nodes.contains_key(&node)
    }

    /// The statistics of one shard.
    pub fn shard(&self, group: GroupId) -> Option<ShardStats> {
        self.state.lock().figures.shards.get(&group).copied()
    }

    /// The shards whose leaders the planner chooses: the busy shards, provided that a node that
    /// `is_reached` is planning.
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

    /// A counter that increases whenever the statistics or the dead nodes change.
    pub fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Queues planner orders for shards that this node leads.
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
