//! Lists: pushes, and the commands that address elements by index. `pops` removes and moves
//! elements, and `search` finds them by value.
//!
//! A list is the sequence [`ELEMENTS`]. Its tree counts its items, so any index costs O(log N), in the middle too.

mod pops;
mod search;

use super::sizes::check_items;
use crate::call::{Collection, Run, RunResult};
use crate::commands::command::{BEFORE_TIMEOUT, Command, NO_KEYS, ONE_KEY, TWO_KEYS, commands};
use crate::error::CommandError;
use flotilla_shard::collection::{Kind, Tree};
use pops::{blmove, blmpop, blpop, brpop, brpoplpush, lmove, lmpop, lpop, rpop, rpoplpush};
use search::{linsert, lpos, lrem};
use std::ops::Range;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "list" {
        "blmove"      6 [write denyoom noscript blocking] TWO_KEYS           Call(blmove).not_in_scripts() "6.2.0" "O(log N)" "As LMOVE, but waits for an element.";
        "blmpop"     -5 [write blocking movablekeys]      NO_KEYS+Counted(2) Call(blmpop)     "7.0.0" "O(log N + COUNT)" "As LMPOP, but waits for an element.";
        "blpop"      -3 [write noscript blocking]         BEFORE_TIMEOUT     Call(blpop).not_in_scripts()
            "2.0.0" "O(log N)" "Takes the first element of a list, or waits for one.";
        "brpop"      -3 [write noscript blocking]         BEFORE_TIMEOUT     Call(brpop).not_in_scripts()
            "2.0.0" "O(log N)" "Takes the last element of a list, or waits for one.";
        "brpoplpush"  4 [write denyoom noscript blocking] TWO_KEYS           Call(brpoplpush).not_in_scripts()
            "2.2.0" "O(log N)" "As RPOPLPUSH, but waits for an element.";
        "lindex"      3 [readonly]                        ONE_KEY            Call(lindex)     "1.0.0" "O(log N)" "Returns the element at an index.";
        "linsert"     5 [write denyoom]                   ONE_KEY            Call(linsert)    "2.2.0" "O(N)" "Inserts an element next to another one.";
        "llen"        2 [readonly fast]                   ONE_KEY            Call(llen)       "1.0.0" "O(1)" "Returns the length of a list.";
        "lmove"       5 [write denyoom]                   TWO_KEYS           Call(lmove)      "6.2.0" "O(log N)" "Moves an element from one list to another.";
        "lmpop"      -4 [write movablekeys]               NO_KEYS+Counted(1) Call(lmpop)      "7.0.0" "O(log N + COUNT)" "Takes elements from one of several lists.";
        "lpop"       -2 [write fast]                      ONE_KEY            Call(lpop)       "1.0.0" "O(log N + count)" "Takes the first elements of a list.";
        "lpos"       -3 [readonly]                        ONE_KEY            Call(lpos)       "6.0.6" "O(N)" "Returns the indexes of matching elements.";
        "lpush"      -3 [write denyoom fast]              ONE_KEY            Call(lpush)      "1.0.0" "O(log N) for each element" "Prepends elements to a list.";
        "lpushx"     -3 [write denyoom fast]              ONE_KEY            Call(lpushx)     "2.2.0" "O(log N) for each element" "Prepends to a list that exists.";
        "lrange"      4 [readonly]                        ONE_KEY            Call(lrange)     "1.0.0" "O(log N + M) for M elements" "Returns a range of a list.";
        "lrem"        4 [write]                           ONE_KEY            Call(lrem)       "1.0.0" "O(N)" "Removes matching elements from a list.";
        "lset"        4 [write denyoom]                   ONE_KEY            Call(lset)       "1.0.0" "O(log N)" "Replaces the element at an index.";
        "ltrim"       4 [write]                           ONE_KEY            Call(ltrim)
            "1.0.0" "O(log N)" "Keeps only a range of a list.";
        "rpop"       -2 [write fast]                      ONE_KEY            Call(rpop)       "1.0.0" "O(log N + count)" "Takes the last elements of a list.";
        "rpoplpush"   3 [write denyoom]                   TWO_KEYS           Call(rpoplpush)  "1.2.0" "O(log N)" "Moves the last element to the start of a list.";
        "rpush"      -3 [write denyoom fast]              ONE_KEY            Call(rpush)      "1.0.0" "O(log N) for each element" "Appends elements to a list.";
        "rpushx"     -3 [write denyoom fast]              ONE_KEY            Call(rpushx)     "2.2.0" "O(log N) for each element" "Appends to a list that exists.";
    }
};

/// Converts a list index to one counted from the left. A negative index counts from the right.
fn from_left(list: &Collection<'_>, index: i64) -> i64 {
    if index < 0 { index + list.len(ELEMENTS) as i64 } else { index }
}

/// The rank of the element with this index, if there is one.
fn rank_of(list: &Collection<'_>, index: i64) -> Option<u64> {
    u64::try_from(from_left(list, index)).ok().filter(|rank| *rank < list.len(ELEMENTS))
}

/// The ranks of the elements from index `first` to index `last`.
fn ranks_between(list: &Collection<'_>, first: i64, last: i64) -> Range<u64> {
    let end = from_left(list, last).saturating_add(1).clamp(0, list.len(ELEMENTS) as i64);
    from_left(list, first).clamp(0, end) as u64..end as u64
}

fn push(run: &mut Run<'_>, end: End, creates: bool) -> RunResult {
    let key = run.key(1)?;
    let mut list = run.open(&key, Kind::List)?;
    if creates || list.exists() {
        list.push(ELEMENTS, end == End::Left, run.arguments.iter_from(2))?;
        run.notify(b'l', end.push_event(), &key);
    }
    run.replies().integer(list.len(ELEMENTS) as i64);
    run.save(list)
}

fn lpush(run: &mut Run<'_>) -> RunResult {
    push(run, End::Left, true)
}

fn rpush(run: &mut Run<'_>) -> RunResult {
    push(run, End::Right, true)
}

fn lpushx(run: &mut Run<'_>) -> RunResult {
    push(run, End::Left, false)
}

fn rpushx(run: &mut Run<'_>) -> RunResult {
    push(run, End::Right, false)
}

fn llen(run: &mut Run<'_>) -> RunResult {
    let length = run.open(&run.key(1)?, Kind::List)?.len(ELEMENTS);
    run.replies().integer(length as i64);
    Ok(())
}

fn lindex(run: &mut Run<'_>) -> RunResult {
    let list = run.open(&run.key(1)?, Kind::List)?;
    // Redis does not read the index if the key is absent.
    let rank = if list.exists() { rank_of(&list, run.integer(2)?) } else { None };
    match rank {
        Some(rank) => write_elements(run, &list, rank..rank + 1, End::Left)?,
        None => run.replies().null(),
    }
    Ok(())
}

fn lset(run: &mut Run<'_>) -> RunResult {
    let key = run.key(1)?;
    let mut list = run.open(&key, Kind::List)?;
    if !list.exists() {
        return Err(CommandError::NO_SUCH_KEY.into());
    }
    let rank = rank_of(&list, run.integer(2)?);
    let rank = rank.ok_or(CommandError::fixed("ERR index out of range"))?;
    list.set_at(ELEMENTS, rank, run.arguments.get(3))?;
    // As in Redis, writing the same element counts as a change for `WATCH`.
    list.touch();
    run.notify(b'l', "lset", &key);
    run.replies().ok();
    run.save(list)
}

fn lrange(run: &mut Run<'_>) -> RunResult {
    let (first, last) = (run.integer(2)?, run.integer(3)?);
    let list = run.open(&run.key(1)?, Kind::List)?;
    let ranks = ranks_between(&list, first, last);
    run.replies().array((ranks.end - ranks.start) as usize);
    write_elements(run, &list, ranks, End::Left)
}

fn ltrim(run: &mut Run<'_>) -> RunResult {
    let (first, last) = (run.integer(2)?, run.integer(3)?);
    let key = run.key(1)?;
    let mut list = run.open(&key, Kind::List)?;
    if list.exists() {
        let (kept, length) = (ranks_between(&list, first, last), list.len(ELEMENTS));
        list.remove_range(ELEMENTS, kept.end..length)?;
        list.remove_range(ELEMENTS, 0..kept.start)?;
        // As in Redis, `LTRIM` counts as a change for `WATCH` even if it removes nothing.
        list.touch();
        run.notify(b'l', "ltrim", &key);
    }
    run.replies().ok();
    run.save(list)
}

/// The tree of a list.
pub const ELEMENTS: Tree = Tree(0);

/// An end of a list. The left one has index 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Left,
    Right,
}

impl End {
    pub fn parse(run: &Run<'_>, index: usize) -> Result<End, CommandError> {
        match (run.is(index, "left"), run.is(index, "right")) {
            (true, _) => Ok(End::Left),
            (_, true) => Ok(End::Right),
            _ => Err(CommandError::SYNTAX),
        }
    }

    /// The ranks of up to `count` elements at this end of `list`.
    pub fn ranks(self, list: &Collection<'_>, count: u64) -> Range<u64> {
        let length = list.len(ELEMENTS);
        match self {
            End::Left => 0..count.min(length),
            End::Right => length.saturating_sub(count)..length,
        }
    }

    pub fn push(self, list: &mut Collection<'_>, element: &[u8]) -> RunResult {
        let rank = self.ranks(list, 0).start;
        list.insert_at(ELEMENTS, rank, element)
    }

    pub fn push_event(self) -> &'static str {
        if self == End::Left { "lpush" } else { "rpush" }
    }

    pub fn pop_event(self) -> &'static str {
        if self == End::Left { "lpop" } else { "rpop" }
    }
}

/// Writes the elements with these ranks, beginning at the end `from`.
pub fn write_elements(
    run: &mut Run<'_>,
    list: &Collection<'_>,
    ranks: Range<u64>,
    from: End,
) -> RunResult {
    check_items(run, list, ELEMENTS, ranks.end - ranks.start)?;
    for item in list.items(ELEMENTS, ranks, from == End::Right) {
        run.replies().bulk(&item?.value);
        run.check()?;
    }
    Ok(())
}
