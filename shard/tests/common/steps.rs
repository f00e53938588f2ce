//! The steps of transactions, and their outcomes. Transactions are numbered within one router's session.

use bytes::Bytes;
use flotilla_shard::*;

pub const CONFLICT: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Conflict);
pub const COMMITTED: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Committed);
pub const ABORTED: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Aborted);
pub const DONE: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Done);
pub const KEY_IS_LOCKED: WriteOutcome = WriteOutcome::Failed(CommandFailure::Locked);

/// The version of the rows that transactions commit. Higher than any that tests reach with other
/// writes.
pub const VERSION: u64 = 1000;

/// The reply that every commit stores, to deduplicate retries of its write.
pub const REPLY: WriteOutcome = WriteOutcome::Batch { version: VERSION, written: true };

pub fn keys(texts: &[&str]) -> Vec<Bytes> {
    texts.iter().map(|text| Bytes::copy_from_slice(text.as_bytes())).collect()
}

pub fn name(n: u64) -> Origin {
    Origin { session: 77, session_born_ms: 1, sequence: n, lowest_unacknowledged: 1 }
}

pub fn transaction(n: u64) -> Transaction {
    Transaction { name: name(n), anchor: Bytes::from("a"), lifetime_ms: 1000 }
}

/// A lock request of transaction `n` for these keys that reads no rows and does not wait.
pub fn lock_of(n: u64, texts: &[&str]) -> Lock {
    Lock {
        transaction: transaction(n),
        keys: keys(texts),
        reads: Vec::new(),
        guards: Vec::new(),
        ranges: Vec::new(),
        waits: false,
        stores: true,
    }
}

pub fn step(step: TransactionStep) -> Write {
    Write::Transaction { range: KeyRange::whole(), step: Box::new(step) }
}

pub fn take(lock: Lock) -> Write {
    step(TransactionStep::Lock(lock))
}

pub fn lock(n: u64, texts: &[&str]) -> Write {
    take(lock_of(n, texts))
}

pub fn lock_reading(n: u64, texts: &[&str]) -> Write {
    take(Lock { reads: keys(texts), ..lock_of(n, &[]) })
}

pub fn lock_waiting(n: u64, texts: &[&str]) -> Write {
    take(Lock { waits: true, ..lock_of(n, texts) })
}

pub fn lock_range(n: u64, range: KeyRange) -> Write {
    take(Lock { ranges: vec![range], ..lock_of(n, &[]) })
}

pub fn row(key: &str, value: &str) -> NewRow {
    NewRow { value: Some(Bytes::copy_from_slice(value.as_bytes())), ..deleted(key) }
}

pub fn deleted(key: &str) -> NewRow {
    NewRow {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: None,
        expiry: Expiry::Never,
        kind: flotilla_shard::Kind::String,
    }
}

pub fn decision(rows: &[NewRow]) -> Decision {
    Decision { version: VERSION, rows: rows.to_vec() }
}

pub fn commit(n: u64, own: &[NewRow], others: &[NewRow]) -> Write {
    let (id, rows, owed) = (transaction(n).id(), own.to_vec(), decision(others));
    step(TransactionStep::Commit { id, rows, owed, reply: REPLY })
}

pub fn resolve(n: u64) -> Write {
    step(TransactionStep::Resolve { name: name(n) })
}

pub fn release(n: u64, rows: &[NewRow]) -> Write {
    release_at(n, VERSION, rows)
}

pub fn release_at(n: u64, version: u64, rows: &[NewRow]) -> Write {
    let decision = Decision { version, rows: rows.to_vec() };
    step(TransactionStep::Release { name: name(n), decision })
}

pub fn forget(n: u64) -> Write {
    step(TransactionStep::Forget(vec![transaction(n).id()]))
}

pub fn owed(rows: &[NewRow]) -> WriteOutcome {
    WriteOutcome::Transaction(TransactionOutcome::Owed(Box::new(decision(rows))))
}

/// The result of a lock request. Panics unless the lock was granted.
#[track_caller]
pub fn granted(outcome: WriteOutcome) -> Locked {
    match outcome {
        WriteOutcome::Transaction(TransactionOutcome::Locked(locked)) => *locked,
        other => panic!("not locked: {other:?}"),
    }
}
