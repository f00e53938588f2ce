//! The reads of a [handover](crate::command::HandoverStep). They are addressed to a group, not to keys: it may have none.

use crate::codec::{DecodeError, Reader, Writer};
use crate::command::{HandedPiece, Handover, HandoverRole};
use crate::members::ShardReport;
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// One read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverQuery {
    /// The shard's range, members and part in handovers.
    State,
    /// The key that divides the shard's bytes in halves. Reads all rows.
    Middle,
    /// The first rows of these keys, which the shard has given.
    Piece {
        /// Says which rows are the first.
        handover: Box<Handover>,
        /// The keys.
        range: KeyRange,
        /// Rows that follow the first one fit into this.
        bytes_max: u32,
    },
    /// Pages of a collection that the shard has given; answered like [`HandoverQuery::Piece`], without rows at their end.
    /// From format 19 on.
    Pages {
        /// The handover.
        handover: Box<Handover>,
        /// The name of the first page that is wanted.
        first: Bytes,
        /// Pages that follow the first one fit into this.
        bytes_max: u32,
    },
}

/// The answer to a [`HandoverQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverAnswer {
    /// To [`HandoverQuery::State`].
    State(Box<HandoverState>),
    /// To [`HandoverQuery::Middle`]; `None` for fewer than two rows.
    Middle(Option<Bytes>),
    /// To [`HandoverQuery::Piece`]; `None` if the shard does not keep these rows for a taker.
    Piece(Option<Box<HandedPiece>>),
}

/// A shard, according to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverState {
    /// Its range and members.
    pub report: ShardReport,
    /// Its part in handovers.
    pub role: HandoverRole,
    /// About how many keys it has.
    pub keys_estimate: u64,
    /// Its counter of versions.
    pub rows_version: u64,
    /// The leader has room for more rows, on its disk and in memory.
    pub has_room: bool,
    /// The leader keeps rows for a backup.
    pub is_pinned: bool,
    /// A backup is being restored there.
    pub is_restoring: bool,
}

impl HandoverQuery {
    pub(super) fn is_answered_by(&self, answer: &HandoverAnswer) -> bool {
        matches!(
            (self, answer),
            (HandoverQuery::State, HandoverAnswer::State(_))
                | (HandoverQuery::Middle, HandoverAnswer::Middle(_))
                | (
                    HandoverQuery::Piece { .. } | HandoverQuery::Pages { .. },
                    HandoverAnswer::Piece(_)
                )
        )
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            HandoverQuery::State => out.u8(1),
            HandoverQuery::Middle => out.u8(2),
            HandoverQuery::Piece { handover, range, bytes_max } => {
                out.u8(3);
                handover.encode(out);
                out.range(range);
                out.u32(*bytes_max);
            }
            HandoverQuery::Pages { handover, first, bytes_max } => {
                out.u8(4);
                handover.encode(out);
                out.bytes(first);
                out.u32(*bytes_max);
            }
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<HandoverQuery, DecodeError> {
        Ok(match input.u8()? {
            1 => HandoverQuery::State,
            2 => HandoverQuery::Middle,
            3 => HandoverQuery::Piece {
                handover: Box::new(Handover::decode(input)?),
                range: input.range()?,
                bytes_max: input.u32()?,
            },
            4 => HandoverQuery::Pages {
                handover: Box::new(Handover::decode(input)?),
                first: input.bytes()?,
                bytes_max: input.u32()?,
            },
            _ => return Err(DecodeError("unknown read of a handover")),
        })
    }
}

impl HandoverAnswer {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            HandoverAnswer::State(state) => {
                out.u8(1);
                state.report.encode(out);
                state.role.encode(out);
                out.u64(state.keys_estimate);
                out.u64(state.rows_version);
                for flag in [state.has_room, state.is_pinned, state.is_restoring] {
                    out.bool(flag);
                }
            }
            HandoverAnswer::Middle(key) => {
                out.u8(2);
                out.keys(key.as_slice());
            }
            HandoverAnswer::Piece(piece) => {
                out.u8(3);
                out.list(piece.as_slice(), |piece, out| piece.encode(out));
            }
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<HandoverAnswer, DecodeError> {
        Ok(match input.u8()? {
            1 => HandoverAnswer::State(Box::new(HandoverState {
                report: ShardReport::decode(input)?,
                role: HandoverRole::decode(input)?,
                keys_estimate: input.u64()?,
                rows_version: input.u64()?,
                has_room: input.bool()?,
                is_pinned: input.bool()?,
                is_restoring: input.bool()?,
            })),
            2 => HandoverAnswer::Middle(input.keys()?.pop()),
            3 => HandoverAnswer::Piece(input.list(5 * 8, HandedPiece::decode)?.pop().map(Box::new)),
            _ => return Err(DecodeError("unknown answer to a read of a handover")),
        })
    }
}
