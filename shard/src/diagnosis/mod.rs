//! Diagnostic data that a node keeps for operators: events, slow requests, hot keys.
//!
//! | file | subject |
//! | --- | --- |
//! | `events` | recent events and their reasons |
//! | `steps` | the steps of a request, and the time that writes spend in each |
//! | `slow` | the latest slow requests |
//! | `spikes` | the slowest request of each second, for Redis' `LATENCY` |
//! | `hot_keys` | a sample of the requested keys, taken on demand |
//!
//! Invariants:
//!
//! * All of it is in memory, bounded, and lost at a restart. Nothing that the node does depends on it.
//! * A request that is neither slow nor sampled takes no lock here.
//!
//! What is absent: data of other nodes, rates, and human-readable output. The admin server provides
//! these.

mod events;
mod hot_keys;
mod slow;
mod spikes;
mod steps;

pub use events::{EventKind, Events, NodeEvent};
pub use hot_keys::{HotKey, KeySample};
pub use slow::{KEY_BYTES_MAX, SLOW_AFTER, SlowLog, SlowRequest, SlowWrite};
pub use spikes::{Spike, SpikeHistory, Spikes};
pub use steps::{Step, StepSums, StepTimes, Steps, WriteName, WriteTiming};

#[doc(hidden)]
pub use crate::compat::in_diagnosis::*;

use crate::descriptor::NodeId;
use flotilla_storage::GroupId;
use flotilla_storage::journal::JournalHealth;
use parking_lot::Mutex;
use prometheus::Registry;
use std::collections::VecDeque;
use std::time::Duration;

/// The diagnostic data of one node.
#[derive(Debug, Default)]
pub struct Diagnosis {
    /// The node's recent events.
    pub events: Events,
    /// Requests that were slow.
    pub slow: SlowLog,
    /// The slowest requests of each second.
    pub spikes: Spikes,
    /// The time that writes spend in each step.
    pub times: StepTimes,
    /// A sample of the keys that are requested from this node's replicas.
    pub keys: KeySample,
    /// The snapshots that this node is sending.
    pub snapshots: Mutex<Vec<SnapshotProgress>>,
    /// The disk of the data directory; `None` if the system does not report its space.
    pub disk: Mutex<Option<DiskSpace>>,
}

/// A snapshot on its way to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// The shard.
    pub group: GroupId,
    /// The receiver.
    pub to: NodeId,
    /// Bytes of rows that were sent.
    pub sent_bytes: u64,
    /// Estimated total size of the snapshot; at least `sent_bytes`.
    pub bytes: u64,
}

/// A disk's size and free space, and the time until it is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Free space for this process.
    pub free_bytes: u64,
    /// Used and free space.
    pub size_bytes: u64,
    /// The time until new data is refused, at the recent pace; `None`: the disk is not filling.
    pub full_in: Option<Duration>,
}

impl Diagnosis {
    /// Registers the diagnostic metrics with `registry`.
    ///
    /// # Errors
    ///
    /// If a name is taken: each node needs a registry of its own.
    pub fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        self.events.register(registry)?;
        self.slow.register(registry)?;
        self.times.register(registry)
    }

    /// Records the timing of a write that a leader on this node has applied.
    pub(crate) fn write_applied(&self, write: &WriteTiming, journal: &JournalHealth) {
        let took = write.applied.saturating_duration_since(write.sent);
        let is_sampled = self.times.samples(write.name);
        // Record from half the threshold: a slow request may spend the rest of its time before it
        // reaches the leader.
        let (is_slow, is_spike) = (self.slow.is_slow(took * 2), self.spikes.is_spike(took));
        if !(is_sampled || is_slow || is_spike) {
            return;
        }
        let steps = write.steps(journal.round_with(write.proposed));
        if is_sampled {
            self.times.observe(&steps, &Step::AT_LEADER);
        }
        if is_slow {
            self.slow.record_write(SlowWrite { name: write.name, steps });
        }
        if is_spike {
            Step::AT_LEADER.iter().for_each(|step| self.spikes.note(step.name(), steps[*step]));
        }
    }
}

/// The last `MAX` items that were added, by any thread.
#[derive(Debug)]
pub struct RingBuffer<T, const MAX: usize>(Mutex<VecDeque<T>>);

impl<T, const MAX: usize> Default for RingBuffer<T, MAX> {
    fn default() -> Self {
        RingBuffer(Mutex::default())
    }
}

impl<T: Clone, const MAX: usize> RingBuffer<T, MAX> {
    /// Adds an item.
    pub fn push(&self, item: T) {
        let mut items = self.0.lock();
        if items.len() == MAX {
            items.pop_front();
        }
        items.push_back(item);
    }

    /// All items, the oldest first.
    pub fn all(&self) -> Vec<T> {
        self.0.lock().iter().cloned().collect()
    }

    /// Forgets all items.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
