//! Commands: changes to a shard, and their encoding in log entries.
//!
//! A [`Command`] is what the Raft log replicates: the change itself, its origin, and the leader's
//! time. It contains everything that is needed to apply it, because every replica must reach the
//! same state from the same log.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `parts` | names, values, expiries and conditions |
//! | `outcome` | the results of writes, on which all replicas agree |
//! | `properties`, `times` | keys and sizes of a write; converting its times |
//! | `bundle` | several writes in one log entry |
//! | `members` | changes of the shard's members |
//! | `call` | programs of clients |
//! | `transaction`, `decision` | the steps of writes over several shards, and their outcomes |
//! | `rows` | what these, and batches with conditions, write |
//! | `restore` | bringing back the rows of a backup |
//! | `handover` | keys that move to a neighbour, when shards split or merge |
//! | `seen`, `changes` | how far a watcher has got, and what it gets next |
//! | `wire` | the encoding |
//!
//! Invariants:
//!
//! * The first byte of a command is the format version; a replica that does not know it stops
//!   rather than guesses.
//! * Time in a command is the leader's stamp, never the local clock. A row whose expiry is not
//!   after the stamp is absent for the command.
//!
//! What is absent: applying changes (`machine`), and limits on sizes (checked at admission).

mod bundle;
mod call;
mod changes;
mod decision;
mod handover;
mod members;
mod outcome;
mod parts;
mod properties;
mod restore;
mod rows;
mod seen;
mod times;
mod transaction;
mod wire;

pub use bundle::{BUNDLED_BYTES_MAX, BUNDLED_WRITES_MAX, Bundle, Commands};
pub use call::{Call, Called, CalledRow};
pub use changes::{Changes, Happened, KeyChange};
pub use decision::{Decision, Locked, TransactionOutcome};
pub use handover::{HandedPiece, Handover, HandoverOutcome, HandoverRole, HandoverStep};
pub use members::{MembersChange, configuration_in};
pub(crate) use outcome::CLOSED;
pub use outcome::{CommandFailure, StepOutcome, WriteOutcome};
pub use parts::{Entry, Expect, Expiry, Guard, Origin};
pub(crate) use properties::Claim;
pub(crate) use restore::range_bytes;
pub use restore::{RestoreStep, Restores, Restoring};
pub(crate) use rows::rows_bytes;
pub use rows::{NewRow, Requirement};
pub use seen::Seen;
pub use transaction::{Lock, Transaction, TransactionId, TransactionStep};

use crate::codec::{DecodeError, Reader, Writer};
use crate::format::{FORMAT_NEWEST, Format};
use bytes::{Bytes, BytesMut};
use flotilla_storage::KeyRange;

/// The first byte of a command.
pub const COMMAND_VERSION: u8 = 2;

/// The condition for setting an expiry. A key without expiry counts as one that expires at
/// infinity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpireCondition {
    /// Always.
    Always,
    /// Only when the key does not expire yet.
    IfNone,
    /// Only when the key expires already.
    IfSome,
    /// Only when the new expiry is later.
    IfGreater,
    /// Only when the new expiry is earlier.
    IfLess,
    /// Only when the key expires already and the new expiry is earlier.
    IfSomeAndLess,
}

/// The condition for a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    Always,
    /// Only if the key is absent.
    IfAbsent,
    /// Only if the key exists.
    IfPresent,
}

/// One change of an atomic batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchChange {
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Removes a key; no effect if it is absent.
    Delete {
        /// The key.
        key: Bytes,
    },
}

impl BatchChange {
    /// The key that the change touches.
    pub fn key(&self) -> &Bytes {
        match self {
            BatchChange::Put { key, .. } | BatchChange::Delete { key } => key,
        }
    }
}

/// A change. In a log all its keys lie in one shard; the router makes a transaction of one that needs several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Stores a value, under a condition.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The condition.
        condition: Condition,
        /// Whether the outcome contains the previous value.
        return_previous: bool,
        /// The effect on the key's expiry.
        expiry: Expiry,
    },
    /// Removes keys and counts those that existed.
    Delete {
        /// The keys; one listed twice counts once.
        keys: Vec<Bytes>,
    },
    /// Stores or removes a value if the current one is as expected.
    CompareAndSwap {
        /// The key.
        key: Bytes,
        /// The expected current value.
        expect: Expect,
        /// The new value; `None` removes the key.
        new: Option<Bytes>,
        /// The effect on the key's expiry.
        expiry: Expiry,
    },
    /// Adds to a decimal integer and keeps the expiry; an absent key counts as 0.
    Add {
        /// The key.
        key: Bytes,
        /// The summand, may be negative.
        delta: i64,
    },
    /// Adds to a decimal number and keeps the expiry; an absent key counts as 0.
    AddFloat {
        /// The key.
        key: Bytes,
        /// The summand, in decimal.
        delta: Bytes,
    },
    /// Appends to a value and keeps the expiry; an absent key counts as empty.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Overwrites a part of a value and keeps the expiry; an absent key counts as empty, and a gap
    /// between the end of a short value and the offset is filled with zero bytes. Writing no bytes
    /// changes nothing.
    SetRange {
        /// The key.
        key: Bytes,
        /// The offset of the first byte.
        offset: u64,
        /// The new bytes.
        value: Bytes,
    },
    /// Sets or removes the expiry of an existing key.
    Expire {
        /// The key.
        key: Bytes,
        /// The new expiry.
        expiry: Expiry,
        /// The condition; [`Expiry::Never`] and [`Expiry::Keep`] have none.
        condition: ExpireCondition,
        /// Whether the outcome contains the value.
        return_value: bool,
    },
    /// Removes a key and returns its value.
    Take {
        /// The key.
        key: Bytes,
    },
    /// Moves a value, with its expiry, to another key.
    Rename {
        /// The old key; fails if it is absent.
        from: Bytes,
        /// The new key.
        to: Bytes,
        /// Only if the new key is absent.
        only_if_absent: bool,
    },
    /// Copies a value, with its expiry, to another key.
    Copy {
        /// The source key; no effect if it is absent.
        from: Bytes,
        /// The target key.
        to: Bytes,
        /// Also if the target key exists.
        replace: bool,
    },
    /// Several changes at once, all or none, in order. Puts of a batch do not expire.
    Batch {
        /// The changes.
        changes: Vec<BatchChange>,
        /// Only if all keys are absent.
        if_all_absent: bool,
    },
    /// Several writes and reads at once, in order, if all guards hold. Each sees the effects of
    /// those before it; one that fails does not affect the others.
    Atomic {
        /// Conditions on keys.
        guards: Vec<Guard>,
        /// The writes and reads.
        steps: Vec<Step>,
    },
    /// Removes those of the keys that have expired. No visible change for readers.
    Reap {
        /// The keys to check.
        keys: Vec<Bytes>,
    },
    /// Removes every key of a range that the shard holds.
    DeleteRange {
        /// Clipped to the shard's own range when applied.
        range: KeyRange,
    },
    /// Runs a program on the leader. Only between nodes, never in a log.
    Call(Box<Call>),
    /// What programs have done. From format 10 on.
    Called(Box<Called>),
    /// A step of a restore. From format 10 on.
    Restore {
        /// The number of the restore, drawn at random.
        restore: u64,
        /// The part that the shard holds.
        range: KeyRange,
        /// The step. Boxed, because it is rare and long.
        step: Box<RestoreStep>,
    },
    /// Writes rows, in order, if all requirements hold before. From format 15 on.
    Conditional {
        /// Conditions on keys.
        requirements: Vec<Requirement>,
        /// The changes.
        rows: Vec<NewRow>,
    },
    /// A step of a write over several shards. From format 15 on.
    Transaction {
        /// Determines the shard.
        range: KeyRange,
        /// The step.
        step: Box<TransactionStep>,
    },
    /// A step by which keys move between two shards. It is addressed to a group. From format 16 on.
    Handover(Box<HandoverStep>),
    /// Several writes in order, if all requirements hold before; none if one of them fails. Its outcome is that of an atomic
    /// write, up to the step that has failed. From format 17 on.
    Steps {
        /// Conditions on keys.
        requirements: Vec<Requirement>,
        /// Puts, deletions, batches, sums and expiries. The router also takes deletions of ranges: it locks these, and
        /// deletes their keys one by one.
        steps: Vec<Write>,
    },
    /// Has the shard keep the changes of a range for an hour. Its outcome is that of a batch, with the shard's version.
    /// From format 17 on.
    Watch {
        /// The part that the shard holds.
        range: KeyRange,
    },
    /// Removes pages of collections that no longer exist. Only leaders write it. From format 19 on.
    Sweep {
        /// Their stored keys.
        pages: Vec<Bytes>,
    },
}

/// One step of [`Write::Atomic`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Any write of single keys but [`Write::Atomic`].
    Write(Write),
    /// Reads a value.
    Get {
        /// The key.
        key: Bytes,
    },
}

/// The change that a log entry makes to a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A client's change.
    Write(Write),
    /// Advances the time: rows that expire at the stamp or earlier have expired. The shard's clock
    /// is never behind `ms`, which leaders before 0.2 set ahead of it, because they served reads up
    /// to there by their own clocks.
    Ceiling {
        /// Milliseconds since the Unix epoch.
        ms: u64,
    },
    /// Advances the time, like [`Change::Ceiling`]. Only in shards that have risen.
    Time {
        /// The offset of the shard's clock from the median of the nodes' wall clocks, in
        /// milliseconds: the clock continues from there after all replicas were restarted.
        ahead_ms: i64,
    },
    /// Raises the shard to this format. Written only when every member of the cluster has marked
    /// its directory as one of a release that reads it.
    RaiseFormat {
        /// The new format; no effect if it is lower than the shard's.
        format: Format,
    },
    /// Changes the members of the shard. Only in shards that have risen. Boxed, because it is rare
    /// and long.
    Members(Box<MembersChange>),
}

/// A change with its context, as the log contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The session of the caller; all zero for changes without a client.
    pub origin: Origin,
    /// The shard's clock when the leader accepted the command, milliseconds since the Unix epoch;
    /// within one group stamps never decrease.
    pub stamp_ms: u64,
    /// The limit on values when the command was accepted: it is part of the command so that
    /// replicas with different settings still agree on the result of an append.
    pub value_bytes_max: u64,
    /// The change.
    pub change: Change,
}

impl Command {
    /// The bytes of a client's write. Never empty: in Raft an empty payload is a new leader's own
    /// entry.
    pub fn encode_write(
        origin: &Origin,
        stamp_ms: u64,
        value_bytes_max: u64,
        write: &Write,
    ) -> Bytes {
        let mut buffer = BytesMut::with_capacity(80 + write.payload_bytes() as usize);
        let mut out = Writer::new(&mut buffer);
        encode_header(origin, stamp_ms, value_bytes_max, &mut out);
        write.encode(&mut out);
        buffer.freeze()
    }

    /// The bytes of a command.
    pub fn encode(&self) -> Bytes {
        match &self.change {
            Change::Write(write) => {
                Command::encode_write(&self.origin, self.stamp_ms, self.value_bytes_max, write)
            }
            Change::Ceiling { ms } => self.encode_number(CEILING, *ms),
            Change::Time { ahead_ms } => self.encode_number(TIME, ahead_ms.cast_unsigned()),
            Change::RaiseFormat { format } => self.encode_number(RAISE_FORMAT, u64::from(*format)),
            Change::Members(change) => {
                let mut buffer = BytesMut::with_capacity(256);
                let mut out = Writer::new(&mut buffer);
                encode_header(&self.origin, self.stamp_ms, self.value_bytes_max, &mut out);
                out.u8(MEMBERS);
                change.encode(&mut out);
                buffer.freeze()
            }
        }
    }

    fn encode_number(&self, kind: u8, number: u64) -> Bytes {
        let mut buffer = BytesMut::with_capacity(64);
        let mut out = Writer::new(&mut buffer);
        encode_header(&self.origin, self.stamp_ms, self.value_bytes_max, &mut out);
        out.u8(kind);
        out.u64(number);
        buffer.freeze()
    }

    /// Reads the bytes that [`Command::encode`] wrote; keys and values are slices of `payload`. A log entry
    /// may be a bundle instead: see [`Commands`].
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing, left over, or of an unknown version.
    pub fn decode(payload: Bytes) -> Result<Command, DecodeError> {
        let mut input = Reader::new(payload);
        if input.u8()? != COMMAND_VERSION {
            return Err(DecodeError("a command of an unknown version: a newer release wrote it"));
        }
        let origin = Origin::decode(&mut input)?;
        let stamp_ms = input.u64()?;
        let value_bytes_max = input.u64()?;
        let change = match input.peek() {
            Some(CEILING) => {
                input.u8()?;
                Change::Ceiling { ms: input.u64()? }
            }
            Some(TIME) => {
                input.u8()?;
                Change::Time { ahead_ms: input.u64()?.cast_signed() }
            }
            Some(RAISE_FORMAT) => {
                input.u8()?;
                let format = Format::try_from(input.u64()?).ok();
                let known = format.filter(|format| *format <= FORMAT_NEWEST);
                let unknown = DecodeError("the shard has risen to a format of a newer release");
                Change::RaiseFormat { format: known.ok_or(unknown)? }
            }
            Some(MEMBERS) => {
                input.u8()?;
                Change::Members(Box::new(MembersChange::decode(&mut input)?))
            }
            _ => Change::Write(Write::decode(&mut input)?),
        };
        input.finish()?;
        Ok(Command { origin, stamp_ms, value_bytes_max, change })
    }
}

/// Kinds from here on are not client writes.
const CEILING: u8 = 129;
const RAISE_FORMAT: u8 = 130;
const TIME: u8 = 131;
const MEMBERS: u8 = 132;
const BUNDLE: u8 = 133;

/// The place of the kind in a command: behind its version, four fields of the origin, and two numbers.
const KIND_AT: usize = 1 + 6 * 8;

fn encode_header(origin: &Origin, stamp_ms: u64, value_bytes_max: u64, out: &mut Writer<'_>) {
    out.u8(COMMAND_VERSION);
    origin.encode(out);
    out.u64(stamp_ms);
    out.u64(value_bytes_max);
}
