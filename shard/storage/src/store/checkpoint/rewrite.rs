//! Building the new table of a rewritten shard: old rows and changes, merged in key order.
//!
//! A table is written in one transaction or, if it is large, in several: each continues where the
//! previous one stopped.
//!
//! Invariants:
//!
//! * Stored rows are copied as they are, including their checksums, so that a damaged row stays
//!   detectable.
//! * A table is complete only if the old rows match the totals in the shard's record.
//!
//! What is absent: which shards are rewritten (`changes`), and the reference to the table
//! (`merge`).

use std::iter::Peekable;
use std::sync::Arc;

use redb::WriteTransaction;

use super::changes::{Change, ShardChanges};
use super::progress::CheckpointProgress;
use crate::store::error::StoreError;
use crate::store::memtable::Cell;
use crate::store::memtable::tombstones::Tombstones;
use crate::store::row;
use crate::store::snapshot::merged_rows::{MergedRows, StoredEntry};
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::stack::MergeTally;
use crate::store::table::TableId;
use crate::store::table::row_tables::{self, RowAppender};
use crate::store::table::totals::Totals;

/// Summary of the rows in a new table.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BuiltTable {
    pub(super) totals: Totals,
    /// Number of rows that fail their checksums.
    pub(super) damaged: u64,
    pub(super) tally: MergeTally,
}

/// Builds a table from old rows and changes.
pub(super) struct TableBuilder<'a> {
    old_rows: Option<&'a Arc<ShardRows>>,
    /// Scan of the old rows that have not been read yet.
    rest: Option<MergedRows>,
    /// The next old row, if it was read already.
    old: Option<StoredEntry>,
    /// Totals of the old rows read so far.
    old_totals: Totals,
    deleted: Tombstones,
    changes: Peekable<std::slice::Iter<'a, Change<'a>>>,
    now_ms: u64,
    progress: &'a CheckpointProgress,
    built: BuiltTable,
    stored: Vec<u8>,
}

impl<'a> TableBuilder<'a> {
    /// Creates a builder positioned before the first key.
    pub(super) fn new(
        old_rows: Option<&'a Arc<ShardRows>>,
        changes: &'a ShardChanges<'_>,
    ) -> TableBuilder<'a> {
        let mut deleted = Tombstones::default();
        changes.deleted.iter().for_each(|range| deleted.insert(range, 0));
        let range = || changes.range.clone();
        TableBuilder {
            old_rows,
            rest: old_rows.map(|rows| MergedRows::new(rows, range(), false)),
            old: None,
            old_totals: Totals::default(),
            deleted,
            changes: changes.changes.iter().peekable(),
            now_ms: changes.now_ms,
            progress: changes.progress,
            built: BuiltTable::default(),
            stored: Vec::new(),
        }
    }

    /// Summary of the rows written so far.
    pub(super) fn built(&self) -> BuiltTable {
        self.built
    }

    /// Appends rows to `table` until all are written or this call has appended `bytes_max`. Returns
    /// true if rows remain.
    ///
    /// # Errors
    ///
    /// Errors of redb, or damage of the old rows.
    pub(super) fn append(
        &mut self,
        transaction: &WriteTransaction,
        table: TableId,
        bytes_max: u64,
    ) -> Result<bool, StoreError> {
        row_tables::append(transaction, table, |rows| {
            let end = self.built.totals.bytes.saturating_add(bytes_max);
            let mut has_more = self.step(rows)?;
            while has_more && self.built.totals.bytes < end {
                has_more = self.step(rows)?;
            }
            Ok(has_more)
        })
    }

    /// Processes the next key; false if there is none.
    fn step(&mut self, rows: &mut RowAppender<'_>) -> Result<bool, StoreError> {
        if self.old.is_none() {
            self.old = self.next_old()?;
        }
        let old_key = self.old.as_ref().map(|old| old.key());
        let is_next = |change: &&Change<'a>| old_key.is_none_or(|old| change.0 <= old);
        match self.changes.next_if(is_next) {
            Some((key, cell)) => {
                let existed = old_key == Some(key);
                if existed {
                    self.old = None;
                }
                self.change(rows, key, cell, existed)?;
                self.progress.merged_row();
            }
            None => match self.old.take() {
                Some(old) => self.moved(rows, old.key(), old.stored())?,
                None => {
                    self.check_old_totals()?;
                    return Ok(false);
                }
            },
        }
        Ok(true)
    }

    /// The next old row that no range deletion hides.
    fn next_old(&mut self) -> Result<Option<StoredEntry>, StoreError> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        while let Some(old) = rest.next(|_| ())? {
            self.old_totals.add(old.key(), old.stored());
            if self.deleted.version_at(old.key()).is_none() {
                return Ok(Some(old));
            }
        }
        Ok(None)
    }

    /// Compares the totals of the old rows with the shard's record: missing rows would look deleted
    /// in the new table.
    fn check_old_totals(&self) -> Result<(), StoreError> {
        match self.old_rows {
            Some(old_rows) if !old_rows.state.totals().matches(&self.old_totals) => {
                old_rows.scrub().map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Writes the new state of a key. `existed`: the key was among the old rows.
    fn change(
        &mut self,
        rows: &mut RowAppender<'_>,
        key: &[u8],
        cell: &Cell,
        existed: bool,
    ) -> Result<(), StoreError> {
        let tally = &mut self.built.tally;
        let Some(row) = cell.row_at(self.now_ms) else {
            tally.deletes += 1;
            tally.deletes_hit += u64::from(existed);
            return Ok(());
        };
        tally.puts += 1;
        tally.puts_new += u64::from(!existed);
        let mut stored = std::mem::take(&mut self.stored);
        row::encode_borrowed(key, &row, &mut stored);
        let result = self.row(rows, key, &stored);
        self.stored = stored;
        result
    }

    /// Copies an old row, unless it has expired. A damaged row is copied too, because it would look
    /// deleted if it were left out.
    fn moved(
        &mut self,
        rows: &mut RowAppender<'_>,
        key: &[u8],
        stored: &[u8],
    ) -> Result<(), StoreError> {
        match row::decode(key, stored) {
            Ok(row) if row::is_expired(row.expires_at_ms, self.now_ms) => return Ok(()),
            Ok(_) => {}
            Err(what) => {
                self.built.damaged += 1;
                tracing::error!(what, "a checkpoint found a damaged row");
            }
        }
        self.row(rows, key, stored)
    }

    /// Appends a row in its stored form.
    fn row(
        &mut self,
        rows: &mut RowAppender<'_>,
        key: &[u8],
        stored: &[u8],
    ) -> Result<(), StoreError> {
        self.built.totals.add(key, stored);
        rows.push(key, stored)
    }
}
