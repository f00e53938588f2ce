//! Requests to the checkpoint thread.

use crate::GroupId;
use crate::range::KeyRange;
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
    Remove {
        lane: usize,
        group: GroupId,
        /// The removal cancels the group's imports whose ids are lower than this.
        next_import: u64,
    },
    /// A read failed, and the reader asks for the file to be reopened. The number identifies the
    /// opening of the file in which the read failed.
    Reopen(u64),
    Shutdown,
}
