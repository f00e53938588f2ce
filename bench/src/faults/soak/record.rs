//! What is observed during a run. All times count from the start of the load.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use super::testbed::SLOTS;
use crate::load::latency::Latencies;

/// The figures of one server over one interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub at: Duration,
    /// Successful steps of the server's clients.
    pub steps_per_second: f64,
    pub p99_ms: f64,
    pub cpu_percent: f64,
    /// Resident memory that is not backed by files.
    pub memory_mib: f64,
    pub descriptors: f64,
    pub threads: f64,
    pub disk_mib: f64,
}

/// A fault, or a step of maintenance.
#[derive(Clone, Debug)]
pub struct Event {
    pub name: &'static str,
    pub time: Range<Duration>,
    /// The slot that a fault has hit; `None` for maintenance, which clients must not notice.
    pub victim: Option<usize>,
}

/// More than a second in which a client tried without success.
#[derive(Clone, Debug)]
pub struct Stall {
    pub load: &'static str,
    pub slot: Option<usize>,
    pub time: Range<Duration>,
}

impl Stall {
    pub fn length(&self) -> Duration {
        self.time.end - self.time.start
    }

    pub fn overlaps(&self, time: &Range<Duration>) -> bool {
        self.time.start < time.end && time.start < self.time.end
    }
}

#[derive(Clone)]
pub struct Record {
    begin: Instant,
    /// The start by the clock of the nodes' logs.
    pub wall_begin: SystemTime,
    /// The latencies of each slot's clients since the last sample.
    pub latencies: [Latencies; SLOTS],
    pub samples: [Vec<Sample>; SLOTS],
    /// The completed rounds.
    pub rounds: Vec<Range<Duration>>,
    pub events: Vec<Event>,
    pub stalls: Vec<Stall>,
    /// The number of successful steps, by load.
    pub steps: BTreeMap<&'static str, u64>,
    /// The number of failed steps, by reason.
    pub failures: BTreeMap<String, u64>,
    pub violations: Vec<String>,
}

impl Default for Record {
    fn default() -> Record {
        Record {
            begin: Instant::now(),
            wall_begin: SystemTime::now(),
            latencies: std::array::from_fn(|_| Latencies::new()),
            samples: Default::default(),
            rounds: Vec::new(),
            events: Vec::new(),
            stalls: Vec::new(),
            steps: BTreeMap::new(),
            failures: BTreeMap::new(),
            violations: Vec::new(),
        }
    }
}

/// The record that clients, monitor and operator write.
#[derive(Clone, Default)]
pub struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    pub fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().expect("no holder panics")
    }

    pub fn now(&self) -> Duration {
        self.lock().begin.elapsed()
    }
}
