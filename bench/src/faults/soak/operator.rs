//! The upgrade, and the faults and maintenance of a round.
//!
//! Invariants:
//!
//! * An event begins only after the one before has ended.
//! * The first and the last slot are never restarted after the upgrade, since a restart would hide a leak.

use std::time::Duration;

use anyhow::{Context, ensure};
use flotilla::server::admin::nodes::NodeOrderView;
use flotilla::server::admin::upgrade::OrderName;

use super::args::SoakArgs;
use super::clients::rows::Rows;
use super::record::{Event, SharedRecord};
use super::testbed::{SLOTS, SLOW, Testbed};
use super::{backup, report};
use crate::cluster::Cluster;
use crate::faults::runner::poll;

/// The time for anything that may have to copy all data of a node.
const STEP_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The slot whose server is replaced.
const SWAPPED: usize = 3;
/// The node in the first slot, which gets the operator's commands.
const CONTACT: u64 = 1;

/// An event; numbers are slots.
#[derive(Clone, Copy, Debug)]
enum Action {
    Upgrade(usize),
    RaiseFormat,
    Kill(usize),
    Partition(usize),
    /// A new node joins, and then the old one is drained and removed.
    Drain,
    /// A node is lost with its disk, and a new one replaces it.
    Loss,
    Backup,
    Verify,
}

impl Action {
    fn name_and_victim(self) -> (&'static str, Option<usize>) {
        match self {
            Action::Upgrade(slot) => ("upgrade", Some(slot)),
            Action::RaiseFormat => ("format", None),
            Action::Kill(slot) => ("kill", Some(slot)),
            Action::Partition(slot) => ("partition", Some(slot)),
            Action::Drain => ("drain", None),
            Action::Loss => ("lost disk", Some(SWAPPED)),
            Action::Backup => ("backup", None),
            Action::Verify => ("verify", None),
        }
    }
}

pub struct Operator<'a> {
    pub args: &'a SoakArgs,
    pub testbed: &'a mut Testbed,
    pub rows: &'a Rows,
    pub record: &'a SharedRecord,
}

impl Operator<'_> {
    /// Replaces the older release node by node, and switches to the newest format.
    pub async fn upgrade(&mut self) -> anyhow::Result<()> {
        if self.args.old.is_none() {
            return Ok(());
        }
        for action in (0..SLOTS).map(Action::Upgrade).chain([Action::RaiseFormat]) {
            self.pause().await?;
            self.perform(action).await?;
        }
        Ok(())
    }

    /// Plays a round, counted from 0. The two that are compared have the same events.
    pub async fn play_round(&mut self, round: usize) -> anyhow::Result<()> {
        let actions = [
            Action::Kill(2),
            Action::Partition(0),
            [Action::Drain, Action::Loss][round % 2],
            Action::Backup,
            Action::Kill(SLOW),
            Action::Partition(4),
            Action::Verify,
        ];
        let (begin, spacing) = (self.record.now(), self.args.round_length() / actions.len() as u32);
        for (action, number) in actions.into_iter().zip(1..) {
            self.perform(action).await?;
            self.pause().await?;
            self.watch_until(begin + spacing * number).await?;
        }
        let end = self.record.now();
        self.record.lock().rounds.push(begin..end);
        for node in self.testbed.nodes {
            let file = self.args.out.join(format!("node-{node}-round-{}.metrics", round + 1));
            std::fs::write(file, self.testbed.cluster.metrics(node).await?)?;
        }
        Ok(())
    }

    async fn perform(&mut self, action: Action) -> anyhow::Result<()> {
        let (begin, (name, victim)) = (self.record.now(), action.name_and_victim());
        println!("{}  {name}", report::clock(&self.record.lock(), begin));
        let result = match action {
            Action::Upgrade(slot) => self.upgrade_node(slot).await,
            Action::RaiseFormat => self.raise_format().await,
            Action::Kill(slot) => self.kill(slot).await,
            Action::Partition(slot) => self.partition(slot).await,
            Action::Drain => self.drain().await,
            Action::Loss => self.lose_disk().await,
            Action::Backup => backup::restore_and_compare(self.testbed, self.rows).await,
            Action::Verify => self.verify().await,
        };
        let time = begin..self.record.now();
        self.record.lock().events.push(Event { name, time, victim });
        // Clients must not wait for the lock while the files are written.
        let record = self.record.lock().clone();
        report::write_progress(&record, &self.args.out)?;
        self.testbed.check_alive().and(result).context(name)
    }

    async fn upgrade_node(&mut self, slot: usize) -> anyhow::Result<()> {
        self.testbed.stop_for_upgrade(slot).await?;
        self.restart(slot).await
    }

    async fn raise_format(&mut self) -> anyhow::Result<()> {
        for node in self.testbed.nodes {
            self.retry(async |cluster| cluster.order_upgrade(node, OrderName::Finish).await)
                .await?;
        }
        for node in self.testbed.nodes {
            self.retry(async |cluster| {
                let view = cluster.upgrade(node).await?;
                ensure!(view.shards == view.reads, "node {node} has an older format: {view:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn kill(&mut self, slot: usize) -> anyhow::Result<()> {
        self.testbed.cluster.kill(self.testbed.nodes[slot]);
        self.pause().await?;
        self.restart(slot).await
    }

    async fn restart(&mut self, slot: usize) -> anyhow::Result<()> {
        self.testbed.cluster.restart(self.testbed.nodes[slot])?;
        self.testbed.publish(slot);
        self.wait_ready(self.testbed.nodes[slot]).await
    }

    async fn partition(&mut self, slot: usize) -> anyhow::Result<()> {
        let node = self.testbed.nodes[slot];
        self.testbed.set_links(Some(node))?;
        self.pause().await?;
        self.testbed.set_links(None)?;
        self.wait_ready(node).await
    }

    async fn drain(&mut self) -> anyhow::Result<()> {
        let node = self.testbed.nodes[SWAPPED];
        self.replace(node, NodeOrderView::Drain { node }).await?;
        self.testbed.cluster.stop(node).await?;
        self.testbed.cluster.discard(node)?;
        self.order(NodeOrderView::Remove { node }).await
    }

    async fn lose_disk(&mut self) -> anyhow::Result<()> {
        let node = self.testbed.nodes[SWAPPED];
        self.testbed.cluster.discard(node)?;
        self.replace(node, NodeOrderView::Replace { node, accept_data_loss: false }).await?;
        self.order(NodeOrderView::Remove { node }).await
    }

    /// Gives the slot of `node` to a new one, and lets `order` move its replicas.
    async fn replace(&mut self, node: u64, order: NodeOrderView) -> anyhow::Result<()> {
        let replacement = self.testbed.start_replacement(SWAPPED)?;
        self.wait_ready(replacement).await?;
        self.testbed.nodes[SWAPPED] = replacement;
        self.testbed.publish(SWAPPED);
        self.order(order).await?;
        self.retry(async |cluster| {
            let mut members = cluster.members(CONTACT).await?.nodes.into_iter();
            let member =
                members.find(|member| member.node_id == node).context("it is not listed")?;
            ensure!(member.left_to_move == 0, "its replicas have not moved: {member:?}");
            Ok(())
        })
        .await
    }

    async fn order(&mut self, order: NodeOrderView) -> anyhow::Result<()> {
        self.retry(async |cluster| cluster.order_members(CONTACT, order).await.map(drop)).await
    }

    /// Compares all replicas. That is repeated if a split or a move has kept it from some shard.
    async fn verify(&mut self) -> anyhow::Result<()> {
        let view = self
            .retry(async |cluster| {
                let view = tokio::time::timeout(STEP_TIMEOUT, cluster.verify(CONTACT)).await??;
                let is_complete =
                    view.error.is_none() && view.uncompared.is_empty() && view.unowned.is_empty();
                ensure!(is_complete || !view.differences.is_empty(), "it is incomplete: {view:?}");
                Ok(view)
            })
            .await?;
        ensure!(view.differences.is_empty(), "replicas differ: {:?}", view.differences);
        // An attempt without a result may have found and repaired a difference.
        for findings in ["flotilla_verify_differences", "flotilla_verify_rebuilt_replicas"] {
            ensure!(self.testbed.cluster.metric_sum(findings).await? == 0.0, "{findings} is not 0");
        }
        Ok(())
    }

    async fn wait_ready(&mut self, node: u64) -> anyhow::Result<()> {
        self.retry(async |cluster| {
            ensure!(cluster.is_ready(node).await, "node {node} is not ready");
            Ok(())
        })
        .await
    }

    /// Repeats `attempt` until it succeeds, unless the run has failed meanwhile.
    async fn retry<T>(
        &mut self,
        attempt: impl AsyncFn(&Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        poll(STEP_TIMEOUT, POLL_INTERVAL, async || {
            self.check()?;
            Ok(attempt(&self.testbed.cluster).await.map_err(|error| format!("{error:#}")))
        })
        .await
    }

    /// Waits for the length of a fault, which is also the least time between two events.
    async fn pause(&mut self) -> anyhow::Result<()> {
        let seconds = (self.args.round_length() / 60).as_secs().clamp(2, 30);
        self.watch_until(self.record.now() + Duration::from_secs(seconds)).await
    }

    async fn watch_until(&mut self, end: Duration) -> anyhow::Result<()> {
        while self.record.now() < end {
            self.check()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The run ends at its first violation, before further writes destroy the evidence.
    fn check(&mut self) -> anyhow::Result<()> {
        ensure!(self.record.lock().violations.is_empty(), "the run has ended early");
        self.testbed.check_alive()
    }
}
