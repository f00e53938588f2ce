//! `INFO`: the state of the node. Redis's fields are included if they have a meaning here;
//! Flotilla's own begin with `flotilla_`.

use crate::commands::command::{Command, NO_KEYS, Request, commands};
use crate::commands::plan::{Compound, InfoText, Plan};
use crate::context::ServerState;
use crate::error::CommandError;
use crate::info::{REDIS_VERSION, human_bytes};
use flotilla_shard::process::usage::Usage;
use std::fmt::{self, Write};

/// Writes the lines of one section.
type Section = fn(&ServerState, &mut String) -> fmt::Result;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "info" -1 [loading stale] NO_KEYS Stateful(info) "1.0.0" "O(N) with N shards on this node" "Tells how this node is doing.";
    }
};

fn info(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (server, arguments) = (request.server, request.arguments);
    let sections: [(&str, Section); 9] = [
        ("Server", about_server),
        ("Clients", clients),
        ("Memory", memory),
        ("Persistence", persistence),
        ("Stats", stats),
        ("Replication", replication),
        ("CPU", cpu),
        ("Cluster", cluster),
        ("Keyspace", keyspace),
    ];
    let is_asked = |title: &str| {
        arguments.len() == 1
            || arguments.iter_from(1).any(|asked| {
                let is = |name: &str| asked.eq_ignore_ascii_case(name.as_bytes());
                is(title) || is("default") || is("all") || is("everything")
            })
    };
    let mut text = String::new();
    for (title, write) in sections.into_iter().filter(|(title, _)| is_asked(title)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        write!(text, "# {title}\r\n").expect("writing to a String cannot fail");
        write(server, &mut text).expect("writing to a String cannot fail");
    }
    if server.loading.is_some() || !is_asked("Keyspace") {
        request.replies().text(&text);
        return Ok(Plan::Replied);
    }
    let keys_estimate = server.info.facts().keys_estimate;
    let lines_now = server.key_counter.lines(keys_estimate);
    Ok(Plan::Compound(Compound::Info(InfoText { text, keys_estimate, lines_now })))
}

fn about_server(server: &ServerState, out: &mut String) -> fmt::Result {
    let facts = server.info.facts();
    let uptime = server.start.started.elapsed().as_secs();
    write!(out, "redis_version:{REDIS_VERSION}\r\n")?;
    write!(out, "redis_mode:{}\r\n", mode_name(server))?;
    write!(out, "flotilla_version:{}\r\n", env!("CARGO_PKG_VERSION"))?;
    write!(out, "flotilla_cluster:{}\r\n", facts.cluster_name)?;
    write!(out, "flotilla_node_id:{}\r\n", facts.node_id)?;
    write!(out, "os:{} {}\r\n", std::env::consts::OS, std::env::consts::ARCH)?;
    write!(out, "arch_bits:{}\r\n", usize::BITS)?;
    write!(out, "process_id:{}\r\n", std::process::id())?;
    write!(out, "run_id:{}\r\n", server.start.run_id)?;
    write!(out, "tcp_port:{}\r\n", server.local_address.port())?;
    write!(out, "uptime_in_seconds:{uptime}\r\n")?;
    write!(out, "uptime_in_days:{}\r\n", uptime / 86_400)
}

fn clients(server: &ServerState, out: &mut String) -> fmt::Result {
    write!(out, "connected_clients:{}\r\n", server.clients.len())?;
    write!(out, "cluster_connections:0\r\n")?;
    write!(out, "maxclients:{}\r\n", server.options.connections_max)?;
    write!(out, "blocked_clients:{}\r\n", server.clients.blocked())
}

/// The memory of the whole process: an embedded engine shares it with its host.
fn memory(_: &ServerState, out: &mut String) -> fmt::Result {
    if let Some(Usage { resident_bytes: bytes, .. }) = Usage::now() {
        let human = human_bytes(bytes);
        write!(out, "used_memory:{bytes}\r\nused_memory_human:{human}\r\n")?;
        write!(out, "used_memory_rss:{bytes}\r\nused_memory_rss_human:{human}\r\n")?;
    }
    write!(out, "maxmemory:0\r\nmaxmemory_human:0B\r\nmaxmemory_policy:noeviction\r\n")
}

/// Clients that see `loading:1` retry later.
fn persistence(server: &ServerState, out: &mut String) -> fmt::Result {
    write!(out, "loading:{}\r\nasync_loading:0\r\n", u8::from(server.loading.is_some()))?;
    write!(out, "rdb_bgsave_in_progress:0\r\naof_enabled:1\r\naof_rewrite_in_progress:0\r\n")
}

fn stats(server: &ServerState, out: &mut String) -> fmt::Result {
    let totals = server.metrics.totals();
    write!(out, "total_connections_received:{}\r\n", totals.connections_accepted)?;
    write!(out, "total_commands_processed:{}\r\n", totals.commands)?;
    write!(out, "instantaneous_ops_per_sec:{}\r\n", server.metrics.commands_per_second())?;
    write!(out, "total_net_input_bytes:{}\r\n", totals.received_bytes)?;
    write!(out, "total_net_output_bytes:{}\r\n", totals.sent_bytes)?;
    write!(out, "rejected_connections:{}\r\n", totals.connections_refused)?;
    write!(out, "total_error_replies:{}\r\n", totals.errors)?;
    let (channels, patterns) = server.subscriptions.counts();
    write!(out, "pubsub_channels:{channels}\r\npubsub_patterns:{patterns}\r\n")?;
    write!(out, "keyspace_hits:{}\r\nkeyspace_misses:{}\r\n", totals.hits, totals.misses)?;
    write!(out, "expired_keys:{}\r\nevicted_keys:0\r\n", server.info.facts().expired_keys)
}

/// For clients every node is a master, because any node executes any command. The state of the
/// shards is in separate fields.
fn replication(server: &ServerState, out: &mut String) -> fmt::Result {
    let facts = server.info.facts();
    write!(out, "role:master\r\nconnected_slaves:0\r\n")?;
    write!(out, "flotilla_nodes_connected:{}\r\n", facts.nodes_connected)?;
    write!(out, "flotilla_shards:{}\r\n", facts.shards)?;
    write!(out, "flotilla_shards_led:{}\r\n", facts.shards_led)?;
    write!(out, "flotilla_shards_leaderless:{}\r\n", facts.shards_leaderless)
}

/// CPU time of the whole process.
fn cpu(_: &ServerState, out: &mut String) -> fmt::Result {
    match Usage::now() {
        Some(usage) => {
            let (user, system) = (usage.cpu_seconds - usage.system_seconds, usage.system_seconds);
            write!(out, "used_cpu_sys:{system:.6}\r\nused_cpu_user:{user:.6}\r\n")
        }
        None => Ok(()),
    }
}

fn cluster(server: &ServerState, out: &mut String) -> fmt::Result {
    write!(out, "cluster_enabled:{}\r\n", u8::from(server.endpoint.mode.is_some()))
}

/// An empty section: its lines are added after the keys are counted.
fn keyspace(_: &ServerState, _: &mut String) -> fmt::Result {
    Ok(())
}

/// The server mode in Redis's terms: `cluster` or `standalone`.
pub fn mode_name(server: &ServerState) -> &'static str {
    if server.endpoint.mode.is_some() { "cluster" } else { "standalone" }
}
