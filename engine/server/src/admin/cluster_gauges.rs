//! Metrics of what a running node knows about its cluster, and about its busiest shards. Computed for each scrape.

use std::sync::Weak;

use flotilla_engine::Engine;
use flotilla_engine::host::Host;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Gauge, IntGauge, IntGaugeVec, Opts, Registry};

use super::health::NodeReport;
use super::node::AdminNode;
use super::verdict::Verdict;

/// So many shards have a series at most, however many there are.
const BUSIEST_MAX: usize = 10;

/// Metrics that ask the node on each collection.
pub(crate) struct ClusterGauges {
    /// Weak, since metrics may outlive the node.
    node: Weak<dyn AdminNode>,
    node_id: IntGauge,
    losses: Gauge,
    to_move: IntGauge,
    snapshots: IntGauge,
    /// Describes the family. Each collection has series of its own.
    busiest: IntGaugeVec,
}

impl ClusterGauges {
    /// Adds the metrics of `node` to `registry`.
    ///
    /// # Errors
    ///
    /// If `registry` already has metrics of these names.
    pub(crate) fn register(
        registry: &Registry,
        node: Weak<dyn AdminNode>,
    ) -> Result<(), prometheus::Error> {
        let losses = "Nodes that may fail before a shard stops, as this node sees it; -1: a shard cannot serve.";
        let to_move = "Replicas of the cluster that have to move because nodes join, are drained or were given up.";
        let snapshots =
            "About how many bytes of the snapshots that this node is sending are not sent yet.";
        registry.register(Box::new(ClusterGauges {
            node,
            node_id: IntGauge::new("flotilla_node_id", "The id of this node.")?,
            losses: Gauge::new("flotilla_losses_survived", losses)?,
            to_move: IntGauge::new("flotilla_replicas_to_move", to_move)?,
            snapshots: IntGauge::new("flotilla_snapshot_remaining_bytes", snapshots)?,
            busiest: busiest_family(),
        }))
    }

    fn plain(&self) -> [&dyn Collector; 4] {
        [&self.node_id, &self.losses, &self.to_move, &self.snapshots]
    }

    /// Sets the gauges. Returns the busiest shards that are led here, each with its keys a second.
    fn look(&self, node: &dyn AdminNode, engine: &Engine) -> Option<Vec<(u64, u64)>> {
        let report = NodeReport::new(node.view(), node.health());
        self.node_id.set(report.view.node_id as i64);
        let verdict = Verdict::of(&[report]);
        let losses = verdict.survives_losses.map_or(-1.0, |losses| losses as f64);
        // A node without replicas does not know. Minima and comparisons pass over such a value.
        self.losses.set(if verdict.shards == 0 { f64::NAN } else { losses });
        self.to_move.set(engine.replicas_to_move() as i64);
        let lanes = engine.lanes()?;
        let snapshots = lanes.diagnosis().snapshots.lock().clone();
        self.snapshots.set(snapshots.iter().map(|it| (it.bytes - it.sent_bytes) as i64).sum());
        let survey = Host::router(engine).cluster().survey();
        let led = lanes.readings().into_iter().filter_map(|shard| survey.shard(shard.group));
        let mut loads: Vec<_> =
            led.filter(|it| it.load > 0).map(|it| (it.group.0, it.load)).collect();
        loads.sort_by_key(|(_, load)| std::cmp::Reverse(*load));
        loads.truncate(BUSIEST_MAX);
        Some(loads)
    }
}

fn busiest_family() -> IntGaugeVec {
    let help = "Keys read or written each second in the last placement.load_period, for the ten busiest shards that \
                are led here.";
    IntGaugeVec::new(Opts::new("flotilla_busiest_shard_keys_per_second", help), &["shard"])
        .expect("name, help and label are valid")
}

impl Collector for ClusterGauges {
    fn desc(&self) -> Vec<&Desc> {
        self.plain().into_iter().flat_map(Collector::desc).chain(self.busiest.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let node = self.node.upgrade();
        let loads = node.and_then(|node| self.look(&*node, &node.engine()?));
        let busiest = busiest_family();
        for (shard, load) in loads.unwrap_or_default() {
            busiest.with_label_values(&[shard.to_string()]).set(load as i64);
        }
        self.plain().into_iter().flat_map(Collector::collect).chain(busiest.collect()).collect()
    }
}
