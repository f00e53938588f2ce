//! Metrics about the cluster and the busiest shards, as a running node sees them. Computed for each
//! scrape.

use std::sync::Weak;

use flotilla_engine::Engine;
use flotilla_engine::host::Host;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Gauge, GaugeVec, IntGauge, IntGaugeVec, Opts, Registry};

use crate::admin::admin_node::AdminNode;
use crate::admin::health::NodeReport;
use crate::admin::problems::Verdict;

/// Maximum number of shards with their own series, however many shards there are.
const BUSIEST_MAX: usize = 10;

/// Metrics that query the node on each collection.
pub(crate) struct ClusterGauges {
    /// Weak, since metrics may outlive the node.
    node: Weak<dyn AdminNode>,
    node_id: IntGauge,
    losses: Gauge,
    to_move: IntGauge,
    snapshots: IntGauge,
    /// Only describes the labelled metric families; each collection creates its own series.
    labelled: LabelledGauges,
}

/// The metric families whose series come and go.
struct LabelledGauges {
    busiest: IntGaugeVec,
    own_zone: IntGaugeVec,
    zone_up: GaugeVec,
    zone_loss: GaugeVec,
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
            labelled: LabelledGauges::new(),
        }))
    }

    fn plain(&self) -> [&dyn Collector; 4] {
        [&self.node_id, &self.losses, &self.to_move, &self.snapshots]
    }

    /// Updates this collector's unlabelled gauges, and the gauges in `labelled`.
    fn look(&self, node: &dyn AdminNode, engine: &Engine, labelled: &LabelledGauges) -> Option<()> {
        let report = NodeReport::new(node.view(), node.health());
        let node_id = report.view.node_id;
        self.node_id.set(node_id as i64);
        let verdict = Verdict::of(&[report]);
        labelled.set_zones(&verdict, node_id);
        let losses = verdict.survives_losses.map_or(-1.0, |losses| losses as f64);
        // A node without replicas cannot tell how many node losses the cluster survives. It reports
        // NaN, which minima and comparisons in queries ignore.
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
        for (shard, load) in loads {
            labelled.busiest.with_label_values(&[shard.to_string()]).set(load as i64);
        }
        Some(())
    }
}

impl LabelledGauges {
    fn new() -> LabelledGauges {
        let busiest = "Keys read or written each second in the last placement.load_period, for the ten busiest shards \
                       that are led here.";
        let own_zone = "Always 1; the label is the placement.zone of this node.";
        let zone_up =
            "1 while this node reaches a node of the zone, else 0; NaN with fewer than two zones.";
        let zone_loss = "1 if the groups with a replica here keep a majority without the zone, else 0; NaN with fewer \
                         than two zones.";
        let valid = "name, help and label are valid";
        let integers = |name: &str, help: &str, label| {
            IntGaugeVec::new(Opts::new(name, help), &[label]).expect(valid)
        };
        let by_zone =
            |name: &str, help: &str| GaugeVec::new(Opts::new(name, help), &["zone"]).expect(valid);
        LabelledGauges {
            busiest: integers("flotilla_busiest_shard_keys_per_second", busiest, "shard"),
            own_zone: integers("flotilla_zone_info", own_zone, "zone"),
            zone_up: by_zone("flotilla_zone_up", zone_up),
            zone_loss: by_zone("flotilla_zone_loss_survived", zone_loss),
        }
    }

    fn all(&self) -> [&dyn Collector; 4] {
        [&self.busiest, &self.own_zone, &self.zone_up, &self.zone_loss]
    }

    fn set_zones(&self, verdict: &Verdict, node_id: u64) {
        let own = verdict.zones.iter().find(|zone| zone.nodes.contains(&node_id));
        let own = own.map_or("", |zone| zone.name.as_str());
        self.own_zone.with_label_values(&[own]).set(1);
        let set = |zone: &str, is_up: f64, is_survived: f64| {
            self.zone_up.with_label_values(&[zone]).set(is_up);
            self.zone_loss.with_label_values(&[zone]).set(is_survived);
        };
        if verdict.zones.len() < 2 {
            // Export the series on every node, so that an alert rule which matches none is known to
            // be misspelt.
            return set(own, f64::NAN, f64::NAN);
        }
        for zone in &verdict.zones {
            set(&zone.name, f64::from(!zone.is_down), f64::from(zone.survives_loss == Some(true)));
        }
    }
}

impl Collector for ClusterGauges {
    fn desc(&self) -> Vec<&Desc> {
        self.plain().into_iter().chain(self.labelled.all()).flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let labelled = LabelledGauges::new();
        if let Some(node) = self.node.upgrade()
            && let Some(engine) = node.engine()
        {
            self.look(&*node, &engine, &labelled);
        }
        let families = self.plain().into_iter().chain(labelled.all());
        families.flat_map(Collector::collect).collect()
    }
}
