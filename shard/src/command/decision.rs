//! What shards answer to the steps of a transaction, and the decision that its anchor keeps.

use super::Entry;
use super::rows::NewRow;
use crate::codec;

/// The rows of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The version of all of them: above the counters that all locks reported.
    pub version: u64,
    /// In key order, each key once.
    pub rows: Vec<NewRow>,
}

codec! { struct Decision { version, rows } }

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
