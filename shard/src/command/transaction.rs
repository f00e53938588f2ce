//! The steps of a transaction, which is a write whose keys lie in several shards, and their outcomes.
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

use super::{Entry, Guard, NewRow, Origin, WriteOutcome};
use crate::codec;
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

codec! { struct TransactionId { session, sequence } }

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

codec! { struct Transaction { name, anchor, lifetime_ms } }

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

codec! { struct Lock { transaction, keys, reads, guards, ranges, waits, stores } }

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
    /// That of the transaction with this name.
    pub fn of(name: &Origin) -> TransactionId {
        TransactionId { session: name.session, sequence: name.sequence }
    }
}

impl Transaction {
    /// Its id.
    pub fn id(&self) -> TransactionId {
        TransactionId::of(&self.name)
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
}

/// The rows of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The version of all of them: above the counters that all locks reported.
    pub version: u64,
    /// In key order, each key once.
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
    /// This command was the decision.
    Committed,
    /// The transaction had lost its locks: it never commits.
    Aborted,
    /// It has committed, and other shards may still lack these rows.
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

codec! { struct Locked { version, now_ms, value_bytes_max, guards_hold, rows } }
