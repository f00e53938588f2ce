//! [`Router`], the handle by which a node's callers start operations, and its options.
//!
//! Each layer adds the methods of its own subject to `Router`: see [`crate::route`], [`crate::backup`] and
//! [`crate::cluster`].
//!
//! Invariant: the map of key ranges learns only from descriptors that shards have reported.

use crate::cluster::forced_recovery::RecoveryHandler;
use crate::cluster::rpc::Topic;
use crate::cluster::verify::VerifyHandler;
use crate::core::{Removal, RouterCore};
use crate::environment::{Environment, System};
use crate::error::RouteError;
use crate::inbound::RouterInbound;
use crate::local_shards::LocalShards;
use crate::metadata::cluster_view::ClusterView;
use crate::metadata::format_report::Report;
use crate::metrics::RouterMetrics;
use crate::route::attempt::Attempt;
use crate::route::map::RangeMap;
use crate::route::pending::Pending;
use crate::sweep;
use crate::transport::{Inbound, Transport};
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::{Budget, Consistency, Descriptor, NodeId, Operation, Origin};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How far a caller's session may start ahead of this node's clock. It exceeds any realistic clock
/// skew, but catches a timestamp that is not in milliseconds.
const SESSION_AHEAD_MAX_MS: u64 = 24 * 3_600_000;

/// Routes operations to the leaders of their shards, on whatever node. Clones share all state.
#[derive(Clone)]
pub struct Router {
    pub(crate) core: Arc<RouterCore>,
}

impl Router {
    /// Creates a router over the local shards and the transport to other nodes.
    ///
    /// Spawns a task on the shards' runtime that ends overdue forwarded requests. It ends with the router.
    pub fn new(
        options: RouterOptions,
        lanes: impl LocalShards,
        transport: Arc<dyn Transport>,
        budget: Budget,
        metrics: RouterMetrics,
    ) -> Router {
        let handle = lanes.handle();
        let interval = options.sweep_interval;
        let system = Arc::new(System::new(handle.clone()));
        let router = Router::with_environment(options, lanes, transport, budget, metrics, system);
        handle.spawn(sweep::run(Arc::downgrade(&router.core), interval));
        router
    }

    /// As [`Router::new`] with other clocks and randomness, and without the task: the caller must call
    /// [`Router::sweep`] every [`RouterOptions::sweep_interval`]. The shards need no runtime.
    pub fn with_environment(
        options: RouterOptions,
        lanes: impl LocalShards,
        transport: Arc<dyn Transport>,
        budget: Budget,
        metrics: RouterMetrics,
        environment: Arc<dyn Environment>,
    ) -> Router {
        let core =
            RouterCore::new(options, Box::new(lanes), transport, budget, metrics, environment);
        core.refresh();
        let recovery = RecoveryHandler::new(&core);
        let router = Router { core };
        router.serve_rpc(Topic::Recovery, Arc::new(recovery));
        router.serve_rpc(Topic::Verify, Arc::new(VerifyHandler(Arc::downgrade(&router.core))));
        router
    }

    /// Ends forwarded requests that are overdue, or whose node is no longer the leader.
    pub fn sweep(&self) {
        sweep::sweep(&self.core);
    }

    /// Starts `operation` and returns the future of its result.
    ///
    /// The first attempt is sent before this returns, so that operations started one after another reach
    /// their shard in that order. Retries happen while the future is polled. Dropping the future does not
    /// cancel what was sent.
    ///
    /// A write whose keys lie in several shards becomes a [transaction](crate::route::transaction).
    /// Reads, deletions and ranges that span shards fail with [`RouteError::CrossShard`] instead:
    /// use [`Router::get_many`] and the related methods.
    pub fn start(&self, operation: Operation, deadline: Instant) -> Pending {
        let now = self.core.environment.now();
        let mut pending = Pending::new(self.core.clone(), operation, deadline, now);
        pending.advance();
        pending
    }

    /// As [`Router::start`], for a call whose reply cannot be sent to the client before its `turn`.
    #[doc(hidden)]
    pub fn start_in_turn(&self, call: Operation, turn: ReplyTurn, deadline: Instant) -> Pending {
        let now = self.core.environment.now();
        let mut pending = Pending::new(self.core.clone(), call, deadline, now).in_turn(turn);
        pending.advance();
        pending
    }

    /// Starts a write under a request id (session and sequence number) that the caller chose.
    /// Retries use the same id. Otherwise like [`Router::start`].
    ///
    /// The caller must use each pair of session and sequence for one write only. If the shard has forgotten
    /// the session or the result, the write's outcome is
    /// [`CommandFailure::SessionExpired`](flotilla_shard::CommandFailure::SessionExpired) or
    /// [`CommandFailure::Acknowledged`](flotilla_shard::CommandFailure::Acknowledged); or
    /// [`RouteError::Timeout`] with `maybe_committed`, if an attempt of this call was lost.
    ///
    /// A session from more than a day in the future fails with [`RouteError::FutureSession`].
    pub fn start_as(&self, origin: Origin, operation: Operation, deadline: Instant) -> Pending {
        let now = self.core.environment.now();
        let pending = Pending::new(self.core.clone(), operation, deadline, now);
        let mut pending = pending.named(origin);
        // Refuse sessions from the future: when a shard evicts one, it rejects all sessions that
        // started earlier as expired.
        let ahead_ms = origin.session_born_ms.saturating_sub(self.core.environment.wall_ms());
        match ahead_ms > SESSION_AHEAD_MAX_MS {
            true => pending.fail(RouteError::FutureSession { ahead_ms }),
            false => pending.advance(),
        }
        pending
    }

    /// Starts an [`Operation::Wait`]. It never waits for admission, and continues while the node is
    /// stopping, because other clients may depend on it. Otherwise like [`Router::start`].
    pub fn start_wait(&self, operation: Operation, deadline: Instant) -> Pending {
        let mut pending = Pending::step(self.core.clone(), operation, None, deadline);
        pending.advance();
        pending
    }

    /// Starts a read with the given `consistency`. Otherwise as [`Router::start`].
    pub fn start_read(
        &self,
        operation: Operation,
        consistency: Consistency,
        deadline: Instant,
    ) -> Pending {
        let now = self.core.environment.now();
        let pending = Pending::new(self.core.clone(), operation, deadline, now);
        let mut pending = pending.with_consistency(consistency);
        pending.advance();
        pending
    }

    /// Starts an operation on the meta group, which holds the list of nodes. Otherwise as
    /// [`Router::start`].
    pub fn start_meta(&self, operation: Operation, deadline: Instant) -> Pending {
        let now = self.core.environment.now();
        let pending = Pending::new(self.core.clone(), operation, deadline, now);
        let mut pending = pending.for_meta();
        pending.advance();
        pending
    }

    /// Starts several operations in the given order, and wakes each thread and each connection once.
    /// Otherwise as [`Router::start`].
    pub fn start_all(&self, operations: Vec<Operation>, deadline: Instant) -> Vec<Pending> {
        self.start_all_with(operations, Consistency::Linearizable, deadline)
    }

    /// As [`Router::start_all`], with the given `consistency` for reads.
    pub fn start_all_with(
        &self,
        operations: Vec<Operation>,
        consistency: Consistency,
        deadline: Instant,
    ) -> Vec<Pending> {
        let now = self.core.environment.now();
        let mut local = Vec::new();
        let (mut in_process, mut remote) = (Vec::new(), Vec::new());
        let mut pendings: Vec<Pending> = operations
            .into_iter()
            .map(|operation| {
                let pending = Pending::new(self.core.clone(), operation, deadline, now);
                let mut pending = pending.with_consistency(consistency);
                match pending.prepare() {
                    Some(Attempt::Local(request)) => local.push(request),
                    Some(Attempt::InProcess { node, request }) => {
                        add(&mut in_process, node, request)
                    }
                    Some(Attempt::Remote { node, message, .. }) => {
                        add(&mut remote, node, message);
                    }
                    None => {}
                }
                pending
            })
            .collect();
        if !local.is_empty() {
            self.core.lanes.submit_all(local);
        }
        for (node, requests) in in_process {
            self.core.with_in_process(node, |lanes| lanes.submit_all(requests));
        }
        for (node, messages) in remote {
            let report = self.core.transport.send(node, messages);
            for id in report.refused_requests {
                let refused = pendings.iter_mut().find(|pending| pending.is_forward(id));
                refused
                    .expect("a transport refuses only requests that it was given")
                    .refused(node, id);
            }
        }
        pendings
    }

    /// Same as [`Router::start`].
    #[deprecated(note = "call `start`")]
    pub fn execute(&self, operation: Operation, deadline: Instant) -> Pending {
        self.start(operation, deadline)
    }

    /// The clocks that deadlines refer to.
    pub fn environment(&self) -> &Arc<dyn Environment> {
        &self.core.environment
    }

    /// The node's memory budget for requests.
    pub fn budget(&self) -> &Budget {
        &self.core.budget
    }

    /// The current map from keys to shards.
    pub fn map(&self) -> Arc<RangeMap> {
        self.core.map.load_full()
    }

    /// Adds descriptors from another source to the map, such as those of the bootstrap.
    pub fn learn(&self, descriptors: Vec<Descriptor>) {
        self.core.learn(descriptors);
    }

    /// Takes the latest format report of each node that arrived since the last call.
    pub fn take_reports(&self) -> BTreeMap<NodeId, Report> {
        std::mem::take(&mut self.core.reports.lock())
    }

    /// The nodes and shards of the cluster, as known to this node.
    pub fn cluster(&self) -> &Arc<ClusterView> {
        &self.core.cluster
    }

    /// Declares that the nodes of `others` run in this process and stop with this node. Requests
    /// for the shards that they lead are then passed to them directly, without a message.
    pub fn share_process_with<'a>(&self, others: impl IntoIterator<Item = &'a Router>) {
        let others =
            others.into_iter().map(|other| (other.core.options.node, Arc::downgrade(&other.core)));
        self.core.in_process.store(Arc::new(others.collect()));
    }

    /// The receiver for messages of other nodes. It does not keep the router alive.
    pub fn sink(&self) -> Arc<dyn Inbound> {
        Arc::new(RouterInbound::new(Arc::downgrade(&self.core)))
    }

    /// Refuses requests from callers on this node from now on. Requests in flight continue, and other nodes
    /// are still served.
    pub fn refuse_new(&self) {
        self.core.is_stopping.store(true, Ordering::Release);
    }

    /// Refuses requests from callers on this node with this reason, until it is called with `None`.
    /// A stopping node refuses them regardless.
    pub fn set_unfit(&self, reason: Option<String>) {
        let is_unfit = reason.is_some();
        self.core.unfit.store(reason.map(Arc::new));
        self.core.is_unfit.store(is_unfit, Ordering::Release);
    }

    /// True while [`Router::set_unfit`] has given a reason.
    pub fn is_unfit(&self) -> bool {
        self.core.unfit.load().is_some()
    }

    /// Returns when no request of this node is in flight. Call [`Router::refuse_new`] first. Waits for a
    /// caller that neither polls nor drops its future.
    pub async fn drained(&self) {
        self.core.in_flight.none().await;
    }

    /// Refuses all requests from now on, and ends those that were forwarded to other nodes.
    pub fn shutdown(&self) {
        self.core.close();
    }

    /// Records that this node was removed from its cluster while running. See [`Router::removal`].
    pub fn leave(&self) {
        self.core.removal.get_or_init(|| Removal::Now);
    }

    /// When this node was removed from its cluster; `None` while it is a member, as far as it
    /// knows.
    pub fn removal(&self) -> Option<Removal> {
        self.core.removal.get().copied()
    }
}

/// Appends `item` to the list for `node`. A linear search suffices, since there are few nodes.
fn add<T>(items: &mut Vec<(NodeId, Vec<T>)>, node: NodeId, item: T) {
    match items.iter_mut().find(|(to, _)| *to == node) {
        Some((_, others)) => others.push(item),
        None => items.push((node, vec![item])),
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("node", &self.core.options.node).finish_non_exhaustive()
    }
}

/// Options of a [`Router`].
#[derive(Clone, Debug)]
pub struct RouterOptions {
    /// The node on which the router runs.
    pub node: NodeId,
    /// The first pause before a retry. Pauses double, with jitter.
    pub backoff_min: Duration,
    /// The longest pause before a retry.
    pub backoff_max: Duration,
    /// Interval at which the deadlines of forwarded requests are checked.
    pub sweep_interval: Duration,
    /// The `retry_after` of [`RouteError::Busy`], when the memory budget is
    /// exhausted.
    pub busy_retry_after: Duration,
    /// About how many bytes of rows move at a time when shards split or merge. No shard serves their keys meanwhile.
    pub piece_bytes: u32,
    /// From this size on, a shard splits without copying: the new shard adopts its tables.
    pub adopt_bytes_min: u64,
    /// If true, no split or merge begins or continues, and no replica of an ended group is deleted.
    /// For a node that only reads a copy of a data directory.
    pub holds_handovers: bool,
    /// If true, writes carry no request ids, so that a retry is applied again. Lets tests show that
    /// they detect this.
    #[cfg(feature = "test-switches")]
    pub without_sessions: bool,
}

impl RouterOptions {
    /// The defaults for `node`: pauses of 1 to 50 ms, a check every 20 ms.
    pub fn new(node: NodeId) -> RouterOptions {
        RouterOptions {
            node,
            backoff_min: Duration::from_millis(1),
            backoff_max: Duration::from_millis(50),
            sweep_interval: Duration::from_millis(20),
            busy_retry_after: Duration::from_millis(10),
            piece_bytes: 1 << 20,
            adopt_bytes_min: 32 << 20,
            holds_handovers: false,
            #[cfg(feature = "test-switches")]
            without_sessions: false,
        }
    }

    /// True if writes carry request ids, by which shards deduplicate retries.
    pub(crate) fn names_writes(&self) -> bool {
        #[cfg(feature = "test-switches")]
        return !self.without_sessions;
        #[cfg(not(feature = "test-switches"))]
        true
    }
}
