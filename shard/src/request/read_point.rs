//! The requests of a read point, which pins the rows of some shards at one moment without locks or log entries.
//!
//! A range in one shard needs only [`ReadPointStep::Open`]. Several shards take three rounds:
//!
//! 1. [`ReadPointStep::Prepare`] shows that each shard is available, and delays no write.
//! 2. [`ReadPointStep::Mark`] pins the applied rows. The leader then stops applying, but goes on proposing and committing.
//! 3. When all have answered, [`ReadPointStep::Confirm`] proves that the replica still leads and has applied nothing since.
//!
//! A write becomes visible when its leader applies it, so at the last answer to `Mark` all pins were the visible state.
//! Only transactions are visible earlier, once their anchor has applied the commit. The anchors of all locks are therefore
//! marked too, and return the rows that they owe.
//!
//! The steps travel as [`CutStep::ReadPoint`](super::CutStep::ReadPoint). The operation's `cut` is a random number that the router chooses for each
//! pin, and its `range` has the keys to pin or to read.
//!
//! What is absent: sending the steps (the router), and carrying them out (`replica::read_points`).

use super::{Answer, CutAnswer};
use crate::codec;
use crate::command::{Entry, TransactionId};
use crate::descriptor::NodeId;
use bytes::Bytes;
use flotilla_raft::Index;
use flotilla_storage::{GroupId, KeyRange};

/// One step of a read point in one shard. Any step may be answered with [`CutAnswer::Over`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPointStep {
    /// As `Prepare`. If the answer has no locks, the rows are pinned and need no confirmation.
    Open,
    /// A linearizable read of the [`ShardMoment`].
    Prepare,
    /// Pin the applied rows, and apply nothing until `Confirm`, `Release` or the deadline of this request.
    Mark {
        /// When the read point was requested, by its router's wall clock. Of two that conflict, the older one waits and the
        /// younger one starts again.
        born_ms: u64,
    },
    /// Resume applying, and confirm that the pinned rows were current until now.
    Confirm {
        /// The pin's [`ShardMoment::applied`].
        applied: Index,
        /// The locks in other shards whose anchors lie in this one.
        locks: Vec<ForeignLocks>,
    },
    /// As [`Operation::GetMany`](super::Operation::GetMany), from pinned rows.
    Get {
        /// The pin's [`ShardMoment::applied`].
        applied: Index,
        /// The keys.
        keys: Vec<Bytes>,
        /// Leave the values empty.
        keys_only: bool,
    },
    /// As [`Operation::Page`](super::Operation::Page), from pinned rows.
    Page {
        /// The pin's [`ShardMoment::applied`].
        applied: Index,
        /// The most rows to return.
        rows_max: u32,
        /// Stop after the row with which keys and values reach this many bytes.
        bytes_max: u64,
        /// From the end of the range backwards.
        reverse: bool,
        /// Leave the values empty.
        keys_only: bool,
    },
    /// Renew pins, each named by its applied index and its number.
    Keep(Vec<(Index, u64)>),
    /// Drop the pin and its mark.
    Release {
        /// The pin's [`ShardMoment::applied`]; `None` if the router has not received it.
        applied: Option<Index>,
    },
}

codec! {
    enum ReadPointStep, unknown "unknown step of a read point" {
        [1] => Open,
        [2] => Prepare,
        [3] => Mark { born_ms },
        [4] => Confirm { applied, locks },
        [5] => Get { applied, keys, keys_only },
        [6] => Page { applied, rows_max, bytes_max, reverse, keys_only },
        [7] => Keep(pins) size(size_of_val(&pins[..])),
        [8] => Release { applied },
    }
}

/// A shard's state at its leader when a step of a read point was served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMoment {
    /// The leader's node.
    pub node: NodeId,
    /// The shard.
    pub group: GroupId,
    /// All keys of the shard.
    pub range: KeyRange,
    /// The last applied entry. It is part of a pin's name, so that a step that arrives twice cannot change pinned rows.
    pub applied: Index,
    /// The locks on the requested keys whose transactions may have committed elsewhere.
    pub locks: Vec<ForeignLocks>,
}

codec! { struct ShardMoment { node, group, range, applied, locks } }

/// The locks of one transaction in a shard that does not have its anchor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignLocks {
    /// The transaction.
    pub id: TransactionId,
    /// The anchor key, not as an alias.
    pub anchor: Bytes,
    /// The locked keys, not as aliases.
    pub keys: Vec<Bytes>,
    /// The locked ranges.
    pub ranges: Vec<KeyRange>,
}

codec! { struct ForeignLocks { id, anchor, keys, ranges } }

impl ReadPointStep {
    /// True for the steps that concern an existing pin, whichever keys the shard has by now.
    pub(crate) fn is_past_pin(&self) -> bool {
        !matches!(self, Self::Open | Self::Prepare | Self::Mark { .. })
    }

    /// True if `answer` has the right type for this step.
    pub(super) fn is_answered_by(&self, answer: &Answer) -> bool {
        match (self, answer) {
            (Self::Get { keys, .. }, Answer::Values(values)) => keys.len() == values.len(),
            (_, Answer::Cut(CutAnswer::Moment(_))) => !self.is_past_pin(),
            (_, Answer::Cut(CutAnswer::Over))
            | (Self::Page { .. }, Answer::Page { .. })
            | (Self::Confirm { .. }, Answer::Cut(CutAnswer::Owed(_)))
            | (Self::Keep(_) | Self::Release { .. }, Answer::Cut(CutAnswer::Done)) => true,
            _ => false,
        }
    }
}

/// A key, and what a committed transaction is about to store under it. `None` deletes the key.
pub type OwedRow = (Bytes, Option<Entry>);
