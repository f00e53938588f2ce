//! Commands that find elements of a list by their value. As in Redis, they read the list up to the last match they need.

use super::{ELEMENTS, End};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::commands::collections::arguments::at_least;
use crate::error::CommandError;
use flotilla_shard::collection::Kind;

/// The parameters of a search for an element in a list.
#[derive(Clone, Copy)]
struct Search {
    from: End,
    /// The number of matches to skip.
    skipped: u64,
    matches_max: u64,
    /// The most elements to compare.
    compared_max: u64,
}

impl Search {
    const FIRST: Search =
        Search { from: End::Left, skipped: 0, matches_max: 1, compared_max: u64::MAX };

    /// The ranks of the matches, in the order in which they were found.
    fn ranks(mut self, list: &Collection<'_>, element: &[u8]) -> Result<Vec<u64>, RunError> {
        let (compared, reverse) =
            (self.from.ranks(list, self.compared_max), self.from == End::Right);
        let mut ranks = Vec::new();
        for (passed, item) in (0..).zip(list.items(ELEMENTS, compared.clone(), reverse)) {
            if item?.value != element {
                continue;
            }
            if self.skipped > 0 {
                self.skipped -= 1;
                continue;
            }
            ranks.push(if reverse { compared.end - 1 - passed } else { passed });
            if ranks.len() as u64 == self.matches_max {
                break;
            }
        }
        Ok(ranks)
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
    let Some(pivot) = Search::FIRST.ranks(&list, run.arguments.get(3))?.pop() else {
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
    let search = Search { from: start_of(count), matches_max, ..Search::FIRST };
    let mut ranks = search.ranks(&list, run.arguments.get(3))?;
    // Remove adjacent matches together, and from the right, so that the remaining ranks stay valid.
    ranks.sort_unstable();
    for adjacent in ranks.chunk_by(|left, right| left + 1 == *right).rev() {
        list.remove_range(ELEMENTS, adjacent[0]..adjacent[0] + adjacent.len() as u64)?;
        run.check()?;
    }
    if !ranks.is_empty() {
        run.notify(b'l', "lrem", &key);
    }
    run.replies().integer(ranks.len() as i64);
    run.save(list)
}

pub fn lpos(run: &mut Run<'_>) -> RunResult {
    let (search, has_count) = lpos_options(run)?;
    let list = run.open(&run.key(1)?, Kind::List)?;
    let ranks = search.ranks(&list, run.arguments.get(2))?;
    let mut replies = run.replies();
    if has_count {
        replies.array(ranks.len());
    } else if ranks.is_empty() {
        replies.null();
    }
    ranks.into_iter().for_each(|rank| replies.integer(rank as i64));
    run.check()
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
