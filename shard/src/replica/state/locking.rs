//! What a leader knows about locks beyond those that are applied, and the requests that wait for them.

use crate::command::{Transaction, TransactionId, Write};
use crate::machine::Locks;
use crate::replica::reads::ReadRequest;
use crate::request::{Operation, Request};
use flotilla_raft::{Index, Time};
use flotilla_storage::KeyRange;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

/// See the module's documentation. Reset when the leadership changes.
#[derive(Default)]
pub struct Locking {
    /// Steps that end locks, until the end of the turn.
    pub ends: VecDeque<Request>,
    /// The steps in the log that are not applied yet.
    pub steps: VecDeque<(Index, TransactionId)>,
    /// Their transactions.
    pub in_log: BTreeMap<TransactionId, InLog>,
    /// The locks that they take.
    pub proposed: Locks,
    /// By the transaction that they wait for, in the order of their arrival.
    pub waiting: BTreeMap<TransactionId, Vec<Waiter>>,
    /// When each unfinished transaction is reported, or was first.
    pub overdue_at: BTreeMap<TransactionId, Due>,
    pub checked_at: Time,
    /// The transaction that had locks for the longest time then, and since when.
    pub oldest: Option<(Time, TransactionId)>,
    /// Calls have waited for a lock that ends: no new one is taken until a batch with a higher number has run.
    pub calls_first: Option<u64>,
}

/// The steps of one transaction that are not applied yet.
#[derive(Clone, Copy, Default)]
pub struct InLog {
    pub last: Index,
    /// One of them ends its locks.
    pub ends: bool,
}

pub struct Due {
    pub at: Time,
    /// When this leader first saw the transaction.
    pub seen_at: Time,
    pub was_reported: bool,
}

/// A request that has met a lock.
pub enum Waiter {
    Write(Request),
    Read(ReadRequest),
}

impl Waiter {
    pub fn is_call(&self) -> bool {
        matches!(self.operation(), Operation::Write(Write::Call(_)))
    }

    pub fn operation(&self) -> &Operation {
        match self {
            Waiter::Write(request) => &request.operation,
            Waiter::Read(read) => &read.operation,
        }
    }

    pub fn entered(&self) -> Instant {
        match self {
            Waiter::Write(request) => request.entered,
            Waiter::Read(read) => read.entered,
        }
    }

    pub fn deadline(&self) -> Instant {
        match self {
            Waiter::Write(request) => request.deadline,
            Waiter::Read(read) => read.deadline,
        }
    }
}

impl Locking {
    /// True if a request waits for its reply.
    pub fn has_waiting(&self) -> bool {
        !self.ends.is_empty() || !self.waiting.is_empty()
    }
}

/// A transaction that has outlived its lifetime in a shard: its router may be gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// The keys of the shard.
    pub shard: KeyRange,
    /// The transaction.
    pub transaction: Transaction,
}
