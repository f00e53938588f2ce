//! Finds the totals of the parts into which a range deletion divides an extent in redb.
//!
//! The bytes read are bounded by a few tables plus a multiple of the deleted rows.

use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::row;
use crate::store::snapshot::shard_rows::ShardRows;
use crate::store::table::READ_TABLES_MAX;
use crate::store::table::totals::Totals;

/// A long extent stays whole if a cut would read more than this many bytes for each deleted one,
/// besides [`READ_TABLES_MAX`] tables.
const READ_PER_DELETED_MAX: u64 = 8;

/// The totals of the `kept` parts and then of the `deleted` ones; `None` if the extent, which has the totals `whole`,
/// should stay whole.
///
/// The extent is read once and compared with its totals. Of a long one, the largest part is not
/// read to its end: it has the totals that the other parts leave.
pub(crate) fn read_parts(
    rows: &ShardRows,
    (position, whole): (usize, Totals),
    kept: &[KeyRange],
    deleted: &[KeyRange],
    piece_bytes: u64,
) -> Result<Option<Vec<Totals>>, StoreError> {
    let parts: Vec<&KeyRange> = kept.iter().chain(deleted).collect();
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
        let entry = entry?;
        if row::decode_entry(entry.key(), entry.stored()).is_err() {
            return Ok(None);
        }
        totals[*place].add(entry.key(), entry.stored());
        let bytes = (entry.key().len() + entry.stored().len()) as u64;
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
    Ok(Some(totals))
}
