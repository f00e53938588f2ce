//! A simulated operator that changes the cluster's membership step by step, as the manual
//! describes.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use flotilla::server::admin::nodes::NodeOrderView;

use crate::cluster::ClusterArgs;
use crate::faults::runner::{MOVE_TIMEOUT, POLL_INTERVAL, Runner, poll};
use crate::faults::steps::Step;

/// Timeout of the admission of a node.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(60);

/// Changes the nodes of a running cluster.
pub struct Operator<'a> {
    /// The steps that were done.
    pub steps: Vec<Step>,
    runner: &'a mut Runner,
    args: &'a ClusterArgs,
    pause: Duration,
    begun: Instant,
}

impl Operator<'_> {
    /// An operator of the cluster in `runner`, which has one node. New nodes are started with `args`. After
    /// each step follows a `pause`.
    pub fn new<'a>(runner: &'a mut Runner, args: &'a ClusterArgs, pause: Duration) -> Operator<'a> {
        Operator { steps: Vec::new(), runner, args, pause, begun: Instant::now() }
    }

    /// Runs all membership changes of the scenario.
    ///
    /// # Errors
    ///
    /// If a node does not start or reply, or a step is refused or does not end in time.
    pub async fn change_all(&mut self) -> anyhow::Result<()> {
        self.step("nothing changes", async |_| Ok(())).await?;
        let joining = self.args.nodes - 1;
        self.step(&format!("{joining} nodes join"), async |it| {
            it.join(joining).await?;
            it.runner.settle().await
        })
        .await?;
        let lost = self.runner.cluster.leader_of_most().await?.unwrap_or(self.args.nodes);
        self.step(&format!("kill -9 of node {lost}, disk deleted"), async |it| {
            it.runner.cluster.discard(lost)
        })
        .await?;
        self.step(&format!("node {lost} is replaced, 2 nodes join"), async |it| {
            it.use_nodes();
            it.order(NodeOrderView::Replace { node: lost, accept_data_loss: false }).await?;
            it.join(2).await?;
            it.runner.settle().await?;
            it.order(NodeOrderView::Remove { node: lost }).await
        })
        .await?;
        let drained = self.runner.cluster.nodes()[0];
        self.step(&format!("node {drained} is drained and removed"), async |it| {
            it.drain(drained).await
        })
        .await
    }

    async fn step(
        &mut self,
        what: &str,
        work: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        println!("{:>7.1} s  {what}", self.begun.elapsed().as_secs_f64());
        let worked = work(self).await;
        let done = Instant::now();
        if worked.is_ok() {
            tokio::time::sleep(self.pause).await;
        }
        let ended = Instant::now();
        self.steps.push(Step { what: what.to_owned(), begun, done, ended });
        worked.with_context(|| what.to_owned())
    }

    async fn join(&mut self, count: u64) -> anyhow::Result<()> {
        for _ in 0..count {
            let id = self.runner.cluster.join(self.args, ADMISSION_TIMEOUT).await?;
            println!("{:>7.1} s    node {id} is admitted", self.begun.elapsed().as_secs_f64());
            self.use_nodes();
        }
        Ok(())
    }

    async fn drain(&mut self, node: u64) -> anyhow::Result<()> {
        self.order(NodeOrderView::Drain { node }).await?;
        poll(MOVE_TIMEOUT, POLL_INTERVAL, async || {
            let members = self.runner.cluster.members(self.other_than(node)).await?;
            let listed = members.nodes.iter().find(|listed| listed.node_id == node);
            let listed = listed.with_context(|| format!("node {node} is not listed"))?;
            let is_empty = listed.left_to_move == 0 && members.unchangeable.is_none();
            let unmet = || format!("node {node} is not empty after {MOVE_TIMEOUT:?}: {listed:?}");
            Ok(is_empty.then_some(()).ok_or_else(unmet))
        })
        .await?;
        // Move clients off the node before it stops.
        let left: Vec<u64> =
            self.runner.cluster.nodes().into_iter().filter(|it| *it != node).collect();
        self.use_only(&left);
        self.order(NodeOrderView::Remove { node }).await?;
        self.runner.cluster.stop(node).await?;
        self.runner.cluster.discard(node)?;
        self.runner.settle().await
    }

    /// Sends an operator command to a node other than the one that it concerns.
    async fn order(&self, order: NodeOrderView) -> anyhow::Result<()> {
        let (NodeOrderView::Drain { node }
        | NodeOrderView::Undrain { node }
        | NodeOrderView::Replace { node, .. }
        | NodeOrderView::Remove { node }) = order
        else {
            bail!("{order:?} concerns no node");
        };
        self.runner.cluster.order_members(self.other_than(node), order).await.map(drop)
    }

    /// A running node other than `node`.
    fn other_than(&self, node: u64) -> u64 {
        let others = self.runner.cluster.running().into_iter().filter(|other| *other != node);
        others.max().expect("the cluster has other nodes")
    }

    /// Lets clients use all present nodes.
    fn use_nodes(&self) {
        self.use_only(&self.runner.cluster.nodes());
    }

    fn use_only(&self, nodes: &[u64]) {
        let addresses: Vec<_> =
            nodes.iter().map(|node| self.runner.cluster.resp_address(*node)).collect();
        self.runner.servers.set(&addresses);
    }
}
