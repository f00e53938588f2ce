//! Streams, with consumer groups.
//!
//! # Layout
//!
//! This is a stored format. Numbers have 8 bytes, big-endian, and times are milliseconds since
//! 1970. An id is two numbers: the time and the sequence. A stream gives each group and each
//! consumer a number that it never uses again, so that pending entries repeat no names.
//!
//! The metadata in the collection's head holds the last generated id, the id of the first entry
//! (0-0 if there is none), the greatest id that `XDEL` has removed, how many entries were ever
//! added, and the next number for a group or a consumer.
//!
//! | tree | key | value |
//! | --- | --- | --- |
//! | 0, entries | id | the count of fields and values, then each with its length; counts and lengths in LEB128 |
//! | 1, groups | name | group, last delivered id, entries read (-1: unknown) |
//! | 2, consumers | group, name | consumer, time when it was last seen |
//! | 3, names of consumers | group, consumer | name |
//! | 4, pending entries | group, id | consumer, time of the last delivery, count of deliveries |
//! | 5, the same by consumer | group, consumer, id | empty |
//!
//! Invariant: trees 2 and 3 have the same consumers, and trees 4 and 5 the same entries, apart from stale
//! ones in tree 4 after a consumer with many was deleted. A pending entry stays when its entry is deleted or trimmed.

mod add;
mod claim;
pub mod dump;
mod groups;
mod id;
mod info;
mod manage;
mod pending;
mod portion;
mod read;
mod record;
mod stream;
mod trim;

use crate::call::{Run, RunResult};
use crate::commands::command::{Command, NO_KEYS, ONE_KEY, commands};
use crate::error::CommandError;
use crate::limit::Limit;
use id::Id;
use stream::{Stream, first};

const EACH_ID: &str = "O(log N) for each id";
const RANGE: &str = "O(log N + M) for M entries";
const EACH_ENTRY: &str = "O(log N) for each entry";

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "stream" {
        "xack"       -4 [write fast]                    ONE_KEY              Call(pending::xack)     "5.0.0" EACH_ID "Removes entries from those pending in a group.";
        "xadd"       -5 [write denyoom fast]            ONE_KEY              Call(add::xadd)         "5.0.0" "O(log N)" "Appends an entry to a stream.";
        "xautoclaim" -6 [write fast]                    ONE_KEY              Call(claim::xautoclaim)
            "6.2.0" EACH_ENTRY "Finds idle pending entries, and gives them to a consumer.";
        "xclaim"     -6 [write fast]                    ONE_KEY              Call(claim::xclaim)     "5.0.0" EACH_ID "Gives pending entries to a consumer.";
        "xdel"       -3 [write fast]                    ONE_KEY              Call(add::xdel)         "5.0.0" EACH_ID "Removes entries from a stream.";
        "xgroup"     -2 []                              NO_KEYS+OfSubcommand Call(manage::xgroup).on_data().with_subcommands(manage::check)
            "5.0.0" "O(log N); DELCONSUMER for each pending entry" "Creates, changes and removes groups and consumers.";
        "xinfo"      -2 []                              NO_KEYS+OfSubcommand Call(info::xinfo).on_data().with_subcommands(info::check)
            "5.0.0" "O(log N) for each part of the reply" "Describes a stream, its groups or their consumers.";
        "xlen"        2 [readonly fast]                 ONE_KEY              Call(xlen)      "5.0.0" "O(1)" "Returns the number of entries in a stream.";
        "xpending"   -3 [readonly]                      ONE_KEY              Call(pending::xpending)
            "5.0.0" "O(log N) for each entry or consumer" "Lists or counts the entries that are pending in a group.";
        "xrange"     -4 [readonly]                      ONE_KEY              Call(xrange)    "5.0.0" RANGE "Returns the entries between two ids.";
        "xread"      -4 [readonly blocking movablekeys] NO_KEYS+Streams      Call(read::xread)       "5.0.0" RANGE "Returns the entries behind an id, or waits for some.";
        "xreadgroup" -7 [write blocking movablekeys]    NO_KEYS+Streams      Call(read::xreadgroup)
            "5.0.0" EACH_ENTRY "Delivers entries to a consumer of a group, or waits for some.";
        "xrevrange"  -4 [readonly]                      ONE_KEY              Call(xrevrange)
            "5.0.0" RANGE "Returns the entries between two ids, the newest first.";
        "xsetid"     -3 [write denyoom fast]            ONE_KEY              Call(add::xsetid)       "5.0.0" "O(log N)" "Sets the last id of a stream.";
        "xtrim"      -4 [write]                         ONE_KEY              Call(trim::xtrim)
            "5.0.0" "O(log N)" "Removes the oldest entries of a stream.";
    }
};

/// The error for a stream whose stored bytes do not have the expected layout.
pub const DAMAGED: Limit = Limit::DamagedStream;

/// The `NOGROUP` error for a key that is absent or has no such group. `tail` is appended to the
/// text.
pub fn no_key_or_group(key: &[u8], group: &[u8], tail: &str) -> CommandError {
    let (start, between) = (b"NOGROUP No such key '".as_slice(), b"' or consumer group '");
    let parts = [start, printed(key), between, printed(group), b"'", tail.as_bytes()];
    CommandError::request(parts.concat())
}

/// The `NOGROUP` error for a stream that has no such group.
pub fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let start = b"NOGROUP No such consumer group '".as_slice();
    CommandError::request([start, printed(group), b"' for key name '", printed(key), b"'"].concat())
}

/// The error for invalid options of a subcommand. `name` is the subcommand as the client wrote it.
pub fn subcommand_syntax(container: &str, name: &[u8]) -> CommandError {
    let name = String::from_utf8_lossy(name);
    CommandError::request(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    ))
}

/// The error for an unknown option of `XCLAIM`.
pub fn unknown_claim_option(option: &[u8]) -> CommandError {
    let start = b"ERR Unrecognized XCLAIM option '".as_slice();
    CommandError::request([start, printed(option), b"'"].concat())
}

/// A word from the client as Redis prints it: up to the first zero byte.
fn printed(word: &[u8]) -> &[u8] {
    word.split(|byte| *byte == 0).next().unwrap_or_default()
}

pub fn xlen(run: &mut Run<'_>) -> RunResult {
    let length = Stream::open(run, 1)?.length();
    run.replies().integer(length as i64);
    Ok(())
}

pub fn xrange(run: &mut Run<'_>) -> RunResult {
    range(run, false)
}

pub fn xrevrange(run: &mut Run<'_>) -> RunResult {
    range(run, true)
}

fn range(run: &mut Run<'_>, reverse: bool) -> RunResult {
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
