//! The writes that restore a backup into a running cluster.
//!
//! Each write covers the part of a range that one shard holds. From [`RestoreStep::Begin`] to
//! [`RestoreStep::Open`] the shard serves no other request in that range, so that no client sees a
//! partial restore. Every step is idempotent.
//!
//! What is absent: the order of the steps over all shards (the router's `restore`), and their effects
//! (`machine::restoring`).

use crate::codec;
use bytes::Bytes;
use flotilla_storage::store::Row;
use flotilla_storage::{KeyRange, pages};

/// One step of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Closes the range to all other requests. Supersedes an unfinished restore of the same range,
    /// and deletes the rows that it had restored.
    Begin {
        /// The number of the backup.
        backup: u64,
        /// The whole range to restore, across all shards.
        range: KeyRange,
    },
    /// Adds rows, in the [order](flotilla_storage::pages::order) of transfers. Rows up to the last
    /// key of an earlier step are already present.
    Rows(Vec<(Bytes, Row)>),
    /// All shards have all their rows. From now on the restore can only be opened.
    Complete {
        /// The value to use for [`RestoreStep::Open`].
        refuse_until_ms: u64,
    },
    /// Reopens the range to clients, with the restored rows.
    Open {
        /// Sessions that started up to this time may have written before the backup, so they are
        /// refused unless the shard knows them. Milliseconds since the Unix epoch.
        refuse_until_ms: u64,
    },
    /// Deletes the rows restored so far, and opens the range.
    Cancel,
}

codec! {
    enum RestoreStep, unknown "unknown step of a restore" {
        [1] => Begin { backup, range },
        [2] => Rows(rows),
        [3] => Complete { refuse_until_ms },
        [4] => Open { refuse_until_ms },
        [5] => Cancel,
    }
}

impl RestoreStep {
    /// True if the step carries a head with litter or stale items.
    pub(super) fn has_chores(&self) -> bool {
        let RestoreStep::Rows(rows) = self else { return false };
        rows.iter().any(|(_, row)| crate::collection::has_chores(row))
    }

    /// True if the step carries the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        let RestoreStep::Rows(rows) = self else { return false };
        rows.iter().any(|(key, row)| row.flags != 0 || pages::is_name(key))
    }
}

/// The restores that a shard has seen. Later ones have higher numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restores {
    /// The highest restore number seen. Restores with lower numbers can no longer begin.
    pub latest: u64,
    /// The number of the last completed restore, if this shard is the first of its range.
    pub opened: u64,
    /// The restore in progress, if any.
    pub current: Option<Restoring>,
}

codec! { struct Restores { latest, opened, current } }

/// A restore that has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoring {
    /// The restore's number.
    pub restore: u64,
    /// The number of the backup.
    pub backup: u64,
    /// The range that the restore closes, across all shards.
    pub range: KeyRange,
    /// Number of rows added so far, including rows that had expired.
    pub rows: u64,
    /// The last key that was added.
    pub last: Option<Bytes>,
    /// Set once all shards have all their rows. Sessions that started up to this time are refused
    /// after the range is opened: see [`RestoreStep::Open`]. Milliseconds since the Unix epoch.
    pub complete: Option<u64>,
}

codec! { struct Restoring { restore, backup, range, rows, last, complete } }
