//! Removes large deleted ranges from the clips of a shard's extents, so that they need no
//! tombstones.
//!
//! Invariants:
//!
//! * Every part that remains of an extent has exact totals, unless a bound lies in a bad block.
//! * An extent in redb in which a damaged row is met stays whole.
//! * Of a file, only the blocks at the bounds are read.
//!
//! What is absent: tombstones for the deleted rows that remain (`level`), and freeing the space of
//! rows that no clip covers (`trees::unused_rows`, `merge::choice`).

use crate::range::KeyRange;
use crate::store::clips::cut;
use crate::store::error::{StoreError, guarded};
use crate::store::record::Extent;
use crate::store::snapshot::shard_rows::ShardRows;

/// A range is cut out if it has 1/`CUT_SHARE` of the bytes of a table. For a smaller one, tombstones
/// are cheaper than reading whole tables, and do not make the record longer.
const CUT_SHARE: u64 = 8;

/// The levels of a shard after range deletions.
pub(super) struct Remaining {
    /// The levels, the newest first.
    pub(super) levels: Vec<Vec<Extent>>,
    /// True if any extent was removed or cut, whose table may stay in use.
    pub(super) leaves_rows: bool,
    /// True if a range is large enough to be cut out.
    pub(super) has_large: bool,
}

/// Removes from the levels of `rows` the extents that `ranges` cover, and cuts the large ranges out
/// of the others. `ranges` are disjoint and in key order.
///
/// # Errors
///
/// Errors of redb, or if rows differ from their totals.
pub(super) fn remaining(
    rows: &ShardRows,
    ranges: &[KeyRange],
    piece_bytes: u64,
) -> Result<Remaining, StoreError> {
    let mut large = Vec::new();
    for range in ranges {
        if guarded("walk over rows", || has_bytes(rows, range, piece_bytes / CUT_SHARE))?
            || has_bad_block(rows, range)?
        {
            large.push(range.clone());
        }
    }
    let mut remaining =
        Remaining { levels: Vec::new(), leaves_rows: false, has_large: !large.is_empty() };
    for (positions, level) in rows.levels().iter().zip(rows.state.to_levels()) {
        let mut kept = Vec::new();
        for (position, extent) in positions.clone().zip(level) {
            if ranges.iter().any(|range| range.covers(&extent.clip)) {
                remaining.leaves_rows = true;
                continue;
            }
            match guarded("walk over rows", || cut(rows, position, &extent, &large, piece_bytes))? {
                Some(parts) => {
                    remaining.leaves_rows = true;
                    kept.extend(parts);
                }
                None => kept.push(extent),
            }
        }
        remaining.levels.push(kept);
    }
    Ok(remaining)
}

/// True if the entries of all levels in `range` have more than `bytes_min`. Reads no more than that.
fn has_bytes(rows: &ShardRows, range: &KeyRange, bytes_min: u64) -> Result<bool, StoreError> {
    let mut bytes = 0;
    for position in 0..rows.state.extents.len() {
        if rows.is_file(position) {
            bytes +=
                unless_damaged(rows.totals_in(position, range))?.map_or(0, |totals| totals.bytes);
            continue;
        }
        let mut entries = rows.walk(position, range)?.into_iter().flatten();
        while bytes <= bytes_min
            && let Some(entry) = entries.next().transpose()?
        {
            bytes += (entry.key().len() + entry.stored().len()) as u64;
        }
    }
    Ok(bytes > bytes_min)
}

/// True if a file is damaged in the small `range`. The keys there are unknown, so they cannot get tombstones.
fn has_bad_block(rows: &ShardRows, range: &KeyRange) -> Result<bool, StoreError> {
    let read = |position| {
        rows.walk(position, range)?.into_iter().flatten().try_for_each(|entry| entry.map(drop))
    };
    let mut files = (0..rows.state.extents.len()).filter(|position| rows.is_file(*position));
    Ok(unless_damaged(files.try_for_each(read))?.is_none())
}

/// A bad block at a bound of a clip may lie far from the deleted rows, which then get tombstones.
fn unless_damaged<T>(totals: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match totals {
        Err(StoreError::Corrupt { .. }) => Ok(None),
        totals => totals.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::GroupId;
    use crate::store::snapshot::Committed;
    use crate::store::table::row_tables;
    use crate::store::{RowChange, Store, StoreMetrics, StoreOptions};

    /// The smaller shard has a single table and no levels.
    #[test]
    fn a_missing_row_is_reported_although_its_extent_was_verified() {
        for count in [20, 100] {
            let dir = tempfile::tempdir().unwrap();
            let options = StoreOptions { piece_bytes: 4 << 10, ..StoreOptions::default() };
            let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
            let redb = store.redb();
            redb.use_levels();
            let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
            let put = |row: u32| RowChange::Put {
                key: format!("{row:04}").into(),
                value: vec![b'v'; 100].into(),
                flags: 0,
                expires_at_ms: None,
            };
            shard.apply((0..count).map(put).collect());
            store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
            let rows = || redb.snapshot().shard(GroupId(1), redb.metrics()).unwrap().unwrap();
            rows().verify_extent(0).unwrap();
            let table = rows().state.extents[0].table;
            redb.commit(|transaction, current| {
                row_tables::open_mut(transaction, table)?.remove(&b"0001"[..]).unwrap();
                Ok(Committed::unchanged(current))
            })
            .unwrap();
            let deleted = [KeyRange::new("0005", Some("0015".into()))];
            let result = remaining(&rows(), &deleted, options.piece_bytes);
            assert!(matches!(result, Err(StoreError::Corrupt { .. })), "{count} rows");
        }
    }
}
