//! Injects one fault at a time, and adds up the routers' counters, which a kill resets.
//!
//! The number and order of the faults depend only on the duration: on a slow machine faults come
//! late, but none is skipped.

use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::time::{sleep, sleep_until};

use crate::cluster::proxy::LinkQuality;
use crate::cluster::{Cluster, READY_TIMEOUT};
use crate::measure::sampling::metric;

/// Time from the start of one fault to the start of the next.
const INTERVAL: Duration = Duration::from_secs(5);
/// The length of a fault: more than an election and the shortest lifetime of a lock.
const LENGTH: Duration = Duration::from_secs(3);
const ORDER: [Fault; 4] = [Fault::Stop, Fault::Kill, Fault::Partition, Fault::Kill];

const METRIC: &str = "flotilla_router_transactions_total";
const ENDS: [&str; 4] = ["committed", "conflict", "slow", "overdue"];

/// A kind of fault that is injected into a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL for the node that leads the most shards, then a restart.
    Kill,
    /// SIGSTOP and SIGCONT.
    Stop,
    /// The node can reach its clients, but no other node.
    Partition,
}

/// Injects the faults, and records them and the transactions' outcomes during the measurement.
#[derive(Default)]
pub struct Nemesis {
    /// The injected faults with their start times.
    pub faults: Vec<(Fault, Instant)>,
    /// Number of transactions for each outcome in [`ENDS`].
    ends: [f64; 4],
}

impl Nemesis {
    /// Lets `duration` pass, with faults or without. All nodes run at the end.
    ///
    /// # Errors
    ///
    /// If a node ends by itself, or does not become ready again.
    pub async fn run(
        &mut self,
        cluster: &mut Cluster,
        duration: Duration,
        with_faults: bool,
    ) -> anyhow::Result<()> {
        let (begin, nodes) = (Instant::now(), cluster.nodes());
        self.add_ends(cluster, &nodes, -1.0).await?;
        let starts =
            (0..).map(|step| INTERVAL * step).take_while(|at| with_faults && *at < duration);
        for (step, start) in starts.enumerate() {
            sleep_until((begin + start).into()).await;
            // Before the next fault, wait until all nodes are up, so that a majority remains.
            cluster.wait_ready(READY_TIMEOUT).await?;
            self.inject(cluster, ORDER[step % ORDER.len()], nodes[step / 2 % nodes.len()]).await?;
        }
        sleep_until((begin + duration).into()).await;
        cluster.wait_ready(READY_TIMEOUT).await?;
        self.add_ends(cluster, &nodes, 1.0).await
    }

    async fn inject(
        &mut self,
        cluster: &mut Cluster,
        fault: Fault,
        mut node: u64,
    ) -> anyhow::Result<()> {
        match fault {
            Fault::Kill => {
                node = cluster.leader_of_most().await?.unwrap_or(node);
                self.add_ends(cluster, &[node], 1.0).await?;
                cluster.kill(node);
            }
            Fault::Stop => cluster.pause(node)?,
            Fault::Partition => set_links(cluster, node, true),
        }
        self.faults.push((fault, Instant::now()));
        sleep(LENGTH).await;
        match fault {
            Fault::Kill => cluster.restart(node)?,
            Fault::Stop => cluster.resume(node)?,
            Fault::Partition => set_links(cluster, node, false),
        }
        Ok(())
    }

    async fn add_ends(
        &mut self,
        cluster: &Cluster,
        nodes: &[u64],
        sign: f64,
    ) -> anyhow::Result<()> {
        for node in nodes {
            let text = cluster.metrics(*node).await?;
            for (sum, end) in self.ends.iter_mut().zip(ENDS) {
                let series = format!("{METRIC}{{end=\"{end}\"}}");
                *sum += sign
                    * metric(&text, &series)
                        .with_context(|| format!("node {node} has no {series}"))?;
            }
        }
        Ok(())
    }

    /// Prints how the transactions of all routers ended.
    pub fn print_ends(&self) {
        let ends = ENDS.iter().zip(self.ends).map(|(end, sum)| format!("{end} {sum}"));
        println!("{METRIC}: {}", ends.collect::<Vec<_>>().join(", "));
    }
}

fn set_links(cluster: &Cluster, node: u64, held: bool) {
    let proxies = cluster.proxies().expect("with faults the cluster is started through proxies");
    for link in proxies.links().into_iter().filter(|(from, to)| *from == node || *to == node) {
        proxies.set_quality(link, LinkQuality { held, ..LinkQuality::PERFECT });
    }
}
