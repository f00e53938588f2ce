//! Sorted sets: members in the order of their scores, and of their bytes where those are equal.
//!
//! | file | has |
//! | --- | --- |
//! | `layout` | the two trees of a set |
//! | `bounds`, `listing` | ranges in arguments, members in replies |
//! | `members`, `ranges`, `pops`, `algebra`, `samples` | the commands |

mod algebra;
mod bounds;
mod layout;
mod listing;
mod members;
mod pops;
mod ranges;
mod samples;

pub use layout::{Scored, SortedSet};
pub use members::Adding;

use crate::acl::MovableKeys;
use crate::commands::command::{
    CHANGE, Command, NO_KEYS, ONE_KEY, READ, STORE, TWO_KEYS, UPDATE, at_leader,
};
use algebra::Operation::{Difference, Intersection, Union};
use bounds::By;
use pops::End;

const LIST: &[&str] = &["readonly"];
const REMOVE: &[&str] = &["write"];
const WAIT: &[&str] = &["write", "noscript", "blocking", "fast"];
const COMBINE: &[&str] = &["readonly", "movablekeys"];
const COMBINE_INTO: &[&str] = &["write", "denyoom", "movablekeys"];

const BEFORE_TIMEOUT: (i32, i32, i32) = (1, -2, 1);

const READ_FAST: &[&str] = &["@read", "@sortedset", "@fast"];
const READ_SLOW: &[&str] = &["@read", "@sortedset", "@slow"];
const WRITE_FAST: &[&str] = &["@write", "@sortedset", "@fast"];
const WRITE_SLOW: &[&str] = &["@write", "@sortedset", "@slow"];
const WAIT_FAST: &[&str] = &["@write", "@sortedset", "@fast", "@blocking"];
const WAIT_SLOW: &[&str] = &["@write", "@sortedset", "@slow", "@blocking"];

const GROUP: &str = "sorted-set";
const LOG: &str = "O(log N)";
const EACH: &str = "O(log N) for each member";
const RANGE: &str = "O(log N + M) for M members that are returned";
const ALL: &str = "O(N log N) for N members of all sets";
const SMALLEST: &str = "O(K log N) for each member of the smallest of K sets";
const FIRST: &str = "O(K log N) for each member of the first of K sets";

pub const COMMANDS: &[Command] = &[
    at_leader("zadd", -4, UPDATE, ONE_KEY, WRITE_FAST, members::zadd).documented(
        GROUP,
        "1.2.0",
        EACH,
        "Adds members, or changes their scores.",
    ),
    at_leader("zincrby", 4, UPDATE, ONE_KEY, WRITE_FAST, members::zincrby).documented(
        GROUP,
        "1.2.0",
        LOG,
        "Adds to the score of a member.",
    ),
    at_leader("zrem", -3, CHANGE, ONE_KEY, WRITE_FAST, members::zrem).documented(
        GROUP,
        "1.2.0",
        EACH,
        "Removes members.",
    ),
    at_leader("zcard", 2, READ, ONE_KEY, READ_FAST, members::zcard).documented(
        GROUP,
        "1.2.0",
        "O(1)",
        "Returns the number of members.",
    ),
    at_leader("zscore", 3, READ, ONE_KEY, READ_FAST, members::zscore).documented(
        GROUP,
        "1.2.0",
        LOG,
        "Returns the score of a member.",
    ),
    at_leader("zmscore", -3, READ, ONE_KEY, READ_FAST, members::zmscore).documented(
        GROUP,
        "6.2.0",
        EACH,
        "Returns the scores of members.",
    ),
    at_leader("zrank", 3, READ, ONE_KEY, READ_FAST, members::zrank).documented(
        GROUP,
        "2.0.0",
        LOG,
        "Returns a member's rank from the lowest score.",
    ),
    at_leader("zrevrank", 3, READ, ONE_KEY, READ_FAST, members::zrevrank).documented(
        GROUP,
        "2.0.0",
        LOG,
        "Returns a member's rank from the highest score.",
    ),
    at_leader("zcount", 4, READ, ONE_KEY, READ_FAST, |run| ranges::count(run, By::Score))
        .documented(GROUP, "2.0.0", LOG, "Counts the members in a range of scores."),
    at_leader("zlexcount", 4, READ, ONE_KEY, READ_FAST, |run| ranges::count(run, By::Name))
        .documented(GROUP, "2.8.9", LOG, "Counts the members in a range of names."),
    at_leader("zrange", -4, LIST, ONE_KEY, READ_SLOW, |run| ranges::list(run, None)).documented(
        GROUP,
        "1.2.0",
        RANGE,
        "Returns a range of members.",
    ),
    at_leader("zrevrange", -4, LIST, ONE_KEY, READ_SLOW, |run| {
        ranges::list(run, Some((By::Rank, true)))
    })
    .documented(GROUP, "1.2.0", RANGE, "Returns a range of ranks, descending."),
    at_leader("zrangebyscore", -4, LIST, ONE_KEY, READ_SLOW, |run| {
        ranges::list(run, Some((By::Score, false)))
    })
    .documented(GROUP, "1.0.5", RANGE, "Returns a range of scores."),
    at_leader("zrevrangebyscore", -4, LIST, ONE_KEY, READ_SLOW, |run| {
        ranges::list(run, Some((By::Score, true)))
    })
    .documented(GROUP, "2.2.0", RANGE, "Returns a range of scores, descending."),
    at_leader("zrangebylex", -4, LIST, ONE_KEY, READ_SLOW, |run| {
        ranges::list(run, Some((By::Name, false)))
    })
    .documented(GROUP, "2.8.9", RANGE, "Returns a range of names."),
    at_leader("zrevrangebylex", -4, LIST, ONE_KEY, READ_SLOW, |run| {
        ranges::list(run, Some((By::Name, true)))
    })
    .documented(GROUP, "2.8.9", RANGE, "Returns a range of names, descending."),
    at_leader("zrangestore", -5, STORE, TWO_KEYS, WRITE_SLOW, ranges::zrangestore).documented(
        GROUP,
        "6.2.0",
        EACH,
        "Stores a range of members in a key.",
    ),
    at_leader("zremrangebyrank", 4, REMOVE, ONE_KEY, WRITE_SLOW, |run| {
        ranges::remove(run, By::Rank)
    })
    .documented(GROUP, "2.0.0", EACH, "Removes a range of ranks."),
    at_leader("zremrangebyscore", 4, REMOVE, ONE_KEY, WRITE_SLOW, |run| {
        ranges::remove(run, By::Score)
    })
    .documented(GROUP, "1.2.0", EACH, "Removes a range of scores."),
    at_leader("zremrangebylex", 4, REMOVE, ONE_KEY, WRITE_SLOW, |run| {
        ranges::remove(run, By::Name)
    })
    .documented(GROUP, "2.8.9", EACH, "Removes a range of names."),
    at_leader("zpopmin", -2, CHANGE, ONE_KEY, WRITE_FAST, |run| pops::pop(run, End::Lowest))
        .documented(GROUP, "5.0.0", EACH, "Takes the members with the lowest scores."),
    at_leader("zpopmax", -2, CHANGE, ONE_KEY, WRITE_FAST, |run| pops::pop(run, End::Highest))
        .documented(GROUP, "5.0.0", EACH, "Takes the members with the highest scores."),
    at_leader("zmpop", -4, &["write", "movablekeys"], NO_KEYS, WRITE_SLOW, pops::zmpop)
        .with_keys(MovableKeys::Counted(1))
        .documented(GROUP, "7.0.0", EACH, "Takes members from the first set that has any."),
    at_leader("bzpopmin", -3, WAIT, BEFORE_TIMEOUT, WAIT_FAST, |run| {
        pops::pop_or_wait(run, End::Lowest)
    })
    .not_in_scripts()
    .documented(GROUP, "5.0.0", LOG, "Takes the lowest member, or waits for one."),
    at_leader("bzpopmax", -3, WAIT, BEFORE_TIMEOUT, WAIT_FAST, |run| {
        pops::pop_or_wait(run, End::Highest)
    })
    .not_in_scripts()
    .documented(GROUP, "5.0.0", LOG, "Takes the highest member, or waits for one."),
    at_leader(
        "bzmpop",
        -5,
        &["write", "blocking", "movablekeys"],
        NO_KEYS,
        WAIT_SLOW,
        pops::bzmpop,
    )
    .with_keys(MovableKeys::Counted(2))
    .documented(GROUP, "7.0.0", EACH, "Takes members from one of several sets, or waits."),
    at_leader("zunion", -3, COMBINE, NO_KEYS, READ_SLOW, |run| algebra::list(run, Union))
        .with_keys(MovableKeys::Counted(1))
        .documented(GROUP, "6.2.0", ALL, "Returns the union of sets."),
    at_leader("zinter", -3, COMBINE, NO_KEYS, READ_SLOW, |run| algebra::list(run, Intersection))
        .with_keys(MovableKeys::Counted(1))
        .documented(GROUP, "6.2.0", SMALLEST, "Returns the intersection of sets."),
    at_leader("zdiff", -3, COMBINE, NO_KEYS, READ_SLOW, |run| algebra::list(run, Difference))
        .with_keys(MovableKeys::Counted(1))
        .documented(GROUP, "6.2.0", FIRST, "Returns the members that only the first set has."),
    at_leader("zintercard", -3, COMBINE, NO_KEYS, READ_SLOW, algebra::zintercard)
        .with_keys(MovableKeys::Counted(1))
        .documented(GROUP, "7.0.0", SMALLEST, "Counts the intersection of sets."),
    at_leader("zunionstore", -4, COMBINE_INTO, ONE_KEY, WRITE_SLOW, |run| {
        algebra::store(run, Union)
    })
    .with_keys(MovableKeys::Counted(2))
    .documented(GROUP, "2.0.0", ALL, "Stores the union of sets."),
    at_leader("zinterstore", -4, COMBINE_INTO, ONE_KEY, WRITE_SLOW, |run| {
        algebra::store(run, Intersection)
    })
    .with_keys(MovableKeys::Counted(2))
    .documented(GROUP, "2.0.0", SMALLEST, "Stores the intersection of sets."),
    at_leader("zdiffstore", -4, COMBINE_INTO, ONE_KEY, WRITE_SLOW, |run| {
        algebra::store(run, Difference)
    })
    .with_keys(MovableKeys::Counted(2))
    .documented(GROUP, "6.2.0", FIRST, "Stores the members that only the first set has."),
    at_leader("zrandmember", -2, LIST, ONE_KEY, READ_SLOW, samples::zrandmember).documented(
        GROUP,
        "6.2.0",
        EACH,
        "Returns random members.",
    ),
    at_leader("zscan", -3, LIST, ONE_KEY, READ_SLOW, samples::zscan).documented(
        GROUP,
        "2.8.0",
        RANGE,
        "Iterates over members and their scores.",
    ),
];
