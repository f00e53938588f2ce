//! The steps of a transaction: a write whose keys lie in several shards.
//!
//! A router coordinates it, by two-phase locking:
//!
//! 1. [`TransactionStep::Lock`] to each shard, which answers with the rows that the write needs.
//! 2. The router runs the write over these. [`TransactionStep::Commit`] in the log of the *anchor*, the shard of one
//!    of the keys, is the decision. The anchor stores its own rows, and keeps those of the others.
//! 3. The others get their rows with [`TransactionStep::Release`], and the anchor [forgets](TransactionStep::Forget).
//!
//! If the router dies, any other one [resolves](TransactionStep::Resolve) the transaction at the anchor, and does the
//! third step. So time decides when that happens, but never how a transaction ends.
//!
//! What is absent: applying the steps (`machine::transactions`), and waiting for locks (`replica::locks`).

use super::parts::{decode_guards, encode_guards};
use super::restore::range_bytes;
use super::rows::{NewRow, decode_rows, encode_rows, rows_bytes};
use super::{Decision, Guard, Origin, TransactionOutcome, WriteOutcome};
use crate::codec::{DecodeError, Reader, Writer};
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// Identifies a transaction in all shards. If it is aborted, its write goes on as another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// The session of its router.
    pub session: u64,
    /// Its number in that session.
    pub sequence: u64,
}

/// What is needed to end a transaction without its router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Shards record it like the name of a write, so that a late [`Lock`] does not lock.
    pub name: Origin,
    /// The shard of this key decides.
    pub anchor: Bytes,
    /// A leader that has seen it for so long has it resolved.
    pub lifetime_ms: u32,
}

/// Keys of one shard that a transaction locks: all of them, or none. They add to those that it has locked before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Whose locks they are.
    pub transaction: Transaction,
    /// Keys whose rows are not needed.
    pub keys: Vec<Bytes>,
    /// Keys whose rows are in the outcome.
    pub reads: Vec<Bytes>,
    /// Keys of which the outcome says whether they are as expected.
    pub guards: Vec<Guard>,
    /// Ranges, including the keys that are absent there.
    pub ranges: Vec<KeyRange>,
    /// Wait for other transactions, instead of a conflict. Only for one that holds no greater keys.
    pub waits: bool,
    /// The transaction may store values: a full disk refuses it here, since it cannot later.
    pub stores: bool,
}

/// One step in one shard. Each may come again, after it had its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// Locks keys, unless the transaction has ended here.
    Lock(Lock),
    /// Decides, if the transaction still has the lock of its anchor key and the command's origin is new. The locks end in
    /// any case.
    Commit {
        /// The transaction.
        id: TransactionId,
        /// The rows of the anchor.
        rows: Vec<NewRow>,
        /// The version of all rows, and those of the other shards.
        owed: Decision,
        /// What repetitions of the write get.
        reply: WriteOutcome,
    },
    /// Aborts the transaction in its anchor, unless it has committed.
    Resolve {
        /// The transaction.
        name: Origin,
    },
    /// Ends the locks of a transaction that has committed, or never will.
    Release {
        /// The transaction.
        name: Origin,
        /// Its rows in this shard, if any.
        decision: Decision,
    },
    /// All shards have the rows of these transactions.
    Forget(Vec<TransactionId>),
}

impl TransactionId {
    /// That of the transaction with this name.
    pub fn of(name: &Origin) -> TransactionId {
        TransactionId { session: name.session, sequence: name.sequence }
    }

    fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.session);
        out.u64(self.sequence);
    }

    fn decode(input: &mut Reader) -> Result<TransactionId, DecodeError> {
        Ok(TransactionId { session: input.u64()?, sequence: input.u64()? })
    }
}

impl Transaction {
    /// Its id.
    pub fn id(&self) -> TransactionId {
        TransactionId::of(&self.name)
    }

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        self.name.encode(out);
        out.bytes(&self.anchor);
        out.u32(self.lifetime_ms);
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Transaction, DecodeError> {
        let name = Origin::decode(input)?;
        Ok(Transaction { name, anchor: input.bytes()?, lifetime_ms: input.u32()? })
    }
}

impl Lock {
    /// The keys whose rows are looked at.
    pub fn read_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.reads.iter().chain(self.guards.iter().map(|guard| &guard.key))
    }

    /// True if it locks the anchor key.
    pub(crate) fn has_anchor(&self) -> bool {
        let anchor = &self.transaction.anchor;
        self.all_keys().any(|key| key == anchor) || self.ranges.iter().any(|it| it.contains(anchor))
    }

    /// All single keys.
    pub fn all_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain(self.read_keys())
    }

    fn encode(&self, out: &mut Writer<'_>) {
        self.transaction.encode(out);
        out.keys(&self.keys);
        out.keys(&self.reads);
        encode_guards(&self.guards, out);
        out.ranges(&self.ranges);
        out.bool(self.waits);
        out.bool(self.stores);
    }

    fn decode(input: &mut Reader) -> Result<Lock, DecodeError> {
        Ok(Lock {
            transaction: Transaction::decode(input)?,
            keys: input.keys()?,
            reads: input.keys()?,
            guards: decode_guards(input)?,
            ranges: input.ranges()?,
            waits: input.bool()?,
            stores: input.bool()?,
        })
    }
}

impl TransactionStep {
    /// The transaction whose locks the step takes or ends.
    pub fn id(&self) -> Option<TransactionId> {
        match self {
            TransactionStep::Lock(lock) => Some(lock.transaction.id()),
            TransactionStep::Commit { id, .. } => Some(*id),
            TransactionStep::Resolve { name } | TransactionStep::Release { name, .. } => {
                Some(TransactionId::of(name))
            }
            TransactionStep::Forget(_) => None,
        }
    }

    /// The rows that it writes in its shard.
    pub(crate) fn rows(&self) -> &[NewRow] {
        match self {
            TransactionStep::Commit { rows, .. } => rows,
            TransactionStep::Release { decision, .. } => &decision.rows,
            _ => &[],
        }
    }

    /// True if it writes, or keeps for other shards, the head or a page of a collection.
    pub(super) fn has_collections(&self) -> bool {
        let owed =
            if let TransactionStep::Commit { owed, .. } = self { &owed.rows[..] } else { &[] };
        self.rows().iter().chain(owed).any(NewRow::is_of_collection)
    }

    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            TransactionStep::Lock(lock) => {
                let ranges = lock.ranges.iter().map(range_bytes);
                lock.all_keys().map(Bytes::len).chain(ranges).sum()
            }
            TransactionStep::Commit { rows, owed, reply, .. } => {
                rows_bytes(rows) + rows_bytes(&owed.rows) + reply.payload_bytes() as usize
            }
            TransactionStep::Resolve { .. } => 0,
            TransactionStep::Release { decision, .. } => rows_bytes(&decision.rows),
            TransactionStep::Forget(ids) => size_of_val(&ids[..]),
        }
    }

    /// True if `outcome` has the right type for this step, apart from failures.
    pub(super) fn is_answered_by(&self, outcome: &WriteOutcome) -> bool {
        use TransactionOutcome::{Conflict, Done, Locked, Owed};
        match (self, outcome) {
            // A repetition gets the reply of the write that first had its name.
            (TransactionStep::Commit { .. }, _) => true,
            (TransactionStep::Lock(lock), WriteOutcome::Transaction(Locked(locked))) => {
                lock.reads.len() == locked.rows.len()
            }
            (TransactionStep::Lock(_), WriteOutcome::Transaction(outcome)) => *outcome == Conflict,
            (TransactionStep::Resolve { .. }, WriteOutcome::Transaction(Owed(_)))
            | (TransactionStep::Release { .. }, WriteOutcome::Transaction(Conflict))
            | (_, WriteOutcome::Transaction(Done)) => true,
            _ => false,
        }
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        match self {
            TransactionStep::Lock(lock) => {
                out.u8(1);
                lock.encode(out);
            }
            TransactionStep::Commit { id, rows, owed, reply } => {
                out.u8(2);
                id.encode(out);
                encode_rows(rows, out);
                owed.encode(out);
                reply.encode(out);
            }
            TransactionStep::Resolve { name } => {
                out.u8(3);
                name.encode(out);
            }
            TransactionStep::Release { name, decision } => {
                out.u8(4);
                name.encode(out);
                decision.encode(out);
            }
            TransactionStep::Forget(ids) => {
                out.u8(5);
                out.list(ids, TransactionId::encode);
            }
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<TransactionStep, DecodeError> {
        Ok(match input.u8()? {
            1 => TransactionStep::Lock(Lock::decode(input)?),
            2 => TransactionStep::Commit {
                id: TransactionId::decode(input)?,
                rows: decode_rows(input)?,
                owed: Decision::decode(input)?,
                reply: WriteOutcome::decode(input)?,
            },
            3 => TransactionStep::Resolve { name: Origin::decode(input)? },
            4 => TransactionStep::Release {
                name: Origin::decode(input)?,
                decision: Decision::decode(input)?,
            },
            5 => TransactionStep::Forget(input.list(16, TransactionId::decode)?),
            _ => return Err(DecodeError("unknown step of a transaction")),
        })
    }
}
