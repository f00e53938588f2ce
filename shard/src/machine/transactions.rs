//! Applying the steps of transactions: see [`TransactionStep`].
//!
//! Invariants:
//!
//! * No other write changes a locked key.
//! * A transaction writes rows only with the step that ends its locks, and never has locks again afterwards. So
//!   repeated and late steps change nothing.
//! * Once the anchor has decided, nothing refuses the rows: they need neither room nor the rows before them.
//! * The anchor keeps the rows of the other shards until all have them.
//!
//! What is absent: the order of the steps (the router's), and time (`replica::locks`).

use super::locks::Locks;
use super::run::{ATOMIC_BYTES_MAX, Expires, Missing, Run};
use super::sessions::SessionLookup;
use super::{Fetched, Machine};
use crate::codec::{DecodeError, Reader, Writer};
use crate::command::{
    Command, CommandFailure, Decision, Expiry, Lock, Locked, NewRow, Origin, Transaction,
    TransactionId, TransactionOutcome, TransactionStep, Write, WriteOutcome, rows_bytes,
};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::store::{Row, RowChange};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

/// With so many bytes of locks and owed rows a shard takes no more of either. Below, it takes any amount, so that large
/// writes get their turn. Part of the format.
const TABLES_BYTES_MAX: usize = 4 << 20;

/// The size that an owed row counts for besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 24;

/// Keys that share one of so many slots make each other's readers look again.
const SLOTS: usize = 1024;

const CONFLICT: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Conflict);
const ABORTED: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Aborted);
const DONE: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Done);

/// What a shard keeps about transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    /// Shared with the programs that run meanwhile.
    locks: Arc<Locks>,
    owed: BTreeMap<TransactionId, Owed>,
    owed_bytes: usize,
    /// The shard's version when a transaction last wrote here; 0: none has.
    written_at: u64,
}

/// The rows that other shards get from a transaction that was decided here.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Owed {
    transaction: Transaction,
    /// Their times to live count from then.
    stamp_ms: u64,
    decision: Decision,
}

/// By the hash of keys: the shard's version when a transaction last wrote one of them, or a later one. No part of the
/// replicated state: a replica that starts assumes that the last transaction wrote all keys.
#[derive(Default)]
pub(super) struct RecentWrites(Option<Box<[u64]>>);

impl Owed {
    fn bytes(&self) -> usize {
        let rows = &self.decision.rows;
        self.transaction.anchor.len() + rows_bytes(rows) + (rows.len() + 3) * ROW_OVERHEAD_BYTES
    }
}

impl Transactions {
    /// The locks.
    pub fn locks(&self) -> &Arc<Locks> {
        &self.locks
    }

    /// True if no transaction is unfinished here.
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty() && self.owed.is_empty()
    }

    /// Those that have locks here, or whose rows this shard owes to others.
    pub fn unfinished(&self) -> impl Iterator<Item = &Transaction> {
        self.locks.transactions().chain(self.owed.values().map(|owed| &owed.transaction))
    }

    fn is_full(&self) -> bool {
        self.locks.bytes() + self.owed_bytes >= TABLES_BYTES_MAX
    }

    fn unlock(&mut self, id: TransactionId) -> Option<Transaction> {
        self.locks.has(id).then(|| Arc::make_mut(&mut self.locks).remove(id)).flatten()
    }

    fn owe(&mut self, owed: Owed) {
        self.owed_bytes += owed.bytes();
        self.owed.insert(owed.transaction.id(), owed);
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.written_at);
        self.locks.encode(out);
        out.u32(self.owed.len() as u32);
        for owed in self.owed.values() {
            owed.transaction.encode(out);
            out.u64(owed.stamp_ms);
            owed.decision.encode(out);
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Transactions, DecodeError> {
        let (written_at, locks) = (input.u64()?, Arc::new(Locks::decode(input)?));
        let mut transactions = Transactions { locks, written_at, ..Transactions::default() };
        for _ in 0..input.count(6 * 8 + 3 * 4)? {
            let (transaction, stamp_ms) = (Transaction::decode(input)?, input.u64()?);
            transactions.owe(Owed { transaction, stamp_ms, decision: Decision::decode(input)? });
        }
        Ok(transactions)
    }
}

fn slot(key: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish() as usize % SLOTS
}

impl Machine {
    /// The locks, and the rows that the shard owes to others.
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// No transaction has written one of `keys` since the shard had this version.
    pub(crate) fn written_at(&self, keys: &[Bytes]) -> u64 {
        match &self.recent_writes.0 {
            Some(slots) => keys.iter().map(|key| slots[slot(key)]).max().unwrap_or(0),
            None => self.transactions.written_at,
        }
    }

    /// True if `write` needs a key that another transaction has locked.
    pub(super) fn is_locked_for(&self, write: &Write) -> bool {
        let locks = &self.transactions.locks;
        if locks.is_empty() {
            return false;
        }
        let own = write.as_lock().map(|lock| lock.transaction.id());
        write.find_claim(|claim| locks.holder(claim, |id| Some(id) != own)).is_some()
    }

    pub(super) fn transaction_step(
        &mut self,
        command: &Command,
        (write, step): (&Write, &TransactionStep),
        stamp_ms: u64,
        fetched: &Fetched,
    ) -> Result<WriteOutcome, Missing> {
        if !step.rows().iter().all(|row| self.descriptor.range.contains(&row.key)) {
            return Ok(WriteOutcome::Failed(CommandFailure::OutOfRange));
        }
        Ok(match step {
            TransactionStep::Lock(lock) => {
                if let Some(refused) = self.lock_refusal(write, lock) {
                    return Ok(refused);
                }
                let mut run = Run::new(&self.shard, fetched, stamp_ms, command.value_bytes_max);
                let (outcome, has_met_lost) = (run.write(write)?, run.has_met_lost());
                // Also if it fails: on other replicas the rows may be sound.
                Arc::make_mut(&mut self.transactions.locks).insert(lock);
                self.note_name(&lock.transaction.name, stamp_ms);
                if has_met_lost {
                    WriteOutcome::Failed(CommandFailure::RowDamaged)
                } else {
                    outcome
                }
            }
            TransactionStep::Commit { id, rows, owed, reply } => {
                self.commit(&command.origin, *id, (rows, owed, reply), stamp_ms)
            }
            TransactionStep::Resolve { name } => {
                self.transactions.unlock(TransactionId::of(name));
                self.note_name(name, stamp_ms);
                self.owed(TransactionId::of(name), stamp_ms)
            }
            TransactionStep::Release { name, decision } => {
                if self.transactions.unlock(TransactionId::of(name)).is_some() {
                    self.store(decision.version, &decision.rows, stamp_ms);
                }
                self.note_name(name, stamp_ms);
                DONE
            }
            TransactionStep::Forget(ids) => {
                let Transactions { owed, owed_bytes, .. } = &mut self.transactions;
                ids.iter()
                    .filter_map(|id| owed.remove(id))
                    .for_each(|it| *owed_bytes -= it.bytes());
                DONE
            }
        })
    }

    fn lock_refusal(&self, write: &Write, lock: &Lock) -> Option<WriteOutcome> {
        if !self.transactions.locks.has(lock.transaction.id()) {
            match self.sessions.look_up(&lock.transaction.name) {
                SessionLookup::Never if self.transactions.is_full() => return Some(CONFLICT),
                SessionLookup::Never => {}
                _ if planted(Mutation::LockAfterEnd) => {}
                SessionLookup::Answered(_) => return Some(CONFLICT),
                SessionLookup::Refused(failure) => return Some(WriteOutcome::Failed(failure)),
            }
        }
        match self.obstacle(write)? {
            CommandFailure::Locked => Some(CONFLICT),
            failure => Some(WriteOutcome::Failed(failure)),
        }
    }

    /// From now on the transaction takes locks only while it has some. If the table refuses the name, it does so for
    /// ever.
    fn note_name(&mut self, name: &Origin, stamp_ms: u64) {
        if self.sessions.look_up(name) == SessionLookup::Never {
            self.sessions.record(name, stamp_ms, &DONE);
        }
    }

    fn commit(
        &mut self,
        origin: &Origin,
        id: TransactionId,
        (rows, owed, reply): (&[NewRow], &Decision, &WriteOutcome),
        stamp_ms: u64,
    ) -> WriteOutcome {
        let transaction = self.transactions.unlock(id);
        if let Some(outcome) = self.repetition(origin, stamp_ms) {
            return outcome;
        }
        let has_room = owed.rows.is_empty() || self.transactions.owed_bytes < TABLES_BYTES_MAX;
        let Some(transaction) = transaction.filter(|_| has_room) else { return ABORTED };
        self.store(owed.version, rows, stamp_ms);
        if !owed.rows.is_empty() && !planted(Mutation::ForgetOwedRows) {
            self.transactions.owe(Owed { transaction, stamp_ms, decision: owed.clone() });
        }
        self.sessions.record(origin, stamp_ms, reply);
        WriteOutcome::Transaction(TransactionOutcome::Committed)
    }

    /// What other shards still get from a transaction, with the times that are left to live now.
    fn owed(&self, id: TransactionId, stamp_ms: u64) -> WriteOutcome {
        let Some(owed) = self.transactions.owed.get(&id) else { return DONE };
        let mut decision = Box::new(owed.decision.clone());
        for row in &mut decision.rows {
            if let Expiry::After(after_ms) = &mut row.expiry {
                *after_ms = after_ms.saturating_sub(stamp_ms.saturating_sub(owed.stamp_ms));
            }
        }
        WriteOutcome::Transaction(TransactionOutcome::Owed(decision))
    }

    /// Writes the rows of a transaction. The shard's counter moves beyond their version.
    fn store(&mut self, version: u64, rows: &[NewRow], stamp_ms: u64) {
        if rows.is_empty() {
            return;
        }
        let mut changes = Vec::with_capacity(rows.len());
        for NewRow { key, value, expiry } in rows.iter().cloned() {
            let (value, expires_at_ms) = match (value, Expires::of(expiry, None, stamp_ms)) {
                (Some(value), Expires::Never) => (value, None),
                (Some(value), Expires::At(at_ms)) => (value, Some(at_ms)),
                (None, _) | (_, Expires::Passed) => {
                    changes.push(RowChange::Delete { key });
                    continue;
                }
            };
            self.expiring_until_ms = self.expiring_until_ms.max(expires_at_ms.unwrap_or(0));
            let row = Row { version, flags: 0, expires_at_ms, value };
            changes.push(RowChange::Restore { key, row });
        }
        let written_at = self.shard.apply(changes);
        let before = std::mem::replace(&mut self.transactions.written_at, written_at);
        let slots = self.recent_writes.0.get_or_insert_with(|| vec![before; SLOTS].into());
        rows.iter().for_each(|row| slots[slot(&row.key)] = written_at);
    }
}

impl Run<'_> {
    /// Reads what a transaction needs of the keys that it locks.
    pub(super) fn read_locked(&self, lock: &Lock) -> Result<WriteOutcome, Missing> {
        let guards_hold = self.hold(&lock.guards)?;
        let rows = lock.reads.iter().map(|key| self.present(key)).collect::<Result<_, _>>()?;
        let (version, value_bytes_max) = (self.version_before(), self.value_bytes_max);
        let locked = Locked { version, now_ms: self.stamp_ms, value_bytes_max, guards_hold, rows };
        let outcome = WriteOutcome::Transaction(TransactionOutcome::Locked(Box::new(locked)));
        Ok(match outcome.payload_bytes() > ATOMIC_BYTES_MAX {
            true => WriteOutcome::Failed(CommandFailure::TooLarge),
            false => outcome,
        })
    }
}
