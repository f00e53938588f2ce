//! Streams, with consumer groups.
//!
//! # Layout
//!
//! This is a stored format. Numbers have 8 bytes, big-endian, and times are milliseconds since
//! 1970. An id is two numbers: the time and the sequence. A stream gives each group and each
//! consumer a number that it never uses again, so that pending entries repeat no names.
//!
//! The head's own bytes are the last id that was given, the id of the first entry (0-0 without
//! one), the greatest id that `XDEL` has removed, how many entries were ever added, and the next
//! number for a group or a consumer.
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
//! Invariant: trees 2 and 3 have the same consumers, and trees 4 and 5 the same entries. A pending
//! entry stays when its entry is deleted or trimmed.

mod add;
mod claim;
mod errors;
mod groups;
mod id;
mod info;
mod lag;
mod manage;
mod pending;
mod ranges;
mod read;
mod record;
mod stream;
mod trim;

use crate::acl::MovableKeys;
use crate::commands::command::{CHANGE, Command, NO_KEYS, ONE_KEY, READ, UPDATE, at_leader};

const FAST_READ: &[&str] = &["@read", "@stream", "@fast"];
const SLOW_READ: &[&str] = &["@read", "@stream", "@slow"];
const FAST_WRITE: &[&str] = &["@write", "@stream", "@fast"];
const SLOW_WRITE: &[&str] = &["@write", "@stream", "@slow"];

const EACH_ID: &str = "O(log N) for each id";
const RANGE: &str = "O(log N + M) for M entries";
const EACH_ENTRY: &str = "O(log N) for each entry";

/// The commands of this folder.
#[rustfmt::skip]
pub const COMMANDS: &[Command] = &[
    at_leader("xack", -4, CHANGE, ONE_KEY, FAST_WRITE, pending::xack)
        .documented("stream", "5.0.0", EACH_ID, "Removes entries from those pending in a group."),
    at_leader("xadd", -5, UPDATE, ONE_KEY, FAST_WRITE, add::xadd)
        .documented("stream", "5.0.0", "O(log N)", "Appends an entry to a stream."),
    at_leader("xautoclaim", -6, CHANGE, ONE_KEY, FAST_WRITE, claim::xautoclaim)
        .documented("stream", "6.2.0", EACH_ENTRY, "Finds idle pending entries, and gives them to a consumer."),
    at_leader("xclaim", -6, CHANGE, ONE_KEY, FAST_WRITE, claim::xclaim)
        .documented("stream", "5.0.0", EACH_ID, "Gives pending entries to a consumer."),
    at_leader("xdel", -3, CHANGE, ONE_KEY, FAST_WRITE, add::xdel)
        .documented("stream", "5.0.0", EACH_ID, "Removes entries from a stream."),
    at_leader("xgroup", -2, &[], NO_KEYS, &["@slow"], manage::xgroup)
        .documented("stream", "5.0.0", "O(log N); DELCONSUMER for each pending entry", "Creates, changes and removes groups and consumers.")
        .on_data().with_keys(MovableKeys::OfSubcommand).with_subcommands(manage::check),
    at_leader("xinfo", -2, &[], NO_KEYS, &["@slow"], info::xinfo)
        .documented("stream", "5.0.0", "O(log N) for each part of the reply", "Describes a stream, its groups or their consumers.")
        .on_data().with_keys(MovableKeys::OfSubcommand).with_subcommands(info::check),
    at_leader("xlen", 2, READ, ONE_KEY, FAST_READ, ranges::xlen)
        .documented("stream", "5.0.0", "O(1)", "Returns the number of entries in a stream."),
    at_leader("xpending", -3, &["readonly"], ONE_KEY, SLOW_READ, pending::xpending)
        .documented("stream", "5.0.0", "O(log N) for each entry or consumer", "Lists or counts the entries that are pending in a group."),
    at_leader("xrange", -4, &["readonly"], ONE_KEY, SLOW_READ, ranges::xrange)
        .documented("stream", "5.0.0", RANGE, "Returns the entries between two ids."),
    at_leader("xread", -4, &["readonly", "blocking", "movablekeys"], NO_KEYS, &["@read", "@stream", "@slow", "@blocking"], read::xread)
        .documented("stream", "5.0.0", RANGE, "Returns the entries behind an id, or waits for some.")
        .with_keys(MovableKeys::Streams),
    at_leader("xreadgroup", -7, &["write", "blocking", "movablekeys"], NO_KEYS, &["@write", "@stream", "@slow", "@blocking"], read::xreadgroup)
        .documented("stream", "5.0.0", EACH_ENTRY, "Delivers entries to a consumer of a group, or waits for some.")
        .with_keys(MovableKeys::Streams),
    at_leader("xrevrange", -4, &["readonly"], ONE_KEY, SLOW_READ, ranges::xrevrange)
        .documented("stream", "5.0.0", RANGE, "Returns the entries between two ids, the newest first."),
    at_leader("xsetid", -3, UPDATE, ONE_KEY, FAST_WRITE, add::xsetid)
        .documented("stream", "5.0.0", "O(log N)", "Sets the last id of a stream."),
    at_leader("xtrim", -4, &["write"], ONE_KEY, SLOW_WRITE, trim::xtrim)
        .documented("stream", "5.0.0", "O(log N), and O(1) for each page that goes", "Removes the oldest entries of a stream."),
];
