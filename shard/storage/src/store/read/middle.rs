//! Estimates the key that halves a shard, from the clips and totals of its extents and the rows in memory.
//!
//! Overwritten and deleted rows count until they are merged away.
//!
//! What is absent: the pages of collections, which belong to keys that only their rows tell.

use bytes::Bytes;

use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::record::ShardState;
use crate::store::row::Row;

/// Rows in memory are summed in spans of the stored bytes divided by this.
const SPAN_SHARE: u64 = 256;

/// Keys in order, each with about the bytes before it.
pub(super) type Positions = Vec<(u64, Bytes)>;

/// The key that about halves the bytes in `range`, these bytes, and the bounds of the tables. `None` if the extents are too
/// few to tell. `in_memory` yields the rows of the memtables in key order.
pub(super) fn estimate(
    state: &ShardState,
    range: &KeyRange,
    mut in_memory: impl FnMut() -> Result<Option<(Bytes, Row)>, StoreError>,
) -> Result<Option<(Bytes, u64, Positions)>, StoreError> {
    if state.extents.len() < 2 {
        return Ok(None);
    }
    let mut spans = Vec::new();
    for extent in &state.extents {
        let Some(totals) = extent.totals else { return Ok(None) };
        spans.extend(extent.clip.clip(range).map(|clip| (clip, totals.bytes)));
    }
    let (mut first, mut bytes) = (None, 0);
    while let Some((key, row)) = in_memory()? {
        bytes += (key.len() + row.value.len()) as u64;
        let start = first.get_or_insert_with(|| key.clone());
        if bytes > state.bytes / SPAN_SHARE {
            spans.push((KeyRange::new(start.clone(), Some(KeyRange::successor(&key))), bytes));
            (first, bytes) = (None, 0);
        }
    }
    Ok(halve(&spans).map(|(key, bytes)| (key, bytes, positions(&spans))))
}

/// The starts of `spans`. A span that a key divides counts half.
fn positions(spans: &[(KeyRange, u64)]) -> Positions {
    let starts = spans.iter().map(|(span, bytes)| (&span.start, true, bytes / 2));
    let ends =
        spans.iter().filter_map(|(span, bytes)| Some((span.end.as_ref()?, false, bytes / 2)));
    let mut bounds = Vec::from_iter(starts.chain(ends));
    bounds.sort_unstable();
    let (mut positions, mut before) = (Positions::new(), 0);
    for (key, is_start, bytes) in bounds {
        positions.extend(is_start.then(|| (before, key.clone())));
        before += bytes;
    }
    positions.dedup_by(|next, one| next.1 == one.1);
    positions
}

/// The start of a span that best halves `spans`, and their bytes. Each side must have a third of
/// them if divided spans count half, and an eighth without those.
fn halve(spans: &[(KeyRange, u64)]) -> Option<(Bytes, u64)> {
    let total: u64 = spans.iter().map(|(_, bytes)| bytes).sum();
    let sides = |key: &Bytes| {
        let (mut below, mut above) = (0, 0);
        for (span, bytes) in spans {
            if span.start >= *key {
                above += bytes;
            } else if span.end.as_ref().is_some_and(|end| end <= key) {
                below += bytes;
            }
        }
        (below, above)
    };
    let mut keys: Vec<&Bytes> = spans.iter().map(|(span, _)| &span.start).collect();
    keys.sort_unstable();
    let upper = keys.partition_point(|key| {
        let (below, above): (u64, u64) = sides(key);
        below < above
    });
    let nearest =
        keys.into_iter().skip(upper.saturating_sub(1)).take(2).map(|key| (key, sides(key)));
    let (key, (below, above)) = nearest.min_by_key(|(_, (below, above))| below.abs_diff(*above))?;
    let is_even = below.abs_diff(above) <= total / 3 && below.min(above) > total / 8;
    is_even.then(|| (key.clone(), total))
}
