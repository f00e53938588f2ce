//! Outcomes of writes, on which all replicas agree, and their encoding.
//!
//! Outcomes are sent between nodes and stored in the session table, which is part of a checkpoint:
//! their encoding is a stable format. What is absent: versions and checksums; the containers have
//! those.

use super::{Entry, HandoverOutcome, TransactionOutcome};
use crate::codec;
use crate::codec::Codec;
use bytes::Bytes;

/// Why a committed command changed nothing. Deterministic: every replica agrees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandFailure {
    /// The value for [`Write::Add`](super::Write::Add) is no decimal 64-bit integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// The sum of [`Write::Add`](super::Write::Add) would leave the 64-bit range.
    #[error("increment or decrement would overflow")]
    Overflow,
    /// The new value would exceed the size limit.
    #[error("the value would exceed the maximum allowed size")]
    TooLarge,
    /// A key does not belong to the shard (any more).
    #[error("a key lies outside the shard")]
    OutOfRange,
    /// The value for [`Write::AddFloat`](super::Write::AddFloat) is no decimal number.
    #[error("value is not a valid float")]
    NotAFloat,
    /// The sum of [`Write::AddFloat`](super::Write::AddFloat) would leave the range of numbers.
    #[error("increment would produce NaN or Infinity")]
    NotFinite,
    /// The source key of [`Write::Rename`](super::Write::Rename) is absent.
    #[error("no such key")]
    NoSuchKey,
    /// A row that the command needs fails its checksum, and no other replica has the row. A write
    /// that does not read the old value repairs the key.
    #[error(
        "a row that this command needs is damaged, and no other replica has it; store a new value there, or see `flotilla status`"
    )]
    RowDamaged,
    /// The reply for this sequence number is not stored (any more): the session has acknowledged
    /// it, or it was too large. This command changed nothing, but an earlier attempt of the same
    /// write may have.
    #[error("the answer to this write is no longer kept")]
    Acknowledged,
    /// The shard does not know the session, and may have evicted it. This command changed nothing,
    /// but an earlier attempt of the same write may have.
    #[error("the session has expired: sessions born up to {watermark_ms} are not admitted")]
    SessionExpired {
        /// A session must have started after this, in milliseconds since the Unix epoch.
        watermark_ms: u64,
    },
    /// A backup is being restored into these keys: see [`RestoreStep`](super::RestoreStep).
    #[error("{RESTORING_MESSAGE}")]
    Restoring,
    /// The step belongs to a restore that has ended, or that another restore has replaced.
    #[error("the restore has ended: it was cancelled, or another one has begun in its place")]
    RestoreOver,
    /// A transaction has locked a key. This outcome is not stored in the session table, so the
    /// write may be retried.
    #[error("a transaction has locked a key")]
    Locked,
    /// The command needs a string, and the key has a collection.
    #[error("the key holds a collection, not a string")]
    WrongType,
}

codec! {
    enum CommandFailure, unknown "unknown failure of a command" {
        [1] => NotAnInteger,
        [2] => Overflow,
        [3] => TooLarge,
        [4] => OutOfRange,
        [5] => NotAFloat,
        [6] => NotFinite,
        [7] => NoSuchKey,
        [8] => Acknowledged,
        [9] => SessionExpired { watermark_ms },
        [10] => RowDamaged,
        [11] => Restoring,
        [12] => RestoreOver,
        [13] => Locked,
        [14] => WrongType,
    }
}

/// The error message for keys into which a backup is being restored.
pub(crate) const RESTORING_MESSAGE: &str = "these keys are being restored from a backup. If that was interrupted, repeat it, \
                                 or end it with `flotilla backup restore --cancel`";

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Of [`Write::Put`](super::Write::Put).
    Put {
        /// The key's current version, 0 if nothing was written and the key is absent.
        version: u64,
        /// Whether the condition held.
        written: bool,
        /// The previous value, if requested.
        previous: Option<Entry>,
    },
    /// Of [`Write::Delete`](super::Write::Delete).
    Deleted {
        /// The version of the deletion.
        version: u64,
        /// How many of the keys existed.
        count: u64,
    },
    /// Of [`Write::CompareAndSwap`](super::Write::CompareAndSwap).
    Swap {
        /// The version of the swap; meaningful only when swapped.
        version: u64,
        /// Whether the expectation held.
        swapped: bool,
        /// The current value if the expectation did not hold.
        current: Option<Entry>,
    },
    /// Of [`Write::Add`](super::Write::Add): the sum.
    Number(i64),
    /// Of [`Write::Append`](super::Write::Append) and [`Write::SetRange`](super::Write::SetRange):
    /// the new length in bytes.
    Length(u64),
    /// Of [`Write::Batch`](super::Write::Batch).
    Batch {
        /// The version of all changes of the batch.
        version: u64,
        /// Whether the batch's condition held.
        written: bool,
    },
    /// Of [`Write::DeleteRange`](super::Write::DeleteRange).
    RangeDeleted {
        /// The version of the deletion.
        version: u64,
    },
    /// Nothing was changed.
    Failed(CommandFailure),
    /// Of [`Write::AddFloat`](super::Write::AddFloat): the sum, as it is now stored.
    Float(Bytes),
    /// Of [`Write::Expire`](super::Write::Expire).
    Expired {
        /// The key's current version, 0 if it is absent.
        version: u64,
        /// Whether the expiry was set or removed, or had already passed so that the key is gone.
        changed: bool,
        /// The previous value, if requested.
        entry: Option<Entry>,
    },
    /// Of [`Write::Take`](super::Write::Take): the value that was removed.
    Taken(Option<Entry>),
    /// Of [`Write::Rename`](super::Write::Rename).
    Renamed {
        /// The version of the change; the shard's last one if nothing changed.
        version: u64,
        /// False if the rename required the new key to be absent, and that key existed.
        renamed: bool,
    },
    /// Of [`Write::Copy`](super::Write::Copy).
    Copied {
        /// The version of the change; the shard's last one if nothing changed.
        version: u64,
        /// False if the source key was absent, or the target key existed and was not to be
        /// replaced.
        copied: bool,
    },
    /// Of [`Write::Atomic`](super::Write::Atomic).
    Atomic {
        /// The version of all changes of the atomic write; the shard's last version if it changed
        /// nothing.
        version: u64,
        /// The outcome of each step; `None` if a guard did not hold and nothing was done.
        outcomes: Option<Vec<StepOutcome>>,
    },
    /// Of [`Write::Reap`](super::Write::Reap).
    Reaped {
        /// Number of the keys that are absent now.
        count: u64,
    },
    /// Of [`Write::Restore`](super::Write::Restore).
    Restored,
    /// Of [`Write::Call`](super::Write::Call).
    Called {
        /// The interpreter's reply.
        reply: Bytes,
    },
    /// Of [`Write::Call`](super::Write::Call): the call needs this key, which belongs to another
    /// shard. Nothing was written.
    Elsewhere {
        /// The key.
        key: Bytes,
    },
    /// Of [`Write::Conditional`](super::Write::Conditional): a requirement does not hold. If all
    /// hold, the outcome is `Batch`.
    Unmet {
        /// The key of the first requirement that does not hold.
        key: Bytes,
    },
    /// Of [`Write::Transaction`](super::Write::Transaction).
    Transaction(TransactionOutcome),
    /// Of [`Write::Handover`](super::Write::Handover).
    Handover(HandoverOutcome),
}

const ATOMIC: u8 = 14;

codec! {
    // Tags from 20 on belong to `Answer`. So 19 is followed by a second byte.
    pub enum WriteOutcome, unknown "unknown outcome of a write" {
        [1] => Put { version, written, previous },
        [2] => Deleted { version, count },
        [3] => Swap { version, swapped, current },
        [4] => Number(number),
        [5] => Length(length),
        [6] => Batch { version, written },
        [7] => RangeDeleted { version },
        [8] => Failed(failure),
        [9] => Float(text),
        [10] => Expired { version, changed, entry },
        [11] => Taken(entry),
        [12] => Renamed { version, renamed },
        [13] => Copied { version, copied },
        [ATOMIC] => Atomic { version, outcomes },
        [15] => Reaped { count },
        [16] => Restored,
        [17] => Called { reply },
        [18] => Elsewhere { key },
        [19, 0] => Unmet { key },
        [19, 32] => Handover(outcome),
        [19] => Transaction(outcome),
    }
}

impl WriteOutcome {
    /// Copies the keys and values of a client's reply out of the buffers that they are slices of.
    pub(crate) fn detach(&mut self) {
        use WriteOutcome::*;
        match self {
            Put { previous: entry, .. }
            | Swap { current: entry, .. }
            | Expired { entry, .. }
            | Taken(entry) => {
                entry.iter_mut().for_each(|entry| codec::detach(&mut entry.value));
            }
            Float(bytes)
            | Called { reply: bytes }
            | Elsewhere { key: bytes }
            | Unmet { key: bytes } => {
                codec::detach(bytes);
            }
            Atomic { outcomes, .. } => outcomes.iter_mut().flatten().for_each(|step| match step {
                StepOutcome::Written(outcome) => outcome.detach(),
                StepOutcome::Value(Some(entry)) => codec::detach(&mut entry.value),
                StepOutcome::Value(None) => {}
            }),
            Deleted { .. }
            | Number(_)
            | Length(_)
            | Batch { .. }
            | RangeDeleted { .. }
            | Failed(_)
            | Renamed { .. }
            | Copied { .. }
            | Reaped { .. }
            | Restored
            | Transaction(_)
            | Handover(_) => {}
        }
    }

    /// Bytes of the values in the outcome, for budgets.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_len() as u64
    }
}

/// The result of a [`Step`](super::Step).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// Of a write.
    Written(WriteOutcome),
    /// Of a get.
    Value(Option<Entry>),
}

codec! {
    // Steps do not nest, so that no input can exhaust the stack.
    enum StepOutcome,
    min 2,
    refuse [1, ATOMIC, ..] "an atomic write within another",
    unknown "unknown outcome of a step" {
        [1] => Written(outcome),
        [2] => Value(entry),
    }
}

impl StepOutcome {
    /// Bytes of the values in the outcome, for budgets.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_len() as u64
    }
}
