//! Authentication (`AUTH`), and the ACL check of each request.
//!
//! The error texts and the order of the checks are those of Redis, because client libraries
//! recognize them.

use crate::acl::{AclRequest, DEFAULT, Denial, DenialContext, Login, NAMES, Violation};
use crate::clients::state::ConnectionState;
use crate::codec::Arguments;
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::once::COMMAND_INDEX;
use crate::commands::plan::Plan;
use crate::commands::table;
use crate::context::ServerState;
use crate::error::CommandError;
use crate::error_text;
use bytes::Bytes;
use std::time::Instant;

/// The error of `HELLO` from a client that has to log in.
pub(super) const HELLO_WITHOUT_LOGIN: CommandError = CommandError::fixed(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> \
     option can be used to authenticate the client and select the RESP protocol version at the same time",
);

const NOT_LOGGED_IN: CommandError = CommandError::fixed("NOAUTH Authentication required.");

const WRONG_PASSWORD: CommandError =
    CommandError::fixed("WRONGPASS invalid username-password pair or user is disabled.");

const NO_PASSWORDS: CommandError = CommandError::fixed(error_text::NO_PASSWORDS);

/// The reason in the `LOADING` error while the user list is not available.
const USERS_UNKNOWN: &str = "the node does not know the cluster's users yet; try again soon";

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "connection" {
        "auth" -2 [noscript loading stale fast no_auth allow_busy] NO_KEYS Stateful(auth) "1.0.0" "O(1)" "Logs in.";
    }
};

/// Refuses commands that the connection's user has no permission for, and most commands of a client
/// that has not logged in.
pub(in crate::commands) fn check(
    server: &ServerState,
    connection: &ConnectionState,
    command: &'static Command,
    arguments: &Arguments,
) -> Result<(), CommandError> {
    if server.access.serial() == 0
        && !connection.is_local
        && !matches!(command.name, "quit" | "reset")
    {
        return Err(CommandError::loading(USERS_UNKNOWN));
    }
    if connection.needs_login && !command.has_flag("no_auth") {
        if server.loading.is_some() && connection.is_unknown() {
            return Err(CommandError::loading(USERS_UNKNOWN));
        }
        return Err(NOT_LOGGED_IN);
    }
    if connection.user.is_free() {
        return Ok(());
    }
    if let Some(check) = command.check_subcommand
        && arguments.len() > 1
    {
        check(arguments)?;
    }
    let Err((denied, request)) = permit(connection, command, arguments) else {
        return Ok(());
    };
    let place = place_of(connection);
    note(server, connection, denied, &request, place);
    Err(match denied {
        Violation::Command => CommandError::request(format!(
            "NOPERM this user has no permissions to run the '{}' command",
            NAMES.get(request.name).text
        )),
        Violation::Key(_) => CommandError::fixed(
            "NOPERM this user has no permissions to access one of the keys used as arguments",
        ),
        Violation::Channel(_) => CommandError::fixed(
            "NOPERM this user has no permissions to access one of the channels used as arguments",
        ),
    })
}

/// Rechecks a queued command at `EXEC`, since the user's permissions may have changed.
pub(in crate::commands) fn check_queued(
    server: &ServerState,
    connection: &ConnectionState,
    command: &'static Command,
    arguments: &Arguments,
) -> Result<(), CommandError> {
    let Err((denied, request)) = permit(connection, command, arguments) else {
        return Ok(());
    };
    note(server, connection, denied, &request, DenialContext::Transaction);
    let reason = match denied {
        Violation::Command => "no permission to execute the command or subcommand",
        Violation::Key(_) => "no permission to touch the specified keys",
        Violation::Channel(_) => "no permission to access one of the channels used as arguments",
    };
    Err(CommandError::request(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is \
         no longer allowed for the following reason: {reason}"
    )))
}

/// Checks whether the user may send a request. `FLOTILLA.ONCE` also needs the permissions for the
/// command that it wraps.
fn permit<'a>(
    connection: &ConnectionState,
    command: &'static Command,
    arguments: &'a Arguments,
) -> Result<(), (Violation, AclRequest<'a>)> {
    let refused = |request: AclRequest<'a>| match connection.user.check(&request) {
        Ok(()) => Ok(()),
        Err(denied) => Err((denied, request)),
    };
    refused(AclRequest::new(command.shape(), 0, arguments))?;
    if command.name == "flotilla.once"
        && let Some(wrapped) = table::find(arguments.get(COMMAND_INDEX))
        && wrapped.accepts(arguments.len() - COMMAND_INDEX)
    {
        refused(AclRequest::new(wrapped.shape(), COMMAND_INDEX, arguments))?;
    }
    Ok(())
}

/// Records a denied request in the metrics, the audit log and `ACL LOG`.
fn note(
    server: &ServerState,
    connection: &ConnectionState,
    denied: Violation,
    request: &AclRequest<'_>,
    place: DenialContext,
) {
    server.metrics.denied.inc();
    let (user, address) =
        (String::from_utf8_lossy(&connection.user.name), connection.client.address);
    let command = NAMES.get(request.name).text;
    tracing::info!(target: "audit", %user, %address, command, "request refused");
    let copy = |at| Bytes::copy_from_slice(request.argument(at));
    let (reason, object) = match denied {
        Violation::Command => {
            ("command", Bytes::from_static(NAMES.get(request.name).text.as_bytes()))
        }
        Violation::Key(at) => ("key", copy(at)),
        Violation::Channel(at) => ("channel", copy(at)),
    };
    record(server, connection, reason, place, object, connection.user.name.clone());
}

fn place_of(connection: &ConnectionState) -> DenialContext {
    match connection.transaction {
        Some(_) => DenialContext::Transaction,
        None => DenialContext::TopLevel,
    }
}

fn record(
    server: &ServerState,
    connection: &ConnectionState,
    reason: &'static str,
    place: DenialContext,
    object: Bytes,
    user: Bytes,
) {
    let (mut client, at) = (String::new(), Instant::now());
    connection.client.describe(table::name_of, Denial::NAME_BYTES_MAX, &mut client);
    server.access.denials.add(Denial { count: 1, reason, place, object, user, client, at });
}

fn auth(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    match arguments.len() {
        2 if !request.server.access.needs_login() && request.server.loading.is_none() => {
            return Err(NO_PASSWORDS);
        }
        2 => log_in(request, DEFAULT, arguments.get(1))?,
        3 => log_in(request, arguments.get(1), arguments.get(2))?,
        _ => return Err(CommandError::SYNTAX),
    }
    request.ok()
}

/// Logs the client in with a user name and a password. After a failure the connection's state is
/// unchanged.
pub(super) fn log_in(
    request: &mut Request<'_>,
    name: &[u8],
    password: &[u8],
) -> Result<(), CommandError> {
    let server = request.server;
    match server.access.log_in(name, password) {
        Login::As(user) => {
            request.connection.log_in(user);
            Ok(())
        }
        Login::TooEarly => {
            // Count a login before the user list is known as failed: the password may be wrong.
            server.metrics.logins_failed.inc();
            Err(CommandError::loading(USERS_UNKNOWN))
        }
        Login::Refused => {
            server.metrics.logins_failed.inc();
            if let Some(unlogged) = server.refused_logins.note() {
                let address = request.connection.client.address;
                tracing::warn!(%address, unlogged, "refused the login of a Redis client: a wrong name or password");
            }
            let command = Bytes::copy_from_slice(request.arguments.get(0));
            let (user, address) =
                (String::from_utf8_lossy(name), request.connection.client.address);
            tracing::info!(target: "audit", %user, %address, port = "redis", "login refused");
            let place = place_of(request.connection);
            record(
                server,
                request.connection,
                "auth",
                place,
                command,
                Bytes::copy_from_slice(name),
            );
            Err(WRONG_PASSWORD)
        }
    }
}
