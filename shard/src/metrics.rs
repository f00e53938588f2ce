//! Prometheus metrics of lanes and groups.
//!
//! No metric has a label for the group: a node hosts thousands. The write path reads as a
//! waterfall: queued (admission to proposal), journal (in the journal's own metrics), committed
//! (proposal to applied).

use crate::admission::{Budget, Part, Rule};
use crate::diagnosis::WriteTiming;
use prometheus::{
    Counter, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, exponential_buckets,
};
use std::time::{Duration, Instant};

/// An event or measurement that a replica reports for the metrics.
#[derive(Clone, Copy, Debug)]
pub enum Observed {
    /// Durations of a write.
    Write {
        /// When the write entered the node.
        entered: Instant,
        /// The write's timestamps at the leader.
        timing: WriteTiming,
    },
    /// Duration of a read.
    Read {
        /// From admission to the reply.
        total: Duration,
    },
    /// The leader of the group has changed.
    LeaderChange,
    /// A proposal was replaced by another leader's entry and refused.
    LostProposal,
    /// Rows were found damaged.
    RowsLost,
    /// A snapshot has replaced the rows.
    SnapshotInstalled,
}

impl Observed {
    /// The event's label in reports of the simulator; `None` for durations.
    pub fn event(self) -> Option<&'static str> {
        match self {
            Observed::Write { .. } | Observed::Read { .. } => None,
            Observed::LeaderChange => Some("leader changes seen"),
            Observed::LostProposal => Some("proposals lost to another leader"),
            Observed::RowsLost => Some("rows found damaged"),
            Observed::SnapshotInstalled => Some("snapshots installed"),
        }
    }
}

/// The metrics of this crate for one node. Clones share the values.
#[derive(Clone)]
pub struct ShardMetrics {
    /// From admission to the proposal.
    pub write_queued: Histogram,
    /// From the proposal to the reply: replication, both journals, and apply.
    pub write_committed: Histogram,
    /// From admission to the reply of a read.
    pub read_duration: Histogram,
    /// Linearizable reads that needed no message.
    pub reads_by_lease: IntCounter,
    /// Linearizable reads that waited for a round of heartbeats.
    pub reads_by_round: IntCounter,
    reads: IntCounterVec,
    /// Batches of events that replicas were given.
    pub wakeups: IntCounter,
    /// A replica learned of a new leader.
    pub leader_changes: IntCounter,
    /// Proposals that another leader's entries replaced; their callers were notified.
    pub proposals_lost: IntCounter,
    /// Replicas whose rows were found damaged.
    pub rows_lost: IntCounter,
    /// Snapshots that replaced a replica's rows.
    pub snapshots_installed: IntCounter,
    /// Rows that were found to have expired, and are removed.
    pub expired_keys: IntCounter,
    /// Pages of collections that were found orphaned, and are removed.
    pub swept_pages: IntCounter,
    /// Bytes of log that all replicas of the node keep in the journal.
    pub log_bytes: IntGauge,
    /// Bytes of changes that all replicas of the node keep for watches.
    pub(crate) watch_history_bytes: IntGauge,
    /// Shards whose writes wait for the store now.
    pub writes_stalled: IntGauge,
    /// Time during which writes of any shard have waited for the store.
    pub writes_stalled_seconds: Counter,
    /// Time that lanes have slept between rounds, because their CPU time was rationed.
    pub(crate) paused_seconds: Counter,
    memory_bytes: IntGaugeVec,
    /// The gauges of `memory_bytes`, in the order of [`Part::ALL`].
    memory_parts: Vec<IntGauge>,
    admission_limit_bytes: IntGauge,
    admission_waiting: IntGauge,
    admission_refusals: IntCounterVec,
    /// The counters of `admission_refusals`, in the order of [`Rule::ALL`].
    admission_rules: Vec<IntCounter>,
}

impl Default for ShardMetrics {
    fn default() -> Self {
        ShardMetrics::new()
    }
}

impl ShardMetrics {
    /// Records a replica's observation in the metrics.
    pub(crate) fn observe(&self, observed: Observed) {
        match observed {
            Observed::Write { entered, timing } => {
                let queued = timing.proposed.saturating_duration_since(entered);
                let committed = timing.applied.saturating_duration_since(timing.proposed);
                self.write_queued.observe(queued.as_secs_f64());
                self.write_committed.observe(committed.as_secs_f64());
            }
            Observed::Read { total } => self.read_duration.observe(total.as_secs_f64()),
            Observed::LeaderChange => self.leader_changes.inc(),
            Observed::LostProposal => self.proposals_lost.inc(),
            Observed::RowsLost => self.rows_lost.inc(),
            Observed::SnapshotInstalled => self.snapshots_installed.inc(),
        }
    }

    /// Creates all metrics, starting from zero.
    ///
    /// # Panics
    ///
    /// Never: names and buckets are constants, and a test checks them.
    pub fn new() -> ShardMetrics {
        let memory_bytes = memory_bytes();
        let part = |part: &Part| memory_bytes.with_label_values(&[part.as_str()]);
        let memory_parts = Part::ALL.iter().map(part).collect();
        let admission_refusals = IntCounterVec::new(
            Opts::new(
                "flotilla_door_refusals_total",
                "Requests that admission refused as busy, by the rule that applied.",
            ),
            &["rule"],
        )
        .expect("name, help and label are valid");
        let rule = |rule: &Rule| admission_refusals.with_label_values(&[rule.as_str()]);
        let admission_rules = Rule::ALL.iter().map(rule).collect();
        let reads = IntCounterVec::new(
            Opts::new(
                "flotilla_shard_reads_total",
                "Linearizable reads on the leader's node, by the proof that they are current.",
            ),
            &["by"],
        )
        .expect("name, help and label are valid");
        ShardMetrics {
            memory_bytes,
            memory_parts,
            admission_refusals,
            admission_rules,
            admission_limit_bytes: gauge(
                "flotilla_door_limit_bytes",
                "Bytes of requests that may be in flight, by the node's recent throughput.",
            ),
            admission_waiting: gauge("flotilla_door_waiting", "Requests that wait for their turn."),
            write_queued: histogram(
                "flotilla_shard_write_queued_seconds",
                "Time from a write's arrival on the leader's node to its proposal.",
            ),
            write_committed: histogram(
                "flotilla_shard_write_committed_seconds",
                "Time from a write's proposal until it was committed and applied on the leader.",
            ),
            read_duration: histogram(
                "flotilla_shard_read_duration_seconds",
                "Time from a linearizable read's arrival on the leader's node to its answer.",
            ),
            reads_by_lease: reads.with_label_values(&["lease"]),
            reads_by_round: reads.with_label_values(&["round"]),
            reads,
            wakeups: counter(
                "flotilla_shard_wakeups_total",
                "Times that a replica of this node had something to do.",
            ),
            leader_changes: counter(
                "flotilla_shard_leader_changes_total",
                "Changes of the known leader, summed over the replicas of this node.",
            ),
            proposals_lost: counter(
                "flotilla_shard_proposals_lost_total",
                "Proposals that were replaced by another leader's entries and refused.",
            ),
            rows_lost: counter(
                "flotilla_shard_rows_lost_total",
                "Replicas whose rows were found damaged and are replaced by a snapshot.",
            ),
            snapshots_installed: counter(
                "flotilla_shard_snapshots_installed_total",
                "Snapshots that replaced a replica's rows.",
            ),
            expired_keys: counter(
                "flotilla_shard_expired_keys_total",
                "Expired keys that leaders on this node have found and removed.",
            ),
            swept_pages: counter(
                "flotilla_shard_swept_pages_total",
                "Pages of deleted collections that leaders on this node have found and removed.",
            ),
            log_bytes: gauge(
                "flotilla_shard_log_bytes",
                "Bytes of log that the replicas of this node keep in the journal.",
            ),
            watch_history_bytes: gauge(
                "flotilla_shard_watch_history_bytes",
                "Memory in which the replicas of this node keep the latest changes of watched keys.",
            ),
            writes_stalled: gauge(
                "flotilla_shard_writes_stalled",
                "Shards whose writes wait until the store has merged earlier ones.",
            ),
            writes_stalled_seconds: seconds(
                "flotilla_shard_writes_stalled_seconds_total",
                "Time during which writes of any shard waited for the store.",
            ),
            paused_seconds: seconds(
                "flotilla_shard_paused_seconds_total",
                "Time that busy lanes slept to form larger batches, because they were short of CPU.",
            ),
        }
    }

    /// Adds all metrics to `registry`.
    ///
    /// # Errors
    ///
    /// If a name is taken: each node needs a registry of its own.
    pub fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.write_queued.clone()))?;
        registry.register(Box::new(self.write_committed.clone()))?;
        registry.register(Box::new(self.read_duration.clone()))?;
        registry.register(Box::new(self.reads.clone()))?;
        registry.register(Box::new(self.wakeups.clone()))?;
        registry.register(Box::new(self.leader_changes.clone()))?;
        registry.register(Box::new(self.proposals_lost.clone()))?;
        registry.register(Box::new(self.rows_lost.clone()))?;
        registry.register(Box::new(self.snapshots_installed.clone()))?;
        registry.register(Box::new(self.expired_keys.clone()))?;
        registry.register(Box::new(self.swept_pages.clone()))?;
        registry.register(Box::new(self.log_bytes.clone()))?;
        registry.register(Box::new(self.watch_history_bytes.clone()))?;
        registry.register(Box::new(self.writes_stalled.clone()))?;
        registry.register(Box::new(self.writes_stalled_seconds.clone()))?;
        registry.register(Box::new(self.paused_seconds.clone()))?;
        registry.register(Box::new(self.memory_bytes.clone()))?;
        registry.register(Box::new(self.admission_limit_bytes.clone()))?;
        registry.register(Box::new(self.admission_waiting.clone()))?;
        registry.register(Box::new(self.admission_refusals.clone()))
    }

    /// Updates the gauges and counters of `budget`.
    pub(crate) fn show(&self, budget: &Budget) {
        for (part, gauge) in Part::ALL.into_iter().zip(&self.memory_parts) {
            gauge.set(i64::try_from(budget.part_bytes(part)).unwrap_or(i64::MAX));
        }
        let limit_bytes = budget.paced_bytes_max().unwrap_or_else(|| budget.bytes_max());
        self.admission_limit_bytes.set(i64::try_from(limit_bytes).unwrap_or(i64::MAX));
        self.admission_waiting.set(i64::try_from(budget.waiting()).unwrap_or(i64::MAX));
        for (rule, counter) in Rule::ALL.into_iter().zip(&self.admission_rules) {
            // The refusal counters are updated only in this function, by one thread: the first
            // lane.
            counter.inc_by(budget.refusals(rule).saturating_sub(counter.get()));
        }
    }
}

fn histogram(name: &str, help: &str) -> Histogram {
    let buckets = exponential_buckets(100e-6, 2.0, 17).expect("start, factor and count are valid");
    let options = HistogramOpts::new(name, help).buckets(buckets);
    Histogram::with_opts(options).expect("name and help are valid")
}

fn counter(name: &str, help: &str) -> IntCounter {
    IntCounter::new(name, help).expect("name and help are valid")
}

fn seconds(name: &str, help: &str) -> Counter {
    Counter::new(name, help).expect("name and help are valid")
}

fn memory_bytes() -> IntGaugeVec {
    IntGaugeVec::new(
        Opts::new(
            "flotilla_memory_bytes",
            "Bytes held for requests, by the part of the node that holds them.",
        ),
        &["part"],
    )
    .expect("name, help and label are valid")
}

fn gauge(name: &str, help: &str) -> IntGauge {
    IntGauge::new(name, help).expect("name and help are valid")
}
