//! Faults that change the cluster's membership: nodes join, are drained and removed as the manual
//! describes, or are lost permanently.
//!
//! Invariant: a membership fault ends only when no replica has to move any more. So no second node
//! is lost before the first is replaced.

use std::time::Duration;

use anyhow::{Context, bail};
use flotilla::server::admin::nodes::NodeOrderView;

use super::{Nemesis, WATCH};

/// Timeout for admitting a node, and for an operator command.
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout until all replicas of a node have moved.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);

impl Nemesis<'_> {
    /// Starts a new node, and waits until the cluster has admitted it. Returns its id.
    pub(super) async fn join(&mut self) -> anyhow::Result<u64> {
        let place = self.spare.pop_front().context("there is no place for another node")?;
        let id = self.cluster.start_joining(self.args, place)?;
        let deadline = self.monitored_time + ORDER_TIMEOUT;
        while !self.cluster.is_admitted(id).await? {
            if self.monitored_time >= deadline {
                bail!("node {id} is not admitted: {}", self.cluster.log_end(id));
            }
            self.pause().await?;
        }
        self.done.joined += 1;
        self.servers.set(&self.cluster.resp_addresses());
        Ok(id)
    }

    /// Sends an operator command about `node` to another node, and retries until it is accepted.
    pub(super) async fn order(&mut self, node: u64, order: NodeOrderView) -> anyhow::Result<()> {
        let deadline = self.monitored_time + ORDER_TIMEOUT;
        loop {
            let other_running_node = self.other_running_node(node)?;
            match self.cluster.order_members(other_running_node, order).await {
                Ok(_) => return Ok(()),
                Err(error) if self.monitored_time >= deadline => {
                    return Err(error.context(format!("{order:?}")));
                }
                Err(_) => self.pause().await?,
            }
        }
    }

    /// Drains `node` completely, removes it and ends its process.
    pub(super) async fn drain_and_remove(&mut self, node: u64) -> anyhow::Result<()> {
        self.order(node, NodeOrderView::Drain { node }).await?;
        self.wait_empty(node).await?;
        let nodes = self.cluster.nodes().into_iter().filter(|other| *other != node);
        let addresses: Vec<_> = nodes.map(|other| self.cluster.resp_address(other)).collect();
        self.servers.set(&addresses);
        self.order(node, NodeOrderView::Remove { node }).await?;
        if let Err(error) = self.cluster.stop(node).await {
            self.done.violations.push(format!("removed node {node} does not stop: {error:#}"));
        }
        self.cluster.discard(node)
    }

    /// Lets a new node join in place of `lost`, whose data are deleted.
    pub(super) async fn replace(&mut self, lost: u64) -> anyhow::Result<()> {
        self.join().await?;
        let order = NodeOrderView::Replace { node: lost, accept_data_loss: false };
        self.order(lost, order).await?;
        self.wait_empty(lost).await?;
        self.order(lost, NodeOrderView::Remove { node: lost }).await
    }

    /// Waits until no replica of `node` is left to move.
    async fn wait_empty(&mut self, node: u64) -> anyhow::Result<()> {
        let deadline = self.monitored_time + MOVE_TIMEOUT;
        loop {
            let other_running_node = self.other_running_node(node)?;
            let seen = match self.cluster.members(other_running_node).await {
                Ok(members) => {
                    let listed = members.nodes.into_iter().find(|listed| listed.node_id == node);
                    let listed = listed.with_context(|| format!("node {node} is not listed"))?;
                    if listed.left_to_move == 0 && members.unchangeable.is_none() {
                        return Ok(());
                    }
                    format!("{listed:?}, {:?}", members.unchangeable)
                }
                Err(error) => format!("{error:#}"),
            };
            if self.monitored_time >= deadline {
                bail!("the replicas of node {node} have not moved after {MOVE_TIMEOUT:?}: {seen}");
            }
            self.pause().await?;
        }
    }

    /// A running node other than `node`.
    fn other_running_node(&self, node: u64) -> anyhow::Result<u64> {
        let mut others = self.cluster.running().into_iter().filter(|other| *other != node);
        others.next().context("no other node runs")
    }

    async fn pause(&mut self) -> anyhow::Result<()> {
        self.watch().await?;
        tokio::time::sleep(WATCH).await;
        Ok(())
    }
}
