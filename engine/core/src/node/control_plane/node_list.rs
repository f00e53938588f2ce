//! Changes the node list in the meta group by compare-and-swap.
//!
//! Invariant: the meta group decides between concurrent changes of one version. If a node has a
//! newer list than the meta group, that list replaces the meta group's.

use crate::background::{Drivers, on_own_thread};
use crate::error::Error;
use crate::node::other_nodes::OtherNodes;
use flotilla_router::Router;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_router::cluster::membership::{ChangeContext, ChangeRefused, NodeList};
use flotilla_router::cluster::meta_row::{MetaRow, MetaRowError};
use flotilla_router::cluster::planner::StatsTable;
use flotilla_router::transport::Transport;
use flotilla_router::{RouteError, TransportSlot};
use flotilla_shard::{FORMAT_OLDEST, GroupId, NodeId, ShardReport};
use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The row of the meta group that has the node list.
const ROW: &[u8] = b"nodes";
const LIST: MetaRow<NodeList> = MetaRow::new(ROW, NodeList::to_bytes, NodeList::decode);

/// Longest wait for a new cluster to upgrade to the newest data format, and to list its node's
/// address.
const START_AWAITED_MAX: Duration = Duration::from_secs(3);

const PAUSE: Duration = Duration::from_millis(10);

/// Changes the node list on behalf of operators and of new nodes. Clones share everything.
#[derive(Clone)]
pub(crate) struct NodeChanges {
    pub(in crate::node) me: NodeId,
    pub(in crate::node) record: Arc<BootstrapRecord>,
    /// The number of replicas per shard in the cluster's initial node list.
    pub(in crate::node) copies: Option<u8>,
    pub(crate) router: Router,
    pub(in crate::node) transport: TransportSlot,
    pub(in crate::node) others: OtherNodes,
    /// The data format to which the cluster is upgraded.
    pub(in crate::node) risen: Arc<AtomicU8>,
}

impl NodeChanges {
    /// Applies `change` to the node list, retrying on conflicts, so `change` may be called several
    /// times. Returns the resulting list.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if the change is refused, or the meta group cannot be reached.
    pub(crate) async fn change(
        &self,
        deadline: Instant,
        change: impl Fn(&NodeList, &ChangeContext) -> Result<Option<NodeList>, ChangeRefused>,
    ) -> Result<Arc<NodeList>, Error> {
        self.check_can_change()?;
        let update = LIST.update(&self.router, deadline, |stored| {
            // After a forced recovery the meta group may have an older list than this node.
            let known = self.known();
            let is_behind = stored.as_ref().is_some_and(|list| list.version < known.version);
            let list = stored.filter(|_| !is_behind).unwrap_or(known);
            match change(&list, &self.facts(&list)) {
                Ok(Some(changed)) => Continue(changed),
                Ok(None) if is_behind => Continue(list),
                Ok(None) => Break(Ok(list)),
                Err(refused) => Break(Err(Error::Cluster(refused.to_string()))),
            }
        });
        match update.await.map_err(row_error)? {
            Continue(written) => {
                self.router.cluster().receive_nodes(written.clone());
                Ok(Arc::new(written))
            }
            Break(unchanged) => {
                self.router.cluster().receive_nodes(unchanged?);
                Ok(Arc::new(self.known()))
            }
        }
    }

    /// Fails unless the shards of `node` keep a quorum without it. Each shard is probed with a
    /// read, because a voter on a reachable node may still be unable to vote.
    pub(crate) async fn check_majorities(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> Result<(), Error> {
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;
        match self.router.silent_shards_on(node, until).await {
            0 => Ok(()),
            shards => Err(Error::Cluster(ChangeRefused::MajorityLost { node, shards }.to_string())),
        }
    }

    /// The list in the meta group; `None` before the first change.
    pub(crate) async fn read(&self, deadline: Instant) -> Result<Option<NodeList>, Error> {
        self.check_can_change()?;
        let row = LIST.read(&self.router, deadline).await.map_err(row_error)?;
        Ok(row.map(|row| row.value))
    }

    /// True once the cluster's data format can store a node list.
    pub(super) fn can_change(&self) -> bool {
        self.risen.load(Relaxed) > FORMAT_OLDEST
    }

    pub(super) fn check_can_change(&self) -> Result<(), Error> {
        if !self.can_change() {
            return Err(Error::Cluster(
                flotilla_shard::until_upgraded!("the nodes of this cluster cannot change")
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// True once the other nodes know how to reach this one.
    pub(super) fn has_address(&self) -> bool {
        self.known().nodes.get(&self.me).is_some_and(|own| !own.address.is_empty())
    }

    /// Waits until a newly created cluster is upgraded to a data format that can store a node list.
    pub(crate) async fn await_first_upgrade(&self, deadline: Instant) -> Result<(), Error> {
        self.await_start(deadline, NodeChanges::can_change).await
    }

    /// Polls `is_true`, a condition that holds shortly after the first start, until `deadline` or
    /// for `START_AWAITED_MAX`. A timeout is not an error.
    pub(super) async fn await_start(
        &self,
        deadline: Instant,
        is_true: fn(&NodeChanges) -> bool,
    ) -> Result<(), Error> {
        if is_true(self) {
            return Ok(());
        }
        let (changes, until) = (self.clone(), deadline.min(Instant::now() + START_AWAITED_MAX));
        // Sleep on a separate thread: the caller may have no tokio runtime.
        on_own_thread("flotilla-wait", Drivers::Timers, move || async move {
            while !is_true(&changes) && Instant::now() < until {
                tokio::time::sleep(PAUSE).await;
            }
        })
        .await
    }

    /// The newest list that this node has seen, or that of the bootstrap.
    pub(crate) fn known(&self) -> NodeList {
        match self.router.cluster().nodes() {
            Some(list) => NodeList::clone(&list),
            None => {
                let list = NodeList::of_bootstrap(&self.record);
                NodeList { copies: list.copies.or(self.copies), ..list }
            }
        }
    }

    /// The newest reports of all shards.
    pub(crate) fn shards(&self) -> BTreeMap<GroupId, ShardReport> {
        self.router.cluster().shards()
    }

    /// The load statistics that the nodes have reported.
    pub(crate) fn survey(&self) -> &StatsTable {
        self.router.cluster().survey()
    }

    /// The other nodes that have not left the cluster, and are not connected.
    pub(crate) fn away(&self) -> Vec<NodeId> {
        self.others.get().into_iter().filter(|node| !self.transport.is_connected(*node)).collect()
    }

    /// The facts against which node list changes are validated: the shard reports and the reachable
    /// nodes, as this node sees them.
    pub(crate) fn facts(&self, list: &NodeList) -> ChangeContext {
        let reachable = self.others.get().into_iter();
        let reachable =
            reachable.filter(|node| self.transport.is_connected(*node)).chain([self.me]);
        ChangeContext::of(list, &self.shards(), reachable.collect())
    }
}

fn row_error(error: MetaRowError) -> Error {
    match error {
        MetaRowError::Route(error) => unreachable(error),
        MetaRowError::Decode(error) => Error::Corrupt(format!("the list of nodes: {error}")),
    }
}

fn unreachable(error: RouteError) -> Error {
    Error::Cluster(format!(
        "the list of nodes cannot be reached: {error}. It needs a majority of the nodes that hold it: start those that \
         are down, and try again. Only if most of them are lost for good, run `flotilla recover --lost`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding of the row's value is covered by the router's golden bytes.
    #[test]
    fn the_row_of_the_node_list_keeps_its_key() {
        assert_eq!(ROW, b"nodes");
    }
}
