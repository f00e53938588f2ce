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
//!
//! What is absent: tables that no record refers to (`orphans`), and when to run (`worker`).

use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::file::RedbFile;
use crate::store::file::read_snapshot::{Committed, ReadSnapshot};
use crate::store::file::record::TableId;
use crate::store::file::row_tables::{self, KeyOrder};
use crate::store::row;

use super::orphans::{REMOVED_BYTES_MAX, REMOVED_ROWS_MAX};

/// Progress of removing unused rows.
#[derive(Debug, Default)]
pub(crate) struct UnusedRows {
    /// Another pass follows the current one.
    is_due: bool,
    /// The tables that the current pass has yet to visit.
    tables: Vec<TableId>,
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
            *self = UnusedRows::default();
            return Ok(());
        }
        let snapshot = redb.snapshot();
        if self.tables.is_empty() && std::mem::take(&mut self.is_due) {
            for (table, users) in snapshot.tables() {
                let rows = row_tables::count(&snapshot.transaction, *table)?;
                if users.totals().is_none_or(|used| used.rows < rows) {
                    self.tables.push(*table);
                }
            }
        }
        let Some(table) = self.tables.pop() else { return Ok(()) };
        let Some(slice) = guarded("walk over rows", || first_slice(&snapshot, table))? else {
            return Ok(());
        };
        drop(snapshot);
        redb.commit(|transaction, current| {
            row_tables::open_mut(transaction, table)?
                .retain_in::<&[u8], _>(slice.bounds(), |_, _| false)
                .map_err(|error| StoreError::database("remove unused rows", error))?;
            Ok(Committed::unchanged(current))
        })?;
        self.tables.push(table);
        Ok(())
    }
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
