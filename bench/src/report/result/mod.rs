//! The results of measurements, as commands pass them on and `result.json` stores them.
//!
//! Every command that measures produces a [`Document`]: one or more [`RunResult`]s. Tables, charts
//! and comparisons use nothing else, so a stored file has the same information as a new run.
//!
//! Invariants:
//!
//! * A numeric field has its unit in its name; `None` means "not measured", never zero.
//! * Errors (certainly without effect) and unknown outcomes are counted separately, and neither
//!   counts as an operation.
//! * A file of another schema is refused ([`ReadError::Schema`]). Fields may be added within a
//!   schema if they are optional for older files.
//!
//! What is absent: measuring and interpretation.

mod file;
mod nodes;
mod operation;
mod rounds;
#[cfg(test)]
pub mod sample;

pub use file::{RESULT_FILE, ReadError};
pub use nodes::{Bottleneck, ClusterWork};
pub use operation::OperationResult;
pub use rounds::{Measurement, median};

pub use crate::load::drive::Second;
pub use crate::load::target::Description;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The schema that this program writes, and the only one that it reads.
pub const SCHEMA: u32 = 1;

/// The results of one command: the content of `result.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Document {
    /// [`SCHEMA`] of the program that wrote this document.
    pub schema: u32,
    /// The relation between the results.
    pub kind: Kind,
    /// The command line, as typed.
    #[serde(default)]
    pub command: String,
    /// The results, in the order of measurement. Results with the same name and settings are rounds
    /// of one measurement.
    pub results: Vec<RunResult>,
    /// Measurements that were not possible, with reasons.
    #[serde(default)]
    pub skipped: Vec<Skipped>,
}

/// The relation between the results of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// One workload, once or in several rounds.
    Run,
    /// One workload at several offered rates.
    Sweep,
    /// One workload over numbers of shards or of clients.
    Scale,
    /// Workloads over numbers of nodes.
    Nodes,
    /// The same workloads against different stores.
    Peers,
    /// A workload while nodes die.
    Failover,
}

/// A measurement that was not possible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    /// The name that the skipped measurement's result would have had.
    pub name: String,
    /// The reason, and a remedy.
    pub reason: String,
}

/// The result of one round of a measurement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    /// [`SCHEMA`] of the program that wrote this result.
    pub schema: u32,
    /// The name, unique among different measurements of one document: `ycsb-a`, `etcd put`.
    pub name: String,
    /// The number of the repetition, from 1.
    #[serde(default = "one")]
    pub round: u32,
    /// When the measurement began, RFC 3339, UTC.
    pub started_at: String,
    /// The harness' revision, see [`crate::measure::revision`].
    pub revision: String,
    /// The machine.
    pub machine: Machine,
    /// The store.
    pub target: Description,
    /// The settings.
    pub settings: RunSettings,
    /// From the first request to the last reply, warm-up excluded, in seconds.
    pub elapsed_s: f64,
    /// Statistics of the successful operations, by kind (`get`, `put`).
    pub operations: BTreeMap<String, OperationResult>,
    /// Successful operations of all kinds per second.
    pub per_second_total: f64,
    /// Operations that certainly had no effect, by reason.
    pub errors: BTreeMap<String, u64>,
    /// Operations of unknown outcome, by reason.
    pub unknown: BTreeMap<String, u64>,
    /// Reads of missing keys. They count as successes, but indicate a problem: every key was
    /// written before.
    #[serde(default)]
    pub misses: u64,
    /// Rows that scans read.
    #[serde(default)]
    pub scanned_rows: u64,
    /// Counts of each complete second.
    pub series: Vec<Second>,
    /// Events during the measurement, such as injected faults.
    #[serde(default)]
    pub events: Vec<Event>,
    /// The costs.
    pub cost: Cost,
    /// Latency curves by kind of operation: quantile (0 to 1) and milliseconds, ascending.
    #[serde(default)]
    pub percentiles: BTreeMap<String, Vec<(f64, f64)>>,
    /// Additional metrics that only this kind of run has, such as gaps or keys read.
    #[serde(default)]
    pub figures: Vec<Figure>,
    /// The work of the cluster's nodes, in a sweep over numbers of nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterWork>,
    /// Remarks about the results, in sentences.
    #[serde(default)]
    pub notes: Vec<String>,
}

fn one() -> u32 {
    1
}

impl RunResult {
    /// Successes of all kinds.
    pub fn operations_total(&self) -> u64 {
        self.operations.values().map(|operation| operation.operations).sum()
    }

    /// Operations that certainly had no effect, of all reasons.
    pub fn errors_total(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Operations of unknown outcome, of all reasons.
    pub fn unknown_total(&self) -> u64 {
        self.unknown.values().sum()
    }

    /// True if there were successes, and neither errors, unknown outcomes nor missing keys.
    pub fn is_clean(&self) -> bool {
        self.errors_total() == 0
            && self.unknown_total() == 0
            && self.misses == 0
            && self.operations_total() > 0
    }
}

/// The settings of a measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunSettings {
    /// The workload with its mix: `ycsb-a (50 % get, 50 % put)`.
    pub workload: String,
    /// Number of clients: connections, or tasks for an embedded store.
    pub clients: u32,
    /// Requests in flight on each connection.
    pub pipeline: u32,
    /// Number of keys that each put writes.
    #[serde(default = "one")]
    pub batch: u32,
    /// Operations offered per second; `None`: a closed loop.
    pub rate: Option<f64>,
    /// The distribution of arrivals: `poisson`, `even`; empty for a closed loop.
    #[serde(default)]
    pub arrivals: String,
    /// The configured duration in seconds.
    pub duration_s: f64,
    /// Warm-up in seconds.
    pub warmup_s: f64,
    /// Number of keys.
    pub keys: u64,
    /// Bytes of a value.
    pub value_bytes: u64,
    /// The distribution of keys: `zipfian 0.99`.
    pub distribution: String,
    /// The seed.
    pub seed: u64,
    /// Number of shards, if known.
    pub shards: Option<u32>,
}

/// An event during a measurement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Seconds since the measurement began.
    pub at_s: f64,
    /// A short description: `leader killed`.
    pub label: String,
}

/// The costs of a measurement. `None` if not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    /// CPU time of all servers for each successful operation, in microseconds.
    pub server_cpu_us_per_op: Option<f64>,
    /// CPU time of the load generator for each successful operation, in microseconds.
    pub client_cpu_us_per_op: Option<f64>,
    /// CPU time of servers and load generator together, per successful operation. For an embedded
    /// store only this sum is known.
    #[serde(default)]
    pub total_cpu_us_per_op: Option<f64>,
    /// Bytes written to disk by the servers per acknowledged byte of keys and values (write
    /// amplification).
    pub written_bytes_per_logical_byte: Option<f64>,
    /// The peak of the resident memory of all servers together, in bytes.
    pub resident_bytes_max: Option<u64>,
}

/// A metric that is specific to one kind of run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    /// The name: `longest write gap`.
    pub label: String,
    /// The value.
    pub value: f64,
    /// The unit: `ms`; empty for counts.
    pub unit: String,
}

/// The machine of a measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The model of the processor.
    pub cpu: String,
    /// Number of processors available to this program.
    pub cores: u32,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Name and release of the kernel.
    pub kernel: String,
    /// The type of the file system that holds the data.
    pub file_system: String,
    /// True if the kernel reports a virtual machine.
    pub virtualized: bool,
    /// Latency of synced writes; `None` if no data is stored on disk.
    pub disk: Option<DiskProbe>,
}

/// Latency of synced writes of 4 KiB, one at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskProbe {
    /// Number of measured writes.
    pub samples: u64,
    /// The median, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
}
