//! Measures the rows of a shard before they move, to decide where the next piece ends.
//!
//! It uses an ordinary scan with values, which leaders of all releases serve. The head of a collection
//! has the size of its pages, so pages are never read. The result is an estimate, because clients keep
//! writing. It affects only how much moves at once.
//!
//! What is absent: the middle of a shard, which its leader finds.

use super::requests;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::page_copy::Source;
use crate::route::pending::Pending;
use bytes::Bytes;
use flotilla_shard::{Answer, Consistency, Descriptor, Entry, KeyRange, Operation, pages};
use std::sync::Arc;

/// The most keys in a piece.
pub(super) const ROWS_MAX: u32 = 8192;

/// The keys of `range` that stay in `giver` after the next piece. A piece has at most `rows_max` keys, and either a
/// single key or at most [`piece_bytes`](crate::RouterOptions::piece_bytes), pages included.
///
/// Also returns the piece's collection, if its pages do not fit into one `Take`.
pub(super) async fn beyond_next_piece(
    core: &Arc<RouterCore>,
    giver: &Descriptor,
    range: &KeyRange,
    rows_max: u32,
    reverse: bool,
) -> Result<(KeyRange, Option<Source>), RouteError> {
    let bytes_max = core.options.piece_bytes.into();
    let page =
        Operation::Page { range: range.clone(), rows_max, bytes_max, reverse, keys_only: false };
    // A request that is addressed to a shard goes to its leader. A local read there does not wait for
    // locks.
    let asked = Pending::to_shard(core.clone(), giver, page, requests::step_deadline(core));
    let Answer::Page { rows, rest } = asked.with_consistency(Consistency::Local).await? else {
        unreachable!("the router has checked the type")
    };
    let large = rows.first().and_then(|(key, entry)| {
        let is_large = entry.kind.bytes_of_pages(key, &entry.value) > 2 * bytes_max;
        let number = pages::number_in_head(&entry.value).filter(|_| is_large)?;
        let key = pages::alias(Bytes::copy_from_slice(key));
        Some(Source { shard: giver.clone(), key, number })
    });
    let size = |(key, entry): (Bytes, Entry)| {
        let pages = entry.kind.bytes_of_pages(&key, &entry.value);
        let bytes = pages.saturating_add((key.len() + entry.value.len()) as u64);
        (key, bytes)
    };
    let excess = beyond_limit(range, rows.into_iter().map(size), bytes_max, reverse);
    Ok((excess.or(rest).unwrap_or_else(KeyRange::empty), large))
}

/// The keys of `range` behind those first rows that fit into `bytes_max`; `None` if all rows fit. `sizes`
/// has each key with the bytes that move with it. The first row always fits.
fn beyond_limit(
    range: &KeyRange,
    sizes: impl Iterator<Item = (Bytes, u64)>,
    bytes_max: u64,
    reverse: bool,
) -> Option<KeyRange> {
    let mut total = 0_u64;
    for (at, (key, bytes)) in sizes.enumerate() {
        total = total.saturating_add(bytes);
        if at > 0 && total > bytes_max {
            // A boundary outlives the response, so it must not keep that in memory.
            return Some(match reverse {
                true => KeyRange::new(range.start.clone(), Some(KeyRange::successor(&key))),
                false => KeyRange::new(Bytes::copy_from_slice(&key), range.end.clone()),
            });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What stays of the keys from `a` to below `z` after a piece of 100 bytes, if the scan finds
    /// all rows.
    fn beyond(sizes: &[(&'static str, u64)], reverse: bool) -> KeyRange {
        let sizes = sizes.iter().map(|(key, bytes)| (Bytes::from(*key), *bytes));
        beyond_limit(&range("a", "z"), sizes, 100, reverse).unwrap_or_else(KeyRange::empty)
    }

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, Some(Bytes::from(end)))
    }

    #[test]
    fn a_piece_ends_before_the_row_that_exceeds_its_size() {
        assert_eq!(beyond(&[("b", 60), ("c", 40), ("d", 1)], false), range("d", "z"));
        assert_eq!(beyond(&[("d", 60), ("c", 40), ("b", 1)], true), range("a", "b\0"));
        assert!(beyond(&[("b", 60), ("c", 40)], false).is_empty());
        assert!(beyond(&[], true).is_empty());
    }

    #[test]
    fn a_large_row_moves_alone() {
        assert_eq!(beyond(&[("b", 1), ("c", u64::MAX), ("d", 1)], false), range("c", "z"));
        assert_eq!(beyond(&[("c", u64::MAX), ("d", 1)], false), range("d", "z"));
        assert_eq!(beyond(&[("c", 101), ("b", 1)], true), range("a", "b\0"));
    }
}
