//! `OBJECT`: Redis's internal representation of a value.

use super::arguments::{Subcommand, check_subcommand, help, key, subcommand};
use super::command::{Command, NO_KEYS, ONE_READ, Request, commands};
use super::plan::{CallAction, Plan};
use super::reply::ReplyWriter;
use crate::codec::{Arguments, Replies, parse_integer};
use crate::database::Scope;
use crate::error::CommandError;
use flotilla_shard::{Entry, Kind, Operation};

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "object" -2 [] NO_KEYS Stateful(object).on_data().with_subcommands(|arguments| check_subcommand("object", &SUBCOMMANDS, arguments)).in_scripts(object_in_script)
            "2.2.3" ONE_READ "Tells how Redis would keep a value.";
    }
};

/// The longest string that Redis stores together with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

const SUBCOMMANDS: [Subcommand<Option<ReplyWriter>>; 5] = [
    ("encoding", 3, Some(ReplyWriter::Row(write_encoding))),
    ("freq", 3, Some(ReplyWriter::Row(refuse_frequency))),
    ("help", 2, None),
    ("idletime", 3, Some(ReplyWriter::Row(refuse_idle_time))),
    ("refcount", 3, Some(ReplyWriter::Row(write_references))),
];

const HELP: [&str; 8] = [
    "ENCODING <key>",
    "    Return how Redis would encode the value.",
    "FREQ <key>",
    "    Is refused: accesses are not counted.",
    "IDLETIME <key>",
    "    Is refused: accesses are not timed.",
    "REFCOUNT <key>",
    "    Return 1: values are not shared.",
];

fn object(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    match plan(request.scope(), request.arguments)? {
        Some(plan) => Ok(plan),
        None => {
            help("OBJECT", &HELP, &mut request.replies());
            Ok(Plan::Replied)
        }
    }
}

fn object_in_script(scope: Scope<'_>, arguments: &Arguments) -> Result<CallAction, CommandError> {
    Ok(match plan(scope, arguments)? {
        Some(plan) => CallAction::Plan(plan),
        None => CallAction::reply(|replies| help("OBJECT", &HELP, replies)),
    })
}

/// Plans an `OBJECT` subcommand; `None` for `HELP`.
fn plan(scope: Scope<'_>, arguments: &Arguments) -> Result<Option<Plan>, CommandError> {
    let Some(reply) = subcommand("object", &SUBCOMMANDS, arguments)? else { return Ok(None) };
    let operation = Operation::Get { key: key(scope, arguments, 2)? };
    Ok(Some(Plan::Single { operation, reply }))
}

fn write_encoding(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match row {
        Some(row) => replies.bulk(encoding(&row).as_bytes()),
        None => replies.null(),
    }
    Ok(())
}

/// `OBJECT REFCOUNT`: always 1, since values are not shared.
fn write_references(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match row {
        Some(_) => replies.integer(1),
        None => replies.null(),
    }
    Ok(())
}

/// Refuses `OBJECT IDLETIME`: the time of the last access is not recorded.
fn refuse_idle_time(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    refuse(row, CommandError::fixed("ERR accesses to keys are not timed here"), replies)
}

/// Refuses `OBJECT FREQ`: accesses are not counted.
fn refuse_frequency(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    refuse(row, CommandError::NO_FREQUENCIES, replies)
}

fn refuse(
    row: Option<Entry>,
    error: CommandError,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    match row {
        Some(_) => Err(error),
        None => {
            replies.null();
            Ok(())
        }
    }
}

/// The encoding that Redis would report. For a string, this is the encoding of a freshly set value.
fn encoding(Entry { value, kind, .. }: &Entry) -> &'static str {
    let is_compact = Kind::encoding_in(value) == 0;
    match kind {
        Kind::String if parse_integer(value).is_some() => "int",
        Kind::String if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        Kind::String => "raw",
        Kind::Hash | Kind::SortedSet if is_compact => "listpack",
        Kind::Set if is_compact => "intset",
        Kind::Hash | Kind::Set => "hashtable",
        Kind::SortedSet => "skiplist",
        Kind::List => "quicklist",
        Kind::Stream => "stream",
    }
}
