//! `CLIENT`: names, list and control of connections.

use super::connection::BAD_NAME;
use super::tracking;
use crate::clients::blocked::Interrupt;
use crate::clients::state::{ConnectionState, ReplyMode};
use crate::clients::{Client, is_label};
use crate::codec::{Arguments, parse_integer};
use crate::commands::arguments::{Subcommand, check_subcommand, help, subcommand};
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::Plan;
use crate::commands::table;
use crate::error::CommandError;
use bytes::Bytes;
use std::net::SocketAddr;

#[derive(Clone, Copy)]
enum ClientSubcommand {
    Caching,
    GetName,
    GetRedir,
    Help,
    Id,
    Info,
    Kill,
    List,
    NoEvict,
    NoTouch,
    Reply,
    SetInfo,
    SetName,
    Tracking,
    TrackingInfo,
    Unblock,
    Unpause,
}

const SUBCOMMANDS: [Subcommand<ClientSubcommand>; 17] = [
    ("caching", 3, ClientSubcommand::Caching),
    ("getname", 2, ClientSubcommand::GetName),
    ("getredir", 2, ClientSubcommand::GetRedir),
    ("help", 2, ClientSubcommand::Help),
    ("id", 2, ClientSubcommand::Id),
    ("info", 2, ClientSubcommand::Info),
    ("kill", -3, ClientSubcommand::Kill),
    ("list", -2, ClientSubcommand::List),
    ("no-evict", 3, ClientSubcommand::NoEvict),
    ("no-touch", 3, ClientSubcommand::NoTouch),
    ("reply", 3, ClientSubcommand::Reply),
    ("setinfo", 4, ClientSubcommand::SetInfo),
    ("setname", 3, ClientSubcommand::SetName),
    ("tracking", -3, ClientSubcommand::Tracking),
    ("trackinginfo", 2, ClientSubcommand::TrackingInfo),
    ("unblock", -3, ClientSubcommand::Unblock),
    ("unpause", 2, ClientSubcommand::Unpause),
];

const HELP: [&str; 33] = [
    "CACHING (YES|NO)",
    "    Track the keys of the next command, or do not, in the modes OPTIN and OPTOUT.",
    "GETNAME",
    "    Return the name of this connection.",
    "GETREDIR",
    "    Return the id of the connection that gets the invalidations.",
    "ID",
    "    Return the id of this connection.",
    "INFO",
    "    Return what LIST tells of this connection.",
    "KILL <ip:port>",
    "KILL (ID <id>|ADDR <ip:port>|LADDR <ip:port>|TYPE <type>|USER <name>|SKIPME (YES|NO)) ...",
    "    Close connections.",
    "LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB) | ID <id> [<id> ...]]",
    "    Return information about connections.",
    "NO-EVICT (ON|OFF)",
    "    Is accepted: connections are never evicted.",
    "NO-TOUCH (ON|OFF)",
    "    Is accepted: reads never change a key's age.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to this connection.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    Tell which library this connection uses.",
    "SETNAME <name>",
    "    Give this connection a name.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT]",
    "    Control the invalidations for a cache in the client.",
    "TRACKINGINFO",
    "    Return how keys are tracked for this connection.",
    "UNBLOCK <id> [TIMEOUT|ERROR]",
    "    End the wait of a connection in a blocking command.",
    "UNPAUSE",
    "    Is accepted: clients are never paused.",
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "connection" {
        "client" -2 [] NO_KEYS Stateful(client).while_loading().with_subcommands(|arguments| check_subcommand("client", &SUBCOMMANDS, arguments))
            "2.4.0" "O(N) for LIST, else O(1)" "Asks and tells about connections.";
    }
};

fn client(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let subcommand = subcommand("client", &SUBCOMMANDS, arguments)?;
    match subcommand {
        ClientSubcommand::Caching => return tracking::caching(request),
        ClientSubcommand::Kill => kill(request)?,
        ClientSubcommand::Reply => return set_reply_mode(request),
        ClientSubcommand::Tracking => return tracking::tracking(request),
        ClientSubcommand::TrackingInfo => tracking::describe(request),
        ClientSubcommand::Unblock => {
            let (id, interrupt) = parse_unblock(arguments)?;
            let has_waited = request.server.clients.unblock(id, interrupt);
            request.replies().integer(has_waited.into());
        }
        ClientSubcommand::List => {
            let list = list(request)?;
            request.replies().text(&list);
        }
        ClientSubcommand::NoEvict | ClientSubcommand::NoTouch => {
            mode(arguments.get(2), ["on", "off"])?;
            request.replies().ok();
        }
        ClientSubcommand::SetInfo => {
            set_info(request.connection, arguments)?;
            request.replies().ok();
        }
        ClientSubcommand::SetName => {
            let name = arguments.get(2);
            if !is_label(name) {
                return Err(BAD_NAME);
            }
            let name = Bytes::copy_from_slice(name);
            request.connection.client.change_labels(|labels| labels.name = name);
            request.replies().ok();
        }
        ClientSubcommand::GetName
        | ClientSubcommand::GetRedir
        | ClientSubcommand::Help
        | ClientSubcommand::Id
        | ClientSubcommand::Info
        | ClientSubcommand::Unpause => describe(request, subcommand),
    }
    Ok(Plan::Replied)
}

/// Subcommands without arguments, which cannot fail.
fn describe(request: &mut Request<'_>, subcommand: ClientSubcommand) {
    let client = request.connection.client.clone();
    let info = match subcommand {
        ClientSubcommand::Info => describe_clients(request, |other| other.id == client.id),
        _ => String::new(),
    };
    let redirect = tracking::redirect(request.connection.tracker.as_deref());
    let mut replies = request.replies();
    match subcommand {
        ClientSubcommand::GetName => {
            let name = client.labels().name;
            if name.is_empty() { replies.null() } else { replies.bulk(&name) }
        }
        ClientSubcommand::GetRedir => replies.integer(redirect),
        ClientSubcommand::Help => help("CLIENT", &HELP, &mut replies),
        ClientSubcommand::Id => replies.integer(client.id as i64),
        ClientSubcommand::Info => replies.text(&info),
        _ => replies.ok(),
    }
}

fn set_reply_mode(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let mode = mode(request.arguments.get(2), ["on", "off", "skip"])?;
    let connection = &mut *request.connection;
    match mode {
        0 => {
            connection.replies = ReplyMode::On;
            connection.unmuted = true;
            return request.ok();
        }
        1 => connection.replies = ReplyMode::Off,
        _ if connection.replies == ReplyMode::Off => {}
        _ => connection.replies = ReplyMode::SkipNext,
    }
    Ok(Plan::Replied)
}

/// The index of `asked` in `modes`.
fn mode<const N: usize>(asked: &[u8], modes: [&str; N]) -> Result<usize, CommandError> {
    let found = modes.iter().position(|mode| asked.eq_ignore_ascii_case(mode.as_bytes()));
    found.ok_or(CommandError::SYNTAX)
}

/// Parses `CLIENT UNBLOCK`: the id of the client, and whether it gets a timeout or an error.
fn parse_unblock(arguments: &Arguments) -> Result<(u64, Interrupt), CommandError> {
    if arguments.len() > 4 {
        return Err(CommandError::fixed(
            "ERR unknown subcommand or wrong number of arguments for 'UNBLOCK'. Try CLIENT HELP.",
        ));
    }
    if arguments.len() == 4 && mode(arguments.get(3), ["timeout", "error"]).is_err() {
        return Err(CommandError::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
    }
    let id = parse_integer(arguments.get(2)).ok_or(CommandError::NOT_AN_INTEGER)?;
    let is_error = arguments.len() == 4 && arguments.get(3).eq_ignore_ascii_case(b"error");
    Ok((
        u64::try_from(id).unwrap_or(0),
        if is_error { Interrupt::Error } else { Interrupt::Timeout },
    ))
}

/// The connections to close: those that match all given filters.
#[derive(Default)]
struct KillFilter {
    id: Option<u64>,
    address: Option<Bytes>,
    local_address: Option<Bytes>,
    is_of_type: Option<fn(&Client) -> bool>,
    user: Option<Bytes>,
}

impl KillFilter {
    fn contains(&self, client: &Client) -> bool {
        let is = |wanted: &Option<Bytes>, address: SocketAddr| {
            wanted.as_ref().is_none_or(|wanted| **wanted == *address.to_string().as_bytes())
        };
        self.is_of_type.is_none_or(|is_of_type| is_of_type(client))
            && self.id.is_none_or(|id| id == client.id)
            && self.user.as_ref().is_none_or(|user| *user == client.labels().user)
            && is(&self.address, client.address)
            && is(&self.local_address, client.local_address)
    }
}

/// `CLIENT KILL`: closes the matching connections. If the caller's own is among them, it gets its
/// reply first.
fn kill(request: &mut Request<'_>) -> Result<(), CommandError> {
    let arguments = request.arguments;
    let mut filter = KillFilter::default();
    let mut skip_me = arguments.len() > 3;
    if arguments.len() == 3 {
        filter.address = Some(Bytes::copy_from_slice(arguments.get(2)));
    }
    let options = if arguments.len() == 3 { 3..3 } else { 2..arguments.len() };
    for index in options.step_by(2) {
        if index + 1 == arguments.len() {
            return Err(CommandError::SYNTAX);
        }
        let (option, value) = (arguments.get(index), arguments.get(index + 1));
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if is("id") {
            let id = parse_integer(value).and_then(|id| u64::try_from(id).ok());
            let id = id.filter(|id| *id > 0);
            filter.id =
                Some(id.ok_or(CommandError::fixed("ERR client-id should be greater than 0"))?);
        } else if is("addr") {
            filter.address = Some(Bytes::copy_from_slice(value));
        } else if is("laddr") {
            filter.local_address = Some(Bytes::copy_from_slice(value));
        } else if is("type") {
            filter.is_of_type = Some(type_filter(value)?);
        } else if is("user") {
            let users = request.server.access.users();
            if users.is_none_or(|users| users.get(value).is_none()) {
                let text = [b"ERR No such user '", value, b"'"].concat();
                return Err(CommandError::request(text));
            }
            filter.user = Some(Bytes::copy_from_slice(value));
        } else if is("skipme") {
            skip_me = mode(value, ["yes", "no"])? == 0;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let own = &request.connection.client;
    let others =
        request.server.clients.kill(|client| client.id != own.id && filter.contains(client));
    let with_me = !skip_me && filter.contains(own);
    request.connection.quit |= with_me;
    let count = others + usize::from(with_me);
    match (arguments.len(), count) {
        (3, 0) => return Err(CommandError::fixed("ERR No such client")),
        (3, _) => request.replies().ok(),
        _ => request.replies().integer(count as i64),
    }
    Ok(())
}

/// The filter for the `TYPE` option. Redis's replication types match no client here.
fn type_filter(kind: &[u8]) -> Result<fn(&Client) -> bool, CommandError> {
    match mode(kind, ["normal", "master", "slave", "replica", "pubsub"]) {
        Ok(0) => Ok(|client| !client.is_subscriber()),
        Ok(4) => Ok(Client::is_subscriber),
        Ok(_) => Ok(|_| false),
        Err(_) => {
            let text = [b"ERR Unknown client type '", kind, b"'"].concat();
            Err(CommandError::request(text))
        }
    }
}

fn set_info(connection: &ConnectionState, arguments: &Arguments) -> Result<(), CommandError> {
    let (option, value) = (arguments.get(2), arguments.get(3));
    let is_name = option.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !option.eq_ignore_ascii_case(b"lib-ver") {
        return Err(CommandError::request([b"ERR Unrecognized option '", option, b"'"].concat()));
    }
    if !is_label(value) {
        let name = if is_name { "lib-name" } else { "lib-ver" };
        return Err(CommandError::request(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        )));
    }
    let value = Bytes::copy_from_slice(value);
    connection.client.change_labels(|labels| {
        let label = if is_name { &mut labels.library_name } else { &mut labels.library_version };
        *label = value;
    });
    Ok(())
}

fn list(request: &Request<'_>) -> Result<String, CommandError> {
    let arguments = request.arguments;
    if arguments.len() == 2 {
        return Ok(describe_clients(request, |_| true));
    }
    let filter = arguments.get(2);
    if arguments.len() == 4 && filter.eq_ignore_ascii_case(b"type") {
        return Ok(describe_clients(request, type_filter(arguments.get(3))?));
    }
    if arguments.len() > 3 && filter.eq_ignore_ascii_case(b"id") {
        let ids: Option<Vec<u64>> = arguments
            .iter_from(3)
            .map(|id| parse_integer(id).and_then(|id| u64::try_from(id).ok()))
            .collect();
        let ids = ids.ok_or(CommandError::fixed("ERR Invalid client ID"))?;
        return Ok(describe_clients(request, |client| ids.contains(&client.id)));
    }
    Err(CommandError::SYNTAX)
}

/// One line for each connection for which `wanted` is true.
fn describe_clients(request: &Request<'_>, wanted: impl Fn(&Client) -> bool) -> String {
    request.server.clients.describe(table::name_of, wanted)
}
