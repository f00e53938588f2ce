//! Implements the Redis server's backend traits for `Engine`.

use crate::engine::Engine;
use crate::host::Host;
use crate::upgrade::UpgradeStatus;
use flotilla_redis::{
    CallCursors, NodeAccess, ServedNode, ServerFacts, ServerInfo, Subscriptions, UserScoping,
};
use flotilla_router::cluster::users::Users;
use flotilla_shard::diagnosis::Diagnosis;
use flotilla_shard::{FORMAT_10, FORMAT_20, FORMAT_WITH_USERS, Format, Role, ShardStatus};
use std::net::IpAddr;
use std::sync::Arc;

impl ServedNode for Engine {
    fn is_node(&self) -> bool {
        self.first_node().is_some()
    }

    fn access(&self) -> NodeAccess {
        let limits = self.limits();
        NodeAccess {
            router: Host::router(self).clone(),
            registry: self.registry().clone(),
            handles: self.handles().to_vec(),
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
            request_timeout: self.request_timeout(),
        }
    }
}

impl ServerInfo for Engine {
    fn subscriptions(&self) -> Arc<Subscriptions> {
        self.scripts().map(|scripts| scripts.0.redis.subscriptions().clone()).unwrap_or_default()
    }

    fn call_cursors(&self) -> Arc<CallCursors> {
        self.scripts().map(|scripts| scripts.0.redis.cursors().clone()).unwrap_or_default()
    }

    fn disk_reserve_bytes(&self) -> Option<u64> {
        self.first_node().map(|node| node.disk_reserve_bytes)
    }

    fn diagnosis(&self) -> Arc<Diagnosis> {
        self.lanes().map(|lanes| lanes.diagnosis().clone()).unwrap_or_default()
    }

    fn host(&self) -> String {
        let own = self.status().node_id;
        let list = Host::router(self).cluster().nodes();
        let address = list.and_then(|list| Some(list.nodes.get(&own)?.address.clone()));
        let host =
            address.as_deref().and_then(|it| it.rsplit_once(':')).map_or("", |(host, _)| host);
        let ip: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
        // A loopback or unspecified address is useless to a client on another machine.
        match ip.is_some_and(|ip| ip.is_loopback() || ip.is_unspecified()) {
            true => String::new(),
            false => host.trim_matches(['[', ']']).to_owned(),
        }
    }

    fn has_databases(&self) -> bool {
        self.upgrade_status().iter().all(|node| node.is_new || node.risen >= FORMAT_10)
    }

    fn is_informed(&self) -> bool {
        self.upgrade_status().iter().all(|node| node.is_informed)
    }

    fn users(&self) -> Arc<Users> {
        Host::router(self).cluster().users().clone()
    }

    fn has_users(&self) -> bool {
        self.upgrade_status().iter().all(|node| node.is_new || node.risen >= FORMAT_WITH_USERS)
    }

    fn user_scoping(&self) -> UserScoping {
        let nodes = self.upgrade_status();
        if nodes.iter().all(|node| node.risen >= FORMAT_20) {
            let since_ms = nodes.iter().map(|node| node.shared_sessions_until_ms).max();
            return UserScoping::On { since_ms: since_ms.unwrap_or(0) };
        }
        // No member is upgraded before all members are marked with the new format, but a node that
        // has just joined was not yet a member at that check.
        let has_joined =
            |node: &UpgradeStatus| !node.is_informed && node.marked < FORMAT_WITH_USERS;
        match nodes.iter().any(|node| node.marked >= FORMAT_20 || node.is_new || has_joined(node)) {
            true => UserScoping::Changing,
            false => UserScoping::Off,
        }
    }

    fn has_calls(&self) -> bool {
        Host::router(self).cluster().has_format(FORMAT_10) || self.has_databases()
    }

    fn has_whole_steps(&self) -> bool {
        Host::router(self).cluster().has_format(FORMAT_20)
    }

    fn leaders_read(&self, format: Format) -> bool {
        // A member that was never connected counts as down, and is ignored, once this node knows
        // the leaders of its shards.
        let knows_leaders = || self.status().shards.iter().all(|shard| shard.leader.is_some());
        let reads = |reads: Option<Format>| reads.map_or_else(knows_leaders, |it| it >= format);
        Host::router(self).cluster().has_format(format)
            || self.upgrade_status().iter().all(|node| {
                node.is_new || node.risen >= format || node.members.iter().all(|(_, it)| reads(*it))
            })
    }

    fn has_notifications(&self) -> bool {
        let has_risen = |risen| risen >= flotilla_shard::FORMAT_19;
        self.upgrade_status().iter().all(|node| node.is_new || has_risen(node.risen))
    }

    fn end_scripts(&self) -> bool {
        self.scripts().is_some_and(|scripts| scripts.0.redis.kill())
    }

    fn facts(&self) -> ServerFacts {
        let status = self.status();
        let count = |wanted: fn(&ShardStatus) -> bool| {
            status.shards.iter().filter(|shard| wanted(shard)).count() as u64
        };
        ServerFacts {
            node_id: status.node_id.0,
            cluster_name: status.cluster_name.clone(),
            shards: status.shards.len() as u64,
            shards_led: count(|shard| shard.role == Role::Leader),
            shards_leaderless: count(|shard| shard.leader.is_none()),
            nodes_connected: status.connected.len() as u64,
            // A majority of the replicas has every acknowledged write; the leader is one of them.
            replicas_certain: status
                .shards
                .iter()
                .map(|shard| shard.nodes.len() as u64 / 2)
                .min()
                .unwrap_or(0),
            keys_estimate: status.shards.iter().map(|shard| shard.keys_estimate).sum(),
            expired_keys: self.expired_keys(),
        }
    }
}
