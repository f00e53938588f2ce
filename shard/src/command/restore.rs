//! The writes by which a backup comes into a running cluster.
//!
//! Each is for the part of a range that one shard holds. From [`RestoreStep::Begin`] to
//! [`RestoreStep::Open`] the shard serves no other request there, so that no client takes a part of the
//! backup for all of it. Every step may be repeated: it has its effect once.
//!
//! What is absent: the order of the steps over all shards (the router's `restore`), and their effects
//! (`machine::restoring`).

use crate::codec;
use bytes::Bytes;
use flotilla_storage::store::Row;
use flotilla_storage::{KeyRange, pages};

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Closes the range for all others. Takes over from another restore of the same range that did not
    /// get to its end, and deletes what that one had restored.
    Begin {
        /// The number of the backup.
        backup: u64,
        /// The keys in all shards.
        range: KeyRange,
    },
    /// Adds rows, in the [order](flotilla_storage::pages::order) of transfers. Those up to the last key of an earlier step are there already.
    Rows(Vec<(Bytes, Row)>),
    /// All rows of all shards are there: from now on it can only be opened.
    Complete {
        /// For [`RestoreStep::Open`].
        refuse_until_ms: u64,
    },
    /// Opens the range, with what is in it.
    Open {
        /// Sessions that started until then may have written before the backup: they are refused, unless
        /// the shard knows them. Milliseconds since the Unix epoch.
        refuse_until_ms: u64,
    },
    /// Deletes what was restored, and opens the range.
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
    /// True if it brings the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        let RestoreStep::Rows(rows) = self else { return false };
        rows.iter().any(|(key, row)| row.flags != 0 || pages::is_name(key))
    }
}

/// The restores that a shard has seen. Later ones have higher numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restores {
    /// The highest number so far: lower ones cannot begin any more.
    pub latest: u64,
    /// The number of the last one that was complete, if this is its first shard.
    pub opened: u64,
    /// The one that has begun and not ended.
    pub current: Option<Restoring>,
}

codec! { struct Restores { latest, opened, current } }

/// A restore that has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoring {
    /// Its number.
    pub restore: u64,
    /// The number of the backup.
    pub backup: u64,
    /// The keys that it closes, in all shards.
    pub range: KeyRange,
    /// Rows that were added, with those that had expired.
    pub rows: u64,
    /// The last key that was added.
    pub last: Option<Bytes>,
    /// All rows of all shards are there. Then sessions that started until this time are refused from the
    /// opening on: see [`RestoreStep::Open`]. Milliseconds since the Unix epoch.
    pub complete: Option<u64>,
}

codec! { struct Restoring { restore, backup, range, rows, last, complete } }
