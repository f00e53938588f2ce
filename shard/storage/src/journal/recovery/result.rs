//! The result of recovering a journal.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::GroupId;

/// Result of opening a journal.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// Existing groups.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// Bytes of the torn tail that was truncated: written, but never reported durable.
    pub torn_bytes: u64,
    /// Damage to synced data, in log order.
    pub corrupt: Vec<Corruption>,
}

/// A group, rebuilt from its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// Metadata from the group's `Birth` record. Empty if that record is lost; the group is then
    /// suspect.
    pub birth: Bytes,
    /// Latest hard state; `None` if none was written, or if it is lost and the group is suspect.
    pub state: Option<Bytes>,
    /// Index and term up to which the log was compacted; (0, 0) = not at all.
    pub base: (u64, u64),
    /// Index of the last entry; the base index if the log is empty.
    pub last_index: u64,
    /// (index, term) of the first entry of each run of equal terms above the base.
    pub term_starts: Vec<(u64, u64)>,
    /// Bytes of the entries above the base.
    pub log_bytes: u64,
    /// The group may have lost data, in this recovery or earlier: it must not vote or acknowledge
    /// entries.
    pub suspect: bool,
}

/// A damaged part of the log that was durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// Number of the segment; `None` if the batch is missing altogether.
    pub segment: Option<u64>,
    /// Sequence number of the first damaged batch.
    pub batch: u64,
    /// Group of the record, if a directory of the batch is intact.
    pub group: Option<GroupId>,
    /// True if the lost data was live, or may have been. False if there was a second copy or it was
    /// superseded.
    pub harmful: bool,
}
