//! What is in a backup.

use flotilla_shard::KeyRange;
use std::time::SystemTime;

/// What is in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// Identifies the backup.
    pub id: u64,
    /// The id of the backup whose changes this one has; `None` if it is full.
    pub base: Option<u64>,
    /// Identifies the cluster; a restored one has another id.
    pub cluster_id: u64,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The moment of the backup, by the clock of the node that made it.
    pub created: SystemTime,
    /// The number of shards.
    pub shards: usize,
    /// The number of keys, with those that had expired and were not removed yet. 0 if the backup was not read
    /// to its end.
    pub keys: u64,
    /// Bytes of keys and values, with a few more for each row. 0 if the backup was not read to its end.
    pub bytes: u64,
    /// Keys that it lacks, because their shards had no replica left when it was made.
    pub missing: Vec<KeyRange>,
}
