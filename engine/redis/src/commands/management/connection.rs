//! Commands about the connection, such as `HELLO`, `SELECT` and `PING`, and `TIME`. Authentication
//! is in `login`.

use super::info::mode_name;
use super::login;
use crate::clients::is_label;
use crate::codec::{Arguments, Protocol, parse_integer};
use crate::commands::arguments::integer;
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::{CallAction, Compound, Plan};
use crate::database::{Database, Scope};
use crate::error::CommandError;
use crate::info::REDIS_VERSION;
use crate::limit::Limit;
use bytes::Bytes;
use std::time::{SystemTime, UNIX_EPOCH};

/// Redis's error for a name that would break the format of `CLIENT LIST`.
pub const BAD_NAME: CommandError =
    CommandError::fixed("ERR Client names cannot contain spaces, newlines or special characters.");

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "connection" {
        "echo"    2 [loading stale fast]                             NO_KEYS Stateful(echo)
            .in_scripts(|_, arguments| Ok(CallAction::reply(|replies| replies.bulk(arguments.get(1)))))
            "1.0.0" "O(1)" "Says what it was told.";
        "hello"  -1 [noscript loading stale fast no_auth allow_busy] NO_KEYS Stateful(hello)  "6.0.0" "O(1)" "Agrees on the version of the protocol.";
        "ping"   -1 [fast]                                           NO_KEYS Stateful(ping).in_scripts(ping_in_script) "1.0.0" "O(1)" "Says PONG, or what it was told.";
        "quit"   -1 [noscript loading stale fast no_auth allow_busy] NO_KEYS Stateful(quit).at_once() "1.0.0" "O(1)" "Ends the connection.";
        "reset"   1 [noscript loading stale fast no_auth allow_busy] NO_KEYS Stateful(reset).at_once() "6.2.0" "O(1)" "Puts the connection into the state it began in.";
        "select"  2 [loading stale fast]                             NO_KEYS Stateful(select)
            .in_scripts(|_, arguments| Ok(CallAction::Database(Database::parse(arguments, 1)?)))
            "1.0.0" "O(1)" "Chooses one of the databases 0 to 15.";
    }
    "server" {
        "role" 1 [noscript loading stale fast] NO_KEYS Stateful(role) "2.8.12" "O(1)" "Tells that this node accepts writes.";
        "time" 1 [loading stale fast] NO_KEYS Stateful(time).in_scripts(|_, _| Ok(CallAction::Time)) "2.6.0" "O(1)" "Tells the node's wall clock.";
    }
    "generic" {
        "wait" 3 [noscript] NO_KEYS Stateful(wait) "3.0.0" "O(1)" "Tells how many more replicas than one have every acknowledged write.";
    }
};

/// `ROLE`: a master without Redis replicas, because any node executes any command.
fn role(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let mut replies = request.replies();
    replies.array(3);
    replies.bulk(b"master");
    replies.integer(0);
    replies.array(0);
    Ok(Plan::Replied)
}

/// `HELLO`: selects the protocol version. The options take effect only if all of them are valid.
fn hello(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let mut protocol = request.connection.protocol;
    if arguments.len() > 1 {
        let version = parse_integer(arguments.get(1))
            .ok_or(CommandError::fixed("ERR Protocol version is not an integer or out of range"))?;
        protocol = match version {
            2 => Protocol::Resp2,
            3 => Protocol::Resp3,
            _ => return Err(CommandError::fixed("NOPROTO unsupported protocol version")),
        };
    }
    let Options { user, name } = options(arguments)?;
    if let Some((user, password)) = user {
        login::log_in(request, user, password)?;
    }
    let connection = &mut *request.connection;
    if connection.needs_login {
        return Err(login::HELLO_WITHOUT_LOGIN);
    }
    if let Some(name) = name {
        let name = Bytes::copy_from_slice(name);
        connection.client.change_labels(|labels| labels.name = name);
    }
    connection.protocol = protocol;
    connection.client.note_protocol(protocol);
    let version = match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let (id, mode) = (connection.client.id, mode_name(request.server));
    let mut replies = request.replies();
    replies.map(7);
    for (name, value) in [("server", "flotilla"), ("version", REDIS_VERSION)] {
        replies.bulk(name.as_bytes());
        replies.bulk(value.as_bytes());
    }
    replies.bulk(b"proto");
    replies.integer(version);
    replies.bulk(b"id");
    replies.integer(id as i64);
    for (name, value) in [("mode", mode), ("role", "master")] {
        replies.bulk(name.as_bytes());
        replies.bulk(value.as_bytes());
    }
    replies.bulk(b"modules");
    replies.array(0);
    Ok(Plan::Replied)
}

/// The options of `HELLO`.
#[derive(Default)]
struct Options<'a> {
    /// `AUTH`: the user name and the password.
    user: Option<(&'a [u8], &'a [u8])>,
    /// `SETNAME`: the client's name.
    name: Option<&'a [u8]>,
}

fn options(arguments: &Arguments) -> Result<Options<'_>, CommandError> {
    let mut options = Options::default();
    let mut index = 2;
    while index < arguments.len() {
        let option = arguments.get(index);
        let left = arguments.len() - index - 1;
        if option.eq_ignore_ascii_case(b"auth") && left >= 2 {
            options.user = Some((arguments.get(index + 1), arguments.get(index + 2)));
            index += 3;
        } else if option.eq_ignore_ascii_case(b"setname") && left >= 1 {
            let label = arguments.get(index + 1);
            if !is_label(label) {
                return Err(BAD_NAME);
            }
            options.name = Some(label);
            index += 2;
        } else {
            let text = [b"ERR Syntax error in HELLO option '", option, b"'"].concat();
            return Err(CommandError::request(text));
        }
    }
    Ok(options)
}

/// `SELECT`. Some clients ignore errors: after a failed one no database is selected, so that they cannot mistake
/// the keys of one database for those of another.
fn select(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let server = request.server;
    let database = Database::parse(request.arguments, 1).and_then(|database| {
        match (database.number() == 0 || server.info.has_databases(), &server.loading) {
            // While the node is loading, it does not know yet whether the cluster has databases
            // other than 0.
            (_, Some(reason)) if database.number() != 0 => Err(CommandError::loading(reason)),
            (true, _) => Ok(database),
            (false, _) if !server.info.is_informed() => Err(CommandError::loading(
                "this node has not heard from the others yet; try again soon",
            )),
            (false, _) => Err(Limit::FormatWithoutDatabases.into()),
        }
    });
    request.connection.select(database.as_ref().ok().copied());
    database?;
    request.ok()
}

/// `TIME`: the node's wall clock as seconds since the Unix epoch, and microseconds within the
/// second.
fn time(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut replies = request.replies();
    replies.array(2);
    replies.bulk(now.as_secs().to_string().as_bytes());
    replies.bulk(now.subsec_micros().to_string().as_bytes());
    Ok(Plan::Replied)
}

fn quit(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    request.connection.quit = true;
    request.ok()
}

fn reset(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    request.connection.reset(&request.server.access);
    request.replies().status("RESET");
    Ok(Plan::Replied)
}

fn echo(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let text = request.arguments.get(1);
    request.replies().bulk(text);
    Ok(Plan::Replied)
}

/// `PING`. A subscribed RESP2 client gets an array, the same form as its messages.
fn ping(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let text = (arguments.len() == 2).then(|| arguments.get(1));
    if arguments.len() > 2 {
        return Err(CommandError::arity("ping"));
    }
    let connection = &request.connection;
    let is_array = connection.subscriber.is_some() && connection.protocol == Protocol::Resp2;
    let mut replies = request.replies();
    match text {
        _ if is_array => {
            replies.array(2);
            replies.bulk(b"pong");
            replies.bulk(text.unwrap_or_default());
        }
        Some(text) => replies.bulk(text),
        None => replies.status("PONG"),
    }
    Ok(Plan::Replied)
}

fn ping_in_script(_: Scope<'_>, arguments: &Arguments) -> Result<CallAction, CommandError> {
    Ok(CallAction::reply(|replies| match arguments.len() {
        1 => replies.status("PONG"),
        _ => replies.bulk(arguments.get(1)),
    }))
}

/// `WAIT`: every acknowledged write is on a majority of the replicas already, so it waits only for
/// the earlier requests of the connection.
fn wait(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    integer(request.arguments, 1)?;
    let timeout = parse_integer(request.arguments.get(2))
        .ok_or(CommandError::fixed("ERR timeout is not an integer or out of range"))?;
    if timeout < 0 {
        return Err(CommandError::fixed("ERR timeout is negative"));
    }
    Ok(Plan::Compound(Compound::Wait(request.server.info.facts().replicas_certain)))
}
