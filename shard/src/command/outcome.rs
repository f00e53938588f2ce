//! Outcomes of writes, on which all replicas agree, and their encoding.
//!
//! Outcomes are sent between nodes and stored in the session table, which is part of a checkpoint:
//! their encoding is a stable format. What is absent: versions and checksums; the containers have
//! those.

use super::{Entry, HandoverOutcome, TransactionOutcome};
use crate::codec::{DecodeError, Reader, Writer};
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
    /// A row that the command needs fails its checksum, and no other replica has it. A write that
    /// does not read the old value repairs the key.
    #[error(
        "a row that this command needs is damaged, and no other replica has it; store a new value there"
    )]
    RowDamaged,
    /// The reply for this sequence is not kept (any more): its session has acknowledged it, or it
    /// was too large to keep. The present command changed nothing, but an earlier copy of it may
    /// have; without an earlier copy, nothing took effect.
    #[error("the answer to this write is no longer kept")]
    Acknowledged,
    /// The shard does not know the session, and it is uncertain whether it ever did. The present command
    /// changed nothing, but an earlier copy of it may have; without an earlier copy, nothing took
    /// effect.
    #[error("the session has expired: sessions born up to {watermark_ms} are not admitted")]
    SessionExpired {
        /// A session must have started after this, in milliseconds since the Unix epoch.
        watermark_ms: u64,
    },
    /// A backup is being restored there: see [`RestoreStep`](super::RestoreStep).
    #[error("{CLOSED}")]
    Restoring,
    /// A step of a restore that has ended, or that another one has replaced.
    #[error("the restore has ended: it was cancelled, or another one has begun in its place")]
    RestoreOver,
    /// A transaction has locked a key. Not recorded: the write may be repeated.
    #[error("a transaction has locked a key")]
    Locked,
    /// The command needs a string, and the key has a collection.
    #[error("the key holds a collection, not a string")]
    WrongType,
}

/// What is said about keys to which a backup is being restored.
pub(crate) const CLOSED: &str = "these keys are being restored from a backup. If that was interrupted, repeat it, \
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
        /// The version of all its changes.
        version: u64,
        /// Whether its condition held.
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
        /// False if the new key existed and must not.
        renamed: bool,
    },
    /// Of [`Write::Copy`](super::Write::Copy).
    Copied {
        /// The version of the change; the shard's last one if nothing changed.
        version: u64,
        /// False if the source key was absent, or the target key existed and must not.
        copied: bool,
    },
    /// Of [`Write::Atomic`](super::Write::Atomic).
    Atomic {
        /// The version of all its changes; the shard's last one if there were none.
        version: u64,
        /// One for each step; `None` if a guard did not hold and nothing was done.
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
        /// From the program's interpreter.
        reply: Bytes,
    },
    /// Of [`Write::Call`](super::Write::Call): the program needs this key, which another shard has. It
    /// has written nothing.
    Elsewhere {
        /// The key.
        key: Bytes,
    },
    /// Of [`Write::Conditional`](super::Write::Conditional): a requirement does not hold. Else its outcome is that of
    /// a batch.
    Unmet {
        /// The key of the first such requirement.
        key: Bytes,
    },
    /// Of [`Write::Transaction`](super::Write::Transaction).
    Transaction(TransactionOutcome),
    /// Of [`Write::Handover`](super::Write::Handover).
    Handover(HandoverOutcome),
}

/// The result of a [`Step`](super::Step).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// Of a write.
    Written(WriteOutcome),
    /// Of a get.
    Value(Option<Entry>),
}

impl StepOutcome {
    /// Bytes of the values in the outcome, for budgets.
    pub fn payload_bytes(&self) -> u64 {
        match self {
            StepOutcome::Written(outcome) => outcome.payload_bytes(),
            StepOutcome::Value(entry) => value_bytes(entry),
        }
    }
}

fn value_bytes(entry: &Option<Entry>) -> u64 {
    entry.as_ref().map_or(0, |entry| entry.value.len() as u64)
}

impl WriteOutcome {
    /// Bytes of the values in the outcome, for budgets.
    pub fn payload_bytes(&self) -> u64 {
        match self {
            WriteOutcome::Put { previous: entry, .. }
            | WriteOutcome::Swap { current: entry, .. }
            | WriteOutcome::Expired { entry, .. }
            | WriteOutcome::Taken(entry) => value_bytes(entry),
            WriteOutcome::Float(text)
            | WriteOutcome::Called { reply: text }
            | WriteOutcome::Elsewhere { key: text }
            | WriteOutcome::Unmet { key: text } => text.len() as u64,
            WriteOutcome::Transaction(outcome) => outcome.payload_bytes() as u64,
            WriteOutcome::Atomic { outcomes, .. } => {
                outcomes.iter().flatten().map(StepOutcome::payload_bytes).sum()
            }
            WriteOutcome::Deleted { .. }
            | WriteOutcome::Number(_)
            | WriteOutcome::Length(_)
            | WriteOutcome::Batch { .. }
            | WriteOutcome::RangeDeleted { .. }
            | WriteOutcome::Failed(_)
            | WriteOutcome::Renamed { .. }
            | WriteOutcome::Copied { .. }
            | WriteOutcome::Reaped { .. }
            | WriteOutcome::Handover(_)
            | WriteOutcome::Restored => 0,
        }
    }

    /// Appends the outcome's bytes to `out`. The first one is below 20.
    pub fn encode(&self, out: &mut Writer<'_>) {
        match self {
            WriteOutcome::Put { version, written, previous } => {
                out.u8(1);
                out.u64(*version);
                out.bool(*written);
                Entry::encode(previous.as_ref(), out);
            }
            WriteOutcome::Deleted { version, count } => {
                out.u8(2);
                out.u64(*version);
                out.u64(*count);
            }
            WriteOutcome::Swap { version, swapped, current } => {
                out.u8(3);
                out.u64(*version);
                out.bool(*swapped);
                Entry::encode(current.as_ref(), out);
            }
            WriteOutcome::Number(number) => {
                out.u8(4);
                out.i64(*number);
            }
            WriteOutcome::Length(length) => {
                out.u8(5);
                out.u64(*length);
            }
            WriteOutcome::Batch { version, written } => {
                out.u8(6);
                out.u64(*version);
                out.bool(*written);
            }
            WriteOutcome::RangeDeleted { version } => {
                out.u8(7);
                out.u64(*version);
            }
            WriteOutcome::Failed(failure) => {
                out.u8(8);
                encode_failure(failure, out);
            }
            WriteOutcome::Float(text) => {
                out.u8(9);
                out.bytes(text);
            }
            WriteOutcome::Expired { version, changed, entry } => {
                out.u8(10);
                out.u64(*version);
                out.bool(*changed);
                Entry::encode(entry.as_ref(), out);
            }
            WriteOutcome::Taken(entry) => {
                out.u8(11);
                Entry::encode(entry.as_ref(), out);
            }
            WriteOutcome::Renamed { version, renamed } => {
                out.u8(12);
                out.u64(*version);
                out.bool(*renamed);
            }
            WriteOutcome::Copied { version, copied } => {
                out.u8(13);
                out.u64(*version);
                out.bool(*copied);
            }
            WriteOutcome::Atomic { version, outcomes } => {
                out.u8(ATOMIC);
                out.u64(*version);
                encode_steps(outcomes.as_deref(), out);
            }
            WriteOutcome::Reaped { count } => {
                out.u8(15);
                out.u64(*count);
            }
            WriteOutcome::Restored => out.u8(16),
            WriteOutcome::Called { reply } => {
                out.u8(17);
                out.bytes(reply);
            }
            WriteOutcome::Elsewhere { key } => {
                out.u8(18);
                out.bytes(key);
            }
            WriteOutcome::Unmet { key } => {
                out.u8(MORE);
                out.u8(UNMET);
                out.bytes(key);
            }
            WriteOutcome::Transaction(outcome) => {
                out.u8(MORE);
                outcome.encode(out);
            }
            WriteOutcome::Handover(outcome) => {
                out.u8(MORE);
                out.u8(HANDOVER);
                out.u8(*outcome as u8);
            }
        }
    }

    /// Reads the bytes that [`WriteOutcome::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<WriteOutcome, DecodeError> {
        Ok(match input.u8()? {
            1 => WriteOutcome::Put {
                version: input.u64()?,
                written: input.bool()?,
                previous: Entry::decode(input)?,
            },
            2 => WriteOutcome::Deleted { version: input.u64()?, count: input.u64()? },
            3 => WriteOutcome::Swap {
                version: input.u64()?,
                swapped: input.bool()?,
                current: Entry::decode(input)?,
            },
            4 => WriteOutcome::Number(input.i64()?),
            5 => WriteOutcome::Length(input.u64()?),
            6 => WriteOutcome::Batch { version: input.u64()?, written: input.bool()? },
            7 => WriteOutcome::RangeDeleted { version: input.u64()? },
            8 => WriteOutcome::Failed(decode_failure(input)?),
            9 => WriteOutcome::Float(input.bytes()?),
            10 => WriteOutcome::Expired {
                version: input.u64()?,
                changed: input.bool()?,
                entry: Entry::decode(input)?,
            },
            11 => WriteOutcome::Taken(Entry::decode(input)?),
            12 => WriteOutcome::Renamed { version: input.u64()?, renamed: input.bool()? },
            13 => WriteOutcome::Copied { version: input.u64()?, copied: input.bool()? },
            ATOMIC => {
                WriteOutcome::Atomic { version: input.u64()?, outcomes: decode_steps(input)? }
            }
            15 => WriteOutcome::Reaped { count: input.u64()? },
            16 => WriteOutcome::Restored,
            17 => WriteOutcome::Called { reply: input.bytes()? },
            18 => WriteOutcome::Elsewhere { key: input.bytes()? },
            MORE => decode_more(input)?,
            _ => return Err(DecodeError("unknown outcome of a write")),
        })
    }
}

const ATOMIC: u8 = 14;

/// The last kind below those of other answers: a second byte follows.
const MORE: u8 = 19;
const UNMET: u8 = 0;
/// The bytes between are those of transactions.
const HANDOVER: u8 = 32;

fn decode_more(input: &mut Reader) -> Result<WriteOutcome, DecodeError> {
    if !matches!(input.peek(), Some(UNMET | HANDOVER)) {
        return Ok(WriteOutcome::Transaction(TransactionOutcome::decode(input)?));
    }
    Ok(match input.u8()? {
        UNMET => WriteOutcome::Unmet { key: input.bytes()? },
        _ => WriteOutcome::Handover(HandoverOutcome::decode(input)?),
    })
}

fn encode_steps(outcomes: Option<&[StepOutcome]>, out: &mut Writer<'_>) {
    out.bool(outcomes.is_some());
    let Some(outcomes) = outcomes else { return };
    out.u32(outcomes.len() as u32);
    for outcome in outcomes {
        match outcome {
            StepOutcome::Written(outcome) => {
                out.u8(1);
                outcome.encode(out);
            }
            StepOutcome::Value(entry) => {
                out.u8(2);
                Entry::encode(entry.as_ref(), out);
            }
        }
    }
}

fn decode_steps(input: &mut Reader) -> Result<Option<Vec<StepOutcome>>, DecodeError> {
    if !input.bool()? {
        return Ok(None);
    }
    let count = input.count(2)?;
    let mut outcomes = Vec::with_capacity(count);
    for _ in 0..count {
        outcomes.push(match input.u8()? {
            // Steps do not nest: hostile bytes must not exhaust the stack.
            1 if input.peek() == Some(ATOMIC) => {
                return Err(DecodeError("an atomic write within another"));
            }
            1 => StepOutcome::Written(WriteOutcome::decode(input)?),
            2 => StepOutcome::Value(Entry::decode(input)?),
            _ => return Err(DecodeError("unknown outcome of a step")),
        });
    }
    Ok(Some(outcomes))
}

fn encode_failure(failure: &CommandFailure, out: &mut Writer<'_>) {
    out.u8(match failure {
        CommandFailure::NotAnInteger => 1,
        CommandFailure::Overflow => 2,
        CommandFailure::TooLarge => 3,
        CommandFailure::OutOfRange => 4,
        CommandFailure::NotAFloat => 5,
        CommandFailure::NotFinite => 6,
        CommandFailure::NoSuchKey => 7,
        CommandFailure::Acknowledged => 8,
        CommandFailure::SessionExpired { .. } => 9,
        CommandFailure::RowDamaged => 10,
        CommandFailure::Restoring => 11,
        CommandFailure::RestoreOver => 12,
        CommandFailure::Locked => 13,
        CommandFailure::WrongType => 14,
    });
    if let CommandFailure::SessionExpired { watermark_ms } = failure {
        out.u64(*watermark_ms);
    }
}

fn decode_failure(input: &mut Reader) -> Result<CommandFailure, DecodeError> {
    Ok(match input.u8()? {
        1 => CommandFailure::NotAnInteger,
        2 => CommandFailure::Overflow,
        3 => CommandFailure::TooLarge,
        4 => CommandFailure::OutOfRange,
        5 => CommandFailure::NotAFloat,
        6 => CommandFailure::NotFinite,
        7 => CommandFailure::NoSuchKey,
        8 => CommandFailure::Acknowledged,
        9 => CommandFailure::SessionExpired { watermark_ms: input.u64()? },
        10 => CommandFailure::RowDamaged,
        11 => CommandFailure::Restoring,
        12 => CommandFailure::RestoreOver,
        13 => CommandFailure::Locked,
        14 => CommandFailure::WrongType,
        _ => return Err(DecodeError("unknown failure of a command")),
    })
}
