//! The node's part in the control plane: cluster membership, the list of users, and the placement of shards.
//!
//! One thread stores the newest node list and passes it on, connects to nodes that have joined, and reports the shards
//! that are led here. On the leader of the meta group it also plans splits, merges and moves, and sends each step to
//! the leader of its shard.
//!
//! * Membership: [`node_list`] changes the list by compare-and-swap, [`admission`] decides about nodes that ask to join,
//!   and [`gossip`] sends each peer what it lacks. [`addresses`] chooses where a peer is dialed, [`discovery`] finds
//!   peers that have moved, and [`users`] stores the list of users.
//! * Placement: [`load_reporter`] publishes sizes, load and [`cpu_saturation`]; [`placement_state`] gathers the inputs of
//!   the plan, [`planner`] makes it, and [`plan_executor`] carries it out, with [`split_key`] for splits by load.
//!
//! Invariants:
//!
//! * No read, write or election of a shard waits for this thread or for the meta group.
//! * A plan depends on the present state only, so it can be interrupted at any time.
//!
//! What is absent: the plan itself ([`flotilla_router::cluster::membership`]), and changing the members of a shard (its
//! leader does that).

mod addresses;
mod admission;
mod cpu_saturation;
mod discovery;
mod gossip;
mod load_reporter;
pub(super) mod node_list;
pub(super) mod placement_state;
mod plan_executor;
mod planner;
mod split_key;
mod users;

pub(super) use self::load_reporter::NodeTraits;

use self::load_reporter::LoadReporter;
use self::placement_state::PlacementState;
use self::plan_executor::PlanExecutor;
use self::planner::Planner;
use self::users::{StoredUsers, UsersAtStart};
use super::shared_settings;
use crate::background::wait;
use crate::data::lists;
use crate::data::owner::Owner;
use crate::error::Error;
use crate::identity::lost_directory::LostDirectoryGuard;
use crate::identity::stale_directory::StaleDirectoryCheck;
use addresses::Addresses;
use flotilla_router::cluster::bootstrap::NodeIncarnation;
use flotilla_router::cluster::membership::{ListedNode, MemberState, NodeList};
use flotilla_router::transport::tls::Tls;
use flotilla_router::transport::{
    PeerAddress, PeerMessage, SharedSettings, TcpTransport, Transport, removal_notice,
};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::process::long_wait::LongWait;
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_FOUNDED, FORMAT_WITH_USERS, Format, KeyRange, Lanes, LifecycleHandle,
    META_GROUP, NodeId, ReplicaDescriptor, ReplicaId, ReplicaNews, ReplicaNote, Role,
};
use gossip::Gossip;
use node_list::NodeChanges;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// How often the control plane thread polls for changes.
const INTERVAL: Duration = Duration::from_millis(200);

/// How often the placement plan is computed, and its steps are sent again.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// The planner counts a node as reachable until it has been disconnected for this long.
const AWAY_MIN: LongWait = LongWait::from_secs(15);

/// How often a replica that seems to have been removed from its group asks the voters to confirm
/// that.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a node that was removed stays connected, so that it can complete its clients' requests.
const LEAVING_TIME: Duration = Duration::from_secs(2);

/// Timeout for one request to the meta group.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for reading the meta group at startup, while other nodes wait for this node.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The node's transport, once it has one.
pub(super) type PeerPort = Arc<OnceLock<Arc<TcpTransport>>>;

/// The parts of the node that the thread uses.
pub(super) struct ControlPlaneContext {
    pub(super) changes: NodeChanges,
    pub(super) lanes: Lanes,
    pub(super) stale_check: Arc<StaleDirectoryCheck>,
    pub(super) lifecycle: LifecycleHandle,
    pub(super) directory: PathBuf,
    pub(super) port: PeerPort,
    /// This node's advertised peer address, if configured. Otherwise the port's local address is
    /// used.
    pub(super) address: Option<String>,
    /// The addresses that the operator has configured for other nodes.
    pub(super) configured: BTreeMap<NodeId, String>,
    /// Receives the reason why this node must stop.
    pub(super) fatal: watch::Sender<Option<String>>,
    /// The configured join addresses, which are probed for nodes that have moved.
    pub(super) seeds: Vec<String>,
    /// Settings that should be equal on all nodes, and are compared with theirs.
    pub(super) settings: SharedSettings,
    /// TLS for the connections to other nodes.
    pub(super) tls: Tls,
    /// The incarnation of the data directory.
    pub(super) incarnation: u64,
    /// The number of starts of the data directory.
    pub(super) boot: u64,
    /// The data format with which the directory is marked.
    pub(super) marked: Format,
}

/// Handle to the control plane thread.
pub(super) struct ControlPlane {
    /// Dropping this sender stops the thread. A message wakes it to store the user list.
    stop: Arc<Sender<()>>,
    thread: JoinHandle<()>,
    /// Tasks that talk to other nodes.
    asking: Vec<AbortHandle>,
}

struct ControlLoop {
    parts: ControlPlaneContext,
    addresses: Addresses,
    claim: LostDirectoryGuard,
    gossip: Arc<Mutex<Gossip>>,
    users: StoredUsers,
    load_reporter: LoadReporter,
    planner: Planner,
    orders: PlanExecutor,
    /// The version of the node list that is stored in the directory and applied to the transport.
    taken: u64,
    /// The reported addresses that the transport was last given with the node list; `None`: the
    /// transport needs an update.
    connected: Option<BTreeMap<NodeId, String>>,
    /// Recently removed nodes, and since when. They stay connected for `LEAVING_TIME`.
    leaving: BTreeMap<NodeId, Instant>,
    /// When each node was last connected, so that the planner does not give up a node that is just
    /// restarting.
    connected_at: BTreeMap<NodeId, Instant>,
    planned_at: Instant,
    questioned_at: Instant,
    /// The address that this node last tried to write into the node list.
    announced: Option<String>,
}

impl ControlPlane {
    /// Starts the thread. `stored` is the node list from the data directory.
    pub(super) fn start(
        mut parts: ControlPlaneContext,
        stored: Option<NodeList>,
        placement_state: PlacementState,
        traits: NodeTraits,
    ) -> Result<ControlPlane, Error> {
        let taken = stored.as_ref().map_or(0, |list| list.version);
        let list = stored.unwrap_or_else(|| parts.changes.known());
        parts.changes.router.cluster().receive_nodes(list);
        let (stop, stopped) = channel();
        let stop = Arc::new(stop);
        parts.changes.router.cluster().users().keep_with(keeper(&stop));
        let now = Instant::now();
        let mut asking = parts.start_asking();
        let addresses = Addresses::new(std::mem::take(&mut parts.configured));
        let (directory, router) = (parts.directory.clone(), parts.changes.router.clone());
        let is_founder = parts.changes.record.nodes.contains_key(&parts.changes.me);
        let at_start = UsersAtStart {
            marked: parts.marked,
            asks_others: parts.port.get().is_some() && !(is_founder && parts.boot == 1),
            is_founder,
        };
        let users =
            StoredUsers::new(directory.clone(), router.cluster().users().clone(), &at_start)?;
        let claim = LostDirectoryGuard::new(directory, router, parts.boot == 1);
        let mut worker = ControlLoop {
            parts,
            addresses,
            claim,
            gossip: Arc::default(),
            users,
            load_reporter: LoadReporter::new(placement_state.clone(), traits),
            planner: Planner::new(placement_state.clone()),
            orders: PlanExecutor::new(placement_state),
            taken,
            connected: None,
            leaving: BTreeMap::new(),
            connected_at: BTreeMap::new(),
            planned_at: now,
            questioned_at: now,
            announced: None,
        };
        // Connect before clients are served: the cluster may have been force-recovered without this
        // node.
        worker.take_list();
        worker.keep_users();
        asking.push(worker.start_spreading());
        let thread = std::thread::Builder::new().name("flotilla-nodes".into());
        let thread = thread.spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| worker.run(&stopped))).is_err() {
                worker.parts.lanes.halt("the thread for changes of nodes panicked");
            }
        });
        let thread = thread.map_err(|error| Error::Storage(error.to_string()))?;
        Ok(ControlPlane { stop, thread, asking })
    }

    /// Stops the thread.
    pub(super) fn stop(self) {
        drop(self.stop);
        self.asking.iter().for_each(AbortHandle::abort);
        // The thread reports its own panic.
        let _ = self.thread.join();
    }
}

/// Returns a callback that wakes the thread to store the user list.
fn keeper(thread: &Arc<Sender<()>>) -> Box<impl Fn() + use<>> {
    let thread = Arc::downgrade(thread);
    Box::new(move || {
        if let Some(thread) = thread.upgrade() {
            // The send fails only if the thread has ended; nothing is stored then.
            let _ = thread.send(());
        }
    })
}

impl ControlPlaneContext {
    /// Starts the background tasks that compare settings with other nodes, reload certificates, and
    /// probe the join addresses, if any, for nodes that have moved.
    fn start_asking(&mut self) -> Vec<AbortHandle> {
        let Some(runtime) = self.lanes.handles().first() else { return Vec::new() };
        let settings = std::mem::take(&mut self.settings);
        let comparing =
            runtime.spawn(shared_settings::compare(settings, self.tls.clone(), self.port.clone()));
        let directory = self.directory.clone();
        let watching = self.tls.clone().watch_for(Arc::new(move || Owner::holder(&directory)));
        let watching = runtime.spawn(watching);
        let mut tasks = vec![comparing.abort_handle(), watching.abort_handle()];
        let seeds = std::mem::take(&mut self.seeds);
        if let Some(port) = self.port.get()
            && !seeds.is_empty()
        {
            let own = port.local_address().to_string();
            let me = NodeIncarnation { node: self.changes.me, incarnation: self.incarnation };
            let seeking = discovery::seek(self.changes.clone(), self.tls.clone(), me, own, seeds);
            let seeking = runtime.spawn(seeking);
            tasks.push(seeking.abort_handle());
        }
        tasks
    }
}

impl ControlLoop {
    fn start_spreading(&self) -> AbortHandle {
        let ControlPlaneContext { changes, lanes, .. } = &self.parts;
        self.gossip.lock().new_address = self.new_address(&self.list());
        let spreading = gossip::spread_changes(self.gossip.clone(), changes.clone(), lanes.clone());
        lanes.handles()[0].spawn(spreading).abort_handle()
    }

    fn run(&mut self, stopped: &Receiver<()>) {
        loop {
            match stopped.recv_timeout(INTERVAL) {
                Ok(()) => {
                    self.keep_users();
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.note_claims();
            self.take_list();
            self.keep_users();
            self.tell_others();
            self.found_meta_group();
            self.load_reporter.turn(self.planner.is_automatic());
            let leads = |status: flotilla_shard::ShardStatus| status.role == Role::Leader;
            if !self.parts.lanes.meta_status().is_some_and(leads) {
                self.planner.resign();
            } else if self.planned_at.elapsed() >= PLAN_INTERVAL {
                self.planned_at = Instant::now();
                self.lead();
            }
            self.orders.turn(&mut self.load_reporter.meter);
            if self.questioned_at.elapsed() >= REMOVAL_CHECK_INTERVAL {
                self.questioned_at = Instant::now();
                self.announced = None;
                self.question();
                self.end_abandoned_shards();
            }
            self.announce();
        }
    }

    /// Refuses clients while nodes of another cluster take this node for a member that has lost its
    /// directory.
    fn note_claims(&mut self) {
        let is_alone = self.parts.changes.others.get().is_empty();
        let claim = self.parts.port.get().and_then(|port| port.claim());
        self.claim.note(claim.filter(|_| is_alone));
    }

    fn list(&self) -> NodeList {
        self.parts.changes.known()
    }

    /// Stores a new node list, and connects to its nodes.
    fn take_list(&mut self) {
        let list = self.list();
        if list.version > self.taken && list.version > 1 {
            if let Err(error) = lists::save_nodes(&self.parts.directory, &list) {
                tracing::warn!(%error, "the list of nodes cannot be stored; trying again");
                return;
            }
            tracing::info!(version = list.version, "the list of nodes has changed");
            self.taken = list.version;
            self.connected = None;
            self.dismiss(&list);
        }
        let leaving = self.leaving.len();
        self.leaving.retain(|_, since| since.elapsed() < LEAVING_TIME);
        if self.leaving.len() < leaving {
            self.connected = None;
        }
        if let Some(port) = self.parts.port.get()
            && self.addresses.note(&port.peers(), Instant::now())
        {
            self.connected = None;
        }
        let reported = self.parts.changes.router.cluster().addresses();
        if self.connected.as_ref() != Some(&reported)
            && let Some(port) = self.parts.port.get()
        {
            let me = self.parts.changes.me;
            let is_peer = |(id, node): &(&NodeId, &ListedNode)| {
                !node.state.has_left() || self.leaving.contains_key(id)
            };
            let others = list.nodes.iter().filter(|it| *it.0 != me && is_peer(it));
            let others = others.map(|(id, node)| {
                let address = self.addresses.of(*id, node, &reported);
                (*id, PeerAddress { address, incarnation: node.incarnation })
            });
            let left = list.nodes.iter().filter(|it| !is_peer(it));
            let left = left.map(|(id, _)| *id).collect();
            port.set_members(others.collect(), &left, list.has_recovered());
            self.connected = Some(reported);
        }
        // Report the list as stored only now, when the transport refuses the nodes that were given
        // up.
        let cluster = self.parts.changes.router.cluster();
        cluster.note_stored(self.taken);
        cluster.note_risen(self.parts.changes.risen.load(Relaxed));
    }

    fn keep_users(&mut self) {
        let (others, transport) = (self.parts.changes.others.get(), &self.parts.changes.transport);
        let reads =
            |node: &NodeId| transport.reads(*node).filter(|_| transport.is_connected(*node));
        let others: Vec<_> = others.iter().map(reads).collect();
        if self.users.must_read_meta(&others) {
            let router = self.parts.changes.router.clone();
            let settle =
                async move { router.settle_users(Instant::now() + FIRST_QUERY_TIMEOUT).await };
            self.users.note_meta_read(wait(settle).ok());
        }
        self.users.turn(&others);
    }

    /// Notifies removed nodes, so that they shut down cleanly. An unreachable node detects its
    /// removal when the members refuse its connections.
    fn dismiss(&mut self, list: &NodeList) {
        let NodeChanges { me, router, transport, .. } = &self.parts.changes;
        let removed = list.nodes.iter().filter(|(_, node)| node.state == MemberState::Removed);
        for (node, _) in removed {
            if node == me {
                router.leave();
                self.parts.fatal.send_replace(Some(removal_notice(*me)));
            } else if transport.is_connected(*node) {
                let _ = transport.send(*node, vec![PeerMessage::Nodes(list.clone())]);
                self.leaving.insert(*node, Instant::now());
            }
        }
    }

    /// Gossips to each connected node the lists and shard reports that it does not have yet.
    fn tell_others(&mut self) {
        let ControlPlaneContext { changes, lanes, .. } = &self.parts;
        let connected =
            changes.others.get().into_iter().filter(|it| changes.transport.is_connected(*it));
        self.connected_at.extend(connected.map(|node| (node, Instant::now())));
        let new_address = self.new_address(&self.list());
        let mut gossip = self.gossip.lock();
        gossip.new_address = new_address;
        gossip.spread(changes, lanes);
    }

    /// Creates this founder's replica of the meta group, only once, when the whole cluster can read
    /// its data format.
    fn found_meta_group(&self) {
        let changes = &self.parts.changes;
        let is_founder = changes.record.nodes.contains_key(&changes.me);
        if !is_founder
            || self.parts.stale_check.is_old_copy()
            || !changes.can_change()
            || self.parts.lanes.meta_status().is_some()
        {
            return;
        }
        let replica = |node: &NodeId| ReplicaDescriptor { node: *node, replica: ReplicaId(node.0) };
        let mut meta = ShardMeta::new(Descriptor {
            group: META_GROUP,
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas: changes.record.nodes.keys().map(replica).collect(),
        });
        meta.format = FORMAT_FOUNDED;
        self.parts.lifecycle.found(ReplicaId(changes.me.0), meta);
    }

    /// The duties of the node that leads the meta group.
    fn lead(&mut self) {
        let recent = self.connected_at.iter().filter(|(_, at)| at.elapsed() < AWAY_MIN.get());
        let reachable = recent.map(|(node, _)| *node).chain([self.parts.changes.me]);
        match self.planner.lead(reachable.collect(), Instant::now() + QUERY_TIMEOUT) {
            Ok(()) => self.refresh_users(),
            Err(error) => tracing::debug!(%error, "no plan for the shards now"),
        }
    }

    /// Reads the user list from the meta group, in case all nodes have lost their local copies.
    fn refresh_users(&self) {
        if self.parts.changes.risen.load(Relaxed) < FORMAT_WITH_USERS {
            return;
        }
        let router = self.parts.changes.router.clone();
        let settle = async move { router.settle_users(Instant::now() + QUERY_TIMEOUT).await };
        if let Err(error) = wait(settle) {
            tracing::debug!(%error, "the list of users cannot be read now");
        }
    }

    /// For each local replica that its group seems to have removed, asks the group's voters. Only a
    /// member's confirmation removes the replica.
    fn question(&self) {
        let known = self.parts.changes.router.cluster();
        for (report, replica) in known.removing(&self.parts.lanes.present()) {
            let group = report.descriptor.group;
            let note = ReplicaNote { group, replica, news: ReplicaNews::Question };
            for voter in &report.members.voters {
                let message = PeerMessage::Note(note.clone());
                let _ = self.parts.changes.transport.send(voter.node, vec![message]);
            }
        }
    }

    /// Every node does this, since the leader of the meta group may never have heard of such a shard.
    fn end_abandoned_shards(&self) {
        wait(self.parts.changes.router.end_abandoned_shards(Instant::now() + QUERY_TIMEOUT));
    }

    /// This node's address, if it differs from the one in `list`.
    fn new_address(&self, list: &NodeList) -> Option<String> {
        let parts = &self.parts;
        let of_port = || {
            let address = parts.port.get()?.local_address();
            (!address.ip().is_unspecified()).then(|| address.to_string())
        };
        let (listed, address) =
            (list.nodes.get(&parts.changes.me)?, parts.address.clone().or_else(of_port)?);
        (listed.address != address).then_some(address)
    }

    /// Writes this node's address into the node list if it differs: at once, and again after a
    /// while if that failed.
    fn announce(&mut self) {
        let changes = &self.parts.changes;
        let Some(address) = self.new_address(&self.list()) else { return };
        if !changes.can_change() || self.announced.as_ref() == Some(&address) {
            return;
        }
        self.announced = Some(address.clone());
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let announced = changes.change(deadline, |list, _| list.announce(changes.me, &address));
        if let Err(error) = wait(announced) {
            tracing::debug!(%error, "the node's new address is not listed yet");
        }
    }
}
