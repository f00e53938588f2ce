//! The steps of a transaction, which is a write whose keys lie in several shards, and their outcomes.
//!
//! A router coordinates a transaction, by two-phase locking:
//!
//! 1. [`TransactionStep::Lock`] goes to each shard, which answers with the rows that the write
//!    needs.
//! 2. The router runs the write over these rows. [`TransactionStep::Commit`] in the log of the
//!    *anchor*, the shard of one of the keys, is the commit point. The anchor applies its own rows,
//!    and keeps those of the other participants.
//! 3. The other participants get their rows with [`TransactionStep::Release`], and the anchor
//!    [forgets](TransactionStep::Forget) the transaction.
//!
//! If the coordinator dies, any other router [resolves](TransactionStep::Resolve) the transaction
//! at the anchor, and does the third step. Timeouts decide when that happens, but never a
//! transaction's outcome.
//!
//! What is absent: applying the steps (`machine::transactions`), and waiting for locks (`replica::locks`).

use super::{Entry, Guard, NewRow, Origin, WriteOutcome};
use crate::codec;
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// Identifies a transaction in all shards. After an abort, the write is retried as a new
/// transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// The session of the coordinating router.
    pub session: u64,
    /// The transaction's sequence number in that session.
    pub sequence: u64,
}

codec! { struct TransactionId { session, sequence } }

/// The information needed to resolve a transaction without its coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The transaction's request id. Shards record it like that of a write, so that a delayed
    /// [`Lock`] takes no locks.
    pub name: Origin,
    /// The anchor key. Its shard holds the commit decision.
    pub anchor: Bytes,
    /// A leader that has seen the transaction for this long asks for it to be resolved. Each
    /// further [`Lock`] restarts that time, even one without keys.
    pub lifetime_ms: u32,
}

codec! { struct Transaction { name, anchor, lifetime_ms } }

/// An all-or-nothing request to lock keys of one shard, in addition to any that the transaction
/// already holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The transaction that takes the locks.
    pub transaction: Transaction,
    /// Keys to lock without reading their rows.
    pub keys: Vec<Bytes>,
    /// Keys to lock and read; the outcome contains their rows.
    pub reads: Vec<Bytes>,
    /// Keys to lock and check; the outcome says whether all have the expected versions.
    pub guards: Vec<Guard>,
    /// Ranges to lock, including their absent keys.
    ///
    /// From format 21 on, an empty range among them asks for *shared* locks on the ranges after it, and on the keys of
    /// `reads` and `guards`. The locks on `keys` are always exclusive.
    pub ranges: Vec<KeyRange>,
    /// Wait for other transactions instead of reporting a conflict. To avoid deadlock, only for a
    /// transaction that holds no greater keys.
    pub waits: bool,
    /// The transaction may store values. A full disk refuses it at this step, because later steps
    /// cannot be refused.
    pub stores: bool,
}

codec! { struct Lock { transaction, keys, reads, guards, ranges, waits, stores } }

/// One step of a transaction in one shard. Every step may be retried after it has taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// Locks keys, unless the transaction has already ended in this shard.
    Lock(Lock),
    /// Commits, if the transaction still holds the lock on its anchor key and the command is no
    /// duplicate. Releases the locks in any case.
    Commit {
        /// The transaction.
        id: TransactionId,
        /// The rows of the anchor.
        rows: Vec<NewRow>,
        /// The commit version, and the rows that are owed to the other shards.
        owed: Decision,
        /// The outcome that retries of the write receive.
        reply: WriteOutcome,
    },
    /// Aborts the transaction in its anchor, unless it has committed.
    Resolve {
        /// The transaction.
        name: Origin,
    },
    /// Releases the locks of a transaction that has committed, or never will.
    Release {
        /// The transaction.
        name: Origin,
        /// The transaction's rows for this shard, if any.
        decision: Decision,
    },
    /// Drops the anchor's records of these transactions, whose rows all shards have received.
    Forget(Vec<TransactionId>),
}

codec! {
    enum TransactionStep, unknown "unknown step of a transaction" {
        [1] => Lock(lock) size(lock.all_keys().map(Bytes::len).sum::<usize>() + lock.ranges.payload_len()),
        [2] => Commit { id, rows, owed, reply },
        [3] => Resolve { name },
        [4] => Release { name, decision },
        [5] => Forget(ids) size(size_of_val(&ids[..])),
    }
}

impl TransactionId {
    /// The id of the transaction whose request id is `name`.
    pub fn of(name: &Origin) -> TransactionId {
        TransactionId { session: name.session, sequence: name.sequence }
    }
}

impl Transaction {
    /// The transaction's id.
    pub fn id(&self) -> TransactionId {
        TransactionId::of(&self.name)
    }
}

impl Lock {
    /// The ranges to lock exclusively and, if the request shares what it reads, the other ones.
    pub(crate) fn ranges_by_mode(&self) -> (&[KeyRange], Option<&[KeyRange]>) {
        match self.ranges.iter().position(|range| *range == KeyRange::empty()) {
            Some(at) => (&self.ranges[..at], Some(&self.ranges[at + 1..])),
            None => (&self.ranges, None),
        }
    }

    /// True if the request asks for shared locks on what it only reads.
    pub(crate) fn shares_reads(&self) -> bool {
        self.ranges_by_mode().1.is_some()
    }

    /// The keys whose rows are read: for the outcome, or to check a guard.
    pub fn read_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.reads.iter().chain(self.guards.iter().map(|guard| &guard.key))
    }

    /// True if the request locks the anchor key.
    pub(crate) fn has_anchor(&self) -> bool {
        let anchor = &self.transaction.anchor;
        self.all_keys().any(|key| key == anchor) || self.ranges.iter().any(|it| it.contains(anchor))
    }

    /// All single keys.
    pub fn all_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain(self.read_keys())
    }
}

impl TransactionStep {
    /// The transaction whose locks the step takes or releases.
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

    /// The rows that the step writes in its own shard.
    pub(crate) fn rows(&self) -> &[NewRow] {
        match self {
            TransactionStep::Commit { rows, .. } => rows,
            TransactionStep::Release { decision, .. } => &decision.rows,
            _ => &[],
        }
    }

    /// True if `outcome` has the right type for this step, apart from failures.
    pub(super) fn is_answered_by(&self, outcome: &WriteOutcome) -> bool {
        use TransactionOutcome::{Conflict, Done, Locked, Owed};
        match (self, outcome) {
            // A retried commit gets the stored reply of the first write with its request id.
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
}

/// The rows of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The commit version of all rows: above the version counters that all locked shards reported.
    pub version: u64,
    /// The rows in key order, each key once. A group commit lists those of each write in turn, with rising versions.
    pub rows: Vec<NewRow>,
}

codec! { struct Decision { version, rows } }

/// The result of a [`TransactionStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// The keys are locked.
    Locked(Box<Locked>),
    /// Nothing was locked: other requests use the keys, or the transaction has ended here.
    Conflict,
    /// This command committed the transaction.
    Committed,
    /// The transaction had lost its locks: it never commits.
    Aborted,
    /// The transaction has committed, and other shards may still lack these rows.
    Owed(Box<Decision>),
    /// Nothing is left to do in this shard.
    Done,
}

codec! {
    // Tags 0 and 32 are taken: see the table of `WriteOutcome`.
    enum TransactionOutcome, unknown "unknown outcome of a transaction's step" {
        [1] => Locked(locked),
        [2] => Conflict,
        [3] => Committed,
        [4] => Aborted,
        [5] => Owed(decision),
        [6] => Done,
    }
}

/// The state of a shard at the moment when a transaction locked keys in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locked {
    /// The shard's version counter.
    pub version: u64,
    /// The shard's clock, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Maximum size of a value.
    pub value_bytes_max: u64,
    /// All guards of the lock hold.
    pub guards_hold: bool,
    /// The rows of the keys that the lock reads.
    pub rows: Vec<Option<Entry>>,
}

codec! { struct Locked { version, now_ms, value_bytes_max, guards_hold, rows } }
