//! `ZSCAN` and `ZRANDMEMBER`, which work on the tree of members as those of hashes and sets do.

use super::layout::{Scored, SortedSet, score_of_value};
use crate::call::{Done, Run};
use crate::codec::Replies;
use crate::commands::collections::random::{WithValues, random_elements};
use crate::commands::collections::scan::scan;
use crate::commands::numbers::double_text;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind};

/// Up to here a listpack holds whole scores as integers, and `ZSCAN` shows all their digits.
const LISTPACK_INTEGER_MAX: f64 = (1u64 << 62) as f64;

pub fn zscan(run: &mut Run<'_>) -> Done {
    // `scan` meets the same error, after it has checked the cursor.
    let is_listpack = SortedSet::at_argument(run, 1).is_ok_and(|set| set.is_listpack());
    scan(run, Kind::SortedSet, ascending, Some(if is_listpack { listpack_text } else { text }))
}

pub fn zrandmember(run: &mut Run<'_>) -> Done {
    let write = |replies: &mut Replies<'_>, item: &Item| {
        replies.double(&double_text(score_of_value(&item.value)));
    };
    random_elements(
        run,
        Kind::SortedSet,
        descending,
        Some(WithValues { word: "withscores", write }),
    )
}

fn text(item: &Item) -> Bytes {
    double_text(score_of_value(&item.value)).into()
}

fn listpack_text(item: &Item) -> Bytes {
    let score = score_of_value(&item.value);
    let is_integer = score.fract() == 0.0 && score.abs() <= LISTPACK_INTEGER_MAX;
    if is_integer { (score as i64).to_string().into() } else { text(item) }
}

fn ascending(items: &mut [Item]) {
    items.sort_by(|one, other| Scored::of_member_item(one).order(&Scored::of_member_item(other)));
}

fn descending(items: &mut [Item]) {
    ascending(items);
    items.reverse();
}
