//! Adds nodes to and removes nodes from a running cluster, as an operator would.
//!
//! Invariant: a cluster gives its nodes ascending ids in order of their admission. So the next id is known
//! as long as one node joins at a time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use flotilla::server::admin::nodes::{NodeOrderView, NodesView};

use super::{Cluster, ClusterArgs, NodePlace, admin};

impl Cluster {
    /// Starts a node with an empty directory that joins through the others. Returns its id, which it gets
    /// when it is admitted ([`Cluster::is_admitted`]); before that no other node may join.
    ///
    /// # Errors
    ///
    /// If the binary cannot be started.
    pub fn start_joining(&mut self, args: &ClusterArgs, place: NodePlace) -> anyhow::Result<u64> {
        let known = self.servers.keys().chain(self.gone.keys());
        let id = known.max().context("a cluster has nodes")? + 1;
        let members: Vec<String> =
            self.servers.values().map(|server| server.addresses.peer.to_string()).collect();
        let listens = place.addresses.peer.to_string();
        self.add(args, id, place, &[("--join", members.join(",")), ("--peer-addr", listens)])?;
        Ok(id)
    }

    /// Starts a joining node on free ports, and waits until the cluster has admitted the node.
    ///
    /// # Errors
    ///
    /// If the node is not admitted within `timeout`, or exits.
    pub async fn join(&mut self, args: &ClusterArgs, timeout: Duration) -> anyhow::Result<u64> {
        let id = self.start_joining(args, NodePlace::loopback()?)?;
        let deadline = Instant::now() + timeout;
        while !self.is_admitted(id).await? {
            self.server_mut(id).assert_alive()?;
            if Instant::now() >= deadline {
                bail!("node {id} is not admitted within {timeout:?}\n{}", self.log_end(id));
            }
            admin::pause().await;
        }
        Ok(id)
    }

    /// True if node `id`, which was started to join, is a member of the cluster and has opened its data.
    ///
    /// # Errors
    ///
    /// If the cluster has given the node another id.
    pub async fn is_admitted(&self, id: u64) -> anyhow::Result<bool> {
        let Ok(report) = self.report(id).await else { return Ok(false) };
        if !report.health.is_some_and(|health| health.open) {
            return Ok(false);
        }
        if report.view.node_id != id {
            bail!("the new node has id {}, but {id} was the next one", report.view.node_id);
        }
        Ok(true)
    }

    /// The nodes of the cluster, as node `id` reports them.
    ///
    /// # Errors
    ///
    /// If the node does not reply.
    pub async fn members(&self, id: u64) -> anyhow::Result<NodesView> {
        let (code, body) = admin::get(self.admin_address(id), "/nodes").await?;
        admin::decode(id, "/nodes", code, &body)
    }

    /// Describes the remaining work until each shard has `voters` voters on nodes that stay and no
    /// replica has to move. `None` once the cluster has settled.
    ///
    /// # Errors
    ///
    /// If a running node does not reply.
    pub async fn unsettled(&self, voters: usize) -> anyhow::Result<Option<String>> {
        let running = self.running();
        let [first, ..] = running[..] else { bail!("no node runs") };
        let members = self.members(first).await?;
        if let Some(reason) = members.unchangeable {
            return Ok(Some(reason));
        }
        let listed = members.nodes.iter().filter(|node| node.state != "removed");
        for node in listed {
            let is_lost = node.state == "lost";
            if node.left_to_move > 0 || node.learners > 0 || !(is_lost || node.state == "member") {
                let waits = node.waits_for.as_deref().unwrap_or("replicas move");
                return Ok(Some(format!("node {} is {}: {waits}", node.node_id, node.state)));
            }
        }
        let mut shards = BTreeSet::new();
        for node in &running {
            for shard in self.status(*node).await?.placement {
                if shard.nodes.len() != voters {
                    let (group, count) = (shard.group, shard.nodes.len());
                    return Ok(Some(format!("node {node}: shard {group} has {count} voters")));
                }
                shards.insert(shard.group);
            }
        }
        let missing = (self.layout().shards() as usize).saturating_sub(shards.len());
        Ok((missing > 0).then(|| format!("no node reports {missing} of the shards")))
    }

    /// Sends an operator's membership command to node `id`.
    ///
    /// # Errors
    ///
    /// If the node does not reply, or refuses.
    pub async fn order_members(&self, id: u64, order: NodeOrderView) -> anyhow::Result<NodesView> {
        let json = serde_json::to_string(&order)?;
        let (code, body) = admin::post(self.admin_address(id), "/nodes", json).await?;
        admin::decode(id, "/nodes", code, &body)
    }

    /// Kills node `id` (SIGKILL) if it still runs, and deletes its data. The node is never
    /// restarted.
    ///
    /// # Errors
    ///
    /// If the directory cannot be deleted.
    pub fn discard(&mut self, id: u64) -> anyhow::Result<()> {
        let mut server = self.servers.remove(&id).expect("the id is one of nodes()");
        server.kill();
        let data = server.data_directory.clone();
        self.gone.insert(id, server);
        std::fs::remove_dir_all(&data).with_context(|| format!("cannot delete {}", data.display()))
    }

    /// The log files of all nodes, including nodes that left.
    pub fn logs(&self) -> impl Iterator<Item = (u64, &std::path::Path)> {
        self.servers.values().chain(self.gone.values()).map(|server| (server.id, &*server.log))
    }
}
