//! Requests to the checkpoint thread.

use crate::GroupId;
use crate::range::KeyRange;
use crate::store::gift::AdoptionTask;
use crate::store::shard::Frozen;
use crate::store::transfer::import::ImportStep;

/// A request to the checkpoint thread.
pub(crate) enum WorkerMessage {
    Submit {
        lane: usize,
        frozen: Vec<Frozen>,
    },
    Import {
        id: u64,
        group: GroupId,
        range: KeyRange,
        step: ImportStep,
    },
    Adopt(AdoptionTask),
    Remove {
        lane: usize,
        group: GroupId,
        /// The removal cancels the group's imports whose ids are lower than this.
        next_import: u64,
    },
    /// Removes the gift for `taker`, unless that shard may still adopt it.
    ReleaseGift {
        lane: usize,
        taker: GroupId,
    },
    /// A read failed, and the reader asks for the file to be reopened. The number identifies the
    /// opening of the file in which the read failed.
    Reopen(u64),
    Shutdown,
}

impl WorkerMessage {
    /// True for a gift or an adoption: see [`Awaited`](crate::store::awaited::Awaited).
    pub(super) fn is_awaited(&self) -> bool {
        match self {
            WorkerMessage::Submit { frozen, .. } => frozen.iter().any(|one| one.gift.is_some()),
            other => matches!(other, WorkerMessage::Adopt(_)),
        }
    }
}
