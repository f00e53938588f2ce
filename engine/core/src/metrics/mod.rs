//! Metrics of a node as a whole, and the rules for names of metrics.
//!
//! Each crate has a struct with its own metrics. The node registers all of them in one [`Registry`]
//! per engine, so that several engines can run in one process. This module adds the metrics that
//! belong to no single crate: the build, the replicas by role, and their lag.
//!
//! Invariants, checked by tests:
//!
//! * Every name begins with `flotilla_`, except those of the process, which begin with `process_` as
//!   dashboards expect.
//! * Units are base units at the end of the name: `_seconds`, `_bytes`, `_entries`. Counters, and only
//!   they, end with `_total`.
//! * No label contains a shard or a key, so that the number of series does not grow with the data. The
//!   status has the state of single shards.
//! * Every metric is listed in `docs/reference/metrics.md`.

pub(crate) mod locks;
pub(crate) mod machines;
mod process;

use std::fmt;
use std::sync::Arc;

use flotilla_shard::{Role, ShardStatus};
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};

use process::ProcessCollector;

/// Thresholds of the lag metric, in committed entries that a replica has yet to apply.
const LAG_STEPS: [(u64, &str); 4] = [(0, "0"), (100, "100"), (1_000, "1000"), (10_000, "10000")];

const ROLES: [Role; 3] = [Role::Leader, Role::Follower, Role::Candidate];

/// Registers the metrics of the node and of the process. Each collection calls `statuses`, which must not
/// block.
///
/// # Errors
///
/// If `registry` already has metrics of these names.
pub(crate) fn register(
    registry: &Registry,
    statuses: impl Fn() -> Vec<ShardStatus> + Send + Sync + 'static,
) -> Result<(), prometheus::Error> {
    register_process(registry)?;
    registry.register(Box::new(Shards::new(Arc::new(statuses))?))
}

/// Registers the metrics that exist before a node has opened its data: the release, and the
/// resources of the process.
///
/// # Errors
///
/// If `registry` already has metrics of these names.
pub fn register_process(registry: &Registry) -> Result<(), prometheus::Error> {
    let build = IntGaugeVec::new(
        Opts::new("flotilla_build_info", "Always 1; the label names the release."),
        &["version"],
    )?;
    build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
    registry.register(Box::new(build))?;
    registry.register(Box::new(ProcessCollector::new()?))
}

/// Registers the metric that shows whether this node listens beyond loopback without TLS, for alerts.
///
/// # Errors
///
/// If `registry` already has a metric of this name.
pub fn register_insecure(registry: &Registry, insecure: bool) -> Result<(), prometheus::Error> {
    let gauge = IntGauge::new(
        "flotilla_insecure",
        "1 if the node listens beyond loopback without encryption and authentication.",
    )?;
    gauge.set(i64::from(insecure));
    registry.register(Box::new(gauge))
}

type Statuses = Arc<dyn Fn() -> Vec<ShardStatus> + Send + Sync>;

/// Metrics over all local replicas, computed on each collection.
struct Shards {
    statuses: Statuses,
    by_role: IntGaugeVec,
    leaderless: IntGauge,
    suspect: IntGauge,
    lagging: IntGaugeVec,
    lag_max: IntGauge,
    keys: IntGauge,
}

impl Shards {
    fn new(statuses: Statuses) -> Result<Shards, prometheus::Error> {
        Ok(Shards {
            statuses,
            by_role: IntGaugeVec::new(
                Opts::new("flotilla_shards", "Replicas on this node."),
                &["role"],
            )?,
            leaderless: IntGauge::new(
                "flotilla_shards_leaderless",
                "Replicas on this node without a known leader: their shards may be unavailable.",
            )?,
            suspect: IntGauge::new(
                "flotilla_shards_suspect",
                "Replicas on this node that lost journal records and neither vote nor acknowledge.",
            )?,
            lagging: IntGaugeVec::new(
                Opts::new(
                    "flotilla_shards_lagging",
                    "Replicas on this node with more committed entries to apply than the label says.",
                ),
                &["entries_above"],
            )?,
            lag_max: IntGauge::new(
                "flotilla_shards_lag_max_entries",
                "Committed entries that the slowest replica on this node has yet to apply.",
            )?,
            keys: IntGauge::new(
                "flotilla_shards_keys",
                "Estimated number of keys in all replicas on this node.",
            )?,
        })
    }

    fn parts(&self) -> [&dyn Collector; 6] {
        [&self.by_role, &self.leaderless, &self.suspect, &self.lagging, &self.lag_max, &self.keys]
    }

    fn refresh(&self) {
        let statuses = (self.statuses)();
        let gauge = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let count = |wanted: &dyn Fn(&ShardStatus) -> bool| {
            gauge(statuses.iter().filter(|status| wanted(status)).count() as u64)
        };
        let lag = |status: &ShardStatus| status.commit_index.saturating_sub(status.applied_index);

        for role in ROLES {
            let replicas = count(&|status| status.role == role);
            self.by_role.with_label_values(&[role.as_str()]).set(replicas);
        }
        self.leaderless.set(count(&|status| status.leader.is_none()));
        self.suspect.set(count(&|status| status.suspect));
        for (step, name) in LAG_STEPS {
            self.lagging.with_label_values(&[name]).set(count(&|status| lag(status) > step));
        }
        self.lag_max.set(gauge(statuses.iter().map(lag).max().unwrap_or(0)));
        self.keys.set(gauge(statuses.iter().map(|status| status.keys_estimate).sum()));
    }
}

impl Collector for Shards {
    fn desc(&self) -> Vec<&Desc> {
        self.parts().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.refresh();
        self.parts().into_iter().flat_map(Collector::collect).collect()
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_shard::{Epoch, NodeId};
    use flotilla_storage::{GroupId, KeyRange};

    fn status(group: u64, role: Role, leader: Option<u64>, lag: u64) -> ShardStatus {
        ShardStatus {
            group: GroupId(group),
            range: KeyRange { start: Bytes::new(), end: None },
            epoch: Epoch { version: 1, conf_version: 1 },
            role,
            leader: leader.map(NodeId),
            term: 1,
            last_index: 10_000,
            commit_index: 10_000,
            applied_index: 10_000 - lag,
            persisted_index: 10_000,
            keys_estimate: 5,
            suspect: group == 3,
            needs_snapshot: false,
            installing: false,
            leased: false,
            nodes: vec![NodeId(1)],
        }
    }

    #[test]
    fn shards_are_counted_on_collection() {
        let registry = Registry::new();
        register(&registry, || {
            vec![
                status(1, Role::Leader, Some(1), 0),
                status(2, Role::Follower, Some(2), 101),
                status(3, Role::Candidate, None, 5_000),
            ]
        })
        .unwrap();
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        for line in [
            "flotilla_shards{role=\"leader\"} 1",
            "flotilla_shards{role=\"follower\"} 1",
            "flotilla_shards{role=\"candidate\"} 1",
            "flotilla_shards_leaderless 1",
            "flotilla_shards_suspect 1",
            "flotilla_shards_lagging{entries_above=\"0\"} 2",
            "flotilla_shards_lagging{entries_above=\"1000\"} 1",
            "flotilla_shards_lagging{entries_above=\"10000\"} 0",
            "flotilla_shards_lag_max_entries 5000",
            "flotilla_shards_keys 15",
        ] {
            assert!(text.lines().any(|found| found == line), "no line {line:?} in\n{text}");
        }
        assert!(text.contains("flotilla_build_info{version=\""));
        assert!(text.contains("process_resident_memory_bytes"));
    }
}
