//! Commands: from the arguments of a request to operations on data, and from their results to
//! replies.
//!
//! A command is handled in two steps. [`plan`] checks its arguments, and either writes the reply at
//! once, if no data is needed, or returns the operations to execute. When their results have
//! arrived, the [`ReplyWriter`](reply::ReplyWriter) of the plan writes the reply. In between the connection can handle
//! other requests.
//!
//! A new command is an entry in the list `COMMANDS` of its family, and the functions that it names there:
//!
//! | file | family |
//! | --- | --- |
//! | `strings` | values: `GET`, `SET` |
//! | `collections` | hashes, sets, sorted sets, lists and streams, which the `leader` executes |
//! | `keys`, `expiry`, `object` | keys that the client names: `DEL`, `TTL`, `OBJECT` |
//! | `keyspace`, `range` | all keys of a database: `SCAN`, `FLOTILLA.RANGE` |
//! | `transaction`, `once`, `scripts` | `MULTI`, `FLOTILLA.ONCE`, `EVAL` |
//! | `pubsub`, `cluster`, `management` | the server and its clients |
//!
//! They are made of common parts: `command` describes an entry, `arguments`, `times` and `lcs` read arguments, `plan`
//! has the plans. `run` executes those that need more than a single operation, among them transactions and scripts
//! (`atomic`, `steps`) and commands that wait (`blocking`), and `answer` has their results.
//!
//! `notifying` sends commands to the leader for their keyspace events. `visible` lists keys for users with limited patterns.
//!
//! Invariants:
//!
//! * All arguments are checked before any operation starts: a request that fails with a syntax
//!   error had no effect.
//! * Keys and values that exceed the limits never leave this module.
//!
//! What is absent: the order of requests on a connection, and sockets.

pub mod answer;
mod arguments;
mod background;
pub mod blocking;
mod call;
mod cluster;
mod collections;
pub mod command;
pub mod declared_keys;
pub mod dispatch;
mod expiry;
mod filtered_scan;
pub mod id;
mod keys;
mod keyspace;
mod lcs;
mod management;
mod multi_key;
mod notifying;
mod numbers;
mod object;
mod once;
mod partial;
pub mod plan;
pub mod pubsub;
mod range;
pub mod reply;
pub mod run;
mod scripts;
mod steps;
mod strings;
mod times;
mod transaction;

use crate::clients::state::ConnectionState;
use crate::codec::Arguments;
use crate::context::ServerState;
use crate::error::CommandError;
use bytes::BytesMut;
use command::{Command, CommandTable, Request, count, packed_names, sorted};
use id::CommandId;
use management::{acl, client, command_info, config, info, login, slowlog, unsupported};
use plan::Plan;

pub use management::notifications::serve as serve_notifications;

/// The commands of all families.
const FAMILIES: &[&[Command]] = &[
    unsupported::COMMANDS,
    slowlog::COMMANDS,
    acl::COMMANDS,
    client::COMMANDS,
    cluster::COMMANDS,
    collections::bits::COMMANDS,
    collections::geo::COMMANDS,
    collections::hashes::COMMANDS,
    collections::hyperloglog::COMMANDS,
    collections::lists::COMMANDS,
    collections::sets::COMMANDS,
    collections::sort::COMMANDS,
    collections::sorted_sets::COMMANDS,
    collections::streams::COMMANDS,
    config::COMMANDS,
    expiry::COMMANDS,
    info::COMMANDS,
    keys::COMMANDS,
    keyspace::COMMANDS,
    command_info::COMMANDS,
    login::COMMANDS,
    object::COMMANDS,
    once::COMMANDS,
    pubsub::COMMANDS,
    range::COMMANDS,
    scripts::COMMANDS,
    management::connection::COMMANDS,
    strings::COMMANDS,
    transaction::COMMANDS,
];

static SORTED: [Command; count(FAMILIES)] = sorted(FAMILIES);
static NAMES: [(u128, CommandId); SORTED.len()] = packed_names(&SORTED);

/// All commands.
pub static COMMANDS: CommandTable = CommandTable::new(&SORTED, &NAMES);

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
    let mut request = Request { commands: &COMMANDS, command, arguments, server, connection, out };
    if transaction::queue(&mut request)? {
        return Ok(Plan::Replied);
    }
    let planned = request.plan();
    // Clients that ignore this error must not run a transaction without the watched keys.
    if planned.is_err() && command.name == "watch" && request.connection.transaction.is_none() {
        request.connection.note_watched(None);
    }
    match server.notifications.setting.classes().is_on() {
        true => notifying::with_events(&request, planned?),
        false => planned,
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
    login::check(&COMMANDS, server, connection, command, arguments)?;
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
    pubsub::check(connection, command)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{CATEGORIES, NAMES};

    #[test]
    fn every_command_is_found_in_any_case() {
        for (place, command) in COMMANDS.all().iter().enumerate() {
            assert_eq!(usize::from(command.id.0), place);
            for name in [command.name.to_owned(), command.name.to_uppercase()] {
                assert_eq!(COMMANDS.find(name.as_bytes()).map(|it| it.id), Some(command.id));
            }
        }
        assert_eq!(COMMANDS.find(b"gEt").map(|it| it.name), Some("get"));
        assert!(COMMANDS.all().is_sorted_by_key(|command| command.name));
    }

    #[test]
    fn rules_know_the_categories_that_command_info_shows() {
        for command in COMMANDS.all() {
            let name = NAMES.get(NAMES.of(command.name, None));
            let known = (0..CATEGORIES.len()).filter(|at| name.is_in(*at));
            let known: Vec<String> = known.map(|at| format!("@{}", CATEGORIES[at])).collect();
            let mut shown = command.categories.to_vec();
            shown.sort_by_key(|shown| CATEGORIES.iter().position(|it| *it == &shown[1..]));
            assert_eq!(known, shown, "{}", command.name);
            let has_keys = command.keys.0 != 0 || command.has_flag("movablekeys");
            assert_eq!(has_keys, !name.keys.is_empty(), "{}", command.name);
        }
    }

    #[test]
    fn nothing_else_is_found() {
        for name in [b"".as_slice(), b"ge", b"gett", b"g\0t", b"\0get", b"flushallx", b"GET\0"] {
            assert!(COMMANDS.find(name).is_none(), "{}", name.escape_ascii());
        }
    }

    #[test]
    fn arity() {
        let accepts = |name: &[u8], count| COMMANDS.find(name).unwrap().accepts(count);
        assert!(accepts(b"get", 2) && !accepts(b"get", 1) && !accepts(b"get", 3));
        assert!(!accepts(b"del", 1) && accepts(b"del", 2) && accepts(b"del", 100));
    }
}
