//! Dropping orphaned tables, which no shard's record references, in slices.
//!
//! A completed or interrupted import leaves an orphaned table as large as a shard. The table is
//! verified before its pages are freed: freeing the pages of a damaged tree could free pages of
//! other tables. Verification and removal both run in slices of bounded size, each removal in a
//! commit of its own, so that checkpoints of all shards continue in between. An interruption at any
//! point leaves a smaller orphaned table.
//!
//! What is absent: when to drop orphaned tables (`worker`).

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::store::catalog::RedbFile;
use crate::store::catalog::contents;
use crate::store::error::{StoreError, guarded};
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::table::TableId;
use crate::store::table::row_tables::{self, KeyOrder};

/// Maximum rows and bytes of one slice of verifying a table: some tens of milliseconds.
const WALKED_ROWS_MAX: u64 = 65_536;
const WALKED_BYTES_MAX: usize = 32 << 20;
/// Maximum rows and bytes of one slice of removing a table.
pub(super) const REMOVED_ROWS_MAX: u64 = 16_384;
pub(super) const REMOVED_BYTES_MAX: usize = 16 << 20;

/// Number of failures after which an orphaned table is abandoned and its pages are never freed. The
/// file is reopened after each failure.
pub(super) const FAILURES_MAX: u32 = 3;
/// Number of interruptions by failures elsewhere after which an orphaned table is abandoned.
const INTERRUPTIONS_MAX: u32 = 32;

/// Progress of dropping orphaned tables.
#[derive(Debug, Default)]
pub(crate) struct OrphanSweep {
    table: Option<TableId>,
    /// The file's opening in which the verification began. Its results are not valid in another
    /// one.
    opening: u64,
    /// Number of rows verified so far, and the last of their keys.
    walked: u64,
    last: Option<Vec<u8>>,
    is_sound: bool,
    /// The table cannot be dropped: the next step abandons its pages.
    gives_up: bool,
    /// Number of times that the table could not be read or dropped.
    failures: u32,
    /// Number of interruptions by failures elsewhere, without any progress in between.
    interruptions: u32,
}

/// A slice of a table's rows.
struct Slice {
    rows: u64,
    last: Option<Vec<u8>>,
    ended: bool,
}

impl OrphanSweep {
    /// Processes the next slice; false if no orphaned table is left that can be dropped. Tables in
    /// `used` are kept.
    ///
    /// # Errors
    ///
    /// If the disk fails. Reopen the file then; [`OrphanSweep::can_continue`] tells whether to
    /// continue with this sweep.
    pub(crate) fn step(
        &mut self,
        redb: &RedbFile,
        used: &BTreeSet<TableId>,
    ) -> Result<bool, StoreError> {
        let opening = redb.health().opening();
        let Some(table) = self.table else {
            *self =
                OrphanSweep { table: next_orphan(redb, used)?, opening, ..OrphanSweep::default() };
            return Ok(self.table.is_some());
        };
        if self.opening != opening {
            self.begin_again(table, opening);
        }
        let result = self.run_slice(redb, table);
        if let Err(error) = &result {
            // Errors caused elsewhere, or by a full disk, do not count against the table.
            let is_failure = !error.is_consequence() && !error.is_disk_full();
            self.failures += u32::from(is_failure);
            self.interruptions += u32::from(error.is_consequence());
            self.begin_again(table, opening);
        }
        result.map(|()| true)
    }

    fn begin_again(&mut self, table: TableId, opening: u64) {
        let (failures, interruptions) = (self.failures, self.interruptions);
        let gives_up = failures >= FAILURES_MAX || interruptions >= INTERRUPTIONS_MAX;
        let table = Some(table);
        *self = OrphanSweep {
            table,
            opening,
            gives_up,
            failures,
            interruptions,
            ..OrphanSweep::default()
        };
    }

    /// Runs the next slice of verifying or removing `table`, or abandons the table.
    fn run_slice(&mut self, redb: &RedbFile, table: TableId) -> Result<(), StoreError> {
        if self.gives_up {
            redb.commit(|transaction, current| {
                contents::abandon_table(transaction, table)?;
                Ok(Committed::unchanged(current))
            })?;
            *self = OrphanSweep::default();
            return Ok(());
        }
        if self.is_sound {
            match remove_slice(redb, table)? {
                true => *self = OrphanSweep::default(),
                false => (self.failures, self.interruptions) = (0, 0),
            }
            return Ok(());
        }
        let snapshot = redb.snapshot();
        let after = self.last.take();
        let slice = slice(&snapshot, table, after.as_deref(), WALKED_ROWS_MAX, WALKED_BYTES_MAX);
        let sound = slice.and_then(|slice| {
            self.walked += slice.rows;
            self.last = slice.last;
            match slice.ended {
                true => Ok(Some(row_tables::count(&snapshot.transaction, table)? == self.walked)),
                false => Ok(None),
            }
        });
        match sound {
            Ok(None) => {}
            Ok(Some(true)) => {
                tracing::info!(table = table.name(), "dropping an orphaned table");
                self.is_sound = true;
            }
            // redb refuses all reads after a page that could not be read, whichever table it
            // belongs to.
            Err(error) if error.is_io() || matches!(error, StoreError::Reopened) => {
                return Err(error);
            }
            // The table is gone: the commit that removed its last rows seemed to fail but took
            // effect. A table whose name is damaged would still be listed.
            Err(error) if error.is_missing_table() && !snapshot.row_tables()?.contains(&table) => {
                *self = OrphanSweep::default();
            }
            Ok(Some(false)) | Err(_) => {
                tracing::error!(
                    table = table.name(),
                    "an orphaned table is damaged; its pages are abandoned"
                );
                self.gives_up = true;
            }
        }
        Ok(())
    }

    /// True if the sweep can make progress after reopening the file. Otherwise not even abandoning
    /// a table succeeds, and a later sweep has to start again.
    pub(crate) fn can_continue(&self) -> bool {
        self.failures < 2 * FAILURES_MAX && self.interruptions < 2 * INTERRUPTIONS_MAX
    }
}

impl RedbFile {
    #[cfg(test)]
    /// Drops all orphaned tables, such as the tables that an interrupted or completed import
    /// leaves. The pages of a damaged table are abandoned instead.
    ///
    /// # Errors
    ///
    /// If the disk fails. Reopen the file then; `sweep` keeps its progress.
    pub(crate) fn drop_orphans(&self, sweep: &mut OrphanSweep) -> Result<(), StoreError> {
        while sweep.step(self, &BTreeSet::new())? {}
        Ok(())
    }
}

/// The first orphaned table.
fn next_orphan(redb: &RedbFile, used: &BTreeSet<TableId>) -> Result<Option<TableId>, StoreError> {
    if redb.health().any_record_damaged() {
        tracing::warn!("records of shards are damaged; orphaned tables are kept");
        return Ok(None);
    }
    let snapshot = redb.snapshot();
    let uses = snapshot.table_uses();
    guarded("look for orphaned tables", || {
        for table in snapshot.row_tables()? {
            let named = uses.contains_key(&table) || used.contains(&table);
            if !named && !contents::is_abandoned(&snapshot.transaction, table)? {
                return Ok(Some(table));
            }
        }
        Ok(None)
    })
}

/// Scans the rows after the key `after`, limited in number and size. Keys out of order are an
/// error.
fn slice(
    snapshot: &ReadSnapshot,
    table: TableId,
    after: Option<&[u8]>,
    rows_max: u64,
    bytes_max: usize,
) -> Result<Slice, StoreError> {
    let name = table.name();
    guarded("walk over rows", || {
        let walking = |error| StoreError::database("walk over rows", error);
        let table = row_tables::open(&snapshot.transaction, table)?;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut order = KeyOrder::after(after);
        let (mut rows, mut bytes) = (0, 0);
        for entry in table.range::<&[u8]>((start, Bound::Unbounded)).map_err(walking)? {
            let (key, stored) = entry.map_err(walking)?;
            let key = key.value();
            if !order.accepts(key) {
                let what = "its rows are out of order".to_owned();
                let group = crate::GroupId(0);
                return Err(StoreError::Corrupt { group, table: name.clone(), what });
            }
            rows += 1;
            bytes += key.len() + stored.value().len();
            if rows == rows_max || bytes >= bytes_max {
                return Ok(Slice { rows, last: order.into_last(), ended: false });
            }
        }
        Ok(Slice { rows, last: order.into_last(), ended: true })
    })
}

/// Removes the first rows of a verified table, and with the last rows the table itself. Returns
/// true if the table is gone.
fn remove_slice(redb: &RedbFile, table: TableId) -> Result<bool, StoreError> {
    let slice = slice(&redb.snapshot(), table, None, REMOVED_ROWS_MAX, REMOVED_BYTES_MAX)?;
    redb.commit(|transaction, current| {
        if let Some(last) = &slice.last {
            let removing = |error| StoreError::database("drop rows of a table", error);
            let until = (Bound::Unbounded, Bound::Included(&last[..]));
            row_tables::open_mut(transaction, table)?
                .retain_in::<&[u8], _>(until, |_, _| false)
                .map_err(removing)?;
        }
        if slice.ended {
            row_tables::delete(transaction, table)?;
        }
        Ok(Committed::unchanged(current))
    })?;
    Ok(slice.ended)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{RowChange, Store, StoreMetrics, StoreOptions};
    use crate::{GroupId, KeyRange};
    use bytes::Bytes;

    /// A failed commit may have taken effect: there is nothing left to drop then.
    #[test]
    fn a_removal_that_only_seemed_to_fail_is_over() {
        let (store, _) = Store::open_with_backend(
            Box::new(|| Ok(Box::new(redb::backends::InMemoryBackend::new()))),
            StoreOptions::default(),
            StoreMetrics::new(),
        )
        .unwrap();
        let (table, opening) = (Some(TableId(7)), store.redb().health().opening());
        let mut sweep =
            OrphanSweep { table, opening, is_sound: true, failures: 1, ..OrphanSweep::default() };
        assert!(sweep.step(store.redb(), &BTreeSet::new()).is_err());
        assert!(sweep.step(store.redb(), &BTreeSet::new()).unwrap());
        assert!(!sweep.step(store.redb(), &BTreeSet::new()).unwrap(), "no orphaned table is left");
        assert!(!contents::is_abandoned(&store.redb().snapshot().transaction, TableId(7)).unwrap());
    }

    /// A large table is dropped in many commits, each of which leaves everything else unchanged.
    #[test]
    fn a_large_table_is_dropped_in_slices() {
        let (store, _) = Store::open_with_backend(
            Box::new(|| Ok(Box::new(redb::backends::InMemoryBackend::new()))),
            StoreOptions { cache_bytes: 64 << 20, ..StoreOptions::default() },
            StoreMetrics::new(),
        )
        .unwrap();
        let rows = 3 * REMOVED_ROWS_MAX as u32 + 5;
        let mut tables = Vec::new();
        for group in [GroupId(1), GroupId(2)] {
            let mut shard = store.create_shard(group, KeyRange::whole(), Bytes::new());
            let put = |row: u32| RowChange::Put {
                key: Bytes::copy_from_slice(&row.to_be_bytes()),
                value: Bytes::from_static(b"v"),
                flags: 0,
                expires_at_ms: None,
            };
            shard.apply((0..rows).map(put).collect());
            store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
            tables.push(store.state(group).unwrap().extents[0].table);
        }
        // The first table is orphaned now.
        store.abandon(GroupId(1)).unwrap();
        let mut sweep = OrphanSweep::default();
        assert!(
            sweep.step(store.redb(), &tables.iter().copied().collect()).is_ok_and(|more| !more)
        );
        let mut steps = 0;
        let mut counts = vec![u64::from(rows)];
        while sweep.step(store.redb(), &BTreeSet::new()).unwrap() {
            steps += 1;
            if let Ok(left) = row_tables::count(&store.redb().snapshot().transaction, tables[0]) {
                counts.push(left);
            }
        }
        counts.dedup();
        assert!(steps >= 6, "{steps} steps");
        assert_eq!(counts.len(), 4, "{counts:?}");
        assert!(counts.windows(2).all(|pair| pair[0] - pair[1] <= REMOVED_ROWS_MAX), "{counts:?}");
        assert_eq!(store.redb().snapshot().row_tables().unwrap(), [tables[1]]);
        assert_eq!(
            row_tables::count(&store.redb().snapshot().transaction, tables[1]).unwrap(),
            u64::from(rows)
        );
    }
}
