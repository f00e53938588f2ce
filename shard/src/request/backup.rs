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

use crate::codec;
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

codec! {
    enum CutStep, unknown "unknown step of a moment" {
        [1] => Pin,
        [2] => Confirm,
        [3] => Record,
        [4] => Chunk { after, since, bytes_max },
        [5] => Keep,
        [6] => Release,
        [7] => Drain { lost },
    }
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

codec! {
    enum CutAnswer, unknown "unknown answer to a step of a moment" {
        [1] => Pinned(shard),
        [2] => Done,
        [3] => Record(record),
        [4] => Chunk(chunk),
        [5] => Over,
    }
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

codec! { struct PinnedShard { node, version, keys_estimate } }

impl CutStep {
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
