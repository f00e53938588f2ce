//! Commands that find elements of a list by their value. As in Redis, they read the list up to the last match they need.

use super::{ELEMENTS, End};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::commands::collections::arguments::at_least;
use crate::commands::collections::sizes::Uncounted;
use crate::error::CommandError;
use flotilla_shard::collection::Kind;

/// The most matches that are kept in memory.
const BATCH_MAX: usize = 4096;

/// The parameters of a search for an element in a list.
#[derive(Clone, Copy)]
struct Search {
    from: End,
    /// The number of matches to skip.
    skipped: u64,
    matches_max: u64,
    /// The most elements to compare.
    compared_max: u64,
    /// The number of elements, counted from the end `from`, that were compared already.
    passed: u64,
}

impl Search {
    const FIRST: Search =
        Search { from: End::Left, skipped: 0, matches_max: 1, compared_max: u64::MAX, passed: 0 };

    /// The ranks of the next matches, in the order in which they are found; `None` at the end of the search.
    fn next_ranks(
        &mut self,
        list: &Collection<'_>,
        element: &[u8],
    ) -> Result<Option<Vec<u64>>, RunError> {
        if self.matches_max == 0 {
            return Ok(None);
        }
        let (all, reverse) = (self.from.ranks(list, self.compared_max), self.from == End::Right);
        let left = if reverse { all.start..all.end - self.passed } else { self.passed..all.end };
        let mut ranks = Vec::new();
        for item in list.items(ELEMENTS, left, reverse) {
            self.passed += 1;
            if item?.value != element {
                continue;
            }
            if self.skipped > 0 {
                self.skipped -= 1;
                continue;
            }
            ranks.push(if reverse { all.end - self.passed } else { self.passed - 1 });
            self.matches_max -= 1;
            if self.matches_max == 0 || ranks.len() == BATCH_MAX {
                break;
            }
        }
        Ok((!ranks.is_empty()).then_some(ranks))
    }
}

/// Converts a count argument, in which 0 means no limit.
fn limit(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

/// The end at which a search starts: the right one if `number` is negative.
fn start_of(number: i64) -> End {
    if number < 0 { End::Right } else { End::Left }
}

pub fn linsert(run: &mut Run<'_>) -> RunResult {
    let is_after = run.is(2, "after");
    if !is_after && !run.is(2, "before") {
        return Err(CommandError::SYNTAX.into());
    }
    let key = run.key(1)?;
    let mut list = run.open(&key, Kind::List)?;
    let mut search = Search::FIRST;
    let Some(pivot) = search.next_ranks(&list, run.arguments.get(3))?.and_then(|mut it| it.pop())
    else {
        run.replies().integer(if list.exists() { -1 } else { 0 });
        return Ok(());
    };
    list.insert_at(ELEMENTS, pivot + u64::from(is_after), run.arguments.get(4))?;
    run.notify(b'l', "linsert", &key);
    run.replies().integer(list.len(ELEMENTS) as i64);
    run.save(list)
}

pub fn lrem(run: &mut Run<'_>) -> RunResult {
    let count = run.integer(2)?;
    let key = run.key(1)?;
    let mut list = run.open(&key, Kind::List)?;
    let matches_max = limit(count.unsigned_abs());
    let mut search = Search { from: start_of(count), matches_max, ..Search::FIRST };
    let mut removed = 0;
    while let Some(mut ranks) = search.next_ranks(&list, run.arguments.get(3))? {
        // Remove adjacent matches together, and from the right, so that the remaining ranks stay valid.
        ranks.sort_unstable();
        for adjacent in ranks.chunk_by(|left, right| left + 1 == *right).rev() {
            list.remove_range(ELEMENTS, adjacent[0]..adjacent[0] + adjacent.len() as u64)?;
            run.check()?;
        }
        search.passed -= ranks.len() as u64;
        removed += ranks.len() as i64;
    }
    if removed > 0 {
        run.notify(b'l', "lrem", &key);
    }
    run.replies().integer(removed);
    run.save(list)
}

pub fn lpos(run: &mut Run<'_>) -> RunResult {
    let (mut search, has_count) = lpos_options(run)?;
    let list = run.open(&run.key(1)?, Kind::List)?;
    let mut reply = Uncounted::begin(run);
    while let Some(ranks) = search.next_ranks(&list, run.arguments.get(2))? {
        reply.count += ranks.len();
        ranks.into_iter().for_each(|rank| run.replies().integer(rank as i64));
        run.check()?;
    }
    if has_count {
        reply.end_array(run)?;
    } else if reply.count == 0 {
        run.replies().null();
    }
    Ok(())
}

/// Parses the options of `LPOS`. Returns the search, and whether `COUNT` was given.
fn lpos_options(run: &Run<'_>) -> Result<(Search, bool), RunError> {
    const ZERO_RANK: CommandError = CommandError::fixed(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
         negative to start from the end of the list",
    );
    let (mut search, mut has_count) = (Search::FIRST, false);
    for index in (3..run.arguments.len()).step_by(2) {
        let is = |word| run.is(index, word) && index + 1 < run.arguments.len();
        if is("rank") {
            let rank = run.integer(index + 1)?;
            search.skipped = rank.unsigned_abs().checked_sub(1).ok_or(ZERO_RANK)?;
            search.from = start_of(rank);
        } else if is("count") {
            search.matches_max = limit(at_least(run, index + 1, 0, "ERR COUNT can't be negative")?);
            has_count = true;
        } else if is("maxlen") {
            let length = at_least(run, index + 1, 0, "ERR MAXLEN can't be negative")?;
            search.compared_max = limit(length);
        } else {
            return Err(CommandError::SYNTAX.into());
        }
    }
    Ok((search, has_count))
}
