//! `SLOWLOG` and `LATENCY`: the slow commands of this node's clients, and the worst latencies of
//! each second.

use crate::acl::User;
use crate::clients::slowlog::SlowCommand;
use crate::codec::{Arguments, Replies};
use crate::commands::arguments::{Subcommand, check_subcommand, help, integer, subcommand};
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::Plan;
use crate::commands::table;
use crate::error::CommandError;
use flotilla_shard::diagnosis::Spikes;
use std::time::UNIX_EPOCH;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "latency" -2 [] NO_KEYS Stateful(latency).while_loading().with_subcommands(|arguments| check_subcommand("latency", &LATENCY, arguments))
            "2.8.13" "O(N) with N spikes" "Tells the longest times of commands and their steps.";
        "slowlog" -2 [] NO_KEYS Stateful(slowlog).while_loading().with_subcommands(|arguments| check_subcommand("slowlog", &SLOWLOG, arguments))
            "2.2.12" "O(N) with N entries" "Tells the latest slow commands on this node.";
    }
};

#[derive(Clone, Copy)]
enum Slowlog {
    Get,
    Help,
    Length,
    Reset,
}

const SLOWLOG: [Subcommand<Slowlog>; 4] = [
    ("get", -2, Slowlog::Get),
    ("help", 2, Slowlog::Help),
    ("len", 2, Slowlog::Length),
    ("reset", 2, Slowlog::Reset),
];

const SLOWLOG_HELP: [&str; 7] = [
    "GET [<count>]",
    "    Return the latest <count> slow commands (default: 10, -1 means all). Entries are made of:",
    "    id, timestamp, time in microseconds, command and key, client address, client name.",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
];

#[derive(Clone, Copy)]
enum Latency {
    Help,
    History,
    Latest,
    Reset,
}

const LATENCY: [Subcommand<Latency>; 4] = [
    ("help", 2, Latency::Help),
    ("history", 3, Latency::History),
    ("latest", 2, Latency::Latest),
    ("reset", -2, Latency::Reset),
];

const LATENCY_HELP: [&str; 6] = [
    "HISTORY <event>",
    "    Return time-latency samples for the <event> class.",
    "LATEST",
    "    Return the latest samples for all events. There are none until latency-monitor-threshold is set.",
    "RESET [<event> ...]",
    "    Reset latency data of one or more <event> classes (default: all).",
];

fn slowlog(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (latest, arguments) = (&request.server.slow_commands.latest, request.arguments);
    match subcommand("slowlog", &SLOWLOG, arguments)? {
        Slowlog::Get => {
            let (count, all) = (wanted(arguments)?, latest.all());
            let user = request.connection.user.clone();
            let mut replies = request.replies();
            replies.array(all.len().min(count));

            let newest = all.iter().rev().take(count);
            newest.for_each(|it| write_entry(it, &user, &mut replies));
        }
        Slowlog::Help => help("SLOWLOG", &SLOWLOG_HELP, &mut request.replies()),
        Slowlog::Length => request.replies().integer(latest.all().len() as i64),
        Slowlog::Reset => {
            latest.clear();
            return request.ok();
        }
    }
    Ok(Plan::Replied)
}

/// The number of entries that `SLOWLOG GET` asks for.
fn wanted(arguments: &Arguments) -> Result<usize, CommandError> {
    // As in Redis, use the default count unless there is exactly one argument.
    if arguments.len() != 3 {
        return Ok(10);
    }
    match integer(arguments, 2) {
        Ok(count) if count >= -1 => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(CommandError::fixed("ERR count should be greater than or equal to -1")),
    }
}

fn write_entry(slow: &SlowCommand, user: &User, replies: &mut Replies<'_>) {
    replies.array(6);
    replies.integer(slow.id as i64);
    replies.integer(slow.at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64));
    replies.integer(slow.took.as_micros() as i64);
    let name = table::name_of(slow.summary.command).unwrap_or_default();
    let mut words = vec![name.to_ascii_uppercase().into_bytes()];
    // Patterns cannot be matched against a key that was shortened.
    let is_shown =
        user.may_know_all() || slow.summary.whole_key().is_some_and(|it| user.may_know(it));
    let key = slow.summary.key();
    let others = slow.summary.others + u32::from(key.is_some() && !is_shown);
    words.extend(key.filter(|_| is_shown));
    if others > 0 {
        words.push(format!("... ({others} more arguments)").into_bytes());
    }
    replies.array(words.len());
    words.iter().for_each(|word| replies.bulk(word));
    replies.bulk(slow.address.to_string().as_bytes());
    replies.bulk(&slow.name);
}

fn latency(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (spikes, arguments) = (&request.server.slow_commands.diagnosis.spikes, request.arguments);
    let which = subcommand("latency", &LATENCY, arguments)?;
    let mut replies = request.replies();
    match which {
        Latency::Help => help("LATENCY", &LATENCY_HELP, &mut replies),
        Latency::History => write_history(spikes, arguments.get(2), &mut replies),
        Latency::Latest => write_latest(spikes, &mut replies),
        Latency::Reset => {
            let is_named = |name: &str| arguments.iter_from(2).any(|it| it == name.as_bytes());
            replies.integer(spikes.reset(|name| arguments.len() == 2 || is_named(name)) as i64);
        }
    }
    Ok(Plan::Replied)
}

fn write_history(spikes: &Spikes, event: &[u8], replies: &mut Replies<'_>) {
    let found = spikes.all().into_iter().find(|(name, _)| name.as_bytes() == event);
    let history = found.map(|(_, history)| history.spikes).unwrap_or_default();
    replies.array(history.len());
    for spike in history {
        replies.array(2);
        [spike.second, spike.ms].into_iter().for_each(|it| replies.integer(it as i64));
    }
}

fn write_latest(spikes: &Spikes, replies: &mut Replies<'_>) {
    let all = spikes.all();
    replies.array(all.len());
    for (name, history) in all {
        let last = history.spikes.back().expect("a history has a spike");
        replies.array(4);
        replies.bulk(name.as_bytes());
        [last.second, last.ms, history.max_ms]
            .into_iter()
            .for_each(|it| replies.integer(it as i64));
    }
}
