//! Verifying all rows of a shard against the totals in its record.
//!
//! Rows have checksums, but redb does not verify the references between its pages when it reads
//! them. A damaged reference can hide rows, or lead to outdated pages whose rows have valid
//! checksums. So the shard's record has the number of rows and a checksum over all of them. Since a
//! lookup takes other paths through the tree than a scan, every row that the scan finds is looked
//! up, too.
//!
//! What is absent: when to verify a shard, and table files, whose references have checksums.

use super::shard_rows::ShardRows;
use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::row;
use crate::store::table::row_tables::KeyOrder;
use crate::store::table::totals::Totals;

impl ShardRows {
    /// Verifies all rows, and returns the number of damaged rows. A damaged row is an error only
    /// for readers of that row or, above the base level, for readers of its table.
    ///
    /// # Errors
    ///
    /// If rows are missing, differ from the record, or cannot be looked up: the shard is not read
    /// from then on.
    pub(crate) fn scrub(&self) -> Result<u64, StoreError> {
        let (mut seen, mut damaged) = (Totals::default(), 0);
        for position in (0..self.state.extents.len()).filter(|at| !self.is_file(*at)) {
            let (rows, damaged_rows) = self.scrub_extent(position, true)?;
            seen.add_all(&rows);
            damaged += damaged_rows;
        }
        let recorded = self.state.totals();
        if !self.state.has_levels() && !recorded.matches_damaged(&seen, damaged) {
            return Err(self.totals_mismatch(&recorded, &seen));
        }
        Ok(damaged)
    }

    /// Like [`ShardRows::scrub`] for one extent, whose totals are compared if they are known. Also
    /// returns the totals found. `looks_up`: each row is also looked up by its key, which takes
    /// several times as long.
    pub(crate) fn scrub_extent(
        &self,
        position: usize,
        looks_up: bool,
    ) -> Result<(Totals, u64), StoreError> {
        let walked = guarded("walk over rows", || self.walk_extent(position, looks_up));
        let (seen, damaged) = self.report(Some(position), walked)?;
        if damaged > 0 && self.is_above(position) {
            self.known().mark_damaged(self.state.extents[position].table);
        }
        match self.state.extents[position].totals {
            Some(recorded) if !recorded.matches_damaged(&seen, damaged) => {
                Err(self.totals_mismatch(&recorded, &seen))
            }
            _ => Ok((seen, damaged)),
        }
    }

    /// Marks the shard as damaged because its rows do not match its record, and returns the error.
    pub(crate) fn totals_mismatch(&self, recorded: &Totals, seen: &Totals) -> StoreError {
        let what = match recorded.rows == seen.rows {
            true => format!("its {} rows are not those of its record", seen.rows),
            false => format!("it has {} rows, its record says {}", seen.rows, recorded.rows),
        };
        self.broken(what)
    }

    /// Scans an extent. Returns the totals of its rows, and the number of damaged rows.
    fn walk_extent(&self, position: usize, looks_up: bool) -> Result<(Totals, u64), StoreError> {
        let (mut seen, mut damaged) = (Totals::default(), 0);
        let mut order = KeyOrder::default();
        for entry in self.walk(position, &KeyRange::whole())?.into_iter().flatten() {
            let entry = entry?;
            let (key, stored) = (entry.key(), entry.stored());
            seen.add(key, stored);
            if row::decode_entry(key, stored).is_err() {
                damaged += 1;
                continue;
            }
            if !order.accepts(key) {
                return Err(self.broken("its keys are out of order".to_owned()));
            }
            if looks_up && !self.finds(position, key, stored)? {
                return Err(self.broken("a row of it cannot be found".to_owned()));
            }
        }
        Ok((seen, damaged))
    }
}
