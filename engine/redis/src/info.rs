//! The state of the node that `INFO` reports.

use super::cursor::CallCursors;
use super::pubsub::Subscriptions;
use flotilla_router::cluster::users::{UserList, Users};
use flotilla_shard::diagnosis::Diagnosis;
use std::sync::Arc;
use std::time::Instant;

/// The version of Redis whose replies are reproduced; clients enable features by it.
pub const REDIS_VERSION: &str = "7.0.15";

/// Provides the state of the node.
pub trait ServerInfo: Send + Sync + 'static {
    /// The current state. Called by `INFO`: it must not block.
    fn facts(&self) -> ServerFacts;

    /// True if databases other than 0 can be used: earlier releases would mix up their keys.
    fn has_databases(&self) -> bool {
        true
    }

    /// False while [`ServerInfo::has_databases`] may be out of date: the node has joined or
    /// restarted, and has not heard from another node yet.
    fn is_informed(&self) -> bool {
        true
    }

    /// The users of the cluster. Called once.
    fn users(&self) -> Arc<Users> {
        let users = Users::default();
        users.receive(UserList::default());
        Arc::new(users)
    }

    /// True if users can be created: earlier releases would let everyone in.
    fn has_users(&self) -> bool {
        true
    }

    /// Whether all nodes keep the sessions and cursors of each user apart from those of the others.
    fn user_scoping(&self) -> UserScoping {
        UserScoping::On { since_ms: 0 }
    }

    /// True if the shards' format supports calls, whose writes the leader computes and logs.
    fn has_calls(&self) -> bool {
        true
    }

    /// True if shards abort a whole transaction when one of its steps exceeds a size limit.
    fn has_whole_steps(&self) -> bool {
        true
    }

    /// True if no leader runs a release from before `format`. Called by `EXEC`: it must be quick.
    fn leaders_read(&self, _format: flotilla_shard::Format) -> bool {
        true
    }

    /// True if keyspace notifications can be turned on: leaders of earlier releases would refuse the writes.
    fn has_notifications(&self) -> bool {
        true
    }

    /// The host of the address by which the other nodes reach this one; empty if it is not known.
    fn host(&self) -> String {
        String::new()
    }

    /// The Pub/Sub subscriptions of the node's clients. Called once.
    fn subscriptions(&self) -> Arc<Subscriptions> {
        Arc::default()
    }

    /// The link by which the node's scripts reach the server's `SCAN` cursors. Called once.
    fn call_cursors(&self) -> Arc<CallCursors> {
        Arc::default()
    }

    /// The node's diagnostics for operators, such as slow requests and latency spikes. Called once.
    fn diagnosis(&self) -> Arc<Diagnosis> {
        Arc::default()
    }

    /// The free space below which the node refuses new data; `None` if it is not known.
    fn disk_reserve_bytes(&self) -> Option<u64> {
        None
    }

    /// Kills the Lua scripts that are running on the node. Returns false if there is none.
    fn end_scripts(&self) -> bool {
        false
    }
}

/// Whether sessions of `FLOTILLA.ONCE` and cursors of `SCAN` belong to one user. All nodes must treat them alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UserScoping {
    /// All users share sessions and cursors, as on nodes of earlier releases, which the cluster may
    /// still have.
    Off,
    /// An upgrade is in progress, and other nodes may already scope by user.
    Changing,
    /// Each user has its own sessions and cursors.
    On {
        /// The time until which users may have shared sessions, in milliseconds since the Unix
        /// epoch; 0 if they never did.
        since_ms: u64,
    },
}

/// The state of a node at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFacts {
    /// The node's id.
    pub node_id: u64,
    /// The cluster's name.
    pub cluster_name: String,
    /// Shards that have a replica on this node.
    pub shards: u64,
    /// Shards led by this node.
    pub shards_led: u64,
    /// Shards without a known leader.
    pub shards_leaderless: u64,
    /// Other nodes that this one is connected to.
    pub nodes_connected: u64,
    /// Replicas besides the first that are guaranteed to have every acknowledged write.
    pub replicas_certain: u64,
    /// Estimated number of keys in the shards that have a replica here.
    pub keys_estimate: u64,
    /// Keys that leaders on this node have removed because they had expired.
    pub expired_keys: u64,
}

/// Identity of one run of the server, for `INFO`.
#[derive(Debug)]
pub struct ServerStart {
    /// The start of the server.
    pub started: Instant,
    /// Random, in hex; different after each start.
    pub run_id: String,
}

/// Formats `bytes` in Redis's human-readable form, such as `1.50M`.
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [(&str, u64); 4] =
        [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)];
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.2}{name}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_for_people() {
        let table =
            [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (1_572_864, "1.50M"), (5 << 30, "5.00G")];
        for (bytes, shown) in table {
            assert_eq!(human_bytes(bytes), shown);
        }
    }
}
