//! The interface through which the admin server uses its node.

use super::health::HealthView;
use super::nodes::NodesView;
use super::upgrade::UpgradeView;
use super::view::NodeView;
use flotilla_engine::{Engine, NodeOrder, UpgradeOrder};
use flotilla_redis::{AccessControl, ClientCount};
use prometheus::Registry;
use std::sync::Arc;
use std::time::SystemTime;

/// The interface through which the admin server uses its node.
pub trait AdminNode: Send + Sync + 'static {
    /// The node's replicas, and the node's view of the cluster.
    fn view(&self) -> NodeView;

    /// The node's problems; `None` if unknown.
    fn health(&self) -> Option<HealthView> {
        None
    }

    /// Why the node stopped itself; `None` while it works.
    fn failure(&self) -> Option<String>;

    /// The node's metrics.
    fn registry(&self) -> Registry;

    /// The users of the cluster; `None` until the node has opened its data, or if there are none.
    fn access(&self) -> Option<Arc<AccessControl>> {
        None
    }

    /// The Redis clients of the node.
    fn clients(&self) -> Vec<ClientCount> {
        Vec::new()
    }

    /// The number of valid commands of the node's Redis clients that have failed so far, by kind of
    /// error.
    fn refusals(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Progress towards the next format; `None` while unknown.
    fn upgrade(&self) -> Option<UpgradeView> {
        None
    }

    /// Executes an operator's order; the error says why it was refused. May block for a moment.
    fn order_upgrade(&self, _order: UpgradeOrder) -> Result<UpgradeView, String> {
        Err("this node does not support upgrade orders".to_owned())
    }

    /// The engine, for backups; `None` while it does not run.
    fn engine(&self) -> Option<Engine> {
        None
    }

    /// Records that a backup of the rows as of `moment` was read from this node, and is complete
    /// and durable.
    fn backed_up(&self, _moment: SystemTime) {}

    /// The backup point time of the last backup that was read from this node since its start.
    fn last_backup(&self) -> Option<SystemTime> {
        None
    }

    /// The earliest expiry among the node's certificate, its intermediates and its authority;
    /// `None` without a certificate.
    fn certificate_end(&self) -> Option<SystemTime> {
        None
    }

    /// What the operator should do about the node's certificates, a sentence each.
    fn certificate_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// The nodes of the cluster; `None` while unknown. May block for some seconds.
    fn nodes(&self) -> Option<NodesView> {
        None
    }

    /// Executes an operator's order about the nodes of the cluster; the error says why it was refused. May
    /// block for some seconds.
    fn order_node(&self, _order: NodeOrder) -> Result<NodesView, String> {
        Err("this node does not support orders about nodes".to_owned())
    }
}
