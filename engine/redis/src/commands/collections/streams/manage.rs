//! `XGROUP`: creating, changing and removing groups and consumers.

use super::groups::{Group, UNKNOWN};
use super::id::Id;
use super::stream::Stream;
use super::{no_group, subcommand_syntax};
use crate::call::{Run, RunError, RunResult};
use crate::codec::Arguments;
use crate::commands::arguments::{Subcommand, SubcommandError, check_subcommand, help, subcommand};
use crate::error::CommandError;

const SUBCOMMANDS: [Subcommand<fn(&mut Run<'_>) -> RunResult>; 6] = [
    ("create", -5, create),
    ("createconsumer", 5, create_consumer),
    ("delconsumer", 5, delete_consumer),
    ("destroy", 4, destroy),
    ("help", 2, write_help),
    ("setid", -5, set_id),
];

const HELP: [&str; 10] = [
    "CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Create a group that gets the entries behind <id>. MKSTREAM creates an absent stream.",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Add a consumer to a group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove a consumer and its pending entries.",
    "DESTROY <key> <groupname>",
    "    Remove a group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD <count>]",
    "    Let a group continue behind <id>.",
];

const NO_STREAM: CommandError = CommandError::fixed(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

pub fn check(arguments: &Arguments) -> Result<(), SubcommandError> {
    check_subcommand("xgroup", &SUBCOMMANDS, arguments)
}

pub fn xgroup(run: &mut Run<'_>) -> RunResult {
    subcommand("xgroup", &SUBCOMMANDS, run.arguments)?(run)
}

fn write_help(run: &mut Run<'_>) -> RunResult {
    help("XGROUP", &HELP, &mut run.replies());
    Ok(())
}

fn syntax(run: &Run<'_>) -> RunError {
    subcommand_syntax("XGROUP", run.arguments.get(1)).into()
}

/// The options after the id in `XGROUP CREATE` and `XGROUP SETID`.
#[derive(Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<i64>,
}

fn options(run: &Run<'_>, may_create: bool) -> Result<Options, RunError> {
    let (mut options, mut index) = (Options::default(), 5);
    while index < run.arguments.len() {
        if may_create && run.is(index, "mkstream") {
            options.creates_stream = true;
            index += 1;
        } else if run.is(index, "entriesread") && index + 1 < run.arguments.len() {
            let read = run.integer(index + 1)?;
            if read < UNKNOWN {
                let text = "ERR value for ENTRIESREAD must be positive or -1";
                return Err(CommandError::fixed(text).into());
            }
            options.entries_read = (read != UNKNOWN).then_some(read);
            index += 2;
        } else {
            return Err(syntax(run));
        }
    }
    Ok(options)
}

fn existing_stream<'a>(run: &Run<'a>) -> Result<Stream<'a>, RunError> {
    Ok(Some(Stream::open(run, 2)?).filter(Stream::exists).ok_or(NO_STREAM)?)
}

fn existing_group<'a>(run: &Run<'a>) -> Result<(Stream<'a>, Group), RunError> {
    let (stream, arguments) = (existing_stream(run)?, run.arguments);
    let group = stream.group(arguments.share(3))?;
    Ok((stream, group.ok_or_else(|| no_group(arguments.get(2), arguments.get(3)))?))
}

fn create(run: &mut Run<'_>) -> RunResult {
    let Options { creates_stream, entries_read } = options(run, true)?;
    let mut stream = if creates_stream { Stream::open(run, 2)? } else { existing_stream(run)? };
    if run.arguments.len() > 8 {
        return Err(syntax(run));
    }
    let last_id = match run.arguments.get(4) {
        b"$" => stream.metadata.last_id,
        id => Id::parse(id)?,
    };
    let name = run.arguments.share(3);
    if stream.group(name.clone())?.is_some() {
        return Err(CommandError::fixed("BUSYGROUP Consumer Group name already exists").into());
    }
    stream.create_group(name, last_id, entries_read)?;
    run.replies().ok();
    stream.notify(run, "xgroup-create");
    stream.save(run)
}

fn set_id(run: &mut Run<'_>) -> RunResult {
    let Options { entries_read, .. } = options(run, false)?;
    let (mut stream, mut group) = existing_group(run)?;
    if run.arguments.len() > 7 {
        return Err(syntax(run));
    }
    group.last_id = match run.arguments.get(4) {
        b"$" => stream.metadata.last_id,
        id => Id::parse_or_extreme(id)?,
    };
    group.entries_read = entries_read;
    stream.put_group(&group)?;
    run.replies().ok();
    stream.notify(run, "xgroup-setid");
    stream.save(run)
}

fn destroy(run: &mut Run<'_>) -> RunResult {
    let mut stream = existing_stream(run)?;
    let group = stream.group(run.arguments.share(3))?;
    run.replies().integer(i64::from(group.is_some()));
    let Some(group) = group else { return Ok(()) };
    stream.destroy_group(&group)?;
    stream.notify(run, "xgroup-destroy");
    stream.save(run)
}

fn create_consumer(run: &mut Run<'_>) -> RunResult {
    let (mut stream, group) = existing_group(run)?;
    let name = run.arguments.share(4);
    let is_new = stream.consumer(&group, name.clone())?.is_none();
    if is_new {
        stream.see_consumer(run, &group, &name)?;
    }
    run.replies().integer(i64::from(is_new));
    stream.save(run)
}

fn delete_consumer(run: &mut Run<'_>) -> RunResult {
    let (mut stream, group) = existing_group(run)?;
    let mut pending = 0;
    if let Some(consumer) = stream.consumer(&group, run.arguments.share(4))? {
        pending = stream.delete_consumer(&group, &consumer)?;
        stream.notify(run, "xgroup-delconsumer");
    }
    run.replies().integer(pending as i64);
    stream.save(run)
}
