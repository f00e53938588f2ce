//! `XRANGE`, `XREVRANGE` and `XLEN`.

use super::id::Id;
use super::stream::{Stream, first};
use crate::call::{Done, Run};
use crate::error::CommandError;

pub fn xlen(run: &mut Run<'_>) -> Done {
    let length = Stream::open(run, 1)?.length();
    run.replies().integer(length as i64);
    Ok(())
}

pub fn xrange(run: &mut Run<'_>) -> Done {
    range(run, false)
}

pub fn xrevrange(run: &mut Run<'_>) -> Done {
    range(run, true)
}

fn range(run: &mut Run<'_>, reverse: bool) -> Done {
    let arguments = run.arguments;
    let start = Id::parse_start(arguments.get(if reverse { 3 } else { 2 }))?;
    let end = Id::parse_end(arguments.get(if reverse { 2 } else { 3 }))?;
    let mut count = u64::MAX;
    for index in (4..arguments.len()).step_by(2) {
        if !run.is(index, "count") || index + 1 == arguments.len() {
            return Err(CommandError::SYNTAX.into());
        }
        count = run.integer(index + 1)?.max(0) as u64;
    }
    let stream = Stream::open(run, 1)?;
    if count == 0 && stream.exists() {
        run.replies().null_array();
        return Ok(());
    }
    let start = stream.rank(start)?;
    let end = stream.rank_behind(end)?.max(start);
    let ranks =
        if reverse { end.saturating_sub(count).max(start)..end } else { first(start..end, count) };
    stream.write_range(run, ranks, reverse)
}
