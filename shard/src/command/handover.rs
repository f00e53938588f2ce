//! The writes by which a shard hands keys over to its neighbour. All splits and merges use them.
//! The giver is the source shard, the taker the destination.
//!
//! ```text
//! taker:  Expect ─────────────> Take ─────────────> Take ───────────> Finish
//! giver:          Give ──> read      Give ──> read       ... Finish
//! ```
//!
//! The source stops serving a piece at its boundary, which freezes the piece's rows. The
//! destination logs the rows, and serves them from that entry on. Keys that the destination has
//! taken never move back: after the first [`HandoverStep::Give`], any leader of the destination
//! completes the handover, or, if it runs out of space, ends it at its current boundary. Every step
//! is idempotent and may arrive late.
//!
//! From format 20 on, the pages of a large collection are copied under a
//! [reservation](HandoverStep::Reserve) before its key is given.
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
    /// The source shard's descriptor when the handover was planned. At any other version the
    /// handover does not begin.
    pub giver: Descriptor,
    /// The destination shard: a neighbour, or a shard without keys.
    pub taker: GroupId,
    /// The keys to move, at one end of the source shard's range.
    pub range: KeyRange,
    /// The greatest keys move first, because the destination's range lies above the source's.
    pub is_downward: bool,
}

codec! { struct Handover { giver, taker, range, is_downward } size(0) }

/// One piece of a handover: rows for the destination shard, with the source shard's metadata for
/// them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedPiece {
    /// The piece's key range, including keys without rows. Empty for [pages that go
    /// ahead](HandedPiece::lacks_pages) of their head.
    pub range: KeyRange,
    /// The rows, each head before its pages.
    pub rows: Vec<(Bytes, Row)>,
    /// The source's session table, so that the destination can deduplicate retried writes. From
    /// format 17 on it is followed by the change history of these keys, if they are watched.
    pub sessions: Bytes,
    /// The source's version counter. Deleted rows may have had higher versions than the remaining
    /// rows.
    pub rows_version: u64,
    /// The version of the source's range.
    pub range_version: u64,
    /// The highest restore number that the source has seen.
    pub latest_restore: u64,
    /// The source's clock, by which the rows expire, when the rows were read.
    pub clock_ms: u64,
    /// The offset of the source shard's clock (`clock_ms`) from the nodes' wall clocks when the
    /// rows were read.
    pub ahead_ms: i64,
}

codec! {
    struct HandedPiece {
        range, rows, sessions, rows_version, range_version, latest_restore, clock_ms, ahead_ms,
    }
}

/// One piece of the pages that are copied under a [reservation](HandoverStep::Reserve).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedPages {
    /// The reserved collection id.
    pub number: u128,
    /// The number of pieces before this one.
    pub serial: u64,
    /// The pages to store, by page number. The owner page is never among them.
    pub pages: Vec<(u64, Row)>,
    /// The pages to remove.
    pub removed: Vec<u64>,
}

codec! { struct StagedPages { number, serial, pages, removed } }

/// One step of a handover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverStep {
    /// To the destination: reserves it for this handover. It joins no other until this one is
    /// finished.
    Expect(Handover),
    /// To the source: stop serving these keys. The range covers all keys given so far and the next
    /// piece.
    Give(Handover, KeyRange),
    /// To the destination: store the next piece and serve it.
    Take(Handover, HandedPiece),
    /// To the source: cancels the handover for good, unless it has begun. Answered like
    /// [`HandoverStep::Give`].
    ///
    /// From format 20 on also to the destination: take no more keys, and shrink the handover to the
    /// keys already taken.
    Withdraw(Handover),
    /// Ends the handover. Sent to the source once all pieces were taken, which then deletes the
    /// rows. Then sent to the destination, also if the source has refused.
    ///
    /// If the handover was shrunk by a destination that withdrew, the source serves the remaining
    /// keys again.
    Finish(Handover),
    /// Ends a shard that has no keys and is in no handover.
    Retire,
    /// Sets the shard's range by force. Used after a [lost majority](crate::forced_recovery), when a log
    /// lacks handover steps that other shards have relied on.
    Assign {
        /// The version of the shard's range for which this step was planned.
        version: u64,
        /// The range's new version.
        next_version: u64,
        /// The shard's new range. Rows outside it are deleted, and from format 20 on their locks
        /// too.
        range: KeyRange,
        /// New rows get versions above this.
        rows_version: u64,
    },
    /// Reserves a new collection id for pages that arrive before their head. The sweep spares them
    /// while the reservation lives. A retry makes another reservation. From format 20 on, like the
    /// following steps.
    Reserve {
        /// The key that the head will have.
        key: Bytes,
        /// True if the shard's handover brings the key; false if the shard serves it.
        is_incoming: bool,
    },
    /// Stores the next piece of a living reservation. Earlier pieces are confirmed without effect.
    Stage(StagedPages),
    /// Ends a reservation for good. Always answered with [`HandoverOutcome::Refused`].
    Unreserve {
        /// The reserved collection id.
        number: u128,
    },
    /// As [`HandoverStep::Take`], for a piece whose only row is a head with reserved pages.
    TakeReserved {
        /// The handover.
        handover: Handover,
        /// The piece.
        piece: HandedPiece,
        /// The reserved collection id, which the head gets.
        number: u128,
        /// The number of pieces that the reservation must have.
        pieces: u64,
    },
}

impl HandoverStep {
    /// True for the steps that concern a reservation.
    pub(crate) fn uses_reservation(&self) -> bool {
        use HandoverStep::{Reserve, Stage, TakeReserved, Unreserve};
        matches!(self, Reserve { .. } | Stage(_) | Unreserve { .. } | TakeReserved { .. })
    }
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
        [9] => Reserve { key, is_incoming },
        [10] => Stage(staged),
        [11] => Unreserve { number },
        [12] => TakeReserved { handover, piece, number, pieces },
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverOutcome {
    /// The step has taken effect, now or earlier.
    Done,
    /// Locks, a backup or a restore block the step; retry later.
    Later,
    /// The step does not fit the shard's state, and never will.
    Refused,
    /// The reservation with this collection id lives, and has the step's piece.
    Reserved(u128),
}

codec! {
    enum HandoverOutcome, unknown "unknown outcome of a handover's step" {
        [0] => Done,
        [1] => Later,
        [2] => Refused,
        [4] => Reserved(number),
    }
}

/// A shard's part in handovers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HandoverRole {
    /// The shard is in no handover.
    #[default]
    Idle,
    /// The shard is the source, and keeps the rows of given keys until the handover finishes.
    Giving(Box<Handover>),
    /// The shard is the destination.
    Taking(Box<Handover>),
    /// The shard is retired: it has no keys, and never gets any.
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
    /// True if the keys to move lie at the end of the source's range that borders a destination
    /// with these `keys`.
    pub fn fits(&self, keys: &KeyRange) -> bool {
        let borders = match self.is_downward {
            true => self.range.end.as_ref() == Some(&keys.start),
            false => keys.end.as_ref() == Some(&self.range.start),
        };
        self.begins(&self.giver.range, &self.range)
            && self.taker != self.giver.group
            && (keys.is_empty() || borders)
    }

    /// True if `part` is a non-empty beginning of `range`, in the direction in which keys move.
    pub fn begins(&self, range: &KeyRange, part: &KeyRange) -> bool {
        let is_first =
            if self.is_downward { part.end == range.end } else { part.start == range.start };
        is_first && !part.is_empty() && range.covers(part)
    }

    /// The keys that remain to be moved to a destination that holds `keys`.
    pub fn rest(&self, keys: &KeyRange) -> KeyRange {
        self.range.without(keys).unwrap_or_else(KeyRange::empty)
    }

    /// True if the source has no keys afterwards.
    pub fn is_merge(&self) -> bool {
        self.range == self.giver.range
    }
}

impl HandedPiece {
    /// The key and page id of a collection that is too large for one piece, so that the destination
    /// must fetch its pages first. Its head is then the piece's only row.
    pub fn lacks_pages(&self) -> Option<(&Bytes, u128)> {
        let [(key, head)] = &self.rows[..] else { return None };
        Some((key, pages::number_in(head)?))
    }

    /// Bytes of the piece's keys, values and sessions.
    pub fn payload_bytes(&self) -> usize {
        self.payload_len()
    }
}

impl HandoverRole {
    /// True if the shard is the source of `handover`.
    pub fn gives(&self, handover: &Handover) -> bool {
        matches!(self, HandoverRole::Giving(own) if **own == *handover)
    }

    /// If the shard is a handover's source: its descriptor from before the handover. It keeps the
    /// rows of that range until the handover finishes.
    pub fn before_giving(&self) -> Option<&Descriptor> {
        if let HandoverRole::Giving(handover) = self { Some(&handover.giver) } else { None }
    }

    /// True if the shard is the destination of `handover`.
    pub fn takes(&self, handover: &Handover) -> bool {
        matches!(self, HandoverRole::Taking(own) if **own == *handover)
    }

    /// True if the shard is the source of a handover that the destination has shrunk to `part`.
    pub fn gives_more_than(&self, part: &Handover) -> bool {
        let HandoverRole::Giving(own) = self else { return false };
        let is_part = part.range.is_empty() || own.begins(&own.range, &part.range);
        is_part
            && part.range != own.range
            && *part == Handover { range: part.range.clone(), ..Handover::clone(own) }
    }
}
