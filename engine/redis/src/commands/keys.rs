//! Commands on named keys of any type: `DEL`, `EXISTS`, `RENAME`, `COPY` and the like.

use super::arguments::{key, keys_from, read};
use super::command::{ALL_KEYS, Command, ONE_KEY, ONE_READ, ONE_WRITE, TWO_KEYS, commands};
use super::plan::{Compound, Plan};
use super::reply::{ReplyWriter, WriteResult, number, outcome};
use crate::codec::{Arguments, Replies};
use crate::database::{Database, Scope};
use crate::error::CommandError;
use crate::limit::Limit;
use flotilla_router::RouteError;
use flotilla_shard::{CommandFailure, Entry, Operation, Write, WriteOutcome};

const SAME_KEY: CommandError =
    CommandError::fixed("ERR source and destination objects are the same");

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "copy"     -3 [write denyoom] TWO_KEYS Data(copy).limited_by_rows(|server| !server.info.has_whole_steps()) "6.2.0" ONE_WRITE "Copies a value to another key.";
        "del"      -2 [write]         ALL_KEYS Data(delete)  "1.0.0" "O(N) with N keys" "Removes keys and counts those that existed.";
        "exists"   -2 [readonly fast] ALL_KEYS Data(exists)  "1.0.0" "O(N) with N keys" "Counts which of the keys exist.";
        "move"      3 [write fast]    ONE_KEY  Data(move_to) "1.0.0" ONE_WRITE "Gives a key to another database.";
        "rename"    3 [write]         TWO_KEYS Data(|scope, arguments| rename(scope, arguments, false)) "1.0.0" ONE_WRITE "Gives a value another key.";
        "renamenx"  3 [write fast]    TWO_KEYS Data(|scope, arguments| rename(scope, arguments, true)) "1.0.0" ONE_WRITE "Gives a value another key if that is free.";
        "touch"    -2 [readonly fast] ALL_KEYS Data(exists)  "3.2.1" "O(N) with N keys" "Counts which of the keys exist.";
        "type"      2 [readonly fast] ONE_KEY  Data(|scope, arguments| read(scope, arguments, ReplyWriter::Row(write_type)))
            "1.0.0" ONE_READ "Tells the type of a value.";
        "unlink"   -2 [write fast]    ALL_KEYS Data(delete)  "4.0.0" "O(N) with N keys" "Removes keys and counts those that existed.";
    }
};

fn delete(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let keys = keys_from(scope, arguments, 1)?;
    if keys.len() > 1 {
        return Ok(Plan::Compound(Compound::Delete(keys)));
    }
    Ok(Plan::write(Write::Delete { keys }, ReplyWriter::Write(number)))
}

fn exists(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    if arguments.len() > 2 {
        return Ok(Plan::Compound(Compound::CountExisting(keys_from(scope, arguments, 1)?)));
    }
    read(scope, arguments, ReplyWriter::Row(is_there))
}

fn rename(
    scope: Scope<'_>,
    arguments: &Arguments,
    only_if_absent: bool,
) -> Result<Plan, CommandError> {
    let (from, to) = (key(scope, arguments, 1)?, key(scope, arguments, 2)?);
    if from == to {
        let reply = ReplyWriter::Row(if only_if_absent { has_same_name } else { same_name });
        return Ok(Plan::Single { operation: Operation::Get { key: from }, reply });
    }
    let reply = ReplyWriter::Write(if only_if_absent { has_moved } else { renamed });
    Ok(Plan::write(Write::Rename { from, to, only_if_absent }, reply))
}

fn copy(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let (mut replace, mut target) = (false, scope);
    let mut index = 3;
    while index < arguments.len() {
        let option = arguments.get(index);
        if option.eq_ignore_ascii_case(b"replace") {
            replace = true;
        } else if option.eq_ignore_ascii_case(b"db") && index + 1 < arguments.len() {
            index += 1;
            target.database = Database::parse(arguments, index)?;
        } else {
            return Err(CommandError::SYNTAX);
        }
        index += 1;
    }
    let (from, to) = (key(scope, arguments, 1)?, key(target, arguments, 2)?);
    if from == to {
        return Err(SAME_KEY);
    }
    Ok(Plan::write(Write::Copy { from, to, replace }, ReplyWriter::Write(has_moved)))
}

/// `MOVE`: moves a key to another database.
fn move_to(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let target = Scope { database: Database::parse(arguments, 2)?, ..scope };
    let (from, to) = (key(scope, arguments, 1)?, key(target, arguments, 1)?);
    if from == to {
        return Err(SAME_KEY);
    }
    let write = Write::Rename { from, to, only_if_absent: true };
    Ok(Plan::write(write, ReplyWriter::Write(has_moved_if_there)))
}

/// 1 if the key exists, else 0.
fn is_there(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    replies.integer(i64::from(row.is_some()));
    Ok(())
}

/// The type of the value.
fn write_type(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    replies.status(row.map_or("none", |row| row.kind.name()));
    Ok(())
}

/// `RENAME` of a key to itself.
fn same_name(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    row.ok_or(CommandError::NO_SUCH_KEY)?;
    replies.ok();
    Ok(())
}

/// `RENAMENX` of a key to itself.
fn has_same_name(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    row.ok_or(CommandError::NO_SUCH_KEY)?;
    replies.integer(0);
    Ok(())
}

/// The outcome of a write that renames or copies a key.
fn moved(result: WriteResult) -> Result<WriteOutcome, CommandError> {
    match result {
        Ok(WriteOutcome::Failed(CommandFailure::TooLarge)) => Err(Limit::Copy.into()),
        result => outcome(result),
    }
}

fn renamed(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match moved(result)? {
        WriteOutcome::Renamed { .. } => replies.ok(),
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

/// 1 if a rename or copy that does not overwrite happened, else 0.
fn has_moved(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match moved(result)? {
        WriteOutcome::Renamed { renamed: moved, .. }
        | WriteOutcome::Copied { copied: moved, .. } => replies.integer(i64::from(moved)),
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

/// As [`has_moved`], but replies 0 if the source key does not exist.
fn has_moved_if_there(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match result {
        Ok(WriteOutcome::Failed(CommandFailure::NoSuchKey)) => {
            replies.integer(0);
            Ok(())
        }
        // This error occurs only until a rolling upgrade is complete.
        Err(RouteError::CrossShard) => Err(CommandError::fixed(
            "CROSSSLOT the key lies in another shard in that database: read it and write it there",
        )),
        result => has_moved(result, replies),
    }
}
