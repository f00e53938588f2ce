//! `ACL`: the users of the cluster, and what they may do.

use crate::acl::{
    AclRequest, CATEGORIES, DEFAULT, NAMES, Selector, User, UserSet, Violation, has_spaces,
    merge_parentheses,
};
use crate::backend::Backend;
use crate::codec::{Arguments, Replies, parse_integer};
use crate::commands::answer::CompoundAnswer;
use crate::commands::arguments::{Subcommand, check_subcommand, help, integer, subcommand};
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::{Compound, Plan, UsersChange, UsersEdit};
use crate::commands::table;
use crate::context::{ServerContext, ServerState};
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_router::cluster::users::Edit;
use flotilla_router::cluster::users::LIST_BYTES_MAX;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// The longest password that `ACL GENPASS` creates.
const PASSWORD_BITS_MAX: i64 = 4096;

/// The number of entries of `ACL LOG` without an argument.
const ENTRIES_DEFAULT: i64 = 10;

#[derive(Clone, Copy)]
enum AclSubcommand {
    Cat,
    DelUser,
    DryRun,
    GenPass,
    GetUser,
    Help,
    List,
    LoadOrSave,
    Log,
    SetUser,
    Users,
    WhoAmI,
}

const SUBCOMMANDS: [Subcommand<AclSubcommand>; 13] = [
    ("cat", -2, AclSubcommand::Cat),
    ("deluser", -3, AclSubcommand::DelUser),
    ("dryrun", -4, AclSubcommand::DryRun),
    ("genpass", -2, AclSubcommand::GenPass),
    ("getuser", 3, AclSubcommand::GetUser),
    ("help", 2, AclSubcommand::Help),
    ("list", 2, AclSubcommand::List),
    ("load", 2, AclSubcommand::LoadOrSave),
    ("log", -2, AclSubcommand::Log),
    ("save", 2, AclSubcommand::LoadOrSave),
    ("setuser", -3, AclSubcommand::SetUser),
    ("users", 2, AclSubcommand::Users),
    ("whoami", 2, AclSubcommand::WhoAmI),
];

const HELP: [&str; 22] = [
    "CAT [<category>]",
    "    Return the categories, or the commands of one.",
    "DELUSER <username> [<username> ...]",
    "    Remove users, and close their connections.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Return whether a user may send a request, without executing it.",
    "GENPASS [<bits>]",
    "    Return a new random password, of 256 bits unless said otherwise.",
    "GETUSER <username>",
    "    Return the rules of a user.",
    "LIST",
    "    Return all users with their rules, as SETUSER takes them.",
    "LOG [<count> | RESET]",
    "    Return what this node has refused, or forget it.",
    "LOAD, SAVE",
    "    Are refused: all nodes keep the users by themselves.",
    "SETUSER <username> <rule> [<rule> ...]",
    "    Create a user, or change it by rules.",
    "USERS",
    "    Return the names of all users.",
    "WHOAMI",
    "    Return the name of this connection's user.",
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "acl" -2 [] NO_KEYS Stateful(acl).while_loading().with_subcommands(|arguments| check_subcommand("acl", &SUBCOMMANDS, arguments))
            "6.0.0" "O(N) with N users or commands" "Manages users and their rights.";
    }
};

fn acl(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (server, arguments) = (request.server, request.arguments);
    let name = || arguments.get(2);
    let begins = server.access.serial() == 0;
    let users = match server.access.users() {
        Some(users) => users,
        // Every copy of the user list is lost: a local operator may start a new one.
        None if request.connection.is_local => Arc::new(UserSet::read(&BTreeMap::new(), false)),
        None => return Err(CommandError::loading("the users are not known yet")),
    };
    let which = subcommand("acl", &SUBCOMMANDS, arguments)?;
    let by = (request.connection.user.name.clone(), request.connection.client.address);
    let reader = request.connection.user.clone();
    let mut replies = request.replies();
    match which {
        AclSubcommand::Cat => cat(arguments, &mut replies)?,
        AclSubcommand::DelUser => {
            if arguments.iter_from(2).any(|name| name == DEFAULT) {
                return Err(CommandError::fixed("ERR The 'default' user cannot be removed"));
            }
            let names = arguments.iter_from(2).map(Bytes::copy_from_slice).collect();
            return change(server, UsersChange { edit: UsersEdit::Remove(names), begins, by });
        }
        AclSubcommand::DryRun => dry_run(&users, arguments, &mut replies)?,
        AclSubcommand::GenPass => replies.bulk(new_password(arguments)?.as_bytes()),
        AclSubcommand::GetUser => match users.get(name()) {
            Some(user) => describe(user, &mut replies),
            None => replies.null(),
        },
        AclSubcommand::Help => help("ACL", &HELP, &mut replies),
        AclSubcommand::List => {
            replies.array(users.all().len());
            for user in users.all() {
                replies.bulk(&[b"user ", &user.name[..], b" ", &user.describe()].concat());
            }
        }
        AclSubcommand::LoadOrSave => {
            return Err(CommandError::fixed(
                "ERR This Redis instance is not configured to use an ACL file: all nodes keep the users that ACL SETUSER creates",
            ));
        }
        AclSubcommand::Log => log(server, &reader, arguments, &mut replies)?,
        AclSubcommand::SetUser => {
            let edit = set_user(&users, arguments)?;
            return change(server, UsersChange { edit, begins, by });
        }
        AclSubcommand::Users => {
            replies.array(users.all().len());
            users.all().for_each(|user| replies.bulk(&user.name));
        }
        AclSubcommand::WhoAmI => replies.bulk(&by.0),
    }
    Ok(Plan::Replied)
}

/// Parses `ACL SETUSER` and validates its rules locally, so that an error is reported even if the
/// meta group cannot be reached.
fn set_user(users: &UserSet, arguments: &Arguments) -> Result<UsersEdit, CommandError> {
    let name = arguments.get(2);
    if has_spaces(name) {
        return Err(CommandError::fixed("ERR Usernames can't contain spaces or null characters"));
    }
    let rules = merge_parentheses(arguments.iter_from(3)).map_err(|start| {
        let before = b"ERR Unmatched parenthesis in acl selector starting at '".as_slice();
        CommandError::request([before, start, b"'."].concat())
    })?;
    edited(users.get(name).map(|user| User::clone(user)), name, &rules)?;
    Ok(UsersEdit::Set(Bytes::copy_from_slice(name), rules))
}

fn change(server: &ServerState, change: UsersChange) -> Result<Plan, CommandError> {
    match server.info.has_users() {
        true => Ok(Plan::Compound(Compound::Users(change))),
        false => Err(CommandError::fixed(flotilla_shard::until_upgraded!(
            "ERR earlier releases would let everyone in, so users wait"
        ))),
    }
}

/// Changes the users of the cluster.
pub async fn run_change<B: Backend>(
    context: Arc<ServerContext<B>>,
    change: UsersChange,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let removed = Arc::new(AtomicU64::new(0));
    let UsersChange { edit, begins, by: (by, address) } = change;
    let event = describe_edit(&edit);
    let (answer, edit): (_, Edit<CommandError>) = match edit {
        UsersEdit::Set(name, rules) => {
            let set = move |users: &BTreeMap<Bytes, Bytes>| match begins && users.is_empty() {
                true => set(&closed(), &name, &rules),
                false => set(users, &name, &rules),
            };
            (None, Box::new(set))
        }
        UsersEdit::Remove(names) => {
            let count = removed.clone();
            let remove = move |users: &BTreeMap<Bytes, Bytes>| {
                let mut left = users.clone();
                left.retain(|name, _| !names.contains(name));
                let removed = users.len() - left.len();
                count.store(removed as u64, Relaxed);
                Ok((removed > 0).then_some(left))
            };
            (Some(removed), Box::new(remove))
        }
    };
    let changed = context.backend.change_users(edit, deadline).await;
    changed.map_err(|error| CommandError::of_route(&error, true))??;
    if answer.as_ref().is_none_or(|removed| removed.load(Relaxed) > 0) {
        let (by, (user, rules)) = (String::from_utf8_lossy(&by), event);
        tracing::info!(target: "audit", %by, %address, user, rules, "users changed");
    }
    Ok(answer.map_or(CompoundAnswer::Done, |count| CompoundAnswer::Number(count.load(Relaxed))))
}

/// Names and rules for the audit log, without passwords.
fn describe_edit(edit: &UsersEdit) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match edit {
        UsersEdit::Remove(names) => (
            names.iter().map(|name| text(name)).collect::<Vec<_>>().join(" "),
            "deluser".to_owned(),
        ),
        UsersEdit::Set(name, rules) => {
            let rule = |rule: &Vec<u8>| match rule.first() {
                Some(sign @ (b'>' | b'#' | b'<' | b'!')) => format!("{}…", char::from(*sign)),
                _ => text(rule),
            };
            (text(name), rules.iter().map(rule).collect::<Vec<_>>().join(" "))
        }
    }
}

/// The initial user list for a cluster that has lost its list: `default` is disabled, so no client
/// gets in without a login.
fn closed() -> BTreeMap<Bytes, Bytes> {
    let mut user = User::first();
    for rule in [b"off".as_slice(), b"resetpass"] {
        user.apply(rule).expect("a constant rule is valid");
    }
    [(user.name.clone(), user.describe().into())].into()
}

/// The user list after `ACL SETUSER`; `None` if it is unchanged.
fn set(
    users: &BTreeMap<Bytes, Bytes>,
    name: &Bytes,
    rules: &[Vec<u8>],
) -> Result<Option<BTreeMap<Bytes, Bytes>>, CommandError> {
    let known = match users.get(name) {
        Some(rules) => Some(User::read(name, rules)),
        None => (name == DEFAULT).then(User::first),
    };
    let user = edited(known, name, rules)?;
    let mut next = users.clone();
    next.insert(name.clone(), user.describe().into());
    let bytes: usize = next.iter().map(|(name, rules)| name.len() + rules.len()).sum();
    match bytes <= LIST_BYTES_MAX {
        true => Ok((next != *users).then_some(next)),
        false => Err(CommandError::request(format!(
            "ERR the rules of all users would have more than {LIST_BYTES_MAX} bytes: use shorter patterns or fewer users"
        ))),
    }
}

/// Applies `rules` to `user`, or to a new user if it is `None`.
fn edited(user: Option<User>, name: &[u8], rules: &[Vec<u8>]) -> Result<User, CommandError> {
    let mut user = user.unwrap_or_else(|| User::new(name));
    for rule in rules {
        user.apply(rule).map_err(|error| {
            let before = b"ERR Error in ACL SETUSER modifier '".as_slice();
            CommandError::request([before, rule, b"': ", error.to_string().as_bytes()].concat())
        })?;
    }
    Ok(user)
}

/// `ACL CAT`.
fn cat(arguments: &Arguments, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match arguments.len() {
        2 => {
            replies.array(CATEGORIES.len());
            CATEGORIES.iter().for_each(|category| replies.bulk(category.as_bytes()));
        }
        3 => {
            let asked = arguments.get(2);
            let place = CATEGORIES.iter().position(|it| it.as_bytes().eq_ignore_ascii_case(asked));
            let Some(place) = place else {
                return Err(CommandError::request(
                    [b"ERR Unknown category '", asked, b"'"].concat(),
                ));
            };
            let names: Vec<_> = NAMES.all().iter().filter(|name| name.is_in(place)).collect();
            replies.array(names.len());
            names.iter().for_each(|name| replies.bulk(name.text.as_bytes()));
        }
        _ => return Err(unknown(arguments)),
    }
    Ok(())
}

/// Redis's error for a subcommand with too many arguments.
fn unknown(arguments: &Arguments) -> CommandError {
    let before = b"ERR unknown subcommand or wrong number of arguments for '".as_slice();
    CommandError::request([before, arguments.get(1), b"'. Try ACL HELP."].concat())
}

/// `ACL GENPASS`.
fn new_password(arguments: &Arguments) -> Result<String, CommandError> {
    let bits = match arguments.len() {
        2 => 256,
        3 => integer(arguments, 2)?,
        _ => return Err(unknown(arguments)),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(CommandError::request(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        )));
    }
    let digits = (bits as usize).div_ceil(4);
    let mut password = String::new();
    while password.len() < digits {
        write!(password, "{:016x}", rand::random::<u64>())
            .expect("writing to a String cannot fail");
    }
    password.truncate(digits);
    Ok(password)
}

/// `ACL GETUSER`.
fn describe(user: &User, replies: &mut Replies<'_>) {
    replies.map(6);
    replies.bulk(b"flags");
    let flags = user.flags();
    replies.set(flags.len());
    flags.iter().for_each(|flag| replies.bulk(flag.as_bytes()));
    replies.bulk(b"passwords");
    replies.array(user.passwords().len());
    user.passwords().iter().for_each(|hash| replies.bulk(hash.as_bytes()));
    describe_selector(&user.selectors()[0], replies);
    replies.bulk(b"selectors");
    replies.array(user.selectors().len() - 1);
    for selector in &user.selectors()[1..] {
        replies.map(3);
        describe_selector(selector, replies);
    }
}

fn describe_selector(selector: &Selector, replies: &mut Replies<'_>) {
    replies.bulk(b"commands");
    replies.bulk(selector.describe_commands().as_bytes());
    replies.bulk(b"keys");
    replies.bulk(&selector.describe_keys());
    replies.bulk(b"channels");
    replies.bulk(&selector.describe_channels());
}

/// `ACL DRYRUN`.
fn dry_run(
    users: &UserSet,
    arguments: &Arguments,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    let (name, asked) = (arguments.get(2), arguments.get(3));
    let of = |before: &[u8], what: &[u8], after: &[u8]| {
        CommandError::request([before, what, after].concat())
    };
    let user = users.get(name).ok_or_else(|| of(b"ERR User '", name, b"' not found"))?;
    let command = table::find(asked);
    let command = command.ok_or_else(|| of(b"ERR Command '", asked, b"' not found"))?;
    if !command.accepts(arguments.len() - 3) {
        return Err(CommandError::arity(command.name));
    }
    let request = AclRequest::new(command.shape(), 3, arguments);
    let Err(denied) = user.check(&request) else {
        replies.ok();
        return Ok(());
    };
    let (what, object, kind): (&[u8], _, &[u8]) = match denied {
        Violation::Command => (b"run", NAMES.get(request.name).text.as_bytes(), b"command"),
        Violation::Key(at) => (b"access", request.argument(at), b"key"),
        Violation::Channel(at) => (b"access", request.argument(at), b"channel"),
    };
    let text: [&[u8]; 6] =
        [b"This user has no permissions to ", what, b" the '", object, b"' ", kind];
    replies.bulk(&text.concat());
    Ok(())
}

/// `ACL LOG`.
fn log(
    server: &ServerState,
    reader: &User,
    arguments: &Arguments,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    let denials = &server.access.denials;
    let count = match arguments.len() {
        2 => ENTRIES_DEFAULT,
        3 if arguments.get(2).eq_ignore_ascii_case(b"reset") => {
            denials.clear();
            replies.ok();
            return Ok(());
        }
        3 => parse_integer(arguments.get(2)).ok_or(CommandError::NOT_AN_INTEGER)?.max(0),
        _ => return Err(unknown(arguments)),
    };
    let entries = denials.newest(count as usize);
    replies.array(entries.len());
    for entry in entries {
        replies.map(7);
        replies.bulk(b"count");
        replies.integer(entry.count as i64);
        for (name, text) in [
            ("reason", entry.reason.as_bytes()),
            ("context", entry.place.name().as_bytes()),
            ("object", entry.object_for(reader)),
            ("username", &entry.user),
        ] {
            replies.bulk(name.as_bytes());
            replies.bulk(text);
        }
        replies.bulk(b"age-seconds");
        replies.double(&format!("{:.3}", entry.at.elapsed().as_secs_f64()));
        replies.bulk(b"client-info");
        replies.bulk(entry.client.as_bytes());
    }
    Ok(())
}
