//! `MEMORY`: the size of a value, by which tools find the large keys.
//!
//! What is absent: the subcommands about Redis's allocator. `INFO memory` has the memory of the process.

use super::arguments::{Subcommand, check_subcommand, help, integer, key, subcommand};
use super::command::{Command, NO_KEYS, ONE_READ, Request, commands};
use super::plan::{CallAction, Plan};
use super::reply::ReplyWriter;
use crate::codec::{Arguments, Replies};
use crate::database::Scope;
use crate::error::CommandError;
use flotilla_shard::{Entry, Operation};

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "memory" -2 [] NO_KEYS Stateful(memory).on_data().with_subcommands(|arguments| check_subcommand("memory", &SUBCOMMANDS, arguments)).in_scripts(memory_in_script)
            "4.0.0" ONE_READ "Tells the size of a value.";
    }
};

/// An allowance for the key and the header of a row, so that no key has the size 0.
const ROW_BYTES: u64 = 48;

const SUBCOMMANDS: [Subcommand<Option<ReplyWriter>>; 2] =
    [("help", 2, None), ("usage", -3, Some(ReplyWriter::Row(write_usage)))];

const HELP: [&str; 2] = [
    "USAGE <key> [SAMPLES <count>]",
    "    Return about how many bytes one replica stores for the key. No samples are needed.",
];

fn memory(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let planned = plan(request.scope(), request.arguments)?;
    Ok(planned.unwrap_or_else(|| {
        help("MEMORY", &HELP, &mut request.replies());
        Plan::Replied
    }))
}

fn memory_in_script(scope: Scope<'_>, arguments: &Arguments) -> Result<CallAction, CommandError> {
    Ok(match plan(scope, arguments)? {
        Some(plan) => CallAction::Plan(plan),
        None => CallAction::reply(|replies| help("MEMORY", &HELP, replies)),
    })
}

/// Plans a subcommand; `None` for `HELP`.
fn plan(scope: Scope<'_>, arguments: &Arguments) -> Result<Option<Plan>, CommandError> {
    let Some(reply) = subcommand("memory", &SUBCOMMANDS, arguments)? else { return Ok(None) };
    for index in (3..arguments.len()).step_by(2) {
        let is_samples = arguments.get(index).eq_ignore_ascii_case(b"samples");
        if !is_samples || index + 1 == arguments.len() || integer(arguments, index + 1)? < 0 {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok(Some(Plan::Single { operation: Operation::Get { key: key(scope, arguments, 2)? }, reply }))
}

fn write_usage(row: Option<Entry>, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match row {
        Some(Entry { kind, value, .. }) => {
            // The store keeps pages without the key of their head.
            let pages = kind.bytes_of_pages(b"", &value);
            replies.integer((ROW_BYTES + value.len() as u64 + pages) as i64);
        }
        None => replies.null(),
    }
    Ok(())
}
