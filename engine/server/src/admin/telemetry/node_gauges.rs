//! Metrics of the node's state as the admin server sees it: readiness, what the node is waiting
//! for, and its last backup.
//!
//! Invariant: these metrics exist from the start of the process, also while the node waits for
//! others and has no data. So alerts can fire for a node that never becomes ready.

use crate::admin::admin_node::AdminNode;
use crate::admin::health::{NodeReport, StartupPhase};
use crate::admin::view::Readiness;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};
use std::sync::Weak;
use std::time::{SystemTime, UNIX_EPOCH};

/// Metrics that query the node on each collection.
pub(crate) struct AdminGauges {
    /// Weak, since metrics may outlive the node.
    node: Weak<dyn AdminNode>,
    ready: IntGauge,
    starting: IntGaugeVec,
    backup: IntGauge,
    certificate: IntGauge,
    copies: IntGauge,
}

impl AdminGauges {
    /// Adds the metrics of `node` to `registry`.
    ///
    /// # Errors
    ///
    /// If `registry` already has metrics of these names.
    pub(crate) fn register(
        registry: &Registry,
        node: Weak<dyn AdminNode>,
    ) -> Result<(), prometheus::Error> {
        let ready = "1 while /readyz returns 200: clients may use the node, and other nodes may be stopped; else 0.";
        let starting = "1 while the node starts and waits for what the label says.";
        let backup = "Moment of the last complete backup that was read from this node since its start, in seconds \
                      since the Unix epoch; 0: none.";
        let certificate = "Earliest end among the node's certificate, its intermediates and its authority, in seconds \
                           since the Unix epoch; 0: it has none.";
        let copies =
            "Copies that the cluster is to keep of each shard; 0 until the node knows that.";
        registry.register(Box::new(AdminGauges {
            node,
            ready: IntGauge::new("flotilla_ready", ready)?,
            starting: IntGaugeVec::new(Opts::new("flotilla_starting", starting), &["waits_for"])?,
            backup: IntGauge::new("flotilla_backup_timestamp_seconds", backup)?,
            certificate: IntGauge::new("flotilla_certificate_expiry_seconds", certificate)?,
            copies: IntGauge::new("flotilla_copies", copies)?,
        }))
    }
}

impl Collector for AdminGauges {
    fn desc(&self) -> Vec<&Desc> {
        let gauges =
            [&self.ready, &self.backup, &self.certificate, &self.copies].map(Collector::desc);
        gauges.into_iter().flatten().chain(self.starting.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let (mut is_ready, mut awaited) = (false, None);
        if let Some(node) = self.node.upgrade() {
            self.backup.set(seconds(node.last_backup()));
            self.certificate.set(seconds(node.certificate_end()));
            let report = NodeReport::new(node.view(), node.health());
            self.copies.set(report.health.as_ref().map_or(0, |health| health.copies as i64));
            awaited = report.awaits();
            is_ready = Readiness::judge(&report, node.failure(), &[]).ready;
        }
        self.ready.set(i64::from(is_ready));
        for (name, what) in StartupPhase::ALL {
            let value = i64::from(awaited == Some(what));
            self.starting.with_label_values(&[name]).set(value);
        }
        let gauges =
            [&self.ready, &self.backup, &self.certificate, &self.copies].map(Collector::collect);
        gauges.into_iter().flatten().chain(self.starting.collect()).collect()
    }
}

/// Seconds since the Unix epoch; 0 for `None`.
fn seconds(moment: Option<SystemTime>) -> i64 {
    let since = moment.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since.map_or(0, |at| at.as_secs() as i64)
}
