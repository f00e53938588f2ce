//! `XACK` and `XPENDING`: entries that were delivered and not acknowledged.

use super::groups::Group;
use super::id::Id;
use super::no_key_or_group;
use super::stream::Stream;
use crate::call::{Run, RunError, RunResult};
use crate::commands::collections::sizes::Uncounted;
use crate::error::CommandError;
use bytes::Bytes;

/// The stream and the group that the first two arguments name.
pub fn open_group<'a>(run: &Run<'a>) -> Result<(Stream<'a>, Group), RunError> {
    let (stream, arguments) = (Stream::open(run, 1)?, run.arguments);
    let group = stream.group(arguments.share(2))?;
    Ok((stream, group.ok_or_else(|| no_key_or_group(arguments.get(1), arguments.get(2), ""))?))
}

pub fn xack(run: &mut Run<'_>) -> RunResult {
    let mut stream = Stream::open(run, 1)?;
    let mut acknowledged = 0;
    if let Some(group) = stream.group(run.arguments.share(2))? {
        for id in run.arguments.iter_from(3) {
            acknowledged += i64::from(stream.remove_pending(&group, Id::parse(id)?)?);
        }
    }
    run.replies().integer(acknowledged);
    if acknowledged > 0 { stream.save(run) } else { Ok(()) }
}

/// Which entries `XPENDING` lists.
struct Selection {
    idle_ms_min: u64,
    start: Id,
    end: Id,
    count: u64,
    consumer: Option<Bytes>,
}

impl Selection {
    fn parse(run: &Run<'_>) -> Result<Selection, RunError> {
        let arguments = run.arguments;
        if !(6..=9).contains(&arguments.len()) {
            return Err(CommandError::SYNTAX.into());
        }
        let (idle, index) = if run.is(3, "idle") { (run.integer(4)?, 5) } else { (0, 3) };
        if arguments.len() < index + 3 {
            return Err(CommandError::SYNTAX.into());
        }
        Ok(Selection {
            idle_ms_min: idle.max(0) as u64,
            count: run.integer(index + 2)?.max(0) as u64,
            start: Id::parse_start(arguments.get(index))?,
            end: Id::parse_end(arguments.get(index + 1))?,
            consumer: (index + 3 < arguments.len()).then(|| arguments.share(index + 3)),
        })
    }
}

pub fn xpending(run: &mut Run<'_>) -> RunResult {
    let selection = (run.arguments.len() > 3).then(|| Selection::parse(run)).transpose()?;
    let (stream, group) = open_group(run)?;
    match selection {
        Some(selection) => list(run, &stream, &group, selection),
        None => summarize(run, &stream, &group),
    }
}

fn summarize(run: &mut Run<'_>, stream: &Stream<'_>, group: &Group) -> RunResult {
    let all = stream.pending_count(group, None)?;
    let mut replies = run.replies();
    replies.array(4);
    replies.integer(all as i64);
    if all == 0 {
        replies.null();
        replies.null();
        replies.null_array();
        return Ok(());
    }
    for reverse in [false, true] {
        stream
            .pending_from(group, Id::ZERO, reverse)?
            .ok_or(super::DAMAGED)?
            .id
            .write(&mut replies);
    }
    let mut owners = Uncounted::begin(run);
    for consumer in stream.consumers(group)? {
        let consumer = consumer?;
        let count = stream.pending_count(group, Some(consumer.number))?;
        if count > 0 {
            let mut replies = run.replies();
            replies.array(2);
            replies.bulk(&consumer.name);
            replies.bulk(count.to_string().as_bytes());
            owners.count += 1;
        }
        run.check()?;
    }
    owners.end_array(run)
}

fn list(run: &mut Run<'_>, stream: &Stream<'_>, group: &Group, selection: Selection) -> RunResult {
    let consumer = selection.consumer.map(|name| stream.consumer(group, name)).transpose()?;
    if let Some(None) = consumer {
        run.replies().array(0);
        return Ok(());
    }
    let owner = consumer.flatten().map(|consumer| consumer.number);
    let range = stream.pending_between(group, owner, selection.start, selection.end)?;
    let (now_ms, mut listed) = (run.now_ms(), Uncounted::begin(run));
    for pending in stream.pending_in(group, &range) {
        if listed.count as u64 == selection.count {
            break;
        }
        let pending = pending?;
        run.check()?;
        if pending.idle_ms(now_ms) < selection.idle_ms_min {
            continue;
        }
        let mut replies = run.replies();
        replies.array(4);
        pending.id.write(&mut replies);
        replies.bulk(&stream.consumer_name(group, pending.owner)?);
        replies.integer(pending.idle_ms(now_ms) as i64);
        replies.integer(pending.deliveries);
        listed.count += 1;
    }
    listed.end_array(run)
}
