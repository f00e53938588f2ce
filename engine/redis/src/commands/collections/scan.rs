//! Shared code of `HSCAN`, `SSCAN` and `ZSCAN`: their arguments, and a cursor over the tree
//! `BY_NAME`.
//!
//! Each key of `BY_NAME` is the hash of a name (a field or a member) followed by the name. A cursor
//! is the smallest hash that is still to be returned, so any node can continue a scan, however the
//! collection has changed meanwhile.
//!
//! Invariants:
//!
//! * A reply never ends between equal hashes: a name that is there during a whole scan is returned exactly once.
//! * A collection that Redis would keep in its compact encoding is returned in one reply, in Redis's order.

use super::joined::Joined;
use super::sizes::reserve;
use crate::call::{Collection, Run, RunError, RunResult};
use crate::commands::keyspace::parse_cursor;
use crate::error::CommandError;
use crate::glob::Glob;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind, Tree};

/// The tree in which hashes, sets and sorted sets look up a field or member.
pub const BY_NAME: Tree = Tree(0);

/// The tree of a sorted set whose keys are a score and then a member.
pub const BY_SCORE: Tree = Tree(1);

/// The length of the hash with which the keys of [`BY_NAME`] begin.
const HASH_BYTES: usize = 4;

/// The most items that one request visits, whatever its `COUNT`.
const ITEMS_MAX: u64 = 100_000;

/// A request ends early once its items take this much memory.
const BYTES_MAX: usize = 8 << 20;

/// A request passes up to this many stale names of a sorted set for each item that it is to return.
const STALE_PER_ITEM: u64 = 10;

/// The largest product of the lengths of a pattern and a name: matching may take that many steps, and names, unlike
/// keys, can be as long as values.
const MATCH_STEPS_MAX: usize = 1 << 28;

/// A function that sorts all items of [`BY_NAME`] into Redis's order, for a collection with the
/// compact encoding (0).
pub type ItemOrder = fn(&mut [Item]);

/// The key of a field or member in [`BY_NAME`].
pub fn key_of_name(name: &[u8]) -> Joined {
    Joined::of(&[&super::hash(name).to_be_bytes(), name])
}

/// The number of elements of a collection. In a sorted set, [`BY_NAME`] may also have stale names.
pub fn count_of(collection: &Collection<'_>) -> u64 {
    collection.len(if collection.kind() == Kind::SortedSet { BY_SCORE } else { BY_NAME })
}

/// The field or member of an item of [`BY_NAME`].
pub fn name_of(item: &Item) -> &[u8] {
    item.key.get(HASH_BYTES..).unwrap_or_default()
}

fn hash_of(item: &Item) -> u32 {
    item.key.first_chunk().map_or(0, |hash| u32::from_be_bytes(*hash))
}

/// All items of [`BY_NAME`], in Redis's order if the collection is compact. Items of a large
/// collection are read lazily.
pub fn in_order<'c>(
    collection: &'c Collection<'_>,
    arrange: ItemOrder,
) -> Result<impl Iterator<Item = Result<Item, RunError>> + 'c, RunError> {
    let length = collection.len(BY_NAME);
    let arranged = if collection.encoding() == 0 { length } else { 0 };
    let mut items = collection.items(BY_NAME, 0..arranged, false).collect::<Result<Vec<_>, _>>()?;
    arrange(&mut items);
    Ok(items.into_iter().map(Ok).chain(collection.items(BY_NAME, arranged..length, false)))
}

/// Executes `…SCAN key cursor [MATCH pattern] [COUNT count]`. `value` gives the text that follows each name.
pub fn scan(
    run: &mut Run<'_>,
    kind: Kind,
    arrange: ItemOrder,
    value: Option<fn(&Item) -> Bytes>,
) -> RunResult {
    let cursor = parse_cursor(run.arguments.get(2))?;
    let collection = run.open(&run.key(1)?, kind)?;
    let (mut found, mut next) = (Vec::new(), 0);
    // Redis does not read the options if the key is absent.
    if collection.exists() {
        let Options { count, pattern } = options(run)?;
        (found, next) = match collection.encoding() {
            0 => (in_order(&collection, arrange)?.collect::<Result<_, _>>()?, 0),
            _ => page(&collection, cursor, count)?,
        };
        if let Some(pattern) = pattern {
            found = matching(run, found, pattern)?;
        }
    }
    let mut replies = run.replies();
    replies.array(2);
    replies.bulk(next.to_string().as_bytes());
    replies.array(found.len() * (1 + usize::from(value.is_some())));
    for item in &found {
        run.replies().bulk(name_of(item));
        if let Some(value) = value {
            run.replies().bulk(&value(item));
        }
        run.check()?;
    }
    Ok(())
}

struct Options<'a> {
    count: u64,
    pattern: Option<&'a [u8]>,
}

fn options<'a>(run: &Run<'a>) -> Result<Options<'a>, RunError> {
    let arguments = run.arguments;
    let mut options = Options { count: 10, pattern: None };
    for index in (3..arguments.len()).step_by(2) {
        let has_value = index + 1 < arguments.len();
        if has_value && run.is(index, "count") {
            let count = u64::try_from(run.integer(index + 1)?).ok().filter(|count| *count > 0);
            options.count = count.ok_or(CommandError::SYNTAX)?.min(ITEMS_MAX);
        } else if has_value && run.is(index, "match") {
            options.pattern = Some(arguments.get(index + 1)).filter(|pattern| *pattern != b"*");
        } else {
            return Err(CommandError::SYNTAX.into());
        }
    }
    Ok(options)
}

/// About `count` items from `cursor` on, and the next cursor.
fn page(
    collection: &Collection<'_>,
    cursor: u64,
    count: u64,
) -> Result<(Vec<Item>, u32), RunError> {
    let mut found: Vec<Item> = Vec::new();
    let Ok(cursor) = u32::try_from(cursor) else { return Ok((found, 0)) };
    let first = collection.rank(BY_NAME, &cursor.to_be_bytes())?;
    let (mut end, mut next, mut bytes) = (collection.len(BY_NAME), 0, 0);
    if end > count_of(collection)
        && let Some(last) = collection.at(BY_NAME, first + count * STALE_PER_ITEM)?
        && let Some(behind) = hash_of(&last).checked_add(1)
    {
        (end, next) = (collection.rank(BY_NAME, &behind.to_be_bytes())?, behind);
    }
    for item in collection.items(BY_NAME, first..end, false) {
        let item = item?;
        let is_full = found.len() as u64 >= count || bytes >= BYTES_MAX;
        // The hash returned as the next cursor is larger than an earlier item's, so it is never 0,
        // which would end the scan.
        if is_full && found.last().map(hash_of) != Some(hash_of(&item)) {
            return Ok((found, hash_of(&item)));
        }
        bytes += size_of::<Item>() + item.key.len() + item.value.len();
        reserve(bytes)?;
        found.push(item);
    }
    Ok((found, next))
}

fn matching(run: &Run<'_>, items: Vec<Item>, pattern: &[u8]) -> Result<Vec<Item>, RunError> {
    let glob = Glob::new(pattern);
    let mut matching = Vec::new();
    for item in items {
        let name = name_of(&item);
        if name.len().saturating_mul(pattern.len()) > MATCH_STEPS_MAX {
            return Err(Limit::ScanPattern.into());
        }
        // In Redis the empty name matches only the empty pattern and `*`. The pattern `*` never
        // gets here.
        if name.is_empty() == pattern.is_empty() && glob.matches(name) {
            matching.push(item);
        }
        run.check_time()?;
    }
    Ok(matching)
}
