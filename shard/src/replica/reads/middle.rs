//! Finds the key at which a shard splits into halves.
//!
//! The store estimates it from the sizes of its tables. Only a shard with few tables is read, or one
//! with pages, whose bytes count at the keys of their heads.

use super::handover_pieces::paged_bytes;
use crate::border;
use crate::request::PAGE_PASSED_BYTES_MAX;
use bytes::Bytes;
use flotilla_storage::store::{PageOptions, StoreError, View};
use flotilla_storage::{KeyRange, pages};

/// Maximum number of evenly spaced keys that are sampled to find the middle of a shard.
const SAMPLES_MAX: usize = 1024;

/// The overhead that is counted for a row, on top of its key and value.
const ROW_BYTES: u64 = 16;

/// The key that splits `range` into halves by bytes; `None` for fewer than two rows, or if
/// `goes_on` returns false. Also returns the bytes that were counted. If the split `is_automatic`, it may be uneven,
/// so that keys with a common prefix stay together.
pub(super) fn find_middle(
    view: &View,
    range: &KeyRange,
    is_automatic: bool,
    goes_on: impl Fn() -> bool,
) -> Result<(Option<Bytes>, u64), StoreError> {
    if let Some((key, bytes)) = estimate(view, range, is_automatic)? {
        return Ok((Some(key), bytes));
    }
    // Sampled keys, each with the total bytes before it.
    let mut samples: Vec<(u64, Bytes)> = Vec::new();
    let (mut total, mut gap, mut rest) = (0, 1, Some(range.clone()));
    while let Some(left) = rest {
        let page = view.page_within(&left, PageOptions::default(), PAGE_PASSED_BYTES_MAX)?;
        for (key, row) in &page.rows {
            // A shard boundary must not look like the key of a page.
            let is_due = total >= samples.last().map_or(1, |(before, _)| before + gap);
            if is_due && !pages::has_marker(key) {
                samples.push((total, Bytes::copy_from_slice(key)));
            }
            total += (key.len() + row.value.len()) as u64 + ROW_BYTES + paged_bytes(row);
            if samples.len() == SAMPLES_MAX {
                samples = samples.into_iter().step_by(2).collect();
                gap = total / samples.len() as u64;
            }
        }
        if !goes_on() {
            return Ok((None, total));
        }
        rest = page.more;
    }
    let short = border::shortest(&samples, total).filter(|_| is_automatic);
    let middle = samples.into_iter().min_by_key(|(before, _)| before.abs_diff(total / 2));
    Ok((short.or(middle.map(|(_, key)| key)), total))
}

/// The border by the store's estimate, and the stored bytes. `None` if the rows must be read.
fn estimate(
    view: &View,
    range: &KeyRange,
    is_automatic: bool,
) -> Result<Option<(Bytes, u64)>, StoreError> {
    if view.next_collection(0, (&mut Vec::new(), 1), |_| Ok(false))?.is_some() {
        return Ok(None);
    }
    let Some((middle, bytes, bounds)) = view.estimate_middle(range)? else { return Ok(None) };
    let short = border::shortest(&bounds, bytes).filter(|_| is_automatic);
    let middle = short.clone().unwrap_or(middle);
    // The estimate includes dead rows, so either side may have no keys.
    let options = PageOptions { rows_max: 1, keys_only: true, ..PageOptions::default() };
    let below = KeyRange::new(range.start.clone(), Some(middle.clone()));
    if view.page(&below, PageOptions { reverse: true, ..options })?.rows.is_empty() {
        return Ok(None);
    }
    let first = view.page(&KeyRange::new(middle, range.end.clone()), options)?.rows.pop();
    Ok(first
        .filter(|(key, _)| !pages::has_marker(key))
        .map(|(key, _)| (short.unwrap_or(key), bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_storage::GroupId;
    use flotilla_storage::store::{RowChange, Store, StoreMetrics, StoreOptions};
    use std::cell::Cell;

    fn put(key: Bytes) -> RowChange {
        RowChange::Put { key, value: vec![0; 500].into(), flags: 0, expires_at_ms: None }
    }

    fn rows(numbers: impl Iterator<Item = u32>) -> Vec<RowChange> {
        numbers.map(|number| put(format!("{number:04}").into())).collect()
    }

    /// The middle of a shard, rounded to hundreds, and whether the shard was scanned for it.
    fn middle(levels: Vec<Vec<RowChange>>, in_memory: Vec<RowChange>) -> (u32, bool) {
        let dir = tempfile::TempDir::new().unwrap();
        let options = StoreOptions { piece_bytes: 8 << 10, ..StoreOptions::default() };
        let (store, _) = Store::open(dir.path(), options, StoreMetrics::new()).unwrap();
        let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
        shard.use_levels();
        shard.set_pages_since(Some(0));
        for level in levels {
            let version = shard.apply(level);
            store.checkpoint(&[shard.freeze((version, 1), Bytes::new(), 0)]).unwrap();
        }
        shard.apply(in_memory);
        let is_scanned = Cell::new(false);
        let goes_on = || {
            is_scanned.set(true);
            true
        };
        let find = |is_automatic| {
            find_middle(&shard.view(), &KeyRange::whole(), is_automatic, goes_on)
                .unwrap()
                .0
                .unwrap()
        };
        let (key, short) = (find(false), find(true));
        assert!(short.len() <= 2, "an automatic split is at a round number, not at {short:?}");
        let number: u32 = std::str::from_utf8(&key).unwrap().parse().unwrap();
        ((number + 50) / 100 * 100, is_scanned.get())
    }

    #[test]
    fn the_middle_of_many_tables_is_found_without_a_scan() {
        assert_eq!(middle(vec![rows(0..1000)], Vec::new()), (500, false));
        let levels = (0..3).map(|first| rows((first..2000).step_by(3))).collect();
        assert_eq!(middle(levels, Vec::new()), (1000, false));
        assert_eq!(middle(vec![rows(0..400)], rows(400..2000)), (1000, false));
    }

    #[test]
    fn the_middle_is_scanned_for_if_the_tables_do_not_tell_it() {
        assert_eq!(middle(vec![rows((0..1000).step_by(100))], Vec::new()), (500, true));
        let page = put(pages::name(b"0001", 7, pages::OWNER));
        assert_eq!(middle(vec![rows(0..1000)], vec![page]), (500, true));
        for (start, end, expected) in [("0000", "0800", 900), ("0200", "1000", 100)] {
            let delete = RowChange::DeleteRange(KeyRange::new(start, Some(end.into())));
            assert_eq!(middle(vec![rows(0..1000)], vec![delete]), (expected, true));
        }
    }
}
