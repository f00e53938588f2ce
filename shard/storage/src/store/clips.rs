//! Cuts key ranges out of the clip of an extent.

use super::error::StoreError;
use super::record::Extent;
use super::snapshot::shard_rows::ShardRows;
use super::trees::cut::read_parts;
use crate::range::KeyRange;

/// The parts of `extent` that have rows and lie outside of `ranges`; `None` if it stays whole.
pub(crate) fn cut(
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
    let totals = match extent.table.is_file() {
        true => Some(
            kept.iter().map(|it| rows.totals_at_most(position, it)).collect::<Result<_, _>>()?,
        ),
        false => read_parts(rows, (position, whole), &kept, &deleted, piece_bytes)?,
    };
    let Some(totals) = totals else { return Ok(None) };
    let kept = kept.into_iter().zip(totals).filter(|(_, totals)| totals.rows > 0);
    let part = |(clip, totals)| extent.part(clip, Some(totals));
    Ok(Some(kept.map(part).collect()))
}
