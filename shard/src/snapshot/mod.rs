//! Snapshots: sending the rows of a shard to a follower that the log cannot bring up to date.
//!
//! One service per node, with a thread of its own, sends and receives for all groups. It sends one
//! pinned read of the store at its last checkpoint. Received rows go into new tables that are not
//! referenced until the snapshot is verified and the replica has agreed to replace its rows.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `handle`, `event` | requests of replicas, and events for them |
//! | `service` | the thread, which reads, writes and sends |
//! | `exchange` | the protocol of both ends: IO-free |
//!
//! Invariants:
//!
//! * A transfer is one pinned read: its id determines (group, position) and the sender's process
//!   run. It may continue after a lost connection, but never after the end of either process.
//! * No rows are sent before the receiver, its replica and its disk have accepted.
//! * The number of chunks in flight is bounded by the transfer's window.
//! * A transfer that ends without being installed leaves no rows behind.
//!
//! What is absent: deciding that a follower needs a snapshot, the consequences of an installed one
//! for the log (`replica::compaction`), and the transport (the [`Outbox`](crate::outbox::Outbox)).

mod event;
mod exchange;
mod handle;
mod metrics;
mod service;

pub use event::{SnapshotEvent, SnapshotSink};
pub use exchange::message::{
    AbortReason, DeclineReason, Offer, SnapshotMessage, Summary, TransferId,
};
pub use handle::SnapshotHandle;
pub use metrics::SnapshotMetrics;
pub use service::{Clock, SnapshotWork, Snapshots};

use std::sync::Arc;
use std::time::Duration;

/// Returns the number of bytes on the disk that snapshots may use. Called on the service's thread.
pub type FreeDisk = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Limits of one node's snapshot service.
#[derive(Clone)]
pub struct SnapshotOptions {
    /// The number of this process run on the node's data directory. Transfers of earlier runs are
    /// invalid.
    pub boot: u64,
    /// The most snapshots that this node sends at a time.
    pub outgoing_max: usize,
    /// The most snapshots that this node receives at a time.
    pub incoming_max: usize,
    /// Rows are divided into chunks of about this size; a single row may be larger.
    pub chunk_bytes: usize,
    /// The most chunks in flight, per transfer.
    pub window_chunks: usize,
    /// The most bytes that all transfers of this node together may send in a second.
    pub bytes_per_second: u64,
    /// A transfer ends when its other end has not replied for this long, or four times as long if a
    /// large message may be in flight.
    pub resume_timeout: Duration,
    /// A transfer also ends when it made no progress for this long, even if the other end replies:
    /// exports and received rows must not be kept forever.
    pub standstill_max: Duration,
    /// The delay before a retry that a busy receiver requests from the sender.
    pub retry_after: Duration,
    /// The free space for snapshots. Checked at each offer and each chunk.
    pub free_disk: FreeDisk,
}

impl SnapshotOptions {
    /// The default limits for run `boot` of a data directory.
    pub fn new(boot: u64) -> SnapshotOptions {
        SnapshotOptions {
            boot,
            outgoing_max: 2,
            incoming_max: 2,
            chunk_bytes: 256 << 10,
            window_chunks: 4,
            bytes_per_second: 64 << 20,
            resume_timeout: Duration::from_secs(30),
            standstill_max: Duration::from_secs(300),
            retry_after: Duration::from_secs(1),
            free_disk: Arc::new(|| u64::MAX),
        }
    }
}
