//! Metrics of the router. Labels are resolved once, so that requests look up none.

use crate::error::RouteError;
use flotilla_shard::request::OperationKind;
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry,
};
use std::time::Duration;

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    Busy,
    NoLeader,
    Timeout,
    InDoubt,
    Rejected,
    Failed,
    Shutdown,
    Abandoned,
}

impl Outcome {
    const NAMES: [&'static str; 9] = [
        "ok",
        "busy",
        "no_leader",
        "timeout",
        "in_doubt",
        "rejected",
        "failed",
        "shutdown",
        "abandoned",
    ];

    /// The outcome's label in metrics.
    pub(crate) fn name(self) -> &'static str {
        Outcome::NAMES[self as usize]
    }

    pub(crate) fn of<T>(result: &Result<T, RouteError>) -> Outcome {
        match result {
            Ok(_) => Outcome::Ok,
            Err(RouteError::Busy { .. }) => Outcome::Busy,
            Err(RouteError::NoLeader { .. }) => Outcome::NoLeader,
            Err(RouteError::Timeout { maybe_committed: false }) => Outcome::Timeout,
            Err(RouteError::Timeout { maybe_committed: true } | RouteError::Partial { .. }) => {
                Outcome::InDoubt
            }
            Err(
                RouteError::CrossShard
                | RouteError::TooLarge { .. }
                | RouteError::FutureSession { .. }
                | RouteError::Dissolved
                | RouteError::NameTaken,
            ) => Outcome::Rejected,
            Err(
                RouteError::Storage(_)
                | RouteError::Corrupt(_)
                | RouteError::DiskFull
                | RouteError::Restoring,
            ) => Outcome::Failed,
            Err(RouteError::Shutdown | RouteError::Unfit(_)) => Outcome::Shutdown,
        }
    }
}

/// Why a request is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    NotLeader,
    NoLeader,
    NoRoute,
    Epoch,
    GroupNotFound,
    OutOfRange,
    Refused,
    Suspect,
    Stopping,
    LostRead,
    LostWrite,
    Session,
    Unable,
    TimedOut,
    Busy,
    Locked,
    Rising,
}

impl Cause {
    /// The cause's label in metrics.
    pub(crate) fn name(self) -> &'static str {
        Cause::NAMES[self as usize]
    }

    const NAMES: [&'static str; 17] = [
        "not_leader",
        "no_leader",
        "no_route",
        "epoch",
        "group_not_found",
        "out_of_range",
        "refused",
        "suspect",
        "stopping",
        "lost_read",
        "lost_write",
        "session",
        "unable",
        "timed_out",
        "busy",
        "locked",
        "rising",
    ];
}

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionEnd {
    Committed,
    Conflict,
    /// A shard did not grant its locks in time, or the locks expired before the commit.
    Slow,
    /// A leader on this node reported the transaction as overdue.
    Overdue,
}

impl TransactionEnd {
    const NAMES: [&'static str; 4] = ["committed", "conflict", "slow", "overdue"];
}

/// How a split or a merge ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandoverEnd {
    Split,
    Merged,
    Withdrawn,
    Declined,
}

impl HandoverEnd {
    const NAMES: [&'static str; 4] = ["split", "merged", "withdrawn", "declined"];
}

/// Counters and histograms of one router.
#[derive(Clone, Debug)]
pub struct RouterMetrics {
    requests: [[IntCounter; Outcome::NAMES.len()]; OperationKind::NAMES.len()],
    durations: [Histogram; OperationKind::NAMES.len()],
    retries: [IntCounter; Cause::NAMES.len()],
    transactions: [IntCounter; TransactionEnd::NAMES.len()],
    handovers: [IntCounter; HandoverEnd::NAMES.len()],
    pub(crate) handed_bytes: IntCounter,
    pub(crate) group_commit_writes: Histogram,
    pub(crate) parcel_requests: Histogram,
    pub(crate) parcels_dissolved: IntCounter,
    pub(crate) forwarded: IntCounter,
    pub(crate) served_forwards: IntCounter,
    pub(crate) in_doubt: IntCounter,
    pub(crate) doubts: IntCounter,
    pub(crate) doubts_resolved: IntCounter,
    pub(crate) sessions_renewed: IntCounter,
    pub(crate) forwards_pending: IntGauge,
    pub(crate) map_changes: IntCounter,
    pub(crate) read_pins: IntGauge,
    pub(crate) read_point_retries: IntCounter,
}

/// A histogram of how many requests travel together.
fn sizes(name: &str, help: &str) -> prometheus::Result<Histogram> {
    Histogram::with_opts(HistogramOpts::new(name, help).buckets(vec![2.0, 4.0, 8.0, 16.0, 32.0]))
}

impl RouterMetrics {
    /// Creates the metrics and registers them in `registry`.
    ///
    /// # Errors
    ///
    /// If `registry` already holds metrics of these names.
    pub fn register(registry: &Registry) -> Result<RouterMetrics, prometheus::Error> {
        let requests = IntCounterVec::new(
            Opts::new("flotilla_router_requests_total", "Finished requests."),
            &["operation", "outcome"],
        )?;
        let durations = HistogramVec::new(
            HistogramOpts::new(
                "flotilla_router_request_duration_seconds",
                "Time from the arrival of a request to its reply, retries included.",
            )
            .buckets(prometheus::exponential_buckets(10e-6, 2.0, 21)?),
            &["operation"],
        )?;
        let labelled = |name, help, label| IntCounterVec::new(Opts::new(name, help), &[label]);
        let retries = labelled(
            "flotilla_router_retries_total",
            "Repeated attempts, by the result of the one before.",
            "cause",
        )?;
        let transactions = labelled(
            "flotilla_router_transactions_total",
            "Transactions with locks, by their end.",
            "end",
        )?;
        let handovers =
            labelled("flotilla_router_handovers_total", "Splits and merges, by their end.", "end")?;
        let metrics = RouterMetrics {
            handovers: HandoverEnd::NAMES.map(|end| handovers.with_label_values(&[end])),
            handed_bytes: IntCounter::new(
                "flotilla_router_handed_bytes_total",
                "Bytes that shards led here have taken from neighbours.",
            )?,
            transactions: TransactionEnd::NAMES.map(|end| transactions.with_label_values(&[end])),
            requests: OperationKind::NAMES.map(|operation| {
                Outcome::NAMES.map(|outcome| requests.with_label_values(&[operation, outcome]))
            }),
            durations: OperationKind::NAMES
                .map(|operation| durations.with_label_values(&[operation])),
            retries: Cause::NAMES.map(|cause| retries.with_label_values(&[cause])),
            group_commit_writes: sizes(
                "flotilla_router_group_commit_writes",
                "Writes in a group commit across shards.",
            )?,
            parcel_requests: sizes("flotilla_router_parcel_requests", "Requests in a parcel.")?,
            parcels_dissolved: IntCounter::new(
                "flotilla_router_parcels_dissolved_total",
                "Parcels whose requests had to be sent alone.",
            )?,
            forwarded: IntCounter::new(
                "flotilla_router_forwarded_total",
                "Attempts sent to a leader on another node.",
            )?,
            served_forwards: IntCounter::new(
                "flotilla_router_served_forwards_total",
                "Requests that other nodes sent to replicas here.",
            )?,
            in_doubt: IntCounter::new(
                "flotilla_router_in_doubt_total",
                "Writes that ended with an unknown outcome (-INDOUBT).",
            )?,
            doubts: IntCounter::new(
                "flotilla_router_doubts_total",
                "Writes of which an attempt was lost, so that its effect was unknown.",
            )?,
            doubts_resolved: IntCounter::new(
                "flotilla_router_doubts_resolved_total",
                "Writes of unknown outcome that a repetition settled.",
            )?,
            sessions_renewed: IntCounter::new(
                "flotilla_router_sessions_renewed_total",
                "Writes that were renamed because their shard had forgotten their session.",
            )?,
            forwards_pending: IntGauge::new(
                "flotilla_router_forwards_pending",
                "Attempts sent to other nodes and not yet answered.",
            )?,
            read_pins: IntGauge::new(
                "flotilla_router_read_pins",
                "Shards pinned for snapshots, once for each.",
            )?,
            read_point_retries: IntCounter::new(
                "flotilla_router_read_point_retries_total",
                "Attempts at a snapshot that had to be repeated.",
            )?,
            map_changes: IntCounter::new(
                "flotilla_router_map_changes_total",
                "Times the map from keys to shards was replaced by a newer one.",
            )?,
        };
        for counters in [handovers, transactions, requests, retries] {
            registry.register(Box::new(counters))?;
        }
        registry.register(Box::new(durations))?;
        metrics.unlabelled().into_iter().try_for_each(|it| registry.register(it))?;
        Ok(metrics)
    }

    fn unlabelled(&self) -> [Box<dyn Collector>; 14] {
        [
            Box::new(self.group_commit_writes.clone()),
            Box::new(self.parcel_requests.clone()),
            Box::new(self.parcels_dissolved.clone()),
            Box::new(self.read_pins.clone()),
            Box::new(self.read_point_retries.clone()),
            Box::new(self.handed_bytes.clone()),
            Box::new(self.forwarded.clone()),
            Box::new(self.served_forwards.clone()),
            Box::new(self.in_doubt.clone()),
            Box::new(self.doubts.clone()),
            Box::new(self.doubts_resolved.clone()),
            Box::new(self.sessions_renewed.clone()),
            Box::new(self.forwards_pending.clone()),
            Box::new(self.map_changes.clone()),
        ]
    }

    pub(crate) fn ended(&self, kind: OperationKind, outcome: Outcome, took: Option<Duration>) {
        self.requests[kind as usize][outcome as usize].inc();
        took.inspect(|took| self.durations[kind as usize].observe(took.as_secs_f64()));
        // Do not count a transaction step: the write that it belongs to has its own outcome.
        if outcome == Outcome::InDoubt && kind != OperationKind::Transaction {
            self.in_doubt.inc();
        }
    }

    pub(crate) fn transaction_ended(&self, end: TransactionEnd) {
        self.transactions[end as usize].inc();
    }

    pub(crate) fn handover_ended(&self, end: HandoverEnd) {
        self.handovers[end as usize].inc();
    }

    pub(crate) fn retried(&self, cause: Cause) {
        self.retries[cause as usize].inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_label_has_its_child() {
        let registry = Registry::new();
        let metrics = RouterMetrics::register(&registry).unwrap();
        metrics.ended(
            OperationKind::DeleteRange,
            Outcome::Abandoned,
            Some(Duration::from_millis(1)),
        );
        metrics.ended(OperationKind::Get, Outcome::Ok, Some(Duration::from_millis(1)));
        metrics.retried(Cause::TimedOut);
        let families = registry.gather();
        let requests =
            families.iter().find(|family| family.name() == "flotilla_router_requests_total");
        let counted: Vec<String> = requests
            .unwrap()
            .get_metric()
            .iter()
            .filter(|metric| metric.get_counter().get_value() > 0.0)
            .map(|metric| {
                metric.get_label().iter().map(|pair| pair.value()).collect::<Vec<_>>().join(" ")
            })
            .collect();
        assert_eq!(counted, ["delete_range abandoned", "get ok"]);
        assert!(RouterMetrics::register(&registry).is_err());
    }
}
