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

/// The latest figures of all nodes and shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadStats {
    /// By node. One that is away keeps its last ones.
    pub nodes: BTreeMap<NodeId, NodeStats>,
    /// By shard, from the last leader that has measured it.
    pub shards: BTreeMap<GroupId, ShardStats>,
}

/// A node as it describes itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// Names the nodes that may fail together with it; empty: none does.
    pub zone: String,
    /// The number of its lanes.
    pub lanes: u32,
    /// Its disk has room.
    pub takes_replicas: bool,
    /// It has run for a while, and has no reason to leave leading to others.
    pub takes_leaderships: bool,
    /// Its machine has no processor time to spare.
    pub is_saturated: bool,
    /// It makes the plan, and placement is not paused.
    pub is_planning: bool,
    /// The members to which it has no connection.
    pub away: Vec<NodeId>,
}

/// A shard as its leader has measured it over one period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// The shard.
    pub group: GroupId,
    /// The version of its range throughout that period.
    pub version: u64,
    /// About how many bytes its keys and values have.
    pub bytes: u64,
    /// Keys that were read or written each second.
    pub load: u64,
    /// Keys that were written each second, averaged over several periods.
    pub writes: u64,
    /// Its load decides where it is led.
    pub is_busy: bool,
    /// It has been small and quiet for long enough to be merged.
    pub is_small: bool,
    /// Orders that have failed a short time ago; all during a handover.
    pub declined: DeclinedOrders,
}

/// Orders that a shard's leader does not want for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeclinedOrders {
    /// To transfer the leadership.
    pub transfer: bool,
    /// To split by load: no key divides the requests.
    pub split_by_load: bool,
    /// To split or merge at all.
    pub handover: bool,
}

impl DeclinedOrders {
    /// What a shard declines while its keys are on their way.
    pub(crate) const ALL: DeclinedOrders =
        DeclinedOrders { transfer: true, split_by_load: true, handover: true };

    /// What a shard with a single key declines. Others never report this, since `handover` includes splits by load.
    pub(crate) const SINGLE_KEY: DeclinedOrders =
        DeclinedOrders { transfer: false, ..DeclinedOrders::ALL };

    pub(crate) fn is_handing_over(self) -> bool {
        self == DeclinedOrders::ALL
    }

    pub(crate) fn has_single_key(self) -> bool {
        self == DeclinedOrders::SINGLE_KEY
    }

    /// True if such an order is not wanted.
    pub fn includes(self, duty: OrderKind) -> bool {
        match duty {
            OrderKind::Transfer(_) => self.transfer,
            OrderKind::SplitByLoad => self.split_by_load || self.handover,
            OrderKind::SplitBySize | OrderKind::Merge(_) => self.handover,
        }
    }
}

impl NodeStats {
    /// The least number of bytes of encoded figures.
    pub const ENCODED_BYTES_MIN: usize = 4 + 4 + 4 + 4;

    /// Appends the bytes of the figures to `out`.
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
    /// The number of bytes of encoded figures.
    pub const ENCODED_BYTES: usize = 5 * 8 + 5;

    /// Appends the bytes of the figures to `out`.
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

/// Further orders are dropped until these are taken. The plan repeats them.
const ORDERS_MAX: usize = 64;

/// Sizes, load and absences in the cluster, as known to this node.
#[derive(Debug, Default)]
pub struct StatsTable {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    figures: LoadStats,
    /// The shards among them that are busy.
    busy: BTreeSet<GroupId>,
    dead: BTreeSet<NodeId>,
    changes: u64,
    orders: Vec<Order>,
}

impl StatsTable {
    /// Takes the figures of the node `from`, and of some shards that it leads.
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

    /// Drops the figures of shards that have ended.
    pub fn retain(&self, exists: impl Fn(GroupId) -> bool) {
        let mut state = self.state.lock();
        state.figures.shards.retain(|group, _| exists(*group));
        state.busy.retain(|group| exists(*group));
    }

    /// All figures.
    pub fn figures(&self) -> LoadStats {
        self.state.lock().figures.clone()
    }

    /// The figures of the nodes.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeStats> {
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
    pub fn shard(&self, group: GroupId) -> Option<ShardStats> {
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
