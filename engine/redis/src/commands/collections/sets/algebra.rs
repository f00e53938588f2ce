//! Intersections, unions and differences of sets: returned, counted or stored.
//!
//! A member has the same tree key in every set, so an item of one set can be looked up directly in
//! another. The types of all keys are checked before any member is read, even if an absent key
//! already decides the result.

use super::{COMPACT_MEMBERS_MAX, add, ascending};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::codec::parse_integer;
use crate::commands::collections::arguments::{at_least, number_of_keys};
use crate::commands::collections::scan::{BY_NAME, name_of};
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind};
use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

/// Computes the members of a set operation's result from the sets named by a range of arguments.
type Operation = fn(&Run<'_>, Range<usize>) -> Result<Vec<Item>, RunError>;

/// Opens the sets that the arguments at `keys` name, skipping duplicates.
fn open_all<'a>(run: &Run<'a>, keys: Range<usize>) -> Result<Vec<Collection<'a>>, RunError> {
    let mut seen = HashSet::new();
    let distinct = keys.filter(|index| seen.insert(run.arguments.get(*index)));
    distinct.map(|index| run.open(&run.key(index)?, Kind::Set)).collect()
}

/// True if each of `sets` has the item, or with `wanted` false, if none has.
fn is_in_each(
    run: &Run<'_>,
    sets: &[Collection<'_>],
    item: &Item,
    wanted: bool,
) -> Result<bool, RunError> {
    for set in sets {
        run.check()?;
        if set.get(BY_NAME, &item.key)?.is_some() != wanted {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Passes the first `limit` members of the intersection to `found`; returns their number.
fn intersect(
    run: &Run<'_>,
    keys: Range<usize>,
    limit: u64,
    mut found: impl FnMut(Item),
) -> Result<u64, RunError> {
    let mut sets = open_all(run, keys)?;
    sets.sort_by_key(|set| set.len(BY_NAME));
    let Some((smallest, others)) = sets.split_first() else { return Ok(0) };
    let mut count = 0;
    for item in smallest.items(BY_NAME, 0..smallest.len(BY_NAME), false) {
        let item = item?;
        if is_in_each(run, others, &item, true)? {
            found(item);
            count += 1;
            if count == limit {
                break;
            }
        }
    }
    Ok(count)
}

fn intersection(run: &Run<'_>, keys: Range<usize>) -> Result<Vec<Item>, RunError> {
    let mut items = Vec::new();
    intersect(run, keys, u64::MAX, |item| items.push(item))?;
    Ok(items)
}

fn union(run: &Run<'_>, keys: Range<usize>) -> Result<Vec<Item>, RunError> {
    let mut all = BTreeSet::new();
    for set in open_all(run, keys)? {
        for item in set.items(BY_NAME, 0..set.len(BY_NAME), false) {
            all.insert(item?.key);
        }
        run.check()?;
    }
    Ok(all.into_iter().map(|key| Item { key, value: Bytes::new() }).collect())
}

fn difference(run: &Run<'_>, keys: Range<usize>) -> Result<Vec<Item>, RunError> {
    let first = run.open(&run.key(keys.start)?, Kind::Set)?;
    let length = first.len(BY_NAME);
    // Reading the smaller sets once costs less than a search in each of them for each member.
    let (smaller, larger): (Vec<_>, Vec<_>) = open_all(run, keys.start + 1..keys.end)?
        .into_iter()
        .partition(|set| set.len(BY_NAME) < length);
    let mut excluded = HashSet::new();
    for set in &smaller {
        for item in set.items(BY_NAME, 0..set.len(BY_NAME), false) {
            excluded.insert(item?.key);
        }
        run.check()?;
    }
    let mut items = Vec::new();
    for item in first.items(BY_NAME, 0..length, false) {
        let item = item?;
        if !excluded.contains(&item.key) && is_in_each(run, &larger, &item, false)? {
            items.push(item);
        }
    }
    Ok(items)
}

fn reply(run: &mut Run<'_>, operation: Operation) -> RunResult {
    let mut items = operation(run, 1..run.arguments.len())?;
    if items.len() as u64 <= COMPACT_MEMBERS_MAX
        && items.iter().all(|item| parse_integer(name_of(item)).is_some())
    {
        ascending(&mut items);
    }
    run.replies().set(items.len());
    for item in &items {
        run.replies().bulk(name_of(item));
        run.check()?;
    }
    Ok(())
}

fn store(run: &mut Run<'_>, operation: Operation, event: &'static str) -> RunResult {
    let key = run.key(1)?;
    let items = operation(run, 2..run.arguments.len())?;
    let mut result = run.create(&key, Kind::Set);
    for item in &items {
        add(&mut result, name_of(item))?;
        run.check()?;
    }
    if !items.is_empty() {
        run.notify(b's', event, &key);
    }
    run.replies().integer(items.len() as i64);
    run.save(result)
}

pub fn sinter(run: &mut Run<'_>) -> RunResult {
    reply(run, intersection)
}

pub fn sunion(run: &mut Run<'_>) -> RunResult {
    reply(run, union)
}

pub fn sdiff(run: &mut Run<'_>) -> RunResult {
    reply(run, difference)
}

pub fn sinterstore(run: &mut Run<'_>) -> RunResult {
    store(run, intersection, "sinterstore")
}

pub fn sunionstore(run: &mut Run<'_>) -> RunResult {
    store(run, union, "sunionstore")
}

pub fn sdiffstore(run: &mut Run<'_>) -> RunResult {
    store(run, difference, "sdiffstore")
}

pub fn sintercard(run: &mut Run<'_>) -> RunResult {
    const TOO_FEW: CommandError =
        CommandError::fixed("ERR Number of keys can't be greater than number of args");
    let (keys, arguments) = (2..2 + number_of_keys(run, 1)?, run.arguments.len());
    if keys.end > arguments {
        return Err(TOO_FEW.into());
    }
    let mut limit = 0;
    for index in (keys.end..arguments).step_by(2) {
        if !run.is(index, "limit") || index + 1 == arguments {
            return Err(CommandError::SYNTAX.into());
        }
        limit = at_least(run, index + 1, 0, "ERR LIMIT can't be negative")?;
    }
    let count = intersect(run, keys, if limit == 0 { u64::MAX } else { limit }, drop)?;
    run.replies().integer(count as i64);
    Ok(())
}
