//! Applying the steps of transactions: see [`TransactionStep`].
//!
//! Invariants:
//!
//! * No other write changes a locked key.
//! * A transaction writes rows only with the step that releases its locks, and never gets locks
//!   again afterwards. So retried and late steps change nothing.
//! * A transaction commits only while it holds the lock of its anchor key, and never gets that lock
//!   again once it has lost it. Before format 20 the leader enforces this (`replica::locks`).
//! * Once the anchor has committed, nothing can refuse the rows: they need neither a space check
//!   nor the previous rows.
//! * The anchor keeps the rows of the other shards until all have them.
//!
//! What is absent: the order of the steps (the router's), and time (`replica::locks`).

use super::execution::{ATOMIC_BYTES_MAX, Execution, MissingRows, ResolvedExpiry};
use super::sessions::SessionLookup;
use super::{Fetched, Machine, Transactions};
use crate::command::versioned_rows;
use crate::command::{
    Claim, Command, CommandFailure, Decision, Lock, Locked, NewRow, Origin, TransactionId,
    TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
use crate::format::FORMAT_20;
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::pages;
use flotilla_storage::store::{Row, RowChange};
use std::borrow::Cow;

const CONFLICT: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Conflict);
const ABORTED: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Aborted);
const DONE: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Done);

impl Machine {
    /// The locks, and the rows that the shard owes to others.
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// An upper bound on the shard's version when a transaction last wrote one of `keys`.
    pub(crate) fn written_at(&self, keys: &[Bytes]) -> u64 {
        self.recent_writes.written_at(&self.transactions, keys)
    }

    /// True if `write` conflicts with a lock of another transaction.
    pub(super) fn is_locked_for(&self, write: &Write) -> bool {
        let locks = self.transactions.locks();
        if locks.is_empty() {
            return false;
        }
        let own = write.as_lock().map(|lock| lock.transaction.id());
        locks.blocker(write, |id| Some(id) != own).is_some()
    }

    pub(super) fn transaction_step(
        &mut self,
        command: &Command,
        write: &Write,
        step: &TransactionStep,
        stamp_ms: u64,
        fetched: &Fetched,
    ) -> Result<WriteOutcome, MissingRows> {
        if !self.is_for_this_shard(write, step) {
            return Ok(WriteOutcome::Failed(CommandFailure::OutOfRange));
        }
        Ok(match step {
            TransactionStep::Lock(lock) => {
                if let Some(refused) = self.lock_refusal(write, lock) {
                    return Ok(refused);
                }
                let mut execution =
                    Execution::new(&self.shard, fetched, stamp_ms, command.value_bytes_max);
                let (outcome, has_read_damaged_row) =
                    (execution.write(write)?, execution.has_read_damaged_row());
                debug_assert!(!self.is_locked_for(write), "locks are compatible");
                // Lock even if the read failed: on other replicas the rows may be intact.
                self.transactions.lock(lock);
                self.record_request_id(&lock.transaction.name, stamp_ms);
                if has_read_damaged_row {
                    WriteOutcome::Failed(CommandFailure::RowDamaged)
                } else {
                    outcome
                }
            }
            TransactionStep::Commit { id, rows, owed, reply } => {
                self.commit(&command.origin, *id, rows, owed, reply, stamp_ms)
            }
            TransactionStep::Resolve { name } => {
                self.transactions.unlock(TransactionId::of(name));
                self.record_request_id(name, stamp_ms);
                let owed = self.transactions.owed(TransactionId::of(name), stamp_ms);
                owed.map_or(DONE, |owed| {
                    WriteOutcome::Transaction(TransactionOutcome::Owed(owed.into()))
                })
            }
            TransactionStep::Release { name, .. } if self.has_locks_outside_step(write, name) => {
                CONFLICT
            }
            TransactionStep::Release { name, decision } => {
                let rows = self.still_locked(TransactionId::of(name), &decision.rows);
                if self.transactions.unlock(TransactionId::of(name)).is_some() {
                    self.store(decision.version, &rows, stamp_ms);
                }
                self.record_request_id(name, stamp_ms);
                DONE
            }
            TransactionStep::Forget(ids) => {
                ids.iter().for_each(|id| self.transactions.forget(*id));
                DONE
            }
        })
    }

    /// True if the step belongs to this shard. Only the shard that holds the anchor key may commit
    /// or resolve, and that key may have moved away while the step waited.
    fn is_for_this_shard(&self, write: &Write, step: &TransactionStep) -> bool {
        let decides =
            matches!(step, TransactionStep::Commit { .. } | TransactionStep::Resolve { .. });
        match write {
            Write::Transaction { range, .. } if decides && self.has_changed_range() => {
                self.descriptor.range.contains(&range.start)
                    || planted(Mutation::DecideWithoutAnchor)
            }
            _ => self.has_keys_of(step.rows()),
        }
    }

    fn has_keys_of(&self, rows: &[NewRow]) -> bool {
        rows.iter().all(|row| self.descriptor.range.contains(&row.key))
    }

    /// The `rows` that the transaction still has locked. The rest were released in another shard
    /// and have moved here since, so clients may have overwritten them.
    fn still_locked<'a>(&self, id: TransactionId, rows: &'a [NewRow]) -> Cow<'a, [NewRow]> {
        let locks = self.transactions.locks();
        // Check a page by the lock of its head: the page's own lock was taken later, and may be
        // missing after a forced recovery.
        let is_locked = |NewRow { key, .. }: &&NewRow| {
            locks.holder(Claim::Key(&key.slice_ref(pages::key_of(key))), |it| it == id).is_some()
        };
        match self.has_changed_range() && !planted(Mutation::ReleaseMovedRows) {
            true => rows.iter().filter(is_locked).cloned().collect(),
            false => Cow::Borrowed(rows),
        }
    }

    /// True if the transaction has locks in this shard outside the step's range. The sender then
    /// mistook this shard for several shards, and the step lacks the rows for those locks.
    fn has_locks_outside_step(&self, write: &Write, name: &Origin) -> bool {
        let Write::Transaction { range, .. } = write else { return false };
        self.has_changed_range()
            && !self.transactions.locks().lie_in(TransactionId::of(name), range)
    }

    /// True if the transaction has locks here, but not that of its anchor key. If the anchor key
    /// has moved to this shard, the transaction was aborted in the key's former shard.
    fn lacks_anchor(&self, id: TransactionId) -> bool {
        let locks = self.transactions.locks();
        self.format >= FORMAT_20
            && self.has_changed_range()
            && locks.has(id)
            && !locks.has_anchor(id)
    }

    fn lock_refusal(&self, write: &Write, lock: &Lock) -> Option<WriteOutcome> {
        if self.lacks_anchor(lock.transaction.id())
            && lock.has_anchor()
            && !planted(Mutation::LockAnchorAgain)
        {
            return Some(CONFLICT);
        }
        if !self.transactions.locks().has(lock.transaction.id()) {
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

    /// Records the transaction's request id, so that from now on it can take further locks only
    /// while it holds some. An id that the session table refuses stays refused for ever.
    fn record_request_id(&mut self, name: &Origin, stamp_ms: u64) {
        if self.sessions.look_up(name) == SessionLookup::Never {
            self.sessions.record_in(self.format, name, stamp_ms, &DONE);
        }
    }

    fn commit(
        &mut self,
        origin: &Origin,
        id: TransactionId,
        rows: &[NewRow],
        owed: &Decision,
        reply: &WriteOutcome,
        stamp_ms: u64,
    ) -> WriteOutcome {
        let is_aborted = self.lacks_anchor(id) && !planted(Mutation::CommitWithoutAnchor);
        let transaction = self.transactions.unlock(id).filter(|_| !is_aborted);
        if let Some(outcome) = self.repetition(origin, stamp_ms) {
            // A wrong guess may have applied an earlier attempt in its place.
            if let Some(guess) = &mut self.guess {
                guess
                    .doubtful
                    .extend(rows.iter().map(|it| Bytes::copy_from_slice(pages::key_of(&it.key))));
            }
            return outcome;
        }
        let has_room = owed.rows.is_empty() || !self.transactions.owes_too_much();
        // The coordinator has divided the rows by outdated shard boundaries.
        let is_mistaken = self.has_changed_range()
            && (!self.has_keys_of(rows)
                || owed.rows.iter().any(|row| self.descriptor.range.contains(&row.key)));
        let Some(transaction) = transaction.filter(|_| has_room && !is_mistaken) else {
            return ABORTED;
        };
        debug_assert!(!self.transactions.locks().has(id), "rows are written when the locks end");
        self.store(owed.version, rows, stamp_ms);
        if !owed.rows.is_empty() && !planted(Mutation::ForgetOwedRows) {
            self.transactions.owe(transaction, stamp_ms, owed.clone());
        }
        self.sessions.record_in(self.format, origin, stamp_ms, reply);
        WriteOutcome::Transaction(TransactionOutcome::Committed)
    }

    /// Writes the rows of a transaction. The writes of a group commit are stored one by one, so that watchers see each.
    fn store(&mut self, version: u64, rows: &[NewRow], stamp_ms: u64) {
        if rows.is_empty() {
            return;
        }
        let versioned = Vec::from_iter(versioned_rows(version, rows));
        for write in versioned.chunk_by(|one, next| one.0 == next.0) {
            self.store_write(write, stamp_ms);
        }
        self.recent_writes.note(&mut self.transactions, rows, self.shard.version());
    }

    /// Writes rows of one version. The shard's counter moves beyond it.
    fn store_write(&mut self, rows: &[(u64, &NewRow)], stamp_ms: u64) {
        let mut changes = Vec::with_capacity(rows.len());
        for &(version, row) in rows {
            let NewRow { key, value, expiry, kind } = row.clone();
            let (value, expires_at_ms) = match (value, ResolvedExpiry::of(expiry, None, stamp_ms)) {
                (Some(value), ResolvedExpiry::Never) => (value, None),
                (Some(value), ResolvedExpiry::At(at_ms)) => (value, Some(at_ms)),
                (None, _) | (_, ResolvedExpiry::Passed) => {
                    changes.push(RowChange::Delete { key });
                    continue;
                }
            };
            self.expiring_until_ms = self.expiring_until_ms.max(expires_at_ms.unwrap_or(0));
            let row = Row { version, flags: kind as u8, expires_at_ms, value };
            if let Some(number) = pages::number_in(&row) {
                self.handovers.reservations.remove(&number);
            }
            changes.push(RowChange::Restore { key, row });
        }
        self.change_rows(changes);
    }
}

impl Execution<'_> {
    /// Checks the guards of `lock` and reads the rows that it requests.
    pub(super) fn read_locked(&self, lock: &Lock) -> Result<WriteOutcome, MissingRows> {
        let guards_hold = self.hold(&lock.guards)?;
        let rows = self.all_present(&lock.reads)?;
        let (version, value_bytes_max) = (self.version_before(), self.value_bytes_max);
        let locked = Locked { version, now_ms: self.stamp_ms, value_bytes_max, guards_hold, rows };
        let outcome = WriteOutcome::Transaction(TransactionOutcome::Locked(Box::new(locked)));
        Ok(match outcome.payload_bytes() > ATOMIC_BYTES_MAX {
            true => WriteOutcome::Failed(CommandFailure::TooLarge),
            false => outcome,
        })
    }
}
