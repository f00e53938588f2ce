//! Operations of clients and their outcomes.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads one key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Writes one key, whether it exists or not.
    Put {
        /// The key.
        key: Bytes,
        /// The key's new value.
        value: Bytes,
    },
    /// Writes several keys with one request, if the target supports it.
    PutMany {
        /// Keys with their new values.
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// Removes one key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Reads up to `limit` rows in key order, from `start` on.
    Scan {
        /// The first key that may be read.
        start: Bytes,
        /// Maximum number of rows.
        limit: u32,
    },
    /// Reads a key and then writes it: two consecutive requests of one client, as in YCSB. Not
    /// atomic.
    ReadModifyWrite {
        /// The key.
        key: Bytes,
        /// The key's new value.
        value: Bytes,
    },
    /// Writes `new` if the key holds `old`.
    CompareAndSwap {
        /// The key.
        key: Bytes,
        /// The expected value; `None`: the key must not exist.
        old: Option<Bytes>,
        /// The new value.
        new: Bytes,
    },
}

impl Operation {
    /// True if the operation can change the stored data.
    pub fn is_write(&self) -> bool {
        !matches!(self, Operation::Get { .. } | Operation::Scan { .. })
    }

    /// Bytes of keys and values that the operation writes, without any overhead of the store.
    pub fn written_bytes(&self) -> u64 {
        let bytes = match self {
            Operation::Get { .. } | Operation::Scan { .. } => 0,
            Operation::Put { key, value } | Operation::ReadModifyWrite { key, value } => {
                key.len() + value.len()
            }
            Operation::PutMany { pairs } => {
                pairs.iter().map(|(key, value)| key.len() + value.len()).sum()
            }
            Operation::Delete { key } => key.len(),
            Operation::CompareAndSwap { key, new, .. } => key.len() + new.len(),
        };
        bytes as u64
    }

    /// How many operations this request counts as: the number of keys of a [`Operation::PutMany`],
    /// otherwise one.
    pub fn weight(&self) -> u64 {
        match self {
            Operation::PutMany { pairs } => pairs.len() as u64,
            _ => 1,
        }
    }
}

/// Kinds of operations that are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// Reads of one key.
    Get,
    /// Writes of keys that may exist.
    Put,
    /// Writes of new keys.
    Insert,
    /// Removals.
    Delete,
    /// Reads of ranges.
    Scan,
    /// Reads followed by a write of the same key.
    ReadModifyWrite,
    /// Conditional writes.
    CompareAndSwap,
}

impl OperationKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [OperationKind; 7] = [
        OperationKind::Get,
        OperationKind::Put,
        OperationKind::Insert,
        OperationKind::Delete,
        OperationKind::Scan,
        OperationKind::ReadModifyWrite,
        OperationKind::CompareAndSwap,
    ];

    /// The name in tables and in `result.json`.
    pub fn name(self) -> &'static str {
        match self {
            OperationKind::Get => "get",
            OperationKind::Put => "put",
            OperationKind::Insert => "insert",
            OperationKind::Delete => "delete",
            OperationKind::Scan => "scan",
            OperationKind::ReadModifyWrite => "read_modify_write",
            OperationKind::CompareAndSwap => "compare_and_swap",
        }
    }

    /// True if operations of this kind can change the stored data.
    pub fn is_write(self) -> bool {
        !matches!(self, OperationKind::Get | OperationKind::Scan)
    }
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why an operation failed: a short text from a small set, because failures are counted by it, such
/// as `BUSY` or `connection lost`.
pub type Reason = Cow<'static, str>;

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Done.
    Done {
        /// The value read by a get or a read-modify-write; for a compare-and-swap, `Some` if it
        /// swapped.
        value: Option<Bytes>,
        /// Rows that were read by a scan.
        rows: u32,
    },
    /// Certainly without effect.
    NoEffect(Reason),
    /// The operation may have had an effect, or may still have one.
    Unknown(Reason),
}

impl Outcome {
    /// An acknowledged write.
    pub const WRITTEN: Outcome = Outcome::Done { value: None, rows: 0 };

    /// A successful get or read-modify-write.
    pub fn read(value: Option<Bytes>) -> Outcome {
        Outcome::Done { value, rows: 0 }
    }

    /// A successful scan.
    pub fn scanned(rows: u32) -> Outcome {
        Outcome::Done { value: None, rows }
    }

    /// The outcome of an operation whose connection was lost: reads had no effect, writes are
    /// unknown.
    pub fn lost(is_write: bool, reason: impl Into<Reason>) -> Outcome {
        match is_write {
            true => Outcome::Unknown(reason.into()),
            false => Outcome::NoEffect(reason.into()),
        }
    }
}

/// A completed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The tag from [`super::Session::submit`].
    pub tag: u64,
    /// The operation's outcome.
    pub outcome: Outcome,
}
