//! Reading rows for a handover, on a thread that may wait for the disk.

use crate::command::{HandedPiece, Handover};
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{PageOptions, StoreError, View};

/// The middle of a shard is one of at most so many keys, which lie about equally far apart.
const SAMPLES_MAX: usize = 1024;

/// The size that a row counts for besides its key and value.
const ROW_BYTES: u64 = 16;

/// The most rows of a piece: applying them delays the taker's other requests.
const PIECE_ROWS_MAX: usize = 8192;

/// `piece` with its first rows, and reduced to their keys.
pub(super) fn read_piece(
    view: &View,
    handover: &Handover,
    piece: &HandedPiece,
    bytes_max: u32,
) -> Result<HandedPiece, StoreError> {
    let (bytes_max, reverse) = (bytes_max as usize, handover.is_downward);
    let options = PageOptions { rows_max: PIECE_ROWS_MAX, bytes_max, reverse, keys_only: false };
    let page = view.page(&piece.range, options)?;
    let range = match &page.more {
        Some(more) => piece.range.without(more).expect("the rest lies at one end"),
        None => piece.range.clone(),
    };
    Ok(HandedPiece { range, rows: page.rows, ..piece.clone() })
}

/// The first key of the upper half of the bytes in `range`; `None` for fewer than two rows, or if it no longer `goes_on`.
pub(super) fn find_middle(
    view: &View,
    range: &KeyRange,
    goes_on: impl Fn() -> bool,
) -> Result<Option<Bytes>, StoreError> {
    // Keys with the bytes before them.
    let mut samples: Vec<(u64, Bytes)> = Vec::new();
    let (mut total, mut gap, mut rest) = (0, 1, Some(range.clone()));
    while let Some(left) = rest {
        let page = view.page(&left, PageOptions::default())?;
        for (key, row) in &page.rows {
            if total >= samples.last().map_or(1, |(before, _)| before + gap) {
                samples.push((total, Bytes::copy_from_slice(key)));
            }
            total += (key.len() + row.value.len()) as u64 + ROW_BYTES;
            if samples.len() == SAMPLES_MAX {
                samples = samples.into_iter().step_by(2).collect();
                gap = total / samples.len() as u64;
            }
        }
        if !goes_on() {
            return Ok(None);
        }
        rest = page.more;
    }
    let middle = samples.into_iter().min_by_key(|(before, _)| before.abs_diff(total / 2));
    Ok(middle.map(|(_, key)| key))
}
