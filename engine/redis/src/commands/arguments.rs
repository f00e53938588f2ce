//! Reading arguments: keys, values, numbers and subcommands.

use super::plan::Plan;
use super::reply::ReplyWriter;
use crate::codec::{Arguments, Replies, parse_integer};
use crate::database::Scope;
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::Operation;

/// The argument at `index` as a key.
pub fn key(scope: Scope<'_>, arguments: &Arguments, index: usize) -> Result<Bytes, CommandError> {
    scope.key(arguments.share(index))
}

/// The arguments from `index` on as keys.
pub fn keys_from(
    scope: Scope<'_>,
    arguments: &Arguments,
    index: usize,
) -> Result<Vec<Bytes>, CommandError> {
    (index..arguments.len()).map(|index| key(scope, arguments, index)).collect()
}

/// The argument at `index` as a value.
pub fn value(scope: Scope<'_>, arguments: &Arguments, index: usize) -> Result<Bytes, CommandError> {
    let (bytes, bytes_max) = (arguments.get(index).len(), scope.options.value_bytes_max);
    if bytes > bytes_max {
        return Err(Limit::Value { bytes, bytes_max }.into());
    }
    Ok(arguments.share(index))
}

/// The argument at `index` as a number.
pub fn integer(arguments: &Arguments, index: usize) -> Result<i64, CommandError> {
    parse_integer(arguments.get(index)).ok_or(CommandError::NOT_AN_INTEGER)
}

/// Plans a command that reads the value of the key in its first argument, or a property of that
/// value.
pub fn read(
    scope: Scope<'_>,
    arguments: &Arguments,
    reply: ReplyWriter,
) -> Result<Plan, CommandError> {
    Ok(Plan::Single { operation: Operation::Get { key: key(scope, arguments, 1)? }, reply })
}

/// A subcommand: its name, its arity (as [`Command::arity`](super::command::Command::arity)), and its value.
pub type Subcommand<T> = (&'static str, i32, T);

/// Why a subcommand is refused, with the reply for clients. Scripts get another reply for each case.
#[derive(Debug)]
pub enum SubcommandError {
    Unknown(CommandError),
    Arity(CommandError),
}

impl From<SubcommandError> for CommandError {
    fn from(error: SubcommandError) -> CommandError {
        let (SubcommandError::Unknown(reply) | SubcommandError::Arity(reply)) = error;
        reply
    }
}

/// Finds the subcommand named by the second argument.
pub fn subcommand<T: Copy>(
    container: &str,
    table: &[Subcommand<T>],
    arguments: &Arguments,
) -> Result<T, CommandError> {
    Ok(find_subcommand(container, table, arguments)?)
}

fn find_subcommand<T: Copy>(
    container: &str,
    table: &[Subcommand<T>],
    arguments: &Arguments,
) -> Result<T, SubcommandError> {
    let asked = arguments.get(1);
    let found = table.iter().find(|(name, ..)| name.as_bytes().eq_ignore_ascii_case(asked));
    let Some((name, arity, which)) = found else {
        return Err(SubcommandError::Unknown(CommandError::unknown_subcommand(container, asked)));
    };
    let wanted = arity.unsigned_abs() as usize;
    let accepted = if *arity < 0 { arguments.len() >= wanted } else { arguments.len() == wanted };
    if !accepted {
        return Err(SubcommandError::Arity(CommandError::arity(&format!("{container}|{name}"))));
    }
    Ok(*which)
}

/// Checks that the subcommand exists and has the right number of arguments.
pub fn check_subcommand<T: Copy>(
    container: &str,
    table: &[Subcommand<T>],
    arguments: &Arguments,
) -> Result<(), SubcommandError> {
    find_subcommand(container, table, arguments).map(drop)
}

/// Replies to `HELP` with the list of subcommands.
pub fn help(container: &str, lines: &[&str], replies: &mut Replies<'_>) {
    replies.array(lines.len() + 3);
    replies
        .status(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for line in lines {
        replies.status(line);
    }
    replies.status("HELP");
    replies.status("    Prints this help.");
}

/// Checks the options of a subcommand `FLUSH`.
pub fn check_flush(container: &str, arguments: &Arguments) -> Result<(), CommandError> {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async");
    match arguments.len() <= 3 && arguments.iter_from(2).all(is_mode) {
        true => Ok(()),
        false => Err(CommandError::request(format!(
            "ERR {container} FLUSH only supports SYNC|ASYNC option"
        ))),
    }
}
