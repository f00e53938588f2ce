//! Reports the status of a node without an admin server to the admin servers of its cluster.
//!
//! Only a node itself knows whether its replicas are suspect or its disk is full, so `flotilla status` and
//! `flotilla node check` need a report from every member. The report is the JSON of `/status`. It is written by hand,
//! so that embedding programs need no JSON library; `engine/tests/embedded_members.rs` compares it with the server's.
//!
//! What is absent: the other admin requests, and the findings about the whole cluster, which the servers report.

use super::Engine;
use super::local_nodes::LocalNodes;
use crate::node::Node;
use crate::splits::escape_range;
use crate::status::{NodeState, Status};
use bytes::Bytes;
use flotilla_router::cluster::membership::MemberState;
use flotilla_router::cluster::rpc::{Responder, RpcHandler, Topic};
use flotilla_shard::{GroupId, NodeId, ShardStatus};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;

/// A JSON object. Each value displays as JSON.
macro_rules! object {
    ($($name:ident: $value:expr),+ $(,)?) => {
        format!("{{{}}}", [$(format!("\"{}\":{}", stringify!($name), $value)),+].join(","))
    };
}

struct StatusReporter {
    /// Weak, since the node's router holds this.
    nodes: Weak<LocalNodes>,
    runtime: Handle,
}

impl Engine {
    /// Answers requests for the status of the first node, until an admin server takes that over.
    pub(crate) fn report_status(&self) {
        let (nodes, runtime) = (Arc::downgrade(&self.shared.nodes), self.runtimes()[0].clone());
        self.router().serve_rpc(Topic::Admin, Arc::new(StatusReporter { nodes, runtime }));
    }
}

impl RpcHandler for StatusReporter {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        if request != "status" {
            return responder.send(None);
        }
        let (nodes, respond) = (self.nodes.clone(), responder.defer());
        self.runtime.spawn(async move {
            let json = nodes.upgrade().map(|it| report(&it.status(), &it.members()[0].node));
            respond(json.unwrap_or_default().into());
        });
    }
}

fn report(status: &Status, node: &Node) -> String {
    let mut shards: Vec<&ShardStatus> = status.shards.iter().collect();
    shards.sort_unstable_by_key(|shard| shard.group);
    let groups = |holds: fn(&ShardStatus) -> bool| {
        list(shards.iter().filter(|shard| holds(shard)).map(|shard| shard.group.0))
    };
    object! {
        node_id: status.node_id.0,
        cluster: text(&status.cluster_name),
        shards: list(shards.iter().copied().map(shard)),
        version: text(env!("CARGO_PKG_VERSION")),
        nodes: peers(status),
        left: list(status.nodes.iter().filter(|(_, state)| state.has_left()).map(|(id, _)| id.0)),
        placement: list(shards.iter().map(|shard| placed(shard.group, &shard.nodes))),
        unreached: list(status.unreached.iter().map(|(group, nodes)| placed(*group, nodes))),
        unowned: list(status.unowned.iter().map(escape_range).map(text)),
        suspect: groups(|shard| shard.suspect),
        damaged: groups(|shard| shard.needs_snapshot),
        installing: groups(|shard| shard.installing),
        leased: groups(|shard| shard.leased),
        hints: list(status.hints().iter().map(text)),
        health: health(status, node),
    }
}

fn shard(shard: &ShardStatus) -> String {
    let hex = |key: &Bytes| text(format!("{key:x}"));
    object! {
        group: shard.group.0,
        start: hex(&shard.range.start),
        end: hex(&shard.range.end.clone().unwrap_or_default()),
        epoch: object! { version: shard.epoch.version, conf_version: shard.epoch.conf_version },
        role: text(shard.role.as_str()),
        leader: optional(shard.leader.map(|node| node.0)),
        term: shard.term,
        last_index: shard.last_index,
        commit_index: shard.commit_index,
        applied_index: shard.applied_index,
        keys_estimate: shard.keys_estimate,
    }
}

/// The members, and the nodes that have left while shards still count on them.
fn peers(status: &Status) -> String {
    let members = status.nodes.iter().filter(|(_, state)| !state.has_left()).map(|(id, _)| id);
    let voters = status.shards.iter().flat_map(|shard| &shard.nodes);
    let all: BTreeSet<&NodeId> = members.chain(voters).chain([&status.node_id]).collect();
    list(all.into_iter().map(|id| {
        let listed = status.nodes.iter().find(|it| it.0 == *id && it.1 != MemberState::Member);
        object! {
            node_id: id.0,
            connected: *id == status.node_id || status.connected.contains(id),
            state: optional(listed.map(|(_, state)| text(state.as_str()))),
        }
    }))
}

fn health(status: &Status, node: &Node) -> String {
    let (health, zones) = (&status.health, node.router().cluster().survey().zones());
    object! {
        behind: list(health.behind.iter().map(|it| object! { group: it.group.0, entries: it.entries })),
        followers_behind: list(health.followers_behind.iter().map(|it| placed(it.group, &it.nodes))),
        leaderless: list(health.leaderless.iter().map(|(group, time)| {
            object! { group: group.0, for_ms: time.as_millis() }
        })),
        never_led: list(health.never_led.iter().map(|group| group.0)),
        links: list(health.links.iter().map(|link| object! {
            node_id: link.node.0,
            reached: link.is_reached,
            heard: link.is_heard,
            reason: optional(link.reason.as_ref().map(text)),
        })),
        open: true,
        stopping: status.state != NodeState::Running,
        stalled: list(health.stalled.iter().map(|group| group.0)),
        oldest_lock: optional(health.oldest_lock.map(|(group, age)| {
            object! { group: group.0, age_ms: age.as_millis(), stuck: health.has_stuck_lock() }
        })),
        disk_full: health.is_disk_full,
        disk_shared: health.is_disk_shared,
        disk_slow: health.is_disk_slow,
        lost_file: optional(health.lost_file.as_ref().map(|it| text(it.display().to_string()))),
        bad_blocks: list(health.bad_blocks.iter().map(|group| group.0)),
        damage: list(health.damage.iter().map(|it| {
            object! { group: it.group.0, waiting: it.is_waiting, description: text(&it.description) }
        })),
        conversion_obstacle: optional(health.conversion_obstacle.as_ref().map(text)),
        leads_nothing: list(health.leads_nothing.iter().map(text)),
        rather_follows: list(health.rather_follows.iter().map(text)),
        copies: status.copies,
        zones: list(zones.iter().map(|(id, zone)| object! { node_id: id.0, zone: text(zone) })),
        meta_group: optional(node.lanes().meta_status().map(|meta| {
            object! { conf_version: meta.epoch.conf_version, nodes: ascending(&meta.nodes) }
        })),
    }
}

fn placed(group: GroupId, nodes: &[NodeId]) -> String {
    object! { group: group.0, nodes: ascending(nodes) }
}

fn ascending(nodes: &[NodeId]) -> String {
    list(nodes.iter().map(|node| node.0).collect::<BTreeSet<_>>())
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(","))
}

fn optional(value: Option<impl Display>) -> String {
    value.map_or_else(|| "null".to_owned(), |value| value.to_string())
}

fn text(text: impl AsRef<str>) -> String {
    let mut json = String::from('"');
    for character in text.as_ref().chars() {
        match character {
            '"' | '\\' | '\0'..' ' => json += &format!("\\u{:04x}", u32::from(character)),
            _ => json.push(character),
        }
    }
    json + "\""
}

#[cfg(test)]
#[test]
fn texts_are_escaped() {
    assert_eq!(text("a \"\\\n"), r#""a \u0022\u005c\u000a""#);
}
