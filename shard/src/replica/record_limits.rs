//! A node's limits on the number of journal records in each log, which bound the memory of the journal's index.
//!
//! They apply beside the limits in bytes of [`Conditions`](super::effects::Conditions). One cannot stand for the other:
//! the log with the most records need not be the one with the most bytes.
//!
//! What is absent: deriving the limits (`lanes`), and obeying them (`compaction`).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The limits that all replicas of a node share. By default there are none.
#[derive(Debug)]
pub struct RecordLimits {
    share: AtomicU64,
    keep: AtomicU64,
}

impl Default for RecordLimits {
    fn default() -> RecordLimits {
        RecordLimits { share: AtomicU64::new(u64::MAX), keep: AtomicU64::new(u64::MAX) }
    }
}

impl RecordLimits {
    /// Sets both limits. A replica obeys them at its next compaction.
    pub fn set(&self, share: u64, keep: u64) {
        self.share.store(share, Relaxed);
        self.keep.store(keep, Relaxed);
    }

    /// Each replica's equal part of the node's budget.
    pub(crate) fn share(&self) -> u64 {
        self.share.load(Relaxed)
    }

    /// The most records that a replica may keep, even if a follower needs more; `u64::MAX` unless all replicas
    /// together keep too many.
    pub(crate) fn keep(&self) -> u64 {
        self.keep.load(Relaxed)
    }
}
