//! The inputs for starting a replica: its options, and its state on disk.

use crate::command::MembersChange;
use crate::format::{FORMAT_NEWEST, Format};
use crate::machine::ShardMeta;
use crate::process::long_wait::LongWait;
use flotilla_raft::{self as raft, Position};
use flotilla_storage::store::Shard;
use std::time::Duration;

/// Bytes that a log entry may have beyond its value: the key, the command's header, and room for
/// batches of small writes.
pub const ENTRY_OVERHEAD_BYTES: u64 = 1 << 20;

/// The longest entry of a log, unless the longest value needs more: an atomic batch or a transaction of 32 MiB.
/// Writing and applying it takes a fraction of an election timeout.
pub const ENTRY_BYTES_MAX: u64 = 33 << 20;

/// Options of a replica, apart from Raft's own.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaOptions {
    /// The longest value, in bytes.
    pub value_bytes_max: u64,
    /// The longest entry of a log of the newest format.
    pub entry_bytes_max: u64,
    /// The longest entry with a single value in a log of an earlier format. Nodes of earlier
    /// releases halt on an entry that is longer than their journal's files, which have the same
    /// size as here if the settings are the same.
    pub old_entry_bytes_max: u64,
    /// The log is compacted when this many entries have become unneeded: each compaction costs a
    /// journal record.
    pub compact_entries_min: u64,
    /// How long a caller should wait when a replica is too busy to propose.
    pub retry_after: Duration,
    /// The weight of one byte of log to replay after a restart, in bytes of memtable, when deciding
    /// on a checkpoint. A merge writes each changed row once, however often it changed, so rows
    /// that are constantly overwritten are cheaper to merge rarely.
    pub replay_weight: f64,
    /// The pause after a search for dead pages that has found none.
    pub sweep_interval: Duration,
    /// The highest format that this release reads. Lower only to simulate an older release.
    pub format_newest: Format,
}

impl Default for ReplicaOptions {
    fn default() -> Self {
        ReplicaOptions {
            value_bytes_max: 8 << 20,
            entry_bytes_max: ENTRY_BYTES_MAX,
            old_entry_bytes_max: (8 << 20) + ENTRY_OVERHEAD_BYTES,
            compact_entries_min: 1024,
            retry_after: Duration::from_millis(10),
            replay_weight: 0.25,
            sweep_interval: LongWait::from_secs(10).get(),
            format_newest: FORMAT_NEWEST,
        }
    }
}

/// Everything that a replica starts from.
pub struct ReplicaStart {
    /// The shard's record of the last checkpoint, or of the bootstrap.
    pub meta: ShardMeta,
    /// The rows of the last checkpoint.
    pub shard: Shard,
    /// Index and term up to which the rows are applied.
    pub applied: Position,
    /// Raft's own options.
    pub raft: raft::Options,
    /// The contents of the journal, and whether the rows are usable.
    pub restored: raft::Recovered,
    /// Changes of the members in the log after `applied`.
    pub later_members: Vec<MembersChange>,
    /// Bytes of the entries above the log's base; 0 if unknown.
    pub log_bytes: u64,
    /// All other options.
    pub options: ReplicaOptions,
}
