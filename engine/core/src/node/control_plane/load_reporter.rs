//! Measures the shards that this node leads, sends their load statistics and the node's to all
//! nodes, and tracks which nodes stay unreachable.
//!
//! Statistics are sent when they change and after each connection. Since messages may be lost, the
//! node's statistics are resent every load period, and those of all its shards every few periods.

use super::cpu_saturation::CpuSaturation;
use super::placement_state::PlacementState;
use flotilla_router::cluster::planner::Absences;
use flotilla_router::cluster::planner::Meter;
use flotilla_router::cluster::planner::{NodeStats, ShardStats};
use flotilla_router::transport::{PeerMessage, Transport};
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::{FORMAT_19, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// How often the counters are read per load period. Once is not enough: each shard's period begins
/// when its leader or range changes.
const SAMPLES_PER_PERIOD: u32 = 5;

/// All shard statistics are resent after this many measurements.
const SAMPLES_PER_RESEND: u32 = 6 * SAMPLES_PER_PERIOD;

/// Maximum number of shards in one message.
const SHARDS_MAX: usize = 1024;

/// The options of a node that other nodes need for the plan.
pub(in crate::node) struct NodeTraits {
    pub(in crate::node) zone: String,
    pub(in crate::node) balances_leaders: bool,
}

/// Measures and publishes this node's load statistics.
pub(super) struct LoadReporter {
    placement_state: PlacementState,
    traits: NodeTraits,
    pub(super) meter: Meter,
    absences: Absences,
    saturation: CpuSaturation,
    look_at: Instant,
    looks: u32,
    /// The node's statistics as they were last sent.
    own: NodeStats,
    /// The nodes that were sent all statistics, and have stayed connected since.
    informed: BTreeSet<NodeId>,
    /// The nodes that have ever been connected, and whether they still were at the last `turn`.
    links: BTreeMap<NodeId, bool>,
}

impl LoadReporter {
    pub(super) fn new(placement_state: PlacementState, traits: NodeTraits) -> LoadReporter {
        LoadReporter {
            meter: Meter::new(placement_state.policy),
            placement_state,
            traits,
            absences: Absences::default(),
            saturation: CpuSaturation::default(),
            look_at: Instant::now(),
            looks: 0,
            own: NodeStats::default(),
            informed: BTreeSet::new(),
            links: BTreeMap::new(),
        }
    }

    /// Measures the load if a measurement is due, and sends other nodes the load statistics that
    /// they lack. `is_planning`: see [`NodeStats::is_planning`].
    pub(super) fn turn(&mut self, is_planning: bool) {
        let (now, changes) = (Instant::now(), self.placement_state.changes.clone());
        let others = changes.others.get();
        let (connected, away): (Vec<NodeId>, Vec<NodeId>) =
            others.iter().partition(|node| changes.transport.is_connected(**node));
        self.informed.retain(|node| connected.contains(node));
        self.note_links(&connected, &away);
        let mut news = None;
        if now >= self.look_at {
            let survey = changes.router.cluster().survey();
            let (limit, nodes) = (self.placement_state.policy.replace_after, survey.nodes());
            let dead = self.absences.observe(now, limit, &others, &away, &nodes);
            for node in dead.difference(&survey.dead()) {
                tracing::warn!(%node, "a node has been away for longer than placement.replace_after");
                self.placement_state.lanes.diagnosis().events.record(
                    EventKind::Node,
                    None,
                    format!("has missed node {node} for longer than placement.replace_after"),
                );
            }
            survey.set_dead(dead);
            let own = self.describe(away, is_planning);
            news = self.look(now, own);
        }
        for node in connected {
            if changes.transport.reads(node) < Some(FORMAT_19) {
                continue;
            }
            if self.informed.insert(node) {
                self.send(node, &self.meter.all());
            } else if let Some(changed) = &news {
                self.send(node, changed);
            }
        }
    }

    /// Records a diagnosis event for each connection that was lost or restored.
    fn note_links(&mut self, connected: &[NodeId], away: &[NodeId]) {
        for node in connected {
            if self.links.insert(*node, true) == Some(false) {
                self.record(format!("is connected with node {node} again"));
            }
        }
        for node in away {
            if self.links.get_mut(node).is_some_and(std::mem::take) {
                self.record(format!("has lost its connection with node {node}"));
            }
        }
    }

    fn record(&self, text: String) {
        self.placement_state.lanes.diagnosis().events.record(EventKind::Node, None, text);
    }

    /// Reads the counters. Returns the shard statistics that have changed; `None` if nothing is to
    /// be sent.
    fn look(&mut self, now: Instant, own: NodeStats) -> Option<Vec<ShardStats>> {
        let PlacementState { changes, lanes, policy, .. } = &self.placement_state;
        let cluster = changes.router.cluster();
        (self.look_at, self.looks) = (now + policy.period / SAMPLES_PER_PERIOD, self.looks + 1);
        let mut changed =
            self.meter.measure(now, &lanes.readings(), |it| cluster.survey().shard(it));
        if self.looks.is_multiple_of(SAMPLES_PER_RESEND) {
            cluster.survey().retain(|group| cluster.epoch_of(group).is_some());
            changed = self.meter.all();
        }
        let is_due = own != self.own || self.looks.is_multiple_of(SAMPLES_PER_PERIOD);
        cluster.survey().receive(changes.me, own.clone(), &changed);
        self.own = own;
        (is_due || !changed.is_empty()).then_some(changed)
    }

    fn describe(&mut self, away: Vec<NodeId>, is_planning: bool) -> NodeStats {
        let lanes = &self.placement_state.lanes;
        let has_run_a_period = self.looks >= SAMPLES_PER_PERIOD;
        let is_willing = lanes.forbidden().is_empty() && lanes.reluctant().is_empty();
        NodeStats {
            zone: self.traits.zone.clone(),
            lanes: lanes.count() as u32,
            takes_replicas: !lanes.lacks_space(),
            takes_leaderships: self.traits.balances_leaders && has_run_a_period && is_willing,
            is_saturated: self
                .saturation
                .look(self.placement_state.policy.idle_percent, SAMPLES_PER_PERIOD as usize),
            is_planning,
            away,
        }
    }

    fn send(&self, to: NodeId, shards: &[ShardStats]) {
        let parts = shards.chunks(SHARDS_MAX).chain(shards.is_empty().then_some(shards));
        let message =
            |part: &[_]| PeerMessage::Figures { node: self.own.clone(), shards: part.to_vec() };
        // Ignore errors: lost statistics are resent periodically.
        let _ = self.placement_state.changes.transport.send(to, parts.map(message).collect());
    }
}
