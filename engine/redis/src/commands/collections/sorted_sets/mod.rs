//! Sorted sets: members in the order of their scores, and of their bytes where those are equal.
//!
//! | file | has |
//! | --- | --- |
//! | `layout` | the two trees of a set |
//! | `bounds`, `listing` | ranges in arguments, members in replies |
//! | `members`, `ranges`, `pops`, `algebra` | the commands |

mod algebra;
mod bounds;
mod layout;
mod listing;
mod members;
mod pops;
mod ranges;

pub use layout::{ScoredMember, SortedSet};
pub use members::AddOptions;

use super::merge::Operation::{Difference, Intersection, Union};
use super::random::{WithValues, random_elements};
use super::scan::scan;
use super::sorter::Element;
use crate::call::{Run, RunResult};
use crate::codec::Replies;
use crate::commands::command::{BEFORE_TIMEOUT, Command, NO_KEYS, ONE_KEY, TWO_KEYS, commands};
use crate::commands::numbers::double_text;
use bounds::By;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind};
use layout::score_of_value;
use pops::End;

const LOG: &str = "O(log N)";
const EACH: &str = "O(log N) for each member";
const RANGE: &str = "O(log N + M) for M members that are returned";
const CUT: &str = "O(log N) for each member up to 1024; more are freed in the background";
const ALL: &str = "O(N log N) for N members of all sets";
const SMALLEST: &str = "O(K log N) for each member of the smallest of K sets";
const FIRST: &str = "O(K log N) for each member of the first of K sets";

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "sorted-set" {
        "zadd"             -4 [write denyoom fast]           ONE_KEY            Call(members::zadd)        "1.2.0" EACH "Adds members, or changes their scores.";
        "zincrby"           4 [write denyoom fast]           ONE_KEY            Call(members::zincrby)     "1.2.0" LOG "Adds to the score of a member.";
        "zrem"             -3 [write fast]                   ONE_KEY            Call(members::zrem)        "1.2.0" EACH "Removes members.";
        "zcard"             2 [readonly fast]                ONE_KEY            Call(members::zcard)       "1.2.0" "O(1)" "Returns the number of members.";
        "zscore"            3 [readonly fast]                ONE_KEY            Call(members::zscore)      "1.2.0" LOG "Returns the score of a member.";
        "zmscore"          -3 [readonly fast]                ONE_KEY            Call(members::zmscore)     "6.2.0" EACH "Returns the scores of members.";
        "zrank"             3 [readonly fast]                ONE_KEY            Call(members::zrank)       "2.0.0" LOG "Returns a member's rank from the lowest score.";
        "zrevrank"          3 [readonly fast]                ONE_KEY            Call(members::zrevrank)    "2.0.0" LOG "Returns a member's rank from the highest score.";
        "zcount"            4 [readonly fast]                ONE_KEY            Call(|run| ranges::count(run, By::Score))
            "2.0.0" LOG "Counts the members in a range of scores.";
        "zlexcount"         4 [readonly fast]                ONE_KEY            Call(|run| ranges::count(run, By::Name))
            "2.8.9" LOG "Counts the members in a range of names.";
        "zrange"           -4 [readonly]                     ONE_KEY            Call(|run| ranges::list(run, None)) "1.2.0" RANGE "Returns a range of members.";
        "zrevrange"        -4 [readonly]                     ONE_KEY            Call(|run| ranges::list(run, Some((By::Rank, true))))
            "1.2.0" RANGE "Returns a range of ranks, descending.";
        "zrangebyscore"    -4 [readonly]                     ONE_KEY            Call(|run| ranges::list(run, Some((By::Score, false))))
            "1.0.5" RANGE "Returns a range of scores.";
        "zrevrangebyscore" -4 [readonly]                     ONE_KEY            Call(|run| ranges::list(run, Some((By::Score, true))))
            "2.2.0" RANGE "Returns a range of scores, descending.";
        "zrangebylex"      -4 [readonly]                     ONE_KEY            Call(|run| ranges::list(run, Some((By::Name, false))))
            "2.8.9" RANGE "Returns a range of names.";
        "zrevrangebylex"   -4 [readonly]                     ONE_KEY            Call(|run| ranges::list(run, Some((By::Name, true))))
            "2.8.9" RANGE "Returns a range of names, descending.";
        "zrangestore"      -5 [write denyoom]                TWO_KEYS           Call(ranges::zrangestore)  "6.2.0" EACH "Stores a range of members in a key.";
        "zremrangebyrank"   4 [write]                        ONE_KEY            Call(|run| ranges::remove(run, By::Rank)) "2.0.0" CUT "Removes a range of ranks.";
        "zremrangebyscore"  4 [write]                        ONE_KEY            Call(|run| ranges::remove(run, By::Score)) "1.2.0" CUT "Removes a range of scores.";
        "zremrangebylex"    4 [write]                        ONE_KEY            Call(|run| ranges::remove(run, By::Name)) "2.8.9" CUT "Removes a range of names.";
        "zpopmin"          -2 [write fast]                   ONE_KEY            Call(|run| pops::pop(run, End::Lowest))
            "5.0.0" EACH "Takes the members with the lowest scores.";
        "zpopmax"          -2 [write fast]                   ONE_KEY            Call(|run| pops::pop(run, End::Highest))
            "5.0.0" EACH "Takes the members with the highest scores.";
        "zmpop"            -4 [write movablekeys]            NO_KEYS+Counted(1) Call(pops::zmpop)          "7.0.0" EACH "Takes members from the first set that has any.";
        "bzpopmin"         -3 [write noscript blocking fast] BEFORE_TIMEOUT     Call(|run| pops::pop_or_wait(run, End::Lowest)).not_in_scripts()
            "5.0.0" LOG "Takes the lowest member, or waits for one.";
        "bzpopmax"         -3 [write noscript blocking fast] BEFORE_TIMEOUT     Call(|run| pops::pop_or_wait(run, End::Highest)).not_in_scripts()
            "5.0.0" LOG "Takes the highest member, or waits for one.";
        "bzmpop"           -5 [write blocking movablekeys]   NO_KEYS+Counted(2) Call(pops::bzmpop)
            "7.0.0" EACH "Takes members from one of several sets, or waits.";
        "zunion"           -3 [readonly movablekeys]         NO_KEYS+Counted(1) Call(|run| algebra::list(run, Union)) "6.2.0" ALL "Returns the union of sets.";
        "zinter"           -3 [readonly movablekeys]         NO_KEYS+Counted(1) Call(|run| algebra::list(run, Intersection))
            "6.2.0" SMALLEST "Returns the intersection of sets.";
        "zdiff"            -3 [readonly movablekeys]         NO_KEYS+Counted(1) Call(|run| algebra::list(run, Difference))
            "6.2.0" FIRST "Returns the members that only the first set has.";
        "zintercard"       -3 [readonly movablekeys]         NO_KEYS+Counted(1) Call(algebra::zintercard)  "7.0.0" SMALLEST "Counts the intersection of sets.";
        "zunionstore"      -4 [write denyoom movablekeys]    ONE_KEY+Counted(2) Call(|run| algebra::store(run, Union)) "2.0.0" ALL "Stores the union of sets.";
        "zinterstore"      -4 [write denyoom movablekeys]    ONE_KEY+Counted(2) Call(|run| algebra::store(run, Intersection))
            "2.0.0" SMALLEST "Stores the intersection of sets.";
        "zdiffstore"       -4 [write denyoom movablekeys]    ONE_KEY+Counted(2) Call(|run| algebra::store(run, Difference))
            "6.2.0" FIRST "Stores the members that only the first set has.";
        "zrandmember"      -2 [readonly]                     ONE_KEY            Call(zrandmember) "6.2.0" EACH "Returns random members.";
        "zscan"            -3 [readonly]                     ONE_KEY            Call(zscan)       "2.8.0" RANGE "Iterates over members and their scores.";
    }
};

/// The bytes that a member takes in both trees together, besides its name in each.
const STORED_BYTES_MIN: u64 = 24;

impl Element for ScoredMember {
    fn heap_bytes(&self) -> usize {
        self.member.len()
    }
}

/// Up to this magnitude a listpack holds whole scores as integers, and `ZSCAN` shows all their
/// digits.
const LISTPACK_INTEGER_MAX: f64 = (1u64 << 62) as f64;

pub fn zscan(run: &mut Run<'_>) -> RunResult {
    // Ignore an error here: `scan` reports the same one, after it has checked the cursor.
    let is_listpack = SortedSet::at_argument(run, 1).is_ok_and(|set| set.is_listpack());
    scan(run, Kind::SortedSet, ascending, Some(if is_listpack { listpack_text } else { text }))
}

pub fn zrandmember(run: &mut Run<'_>) -> RunResult {
    let write = |replies: &mut Replies<'_>, item: &Item| {
        replies.double(&double_text(score_of_value(&item.value)));
    };
    random_elements(
        run,
        Kind::SortedSet,
        descending,
        Some(WithValues { word: "withscores", write }),
    )
}

fn text(item: &Item) -> Bytes {
    double_text(score_of_value(&item.value)).into()
}

fn listpack_text(item: &Item) -> Bytes {
    let score = score_of_value(&item.value);
    let is_integer = score.fract() == 0.0 && score.abs() <= LISTPACK_INTEGER_MAX;
    if is_integer { (score as i64).to_string().into() } else { text(item) }
}

fn ascending(items: &mut [Item]) {
    items.sort_by(|one, other| {
        ScoredMember::of_member_item(one).order(&ScoredMember::of_member_item(other))
    });
}

fn descending(items: &mut [Item]) {
    ascending(items);
    items.reverse();
}
