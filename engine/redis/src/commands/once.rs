//! `FLOTILLA.ONCE`: a write with an id from the client, which can be retried over another
//! connection or by another process and takes effect at most once.

use super::arguments::integer;
use super::command::{Command, NO_KEYS, ONE_WRITE, Planner, Request, stateful};
use super::plan::{Compound, Plan};
use super::reply::{self, ReplyWriter};
use crate::error::CommandError;
use flotilla_shard::{Operation, Origin, Write};

/// The commands of this file.
#[rustfmt::skip]
pub const COMMANDS: &[Command] = &[
    stateful("flotilla.once", -6, &["write"], NO_KEYS, &["@write", "@slow"], once)
        .documented("generic", "7.0.0", ONE_WRITE, "Executes a write at most once, however often it is sent.")
        .of_all_shards(),
];

/// Index of the wrapped command's name.
pub const COMMAND_INDEX: usize = 5;

fn once(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let number =
        |index| u64::try_from(integer(arguments, index)?).map_err(|_| CommandError::NOT_AN_INTEGER);
    let origin = Origin {
        session: number(1)?,
        session_born_ms: number(2)?,
        sequence: number(3)?,
        lowest_unacknowledged: number(4)?,
    };
    if origin.session == 0 || origin.sequence == 0 {
        return Err(CommandError::fixed("ERR the session and the sequence must be positive"));
    }
    if origin.lowest_unacknowledged > origin.sequence {
        return Err(CommandError::fixed(
            "ERR the lowest unacknowledged sequence must not exceed the sequence",
        ));
    }
    let name = arguments.get(COMMAND_INDEX);
    let wrapped = arguments.tail(COMMAND_INDEX);
    let Some(command) = request.commands.find(name) else {
        return Err(CommandError::unknown_command(name, wrapped.iter_from(1)));
    };
    if !command.accepts(wrapped.len()) {
        return Err(CommandError::arity(command.name));
    }
    let planned = match command.planner {
        Planner::Data(plan) => Some(plan(request.scope(), &wrapped)?),
        Planner::Stateful(_) | Planner::Leader(_) => None,
    };
    match planned {
        Some(Plan::Single { operation: operation @ Operation::Write(_), reply }) => {
            Ok(Plan::Once { origin, operation, reply })
        }
        Some(Plan::Compound(Compound::Delete(keys))) => {
            let operation = Operation::Write(Write::Delete { keys });
            Ok(Plan::Once { origin, operation, reply: ReplyWriter::Write(reply::number) })
        }
        None if matches!(command.planner, Planner::Leader(_)) => {
            Err(CommandError::request(format!(
                "ERR {} cannot be done once: guard it with a key of your own, in a script",
                command.name
            )))
        }
        _ => Err(CommandError::request(format!(
            "ERR {} is not one write and cannot be done once",
            command.name
        ))),
    }
}
