//! Verifies large tables against their totals before they are merged.
//!
//! Only rows that match their totals are merged. The tables of levels are small enough to verify at
//! once, but a table in the base may hold all rows of a shard, from before it had levels. Such a table is
//! verified in slices, so that checkpoints do not wait for it.
//!
//! What is absent: smaller tables, which are verified when a merge step begins to read them
//! (`merged_rows`).

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::GroupId;
use crate::range::KeyRange;
use crate::store::Store;
use crate::store::error::{StoreError, guarded};
use crate::store::record::Extent;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::table::READ_TABLES_MAX;
use crate::store::table::totals::Totals;

/// The verification of a large table that is in progress, for each shard.
pub(crate) type LongChecks = BTreeMap<GroupId, LongCheck>;

/// Progress of verifying a large extent. Holds no snapshot, so that the file does not grow
/// meanwhile.
#[derive(Debug)]
pub(crate) struct LongCheck {
    extent: Extent,
    /// The number of the file's opening and its count of damaged pages when the verification began.
    since: (u64, u64),
    seen: Totals,
    /// Start of the keys that have not been read yet.
    rest: Bytes,
}

impl Store {
    /// Verifies the next slice of a large table in the base of `group`. Returns false if no such
    /// table is left, so that the merge step can run. Blocks on disk IO.
    ///
    /// # Errors
    ///
    /// As [`Store::merge_levels`].
    pub(crate) fn verify_long_table(
        &self,
        group: GroupId,
        checks: &mut LongChecks,
    ) -> Result<bool, StoreError> {
        let before = checks.remove(&group);
        let redb = self.redb();
        let snapshot = redb.snapshot();
        let Some(rows) = snapshot.levelled(group, self.metrics())? else { return Ok(false) };
        let since = (snapshot.opening(), redb.health().damaged_pages());
        let slice_bytes = redb.options().piece_bytes * READ_TABLES_MAX;
        let is_long = |position: &usize| {
            let Extent { table, clip, totals, .. } = &rows.state.extents[*position];
            !table.is_file()
                && totals.is_some_and(|totals| totals.bytes > slice_bytes)
                && !redb.known().is_verified(*table, clip, since.1)
        };
        let base = rows.levels().last().cloned().unwrap_or_default();
        let Some(position) = base.into_iter().find(is_long) else { return Ok(false) };
        let extent = &rows.state.extents[position];
        let is_same = |check: &LongCheck| check.since == since && check.extent == *extent;
        let mut check = before.filter(is_same).unwrap_or_else(|| LongCheck {
            extent: extent.clone(),
            since,
            seen: Totals::default(),
            rest: extent.clip.start.clone(),
        });
        let walked = guarded("walk over rows", || check.walk(&rows, position, slice_bytes));
        if !rows.report(Some(position), walked)? {
            checks.insert(group, check);
        } else if extent.totals.is_some_and(|totals| totals.matches(&check.seen)) {
            redb.known().mark_verified(extent.table, &extent.clip, since.1);
        } else {
            // The totals differ, so verify the extent in one scan: a damaged key may have misled
            // the search for the start of a slice.
            rows.verify_extent(position)?;
        }
        Ok(true)
    }
}

impl LongCheck {
    /// Adds about `bytes_max` of further rows to the totals seen. Returns true at the end of the
    /// extent.
    fn walk(
        &mut self,
        rows: &ShardRows,
        position: usize,
        bytes_max: u64,
    ) -> Result<bool, StoreError> {
        let end = self.seen.bytes + bytes_max;
        let rest = KeyRange { start: self.rest.clone(), end: None };
        for entry in rows.walk(position, &rest)?.into_iter().flatten() {
            let entry = entry?;
            self.seen.add(entry.key(), entry.stored());
            if self.seen.bytes >= end {
                self.rest = KeyRange::successor(entry.key());
                return Ok(false);
            }
        }
        Ok(true)
    }
}
