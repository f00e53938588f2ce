//! `CONFIG`: settings under Redis's names.
//!
//! Clients and tools read some parameters to identify the server, and set some at their start. The
//! reported values are true for this server; parameters without a meaning here are not reported.
//! Setting a parameter to its current value succeeds; any other value gets Redis's error for an
//! immutable parameter, except for the thresholds of `SLOWLOG` and `LATENCY`, and `notify-keyspace-events`.

use super::notifications::plan_change;
use crate::clients::slowlog::SLOW_COMMANDS_MAX;
use crate::codec::{Arguments, DecoderLimits, Replies};
use crate::commands::arguments::{Subcommand, check_subcommand, help, integer, subcommand};
use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::Plan;
use crate::context::ServerState;
use crate::database::DATABASES;
use crate::error::CommandError;
use crate::glob::Glob;
use crate::notifications::classes::Classes;
use crate::options::KEEPALIVE_IDLE;
use flotilla_router::transport::sockets::BACKLOG;
use std::borrow::Cow;
use std::time::Duration;

#[derive(Clone, Copy)]
enum ConfigSubcommand {
    Get,
    Help,
    ResetStat,
    Rewrite,
    Set,
}

const SUBCOMMANDS: [Subcommand<ConfigSubcommand>; 5] = [
    ("get", -3, ConfigSubcommand::Get),
    ("help", 2, ConfigSubcommand::Help),
    ("resetstat", 2, ConfigSubcommand::ResetStat),
    ("rewrite", 2, ConfigSubcommand::Rewrite),
    ("set", -4, ConfigSubcommand::Set),
];

const HELP: [&str; 8] = [
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set notify-keyspace-events, or the thresholds of SLOWLOG and LATENCY. Other parameters accept the value that they have.",
    "RESETSTAT",
    "    Reset the totals reported by the INFO command.",
    "REWRITE",
    "    Is refused: settings are read from files and never written.",
];

/// The parameters that can be set. A change applies to this node only, until it stops.
const SLOW_AFTER: &str = "slowlog-log-slower-than";
const SPIKE_AFTER: &str = "latency-monitor-threshold";

/// The only parameter whose changes are persistent and apply to the whole cluster.
const NOTIFY: &str = "notify-keyspace-events";

/// Units of sizes, as in Redis.
const UNITS: [(&str, u64); 7] = [
    ("", 1),
    ("k", 1000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "config" -2 [] NO_KEYS Stateful(config).while_loading().with_subcommands(|arguments| check_subcommand("config", &SUBCOMMANDS, arguments))
            "2.0.0" "O(N) with N parameters" "Tells settings under the names Redis has.";
    }
};

fn config(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (server, arguments) = (request.server, request.arguments);
    match subcommand("config", &SUBCOMMANDS, arguments)? {
        ConfigSubcommand::Get => get(server, arguments, &mut request.replies()),
        ConfigSubcommand::Help => help("CONFIG", &HELP, &mut request.replies()),
        ConfigSubcommand::ResetStat => {
            server.metrics.reset_totals();
            return request.ok();
        }
        ConfigSubcommand::Rewrite => {
            return Err(CommandError::fixed("ERR The server is running without a config file"));
        }
        ConfigSubcommand::Set => return set(server, arguments)?.map_or_else(|| request.ok(), Ok),
    }
    Ok(Plan::Replied)
}

fn get(server: &ServerState, arguments: &Arguments, replies: &mut Replies<'_>) {
    let parameters = parameters(server);
    let mut is_found = vec![false; parameters.len()];
    let mut found: Vec<(&[u8], &str)> = Vec::new();
    for asked in arguments.iter_from(2) {
        let exact = !asked.iter().any(|byte| matches!(byte, b'*' | b'?' | b'['));
        let glob = Glob::new(&asked.to_ascii_lowercase());
        for ((name, value), is_found) in parameters.iter().zip(&mut is_found) {
            let name = name.as_bytes();
            let matches = if exact { name.eq_ignore_ascii_case(asked) } else { glob.matches(name) };
            if matches && !*is_found {
                *is_found = true;
                // A parameter that was requested by its full name is returned with that spelling.
                found.push((if exact { asked } else { name }, value));
            }
        }
    }
    replies.map(found.len());
    for (name, value) in found {
        replies.bulk(name);
        replies.bulk(value.as_bytes());
    }
}

/// `CONFIG SET`: sets thresholds, and accepts the current values of other parameters; all or
/// nothing. Returns a plan if `notify-keyspace-events` has to be stored.
fn set(server: &ServerState, arguments: &Arguments) -> Result<Option<Plan>, CommandError> {
    if !arguments.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    let parameters = parameters(server);
    let (mut seen, mut thresholds): (Vec<&str>, _) = (Vec::new(), Vec::new());
    let mut plan = None;
    for index in (2..arguments.len()).step_by(2) {
        let (asked, wanted) = (arguments.get(index), arguments.get(index + 1));
        let known = parameters.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(asked));
        let Some((name, value)) = known else {
            let before = b"ERR Unknown option or number of arguments for CONFIG SET - '".as_slice();
            return Err(CommandError::request([before, asked, b"'"].concat()));
        };
        let reason = if seen.contains(name) {
            "duplicate parameter"
        } else if [SLOW_AFTER, SPIKE_AFTER].contains(name) {
            match threshold(name, integer(arguments, index + 1).ok()) {
                Ok(threshold) => {
                    seen.push(name);
                    thresholds.push((*name, threshold));
                    continue;
                }
                Err(reason) => reason,
            }
        } else if *name == NOTIFY {
            if let Some(classes) = Classes::parse(wanted) {
                seen.push(name);
                plan = plan_change(server, classes)?;
                continue;
            }
            "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."
        } else if !is_same(value, wanted) {
            "can't set immutable config: it is fixed while the node runs"
        } else {
            seen.push(name);
            continue;
        };
        return Err(CommandError::request(format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
        )));
    }
    let diagnosis = &server.slow_commands.diagnosis;
    for (name, threshold) in thresholds {
        match name {
            SLOW_AFTER => diagnosis.slow.set_after(threshold.map(Duration::from_micros)),
            _ => diagnosis.spikes.set_threshold_ms(threshold.unwrap_or(0)),
        }
    }
    Ok(plan)
}

/// The new value of the threshold `name`, `None` for -1; or why it is refused, in the words of Redis.
fn threshold(name: &str, wanted: Option<i64>) -> Result<Option<u64>, &'static str> {
    match wanted {
        None => Err("argument couldn't be parsed into an integer"),
        Some(..-1) if name == SLOW_AFTER => {
            Err("argument must be between -1 and 9223372036854775807 inclusive")
        }
        Some(..0) if name == SPIKE_AFTER => {
            Err("argument must be between 0 and 9223372036854775807 inclusive")
        }
        Some(number) => Ok(u64::try_from(number).ok()),
    }
}

/// True if `wanted` is equivalent to `value`: case is ignored, and sizes may have units.
fn is_same(value: &str, wanted: &[u8]) -> bool {
    let size = |text: &str| {
        let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let (_, factor) = UNITS.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name))?;
        digits.parse::<u64>().ok()?.checked_mul(*factor)
    };
    let is_same_size = || {
        let wanted = std::str::from_utf8(wanted).ok().and_then(size);
        wanted.is_some() && wanted == size(value)
    };
    value.as_bytes().eq_ignore_ascii_case(wanted) || is_same_size()
}

/// All parameters with their values, in the order of their names.
fn parameters(server: &ServerState) -> Vec<(&'static str, Cow<'static, str>)> {
    let (address, diagnosis) = (server.local_address, &server.slow_commands.diagnosis);
    let slow_after_us = diagnosis.slow.after().map_or(-1, |after| after.as_micros() as i128);
    vec![
        // Every acknowledged write is in a synced journal on a majority of the replicas.
        ("appendfsync", "always".into()),
        ("appendonly", "yes".into()),
        ("bind", address.ip().to_string().into()),
        ("cluster-enabled", if server.endpoint.mode.is_some() { "yes" } else { "no" }.into()),
        ("databases", DATABASES.to_string().into()),
        (SPIKE_AFTER, diagnosis.spikes.threshold_ms().to_string().into()),
        ("maxclients", server.options.connections_max.to_string().into()),
        ("maxmemory", "0".into()),
        ("maxmemory-policy", "noeviction".into()),
        (NOTIFY, server.notifications.setting.classes().letters().into()),
        ("port", address.port().to_string().into()),
        ("proto-max-bulk-len", DecoderLimits::default().bulk_bytes_max.to_string().into()),
        ("requirepass", "".into()),
        ("save", "".into()),
        (SLOW_AFTER, slow_after_us.to_string().into()),
        ("slowlog-max-len", SLOW_COMMANDS_MAX.to_string().into()),
        ("tcp-backlog", BACKLOG.to_string().into()),
        ("tcp-keepalive", KEEPALIVE_IDLE.as_secs().to_string().into()),
        ("timeout", "0".into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_compared_as_redis_reads_them() {
        for (value, wanted, same) in [
            ("yes", "YES", true),
            ("yes", "no", false),
            ("0", "0mb", true),
            ("0", "1mb", false),
            ("536870912", "512MB", true),
            ("", "", true),
            ("", "0", false),
            ("0", "", false),
            ("-1", "-1", true),
            ("-1", "1", false),
            ("0", "99999999999999999999gb", false),
        ] {
            assert_eq!(is_same(value, wanted.as_bytes()), same, "{value} and {wanted}");
        }
    }
}
