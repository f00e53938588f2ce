//! `CLUSTER`, `READONLY` and `READWRITE`, for Redis Cluster clients.
//!
//! Such clients send each command to the node that the slot table names for its key. Here every
//! node executes every command, so the slots are divided among the nodes that are up, and no client
//! is ever redirected. When a node is lost, clients ask another one and get a table without it.
//!
//! What is absent: a relation between slots and data placement. Shards are ranges of keys.

use super::answer::CompoundAnswer;
use super::arguments::{Subcommand, check_subcommand, help, subcommand};
use super::command::{Command, NO_KEYS, Request, commands};
use super::plan::{ClusterRequest, ClusterView, Compound, Plan};
use crate::backend::Backend;
use crate::codec::Replies;
use crate::context::ServerContext;
use crate::error::CommandError;
use crate::node_questions::{Endpoint, Question};
use bytes::BytesMut;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

const SLOTS: usize = 16_384;

const NO_CLUSTER: CommandError =
    CommandError::fixed("ERR This instance has cluster support disabled");

#[derive(Clone, Copy)]
enum ClusterSubcommand {
    Help,
    KeySlot,
    KeysInSlot,
    MyId,
    View(ClusterView),
}

const SUBCOMMANDS: [Subcommand<ClusterSubcommand>; 9] = [
    ("countkeysinslot", 3, ClusterSubcommand::KeysInSlot),
    ("getkeysinslot", 4, ClusterSubcommand::KeysInSlot),
    ("help", 2, ClusterSubcommand::Help),
    ("info", 2, ClusterSubcommand::View(ClusterView::Info)),
    ("keyslot", 3, ClusterSubcommand::KeySlot),
    ("myid", 2, ClusterSubcommand::MyId),
    ("nodes", 2, ClusterSubcommand::View(ClusterView::Nodes)),
    ("shards", 2, ClusterSubcommand::View(ClusterView::Shards)),
    ("slots", 2, ClusterSubcommand::View(ClusterView::Slots)),
];

const HELP: [&str; 12] = [
    "INFO",
    "    Return how many nodes there are.",
    "KEYSLOT <key>",
    "    Return the slot of a key.",
    "MYID",
    "    Return the id of this node.",
    "NODES",
    "    Return the nodes and their slots as text.",
    "SHARDS",
    "    Return the nodes with their slots.",
    "SLOTS",
    "    Return the slots with their nodes.",
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "cluster" {
        "cluster"   -2 []                   NO_KEYS Stateful(cluster).with_subcommands(|arguments| check_subcommand("cluster", &SUBCOMMANDS, arguments))
            "3.0.0" "O(1), and one round to all nodes" "Tells clients that know several nodes where these are.";
        "readonly"   1 [loading stale fast] NO_KEYS Stateful(set_reads) "3.0.0" "O(1)" "Changes nothing: every node reads.";
        "readwrite"  1 [loading stale fast] NO_KEYS Stateful(set_reads) "3.0.0" "O(1)" "Changes nothing: every node writes.";
    }
};

fn cluster(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let subcommand = subcommand("cluster", &SUBCOMMANDS, request.arguments)?;
    if matches!(subcommand, ClusterSubcommand::Help) {
        help("CLUSTER", &HELP, &mut request.replies());
        return Ok(Plan::Replied);
    }
    let mut own = request.server.endpoint.get().ok_or(NO_CLUSTER)?;
    if own.host.is_empty() {
        own.host = request.connection.client.local_address.ip().to_string();
    }
    match subcommand {
        ClusterSubcommand::View(view) => {
            let protocol = request.connection.protocol;
            let request = ClusterRequest { view, own, protocol };
            return Ok(Plan::Compound(Compound::Cluster(request)));
        }
        ClusterSubcommand::KeySlot => {
            let slot = slot_of(request.arguments.get(2));
            request.replies().integer(i64::from(slot));
        }
        ClusterSubcommand::MyId => request.replies().bulk(id_of(&own).as_bytes()),
        ClusterSubcommand::KeysInSlot => {
            return Err(CommandError::fixed(
                "ERR slots have no keys of their own here; SCAN finds all keys at any node",
            ));
        }
        ClusterSubcommand::Help => unreachable!("it is answered above"),
    }
    Ok(Plan::Replied)
}

/// `READONLY` and `READWRITE`. They have no effect, since every node serves reads and writes.
fn set_reads(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    request.server.endpoint.get().ok_or(NO_CLUSTER)?;
    request.ok()
}

/// Asks the other nodes for their client addresses, and divides the slots among this node and those
/// that answer.
pub async fn ask<B: Backend>(
    context: Arc<ServerContext<B>>,
    request: ClusterRequest,
    deadline: Instant,
) -> CompoundAnswer {
    let ClusterRequest { view, own, protocol } = request;
    let answers = context.backend.ask_others(Question::Endpoint.encode(), deadline).await;
    let mut nodes: Vec<Endpoint> = answers.into_iter().filter_map(Endpoint::decode).collect();
    nodes.push(own.clone());
    nodes.sort_by_key(|endpoint| endpoint.node);
    let mut out = BytesMut::new();
    let mut replies = Replies::new(&mut out, protocol);
    match view {
        ClusterView::Slots => write_slots(&nodes, &mut replies),
        ClusterView::Shards => write_shards(&nodes, &mut replies),
        ClusterView::Nodes => replies.text(&describe(&nodes, &own)),
        ClusterView::Info => {
            let count = nodes.len();
            let text = format!(
                "cluster_enabled:1\r\ncluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\n\
                 cluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
                 cluster_known_nodes:{count}\r\ncluster_size:{count}\r\ncluster_current_epoch:1\r\n\
                 cluster_my_epoch:1\r\n"
            );
            replies.text(&text);
        }
    }
    CompoundAnswer::Encoded(out.freeze())
}

/// The slots assigned to the node at index `place` among `count` nodes.
fn slots(place: usize, count: usize) -> RangeInclusive<usize> {
    place * SLOTS / count..=(place + 1) * SLOTS / count - 1
}

fn write_slots(nodes: &[Endpoint], replies: &mut Replies<'_>) {
    replies.array(nodes.len());
    for (place, endpoint) in nodes.iter().enumerate() {
        let slots = slots(place, nodes.len());
        replies.array(3);
        replies.integer(*slots.start() as i64);
        replies.integer(*slots.end() as i64);
        replies.array(4);
        replies.bulk(endpoint.host.as_bytes());
        replies.integer(i64::from(endpoint.port));
        replies.bulk(id_of(endpoint).as_bytes());
        replies.map(0);
    }
}

fn write_shards(nodes: &[Endpoint], replies: &mut Replies<'_>) {
    replies.array(nodes.len());
    for (place, endpoint) in nodes.iter().enumerate() {
        let slots = slots(place, nodes.len());
        replies.map(2);
        replies.bulk(b"slots");
        replies.array(2);
        replies.integer(*slots.start() as i64);
        replies.integer(*slots.end() as i64);
        replies.bulk(b"nodes");
        replies.array(1);
        replies.map(7);
        replies.bulk(b"id");
        replies.bulk(id_of(endpoint).as_bytes());
        replies.bulk(b"port");
        replies.integer(i64::from(endpoint.port));
        for (name, value) in
            [("ip", &*endpoint.host), ("endpoint", &endpoint.host), ("role", "master")]
        {
            replies.bulk(name.as_bytes());
            replies.bulk(value.as_bytes());
        }
        replies.bulk(b"replication-offset");
        replies.integer(0);
        replies.bulk(b"health");
        replies.bulk(b"online");
    }
}

/// The text of `CLUSTER NODES`.
fn describe(nodes: &[Endpoint], own: &Endpoint) -> String {
    let mut text = String::new();
    for (place, endpoint) in nodes.iter().enumerate() {
        let Endpoint { host, port, node } = endpoint;
        let myself = if *node == own.node { "myself," } else { "" };
        let slots = slots(place, nodes.len());
        let (first, last) = (slots.start(), slots.end());
        let id = id_of(endpoint);
        text += &format!("{id} {host}:{port}@0 {myself}master - 0 0 1 connected {first}-{last}\n");
    }
    text
}

fn id_of(endpoint: &Endpoint) -> String {
    format!("{:040x}", endpoint.node)
}

/// The hash slot of a key. If the key has a hash tag in braces, only the tag is hashed.
fn slot_of(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|close| *close > 0).map(|at| &rest[..at])
    });
    let checksum = tag.unwrap_or(key).iter().fold(0u16, |checksum, byte| {
        (0..8).fold(checksum ^ u16::from(*byte) << 8, |sum, _| {
            if sum & 0x8000 == 0 { sum << 1 } else { sum << 1 ^ 0x1021 }
        })
    });
    checksum % SLOTS as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compared with `CLUSTER KEYSLOT` of a Redis.
    #[test]
    fn slots_are_those_of_redis() {
        for (key, slot) in [
            ("", 0),
            ("123456789", 12739),
            ("foo", 12182),
            ("{foo}.bar", 12182),
            ("x{foo}{bar}", 12182),
            ("{}foo", 9500),
            ("{foo", 13308),
        ] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn every_slot_belongs_to_one_node() {
        for count in 1..=9 {
            let all: Vec<usize> = (0..count).flat_map(|place| slots(place, count)).collect();
            assert!(all.into_iter().eq(0..SLOTS), "{count}");
        }
    }
}
