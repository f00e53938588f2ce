//! The services of a node that its lanes use.

use crate::admission::Budget;
use crate::calls::RunCalls;
use crate::metrics::ShardMetrics;
use crate::outbox::Outbox;
use crate::snapshot::SnapshotHandle;
use flotilla_storage::journal::{JournalHandle, JournalReader};
use flotilla_storage::store::{CheckpointHandle, ReadPool};
use std::sync::Arc;

/// The services that a lane uses to perform effects.
#[derive(Clone)]
pub struct Wiring {
    /// Appends to the journal.
    pub journal: JournalHandle,
    /// Reads the log.
    pub reader: JournalReader,
    /// Merges frozen memtables.
    pub checkpoints: CheckpointHandle,
    /// Reads rows below the memtables.
    pub pool: Arc<ReadPool>,
    /// Runs programs of clients; `None`: this node runs none.
    pub calls: Option<Arc<dyn RunCalls>>,
    /// Sends messages to other nodes.
    pub outbox: Arc<dyn Outbox>,
    /// Sends and receives snapshots.
    pub snapshots: SnapshotHandle,
    /// The node's memory budget, which also counts what lanes hold.
    pub budget: Budget,
    /// The node's metrics for shards.
    pub metrics: ShardMetrics,
}
