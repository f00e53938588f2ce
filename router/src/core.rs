//! [`RouterCore`], the state that all clones of a router share, and the small operations on it that several layers need.
//!
//! Each layer defines its own part of the state. Its logic is in functions that take the core as their first parameter,
//! not in further methods, so that the imports of a file show which layers it depends on.

use crate::cluster::forced_recovery::RecoveryState;
use crate::cluster::handover::HandoverTasks;
use crate::cluster::rpc::Rpc;
use crate::cluster::verify::{SnapshotGate, VerifyStatus};
use crate::environment::Environment;
use crate::error::RouteError;
use crate::local_shards::LocalShards;
use crate::metadata::cluster_view::ClusterView;
use crate::metadata::format_report::Report;
use crate::metrics::RouterMetrics;
use crate::route::forwarding::ForwardTable;
use crate::route::in_flight::InFlight;
use crate::route::leaders::LeaderHints;
use crate::route::map::RangeMap;
use crate::route::parcel::Parcels;
use crate::route::read_point::ReadPoints;
use crate::route::session::Sessions;
use crate::route::transaction::Transactions;
use crate::router::RouterOptions;
use crate::sweep::Alarm;
use crate::transport::Transport;
use arc_swap::{ArcSwap, ArcSwapOption};
use flotilla_shard::diagnosis::Diagnosis;
use flotilla_shard::{Budget, Descriptor, GroupId, META_GROUP, NodeId, Request};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// Minimum interval between two refreshes by [`RouterCore::refresh_throttled`].
const REFRESH_INTERVAL: Duration = Duration::from_millis(20);

/// When this node was removed from its cluster. A removal is permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The node was removed while it was running.
    Now,
    /// The node was removed before it started: no other node has accepted it since.
    BeforeStart,
}

/// State that the clones of a router share.
pub(crate) struct RouterCore {
    pub(crate) options: RouterOptions,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) lanes: Box<dyn LocalShards>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) budget: Budget,
    pub(crate) metrics: RouterMetrics,
    pub(crate) forwards: ForwardTable,
    pub(crate) alarm: Arc<Alarm>,
    /// The other nodes of this process.
    pub(crate) in_process: ArcSwap<BTreeMap<NodeId, Weak<RouterCore>>>,
    pub(crate) map: ArcSwap<RangeMap>,
    /// Held while a new map is built, so that no update is lost.
    learning: Mutex<()>,
    pub(crate) hints: LeaderHints,
    pub(crate) sessions: Sessions,
    pub(crate) parcels: Parcels,
    pub(crate) transactions: Transactions,
    pub(crate) read_points: ReadPoints,
    pub(crate) handovers: HandoverTasks,
    pub(crate) map_changed_at: Mutex<Instant>,
    /// The earliest time at which a request for moving keys may trigger the next refresh of the
    /// shard map.
    refresh_at: Mutex<Instant>,
    /// The latest format report of each node, until [`Router::take_reports`](crate::Router::take_reports).
    pub(crate) reports: Mutex<BTreeMap<NodeId, Report>>,
    /// The nodes and shards of the cluster, as other nodes describe them.
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Rpc,
    /// Diagnostic data for operators. `None` in simulations and in clients without data.
    pub(crate) diagnosis: Option<Arc<Diagnosis>>,
    /// Number of requests in flight.
    pub(crate) in_flight: InFlight,
    /// Set by [`Router::refuse_new`](crate::Router::refuse_new), for good.
    pub(crate) is_stopping: AtomicBool,
    /// True while `unfit` has a reason.
    pub(crate) is_unfit: AtomicBool,
    /// Why the node serves no clients, unless it is stopping.
    pub(crate) unfit: ArcSwapOption<String>,
    pub(crate) closed: AtomicBool,
    /// True once another node has accepted a connection from this node since it started.
    pub(crate) was_connected: AtomicBool,
    pub(crate) removal: OnceLock<Removal>,
    pub(crate) recovery: RecoveryState,
    pub(crate) verify_status: VerifyStatus,
    pub(crate) snapshot_gate: SnapshotGate,
}

impl RouterCore {
    pub(crate) fn new(
        options: RouterOptions,
        lanes: Box<dyn LocalShards>,
        transport: Arc<dyn Transport>,
        budget: Budget,
        metrics: RouterMetrics,
        environment: Arc<dyn Environment>,
    ) -> Arc<RouterCore> {
        let sessions = match options.node {
            crate::client::CLIENT => Sessions::single(&*environment),
            _ => Sessions::new(&*environment),
        };
        Arc::new(RouterCore {
            options,
            diagnosis: lanes.diagnosis(),
            lanes,
            transport,
            budget,
            // Start at a random id, so that ids from before a restart do not collide.
            forwards: ForwardTable::new(environment.random(), metrics.clone()),
            metrics,
            alarm: Arc::default(),
            in_process: ArcSwap::default(),
            map: ArcSwap::default(),
            learning: Mutex::new(()),
            hints: LeaderHints::new(),
            parcels: Parcels::default(),
            sessions,
            transactions: Transactions::new(&*environment),
            read_points: ReadPoints::default(),
            handovers: HandoverTasks::default(),
            map_changed_at: Mutex::new(environment.now()),
            refresh_at: Mutex::new(environment.now()),
            recovery: RecoveryState::new(environment.now()),
            environment,
            reports: Mutex::default(),
            cluster: Arc::default(),
            rpc: Rpc::default(),
            in_flight: InFlight::default(),
            is_stopping: AtomicBool::new(false),
            is_unfit: AtomicBool::new(false),
            unfit: ArcSwapOption::empty(),
            closed: AtomicBool::new(false),
            was_connected: AtomicBool::new(false),
            removal: OnceLock::new(),
            verify_status: VerifyStatus::default(),
            snapshot_gate: SnapshotGate::default(),
        })
    }

    /// See [`Router::shutdown`](crate::Router::shutdown).
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.budget.end_waiting();
        self.forwards.lose_all();
        self.rpc.lose_all();
        self.transactions.latches.close();
    }

    /// True if the node refuses new requests, because it is stopping or unfit to serve clients.
    pub(crate) fn refuses_new(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire) || self.is_unfit.load(Ordering::Acquire)
    }

    /// The error for requests that are refused because the node is stopping or unfit to serve
    /// clients.
    pub(crate) fn refusal(&self) -> RouteError {
        let unfit = self.unfit.load();
        unfit.as_ref().map_or(RouteError::Shutdown, |why| RouteError::Unfit(String::clone(why)))
    }

    /// Runs `task` on the threads of the shards.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.lanes.spawn(Box::pin(task));
    }

    /// Adds jitter to `pause`: returns 0.5 to 1.5 times as much, so that requests that were refused
    /// together do not retry together.
    pub(crate) fn jittered(&self, pause: Duration) -> Duration {
        let millionths = 500_000 + self.environment.random() % 1_000_000;
        pause.mul_f64(millionths as f64 / 1e6)
    }

    /// The leader of `group` according to the local replica, or else according to hints from other
    /// nodes.
    pub(crate) fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        self.lanes.leader(group).or_else(|| self.hints.get(group))
    }

    /// True if `node` is another node of this process.
    pub(crate) fn is_in_process(&self, node: NodeId) -> bool {
        self.in_process.load().contains_key(&node)
    }

    /// Passes a request to its shard on another node of this process.
    pub(crate) fn submit_in_process(&self, node: NodeId, request: Request) {
        self.with_in_process(node, |lanes| lanes.submit(request));
    }

    /// Calls `submit` with the shards of another node in this process. If that node has stopped,
    /// the requests are dropped and count as lost.
    pub(crate) fn with_in_process(&self, node: NodeId, submit: impl FnOnce(&dyn LocalShards)) {
        if let Some(other) = self.in_process.load().get(&node).and_then(Weak::upgrade) {
            submit(&*other.lanes);
        }
    }

    /// Adds descriptors to the shard map, and returns true if the map changed. The meta group's
    /// descriptor is stored separately.
    pub(crate) fn learn(&self, mut descriptors: Vec<Descriptor>) -> bool {
        if let Some(at) = descriptors.iter().position(|it| it.group == META_GROUP) {
            self.cluster.learn_meta(descriptors.swap_remove(at));
        }
        if descriptors.iter().all(|it| self.map.load().knows(it)) {
            return false;
        }
        let _writing = self.learning.lock();
        let Some(next) = self.map.load().learn(descriptors) else { return false };
        self.map.store(Arc::new(next));
        *self.map_changed_at.lock() = self.environment.now();
        self.metrics.map_changes.inc();
        true
    }

    /// Updates the map from the replicas on this node. True if the map changed.
    pub(crate) fn refresh(&self) -> bool {
        self.learn(self.lanes.descriptors())
    }

    /// True for this node, and for those to which it is connected.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        node == self.options.node || self.transport.is_connected(node)
    }

    /// True if `node` was given up or removed, and so never returns.
    pub(crate) fn has_left(&self, node: NodeId) -> bool {
        let list = self.cluster.nodes();
        list.is_some_and(|list| list.nodes.get(&node).is_some_and(|it| it.state.has_left()))
    }

    /// A rate-limited [`RouterCore::refresh`], for requests whose keys have left their shard. Such
    /// requests come in thousands, and each refresh visits all shards.
    pub(crate) fn refresh_throttled(&self) -> bool {
        let now = self.environment.now();
        let mut at = self.refresh_at.lock();
        if now < *at {
            return false;
        }
        *at = now + REFRESH_INTERVAL;
        drop(at);
        self.refresh()
    }

    /// The error for a request that does not fit into the memory budget.
    pub(crate) fn busy(&self) -> RouteError {
        RouteError::Busy { retry_after: self.options.busy_retry_after }
    }

    /// The other nodes that have not left the cluster. Until the node list is known, these are the
    /// nodes with replicas in the shard map.
    pub(crate) fn other_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = match self.cluster.nodes() {
            Some(list) => {
                let admitted = list.nodes.iter().filter(|(_, node)| !node.state.has_left());
                admitted.map(|(node, _)| *node).collect()
            }
            None => {
                let map = self.map.load();
                let replicas = map.pieces().iter().flat_map(|piece| &piece.descriptor.replicas);
                replicas.map(|replica| replica.node).collect()
            }
        };
        nodes.remove(&self.options.node);
        nodes
    }

    /// False for a node that a forced recovery has fenced off.
    pub(crate) fn listens_to(&self, node: NodeId) -> bool {
        !self.recovery.ignores(node, || self.environment.now())
    }

    /// True while no split or merge may begin or continue here, and no replica of an ended group may be deleted.
    pub(crate) fn holds_handovers(&self) -> bool {
        self.options.holds_handovers || self.recovery.holds_handovers(|| self.environment.now())
    }
}
