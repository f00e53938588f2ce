//! Sets: `SADD`, `SMEMBERS` and the other commands on one member or one set; `algebra` combines several sets.
//!
//! A member is an item of [`BY_NAME`] with an empty value. The encoding is 0 as long as Redis would keep the set as a
//! sorted array of integers, and replies then have that order.

mod algebra;

use super::arguments::count_to_pop;
use super::random::{distinct_ranks, item_at, random_elements};
use super::scan::{BY_NAME, in_order, key_of_name, name_of, scan};
use super::sizes::{check_items, check_strings};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::codec::parse_integer;
use crate::commands::command::{ALL_KEYS, Command, NO_KEYS, ONE_KEY, TWO_KEYS, commands};
use crate::error::CommandError;
use algebra::{sdiff, sdiffstore, sinter, sintercard, sinterstore, sunion, sunionstore};
use flotilla_shard::collection::{Item, Kind};

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "set" {
        "sadd"        -3 [write denyoom fast]   ONE_KEY            Call(sadd)        "1.0.0" "O(log N) for each member" "Adds members to a set.";
        "scard"        2 [readonly fast]        ONE_KEY            Call(scard)       "1.0.0" "O(1)" "Returns the number of members of a set.";
        "sdiff"       -2 [readonly]             ALL_KEYS           Call(sdiff)       "1.0.0" "O(N log K) for N members of K sets" "Returns the difference of sets.";
        "sdiffstore"  -3 [write denyoom]        ALL_KEYS           Call(sdiffstore)  "1.0.0" "O(N log K) for N members of K sets" "Stores the difference of sets.";
        "sinter"      -2 [readonly]             ALL_KEYS           Call(sinter)
            "1.0.0" "O(log N) for each set and each member of the smallest" "Returns the intersection of sets.";
        "sintercard"  -3 [readonly movablekeys] NO_KEYS+Counted(1) Call(sintercard)  "7.0.0" "As SINTER" "Counts the members of the intersection of sets.";
        "sinterstore" -3 [write denyoom]        ALL_KEYS           Call(sinterstore) "1.0.0" "As SINTER" "Stores the intersection of sets.";
        "sismember"    3 [readonly fast]        ONE_KEY            Call(sismember)   "1.0.0" "O(log N)" "Returns whether a set has a member.";
        "smembers"     2 [readonly]             ONE_KEY            Call(smembers)    "1.0.0" "O(N)" "Returns all members of a set.";
        "smismember"  -3 [readonly fast]        ONE_KEY            Call(smismember)  "6.2.0" "O(log N) for each member" "Returns which of these members a set has.";
        "smove"        4 [write fast]           TWO_KEYS           Call(smove)       "1.0.0" "O(log N)" "Moves a member to another set.";
        "spop"        -2 [write fast]           ONE_KEY            Call(spop)        "1.0.0" "O(log N) for each member" "Removes and returns random members.";
        "srandmember" -2 [readonly]             ONE_KEY            Call(srandmember) "1.0.0" "O(log N) for each member" "Returns random members of a set.";
        "srem"        -3 [write fast]           ONE_KEY            Call(srem)        "1.0.0" "O(log N) for each member" "Removes members from a set.";
        "sscan"       -3 [readonly]             ONE_KEY            Call(sscan)       "2.8.0" "O(log N + COUNT)" "Iterates over the members of a set.";
        "sunion"      -2 [readonly]             ALL_KEYS           Call(sunion)      "1.0.0" "O(N log K) for N members of K sets" "Returns the union of sets.";
        "sunionstore" -3 [write denyoom]        ALL_KEYS           Call(sunionstore) "1.0.0" "O(N log K) for N members of K sets" "Stores the union of sets.";
    }
};

/// Applies `change` to the members from argument 2 on, and replies how often it had an effect.
fn change_each(
    run: &mut Run<'_>,
    event: &'static str,
    change: fn(&mut Collection<'_>, &[u8]) -> Result<bool, RunError>,
) -> RunResult {
    let key = run.key(1)?;
    let mut set = run.open(&key, Kind::Set)?;
    let mut changed = 0;
    for member in run.arguments.iter_from(2) {
        changed += i64::from(change(&mut set, member)?);
    }
    if changed > 0 {
        run.notify(b's', event, &key);
    }
    run.replies().integer(changed);
    run.save(set)
}

fn sadd(run: &mut Run<'_>) -> RunResult {
    change_each(run, "sadd", add)
}

fn srem(run: &mut Run<'_>) -> RunResult {
    change_each(run, "srem", remove)
}

fn smove(run: &mut Run<'_>) -> RunResult {
    let (from, to, member) = (run.key(1)?, run.key(2)?, run.arguments.get(3));
    let mut source = run.open(&from, Kind::Set)?;
    if !source.exists() || from == to {
        let is_member = contains(&source, member)?;
        run.replies().integer(is_member.into());
        return Ok(());
    }
    let mut destination = run.open(&to, Kind::Set)?;
    let is_moved = remove(&mut source, member)?;
    run.replies().integer(is_moved.into());
    if !is_moved {
        return Ok(());
    }
    let is_new = add(&mut destination, member)?;
    run.notify(b's', "srem", &from);
    run.save(source)?;
    if is_new {
        run.notify(b's', "sadd", &to);
    }
    run.save(destination)
}

/// Replies for each member from argument 2 on whether the set has it.
fn sismember(run: &mut Run<'_>) -> RunResult {
    let set = run.open(&run.key(1)?, Kind::Set)?;
    for member in run.arguments.iter_from(2) {
        let is_member = contains(&set, member)?;
        run.replies().integer(is_member.into());
    }
    Ok(())
}

fn smismember(run: &mut Run<'_>) -> RunResult {
    let members = run.arguments.len() - 2;
    run.replies().array(members);
    sismember(run)
}

fn scard(run: &mut Run<'_>) -> RunResult {
    let members = run.open(&run.key(1)?, Kind::Set)?.len(BY_NAME);
    run.replies().integer(members as i64);
    Ok(())
}

fn write_members(run: &mut Run<'_>, set: &Collection<'_>) -> RunResult {
    check_items(run, set, BY_NAME, set.len(BY_NAME))?;
    for item in in_order(set, ascending)? {
        run.replies().bulk(name_of(&item?));
        run.check()?;
    }
    Ok(())
}

fn smembers(run: &mut Run<'_>) -> RunResult {
    let set = run.open(&run.key(1)?, Kind::Set)?;
    run.replies().set(set.len(BY_NAME) as usize);
    write_members(run, &set)
}

fn spop(run: &mut Run<'_>) -> RunResult {
    if run.arguments.len() > 3 {
        return Err(CommandError::SYNTAX.into());
    }
    let asked = count_to_pop(run)?;
    let key = run.key(1)?;
    let mut set = run.open(&key, Kind::Set)?;
    let length = set.len(BY_NAME);
    let count = asked.unwrap_or(1).min(length);
    match asked {
        Some(_) => run.replies().set(count as usize),
        None if count == 0 => run.replies().null(),
        None => {}
    }
    if count == 0 {
        return Ok(());
    }
    if count == length {
        write_members(run, &set)?;
        set.remove_range(BY_NAME, 0..length)?;
    } else {
        check_strings(run, count)?;
        for mut ranks in distinct_ranks(run, length, count) {
            for rank in &ranks {
                run.replies().bulk(name_of(&item_at(&set, *rank)?));
                run.check()?;
            }
            // Remove from the end, so that the remaining ranks stay valid.
            ranks.sort_unstable();
            for rank in ranks.into_iter().rev() {
                set.remove_range(BY_NAME, rank..rank + 1)?;
            }
        }
    }
    run.notify(b's', "spop", &key);
    run.save(set)
}

fn srandmember(run: &mut Run<'_>) -> RunResult {
    random_elements(run, Kind::Set, ascending, None)
}

fn sscan(run: &mut Run<'_>) -> RunResult {
    scan(run, Kind::Set, ascending, None)
}

/// Redis's default of `set-max-intset-entries`.
pub const COMPACT_MEMBERS_MAX: u64 = 512;

/// Sorts members that are integers.
pub fn ascending(items: &mut [Item]) {
    items.sort_by_cached_key(|item| parse_integer(name_of(item)));
}

/// Adds a member; true if it is new.
pub fn add(set: &mut Collection<'_>, member: &[u8]) -> Result<bool, RunError> {
    if set.put(BY_NAME, &key_of_name(member), b"")?.is_some() {
        return Ok(false);
    }
    if set.encoding() == 0
        && (set.len(BY_NAME) > COMPACT_MEMBERS_MAX || parse_integer(member).is_none())
    {
        set.set_encoding(1);
    }
    Ok(true)
}

pub fn contains(set: &Collection<'_>, member: &[u8]) -> Result<bool, RunError> {
    Ok(set.get(BY_NAME, &key_of_name(member))?.is_some())
}

/// Removes a member; true if it was there.
pub fn remove(set: &mut Collection<'_>, member: &[u8]) -> Result<bool, RunError> {
    Ok(set.remove(BY_NAME, &key_of_name(member))?.is_some())
}
