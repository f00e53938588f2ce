//! Commands that list, store, count or remove a range: `ZRANGE`, `ZCOUNT`, `ZREMRANGEBYSCORE`.
//!
//! Every range becomes two ranks first, so that counts and the offset of `LIMIT` read no members.

use super::bounds::{Bounds, By};
use super::layout::SortedSet;
use super::listing::Listing;
use crate::call::{Run, RunError, RunResult};
use crate::commands::collections::sizes::{check_stored, reserve_reply};
use crate::error::CommandError;
use std::ops::Range;

const LIMIT_BY_RANK: CommandError = CommandError::fixed(
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
);
const SCORES_BY_NAME: CommandError =
    CommandError::fixed("ERR syntax error, WITHSCORES not supported in combination with BYLEX");

/// A member is at most this much smaller in a reply than in the tree of scores.
const UNLISTED_BYTES_MAX: u64 = 5;

/// The arguments of `ZRANGE` and its relatives.
struct Query {
    bounds: Bounds,
    reverse: bool,
    with_scores: bool,
    offset: i64,
    /// The count of `LIMIT`; negative for no limit.
    count: i64,
}

impl Query {
    /// Parses the arguments after the source key at index `source`. `form` is the kind of range and
    /// the direction that an older command, such as `ZREVRANGE`, implies.
    fn read(run: &Run<'_>, source: usize, form: Option<(By, bool)>) -> Result<Query, RunError> {
        let (mut by, mut reverse) = form.unzip();
        let (mut with_scores, mut offset, mut count) = (false, 0, -1);
        let stores = source > 1;
        let mut at = source + 3;
        while at < run.arguments.len() {
            if !stores && run.is(at, "withscores") {
                with_scores = true;
            } else if run.is(at, "limit") && at + 2 < run.arguments.len() {
                (offset, count) = (run.integer(at + 1)?, run.integer(at + 2)?);
                at += 2;
            } else if reverse.is_none() && run.is(at, "rev") {
                reverse = Some(true);
            } else if by.is_none() && run.is(at, "bylex") {
                by = Some(By::Name);
            } else if by.is_none() && run.is(at, "byscore") {
                by = Some(By::Score);
            } else {
                return Err(CommandError::SYNTAX.into());
            }
            at += 1;
        }
        let (by, reverse) = (by.unwrap_or(By::Rank), reverse.unwrap_or(false));
        let bounds = match by {
            By::Rank if count != -1 => return Err(LIMIT_BY_RANK.into()),
            By::Name if with_scores => return Err(SCORES_BY_NAME.into()),
            By::Score | By::Name if reverse => Bounds::read(run, by, source + 2, source + 1)?,
            _ => Bounds::read(run, by, source + 1, source + 2)?,
        };
        Ok(Query { bounds, reverse, with_scores, offset, count })
    }

    /// The ranks of the members that the query selects.
    fn ranks(&self, set: &SortedSet<'_>) -> Result<Range<u64>, RunError> {
        let Range { start, end } = self.bounds.ranks(set)?;
        if matches!(self.bounds, Bounds::Ranks(..)) {
            return Ok(if self.reverse { set.len() - end..set.len() - start } else { start..end });
        }
        // A negative offset skips all, and a negative count takes all.
        let at_most = |most: u64, asked: i64| u64::try_from(asked).map_or(most, |it| it.min(most));
        let skipped = at_most(end - start, self.offset);
        let taken = at_most(end - start - skipped, self.count);
        let first = if self.reverse { end - skipped - taken } else { start + skipped };
        Ok(first..first + taken)
    }
}

/// `ZRANGE`, or an older command whose kind of range and direction are given by `form`.
pub fn list(run: &mut Run<'_>, form: Option<(By, bool)>) -> RunResult {
    let query = Query::read(run, 1, form)?;
    let set = SortedSet::at_argument(run, 1)?;
    let ranks = query.ranks(&set)?;
    if ranks == (0..set.len()) {
        let bytes = set.ordered_bytes().saturating_sub(set.len() * UNLISTED_BYTES_MAX);
        reserve_reply(run, bytes, set.len())?;
    }
    let listing = Listing::of(run, query.with_scores);
    listing.write(run, ranks.end - ranks.start, set.range(ranks, query.reverse))
}

pub fn zrangestore(run: &mut Run<'_>) -> RunResult {
    let query = Query::read(run, 2, None)?;
    let (destination, set) = (run.key(1)?, SortedSet::at_argument(run, 2)?);
    let ranks = query.ranks(&set)?;
    if ranks == (0..set.len()) {
        // A member is no smaller in the tree of names.
        check_stored(run, 2 * set.ordered_bytes())?;
    }
    SortedSet::store(
        run,
        &destination,
        ranks.end - ranks.start,
        set.range(ranks, false),
        "zrangestore",
    )
}

pub fn count(run: &mut Run<'_>, by: By) -> RunResult {
    let bounds = Bounds::read(run, by, 2, 3)?;
    let ranks = bounds.ranks(&SortedSet::at_argument(run, 1)?)?;
    run.replies().integer((ranks.end - ranks.start) as i64);
    Ok(())
}

pub fn remove(run: &mut Run<'_>, by: By) -> RunResult {
    let bounds = Bounds::read(run, by, 2, 3)?;
    let key = run.key(1)?;
    let mut set = SortedSet::open(run, &key)?;
    let ranks = bounds.ranks(&set)?;
    run.replies().integer((ranks.end - ranks.start) as i64);
    if ranks.is_empty() {
        return Ok(());
    }
    set.remove_range(run, ranks)?;
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Name => "zremrangebylex",
    };
    run.notify(b'z', event, &key);
    set.save(run)
}
