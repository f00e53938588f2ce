//! `scale --nodes`: clusters of several sizes, whose nodes have an equal share of a core each.
//!
//! The shares let one machine stand in for several: each further node brings its own CPU time.
//! Shards and clients grow with the nodes, so that each node has the same work in every cluster.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};

use super::ScaleArgs;
use super::testbed::{Setup, Testbed};
use crate::benchmark::run::{LoadArgs, ServerArgs, duration, share};
use crate::cluster::{ClusterArgs, CpuGroups, Quota};
use crate::load::workload::Workload;
use crate::report::result::RunResult;

/// Arguments of the sweep over numbers of nodes.
#[derive(Clone, Debug, Args)]
#[group(requires = "nodes", conflicts_with_all =
    ["shards", "clients", "fixed_clients", "fixed_shards", "cluster", "target", "no_fill"])]
pub struct NodesArgs {
    /// Numbers of nodes to measure, instead of shards and clients. --workload is then a list, and
    /// the defaults are --workload put,get --pipeline 32 --value-size 256.
    #[arg(long, value_delimiter = ',', value_name = "N,...",
        value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: Vec<u64>,
    /// The share of one core that each node gets; 0 for no limit.
    #[arg(long, default_value = "15%", value_name = "PERCENT", value_parser = share)]
    pub cpu_share: f64,
    /// The period in which the kernel grants that share. Keep it below the heartbeat interval.
    #[arg(long, default_value = "20ms", value_name = "TIME", value_parser = duration)]
    pub cpu_period: Duration,
    /// Number of shards for each node.
    #[arg(long, default_value_t = 8, value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub shards_per_node: u32,
    /// Number of clients for each node.
    #[arg(long, default_value_t = 8, value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients_per_node: u32,
    /// Number of replicas of each shard: 1, 3, 5 or 7.
    #[arg(long, default_value_t = 3, value_name = "N")]
    pub copies: u8,
    /// How the clients reach the cluster.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "redis,connect")]
    pub access: Vec<Access>,
    /// A second server binary, which is measured in turns with the first.
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
    /// The time for which leaders must stay the same before a measurement. Nodes begin to balance
    /// their leaders after 32 election timeouts, or after 64 if one has lost a leadership.
    #[arg(long, default_value = "21s", value_name = "TIME", value_parser = duration)]
    pub settle: Duration,
}

/// How clients reach a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Access {
    /// Redis connections, spread evenly over the nodes.
    Redis,
    /// One `Engine::connect` for all clients, which sends each request to its leader.
    Connect,
}

impl Access {
    /// The name in results.
    pub(super) fn name(self) -> &'static str {
        match self {
            Access::Redis => "redis",
            Access::Connect => "connect",
        }
    }
}

/// Measures all clusters of all rounds, and appends each result as soon as it is complete.
pub(super) async fn measure_all(
    args: &ScaleArgs,
    results: &mut Vec<RunResult>,
) -> anyhow::Result<()> {
    let sweep = &args.sweep;
    let workloads = workloads(&args.load)?;
    let turns = turns(args.rounds, &sweep.nodes, sweep.baseline.is_some());
    // A missing binary must not end the sweep halfway.
    for turn in &turns {
        cluster(args, turn).server()?;
    }
    let (quota, limits) = quota(sweep)?;
    eprintln!("{limits}");
    for turn in turns {
        let cluster = cluster(args, &turn);
        let role = if turn.is_baseline { "Baseline" } else { "Measured" };
        let notes = vec![limits.clone(), format!("{role} {}.", cluster.binary_note()?)];
        let setup = Setup { args, cluster, turn, quota, notes };
        let mut testbed = Testbed::start(setup, &workloads).await?;
        for access in &sweep.access {
            testbed.measure_all(*access, &workloads, results).await?;
        }
    }
    Ok(())
}

fn workloads(load: &LoadArgs) -> anyhow::Result<Vec<Workload>> {
    let named = |name: &str| {
        ensure!(!name.trim().is_empty(), "--workload has an empty name");
        LoadArgs { workload: name.to_owned(), ..load.clone() }.workload()
    };
    load.workload.split(',').map(named).collect()
}

/// The quota of each node if control groups can enforce one, and a sentence about it.
fn quota(sweep: &NodesArgs) -> anyhow::Result<(Option<Quota>, String)> {
    let unlimited = |reason: &str| {
        format!(
            "The nodes have no CPU limit ({reason}), so throughput does not show how they scale: \
             compare the CPU time per operation on the busiest node (busiest µs, × by CPU)."
        )
    };
    if sweep.cpu_share == 0.0 {
        return Ok((None, unlimited("--cpu-share is 0")));
    }
    let quota = Quota::new(sweep.cpu_share, sweep.cpu_period)?;
    Ok(match CpuGroups::create(1, quota).context("control groups are not available") {
        Ok(_) => {
            let (percent, period) = (sweep.cpu_share * 100.0, sweep.cpu_period);
            let percent = crate::report::format::plain(percent);
            (Some(quota), format!("Each node has {percent} % of a core, in periods of {period:?}."))
        }
        Err(error) => (None, unlimited(&format!("{error:#}"))),
    })
}

/// One cluster of the sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) round: u32,
    pub(super) nodes: u64,
    pub(super) is_baseline: bool,
}

/// The clusters in the order of measurement. The two binaries follow each other for each size, and
/// swap places in each round, so that slow changes of the machine affect both alike.
fn turns(rounds: u32, sizes: &[u64], has_baseline: bool) -> Vec<Turn> {
    let sizes: std::collections::BTreeSet<u64> = sizes.iter().copied().collect();
    let mut turns = Vec::new();
    for round in 1..=rounds {
        for nodes in sizes.iter().copied() {
            let order = [round % 2 == 1, round % 2 == 0];
            let binaries = order.into_iter().filter(|is_baseline| has_baseline || !is_baseline);
            turns.extend(binaries.map(|is_baseline| Turn { round, nodes, is_baseline }));
        }
    }
    turns
}

fn cluster(args: &ScaleArgs, turn: &Turn) -> ClusterArgs {
    let binary = if turn.is_baseline { &args.sweep.baseline } else { &args.servers.binary };
    let mut servers = ServerArgs { binary: binary.clone(), ..args.servers.clone() };
    servers.server_args.push(format!("--copies={}", args.sweep.copies));
    servers.cluster(turn.nodes, args.sweep.shards_per_node * turn.nodes as u32, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_binaries_take_turns_and_swap_places() {
        let order = |has_baseline| {
            let name = |turn: &Turn| {
                format!("{}:{}{}", turn.round, turn.nodes, if turn.is_baseline { "b" } else { "" })
            };
            turns(2, &[6, 3, 6], has_baseline).iter().map(name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(order(true), "1:3b 1:3 1:6b 1:6 2:3 2:3b 2:6 2:6b");
        assert_eq!(order(false), "1:3 1:6 2:3 2:6");
    }
}
