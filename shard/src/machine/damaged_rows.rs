//! How a committed command is applied when it needs a damaged row that no other replica has.
//!
//! The command is in the log, and may already have been applied by other replicas, or by this one
//! before a restart. So it takes effect as far as it does not depend on the damaged row. A
//! placeholder stands in for the row: it counts as present, and as matching what the client
//! expected.
//!
//! Invariants:
//!
//! * The command consumes a version if it would with an intact row. Otherwise later transactions,
//!   which refer to versions, would have no effect here.
//! * No value is derived from a damaged one. The row stays as it is, and readers get an error,
//!   until it is overwritten or deleted.
//! * The command counts as applied: a retry has no effect.
//!
//! What is absent: commands that are refused before they are proposed, because they need a damaged row
//! (`replica::row_checks`).

use super::execution::{Execution, MissingRows, ResolvedExpiry};
use super::{Fetched, Machine};
use crate::command::{Entry, Expiry, Guard, Write};
use bytes::Bytes;
use flotilla_storage::store::Row;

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

impl Entry {
    /// True if the entry is the placeholder for a damaged row.
    pub(super) fn is_lost(&self) -> bool {
        self.version == LOST
    }

    /// True if the guard holds for this entry.
    pub(super) fn passes(&self, guard: &Guard) -> bool {
        match self.is_lost() {
            true => guard.version != 0 && guard.version != Guard::NEVER,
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
        self.takes_version = true;
        if !self.present(key)?.is_some_and(|own| own.is_lost()) {
            // The damaged value was moved or copied to this key, and no replica has that value any
            // more.
            self.delete(key);
        }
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
    /// True if `write` would need one of the rows that are missing in `rows` because they are damaged.
    pub(crate) fn needs_lost(&self, write: &Write, rows: &Fetched, value_bytes_max: u64) -> bool {
        let mut execution = Execution::new(&self.shard, rows, self.stamp_ms, value_bytes_max);
        execution.write(write).is_ok() && execution.has_read_damaged_row()
    }
}
