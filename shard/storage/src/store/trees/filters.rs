//! Builds the Bloom filters and estimates of the tables in redb, which are lost whenever the file is closed.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::GroupId;
use crate::store::catalog::RedbFile;
use crate::store::error::{StoreError, guarded};
use crate::store::record::Extent;
use crate::store::row;
use crate::store::snapshot::ReadSnapshot;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::table::filters::Filter;
use crate::store::table::summary::Sampler;
use crate::store::table::{TableId, bloom, row_tables};

/// Builds a filter for the first table of `group` above the base that has none; false if all have one. Rows are verified
/// first: a damaged key would give a false negative for the true key. The filter also serves the other records of
/// `snapshot` that use the table.
pub(crate) fn make_filter(
    redb: &RedbFile,
    snapshot: &ReadSnapshot,
    group: GroupId,
) -> Result<bool, StoreError> {
    let Some(rows) = snapshot.shard(group, redb.metrics())? else { return Ok(false) };
    let (known, above) = (redb.known(), rows.state.extents_above());
    let lacks_it = |Extent { table, .. }: &&Extent| {
        !table.is_file() && !known.is_damaged(*table) && known.filter(*table).is_none()
    };
    let Some(&Extent { table, .. }) = above.iter().find(lacks_it) else { return Ok(false) };
    for position in (0..above.len()).filter(|at| above[*at].table == table) {
        match rows.verify_extent(position) {
            Err(_) if known.is_damaged(table) => return Ok(true),
            verified => verified?,
        }
    }
    let mut sampler = Sampler::new((rows.state.rows, rows.state.bytes), redb.options().piece_bytes);
    let hashes = guarded("walk over rows", || {
        let walking = |error| StoreError::database("walk over rows", error);
        // Scan the whole table: other extents may refer to parts of it.
        let table = row_tables::open(&snapshot.transaction, table)?;
        let mut hashes = Vec::new();
        for entry in redb::ReadableTable::iter(&table).map_err(walking)? {
            let (key, stored) = entry.map_err(walking)?;
            hashes.push(bloom::hash(key.value()));
            if let Ok(row) = row::decode_entry(key.value(), stored.value()) {
                sampler.note(key.value(), row.map(|row| row.value.len()));
            }
        }
        Ok(hashes)
    });
    let hashes = rows.report(None, hashes)?;
    let users = verified_users(redb, snapshot, table);
    let clips: Vec<_> =
        users.iter().map(|(rows, at)| rows.state.extents[*at].clip.clone()).collect();
    let (summary, _) = sampler.finish(|key| {
        let (rows, position) = &users[clips.iter().position(|clip| clip.encloses(key))?];
        rows.get_below(rows.level_of(*position), key).ok()?
    });
    known.add_filter(table, Filter::within(&hashes, clips), summary.hidden);
    Ok(true)
}

/// The extents of all records that refer to `table` and match their totals, each as the rows of its record and its
/// position there.
fn verified_users(
    redb: &RedbFile,
    snapshot: &ReadSnapshot,
    table: TableId,
) -> Vec<(Arc<ShardRows>, usize)> {
    let groups: BTreeSet<GroupId> = snapshot.tables()[&table].groups().collect();
    let mut users = Vec::new();
    for group in groups {
        let Ok(Some(rows)) = snapshot.shard(group, redb.metrics()) else { continue };
        for (position, extent) in rows.state.extents.iter().enumerate() {
            if extent.table == table && rows.verify_extent(position).is_ok() {
                users.push((rows.clone(), position));
            }
        }
    }
    users
}
