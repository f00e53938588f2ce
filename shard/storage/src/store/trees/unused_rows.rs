//! Removes rows that no clip covers from tables that are still in use, in slices.
//!
//! A range deletion that cuts clips leaves such rows, and so does the end of a record that shared a
//! table. Without this their space would be freed only with the last row of their table.
//!
//! Invariants:
//!
//! * Nothing is removed while damage is known: a damaged record may refer to any row, and a damaged
//!   tree to pages of other tables.
//! * A pass visits each table once, so that it ends although merges keep narrowing clips.
//! * A table that keeps failing is left out: each failure reopens the file, which ends all pins.
//!
//! What is absent: tables that no record refers to (`orphans`), and when to run (`worker`).

use std::collections::BTreeMap;

use crate::range::KeyRange;
use crate::store::catalog::RedbFile;
use crate::store::error::{StoreError, guarded};
use crate::store::row;
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::table::TableId;
use crate::store::table::row_tables::{self, KeyOrder};

use super::orphans::{FAILURES_MAX, REMOVED_BYTES_MAX, REMOVED_ROWS_MAX};

/// Progress of removing unused rows.
#[derive(Debug, Default)]
pub(crate) struct UnusedRows {
    /// Another pass follows the current one.
    is_due: bool,
    /// The tables that the current pass has yet to visit.
    tables: Vec<TableId>,
    /// Number of failures of each table since its last removed slice.
    failures: BTreeMap<TableId, u32>,
}

impl UnusedRows {
    /// Requests a pass over all tables.
    pub(crate) fn request(&mut self) {
        self.is_due = true;
    }

    /// True if [`UnusedRows::step`] has work.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_due || !self.tables.is_empty()
    }

    /// Removes the next slice of unused rows, if there is one.
    ///
    /// # Errors
    ///
    /// If the disk fails. Reopen the file then. The pass continues with the next table.
    pub(crate) fn step(&mut self, redb: &RedbFile) -> Result<(), StoreError> {
        if redb.health().has_damaged_pages() || redb.health().any_shard_damaged() {
            (self.is_due, self.tables) = (false, Vec::new());
            return Ok(());
        }
        if self.tables.is_empty() && std::mem::take(&mut self.is_due) {
            self.begin_pass(&redb.snapshot())?;
        }
        let Some(table) = self.tables.pop() else { return Ok(()) };
        if remove_slice(redb, table).inspect_err(|error| self.note_failure(table, error))? {
            self.failures.remove(&table);
            self.tables.push(table);
        }
        Ok(())
    }

    /// Lists the tables that may have unused rows.
    fn begin_pass(&mut self, snapshot: &ReadSnapshot) -> Result<(), StoreError> {
        self.failures.retain(|table, _| snapshot.tables().contains_key(table));
        for (table, users) in snapshot.tables() {
            if self.failures.get(table).is_some_and(|failures| *failures >= FAILURES_MAX) {
                continue;
            }
            let rows = row_tables::count(&snapshot.transaction, *table)
                .inspect_err(|error| self.note_failure(*table, error))?;
            if users.totals().is_none_or(|used| used.rows < rows) {
                self.tables.push(*table);
            }
        }
        Ok(())
    }

    /// Counts `error` against `table`, unless it was caused elsewhere or by a full disk.
    fn note_failure(&mut self, table: TableId, error: &StoreError) {
        if !error.is_consequence() && !error.is_disk_full() {
            *self.failures.entry(table).or_default() += 1;
        }
    }
}

/// Removes the first unused rows of `table`; false if there are none to remove.
fn remove_slice(redb: &RedbFile, table: TableId) -> Result<bool, StoreError> {
    let slice = guarded("walk over rows", || first_slice(&redb.snapshot(), table))?;
    let Some(slice) = slice else { return Ok(false) };
    redb.commit(|transaction, current| {
        row_tables::open_mut(transaction, table)?
            .retain_in::<&[u8], _>(slice.bounds(), |_, _| false)
            .map_err(|error| StoreError::database("remove unused rows", error))?;
        Ok(Committed::unchanged(current))
    })?;
    Ok(true)
}

/// The keys of the first unused rows of `table`; `None` if it has none, or if they are damaged.
fn first_slice(snapshot: &ReadSnapshot, table: TableId) -> Result<Option<KeyRange>, StoreError> {
    let Some(users) = snapshot.tables().get(&table) else { return Ok(None) };
    let walking = |error| StoreError::database("walk over rows", error);
    let table = row_tables::open(&snapshot.transaction, table)?;
    for gap in KeyRange::gaps_between(users.clips()) {
        let (mut rows, mut bytes, mut order) = (0, 0, KeyOrder::default());
        for entry in table.range::<&[u8]>(gap.bounds()).map_err(walking)? {
            let (key, stored) = entry.map_err(walking)?;
            let (key, stored) = (key.value(), stored.value());
            if !gap.encloses(key) || !order.accepts(key) || row::decode_entry(key, stored).is_err()
            {
                return Ok(None);
            }
            rows += 1;
            bytes += key.len() + stored.len();
            if rows == REMOVED_ROWS_MAX || bytes >= REMOVED_BYTES_MAX {
                break;
            }
        }
        if let Some(last) = order.into_last() {
            return Ok(Some(KeyRange { start: gap.start, end: Some(KeyRange::successor(&last)) }));
        }
    }
    Ok(None)
}
