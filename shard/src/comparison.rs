//! Comparing replicas: at one entry of the log, each replica sums the same slice of its rows.
//!
//! The router drives a comparison (`cluster::verify`) with [`ComparisonOrder`]s, and judges the sums.
//!
//! Invariant: healthy replicas compute equal sums for an entry. A sum therefore covers only what the log determines: the
//! rows of the shard's range that have not expired at the entry's timestamp, and the pages of their collections.
//!
//! What is absent: a replica's state during a comparison (`replica::comparison`).

use crate::codec;
use crate::command::Slice;
use crate::descriptor::NodeId;
use crate::forced_recovery::PinnedCopy;
use crate::members::ShardReport;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, ReplicaId};
use flotilla_storage::store::{PinnedRows, Shard, StoreError};
use flotilla_storage::{GroupId, KeyRange};

pub use flotilla_storage::store::RowsSum;

/// The largest slice that a replica sums, whatever the entry asks for.
pub const SLICE_BYTES_MAX: u32 = 4 << 20;

/// Receives the answer to an order. Dropped if the node has no working replica of the group.
pub type Tell<T> = Box<dyn FnOnce(T) + Send>;

/// A step of a comparison, for one replica.
pub enum ComparisonOrder {
    /// Propose the entry for this slice.
    Propose(Slice, Tell<Proposal>),
    /// Report the sum for an entry.
    Report(SumId, Tell<SumState>),
    /// A majority contradicts this sum: pin all rows, so that they can be set aside. The answer has their generation.
    /// It is `None` if the rows or the members have changed since the sum.
    Pin {
        /// The contradicted sum.
        sum: SumId,
        /// The version of the members whose majority has contradicted it.
        conf_version: u64,
        /// Receives the rows.
        tell: Tell<Option<(u64, PinnedCopy)>>,
    },
    /// The rows are set aside: replace them by a snapshot. The answer is false if the rows or the members have changed.
    Rebuild {
        /// The generation of the rows that were pinned.
        generation: u64,
        /// As in [`ComparisonOrder::Pin`].
        conf_version: u64,
        /// Receives whether the replica now waits for a snapshot.
        tell: Tell<bool>,
    },
}

/// Names the sum of one replica for one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SumId {
    /// The replica.
    pub replica: ReplicaId,
    /// The [`Slice::id`] of the entry.
    pub id: u64,
    /// The index at which the entry was proposed.
    pub index: Index,
}

codec! { struct SumId { replica, id, index } }

/// The answer to [`ComparisonOrder::Propose`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// The replica cannot propose now.
    Refused {
        /// The node of the leader, if known.
        leader: Option<NodeId>,
    },
    /// The replica leads.
    Accepted {
        /// The index of the entry; `None` if there is nothing to compare, for lack of keys or of other voters.
        index: Option<Index>,
        /// The shard's range and members.
        shard: ShardReport,
        /// Estimated number of rows, pages included.
        rows_estimate: u64,
    },
}

codec! {
    enum Proposal, unknown "unknown answer to the proposal of a comparison" {
        [1] => Refused { leader },
        [2] => Accepted { index, shard, rows_estimate },
    }
}

/// The answer to [`ComparisonOrder::Report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SumState {
    /// The replica has not applied the entry yet, or is still reading.
    Pending,
    /// The replica has passed the index without a sum, and will never have one.
    Missed,
    /// The sum.
    Summed(RowsSum),
    /// The replica waits for a snapshot.
    Rebuilding,
}

codec! { struct RowsSum { digest, rows, bytes, last, is_end } }

codec! {
    enum SumState, unknown "unknown state of a sum" {
        [1] => Pending,
        [2] => Missed,
        [3] => Summed(sum),
        [4] => Rebuilding,
    }
}

/// The job that sums a slice.
pub struct SliceScan {
    /// The group.
    pub group: GroupId,
    /// The replica whose rows are summed.
    pub replica: ReplicaId,
    /// The slice.
    pub slice: Slice,
    /// The generation of the rows.
    pub generation: u64,
    rows: PinnedRows,
}

impl SliceScan {
    /// Pins the rows of `range` as they are now, for an entry with the timestamp `stamp_ms`.
    pub fn new(
        replica: ReplicaId,
        shard: &Shard,
        range: KeyRange,
        stamp_ms: u64,
        slice: Slice,
    ) -> SliceScan {
        let now_ms = if planted(Mutation::SumExpiredRows) { 0 } else { stamp_ms };
        let rows = shard.view().at(now_ms).pin_rows().within(range);
        SliceScan { group: shard.group(), replica, slice, generation: shard.generation(), rows }
    }

    /// Sums the rows. May read from the disk.
    ///
    /// # Errors
    ///
    /// As [`PinnedRows::sum`].
    pub fn sum(&self) -> Result<RowsSum, StoreError> {
        let Slice { after, bytes_max, .. } = &self.slice;
        self.rows.sum(after.as_deref(), u64::from(SLICE_BYTES_MAX.min(*bytes_max)))
    }
}
