//! Status, metrics and shutdown of an engine.

use super::collector::EngineCollector;
use super::local_nodes::LocalNodes;
use super::{Engine, EngineShared};
use crate::error::Error;
use crate::status::Status;
use crate::upgrade::{UpgradeOrder, UpgradeStatus};
use prometheus::Registry;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long dropping a temporary engine waits for its nodes to stop. The wait is bounded because
/// the drop may run on one of the engine's own threads, which cannot end while it waits.
const END_AWAITED_MAX: Duration = Duration::from_secs(3);

const END_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Engine {
    /// The current status of the node and its shards. With several nodes in one process, this is
    /// the first node's status.
    pub fn status(&self) -> Status {
        self.shared.nodes.status()
    }

    /// The present status of all nodes of this engine. There are several only with
    /// [`Builder::replicas`](crate::Builder::replicas).
    pub fn statuses(&self) -> Vec<Status> {
        self.shared.nodes.statuses()
    }

    /// Subscribes to [`Engine::status`]: the receiver gets the present status, and a new one after each
    /// change of a leader, a role, a connection, a replica's health, or the node's
    /// [`state`](Status::state). Numbers such as log positions change without notice. The engine checks for
    /// changes every 50 ms while there are subscribers.
    ///
    /// The last status has the state [`NodeState::Stopped`](crate::NodeState::Stopped) or
    /// [`NodeState::Failed`](crate::NodeState::Failed). Then the channel closes, and `changed` returns an
    /// error. This also holds if the last handle is dropped.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Engine::open(directory.path()).await?;
    /// let mut status = db.subscribe();
    /// status.wait_for(|status| status.is_ready()).await.expect("the engine runs");
    /// # db.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn subscribe(&self) -> watch::Receiver<Status> {
        self.shared.nodes.subscribe()
    }

    /// The progress of each node of this engine towards the newest data format that its release reads;
    /// empty once the engine has ended.
    pub fn upgrade_status(&self) -> Vec<UpgradeStatus> {
        self.shared
            .nodes
            .members()
            .iter()
            .filter_map(|member| member.node.upgrade_status())
            .collect()
    }

    /// Applies an operator's order about the data format upgrade to all nodes of this engine, and
    /// returns their progress. Blocks while a small file is written.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if it is too late to hold the upgrade or to roll back.
    /// * [`Error::Storage`] if the order cannot be stored.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub fn upgrade(&self, order: UpgradeOrder) -> Result<Vec<UpgradeStatus>, Error> {
        self.node("upgrade")?;
        self.shared.nodes.members().iter().map(|member| member.node.order_upgrade(order)).collect()
    }

    /// The engine's metrics. With several nodes in one process: those of the first.
    pub fn registry(&self) -> &Registry {
        self.shared.nodes.registries()[0]
    }

    /// The metrics of each node of this engine, in the order of [`Engine::statuses`].
    pub fn registries(&self) -> Vec<&Registry> {
        self.shared.nodes.registries()
    }

    /// The reason why a node of this engine has stopped itself, such as a failed sync; `None` if none has.
    /// No acknowledged write is lost. Open the engine again once the cause is removed.
    pub fn failure(&self) -> Option<String> {
        self.shared.nodes.failure()
    }

    /// Waits until a node of this engine stops itself, and returns the reason. Never returns otherwise,
    /// also after [`Engine::shutdown`].
    pub async fn failed(&self) -> String {
        self.shared.nodes.failed().await
    }

    /// Shuts the engine down: refuses new calls, transfers leaderships to other nodes, waits up to three
    /// seconds for calls in flight, ends all threads and releases the directory. Returns when all of that
    /// is done. May be called repeatedly and by several handles at once; other calls then return
    /// [`Error::Shutdown`].
    ///
    /// Acknowledged writes are safe in any case. If the last handle is dropped without this call, the
    /// engine ends in the background at an unspecified time.
    ///
    /// # Errors
    ///
    /// [`Error::Storage`] if the last sync failed. The engine has ended nevertheless.
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.shared.nodes.stop().await
    }

    /// Returns the metrics of this engine as a collector for a registry of the program. The registry may
    /// contain several engines: each metric has the label `engine` with this `name`. With several nodes in
    /// one process ([`Builder::replicas`](crate::Builder::replicas)) it also has the label `replica`. An
    /// engine that has ended has no metrics.
    ///
    /// The engine's own registries ([`Engine::registry`]) do not change. To use the name for another
    /// engine, first `unregister` a collector of that name.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    /// let orders = flotilla::Engine::open(one.path()).await?;
    /// let users = flotilla::Engine::open(two.path()).await?;
    /// let registry = flotilla::Registry::new(); // or that of the program
    /// registry.register(Box::new(orders.collector("orders"))).expect("a new name");
    /// registry.register(Box::new(users.collector("users"))).expect("a new name");
    /// assert!(!registry.gather().is_empty());
    /// # orders.shutdown().await?;
    /// # users.shutdown().await
    /// # }).unwrap();
    /// ```
    pub fn collector(&self, name: impl Into<String>) -> EngineCollector {
        EngineCollector::new(name.into(), &self.shared.nodes)
    }
}

impl Drop for EngineShared {
    fn drop(&mut self) {
        end_if_temporary(&self.nodes);
        if self.nodes.begin_stop() && self.nodes.client().is_none() {
            tracing::warn!(
                "an engine was dropped without shutdown(); it ends in the background, and its directory \
                 stays locked until then"
            );
        }
    }
}

/// Stops the nodes if they are temporary, and blocks until their directory is removed.
///
/// Other engines stop in the background. A test's process often exits right after the drop, and would leave the
/// directory behind.
fn end_if_temporary(nodes: &Arc<LocalNodes>) {
    if !nodes.members().iter().any(|member| member.node.is_temporary()) {
        return;
    }
    nodes.begin_stop();
    // Poll instead of blocking on a future: inside a task, tokio's channels may defer their wake-up
    // until the task yields.
    let until = Instant::now() + END_AWAITED_MAX;
    while !nodes.have_stopped() && Instant::now() < until {
        std::thread::sleep(END_POLL_INTERVAL);
    }
}
