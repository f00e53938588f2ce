//! Prometheus metrics of the store. They are values, not globals: several nodes run in one process.

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Opts, Registry};

use super::checkpoint::progress::CheckpointProgress;
use super::table::metrics::FileMetrics;

/// The store's metrics. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct StoreMetrics {
    pub(crate) checkpoint_duration_seconds: Histogram,
    pub(crate) checkpoint_rows: Histogram,
    pub(crate) checkpoint_bytes_total: IntCounter,
    pub(crate) checkpoint_failures_total: IntCounter,
    pub(crate) rewrites_total: IntCounter,
    pub(crate) levels: LevelMetrics,
    pub(crate) files: FileMetrics,
    pub(crate) reopens_total: IntCounter,
    pub(crate) renewals_total: IntCounter,
    pub(crate) damaged_pages_total: IntCounter,
    pub(crate) memtables: MemtableGauges,
    pub(crate) import_bytes_total: IntCounter,
    pub(crate) imports_total: IntCounter,
    pub(crate) exports_open: IntGauge,
    pub(crate) unavailable: IntGauge,
    pub(crate) frozen_memtables: IntGauge,
    pub(crate) redb_file_bytes: IntGauge,
    pub(crate) live_bytes: IntGauge,
    pub(crate) checkpoints_total: IntCounter,
    reads_total: IntCounterVec,
    pub(crate) reads_from_memtable: IntCounter,
    pub(crate) reads_from_merged: IntCounter,
    pub(crate) reads_from_redb: IntCounter,
    pub(crate) scanned_deletions_total: IntCounter,
    pub(crate) corruptions_total: IntCounter,
    pub(crate) read_pool: ReadPoolMetrics,
    /// Progress of checkpoints. Not exported to Prometheus.
    pub(crate) progress: CheckpointProgress,
}

/// Metrics of the read pool.
#[derive(Clone, Debug)]
pub(crate) struct ReadPoolMetrics {
    pub(crate) panics_total: IntCounter,
    pub(crate) threads: IntGauge,
    pub(crate) in_flight: IntGauge,
}

impl ReadPoolMetrics {
    fn new() -> ReadPoolMetrics {
        ReadPoolMetrics {
            panics_total: counter(
                "flotilla_store_read_pool_panics_total",
                "Jobs of the read pool that panicked.",
            ),
            threads: gauge("flotilla_store_read_threads", "Threads of the read pool."),
            in_flight: gauge("flotilla_store_reads_in_flight", "Running jobs of the read pool."),
        }
    }
}

/// Memory held by memtables, by whether redb holds their rows too.
#[derive(Clone, Debug)]
pub(crate) struct MemtableGauges {
    pub(crate) unmerged_bytes: IntGauge,
    pub(crate) merged_bytes: IntGauge,
}

/// Metrics of the LSM levels of large shards.
#[derive(Clone, Debug)]
pub(crate) struct LevelMetrics {
    pub(crate) merges_total: IntCounter,
    pub(crate) merge_bytes_total: IntCounter,
    pub(crate) above_max: IntGauge,
    pub(crate) above_bytes: IntGauge,
}

impl LevelMetrics {
    fn new() -> LevelMetrics {
        LevelMetrics {
            merges_total: counter(
                "flotilla_store_level_merges_total",
                "Steps of merging the levels of large shards.",
            ),
            merge_bytes_total: counter(
                "flotilla_store_level_merge_bytes_total",
                "Bytes that merging levels wrote to the disk.",
            ),
            above_bytes: gauge(
                "flotilla_store_level_pending_bytes",
                "Bytes in the levels above the bases, which merges have yet to move down.",
            ),
            above_max: gauge(
                "flotilla_store_levels_max",
                "Levels above the base of the shard that has the most.",
            ),
        }
    }
}

impl StoreMetrics {
    /// New metrics that are not registered anywhere yet.
    pub fn new() -> StoreMetrics {
        let reads_total = IntCounterVec::new(
            Opts::new("flotilla_store_reads_total", "Point reads, by where the row was found."),
            &["from"],
        )
        .expect("a valid metric");
        StoreMetrics {
            checkpoint_duration_seconds: histogram(
                "flotilla_store_checkpoint_duration_seconds",
                "Time of one checkpoint, from merging memtables to the durable commit.",
                prometheus::exponential_buckets(0.001, 2.0, 14),
            ),
            checkpoint_rows: histogram(
                "flotilla_store_checkpoint_rows",
                "Rows that one checkpoint merged into redb.",
                prometheus::exponential_buckets(1.0, 8.0, 8),
            ),
            checkpoint_bytes_total: counter(
                "flotilla_store_checkpoint_bytes_total",
                "Bytes that checkpoints wrote to the disk.",
            ),
            checkpoint_failures_total: counter(
                "flotilla_store_checkpoint_failures_total",
                "Checkpoint commits that failed and were repeated after reopening the file.",
            ),
            rewrites_total: counter(
                "flotilla_store_rewrites_total",
                "Shards whose rows a checkpoint rewrote into a new table.",
            ),
            levels: LevelMetrics::new(),
            files: FileMetrics::new(),
            reopens_total: counter(
                "flotilla_store_reopens_total",
                "Times the redb file was reopened after a failure.",
            ),
            renewals_total: counter(
                "flotilla_store_renewals_total",
                "Times the redb file was rewritten because it accepted no more commits.",
            ),
            damaged_pages_total: counter(
                "flotilla_store_damaged_pages_total",
                "Pages of the redb file that differ from what was written.",
            ),
            memtables: MemtableGauges {
                unmerged_bytes: gauge(
                    "flotilla_store_memtable_bytes",
                    "Memory of memtables, active and frozen, of all shards.",
                ),
                merged_bytes: gauge(
                    "flotilla_store_merged_memtable_bytes",
                    "Memory of memtables that are merged into redb and kept for reads.",
                ),
            },
            import_bytes_total: counter(
                "flotilla_store_import_bytes_total",
                "Bytes of rows written by imports of whole shards.",
            ),
            imports_total: counter(
                "flotilla_store_imports_total",
                "Shards whose rows an import replaced.",
            ),
            exports_open: gauge(
                "flotilla_store_exports_open",
                "Open exports. Each keeps a state of the redb file, which grows meanwhile.",
            ),
            unavailable: gauge(
                "flotilla_store_unavailable",
                "1 while the disk of the store fails or is full.",
            ),
            frozen_memtables: gauge(
                "flotilla_store_frozen_memtables",
                "Frozen memtables that are not yet merged into redb.",
            ),
            redb_file_bytes: gauge("flotilla_store_redb_file_bytes", "Length of the redb file."),
            live_bytes: gauge(
                "flotilla_store_live_bytes",
                "Bytes of keys and stored values of all rows on disk, before compression.",
            ),
            checkpoints_total: counter(
                "flotilla_store_checkpoints_total",
                "Completed checkpoints; a large one takes several commits.",
            ),
            reads_from_memtable: reads_total.with_label_values(&["memtable"]),
            reads_from_merged: reads_total.with_label_values(&["merged"]),
            reads_from_redb: reads_total.with_label_values(&["redb"]),
            reads_total,
            scanned_deletions_total: counter(
                "flotilla_store_scanned_deletions_total",
                "Deleted keys that scans have passed one by one.",
            ),
            corruptions_total: counter(
                "flotilla_store_corruptions_total",
                "Rows and records that failed their checksum when read.",
            ),
            read_pool: ReadPoolMetrics::new(),
            progress: CheckpointProgress::default(),
        }
    }

    /// Number of completed checkpoints.
    pub fn checkpoints_total(&self) -> u64 {
        self.checkpoints_total.get()
    }

    /// Registers all metrics with `registry`.
    ///
    /// # Errors
    ///
    /// If one of the names is registered there already, for example by another node's metrics.
    pub fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        let collectors: [Box<dyn Collector>; 27] = [
            Box::new(self.checkpoint_duration_seconds.clone()),
            Box::new(self.checkpoint_rows.clone()),
            Box::new(self.checkpoint_bytes_total.clone()),
            Box::new(self.checkpoint_failures_total.clone()),
            Box::new(self.rewrites_total.clone()),
            Box::new(self.levels.merges_total.clone()),
            Box::new(self.levels.merge_bytes_total.clone()),
            Box::new(self.levels.above_max.clone()),
            Box::new(self.reopens_total.clone()),
            Box::new(self.renewals_total.clone()),
            Box::new(self.damaged_pages_total.clone()),
            Box::new(self.memtables.unmerged_bytes.clone()),
            Box::new(self.memtables.merged_bytes.clone()),
            Box::new(self.import_bytes_total.clone()),
            Box::new(self.imports_total.clone()),
            Box::new(self.exports_open.clone()),
            Box::new(self.unavailable.clone()),
            Box::new(self.frozen_memtables.clone()),
            Box::new(self.redb_file_bytes.clone()),
            Box::new(self.live_bytes.clone()),
            Box::new(self.checkpoints_total.clone()),
            Box::new(self.reads_total.clone()),
            Box::new(self.scanned_deletions_total.clone()),
            Box::new(self.corruptions_total.clone()),
            Box::new(self.read_pool.panics_total.clone()),
            Box::new(self.read_pool.threads.clone()),
            Box::new(self.read_pool.in_flight.clone()),
        ];
        self.files.register(registry)?;
        registry.register(Box::new(self.levels.above_bytes.clone()))?;
        collectors.into_iter().try_for_each(|collector| registry.register(collector))
    }
}

impl Default for StoreMetrics {
    fn default() -> StoreMetrics {
        StoreMetrics::new()
    }
}

pub(super) fn counter(name: &str, help: &str) -> IntCounter {
    IntCounter::new(name, help).expect("a valid metric")
}

pub(super) fn gauge(name: &str, help: &str) -> IntGauge {
    IntGauge::new(name, help).expect("a valid metric")
}

fn histogram(name: &str, help: &str, buckets: prometheus::Result<Vec<f64>>) -> Histogram {
    let options = HistogramOpts::new(name, help).buckets(buckets.expect("valid buckets"));
    Histogram::with_opts(options).expect("a valid metric")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_types_agree() {
        let registry = Registry::new();
        StoreMetrics::new().register(&registry).unwrap();
        for family in registry.gather() {
            let name = family.name();
            let is_counter = family.get_field_type() == prometheus::proto::MetricType::COUNTER;
            assert!(name.starts_with("flotilla_store_"), "{name}");
            assert_eq!(name.ends_with("_total"), is_counter, "{name}");
            assert!(family.help().ends_with('.'), "{name}");
        }
    }

    #[test]
    fn a_second_registration_is_refused() {
        let registry = Registry::new();
        StoreMetrics::new().register(&registry).unwrap();
        assert!(StoreMetrics::new().register(&registry).is_err());
    }
}
