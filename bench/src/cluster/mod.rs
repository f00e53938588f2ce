//! Starts, monitors, kills and restarts server processes.
//!
//! Invariants:
//!
//! * Only processes started here receive signals, by their ids, and all of them have ended when a
//!   [`Cluster`] is dropped.
//! * A node keeps its ports and its directory over restarts.
//! * The id of a node that left is never used again.
//! * Waiting polls until a deadline; if a process ends, the wait fails with the end of its log.
//!
//! What is absent: clients.

mod admin;
mod control_groups;
mod cpu_groups;
mod delay;
pub mod handovers;
mod members;
mod memory_groups;
mod options;
mod placement;
mod ports;
mod process;
pub mod proxy;
mod rest;

pub use cpu_groups::{CpuGroups, Quota};
pub(crate) use delay::DelayedLinks;
#[doc(hidden)]
pub use memory_groups::MemoryGroups;
pub use options::{ClusterArgs, Layout};
pub use placement::{NodePlace, Placement};
pub(crate) use ports::free_ports;
pub(crate) use process::log_end;
pub use process::{Addresses, Server};
pub use rest::{Leaderships, Rest};

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use flotilla::server::admin::health::NodeReport;
use flotilla::server::admin::upgrade::{OrderName, OrderView, UpgradeView};
use flotilla::server::admin::verify::{VerifyOrderView, VerifyView};
use flotilla::server::admin::view::{NodeView, ShardView};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::cluster::proxy::Proxies;
use crate::measure::sampling::{Sample, metric};

/// Timeout until all nodes of a cluster are ready. Starting takes less than a second; replaying a
/// full journal on a busy machine may take many.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of a clean stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two questions about the progress of a comparison.
const VERIFY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Running server processes.
pub struct Cluster {
    servers: BTreeMap<u64, Server>,
    /// Nodes that have left the cluster for good.
    gone: BTreeMap<u64, Server>,
    directory: Option<TempDir>,
    layout: Layout,
    proxies: Option<Proxies>,
    _links: DelayedLinks,
}

impl Cluster {
    /// Starts a cluster in a new directory and waits until every node is ready.
    ///
    /// # Errors
    ///
    /// If the binary cannot be started, or a node ends or is not ready in time.
    pub async fn start(args: &ClusterArgs) -> anyhow::Result<Cluster> {
        Cluster::start_at(args, Placement::loopback(args.nodes)?).await
    }

    /// As [`Cluster::start`], with [`Proxies`] between the nodes.
    ///
    /// # Errors
    ///
    /// As [`Cluster::start`], and if there are no ports for the proxies.
    pub async fn start_through_proxies(args: &ClusterArgs) -> anyhow::Result<Cluster> {
        Cluster::start_at(args, Placement::loopback(args.nodes)?.through_proxies().await?).await
    }

    /// As [`Cluster::start_at`], on links with this `round_trip` time.
    pub(crate) async fn start_delayed(
        args: &ClusterArgs,
        mut placement: Placement,
        round_trip: Duration,
    ) -> anyhow::Result<Cluster> {
        let mut links = DelayedLinks::default();
        for node in placement.addresses.values_mut() {
            node.peer = links.add(node.peer, round_trip).await?;
        }
        let mut cluster = Cluster::start_at(args, placement).await?;
        cluster._links = links;
        Ok(cluster)
    }

    /// As [`Cluster::start`], with the addresses and directories of `placement`.
    ///
    /// # Errors
    ///
    /// As [`Cluster::start`].
    pub async fn start_at(args: &ClusterArgs, placement: Placement) -> anyhow::Result<Cluster> {
        let layout = args.layout()?;
        let directory = args.fresh_directory()?;
        let Placement { addresses, proxies, mut data_directories, mut wrappers } = placement;
        // Nodes dial the proxies as `localhost`, while each node itself listens on a different
        // address.
        let peers = addresses.iter().map(|(id, node)| {
            match proxies.is_some() || node.peer.ip() == proxy::BEHIND {
                true => format!("{id}=localhost:{}", node.peer.port()),
                false => format!("{id}={}", node.peer),
            }
        });
        let peers = peers.collect::<Vec<_>>().join(",");
        let mut cluster = Cluster {
            servers: BTreeMap::new(),
            gone: BTreeMap::new(),
            directory: Some(directory),
            layout: layout.clone(),
            proxies,
            _links: DelayedLinks::default(),
        };
        for (id, addresses) in addresses {
            let shards = match &layout {
                Layout::Even(shards) => ("--shards", shards.to_string()),
                Layout::SplitAt(keys) => ("--split-at", keys.clone()),
            };
            let flags = [
                ("--node-id", id.to_string()),
                ("--peers", peers.clone()),
                ("--peer-addr", addresses.peer.to_string()),
                shards,
            ];
            let wrapper = wrappers.remove(&id).unwrap_or_default();
            let place = NodePlace { addresses, data: data_directories.remove(&id), wrapper };
            cluster.add(args, id, place, &flags)?;
        }
        cluster.wait_ready(READY_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Starts a process as node `id`; `flags` say how it becomes a member.
    fn add(
        &mut self,
        args: &ClusterArgs,
        id: u64,
        place: NodePlace,
        flags: &[(&str, String)],
    ) -> anyhow::Result<()> {
        let (binary, subcommand) = args.server()?;
        let NodePlace { addresses, data, wrapper } = place;
        let data = data.unwrap_or_else(|| self.directory().join(format!("node-{id}")));
        let common = [
            ("--cluster-name", "bench".to_owned()),
            ("--data-dir", data.display().to_string()),
            ("--resp-addr", addresses.resp.to_string()),
            ("--admin-addr", addresses.admin.to_string()),
        ];
        let mut arguments = vec![subcommand.to_owned()];
        // The server refuses a flag that is given twice.
        let common =
            common.iter().filter(|(flag, _)| !args.server_args.iter().any(|it| it == flag));
        for (flag, value) in common.chain(flags) {
            arguments.extend([(*flag).to_owned(), value.clone()]);
        }
        arguments.extend(args.server_args.iter().cloned());
        let log = self.directory().join(format!("node-{id}.log"));
        let mut server = Server::new(id, binary, arguments, addresses, data, log).wrapped(wrapper);
        server.spawn()?;
        self.servers.insert(id, server);
        Ok(())
    }

    /// How the key space is split into shards.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The proxies between the nodes, if there are any.
    pub fn proxies(&self) -> Option<&Proxies> {
        self.proxies.as_ref()
    }

    /// Current memory and disk usage of node `id`.
    ///
    /// # Errors
    ///
    /// If the node is not running.
    pub fn sample(&self, id: u64) -> anyhow::Result<Sample> {
        let process = self.server(id).process().with_context(|| format!("node {id} is down"))?;
        Sample::take(process, self.data_directory(id))
    }

    /// Resident memory of the largest node.
    ///
    /// # Errors
    ///
    /// If a node does not run.
    pub fn resident_bytes_max(&self) -> anyhow::Result<u64> {
        self.servers.keys().try_fold(0, |most, id| Ok(self.sample(*id)?.resident_bytes.max(most)))
    }

    /// The text of node `id`'s `/metrics`.
    ///
    /// # Errors
    ///
    /// If the node does not reply.
    pub async fn metrics(&self, id: u64) -> anyhow::Result<String> {
        let (code, body) = admin::get(self.admin_address(id), "/metrics").await?;
        if code != 200 {
            bail!("node {id} returned {code} for /metrics");
        }
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// The sum of the series `name` over the running nodes.
    ///
    /// # Errors
    ///
    /// If a node does not reply.
    pub async fn metric_sum(&self, name: &str) -> anyhow::Result<f64> {
        let mut sum = 0.0;
        for node in self.running() {
            sum += metric(&self.metrics(node).await?, name).unwrap_or(0.0);
        }
        Ok(sum)
    }

    /// Has node `id` compare all replicas, and waits for the result.
    ///
    /// # Errors
    ///
    /// If the node does not reply, or refuses.
    pub async fn verify(&self, id: u64) -> anyhow::Result<VerifyView> {
        let (address, order) = (self.admin_address(id), VerifyOrderView::Start);
        let mut reply = admin::post(address, "/verify", serde_json::to_string(&order)?).await?;
        loop {
            let view: VerifyView = admin::decode(id, "/verify", reply.0, &reply.1)?;
            if !view.running {
                return Ok(view);
            }
            tokio::time::sleep(VERIFY_POLL_INTERVAL).await;
            reply = admin::get(address, "/verify").await?;
        }
    }

    /// The parent of the nodes' directories and logs.
    pub fn directory(&self) -> &Path {
        self.directory.as_ref().expect("only keep() takes it, and consumes the cluster").path()
    }

    /// The data directory of node `id`.
    pub fn data_directory(&self, id: u64) -> &Path {
        &self.server(id).data_directory
    }

    /// The log of node `id`, over all its starts.
    pub fn log(&self, id: u64) -> &Path {
        &self.server(id).log
    }

    /// The last lines of node `id`'s log.
    pub fn log_end(&self, id: u64) -> String {
        self.server(id).log_end()
    }

    /// The process id of node `id` while it runs.
    pub fn process(&self, id: u64) -> Option<u32> {
        self.server(id).process()
    }

    /// Stops the cluster but keeps its directories for inspection.
    pub fn keep(mut self) -> std::path::PathBuf {
        self.kill_all();
        self.directory.take().expect("only keep() takes it").keep()
    }

    /// The ids of all nodes, running or not, except those that left.
    pub fn nodes(&self) -> Vec<u64> {
        self.servers.keys().copied().collect()
    }

    /// The nodes that were started, and not stopped or killed by this harness.
    pub fn running(&self) -> Vec<u64> {
        self.servers.values().filter(|server| server.is_started()).map(|server| server.id).collect()
    }

    /// The address for Redis clients of node `id`.
    pub fn resp_address(&self, id: u64) -> SocketAddr {
        self.server(id).addresses.resp
    }

    /// The addresses for Redis clients of all nodes, in order of their ids.
    pub fn resp_addresses(&self) -> Vec<SocketAddr> {
        self.servers.values().map(|server| server.addresses.resp).collect()
    }

    /// The peer addresses of all nodes, in order of their ids. Clients without data connect to them
    /// too.
    pub fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.servers.values().map(|server| server.addresses.peer).collect()
    }

    /// The admin address of node `id`.
    pub fn admin_address(&self, id: u64) -> SocketAddr {
        self.server(id).addresses.admin
    }

    /// The process ids of all running nodes.
    pub fn processes(&self) -> Vec<u32> {
        self.servers.values().filter_map(Server::process).collect()
    }

    /// Kills node `id` (SIGKILL) and returns the time just before.
    pub fn kill(&mut self, id: u64) -> Instant {
        let at = Instant::now();
        self.server_mut(id).kill();
        at
    }

    /// Kills all nodes (SIGKILL) and returns the time just before the first. All signals are sent
    /// before any node is waited for.
    pub fn kill_all(&mut self) -> Instant {
        let at = Instant::now();
        for server in self.servers.values_mut() {
            server.send_kill();
        }
        for server in self.servers.values_mut() {
            server.kill();
        }
        at
    }

    /// Pauses node `id` (SIGSTOP) until [`Cluster::resume`] is called or the process is killed.
    ///
    /// # Errors
    ///
    /// If the node is not running.
    pub fn pause(&self, id: u64) -> anyhow::Result<()> {
        self.server(id).send(Signal::STOP)
    }

    /// Resumes node `id` (SIGCONT).
    ///
    /// # Errors
    ///
    /// If the node is not running.
    pub fn resume(&self, id: u64) -> anyhow::Result<()> {
        self.server(id).send(Signal::CONT)
    }

    /// The exit status of node `id` if it ended by itself; returned once.
    ///
    /// # Errors
    ///
    /// If the operating system cannot report the status.
    pub fn take_exit(&mut self, id: u64) -> anyhow::Result<Option<ExitStatus>> {
        self.server_mut(id).take_exit()
    }

    /// True if node `id` reports that it is ready.
    pub async fn is_ready(&self, id: u64) -> bool {
        self.server(id).is_ready().await
    }

    /// Stops node `id` (SIGTERM) and waits for its process to exit.
    ///
    /// # Errors
    ///
    /// If the node does not stop in time, or not cleanly.
    pub async fn stop(&mut self, id: u64) -> anyhow::Result<()> {
        self.server_mut(id).terminate(STOP_TIMEOUT).await
    }

    /// Stops all running nodes.
    ///
    /// # Errors
    ///
    /// If a node does not stop in time, or not cleanly.
    pub async fn stop_all(&mut self) -> anyhow::Result<()> {
        for id in self.running() {
            self.stop(id).await?;
        }
        Ok(())
    }

    /// Starts node `id` again on its directory and ports; does not wait until it is ready.
    ///
    /// # Errors
    ///
    /// If the binary cannot be started.
    pub fn restart(&mut self, id: u64) -> anyhow::Result<()> {
        self.server_mut(id).spawn()
    }

    /// Lets node `id` accept whichever shards its directory has, from its next start on.
    pub(crate) fn forget_layout(&mut self, id: u64) {
        self.server_mut(id).remove_flag(&["--shards", "--split-at"]);
    }

    /// Uses another release for node `id` from its next start on.
    ///
    /// # Errors
    ///
    /// If the binary does not exist.
    pub fn set_release(&mut self, id: u64, release: &ClusterArgs) -> anyhow::Result<()> {
        let (binary, subcommand) = release.server()?;
        self.server_mut(id).set_release(binary, subcommand);
        Ok(())
    }

    /// The progress of node `id` towards the next format.
    ///
    /// # Errors
    ///
    /// If the node does not reply, or its release does not support this request.
    pub async fn upgrade(&self, id: u64) -> anyhow::Result<UpgradeView> {
        let (code, body) = admin::get(self.admin_address(id), "/upgrade").await?;
        admin::decode(id, "/upgrade", code, &body)
    }

    /// Sends an operator's upgrade command to node `id`.
    ///
    /// # Errors
    ///
    /// If the node does not reply, or refuses.
    pub async fn order_upgrade(&self, id: u64, order: OrderName) -> anyhow::Result<UpgradeView> {
        let json = serde_json::to_string(&OrderView { order })?;
        let (code, body) = admin::post(self.admin_address(id), "/upgrade", json).await?;
        admin::decode(id, "/upgrade", code, &body)
    }

    /// Waits until every running node reports that it is ready.
    ///
    /// # Errors
    ///
    /// If the wait exceeds `timeout`, or a node exits.
    pub async fn wait_ready(&mut self, timeout: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        for server in self.servers.values_mut().filter(|server| server.is_started()) {
            server.wait_ready(deadline).await?;
        }
        Ok(())
    }

    /// Waits until node `id` has applied all entries that the leaders of its shards have committed.
    /// Requires that no new entries are committed.
    ///
    /// # Errors
    ///
    /// If the wait exceeds `timeout`, or a node exits.
    pub async fn wait_caught_up(&mut self, id: u64, timeout: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let leaders = self.leaders().await?;
            let status = self.status(id).await?;
            let behind = status.shards.iter().find(|shard| {
                leaders.get(&shard.group).is_none_or(|leader| {
                    shard.leader.is_none() || shard.applied_index != leader.commit_index
                })
            });
            let Some(behind) = behind else { return Ok(()) };
            if Instant::now() >= deadline {
                let leader = leaders.get(&behind.group);
                bail!("node {id} does not catch up: it has {behind:?}, the leader {leader:?}");
            }
            self.server_mut(id).assert_alive()?;
            admin::pause().await;
        }
    }

    /// The status of node `id`.
    ///
    /// # Errors
    ///
    /// If the node does not reply.
    pub async fn status(&self, id: u64) -> anyhow::Result<NodeView> {
        Ok(self.report(id).await?.view)
    }

    /// The status of node `id` with its health.
    ///
    /// # Errors
    ///
    /// If the node does not reply.
    pub async fn report(&self, id: u64) -> anyhow::Result<NodeReport> {
        let (code, body) = admin::get(self.admin_address(id), "/status").await?;
        if code != 200 {
            bail!("node {id} returned {code} for /status");
        }
        serde_json::from_slice(&body)
            .with_context(|| format!("node {id}: /status is not in the expected format"))
    }

    /// The leader of each group among the running nodes. If two nodes claim to lead, the one with
    /// the higher term counts.
    ///
    /// # Errors
    ///
    /// If a running node does not reply.
    pub async fn leaders(&self) -> anyhow::Result<BTreeMap<u64, ShardLeader>> {
        let mut leaders: BTreeMap<u64, ShardLeader> = BTreeMap::new();
        for node in self.running() {
            for shard in self.status(node).await?.shards {
                let newest = leaders.get(&shard.group).is_none_or(|known| known.term < shard.term);
                if shard.role == "leader" && newest {
                    leaders.insert(shard.group, ShardLeader::new(node, &shard));
                }
            }
        }
        Ok(leaders)
    }

    /// The node that leads the most shards, if any leads.
    ///
    /// # Errors
    ///
    /// If a running node does not reply.
    pub async fn leader_of_most(&self) -> anyhow::Result<Option<u64>> {
        let mut led: BTreeMap<u64, usize> = BTreeMap::new();
        for leader in self.leaders().await?.values() {
            *led.entry(leader.node).or_default() += 1;
        }
        Ok(led.into_iter().max_by_key(|(_, shards)| *shards).map(|(node, _)| node))
    }

    fn server(&self, id: u64) -> &Server {
        self.servers.get(&id).expect("the id is one of nodes()")
    }

    fn server_mut(&mut self, id: u64) -> &mut Server {
        self.servers.get_mut(&id).expect("the id is one of nodes()")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// A shard as reported by its leader.
#[derive(Clone, Debug)]
pub struct ShardLeader {
    /// The leader's node id.
    pub node: u64,
    /// The leader's term.
    pub term: u64,
    /// The leader's commit index.
    pub commit_index: u64,
    /// The shard's first key, in hex.
    pub start: String,
}

impl ShardLeader {
    fn new(node: u64, shard: &ShardView) -> ShardLeader {
        let (term, commit_index) = (shard.term, shard.commit_index);
        ShardLeader { node, term, commit_index, start: shard.start.clone() }
    }
}
