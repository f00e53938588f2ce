//! Batches that are planned or complete, and not written yet.

use super::format::stage::Stage;

/// Positions of the next batches, planned before they are written.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    /// Bytes left in the segment of the staged batch.
    pub room: u64,
    /// The staged batch begins a new segment.
    pub rolls: bool,
    /// The staged batch continues a round.
    pub goes_on: bool,
}

/// A batch that is complete except for its header, and waits to be written.
pub(super) struct Sealed {
    pub stage: Stage,
    pub first_record: u64,
    pub continues: bool,
    pub rolls: bool,
    pub starts_round: bool,
}
