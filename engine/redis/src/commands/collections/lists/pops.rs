//! Taking elements from the ends of lists, and moving them to other lists.
//!
//! A blocking command that finds nothing writes the reply that it would give within a transaction,
//! and reports that it would block. What is absent: the waiting. The command is executed again when
//! one of its keys may have an element.

use super::{ELEMENTS, End, write_elements};
use crate::call::{Blocking, Collection, Run, RunError, RunResult};
use crate::commands::collections::arguments::{
    at_least, count_to_pop, number_of_keys, timeout_seconds,
};
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::Kind;
use std::ops::Range;
use std::time::Duration;

/// From which end of a list to pop, and how many elements.
#[derive(Clone, Copy)]
struct PopOptions {
    end: End,
    /// `None`: one element, which is not returned within an array.
    count: Option<u64>,
}

/// Removes elements from a list that exists, and replies with them.
fn take<'a>(
    run: &mut Run<'a>,
    key: &Bytes,
    mut list: Collection<'a>,
    what: PopOptions,
) -> RunResult {
    let ranks = what.end.ranks(&list, what.count.unwrap_or(1));
    if what.count.is_some() {
        run.replies().array((ranks.end - ranks.start) as usize);
    }
    if ranks.is_empty() {
        return Ok(());
    }
    write_elements(run, &list, ranks.clone(), what.end)?;
    list.remove_range(ELEMENTS, ranks)?;
    run.notify(b'l', what.end.pop_event(), key);
    run.save(list)
}

/// Pops from the first existing list among the arguments at `keys`, and includes its key in the
/// reply. Returns false if none exists.
fn take_from_first(
    run: &mut Run<'_>,
    keys: Range<usize>,
    what: PopOptions,
) -> Result<bool, RunError> {
    let arguments = run.arguments;
    for index in keys {
        let key = run.key(index)?;
        let list = run.open(&key, Kind::List)?;
        if list.exists() {
            run.replies().array(2);
            run.replies().bulk(arguments.get(index));
            take(run, &key, list, what)?;
            return Ok(true);
        }
    }
    run.replies().null_array();
    Ok(false)
}

fn wait_for(run: &mut Run<'_>, timeout: Option<Duration>) -> RunResult {
    run.block(Blocking { timeout, arguments: None });
    Ok(())
}

fn pop(run: &mut Run<'_>, name: &str, end: End) -> RunResult {
    if run.arguments.len() > 3 {
        return Err(CommandError::arity(name).into());
    }
    let count = count_to_pop(run)?;
    let key = run.key(1)?;
    let list = run.open(&key, Kind::List)?;
    match count {
        _ if list.exists() => take(run, &key, list, PopOptions { end, count })?,
        Some(_) => run.replies().null_array(),
        None => run.replies().null(),
    }
    Ok(())
}

pub fn lpop(run: &mut Run<'_>) -> RunResult {
    pop(run, "lpop", End::Left)
}

pub fn rpop(run: &mut Run<'_>) -> RunResult {
    pop(run, "rpop", End::Right)
}

/// Pops from the first existing list, or blocks. The argument at index `timeout` is the timeout in
/// seconds.
fn take_or_wait(
    run: &mut Run<'_>,
    keys: Range<usize>,
    what: PopOptions,
    timeout: usize,
) -> RunResult {
    let timeout = timeout_seconds(run.arguments.get(timeout))?;
    if take_from_first(run, keys.clone(), what)? { Ok(()) } else { wait_for(run, timeout) }
}

pub fn blpop(run: &mut Run<'_>) -> RunResult {
    let last = run.arguments.len() - 1;
    take_or_wait(run, 1..last, PopOptions { end: End::Left, count: None }, last)
}

pub fn brpop(run: &mut Run<'_>) -> RunResult {
    let last = run.arguments.len() - 1;
    take_or_wait(run, 1..last, PopOptions { end: End::Right, count: None }, last)
}

/// Reads `numkeys key… LEFT|RIGHT [COUNT count]` from the argument at `start` on.
fn keys_and_take(run: &Run<'_>, start: usize) -> Result<(Range<usize>, PopOptions), CommandError> {
    let keys = start + 1..start + 1 + number_of_keys(run, start)?;
    let end = End::parse(run, keys.end)?;
    let (mut count, mut next) = (1, keys.end + 1);
    if run.is(next, "count") && next + 1 < run.arguments.len() {
        count = at_least(run, next + 1, 1, "ERR count should be greater than 0")?;
        next += 2;
    }
    if next < run.arguments.len() {
        return Err(CommandError::SYNTAX);
    }
    Ok((keys, PopOptions { end, count: Some(count) }))
}

pub fn lmpop(run: &mut Run<'_>) -> RunResult {
    let (keys, what) = keys_and_take(run, 1)?;
    take_from_first(run, keys, what).map(drop)
}

pub fn blmpop(run: &mut Run<'_>) -> RunResult {
    let (keys, what) = keys_and_take(run, 2)?;
    take_or_wait(run, keys, what, 1)
}

/// Moves an element from the list of argument 1 to that of argument 2, and replies with it. False if there is none.
fn move_element(run: &mut Run<'_>, from: End, to: End) -> Result<bool, RunError> {
    let (source_key, destination_key) = (run.key(1)?, run.key(2)?);
    let mut source = run.open(&source_key, Kind::List)?;
    let ranks = from.ranks(&source, 1);
    let Some(item) = source.at(ELEMENTS, ranks.start)? else {
        run.replies().null();
        return Ok(false);
    };
    source.remove_range(ELEMENTS, ranks)?;
    if source_key == destination_key {
        to.push(&mut source, &item.value)?;
        run.notify(b'l', to.push_event(), &destination_key);
    } else {
        let mut destination = run.open(&destination_key, Kind::List)?;
        to.push(&mut destination, &item.value)?;
        run.notify(b'l', to.push_event(), &destination_key);
        run.save(destination)?;
    }
    run.notify(b'l', from.pop_event(), &source_key);
    run.save(source)?;
    run.replies().bulk(&item.value);
    Ok(true)
}

pub fn lmove(run: &mut Run<'_>) -> RunResult {
    let (from, to) = (End::parse(run, 3)?, End::parse(run, 4)?);
    move_element(run, from, to).map(drop)
}

pub fn rpoplpush(run: &mut Run<'_>) -> RunResult {
    move_element(run, End::Right, End::Left).map(drop)
}

/// Moves an element, or blocks. The last argument is the timeout in seconds.
fn move_or_wait(run: &mut Run<'_>, from: End, to: End) -> RunResult {
    let timeout = timeout_seconds(run.arguments.get(run.arguments.len() - 1))?;
    if move_element(run, from, to)? { Ok(()) } else { wait_for(run, timeout) }
}

pub fn blmove(run: &mut Run<'_>) -> RunResult {
    let (from, to) = (End::parse(run, 3)?, End::parse(run, 4)?);
    move_or_wait(run, from, to)
}

pub fn brpoplpush(run: &mut Run<'_>) -> RunResult {
    move_or_wait(run, End::Right, End::Left)
}
