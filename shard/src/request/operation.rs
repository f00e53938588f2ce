//! The operations on a shard, with everything needed to forward one: its encoding, its target keys,
//! and its kind in metrics.
//!
//! What is absent: carrying them out (`replica`).

use super::answer::Answer;
use super::backup::CutStep;
use super::handover::HandoverQuery;
use super::meaning::Purpose;
use super::read_point::ReadPointStep;
use super::wait::Wait;
use crate::codec;
use crate::codec::Codec;
use crate::command::{Claim, Seen, Write};
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// One operation on one shard. Reads are linearizable unless the request allows less.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A change.
    Write(Write),
    /// Reads the value of one key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Several values, read at one applied index.
    GetMany {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// As [`Operation::GetMany`]; refused as too large if the values have more than `bytes_max` bytes together.
    GetWithin {
        /// The keys.
        keys: Vec<Bytes>,
        /// The most bytes of all values together.
        bytes_max: u64,
        /// Leave the values empty, so that they do not count against the limit.
        keys_only: bool,
    },
    /// As [`Operation::GetWithin`], as a part of a read of several shards: the answer has [`Marks`](super::Marks).
    GetMarked {
        /// The keys.
        keys: Vec<Bytes>,
        /// The most bytes of all values together.
        bytes_max: u64,
        /// Leave the values empty.
        keys_only: bool,
    },
    /// As [`Operation::Page`], forwards, for the transaction that has locked the range.
    LockedPage {
        /// Clipped to the shard.
        range: KeyRange,
        /// The most rows to return.
        rows_max: u32,
        /// Stop after the row with which keys and values reach this many bytes.
        bytes_max: u64,
        /// Leave the values empty.
        keys_only: bool,
    },
    /// The versions of keys for the guards of a transaction, read at one applied index: entries
    /// with the version for a [`Guard`](crate::Guard), and without values. An absent key gets a
    /// pseudo-version too, if it is known since when it has been absent.
    Watch {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Rows in key order, read at one applied index.
    Page {
        /// Clipped to the shard.
        range: KeyRange,
        /// The most rows to return.
        rows_max: u32,
        /// Stop after the row with which keys and values reach this many bytes.
        bytes_max: u64,
        /// From the end of the range backwards.
        reverse: bool,
        /// Leave the values empty.
        keys_only: bool,
    },
    /// The number of keys.
    Count {
        /// Clipped to the shard.
        range: KeyRange,
    },
    /// A step of a backup or of a read point: see [`CutStep`].
    Cut {
        /// The id of the backup point, chosen at random.
        cut: u64,
        /// The shard's whole range.
        range: KeyRange,
        /// The step.
        step: CutStep,
    },
    /// Whether the range contains any key. Served even while a backup is being restored.
    HasKeys {
        /// Clipped to the shard.
        range: KeyRange,
    },
    /// The backup that is being restored into the shard, and the shard's format.
    Restoring {
        /// The keys by which the request is routed to a shard.
        range: KeyRange,
    },
    /// A read for a split or a merge. From format 16 on.
    Handover(HandoverQuery),
    /// The next changes of keys that are [watched](Write::Watch). From format 17 on.
    Changes {
        /// The watched keys, and the watcher's position in their changes.
        seen: Box<Seen>,
        /// Stop after the change with which the answer reaches this many bytes.
        bytes_max: u32,
        /// How long to wait while there are no changes.
        wait_ms: u32,
    },
    /// Blocks a client until one of its keys may have an element to take. From format 19 on.
    Wait(Box<Wait>),
}

codec! {
    pub enum Operation, unknown "unknown operation" {
        [1] => Write(write),
        [2] => Get { key },
        [3] => GetMany { keys },
        [4] => Page { range, rows_max, bytes_max, reverse, keys_only },
        [5] => Count { range },
        [6] => Watch { keys },
        [7] => Cut { cut, range, step },
        [8] => HasKeys { range },
        [9] => Restoring { range },
        [10] => GetWithin { keys, bytes_max, keys_only },
        [11] => GetMarked { keys, bytes_max, keys_only },
        [12] => LockedPage { range, rows_max, bytes_max, keys_only },
        [13] => Handover(query) size(0),
        [14] => Changes { seen, bytes_max, wait_ms },
        [15] => Wait(wait) size(wait.keys.payload_len()),
    }
}

/// The keys that an operation addresses.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The individual keys that the operation addresses.
    Keys(&'a [Bytes]),
    /// The part of a range that lies in the shard: its sender must know the shard's present range.
    Range(&'a KeyRange),
    /// The keys of a write: see [`Write::for_each_key`].
    Write(&'a Write),
}

/// The kind of an operation.
#[allow(missing_docs, reason = "they are named like the operations")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    Get,
    GetMany,
    Page,
    Count,
    Put,
    Delete,
    CompareAndSwap,
    Add,
    Append,
    Batch,
    DeleteRange,
    AddFloat,
    SetRange,
    Expire,
    Take,
    Rename,
    Copy,
    Atomic,
    Reap,
    Cut,
    Restore,
    Call,
    Transaction,
    Handover,
    Watch,
    Changes,
    Wait,
}

impl OperationKind {
    /// The names of the kinds in metrics, in the order of the variants.
    pub const NAMES: [&'static str; 27] = [
        "get",
        "get_many",
        "page",
        "count",
        "put",
        "delete",
        "compare_and_swap",
        "add",
        "append",
        "batch",
        "delete_range",
        "add_float",
        "set_range",
        "expire",
        "take",
        "rename",
        "copy",
        "atomic",
        "reap",
        "moment",
        "restore",
        "call",
        "transaction_step",
        "handover_step",
        "watch",
        "changes",
        "wait",
    ];
}

impl Operation {
    /// True for operations that may change the shard.
    pub fn is_write(&self) -> bool {
        matches!(self, Operation::Write(_))
    }

    /// True if `answer` has the right type for this operation. Answers from other nodes must be
    /// checked.
    pub fn is_answered_by(&self, answer: &Answer) -> bool {
        match self.purpose() {
            Purpose::Backup { step, .. } => {
                matches!(answer, Answer::Cut(answer) if step.is_answered_by(answer))
            }
            Purpose::ReadPoint { step, .. } => step.is_answered_by(answer),
            Purpose::LockedPage { .. } => matches!(answer, Answer::Page { .. }),
            Purpose::CountSlice { .. } => answer.as_counted().is_some(),
            Purpose::Plain => self.is_variant_answered_by(answer),
        }
    }

    fn is_variant_answered_by(&self, answer: &Answer) -> bool {
        match (self, answer) {
            (Operation::Write(write), Answer::Written(outcome)) => write.is_answered_by(outcome),
            (
                Operation::GetMany { keys }
                | Operation::GetWithin { keys, .. }
                // A leader of an earlier release answers `GetMarked` with plain values.
                | Operation::GetMarked { keys, .. }
                | Operation::Watch { keys },
                Answer::Values(values),
            )
            | (Operation::GetMarked { keys, .. }, Answer::Marked { values, .. }) => keys.len() == values.len(),
            (Operation::Get { .. }, Answer::Value(_))
            | (Operation::Page { .. }, Answer::Page { .. })
            | (Operation::Count { .. }, Answer::Count(_))
            | (Operation::Changes { .. }, Answer::Changes(_))
            | (Operation::HasKeys { .. }, Answer::HasKeys(_))
            | (Operation::Restoring { .. }, Answer::Restoring { .. }) => true,
            (Operation::Wait(wait), Answer::Standing(standing)) => wait.is_answered_by(standing),
            (Operation::Handover(query), Answer::Handover(answer)) => query.is_answered_by(answer),
            _ => false,
        }
    }

    /// The operation's kind in metrics.
    pub fn kind(&self) -> OperationKind {
        use OperationKind as Kind;
        match self {
            Operation::Get { .. } => Kind::Get,
            Operation::GetMany { .. }
            | Operation::GetWithin { .. }
            | Operation::GetMarked { .. }
            | Operation::Watch { .. } => Kind::GetMany,
            Operation::Count { .. } => Kind::Count,
            Operation::Page { .. } | Operation::LockedPage { .. } | Operation::Cut { .. } => {
                match self.purpose() {
                    Purpose::CountSlice { .. } => Kind::Count,
                    Purpose::ReadPoint { step: ReadPointStep::Get { .. }, .. } => Kind::GetMany,
                    Purpose::ReadPoint { step: ReadPointStep::Page { .. }, .. }
                    | Purpose::LockedPage { .. }
                    | Purpose::Plain => Kind::Page,
                    Purpose::ReadPoint { .. } | Purpose::Backup { .. } => Kind::Cut,
                }
            }
            Operation::Changes { .. } => Kind::Changes,
            Operation::Wait(_) => Kind::Wait,
            Operation::Write(Write::Watch { .. }) => Kind::Watch,
            Operation::Handover(_) | Operation::Write(Write::Handover(_)) => Kind::Handover,
            Operation::HasKeys { .. }
            | Operation::Restoring { .. }
            | Operation::Write(Write::Restore { .. }) => Kind::Restore,
            Operation::Write(Write::Put { .. }) => Kind::Put,
            Operation::Write(Write::Delete { .. }) => Kind::Delete,
            Operation::Write(Write::CompareAndSwap { .. }) => Kind::CompareAndSwap,
            Operation::Write(Write::Add { .. }) => Kind::Add,
            Operation::Write(Write::Append { .. }) => Kind::Append,
            Operation::Write(
                Write::Batch { .. } | Write::Conditional { .. } | Write::Steps { .. },
            ) => Kind::Batch,
            Operation::Write(Write::Transaction { .. }) => Kind::Transaction,
            Operation::Write(Write::DeleteRange { .. }) => Kind::DeleteRange,
            Operation::Write(Write::AddFloat { .. }) => Kind::AddFloat,
            Operation::Write(Write::SetRange { .. }) => Kind::SetRange,
            Operation::Write(Write::Expire { .. }) => Kind::Expire,
            Operation::Write(Write::Take { .. }) => Kind::Take,
            Operation::Write(Write::Rename { .. }) => Kind::Rename,
            Operation::Write(Write::Copy { .. }) => Kind::Copy,
            Operation::Write(Write::Atomic { .. }) => Kind::Atomic,
            Operation::Write(Write::Reap { .. } | Write::Sweep { .. }) => Kind::Reap,
            Operation::Write(Write::Call(_) | Write::Called(_)) => Kind::Call,
        }
    }

    /// The keys that the operation addresses, which is all that routing needs.
    pub fn target(&self) -> Target<'_> {
        match self {
            Operation::Write(
                Write::DeleteRange { range }
                | Write::Restore { range, .. }
                | Write::Watch { range }
                | Write::Transaction { range, .. },
            )
            | Operation::Page { range, .. }
            | Operation::LockedPage { range, .. }
            | Operation::Count { range }
            | Operation::Cut { range, .. }
            | Operation::HasKeys { range }
            | Operation::Restoring { range } => Target::Range(range),
            Operation::Changes { seen, .. } => Target::Range(seen.range()),
            Operation::Wait(wait) => Target::Keys(&wait.keys),
            Operation::Write(write) => Target::Write(write),
            Operation::Handover(_) => Target::Keys(&[]),
            Operation::Get { key } => Target::Keys(std::slice::from_ref(key)),
            Operation::GetMany { keys }
            | Operation::GetWithin { keys, .. }
            | Operation::GetMarked { keys, .. }
            | Operation::Watch { keys } => Target::Keys(keys),
        }
    }

    /// Calls `find` for each key and range that must be unlocked for the operation, and returns the
    /// first `Some`.
    pub(crate) fn find_claim<T>(&self, mut find: impl FnMut(Claim<'_>) -> Option<T>) -> Option<T> {
        match (self, self.target()) {
            (Operation::Write(write), _) | (_, Target::Write(write)) => write.find_claim(find),
            (Operation::Page { range, .. } | Operation::Count { range }, _) => {
                find(Claim::Range(range))
            }
            (_, Target::Keys(keys)) => keys.iter().find_map(|key| find(Claim::Key(key))),
            (_, Target::Range(_)) => None,
        }
    }

    /// True for requests that bypass admission control, because admitted requests that hold the
    /// memory budget may be waiting for them.
    pub fn passes_admission(&self) -> bool {
        match self {
            Operation::Handover(_) | Operation::Write(Write::Handover(_)) => true,
            Operation::Write(write) => write.ends_transaction(),
            other => other.kind() == OperationKind::Cut,
        }
    }

    /// True if the operation reads keys of `range`.
    pub fn reads_in(&self, range: &KeyRange) -> bool {
        match (self, self.target()) {
            // `HasKeys` and `Restoring` report the progress of a restore, so the restore must not
            // block them.
            (Operation::HasKeys { .. } | Operation::Restoring { .. } | Operation::Write(_), _) => {
                false
            }
            (_, Target::Keys(keys)) => keys.iter().any(|key| range.contains(key)),
            (_, Target::Range(read)) => range.clip(read).is_some(),
            (_, Target::Write(_)) => false,
        }
    }

    /// Bytes of keys and values in the request itself.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_len() as u64
    }
}
