//! `COMMAND`: the supported commands.

use crate::acl::{AclRequest, KeyPositions, MovableKeys};
use crate::codec::{Arguments, Replies};
use crate::commands::arguments::{
    Subcommand, SubcommandError, check_subcommand, help, integer, subcommand,
};
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::Plan;
use crate::commands::table;
use crate::error::CommandError;
use crate::glob::Glob;

#[derive(Clone, Copy)]
enum CommandSubcommand {
    Count,
    Docs,
    GetKeys,
    Help,
    Info,
    List,
}

const SUBCOMMANDS: [Subcommand<CommandSubcommand>; 6] = [
    ("count", 2, CommandSubcommand::Count),
    ("docs", -2, CommandSubcommand::Docs),
    ("getkeys", -4, CommandSubcommand::GetKeys),
    ("help", 2, CommandSubcommand::Help),
    ("info", -2, CommandSubcommand::Info),
    ("list", -2, CommandSubcommand::List),
];

const HELP: [&str; 12] = [
    "(no subcommand)",
    "    Return details about all commands.",
    "COUNT",
    "    Return the number of commands.",
    "DOCS [<command-name> ...]",
    "    Return what commands do.",
    "GETKEYS <full-command>",
    "    Return the keys of a full command.",
    "INFO [<command-name> ...]",
    "    Return details about commands.",
    "LIST [FILTERBY (MODULE|ACLCAT|PATTERN) <value>]",
    "    Return the names of commands.",
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "command" -1 [loading stale] NO_KEYS Stateful(command).with_subcommands(check_subcommands) "2.8.13" "O(N) with N commands" "Tells which commands there are.";
    }
};

fn command(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (all, arguments) = (table::all(), request.arguments);
    let mut replies = request.replies();
    if arguments.len() == 1 {
        info(all.iter().map(Some), all.len(), &mut replies);
        return Ok(Plan::Replied);
    }
    match subcommand("command", &SUBCOMMANDS, arguments)? {
        CommandSubcommand::Count => replies.integer(all.len() as i64),
        CommandSubcommand::Docs => docs(arguments, &mut replies),
        CommandSubcommand::GetKeys => get_keys(arguments, &mut replies)?,
        CommandSubcommand::Help => help("COMMAND", &HELP, &mut replies),
        CommandSubcommand::Info if arguments.len() == 2 => {
            info(all.iter().map(Some), all.len(), &mut replies);
        }
        CommandSubcommand::Info => {
            let asked = arguments.iter_from(2).map(table::find);
            info(asked, arguments.len() - 2, &mut replies);
        }
        CommandSubcommand::List => list(all, arguments, &mut replies)?,
    }
    Ok(Plan::Replied)
}

/// Validates the subcommand. `COMMAND` without one is valid and lists all commands.
fn check_subcommands(arguments: &Arguments) -> Result<(), SubcommandError> {
    match arguments.len() {
        1 => Ok(()),
        _ => check_subcommand("command", &SUBCOMMANDS, arguments),
    }
}

/// Details of commands; null for unknown ones.
fn info(
    commands: impl Iterator<Item = Option<&'static Command>>,
    count: usize,
    replies: &mut Replies<'_>,
) {
    replies.array(count);
    for command in commands {
        let Some(command) = command else {
            replies.null();
            continue;
        };
        let KeyPositions { first, last, step } = command.keys;
        replies.array(10);
        replies.bulk(command.name.as_bytes());
        replies.integer(i64::from(command.arity));
        words(command.flags, replies);
        replies.integer(i64::from(first));
        replies.integer(i64::from(last));
        replies.integer(i64::from(step));
        let categories: Vec<_> = command.categories().map(|name| format!("@{name}")).collect();
        words(&categories, replies);
        // Tips, key specifications and subcommands are not reported.
        replies.set(0);
        replies.set(0);
        replies.set(0);
    }
}

fn words(words: &[impl AsRef<str>], replies: &mut Replies<'_>) {
    replies.set(words.len());
    for word in words {
        replies.status(word.as_ref());
    }
}

fn docs(arguments: &Arguments, replies: &mut Replies<'_>) {
    let asked: Vec<&Command> = if arguments.len() == 2 {
        table::all().iter().collect()
    } else {
        arguments.iter_from(2).filter_map(table::find).collect()
    };
    replies.map(asked.len());
    for command in asked {
        replies.bulk(command.name.as_bytes());
        replies.map(4);
        for (name, value) in [
            ("summary", command.docs.summary),
            ("since", command.docs.since),
            ("group", command.docs.group),
            ("complexity", command.docs.complexity),
        ] {
            replies.bulk(name.as_bytes());
            replies.bulk(value.as_bytes());
        }
    }
}

fn list(
    all: &[Command],
    arguments: &Arguments,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    let names: Vec<&str> = if arguments.len() == 2 {
        all.iter().map(|command| command.name).collect()
    } else {
        if arguments.len() != 5 || !arguments.get(2).eq_ignore_ascii_case(b"filterby") {
            return Err(CommandError::SYNTAX);
        }
        let (filter, value) = (arguments.get(3), arguments.get(4));
        let wanted: Box<dyn Fn(&&Command) -> bool> = if filter.eq_ignore_ascii_case(b"module") {
            Box::new(|_| false)
        } else if filter.eq_ignore_ascii_case(b"aclcat") {
            Box::new(|command| {
                command.categories().any(|name| name.as_bytes().eq_ignore_ascii_case(value))
            })
        } else if filter.eq_ignore_ascii_case(b"pattern") {
            let glob = Glob::new(&value.to_ascii_lowercase());
            Box::new(move |command| glob.matches(command.name.as_bytes()))
        } else {
            return Err(CommandError::SYNTAX);
        };
        all.iter().filter(wanted).map(|command| command.name).collect()
    };
    replies.array(names.len());
    for name in names {
        replies.bulk(name.as_bytes());
    }
    Ok(())
}

fn get_keys(arguments: &Arguments, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    let Some(command) = table::find(arguments.get(2)) else {
        return Err(CommandError::fixed("ERR Invalid command specified"));
    };
    let has_keys = command.keys.first != 0 || command.movable_keys != MovableKeys::None;
    if !has_keys || command.runs_script() && arguments.len() <= 4 {
        return Err(CommandError::fixed("ERR The command has no key arguments"));
    }
    if !command.accepts(arguments.len() - 2) {
        return Err(CommandError::fixed("ERR Invalid number of arguments specified for command"));
    }
    let acl_request = AclRequest::new(command.shape(), 2, arguments);
    let keys: Vec<&[u8]> = acl_request.key_places().map(|at| acl_request.argument(at)).collect();
    // Only a script may have no keys.
    if keys.is_empty() && !(command.runs_script() && integer(arguments, 4)? == 0) {
        return Err(CommandError::fixed("ERR Invalid arguments specified for command"));
    }
    replies.array(keys.len());
    for key in keys {
        replies.bulk(key);
    }
    Ok(())
}
