//! Commands: from the arguments of a request to operations on data, and from their results to replies.
//!
//! [`plan`] checks the arguments of a request. It writes the reply at once if no data is needed, and otherwise returns a
//! [`Plan`]: one operation, a [call](crate::call), or a compound request. The connection starts the plan, handles other
//! requests meanwhile, and writes the reply when the result arrives.
//!
//! To add a command, add a row to `COMMANDS` in the file of its family, and write the handler that the row names. A command that
//! Redis 7.0 does not have also needs a line in `acl/commands.txt`.
//!
//! | file | family |
//! | --- | --- |
//! | `strings` | values: `GET`, `SET` |
//! | `collections` | hashes, sets, sorted sets, lists, streams and the like, which run as calls |
//! | `keys`, `expiry`, `object`, `memory` | keys that the client names: `DEL`, `TTL`, `OBJECT` |
//! | `keyspace`, `scan_in_call`, `range` | all keys of a database: `SCAN`, `FLOTILLA.RANGE` |
//! | `transaction`, `once`, `scripts` | `MULTI`, `FLOTILLA.ONCE`, `EVAL` |
//! | `pubsub`, `cluster`, `management` | the server and its clients |
//!
//! | file | shared by the families |
//! | --- | --- |
//! | `command`, `table` | a row of the command table, and the lookup by name |
//! | `arguments`, `numbers`, `times` | parsing arguments |
//! | `plan`, `steps` | plans, and plans as steps of one atomic write |
//! | `call`, `dispatch` | sending a call, and executing one of its commands at the leader |
//! | `run`, `multi_key`, `blocking`, `lcs` | executing compound requests, and waiting in blocking commands |
//! | `partial`, `filtered_scan` | listing keys while shards are unavailable, or for a user with key patterns |
//! | `reply`, `answer` | replies from the results of single operations and of compound requests |
//! | `audience` | sparing keyspace events that have no subscriber |
//! | `declared_keys` | recognizing scripts that use only their `KEYS` |
//!
//! Invariants:
//!
//! * All arguments are checked before anything is written: a request that fails with a syntax error had no effect.
//! * Keys and values that exceed the limits never leave this module.

pub mod answer;
mod arguments;
pub mod audience;
pub mod blocking;
pub mod call;
mod cluster;
mod collections;
pub mod command;
pub mod declared_keys;
pub mod dispatch;
mod expiry;
mod filtered_scan;
mod keys;
mod keyspace;
mod lcs;
mod management;
mod memory;
mod multi_key;
pub mod numbers;
mod object;
mod once;
mod partial;
pub mod plan;
pub mod pubsub;
mod range;
pub mod reply;
pub mod run;
mod scan_in_call;
mod scripts;
mod steps;
mod strings;
pub mod table;
mod times;
mod transaction;

use crate::clients::state::ConnectionState;
use crate::codec::Arguments;
use crate::context::ServerState;
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::BytesMut;
use call::with_events;
use command::{Command, Request};
use flotilla_shard::FORMAT_20;
use management::login;
use plan::Plan;

pub use management::notifications::serve as serve_notifications;

/// Checks the arguments of `command`; replies that need no data are written to `out`.
///
/// # Errors
///
/// [`CommandError`] if the arguments are invalid. Nothing was written then.
pub fn plan(
    server: &ServerState,
    connection: &mut ConnectionState,
    command: &'static Command,
    arguments: &Arguments,
    out: &mut BytesMut,
) -> Result<Plan, CommandError> {
    if command.name == "exec" && arguments.len() != 1 {
        return Err(transaction::refuse_exec(connection));
    }
    if let Err(error) = check(server, connection, command, arguments) {
        connection.note_refused();
        return Err(error);
    }
    let mut request = Request { command, arguments, server, connection, out };
    if transaction::queue(&mut request)? {
        return Ok(Plan::Replied);
    }
    let planned = request.plan();
    // Clients that ignore this error must not run a transaction without the watched keys.
    if planned.is_err() && command.name == "watch" && request.connection.transaction.is_none() {
        request.connection.note_watched(None);
    }
    match planned {
        Ok(plan)
            if server.notifications.setting.classes().is_on()
                && !audience::omits_events(&mut request, &plan) =>
        {
            with_events(&request, plan)
        }
        planned => planned,
    }
}

/// Checks whether a request can be planned now.
fn check(
    server: &ServerState,
    connection: &ConnectionState,
    command: &'static Command,
    arguments: &Arguments,
) -> Result<(), CommandError> {
    if !command.accepts(arguments.len()) {
        return Err(CommandError::arity(command.name));
    }
    login::check(server, connection, command, arguments)?;
    if connection.transaction.is_some()
        && let Some(check) = command.check_subcommand
    {
        check(arguments)?;
    }
    if let Some(reason) = &server.loading
        && !command.works_while_loading()
    {
        return Err(CommandError::loading(reason));
    }
    if command.needs_format_20 && !server.info.leaders_read(FORMAT_20) {
        return Err(Limit::FormatWithoutCommand.into());
    }
    pubsub::check(connection, command)
}
