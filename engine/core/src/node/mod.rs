//! A node: starts, connects and stops all its parts.
//!
//! A node starts from the disk upwards: directory, bootstrap record, lanes, journal, store,
//! transport, router, and last the replicas, so that no message is sent before the state that it
//! depends on is restored. It stops in the reverse order.
//!
//! * [`assemble`] starts the parts, [`stop`] stops them; [`bootstrap`] determines the cluster, [`join`] enters
//!   one that exists, and [`founders`] chooses between the two.
//! * [`peer_port`] opens the port for other nodes, and [`client_admission`] admits clients without data there.
//! * [`control_plane`] keeps the membership and places the shards.
//! * [`shared_settings`] compares the size limits with those of other nodes, [`clock_skew`] the clocks.
//! * [`leader_balance`] spreads leaders, [`upgrade`] changes the data format.
//! * [`calls`] runs procedures and the calls of Redis clients, and [`scripts`] is its handle for servers.
//!
//! Invariants:
//!
//! * No replica starts before its first record is durable in the journal.
//! * After a failure of journal or store, or a panic of a replica, the node halts: it sends nothing any
//!   more, and reports the reason through [`Node::failure`].
//!
//! What is absent: the public API, configuration files, and the servers.

mod assemble;
mod block_watch;
pub(crate) mod bootstrap;
pub(crate) mod calls;
mod client_admission;
mod clock_skew;
mod control_plane;
mod file_watch;
mod founders;
mod join;
mod leader_balance;
mod other_nodes;
mod peer_port;
pub(crate) mod scripts;
pub(crate) mod shared_settings;
mod stop;
mod upgrade;

use self::assemble::{SetAsideFactory, assemble, start_lanes};
use self::scripts::Scripts;
use crate::background::run_on;
use crate::config::node_options::{Network, NodeOptions};
use crate::data::directory::Directory;
use crate::data::lists;
use crate::error::Error;
use crate::health::{Health, HealthSource};
use crate::identity::duplicate_node::{self, StoredMembership};
use crate::options::Limits;
use crate::status::Status;
use crate::upgrade::{UpgradeOrder, UpgradeStatus};
pub(crate) use bootstrap::bootstrap_together;
use control_plane::PeerPort;
pub(crate) use control_plane::node_list::NodeChanges;
pub(crate) use control_plane::placement_state::PlacementState;
use flotilla_router::Router;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_router::cluster::membership::{MemberState, NodeList};
use flotilla_router::transport::PeerStatus;
use flotilla_shard::{GroupId, KeyRange, Lanes, META_GROUP, NodeId, ShardStatus};
pub use join::{check_not_removed, has_asked as has_asked_to_join};
use parking_lot::Mutex;
use peer_port::PortOpener;
use prometheus::Registry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use stop::NodeServices;
use tokio::sync::watch;
use upgrade::UpgradeHandle;

/// Members of a cluster reconnect to a missing node within this time.
const CLAIMS_AWAITED: Duration = Duration::from_millis(400);

/// How long a starting node waits for each peer to answer before it counts as unreachable.
const PEERS_AWAITED: Duration = Duration::from_secs(1);

/// How long a starting node waits for the user list. By then other nodes have normally reported it,
/// or the stored list is used.
const USERS_AWAITED: Duration = Duration::from_millis(1500);

/// A running node. Dropping it stops it without a last checkpoint.
pub(crate) struct Node {
    id: NodeId,
    router: Router,
    lanes: Lanes,
    fatal: watch::Receiver<Option<String>>,
    scripts: Scripts,
    cluster_id: u64,
    cluster_name: String,
    directory: PathBuf,
    port: PeerPort,
    health: HealthSource,
    /// Dropped at the shutdown, since it keeps threads alive.
    parts: Mutex<Option<NodeHandles>>,
    running: Mutex<Option<NodeServices>>,
    /// True if the process exits after the shutdown: see [`stop`].
    ends_with_process: AtomicBool,
    is_temporary: bool,
    /// The pace of the comparisons that this node drives.
    pub(crate) verify_bytes_per_second: u64,
    /// With less free disk space than this, the node refuses new data.
    #[cfg(feature = "redis")]
    pub(crate) disk_reserve_bytes: u64,
}

/// Handles to the parts of a running node that serve operator commands.
#[derive(Clone)]
struct NodeHandles {
    upgrade: UpgradeHandle,
    changes: NodeChanges,
    opener: PortOpener,
}

impl Node {
    /// Starts a single node, or one that reaches its peers over sockets. For a new cluster this returns
    /// once all nodes have agreed on the bootstrap record.
    pub(crate) async fn start(
        mut options: NodeOptions,
        limits: Limits,
        registry: Registry,
        set_aside: SetAsideFactory,
    ) -> Result<Node, Error> {
        let lanes = start_lanes(&options, 1)?;
        let (directory, record) = Node::bootstrap(&mut options, &lanes).await?;
        let founds = directory.boot() == 1
            && record.nodes.keys().eq([&options.node_id])
            && matches!(&options.network, Network::Open { join, .. } if join.is_empty());
        let node = assemble(options, limits, directory, record, lanes, registry, set_aside).await?;
        if founds {
            node.await_claims().await;
        }
        node.await_peers().await;
        node.await_users().await;
        Ok(node)
    }

    /// Waits briefly for nodes of another cluster to claim this node as their member, which means
    /// that it has lost its data directory. Its clients are then refused from the very beginning.
    async fn await_claims(&self) {
        let (until, port) = (Instant::now() + CLAIMS_AWAITED, self.port.clone());
        let is_claimed = || port.get().is_some_and(|port| port.claim().is_some());
        let waiting = async {
            while !is_claimed() && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if is_claimed() {
                // Wait until the control plane thread, which polls several times a second, refuses
                // clients.
                while is_claimed() && !self.router.is_unfit() && !self.lanes.is_halted() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        };
        run_on(&self.lanes, waiting).await;
    }

    /// Waits until each other node has answered or is known to be unreachable. The cluster may have
    /// been force-recovered without this node and others that form a majority of the old cluster,
    /// and they must serve nothing before they have heard of that.
    async fn await_peers(&self) {
        let (until, port) = (Instant::now() + PEERS_AWAITED, self.port.clone());
        let waiting = async move {
            let has_heard = || port.get().is_none_or(|port| port.has_heard_all());
            while !has_heard() && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        run_on(&self.lanes, waiting).await;
    }

    /// Waits up to `USERS_AWAITED` until the node has the cluster's user list; until then its
    /// servers refuse all clients. If its stored list is lost, getting one may take longer than
    /// this wait.
    async fn await_users(&self) {
        let (until, users) =
            (Instant::now() + USERS_AWAITED, self.router.cluster().users().clone());
        let waiting = async move {
            while users.serial() == 0 && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        run_on(&self.lanes, waiting).await;
    }

    /// Opens the directory, and finds the cluster that it belongs to, or creates or joins one.
    async fn bootstrap(
        options: &mut NodeOptions,
        lanes: &Lanes,
    ) -> Result<(Directory, BootstrapRecord), Error> {
        if !options.founders.is_empty() {
            if let Some(founded) = founders::enter_cluster(options, lanes).await? {
                return Ok(founded);
            }
        } else if let Network::Open { listener, join } = &options.network
            && !join.is_empty()
            // A service uses the same command line at every start, so join only if the directory
            // has no identity yet.
            && Directory::identity(&options.directory)?.is_none()
        {
            options.node_id = join::join_cluster(options, listener, join, lanes).await?;
        }
        join::check_not_joining(&options.directory)?;
        if options.alone.is_none() {
            check_not_removed(&options.directory)?;
        }
        duplicate_node::check(options, lanes, || stored_membership(&options.directory)).await?;
        let mut directory = Directory::open(&options.directory, options.node_id)?;
        if let Some(list) = lists::nodes(&options.directory)? {
            let record = bootstrap::record_of_member(options, &directory, &list)?;
            return Ok((directory, record));
        }
        let record = match &options.network {
            Network::Tcp { listener, peers } => {
                let agreed =
                    bootstrap::agree(options, &mut directory, lanes, listener, peers).await;
                agreed.map_err(|error| Error::Cluster(error.to_string()))?
            }
            Network::Alone | Network::Open { .. } | Network::Local(_) => {
                bootstrap::bootstrap_together(&[&*options], &mut [&mut directory])?
            }
        };
        Ok((directory, record))
    }

    /// Starts all nodes of a cluster in this process.
    pub(crate) async fn start_together(
        nodes: Vec<(NodeOptions, Registry)>,
        limits: Limits,
        set_aside: SetAsideFactory,
    ) -> Result<Vec<Node>, Error> {
        let mut directories = Vec::new();
        for (options, _) in &nodes {
            directories.push(Directory::open(&options.directory, options.node_id)?);
        }
        let options: Vec<&NodeOptions> = nodes.iter().map(|(options, _)| options).collect();
        let mut borrowed: Vec<&mut Directory> = directories.iter_mut().collect();
        let bootstrap = bootstrap::bootstrap_together(&options, &mut borrowed)?;
        let mut started = Vec::new();
        for ((options, registry), directory) in nodes.into_iter().zip(directories) {
            let lanes = start_lanes(&options, bootstrap.nodes.len())?;
            started.push(
                assemble(options, limits, directory, bootstrap.clone(), lanes, registry, set_aside)
                    .await?,
            );
        }
        Ok(started)
    }

    /// The node's id in its cluster.
    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// The cluster's name.
    pub(crate) fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    /// A part of the cluster's random id.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Runs scripts for the shards that this node leads.
    pub(crate) fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    /// Keys that this node's leaders have removed because they had expired.
    pub(crate) fn expired_keys(&self) -> u64 {
        self.lanes.expired_keys()
    }

    /// The data directory.
    pub(crate) fn directory(&self) -> &std::path::Path {
        &self.directory
    }

    /// True if the data directory is removed at the end.
    pub(crate) fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// The router, for operations on any shard.
    pub(crate) fn router(&self) -> &Router {
        &self.router
    }

    /// The threads that host the node's replicas.
    pub(crate) fn lanes(&self) -> &Lanes {
        &self.lanes
    }

    /// Runtimes of the node's own threads.
    pub(crate) fn handles(&self) -> &[tokio::runtime::Handle] {
        self.lanes.handles()
    }

    /// The status of all shards with a replica on this node.
    pub(crate) fn statuses(&self) -> Vec<ShardStatus> {
        self.lanes.statuses()
    }

    /// The leaders of all shards, as far as known.
    pub(crate) fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let mut leaders = self.router.cluster().leaders();
        leaders.remove(&META_GROUP);
        // Local replicas know their leaders more reliably than the reports do.
        let statuses = self.lanes.statuses().into_iter();
        leaders.extend(statuses.filter_map(|status| Some((status.group, status.leader?))));
        // Nodes that are unreachable or were given up cannot report that they no longer lead.
        let left = self.listed().into_iter().filter(|(_, state)| state.has_left());
        let away = self.node_changes().map(|changes| changes.away()).unwrap_or_default();
        let gone: BTreeSet<NodeId> = left.map(|(node, _)| node).chain(away).collect();
        leaders.retain(|_, leader| !gone.contains(leader));
        leaders
    }

    /// Computes [`Status::unreached`] and [`Status::unowned`] from `status`, whose other fields are
    /// filled in.
    pub(crate) fn unreached(
        &self,
        status: &Status,
    ) -> (Vec<(GroupId, Vec<NodeId>)>, Vec<KeyRange>) {
        let is_reached = |node: &NodeId| *node == self.id() || status.connected.contains(node);
        let away = || status.nodes.iter().filter(|(node, _)| !is_reached(node));
        if status.state.is_over() || away().next().is_none() {
            return Default::default();
        }
        let Ok(changes) = self.node_changes() else { return Default::default() };
        let has_recovered = self.router.cluster().nodes().is_some_and(|list| list.has_recovered());
        let here: BTreeSet<GroupId> = status.shards.iter().map(|shard| shard.group).collect();
        let reports = changes.shards();
        let unreached = |group: GroupId| {
            let voters: Vec<NodeId> = match reports.get(&group) {
                Some(report) => report.members.voters.iter().map(|voter| voter.node).collect(),
                // Only leaders report shards, and a restart forgets the reports of lost nodes, so
                // assume that the voters are on the unreachable nodes.
                None if has_recovered => {
                    let listed = away().filter(|(_, state)| *state != MemberState::Removed);
                    listed.map(|(node, _)| *node).collect()
                }
                None => return None,
            };
            let reached = voters.iter().filter(|node| is_reached(node)).count();
            (reached <= voters.len() / 2).then_some((group, voters))
        };
        // The bootstrap's shards may have been merged away, and new shards split off.
        self.router.learn(changes.record.descriptors());
        let map = self.router.map();
        let groups: BTreeSet<GroupId> = map.pieces().iter().map(|it| it.descriptor.group).collect();
        let groups = groups.into_iter().filter(|group| !here.contains(group));
        (groups.filter_map(unreached).collect(), self.router.stranded_keys())
    }

    /// The nodes of the cluster, also those that were lost or removed.
    pub(crate) fn listed(&self) -> Vec<(NodeId, MemberState)> {
        let list = self.router.cluster().nodes();
        let nodes = list.iter().flat_map(|list| &list.nodes);
        nodes.map(|(node, listed)| (*node, listed.state)).collect()
    }

    /// The number of replicas that each shard gets as soon as there are enough nodes.
    pub(crate) fn copies(&self) -> usize {
        self.router.cluster().nodes().map_or(0, |list| list.copies_wanted())
    }

    /// The connections to the other nodes; empty without sockets.
    pub(crate) fn peers(&self) -> Vec<PeerStatus> {
        self.port.get().map_or_else(Vec::new, |transport| transport.peers())
    }

    /// Nodes that connect to this node as members of its cluster, but are not in its node list.
    pub(crate) fn unknown_callers(&self) -> Vec<NodeId> {
        self.port.get().map_or_else(Vec::new, |transport| transport.unknown())
    }

    /// The problems of the node.
    pub(crate) fn health(&self) -> Health {
        self.health.read()
    }

    /// The store; `None` once the node has stopped.
    pub(crate) fn store(&self) -> Option<flotilla_storage::store::Store> {
        self.health.store.upgrade()
    }

    /// The progress towards the next data format; `None` once the node stops.
    pub(crate) fn upgrade_status(&self) -> Option<UpgradeStatus> {
        self.parts.lock().as_ref().map(|parts| parts.upgrade.status())
    }

    /// Executes an operator's order about the next format. Blocks while a small file is written.
    pub(crate) fn order_upgrade(&self, order: UpgradeOrder) -> Result<UpgradeStatus, Error> {
        let parts = self.parts.lock().clone();
        parts.ok_or(Error::Shutdown)?.upgrade.order(order)
    }

    /// A handle for reading and changing the node list.
    pub(crate) fn node_changes(&self) -> Result<NodeChanges, Error> {
        let parts = self.parts.lock().clone();
        Ok(parts.ok_or(Error::Shutdown)?.changes)
    }

    /// A handle for showing, pausing and resuming automatic placement.
    pub(crate) fn placement_state(&self) -> Result<PlacementState, Error> {
        Ok(self.parts.lock().as_ref().ok_or(Error::Shutdown)?.opener.placement_state())
    }

    /// Gives the router the bootstrap's shards, so that it also knows shards that no node reports.
    pub(crate) fn learn_shards(&self) -> Result<(), Error> {
        self.router.learn(self.node_changes()?.record.descriptors());
        Ok(())
    }

    /// Opens the peer port, so that other nodes can join.
    pub(crate) fn listen(&self, listener: TcpListener) -> Result<(), Error> {
        let parts = self.parts.lock().clone();
        parts.ok_or(Error::Shutdown)?.opener.open(listener, &BTreeMap::new())
    }

    /// True if the node sends nothing any more.
    pub(crate) fn is_halted(&self) -> bool {
        self.lanes.is_halted()
    }

    /// The reason why the node has stopped itself, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.fatal.borrow().clone()
    }

    /// Waits until the node stops itself, and returns the reason. Never returns after a normal shutdown.
    pub(crate) fn failed(&self) -> impl Future<Output = String> + Send + use<> {
        let mut fatal = self.fatal.clone();
        async move {
            let reason =
                fatal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
            match reason {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
    }
}

/// The membership of the directory at `path`, read without locking it; `None` if it belongs to no cluster yet.
fn stored_membership(path: &Path) -> Result<Option<StoredMembership>, Error> {
    let Some((incarnation, record)) = Directory::membership(path)? else { return Ok(None) };
    let list = lists::nodes(path)?.unwrap_or_else(|| NodeList::of_bootstrap(&record));
    Ok(Some(StoredMembership { incarnation, record, list }))
}
