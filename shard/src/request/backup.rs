//! The requests of a backup, which pin the rows of all shards at one consistent backup point.
//!
//! Writes to different shards have no common order, but a client that has its reply from one shard
//! may write to another: a backup with the second write and without the first would show a state
//! that never existed. So all leaders hold new writes back at the same time, for some milliseconds:
//!
//! 1. [`CutStep::Pin`] to every shard: the leader proposes nothing more, waits until everything
//!    proposed before is applied, and pins the rows.
//! 2. When all have answered, [`CutStep::Confirm`]: the leader confirms by its lease or a ReadIndex
//!    round that it still leads, and has held writes back throughout. Then writes resume.
//!
//! If all shards confirm, then at the time of the last answer to the first step every shard had
//! exactly its pinned rows, and no other leader had committed anything. Otherwise the attempt has
//! failed. Afterwards the rows are read in chunks from the same replicas, whether or not they still
//! lead, and stay pinned while requests for them arrive.
//!
//! A shard with locks may have half of a transaction, so it does not pin. [`CutStep::Drain`] comes
//! first, and waits until there are no locks.
//!
//! What is absent: sending the steps to all shards (the router), and holding writes back
//! (`replica::backup`).

use super::read_point::{OwedRow, ReadPointStep, ShardMoment};
use crate::codec;
use crate::descriptor::NodeId;
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::PinnedChunk;

/// One step of a backup in one shard, or another read of rows that are kept from changing. Programs match on all variants of
/// [`Operation`](super::Operation), so such reads cannot be added there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutStep {
    /// Refuse new locks, and answer when the existing ones are released. From format 15 on.
    Drain {
        /// The ranges of shards without a quorum. Transactions anchored there cannot end, so their
        /// locks are ignored.
        lost: Vec<KeyRange>,
    },
    /// Hold new writes back, and pin the rows once the writes in flight are applied.
    Pin,
    /// Confirm that writes were held back ever since `Pin`, under one leadership. Writes then
    /// resume.
    Confirm,
    /// Read the shard's record at the backup point, as checkpoints store it.
    Record,
    /// Read the rows after a key, or from the first row: see
    /// [`PinnedRows::chunk`](flotilla_storage::store::PinnedRows::chunk).
    Chunk {
        /// The last key of the previous chunk.
        after: Option<Bytes>,
        /// Rows with a lower version are only counted.
        since: u64,
        /// The chunk's size limit. The first row is returned even if it is larger.
        bytes_max: u32,
    },
    /// Keep the rows pinned: they will be needed later.
    Keep,
    /// Unpin the rows: they are no longer needed.
    Release,
    /// A step of a read point. From format 20 on.
    ReadPoint(Box<ReadPointStep>),
    /// As [`Operation::LockedPage`](super::Operation::LockedPage), backwards. From format 20 on.
    LockedPageBack {
        /// The most rows to return.
        rows_max: u32,
        /// Stop after the row with which keys and values reach this many bytes.
        bytes_max: u64,
        /// Leave the values empty.
        keys_only: bool,
    },
}

codec! {
    enum CutStep, unknown "unknown step of a moment" {
        [1] => Pin,
        [2] => Confirm,
        [3] => Record,
        [4] => Chunk { after, since, bytes_max } size(0),
        [5] => Keep,
        [6] => Release,
        [7] => Drain { lost } size(0),
        [8] => ReadPoint(step),
        [9] => LockedPageBack { rows_max, bytes_max, keys_only },
    }
}

/// The answer to a [`CutStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutAnswer {
    /// The rows are pinned.
    Pinned(PinnedShard),
    /// To [`CutStep::Drain`], [`CutStep::Confirm`], [`CutStep::Keep`] and [`CutStep::Release`].
    Done,
    /// To [`CutStep::Record`].
    Record(Bytes),
    /// To [`CutStep::Chunk`].
    Chunk(PinnedChunk),
    /// Writes resumed too early, or the rows are no longer pinned: the backup point is invalid.
    Over,
    /// To [`ReadPointStep::Open`], [`ReadPointStep::Prepare`] and [`ReadPointStep::Mark`].
    Moment(Box<ShardMoment>),
    /// To [`ReadPointStep::Confirm`]: the rows that committed transactions owe to the given locks.
    Owed(Vec<OwedRow>),
}

codec! {
    enum CutAnswer, unknown "unknown answer to a step of a moment" {
        [1] => Pinned(shard),
        [2] => Done,
        [3] => Record(record),
        [4] => Chunk(chunk),
        [5] => Over,
        [6] => Moment(moment),
        [7] => Owed(rows),
    }
}

/// A shard whose rows are pinned for a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedShard {
    /// The node that holds the pinned rows.
    pub node: NodeId,
    /// The shard's version counter.
    pub version: u64,
    /// Approximate number of keys in the shard.
    pub keys_estimate: u64,
}

codec! { struct PinnedShard { node, version, keys_estimate } }
