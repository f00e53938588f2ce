//! The requests of a backup, which keep the rows of all shards as of one moment.
//!
//! Writes to different shards have no common order, but a client that has its reply from one shard
//! may write to another: a backup with the second write and without the first would show a state
//! that never was. So all leaders hold new writes back at the same time, for some milliseconds:
//!
//! 1. [`CutStep::Pin`] to every shard: the leader proposes nothing more, waits until everything
//!    proposed before is applied, and keeps the rows.
//! 2. When all have answered, [`CutStep::Confirm`]: the leader confirms by its lease or a round
//!    that it still leads, and has held writes back throughout. Then they go on.
//!
//! If all confirm, then at the time of the last answer to the first step every shard was as kept,
//! and no other leader had committed anything. Else the attempt is void. Afterwards the rows are
//! read in chunks from the same replicas, whether or not they still lead, and kept while they are
//! asked for.
//!
//! A shard with locks may have half of a transaction, so it does not pin. [`CutStep::Drain`] comes first, and sees to it
//! that there are none.
//!
//! What is absent: who asks all shards (the router), and holding writes back (`replica::cuts`).

use crate::codec::{DecodeError, Reader, Writer};
use crate::descriptor::NodeId;
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::PinnedChunk;

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutStep {
    /// Refuse new locks, and answer when the present ones have ended. From format 15 on.
    Drain {
        /// The shards that have no majority. Transactions with their anchors there cannot end, and do not count.
        lost: Vec<KeyRange>,
    },
    /// Hold new writes back, and keep the rows once those under way have ended.
    Pin,
    /// Were writes held back here ever since, under one leadership? They go on afterwards.
    Confirm,
    /// The record of the shard, as checkpoints store it.
    Record,
    /// The rows behind a key, or from the first one: see
    /// [`PinnedRows::chunk`](flotilla_storage::store::PinnedRows::chunk).
    Chunk {
        /// The last key of the chunk before.
        after: Option<Bytes>,
        /// Rows with a lower version are only counted.
        since: u64,
        /// Rows that follow the first one fit into this.
        bytes_max: u32,
    },
    /// The rows will be needed later.
    Keep,
    /// The rows are no longer needed.
    Release,
}

/// The answer to a [`CutStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutAnswer {
    /// The rows are kept.
    Pinned(PinnedShard),
    /// To [`CutStep::Drain`], [`CutStep::Confirm`], [`CutStep::Keep`] and [`CutStep::Release`].
    Done,
    /// To [`CutStep::Record`].
    Record(Bytes),
    /// To [`CutStep::Chunk`].
    Chunk(PinnedChunk),
    /// Writes went on too early, or the rows are not kept any more: the cut is void.
    Over,
}

/// A shard whose rows are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedShard {
    /// The node that keeps them.
    pub node: NodeId,
    /// The shard's version counter.
    pub version: u64,
    /// About how many keys there are.
    pub keys_estimate: u64,
}

impl CutStep {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            CutStep::Pin => out.u8(1),
            CutStep::Confirm => out.u8(2),
            CutStep::Record => out.u8(3),
            CutStep::Chunk { after, since, bytes_max } => {
                out.u8(4);
                encode_key(after.as_ref(), out);
                out.u64(*since);
                out.u32(*bytes_max);
            }
            CutStep::Keep => out.u8(5),
            CutStep::Release => out.u8(6),
            CutStep::Drain { lost } => {
                out.u8(7);
                out.ranges(lost);
            }
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<CutStep, DecodeError> {
        Ok(match input.u8()? {
            1 => CutStep::Pin,
            2 => CutStep::Confirm,
            3 => CutStep::Record,
            4 => CutStep::Chunk {
                after: decode_key(input)?,
                since: input.u64()?,
                bytes_max: input.u32()?,
            },
            5 => CutStep::Keep,
            6 => CutStep::Release,
            7 => CutStep::Drain { lost: input.ranges()? },
            _ => return Err(DecodeError("unknown step of a moment")),
        })
    }

    /// True if `answer` has the right type for this step.
    pub(super) fn is_answered_by(&self, answer: &CutAnswer) -> bool {
        matches!(
            (self, answer),
            (_, CutAnswer::Over)
                | (CutStep::Pin, CutAnswer::Pinned(_))
                | (
                    CutStep::Drain { .. } | CutStep::Confirm | CutStep::Keep | CutStep::Release,
                    CutAnswer::Done
                )
                | (CutStep::Record, CutAnswer::Record(_))
                | (CutStep::Chunk { .. }, CutAnswer::Chunk(_))
        )
    }
}

impl CutAnswer {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            CutAnswer::Pinned(shard) => {
                out.u8(1);
                out.u64(shard.node.0);
                out.u64(shard.version);
                out.u64(shard.keys_estimate);
            }
            CutAnswer::Done => out.u8(2),
            CutAnswer::Record(record) => {
                out.u8(3);
                out.bytes(record);
            }
            CutAnswer::Chunk(chunk) => {
                out.u8(4);
                encode_key(chunk.last.as_ref(), out);
                out.u64(chunk.older);
                out.u64(chunk.digest);
                out.bytes(&chunk.rows);
            }
            CutAnswer::Over => out.u8(5),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<CutAnswer, DecodeError> {
        Ok(match input.u8()? {
            1 => CutAnswer::Pinned(PinnedShard {
                node: NodeId(input.u64()?),
                version: input.u64()?,
                keys_estimate: input.u64()?,
            }),
            2 => CutAnswer::Done,
            3 => CutAnswer::Record(input.bytes()?),
            4 => CutAnswer::Chunk(PinnedChunk {
                last: decode_key(input)?,
                older: input.u64()?,
                digest: input.u64()?,
                rows: input.bytes()?,
            }),
            5 => CutAnswer::Over,
            _ => return Err(DecodeError("unknown answer to a step of a moment")),
        })
    }
}

fn encode_key(key: Option<&Bytes>, out: &mut Writer<'_>) {
    out.bool(key.is_some());
    key.into_iter().for_each(|key| out.bytes(key));
}

fn decode_key(input: &mut Reader) -> Result<Option<Bytes>, DecodeError> {
    Ok(if input.bool()? { Some(input.bytes()?) } else { None })
}
