//! Commands for features that this server does not have: functions, modules, debugging.
//!
//! Tools and test suites send them at their start, to reset or to discover the server. The replies
//! are those of a Redis that does not use the feature or has disabled it: there are no functions, so
//! flushing them succeeds. Commands that would use a feature are refused.

use crate::codec::Arguments;
use crate::commands::arguments::{
    Subcommand, SubcommandError, check_flush, check_subcommand, help, subcommand,
};
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::Plan;
use crate::error::CommandError;

/// The constant reply to a subcommand.
#[derive(Clone, Copy)]
enum StaticReply {
    /// `OK`, after at most one of the options `SYNC` and `ASYNC`.
    Flushed,
    /// An empty array.
    EmptyArray,
    Refused(&'static str),
    Help,
}

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "debug"  -2 [admin noscript loading stale] NO_KEYS Stateful(debug) "1.0.0" "O(1)" "Is refused.";
        "module" -2 []                             NO_KEYS Stateful(|request| MODULE.reply(request)).with_subcommands(|arguments| MODULE.check(arguments))
            "4.0.0" "O(1)" "Tells that there are no modules.";
    }
    "scripting" {
        "function" -2 [] NO_KEYS Stateful(|request| FUNCTION.reply(request)).with_subcommands(|arguments| FUNCTION.check(arguments))
            "7.0.0" "O(1)" "Tells that there are no functions.";
    }
};

/// A command that has subcommands with constant replies.
struct Container {
    name: &'static str,
    subcommands: &'static [Subcommand<StaticReply>],
    help: &'static [&'static str],
}

const FUNCTION: Container = Container {
    name: "function",
    subcommands: &[
        ("delete", 3, StaticReply::Refused("ERR Library not found")),
        ("flush", -2, StaticReply::Flushed),
        ("help", 2, StaticReply::Help),
        ("kill", 2, StaticReply::Refused("NOTBUSY No scripts in execution right now.")),
        ("list", -2, StaticReply::EmptyArray),
    ],
    help: &[
        "DELETE <name>",
        "    Is refused: there are no functions.",
        "FLUSH [ASYNC|SYNC]",
        "    Is accepted: there are no functions.",
        "KILL",
        "    Is refused: no function runs.",
        "LIST",
        "    Return an empty list.",
    ],
};

const MODULE: Container = Container {
    name: "module",
    subcommands: &[("help", 2, StaticReply::Help), ("list", 2, StaticReply::EmptyArray)],
    help: &["LIST", "    Return an empty list: there are no modules."],
};

impl Container {
    fn check(&self, arguments: &Arguments) -> Result<(), SubcommandError> {
        check_subcommand(self.name, self.subcommands, arguments)
    }

    fn reply(&self, request: &mut Request<'_>) -> Result<Plan, CommandError> {
        let arguments = request.arguments;
        let reply = subcommand(self.name, self.subcommands, arguments)?;
        let mut replies = request.replies();
        match reply {
            StaticReply::Flushed => {
                check_flush(&self.name.to_uppercase(), arguments)?;
                replies.ok();
            }
            StaticReply::EmptyArray => replies.array(0),
            StaticReply::Refused(text) => return Err(CommandError::fixed(text)),
            StaticReply::Help => help(&self.name.to_uppercase(), self.help, &mut replies),
        }
        Ok(Plan::Replied)
    }
}

/// Refuses `DEBUG`, as Redis does by default.
fn debug(_: &mut Request<'_>) -> Result<Plan, CommandError> {
    Err(CommandError::fixed("ERR DEBUG command not allowed."))
}
