//! Damaged rows that no other replica has: what a committed command does that needs one.
//!
//! The command is in the log, and other replicas may have applied it, or this one before a restart. So it
//! takes effect as far as that does not depend on the damaged row, for which an entry without contents stands
//! in: as if the row were there, and as the client expected it.
//!
//! Invariants:
//!
//! * The command takes a version if it did where the row was sound. Else later transactions, which name
//!   versions, would have no effect here.
//! * No value is made of a damaged one. The row stays as it is, and readers get an error, until it is
//!   overwritten or deleted.
//! * The command counts as applied: a repetition of it has no effect.
//!
//! What is absent: commands that are refused before they are proposed, because they need a damaged row
//! (`replica::writes`).

use super::execution::{Execution, MissingRows, ResolvedExpiry};
use super::{Fetched, Machine};
use crate::command::{Entry, Expiry, Guard, Write};
use bytes::Bytes;
use flotilla_storage::store::Row;

/// No row has this version.
const LOST: u64 = u64::MAX;

/// Stands in for a row that is damaged. Its value is a number, so that additions do not fail.
pub(crate) fn lost_row() -> Row {
    Row { version: LOST, flags: 0, expires_at_ms: None, value: Bytes::from_static(b"0") }
}

/// True for what [`lost_row`] returns.
pub(crate) fn is_lost(row: &Row) -> bool {
    row.version == LOST
}

impl Entry {
    /// True if it stands in for a damaged row.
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
    /// Adds a put of a value that was made of `current`, or keeps its expiry.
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
            // Moved or copied here: no replica knows this value any more.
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
        execution.write(write).is_ok() && execution.has_met_lost()
    }
}
