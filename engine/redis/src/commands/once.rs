//! `FLOTILLA.ONCE`: an idempotent write with a request id from the client. It can be retried over
//! another connection or by another process, and takes effect at most once.
//!
//! Shards identify sessions by number alone. To keep users apart, the number of a named user's
//! session is replaced by a hash of user name and number. The user `default` keeps its numbers,
//! which it shares with earlier releases and embedding programs.

use super::arguments::integer;
use super::command::{Command, NO_KEYS, ONE_WRITE, Planner, Request, commands};
use super::plan::{Compound, Plan};
use super::reply::{self, ReplyWriter};
use super::table;
use crate::acl::DEFAULT;
use crate::error::{CommandError, ErrorKind};
use crate::info::UserScoping;
use flotilla_router::transport::access::hash;
use flotilla_shard::{CommandFailure, Operation, Origin, Write};

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "flotilla.once" -6 [write] NO_KEYS Stateful(once).of_all_shards() "7.0.0" ONE_WRITE "Executes a write at most once, however often it is sent.";
    }
};

/// Index of the wrapped command's name.
pub const COMMAND_INDEX: usize = 5;

/// This bit is set in the session numbers of named users. Clients can only send numbers without it.
const SCOPED_BIT: u64 = 1 << 63;

/// The request id that shards see for a write: `origin`, with its session scoped to the
/// connection's user.
fn scoped(request: &Request<'_>, origin: Origin) -> Result<Origin, CommandError> {
    let name = &request.connection.user.name;
    if name == DEFAULT || request.connection.is_local {
        return Ok(origin);
    }
    match request.server.info.user_scoping() {
        UserScoping::Off => Ok(origin),
        UserScoping::Changing => Err(CommandError {
            kind: ErrorKind::TryAgain,
            text: b"TRYAGAIN the cluster is completing an upgrade; it may be retried"
                .as_slice()
                .into(),
        }),
        // A session older than the upgrade may have written under its unscoped number, and a retry
        // under the scoped one would not be deduplicated.
        UserScoping::On { since_ms: watermark_ms } if origin.session_born_ms <= watermark_ms => {
            Err(CommandError::of_failure(CommandFailure::SessionExpired { watermark_ms }))
        }
        UserScoping::On { .. } => {
            Ok(Origin { session: session_of(name, origin.session), ..origin })
        }
    }
}

/// The scoped session number for `user`. Shards store it, so this function must never change.
fn session_of(user: &[u8], session: u64) -> u64 {
    let digest = hash(&[&session.to_le_bytes(), user].concat());
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes")) | SCOPED_BIT
}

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
    let Some(command) = table::find(name) else {
        return Err(CommandError::unknown_command(name, wrapped.iter_from(1)));
    };
    if !command.accepts(wrapped.len()) {
        return Err(CommandError::arity(command.name));
    }
    let planned = match command.planner {
        Planner::Data(plan) => Some(plan(request.scope(), &wrapped)?),
        Planner::Stateful(_) | Planner::Call(_) => None,
    };
    let origin = scoped(request, origin)?;
    match planned {
        Some(Plan::Single { operation: operation @ Operation::Write(_), reply }) => {
            Ok(Plan::Once { origin, operation, reply })
        }
        Some(Plan::Compound(Compound::Delete(keys))) => {
            let operation = Operation::Write(Write::Delete { keys });
            Ok(Plan::Once { origin, operation, reply: ReplyWriter::Write(reply::number) })
        }
        None if matches!(command.planner, Planner::Call(_)) => Err(CommandError::request(format!(
            "ERR {} cannot be done once: guard it with a key of your own, in a script",
            command.name
        ))),
        _ => Err(CommandError::request(format!(
            "ERR {} is not one write and cannot be done once",
            command.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_of_a_user_keeps_its_bytes() {
        assert_eq!(session_of(b"ann", 7), 0xf5a4_b6b2_ecde_ddb5);
    }
}
