//! Intersections, unions and differences of sets: returned, counted or stored.
//!
//! The types of all keys are checked before any member is read, even if an absent key already decides the result.

use super::{COMPACT_MEMBERS_MAX, add, ascending};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::codec::parse_integer;
use crate::commands::collections::arguments::{at_least, number_of_keys};
use crate::commands::collections::merge::{Combined, Operation};
use crate::commands::collections::scan::{BY_NAME, name_of};
use crate::commands::collections::sizes::{Uncounted, check_reply, check_stored};
use crate::error::CommandError;
use flotilla_shard::collection::Kind;
use std::collections::HashSet;
use std::ops::Range;

/// Opens the sets that the arguments at `keys` name, without needless duplicates, in the order for `operation`.
fn open_all<'a>(
    run: &Run<'a>,
    operation: Operation,
    keys: Range<usize>,
) -> Result<Vec<Collection<'a>>, RunError> {
    let (mut seen, mut sets) = (HashSet::new(), Vec::new());
    for index in keys {
        let is_minuend = operation == Operation::Difference && sets.is_empty();
        if is_minuend || seen.insert(run.arguments.get(index)) {
            sets.push(run.open(&run.key(index)?, Kind::Set)?);
        }
    }
    if operation == Operation::Intersection {
        sets.sort_by_key(|set| set.len(BY_NAME));
    }
    Ok(sets)
}

fn reply(run: &mut Run<'_>, operation: Operation) -> RunResult {
    let sets = open_all(run, operation, 1..run.arguments.len())?;
    check_reply(run, operation.size_min(&sets, |set| set.bytes_of(BY_NAME)))?;
    let mut members = Combined::of(operation, &sets)?;
    // A small result of integers is sorted, so the first members are held back.
    let (mut first, mut is_compact) = (Vec::new(), true);
    while is_compact && let Some((_, item)) = members.next_member(run)? {
        is_compact =
            first.len() < COMPACT_MEMBERS_MAX as usize && parse_integer(name_of(&item)).is_some();
        first.push(item);
    }
    if is_compact {
        ascending(&mut first);
    }
    let mut reply = Uncounted::begin(run);
    first.iter().for_each(|item| run.replies().bulk(name_of(item)));
    reply.count = first.len();
    while let Some((_, item)) = members.next_member(run)? {
        run.replies().bulk(name_of(&item));
        reply.count += 1;
    }
    reply.end_set(run)
}

fn store(run: &mut Run<'_>, operation: Operation, event: &'static str) -> RunResult {
    let key = run.key(1)?;
    let sets = open_all(run, operation, 2..run.arguments.len())?;
    check_stored(run, operation.size_min(&sets, |set| set.bytes_of(BY_NAME)))?;
    let mut result = run.create(&key, Kind::Set);
    let mut members = Combined::of(operation, &sets)?;
    while let Some((_, item)) = members.next_member(run)? {
        add(&mut result, name_of(&item))?;
    }
    if !result.is_empty() {
        run.notify(b's', event, &key);
    }
    run.replies().integer(result.len(BY_NAME) as i64);
    run.save(result)
}

pub fn sinter(run: &mut Run<'_>) -> RunResult {
    reply(run, Operation::Intersection)
}

pub fn sunion(run: &mut Run<'_>) -> RunResult {
    reply(run, Operation::Union)
}

pub fn sdiff(run: &mut Run<'_>) -> RunResult {
    reply(run, Operation::Difference)
}

pub fn sinterstore(run: &mut Run<'_>) -> RunResult {
    store(run, Operation::Intersection, "sinterstore")
}

pub fn sunionstore(run: &mut Run<'_>) -> RunResult {
    store(run, Operation::Union, "sunionstore")
}

pub fn sdiffstore(run: &mut Run<'_>) -> RunResult {
    store(run, Operation::Difference, "sdiffstore")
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
    let sets = open_all(run, Operation::Intersection, keys)?;
    let count = Combined::of(Operation::Intersection, &sets)?.count(run, limit)?;
    run.replies().integer(count as i64);
    Ok(())
}
