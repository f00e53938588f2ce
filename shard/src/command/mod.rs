//! Commands: changes to a shard, and their encoding in log entries.
//!
//! A [`Command`] is what the Raft log replicates: the change itself, its origin, and the leader's
//! time. It contains everything that is needed to apply it, because every replica must reach the
//! same state from the same log.
//!
//! | file | subject |
//! | --- | --- |
//! | `write` | the writes of clients |
//! | `outcome` | their results, on which all replicas agree |
//! | `operands` | origins, entries, expiries, conditions and rows, which several of these contain |
//! | `properties` | the keys that a write reads and changes, and the format that it needs |
//! | `expiry_times` | converting expiry times between the clocks of clients and of the shard |
//! | `bundle` | several writes in one log entry |
//! | `members` | changes of the shard's members |
//! | `call` | programs that the leader executes, and their effects |
//! | `transaction` | the steps of writes over several shards |
//! | `group_rows` | the rows of a transaction that carries several writes |
//! | `restore` | loading the rows of a backup |
//! | `handover` | moving keys to a neighbour, when shards split or merge |
//! | `watch` | changes of watched keys, and the position of a watcher |
//!
//! The encoding of each type stands next to it: see [`codec!`](crate::codec!).
//!
//! Invariants:
//!
//! * The first byte of a command is the format version; a replica that does not know it stops
//!   rather than guesses.
//! * Time in a command is the leader's timestamp, never the local clock. A row whose expiry is not
//!   after that timestamp is absent for the command.
//!
//! What is absent: applying changes (`machine`), and limits on sizes (checked at admission).

mod bundle;
mod call;
mod expiry_times;
mod group_rows;
mod handover;
mod members;
mod operands;
mod outcome;
mod properties;
mod restore;
mod transaction;
mod watch;
mod write;

pub use bundle::{BUNDLED_BYTES_MAX, BUNDLED_WRITES_MAX, Bundle, Commands};
pub use call::{Call, Called, CalledRow};
pub(crate) use group_rows::versioned_rows;
pub use handover::{
    GiftState, HandedPiece, Handover, HandoverOutcome, HandoverRole, HandoverStep, OfferedGift,
    StagedPages,
};
pub use members::{MembersChange, configuration_in};
pub use operands::{Entry, Expect, Expiry, Guard, NewRow, Origin, Requirement};
pub(crate) use outcome::RESTORING_MESSAGE;
pub use outcome::{CommandFailure, StepOutcome, WriteOutcome};
pub(crate) use properties::Claim;
pub use restore::{RestoreStep, Restores, Restoring};
pub use transaction::{
    Decision, Lock, Locked, Transaction, TransactionId, TransactionOutcome, TransactionStep,
};
pub use watch::{Changes, Happened, KeyChange, Seen, WatchKind};
pub use write::{BatchChange, Condition, ExpireCondition, Step, Write};

use crate::codec;
use crate::codec::{DecodeError, Reader, Writer};
use crate::format::Format;
use bytes::{Bytes, BytesMut};

/// The first byte of a command.
pub const COMMAND_VERSION: u8 = 2;

/// The change that a log entry makes to a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A client's change.
    Write(Write),
    /// Advances the time: rows that expire at or before the command's timestamp have expired. The
    /// shard's clock is never behind `ms`. Leaders before 0.2 set `ms` ahead of the clock, because
    /// they served reads up to then by their own clocks.
    Ceiling {
        /// Milliseconds since the Unix epoch.
        ms: u64,
    },
    /// Advances the time, like [`Change::Ceiling`]. Only in shards upgraded beyond the oldest
    /// format.
    Time {
        /// The offset of the shard's clock from the median of the nodes' wall clocks, in
        /// milliseconds: the clock continues from there after all replicas were restarted.
        ahead_ms: i64,
    },
    /// Upgrades the shard to this format. Written only after every node of the cluster has marked
    /// its data directory as belonging to a release that reads the format.
    RaiseFormat {
        /// The new format; no effect if it is lower than the shard's.
        format: Format,
    },
    /// Changes the members of the shard. Only in shards upgraded beyond the oldest format. Boxed,
    /// because it is rare and large.
    Members(Box<MembersChange>),
    /// Has every replica sum a slice of its rows, for a [comparison](crate::comparison). Changes nothing but the time.
    /// From format 20 on.
    Compare(Box<Slice>),
    /// Makes the shard keep this kind of changes of all its keys for an hour. A leader writes it
    /// while watchers ask for them. From format 20 on.
    Watch(WatchKind),
}

/// The rows that replicas sum at one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    /// A random number that names the sums.
    pub id: u64,
    /// The key, alias or page name of the row before the slice; `None` for the first slice.
    pub after: Option<Bytes>,
    /// The slice ends with the row at which it reaches this size.
    pub bytes_max: u32,
}

codec! { struct Slice { id, after, bytes_max } }

const MEMBERS: u8 = 132;
/// The tag that marks an entry as a [`Bundle`], in place of the tag of a change.
const BUNDLE: u8 = 133;

codec! {
    #[inline]
    enum Change {
        [129] => Ceiling { ms },
        [130] => RaiseFormat { format via known_format },
        [131] => Time { ahead_ms },
        [MEMBERS] => Members(change),
        [134] => Compare(slice),
        [140] => Watch(kind),
        [] => Write(write),
    }
}

/// A format as a u64. Decoding refuses one that this release cannot read.
mod known_format {
    use crate::codec::{DecodeError, Reader, Writer};
    use crate::format::{FORMAT_NEWEST, Format};

    pub(super) fn encode(format: &Format, out: &mut Writer<'_>) {
        out.u64(u64::from(*format));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Format, DecodeError> {
        let format = Format::try_from(input.u64()?).ok();
        let known = format.filter(|format| *format <= FORMAT_NEWEST);
        known.ok_or(DecodeError("the shard was upgraded to a format of a newer release"))
    }
}

/// A change with its context, as the log contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The session of the caller; all zero for changes without a client.
    pub origin: Origin,
    /// The shard's clock when the leader accepted the command, in milliseconds since the Unix
    /// epoch. Timestamps never decrease within a group.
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
        let capacity = match &self.change {
            Change::Write(write) => 80 + write.payload_bytes() as usize,
            Change::Members(_) => 256,
            _ => 64,
        };
        let mut buffer = BytesMut::with_capacity(capacity);
        let mut out = Writer::new(&mut buffer);
        encode_header(&self.origin, self.stamp_ms, self.value_bytes_max, &mut out);
        out.put(&self.change);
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
        let origin = input.take()?;
        let stamp_ms = input.u64()?;
        let value_bytes_max = input.u64()?;
        let change = input.take()?;
        input.finish()?;
        Ok(Command { origin, stamp_ms, value_bytes_max, change })
    }
}

/// Offset of the change's tag in an encoded command: after the version byte, the four fields of the
/// origin, the timestamp and the value limit.
const KIND_AT: usize = 1 + 6 * 8;

fn encode_header(origin: &Origin, stamp_ms: u64, value_bytes_max: u64, out: &mut Writer<'_>) {
    out.u8(COMMAND_VERSION);
    out.put(origin);
    out.u64(stamp_ms);
    out.u64(value_bytes_max);
}
