//! What shards answer to the steps of a transaction, and the decision that its anchor keeps.

use super::Entry;
use super::rows::{NewRow, decode_rows, encode_rows, rows_bytes};
use crate::codec::{DecodeError, Reader, Writer};

/// The rows of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The version of all of them: above the counters that all locks reported.
    pub version: u64,
    /// In key order, each key once.
    pub rows: Vec<NewRow>,
}

/// The result of a [`TransactionStep`](super::TransactionStep).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// The keys are locked.
    Locked(Box<Locked>),
    /// Nothing was locked: other requests use the keys, or the transaction has ended here.
    Conflict,
    /// This command was the decision.
    Committed,
    /// The transaction had lost its locks: it never commits.
    Aborted,
    /// It has committed, and other shards may still lack these rows.
    Owed(Box<Decision>),
    /// Nothing is left to do in this shard.
    Done,
}

/// A shard as it was when keys were locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locked {
    /// Its version counter.
    pub version: u64,
    /// Its clock, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The longest value.
    pub value_bytes_max: u64,
    /// All guards of the lock hold.
    pub guards_hold: bool,
    /// The rows of the keys that the lock reads.
    pub rows: Vec<Option<Entry>>,
}

impl Decision {
    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.version);
        encode_rows(&self.rows, out);
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Decision, DecodeError> {
        Ok(Decision { version: input.u64()?, rows: decode_rows(input)? })
    }
}

impl TransactionOutcome {
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            TransactionOutcome::Locked(locked) => {
                locked.rows.iter().flatten().map(|entry| entry.value.len()).sum()
            }
            TransactionOutcome::Owed(decision) => rows_bytes(&decision.rows),
            _ => 0,
        }
    }

    /// The first byte is not 0.
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            TransactionOutcome::Locked(locked) => {
                out.u8(1);
                out.u64(locked.version);
                out.u64(locked.now_ms);
                out.u64(locked.value_bytes_max);
                out.bool(locked.guards_hold);
                out.list(&locked.rows, |entry, out| Entry::encode(entry.as_ref(), out));
            }
            TransactionOutcome::Conflict => out.u8(2),
            TransactionOutcome::Committed => out.u8(3),
            TransactionOutcome::Aborted => out.u8(4),
            TransactionOutcome::Owed(decision) => {
                out.u8(5);
                decision.encode(out);
            }
            TransactionOutcome::Done => out.u8(6),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<TransactionOutcome, DecodeError> {
        Ok(match input.u8()? {
            1 => TransactionOutcome::Locked(Box::new(Locked {
                version: input.u64()?,
                now_ms: input.u64()?,
                value_bytes_max: input.u64()?,
                guards_hold: input.bool()?,
                rows: input.list(1, Entry::decode)?,
            })),
            2 => TransactionOutcome::Conflict,
            3 => TransactionOutcome::Committed,
            4 => TransactionOutcome::Aborted,
            5 => TransactionOutcome::Owed(Box::new(Decision::decode(input)?)),
            6 => TransactionOutcome::Done,
            _ => return Err(DecodeError("unknown outcome of a transaction's step")),
        })
    }
}
