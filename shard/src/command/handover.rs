//! The writes by which one shard hands keys over to its neighbour: the one way in which shards split and merge.
//!
//! ```text
//! taker:  Expect ─────────────> Take ─────────────> Take ───────────> Finish
//! giver:          Give ──> read      Give ──> read       ... Finish
//! ```
//!
//! The giver stops serving a piece at its border, whose rows then stay as they are. The taker logs them, and serves
//! them from that entry on. What the taker has is never taken back: from the first [`HandoverStep::Give`] on, any leader of
//! the taker goes on to the end, or without room moves the end to its present border. Every step may be repeated, and
//! arrive late.
//!
//! What is absent: the effects of the steps (`machine::handovers`), and who sends them (the router's `handover`).

use crate::codec;
use crate::codec::Codec;
use crate::descriptor::Descriptor;
use bytes::Bytes;
use flotilla_storage::store::Row;
use flotilla_storage::{GroupId, KeyRange, pages};

/// Keys that are to move from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The shard that has them, as it was when this was decided. At any other version it does not begin.
    pub giver: Descriptor,
    /// The shard that gets them: a neighbour, or one without keys.
    pub taker: GroupId,
    /// The keys, at one end of the giver's range.
    pub range: KeyRange,
    /// The greatest keys go first: the taker lies above the giver.
    pub is_downward: bool,
}

codec! { struct Handover { giver, taker, range, is_downward } size(0) }

/// Rows on their way to the taker, with all that the giver knows about them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedPiece {
    /// Its keys, whether they have rows or not. None for [pages that go ahead](HandedPiece::lacks_pages) of their head.
    pub range: KeyRange,
    /// The rows, each head before its pages.
    pub rows: Vec<(Bytes, Row)>,
    /// The giver's session table: writes of these keys may be repeated at the taker. From format 17 on the history of these
    /// keys follows, if they are watched.
    pub sessions: Bytes,
    /// The giver's counter of versions. Deleted rows may have had higher ones than those that are left.
    pub rows_version: u64,
    /// The version of the giver's range.
    pub range_version: u64,
    /// The highest number of a restore that the giver has seen.
    pub latest_restore: u64,
    /// The giver's clock, by which the rows expire, when they were read.
    pub clock_ms: u64,
    /// Its offset from the wall clocks then.
    pub ahead_ms: i64,
}

codec! {
    struct HandedPiece {
        range, rows, sessions, rows_version, range_version, latest_restore, clock_ms, ahead_ms,
    }
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverStep {
    /// For the taker: it takes part in no other handover until this one is finished.
    Expect(Handover),
    /// For the giver: it serves these keys no more. They are all that it has given so far, and the next piece.
    Give(Handover, KeyRange),
    /// For the taker: stores the next piece, and serves it.
    Take(Handover, HandedPiece),
    /// For the giver: unless the handover has begun, it never will. Answered like [`HandoverStep::Give`].
    ///
    /// From format 20 on also for the taker: it takes no more keys, and its handover has only those that it has taken.
    Withdraw(Handover),
    /// For the giver when all was taken: it deletes the rows. Then for the taker, also if the giver has refused.
    ///
    /// With the handover of a taker that has withdrawn, the giver serves all other keys again.
    Finish(Handover),
    /// For a shard without keys, and without a handover: it ends.
    Retire,
    /// After a [lost majority](crate::survivors), when steps that others have relied on are missing in a log.
    Assign {
        /// The version of the shard's range that this was decided for.
        version: u64,
        /// Its new version.
        next_version: u64,
        /// Its keys from now on. Other rows are deleted, and from format 20 on their locks.
        range: KeyRange,
        /// New rows get higher versions.
        rows_version: u64,
    },
}

codec! {
    enum HandoverStep, unknown "unknown step of a handover" {
        [1] => Expect(handover),
        [2] => Give(handover, keys) size(0),
        [3] => Take(handover, piece),
        [4] => Withdraw(handover),
        [5] => Finish(handover),
        [6] => Retire,
        [7] => Assign { version, next_version, range, rows_version } size(0),
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverOutcome {
    /// It has its effect, by now or before.
    Done,
    /// Locks, a backup or a restore are in the way for now.
    Later,
    /// It does not fit the shard's state, and never will.
    Refused,
}

codec! {
    enum HandoverOutcome, unknown "unknown outcome of a handover's step" {
        [0] => Done,
        [1] => Later,
        [2] => Refused,
    }
}

/// A shard's part in handovers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HandoverRole {
    /// None.
    #[default]
    Idle,
    /// It gives keys, and keeps their rows until the end.
    Giving(Box<Handover>),
    /// It takes keys.
    Taking(Box<Handover>),
    /// It has no keys, and never gets any.
    Ended,
}

codec! {
    enum HandoverRole, unknown "unknown part in a handover" {
        [0] => Idle,
        [1] => Giving(handover),
        [2] => Taking(handover),
        [3] => Ended,
    }
}

impl Handover {
    /// True if the keys lie at the giver's end, on the side of a taker that has these `keys`.
    pub fn fits(&self, keys: &KeyRange) -> bool {
        let borders = match self.is_downward {
            true => self.range.end.as_ref() == Some(&keys.start),
            false => keys.end.as_ref() == Some(&self.range.start),
        };
        self.begins(&self.giver.range, &self.range)
            && self.taker != self.giver.group
            && (keys.is_empty() || borders)
    }

    /// True if `part` has the keys of `range` that go first.
    pub fn begins(&self, range: &KeyRange, part: &KeyRange) -> bool {
        let is_first =
            if self.is_downward { part.end == range.end } else { part.start == range.start };
        is_first && !part.is_empty() && range.covers(part)
    }

    /// What is left to take for a taker that has these `keys`.
    pub fn rest(&self, keys: &KeyRange) -> KeyRange {
        self.range.without(keys).unwrap_or_else(KeyRange::empty)
    }

    /// True if the giver has no keys afterwards.
    pub fn is_merge(&self) -> bool {
        self.range == self.giver.range
    }
}

impl HandedPiece {
    /// The key and the number of a collection that is too large for a piece: the taker must get its pages first. Its head
    /// is the only row then.
    pub fn lacks_pages(&self) -> Option<(&Bytes, u128)> {
        let [(key, head)] = &self.rows[..] else { return None };
        Some((key, pages::number_in(head)?))
    }

    /// Bytes of its keys, values and sessions.
    pub fn payload_bytes(&self) -> usize {
        self.payload_len()
    }
}

impl HandoverStep {
    /// True if it brings the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        let HandoverStep::Take(_, piece) = self else { return false };
        piece.rows.iter().any(|(key, row)| row.flags != 0 || pages::is_name(key))
    }
}

impl HandoverRole {
    /// True if the shard gives keys in `handover`.
    pub fn gives(&self, handover: &Handover) -> bool {
        matches!(self, HandoverRole::Giving(own) if **own == *handover)
    }

    /// If the shard gives keys: as it was before. It has the rows of that range until the end.
    pub fn before_giving(&self) -> Option<&Descriptor> {
        if let HandoverRole::Giving(handover) = self { Some(&handover.giver) } else { None }
    }

    /// True if the shard takes keys in `handover`.
    pub fn takes(&self, handover: &Handover) -> bool {
        matches!(self, HandoverRole::Taking(own) if **own == *handover)
    }

    /// True if the shard gives keys in a handover of which the taker has left only `part`.
    pub fn gives_more_than(&self, part: &Handover) -> bool {
        let HandoverRole::Giving(own) = self else { return false };
        let is_part = part.range.is_empty() || own.begins(&own.range, &part.range);
        is_part
            && part.range != own.range
            && *part == Handover { range: part.range.clone(), ..Handover::clone(own) }
    }
}
