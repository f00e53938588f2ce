//! Commands that pop members from an end of a sorted set: `ZPOPMIN`, `ZPOPMAX`, `ZMPOP`, and their
//! blocking forms.

use super::layout::SortedSet;
use super::listing::Listing;
use crate::call::{Blocking, Run, RunError, RunResult};
use crate::commands::collections::arguments::{
    at_least, count_to_pop, number_of_keys, timeout_seconds,
};
use crate::error::CommandError;
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;

/// The end from which members are taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Lowest,
    Highest,
}

/// A set from which members are taken.
struct Source<'a> {
    /// The argument index of the set's key.
    index: usize,
    key: Bytes,
    set: SortedSet<'a>,
}

impl<'a> Source<'a> {
    /// The first set that exists, of those that the arguments at `keys` name.
    fn first(run: &Run<'a>, keys: Range<usize>) -> Result<Option<Source<'a>>, RunError> {
        for index in keys {
            let key = run.key(index)?;
            let set = SortedSet::open(run, &key)?;
            if !set.is_empty() {
                return Ok(Some(Source { index, key, set }));
            }
        }
        Ok(None)
    }

    /// The ranks of up to `count` members at `end`.
    fn ranks(&self, end: End, count: u64) -> Range<u64> {
        let length = self.set.len();
        match end {
            End::Lowest => 0..count.min(length),
            End::Highest => length.saturating_sub(count)..length,
        }
    }

    /// Removes up to `count` members, and writes an array of them.
    fn pop(self, run: &mut Run<'a>, end: End, count: u64, listing: Listing) -> RunResult {
        let ranks = self.ranks(end, count);
        let members = self.set.range(ranks.clone(), end == End::Highest);
        listing.write(run, ranks.end - ranks.start, members)?;
        self.remove(run, end, ranks)
    }

    fn remove(mut self, run: &mut Run<'a>, end: End, ranks: Range<u64>) -> RunResult {
        self.set.remove_range(run, ranks)?;
        run.notify(b'z', if end == End::Lowest { "zpopmin" } else { "zpopmax" }, &self.key);
        self.set.save(run)
    }
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub fn pop(run: &mut Run<'_>, end: End) -> RunResult {
    if run.arguments.len() > 3 {
        return Err(CommandError::SYNTAX.into());
    }
    let (count, listing) = match count_to_pop(run)? {
        Some(count) => (count, Listing::of(run, true)),
        None => (1, Listing::Flat),
    };
    match Source::first(run, 1..2)? {
        Some(source) if count > 0 => source.pop(run, end, count, listing),
        _ => {
            run.replies().array(0);
            Ok(())
        }
    }
}

/// `BZPOPMIN` and `BZPOPMAX`.
pub fn pop_or_wait(run: &mut Run<'_>, end: End) -> RunResult {
    let arguments = run.arguments;
    let keys = 1..arguments.len() - 1;
    let timeout = timeout_seconds(arguments.get(keys.end))?;
    let Some(source) = Source::first(run, keys.clone())? else { return wait(run, timeout) };
    let ranks = source.ranks(end, 1);
    run.replies().array(3);
    run.replies().bulk(arguments.get(source.index));
    for scored in source.set.range(ranks.clone(), false) {
        Listing::Flat.write_one(run, &scored?);
    }
    source.remove(run, end, ranks)
}

fn wait(run: &mut Run<'_>, timeout: Option<Duration>) -> RunResult {
    run.block(Blocking { timeout, arguments: None });
    run.replies().null_array();
    Ok(())
}

/// The arguments of `ZMPOP` and `BZMPOP`.
struct MultiPop {
    keys: Range<usize>,
    end: End,
    count: u64,
}

impl MultiPop {
    /// Parses the arguments, starting with `numkeys` at `index`.
    fn read(run: &Run<'_>, index: usize) -> Result<MultiPop, RunError> {
        let length = run.arguments.len();
        let keys = index + 1..index + 1 + number_of_keys(run, index)?;
        let end = match keys.end {
            at if run.is(at, "min") => End::Lowest,
            at if run.is(at, "max") => End::Highest,
            _ => return Err(CommandError::SYNTAX.into()),
        };
        let (count, read) = match keys.end + 1 {
            at if run.is(at, "count") && at + 1 < length => {
                (at_least(run, at + 1, 1, "ERR count should be greater than 0")?, at + 2)
            }
            at => (1, at),
        };
        if read < length {
            return Err(CommandError::SYNTAX.into());
        }
        Ok(MultiPop { keys, end, count })
    }

    /// Pops from the first existing set and replies. Returns false, without a reply, if none of the
    /// sets exists.
    fn pop(&self, run: &mut Run<'_>) -> Result<bool, RunError> {
        let Some(source) = Source::first(run, self.keys.clone())? else { return Ok(false) };
        let name = run.arguments.get(source.index);
        run.replies().array(2);
        run.replies().bulk(name);
        source.pop(run, self.end, self.count, Listing::Pairs)?;
        Ok(true)
    }
}

pub fn zmpop(run: &mut Run<'_>) -> RunResult {
    if !MultiPop::read(run, 1)?.pop(run)? {
        run.replies().null_array();
    }
    Ok(())
}

pub fn bzmpop(run: &mut Run<'_>) -> RunResult {
    let several = MultiPop::read(run, 2)?;
    let timeout = timeout_seconds(run.arguments.get(1))?;
    if several.pop(run)? { Ok(()) } else { wait(run, timeout) }
}
