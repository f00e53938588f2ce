//! `XINFO`: descriptions of a stream, its groups and their consumers.

use super::groups::{ConsumerId, Group, lag};
use super::id::Id;
use super::stream::{Stream, first};
use super::trim::STEP_ENTRIES;
use super::{no_group, subcommand_syntax};
use crate::call::{Run, RunError, RunResult};
use crate::codec::Arguments;
use crate::commands::arguments::{Subcommand, SubcommandError, check_subcommand, help, subcommand};
use crate::error::CommandError;

const SUBCOMMANDS: [Subcommand<fn(&mut Run<'_>) -> RunResult>; 4] = [
    ("consumers", 4, describe_consumers),
    ("groups", 3, describe_groups),
    ("help", 2, write_help),
    ("stream", -3, describe_stream),
];

const HELP: [&str; 6] = [
    "CONSUMERS <key> <groupname>",
    "    Describe the consumers of a group.",
    "GROUPS <key>",
    "    Describe the groups of a stream.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe a stream; with FULL also its entries, groups and consumers.",
];

/// The default `COUNT` of `XINFO STREAM FULL`: the most entries in each list.
const DEFAULT_COUNT: u64 = 10;

pub fn check(arguments: &Arguments) -> Result<(), SubcommandError> {
    check_subcommand("xinfo", &SUBCOMMANDS, arguments)
}

pub fn xinfo(run: &mut Run<'_>) -> RunResult {
    subcommand("xinfo", &SUBCOMMANDS, run.arguments)?(run)
}

fn write_help(run: &mut Run<'_>) -> RunResult {
    help("XINFO", &HELP, &mut run.replies());
    Ok(())
}

fn open<'a>(run: &Run<'a>) -> Result<Stream<'a>, RunError> {
    Ok(Some(Stream::open(run, 2)?).filter(Stream::exists).ok_or(CommandError::NO_SUCH_KEY)?)
}

fn label(run: &mut Run<'_>, label: &str) {
    run.replies().bulk(label.as_bytes());
}

/// Begins a map of `pairs`, the first of which is a name.
fn named_map(run: &mut Run<'_>, pairs: usize, name: &[u8]) -> RunResult {
    run.replies().map(pairs);
    label(run, "name");
    run.replies().bulk(name);
    run.check()
}

fn number(run: &mut Run<'_>, name: &str, number: u64) {
    number_or_null(run, name, Some(number as i64));
}

fn number_or_null(run: &mut Run<'_>, name: &str, number: Option<i64>) {
    label(run, name);
    match number {
        Some(number) => run.replies().integer(number),
        None => run.replies().null(),
    }
}

fn id(run: &mut Run<'_>, name: &str, id: Id) {
    label(run, name);
    id.write(&mut run.replies());
}

fn describe_consumers(run: &mut Run<'_>) -> RunResult {
    let (stream, arguments) = (open(run)?, run.arguments);
    let group = stream.group(arguments.share(3))?;
    let group = group.ok_or_else(|| no_group(arguments.get(2), arguments.get(3)))?;
    let now_ms = run.now_ms();
    run.replies().array(stream.consumer_count(&group)? as usize);
    for consumer in stream.consumers(&group)? {
        let consumer = consumer?;
        named_map(run, 3, &consumer.name)?;
        number(run, "pending", stream.pending_count(&group, Some(consumer.number))?);
        number(run, "idle", now_ms.saturating_sub(consumer.seen_ms));
    }
    Ok(())
}

fn describe_groups(run: &mut Run<'_>) -> RunResult {
    let stream = open(run)?;
    run.replies().array(stream.group_count() as usize);
    for group in stream.groups() {
        let group = group?;
        named_map(run, 6, &group.name)?;
        number(run, "consumers", stream.consumer_count(&group)?);
        number(run, "pending", stream.pending_count(&group, None)?);
        write_progress(run, &stream, &group);
    }
    Ok(())
}

fn write_progress(run: &mut Run<'_>, stream: &Stream<'_>, group: &Group) {
    id(run, "last-delivered-id", group.last_id);
    number_or_null(run, "entries-read", group.entries_read);
    number_or_null(run, "lag", lag(stream, group));
}

/// The maximum number of entries in each list of `XINFO STREAM FULL`; `None` without `FULL`.
fn full_count(run: &Run<'_>) -> Result<Option<u64>, RunError> {
    match run.arguments.len() {
        3 => Ok(None),
        4 if run.is(3, "full") => Ok(Some(DEFAULT_COUNT)),
        6 if run.is(3, "full") && run.is(4, "count") => Ok(Some(match run.integer(5)? {
            0 => u64::MAX,
            count => u64::try_from(count).unwrap_or(DEFAULT_COUNT),
        })),
        _ => Err(subcommand_syntax("XINFO", run.arguments.get(1)).into()),
    }
}

fn describe_stream(run: &mut Run<'_>) -> RunResult {
    let stream = open(run)?;
    let (full_count, length) = (full_count(run)?, stream.length());
    run.replies().map(if full_count.is_some() { 9 } else { 10 });
    number(run, "length", length);
    // There is no radix tree, but clients expect its statistics.
    number(run, "radix-tree-keys", length.div_ceil(STEP_ENTRIES));
    number(run, "radix-tree-nodes", length.div_ceil(STEP_ENTRIES) + 1);
    id(run, "last-generated-id", stream.metadata.last_id);
    id(run, "max-deleted-entry-id", stream.metadata.max_deleted_id);
    number_or_null(run, "entries-added", Some(stream.metadata.entries_added));
    id(run, "recorded-first-entry-id", stream.metadata.first_id);
    if let Some(count) = full_count {
        label(run, "entries");
        stream.write_range(run, first(0..length, count), false)?;
        label(run, "groups");
        run.replies().array(stream.group_count() as usize);
        return stream.groups().try_for_each(|group| write_group(run, &stream, &group?, count));
    }
    number(run, "groups", stream.group_count());
    for (name, rank) in [("first-entry", 0), ("last-entry", length.saturating_sub(1))] {
        label(run, name);
        match length {
            0 => run.replies().null(),
            _ => stream.write_each(run, rank..rank + 1, false)?,
        }
    }
    Ok(())
}

fn write_group(run: &mut Run<'_>, stream: &Stream<'_>, group: &Group, count: u64) -> RunResult {
    named_map(run, 7, &group.name)?;
    write_progress(run, stream, group);
    write_pending(run, stream, group, None, count)?;
    label(run, "consumers");
    run.replies().array(stream.consumer_count(group)? as usize);
    for consumer in stream.consumers(group)? {
        let consumer = consumer?;
        named_map(run, 4, &consumer.name)?;
        number(run, "seen-time", consumer.seen_ms);
        write_pending(run, stream, group, Some(consumer.number), count)?;
    }
    Ok(())
}

/// Writes how many entries are pending for a group or for one consumer, and the first `count`.
fn write_pending(
    run: &mut Run<'_>,
    stream: &Stream<'_>,
    group: &Group,
    owner: Option<ConsumerId>,
    count: u64,
) -> RunResult {
    let (range, all) = (stream.all_pending(group, owner)?, stream.pending_count(group, owner)?);
    number(run, "pel-count", all);
    let count = count.min(all) as usize;
    label(run, "pending");
    run.replies().array(count);
    for pending in stream.pending_in(group, &range).take(count) {
        let (pending, mut replies) = (pending?, run.replies());
        replies.array(if owner.is_some() { 3 } else { 4 });
        pending.id.write(&mut replies);
        if owner.is_none() {
            replies.bulk(&stream.consumer_name(group, pending.owner)?);
        }
        replies.integer(pending.delivered_ms as i64);
        replies.integer(pending.deliveries);
        run.check()?;
    }
    Ok(())
}
