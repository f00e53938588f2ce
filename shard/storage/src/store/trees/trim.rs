//! Frees the pages of the rows that a merge step has copied out of tables in redb, within the step's commit.

use flotilla_mutation::{Mutation, planted};
use redb::WriteTransaction;

use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::record::{Extent, ShardState};
use crate::store::snapshot::ReadSnapshot;
use crate::store::table::row_tables;

/// Removes the rows of `extent` in `region`, if its table stays in use in the `new` record; otherwise their space would
/// be freed only with the table's last row. Rows that another record shares are left.
pub(crate) fn trim(
    transaction: &WriteTransaction,
    current: &ReadSnapshot,
    new: &ShardState,
    extent: &Extent,
    region: &KeyRange,
) -> Result<(), StoreError> {
    let Some(clip) = extent.clip.clip(region) else { return Ok(()) };
    let is_unused = new.extents.iter().all(|rest| rest.table != extent.table);
    if is_unused || current.is_preserved(extent.table) {
        return Ok(());
    }
    let shared = current.tables()[&extent.table].clips_of_others(new.group);
    let own = KeyRange::gaps_between(shared.filter(|_| !planted(Mutation::TrimSharedRows)));
    for part in own.iter().filter_map(|own| own.clip(&clip)) {
        row_tables::open_mut(transaction, extent.table)?
            .retain_in::<&[u8], _>(part.bounds(), |_, _| false)
            .map_err(|error| StoreError::database("remove merged rows", error))?;
    }
    Ok(())
}

/// Drops the tables that only `old` refers to. Returns true if some had to be left because the file
/// has damaged pages or records.
pub(crate) fn drop_unused(
    transaction: &WriteTransaction,
    current: &ReadSnapshot,
    old: &ShardState,
    new: &ShardState,
) -> Result<bool, StoreError> {
    let mut uses = current.table_uses();
    for extent in old.extents_in_redb() {
        *uses.entry(extent.table).or_default() -= 1;
    }
    for extent in new.extents_in_redb() {
        *uses.entry(extent.table).or_default() += 1;
    }
    let mut leaves_tables = false;
    for (table, _) in uses.iter().filter(|(_, uses)| **uses == 0) {
        match current.has_damaged_pages() || current.is_preserved(*table) {
            true => leaves_tables = true,
            false => row_tables::delete(transaction, *table)?,
        }
    }
    Ok(leaves_tables)
}
