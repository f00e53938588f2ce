//! Removes large deleted ranges from the clips of a shard's extents, so that they need no
//! tombstones.
//!
//! Invariants:
//!
//! * Every part that remains of an extent has exact totals.
//! * An extent in which a damaged row is met stays whole.
//! * The bytes read of an extent are bounded by a few tables plus a multiple of its deleted rows.
//!
//! What is absent: tombstones for the deleted rows that remain (`level`), and freeing the space of
//! rows that no clip covers (`maintenance::unused_rows`).

use crate::range::KeyRange;
use crate::store::error::{StoreError, guarded};
use crate::store::file::record::Extent;
use crate::store::file::shard_rows::ShardRows;
use crate::store::file::totals::Totals;
use crate::store::levels::step::READ_TABLES_MAX;
use crate::store::row;

/// A range is cut out if it has 1/`CUT_SHARE` of the bytes of a table. For a smaller one, tombstones
/// are cheaper than reading whole tables, and do not make the record longer.
const CUT_SHARE: u64 = 8;

/// A long extent stays whole if a cut would read more than this many bytes for each deleted one,
/// besides [`READ_TABLES_MAX`] tables.
const READ_PER_DELETED_MAX: u64 = 8;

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
        if guarded("walk over rows", || has_bytes(rows, range, piece_bytes / CUT_SHARE))? {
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
        for entry in rows.walk(position, range)?.into_iter().flatten() {
            let (key, stored) = entry.map_err(walking)?;
            bytes += (key.value().len() + stored.value().len()) as u64;
            if bytes > bytes_min {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The parts of `extent` that have rows and lie outside of `ranges`; `None` if it stays whole.
///
/// The extent is read once and compared with its totals. Of a long one, the largest part is not
/// read to its end: it has the totals that the other parts leave.
fn cut(
    rows: &ShardRows,
    position: usize,
    extent: &Extent,
    ranges: &[KeyRange],
    piece_bytes: u64,
) -> Result<Option<Vec<Extent>>, StoreError> {
    let inside = |range: &KeyRange| range.clip(&extent.clip);
    let deleted: Vec<KeyRange> = ranges.iter().filter_map(inside).collect();
    let Some(whole) = extent.totals.filter(|_| !deleted.is_empty()) else { return Ok(None) };
    let kept: Vec<KeyRange> =
        KeyRange::gaps_between(deleted.iter()).iter().filter_map(inside).collect();
    let parts: Vec<&KeyRange> = kept.iter().chain(&deleted).collect();
    let mut totals = vec![Totals::default(); parts.len()];
    let mut walks = Vec::new();
    for (place, part) in parts.iter().enumerate() {
        walks.extend(rows.walk(position, part)?.map(|walk| (place, walk)));
    }
    let is_long = whole.bytes > READ_TABLES_MAX * piece_bytes;
    // The parts are read in turns, since it is unknown which is the largest.
    let mut turn = 0;
    let (mut read_bytes, mut budget) = (0, READ_TABLES_MAX * piece_bytes);
    while walks.len() > usize::from(is_long) {
        // Once the deleted parts have ended, the budget grows no more.
        if is_long && read_bytes > budget && walks.iter().all(|(place, _)| *place < kept.len()) {
            return Ok(None);
        }
        turn = (turn + 1) % walks.len();
        let (place, walk) = &mut walks[turn];
        let Some(entry) = walk.next() else {
            drop(walks.swap_remove(turn));
            continue;
        };
        let (key, stored) = entry.map_err(walking)?;
        if row::decode_entry(key.value(), stored.value()).is_err() {
            return Ok(None);
        }
        totals[*place].add(key.value(), stored.value());
        let bytes = (key.value().len() + stored.value().len()) as u64;
        read_bytes += bytes;
        if *place >= kept.len() {
            budget += READ_PER_DELETED_MAX * bytes;
        }
    }
    if let Some((largest, _)) = walks.first() {
        // A damaged key could have misled the search for the start of a part.
        parts.iter().try_for_each(|part| rows.check_edge(position, &part.start))?;
        totals[*largest] = Totals::default();
        let mut rest = whole;
        totals.iter().for_each(|part| rest.remove_all(part));
        totals[*largest] = rest;
    } else {
        let mut seen = Totals::default();
        totals.iter().for_each(|part| seen.add_all(part));
        if !whole.matches(&seen) {
            // A damaged key may have misled the search for a part, so a plain scan decides.
            let (seen, damaged) = rows.scrub_extent(position, false)?;
            return match whole.matches_damaged(&seen, damaged) {
                true => Ok(None),
                false => Err(rows.totals_mismatch(&whole, &seen)),
            };
        }
    }
    let kept = kept.into_iter().zip(totals).filter(|(_, totals)| totals.rows > 0);
    let part = |(clip, totals)| Extent { table: extent.table, clip, totals: Some(totals) };
    Ok(Some(kept.map(part).collect()))
}

fn walking(error: redb::StorageError) -> StoreError {
    StoreError::database("walk over rows", error)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::GroupId;
    use crate::store::file::read_snapshot::Committed;
    use crate::store::file::row_tables;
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
