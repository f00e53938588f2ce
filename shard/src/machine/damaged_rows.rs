//! Guessing: how a committed command is applied without a row that it needs, once an operator has accepted the loss.
//!
//! The log does not say whether a condition held, so no guess is always right. A placeholder stands in for the row, and
//! passes every guard. [`Guess`] follows what may differ from then on.
//!
//! Invariants:
//!
//! * No value that is derived from a lost one stays. Its key is deleted, and is *unknown* for the rest of the replay, or
//!   until a write replaces it unread.
//! * Each other key whose value may differ from the acknowledged one is listed as *doubtful*.
//! * From format 22 on, versions do not depend on rows, so a wrong guess fails no guard of another key.
//!
//! What is absent: when a replica may guess (`replica::damage`).

use super::execution::{Execution, MissingRows, ResolvedExpiry};
use super::{Fetched, History, Machine};
use crate::command::{Entry, Expiry, Guard, Write, WriteOutcome};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_storage::pages;
use flotilla_storage::store::{Row, RowChange};
use std::collections::BTreeSet;

/// The version of the placeholder for a damaged row. No real row has it.
const LOST: u64 = u64::MAX;

/// Stands in for a row that is damaged. Its value is a number, so that additions do not fail.
pub(crate) fn lost_row() -> Row {
    Row { version: LOST, flags: 0, expires_at_ms: None, value: Bytes::from_static(b"0") }
}

/// True for the placeholder row that [`lost_row`] returns.
pub(crate) fn is_lost(row: &Row) -> bool {
    row.version == LOST
}

/// The keys that a replay without some rows has touched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guess {
    /// The keys that are deleted, because their values are unknown.
    pub unknown: BTreeSet<Bytes>,
    /// The keys that may lack an acknowledged write, or have one that had failed.
    pub doubtful: BTreeSet<Bytes>,
}

impl Guess {
    /// Keys that are replaced without being read are known again.
    pub(super) fn note_changes(&mut self, changes: &mut [RowChange]) {
        for change in changes {
            match change {
                // A transaction has only the pages that it has changed.
                RowChange::Restore { key, row }
                    if self.unknown.contains(key) && pages::number_in(row).is_some() =>
                {
                    *change = RowChange::Delete { key: key.clone() };
                }
                RowChange::Put { key, .. }
                | RowChange::Restore { key, .. }
                | RowChange::Delete { key } => {
                    self.unknown.remove(key);
                }
                RowChange::DeleteRange(range) => self.unknown.retain(|key| !range.contains(key)),
            }
        }
    }
}

/// True if a guard or a condition has kept a write from taking effect.
pub(super) fn is_rejection(outcome: &WriteOutcome) -> bool {
    matches!(
        outcome,
        WriteOutcome::Batch { written: false, .. }
            | WriteOutcome::Atomic { outcomes: None, .. }
            | WriteOutcome::Swap { swapped: false, .. }
            | WriteOutcome::Unmet { .. }
    )
}

impl Entry {
    /// True if the entry is the placeholder for a damaged row.
    pub(super) fn is_lost(&self) -> bool {
        self.version == LOST
    }

    /// True if the guard holds for this entry.
    pub(super) fn passes(&self, guard: &Guard) -> bool {
        match self.is_lost() {
            true => guard.version != Guard::NEVER,
            false => guard.version == self.version,
        }
    }
}

impl Execution<'_> {
    /// Adds a put whose value or expiry is derived from `current`. If `current` is damaged, no
    /// value is stored.
    pub(super) fn put_derived(
        &mut self,
        key: &Bytes,
        value: Bytes,
        expires: ResolvedExpiry,
        current: Option<&Entry>,
    ) -> Result<(), MissingRows> {
        if expires == ResolvedExpiry::Passed || !current.is_some_and(Entry::is_lost) {
            let kind = current.map(|entry| entry.kind).unwrap_or_default();
            self.put_of_kind(key, value, kind, expires);
            return Ok(());
        }
        self.lost_keys.borrow_mut().insert(key.clone());
        Ok(())
    }

    /// Adds a put that keeps the expiry of `current`.
    pub(super) fn put_keeping(
        &mut self,
        key: &Bytes,
        value: Bytes,
        current: Option<&Entry>,
    ) -> Result<(), MissingRows> {
        self.put_derived(key, value, self.expires(Expiry::Keep, current), current)
    }
}

impl Machine {
    /// The rows that `write` would ask for beyond `rows`, if it were applied at `stamp_ms`.
    pub(crate) fn missing_rows(
        &self,
        write: &Write,
        rows: &Fetched,
        stamp_ms: u64,
        value_bytes_max: u64,
    ) -> Vec<Bytes> {
        let mut execution = Execution::new(&self.shard, rows, stamp_ms, value_bytes_max);
        execution.write(write).err().map_or_else(Vec::new, |MissingRows(keys)| keys)
    }

    /// Follows a write that was just applied. `lost` are the keys whose values it lacked, or has derived from such.
    pub(super) fn follow_guess(
        &mut self,
        write: &Write,
        outcome: &WriteOutcome,
        lost: &BTreeSet<Bytes>,
    ) {
        if lost.is_empty() && self.guess.is_none() {
            return;
        }
        let guess = self.guess.get_or_insert_default();
        let mut is_doubtful = !lost.is_empty() || is_rejection(outcome);
        write.for_each_read(&mut |key| is_doubtful |= guess.doubtful.contains(pages::key_of(key)));
        // A slice would keep its whole log entry in memory.
        let copy = |key: &Bytes| Bytes::copy_from_slice(pages::key_of(key));
        if !is_rejection(outcome) && !planted(Mutation::ForgetGuessedKeys) {
            guess.unknown.extend(lost.iter().filter(|key| !pages::is_name(key)).map(copy));
        }
        if is_doubtful {
            write.for_each_key(|key| {
                if !lost.contains(key) || is_rejection(outcome) {
                    guess.doubtful.insert(copy(key));
                }
            });
        }
    }

    /// Changes rows outside of the log, because data is given up. Watches fall behind, since lost keys cannot be named.
    pub(crate) fn give_up(&mut self, changes: Vec<RowChange>) {
        self.history = History::default();
        self.change_rows(changes);
    }
}
