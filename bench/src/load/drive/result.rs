//! The results of a load run: totals, counts per second, and the latency timeline.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::load::latency::{Latencies, Summary};
use crate::load::target::OperationKind;

/// The result of a load run. Latencies are recorded only for successes, because quick refusals
/// would lower the percentiles.
#[derive(Clone, Default)]
pub struct DriveResult {
    /// Time from the first measured operation to the last reply.
    pub elapsed: Duration,
    /// Latencies of successes by kind; from the time at which they were due in an open loop.
    pub per_operation: BTreeMap<OperationKind, Latencies>,
    /// Operations that certainly had no effect, by reason.
    pub errors: BTreeMap<String, u64>,
    /// Operations of unknown outcome, by reason.
    pub unknown: BTreeMap<String, u64>,
    /// Gets and read-modify-writes that found nothing; they count as successes.
    pub misses: u64,
    /// Rows that scans read.
    pub scanned_rows: u64,
    /// Counts of each second, by the time of the reply.
    pub series: Vec<Second>,
    /// Bytes of keys and values of all acknowledged writes.
    pub user_bytes_written: u64,
}

impl DriveResult {
    /// Number of successes.
    pub fn operations(&self) -> u64 {
        self.per_operation.values().map(Latencies::count).sum()
    }

    /// Latencies of all kinds together.
    pub fn latencies(&self) -> Latencies {
        let mut all = Latencies::new();
        self.per_operation.values().for_each(|latencies| all.merge(latencies));
        all
    }

    /// Successes of all kinds per second.
    pub fn per_second(&self) -> f64 {
        crate::load::latency::per_second(self.operations(), self.elapsed)
    }

    /// True without errors and unknown outcomes.
    pub fn is_clean(&self) -> bool {
        self.errors.is_empty() && self.unknown.is_empty()
    }

    /// Adds the counts of another thread. Elapsed time and series are set by the caller.
    pub fn merge(&mut self, other: &DriveResult) {
        for (kind, latencies) in &other.per_operation {
            self.per_operation.entry(*kind).or_default().merge(latencies);
        }
        for (reason, count) in &other.errors {
            *self.errors.entry(reason.clone()).or_default() += count;
        }
        for (reason, count) in &other.unknown {
            *self.unknown.entry(reason.clone()).or_default() += count;
        }
        self.misses += other.misses;
        self.scanned_rows += other.scanned_rows;
        self.user_bytes_written += other.user_bytes_written;
    }
}

/// The counts of one second of a load run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Successes.
    pub operations: u64,
    /// Number of operations that failed, certainly without effect.
    pub errors: u64,
    /// Number of operations of unknown outcome.
    pub unknown: u64,
    /// The 99th percentile of the successes' latencies; 0 without any.
    pub p99_ms: f64,
}

/// Progress of a load run.
#[derive(Debug, Default)]
pub struct Progress {
    seconds: Mutex<Vec<Second>>,
}

impl Progress {
    /// The completed seconds of the measurement, without the warm-up.
    pub fn seconds(&self) -> Vec<Second> {
        self.seconds.lock().expect("no holder panics").clone()
    }

    /// The latest completed second.
    pub fn latest(&self) -> Option<Second> {
        self.seconds.lock().expect("no holder panics").last().copied()
    }

    pub(super) fn push(&self, second: Second) {
        self.seconds.lock().expect("no holder panics").push(second);
    }
}

/// The length of one step of a timeline.
pub const STEP: Duration = Duration::from_millis(100);

/// Latency summaries for each step of a load run, by the time of the reply. Replies after the end
/// count for the last step.
#[derive(Debug, Default)]
pub struct Timeline {
    steps: Mutex<Vec<Summary>>,
}

impl Timeline {
    /// The steps that have ended.
    pub fn steps(&self) -> Vec<Summary> {
        self.steps.lock().expect("no holder panics").clone()
    }

    pub(super) fn push(&self, step: Summary) {
        self.steps.lock().expect("no holder panics").push(step);
    }
}
