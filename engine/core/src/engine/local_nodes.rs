//! The nodes of an engine, or its client if the engine has no data, and their shutdown.
//!
//! A call of `shutdown`, or the drop of the last handle, starts one thread that stops all nodes. It
//! continues if the call is dropped.
//!
//! Invariant: every caller that waits for the end is notified, even if that thread panics.

use super::client_thread::RunningClient;
use super::subscribers::Subscribers;
use crate::background::{Drivers, on_own_thread};
use crate::error::Error;
use crate::identity::takeover::ShutdownNotice;
use crate::metrics::locks::LockMetrics;
use crate::metrics::machines::MachineMetrics;
use crate::node::Node;
use crate::status::{NodeState, Status};
use prometheus::Registry;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct LocalNode {
    pub(crate) node: Node,
    pub(crate) registry: Registry,
}

pub(super) struct LocalNodes {
    /// All nodes of the cluster if they run in this process, otherwise one node. Empty if the
    /// engine is a client.
    members: Vec<LocalNode>,
    client: Option<RunningClient>,
    phase: watch::Sender<Phase>,
    pub(super) subscribers: Subscribers,
    pub(super) machine_metrics: MachineMetrics,
    pub(super) lock_metrics: LockMetrics,
}

/// Progress of the engine's shutdown.
enum Phase {
    Running,
    Stopping,
    Stopped(Result<(), Error>),
}

impl LocalNodes {
    pub(super) fn new(members: Vec<LocalNode>, client: Option<RunningClient>) -> Arc<LocalNodes> {
        assert_eq!(members.is_empty(), client.is_some(), "an engine has either nodes or a client");
        let (phase, _) = watch::channel(Phase::Running);
        let registry =
            client.as_ref().map_or_else(|| &members[0].registry, |client| &client.registry);
        let lock_metrics = LockMetrics::new(registry);
        let machine_metrics =
            MachineMetrics::register(registry).expect("a registry serves one engine");
        Arc::new(LocalNodes {
            members,
            client,
            phase,
            machine_metrics,
            lock_metrics,
            subscribers: Subscribers::default(),
        })
    }

    pub(super) fn members(&self) -> &[LocalNode] {
        &self.members
    }

    pub(super) fn client(&self) -> Option<&RunningClient> {
        self.client.as_ref()
    }

    /// The status of the engine's first node, or of its client if the engine has no data.
    pub(super) fn status(&self) -> Status {
        match &self.client {
            Some(client) => client.status(self.state_of(client.failure())),
            None => self.status_of(&self.members[0]),
        }
    }

    /// The status of each node, or that of the client.
    pub(super) fn statuses(&self) -> Vec<Status> {
        let members = self.members.iter().map(|member| self.status_of(member));
        members.chain(self.client.iter().map(|_| self.status())).collect()
    }

    /// The metrics registry of each node, in the order of `statuses`, or that of the client. Never
    /// empty.
    pub(super) fn registries(&self) -> Vec<&Registry> {
        let members = self.members.iter().map(|member| &member.registry);
        members.chain(self.client.iter().map(|client| &client.registry)).collect()
    }

    pub(super) fn failure(&self) -> Option<String> {
        let of_node = self.members.iter().find_map(|member| member.node.failure());
        of_node.or_else(|| self.client.as_ref()?.failure())
    }

    pub(super) async fn failed(&self) -> String {
        if let Some(client) = &self.client {
            return client.failed().await;
        }
        let waits = self.members.iter().map(|member| Box::pin(member.node.failed()));
        futures_util::future::select_all(waits).await.0
    }

    fn status_of(&self, member: &LocalNode) -> Status {
        let node = &member.node;
        let state = self.state_of(node.failure());
        let mut connected = Vec::new();
        if !state.is_over() {
            let peers = node.peers().into_iter();
            connected.extend(peers.filter(|peer| peer.is_connected()).map(|peer| peer.node));
            // Nodes of one process remain connected until they stop.
            let beside = self.members.iter().map(|other| &other.node);
            let alive = beside.filter(|other| other.id() != node.id() && other.failure().is_none());
            connected.extend(alive.map(Node::id));
        }
        let (name, health) = (node.cluster_name(), node.health());
        let nodes = node.listed();
        let status = Status::new(node.id(), name, state, node.statuses(), connected, nodes, health);
        let (unreached, unowned) = node.unreached(&status);
        Status { copies: node.copies(), unreached, unowned, ..status }
    }

    fn state_of(&self, failure: Option<String>) -> NodeState {
        match (failure, &*self.phase.borrow()) {
            (Some(reason), _) => NodeState::Failed { reason },
            (None, Phase::Running) => NodeState::Running,
            (None, Phase::Stopping) => NodeState::Stopping,
            (None, Phase::Stopped(_)) => NodeState::Stopped,
        }
    }

    pub(super) fn have_stopped(&self) -> bool {
        matches!(&*self.phase.borrow(), Phase::Stopped(_))
    }

    /// Announces that the nodes' directories and ports will be free soon. Hold the notices until
    /// they are.
    pub(super) fn announce_end(&self) -> Vec<ShutdownNotice> {
        self.members.iter().map(|member| member.node.announce_end()).collect()
    }

    /// Starts to stop all nodes. True for the first call; later ones have no effect.
    pub(super) fn begin_stop(self: &Arc<LocalNodes>) -> bool {
        let is_first = self.phase.send_if_modified(|phase| {
            let is_running = matches!(phase, Phase::Running);
            if is_running {
                *phase = Phase::Stopping;
            }
            is_running
        });
        if is_first {
            let failed = Error::Storage("the engine's shutdown failed; see the log".to_owned());
            let endings = self.announce_end();
            let mut stopping = StopGuard { nodes: self.clone(), result: Err(failed), endings };
            // Not awaited: the caller may be dropped, or be one of the engine's own threads.
            drop(on_own_thread("flotilla-stop", Drivers::Timers, move || async move {
                let result = match &stopping.nodes.client {
                    Some(client) => client.shutdown().await,
                    None => stop(&stopping.nodes.members).await,
                };
                stopping.set_result(result);
            }));
        }
        is_first
    }

    /// Stops all nodes, or waits until they have stopped. All callers get the same result.
    pub(super) async fn stop(self: &Arc<LocalNodes>) -> Result<(), Error> {
        let mut phase = self.phase.subscribe();
        if self.have_stopped() {
            return Ok(());
        }
        self.begin_stop();
        let stopped = phase.wait_for(|phase| matches!(phase, Phase::Stopped(_))).await;
        match stopped.as_deref() {
            Ok(Phase::Stopped(result)) => result.clone(),
            // The channel cannot close: its sender is part of `self`.
            _ => unreachable!("the channel is open"),
        }
    }
}

/// Held by the thread that stops the nodes. Its drop marks them as stopped, also after a panic.
struct StopGuard {
    nodes: Arc<LocalNodes>,
    result: Result<(), Error>,
    endings: Vec<ShutdownNotice>,
}

impl StopGuard {
    fn set_result(&mut self, result: Result<(), Error>) {
        self.result = result;
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        debug_assert!(!self.nodes.have_stopped(), "one thread stops the nodes, once");
        self.endings.clear();
        let result = std::mem::replace(&mut self.result, Ok(()));
        self.nodes.phase.send_replace(Phase::Stopped(result));
        self.nodes.subscribers.wake();
    }
}

/// Stops all nodes in parallel; returns the first failure.
async fn stop(members: &[LocalNode]) -> Result<(), Error> {
    // Finish the handoff on all nodes before any stops: a write in flight on one node may need the
    // others to commit.
    futures_util::future::join_all(members.iter().map(|member| member.node.hand_over())).await;
    let ends = members.iter().map(|member| member.node.shutdown());
    futures_util::future::join_all(ends).await.into_iter().collect()
}
