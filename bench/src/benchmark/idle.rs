//! `idle`: measures what idle shards cost a node: after the start, later, and while one of three
//! nodes is down.
//!
//! Elections are reported in separate rows. The nodes are not queried during a measured period,
//! because a status report on thousands of shards costs more than the idle shards do.

use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;

use crate::benchmark::run::ServerArgs;
use crate::cluster::Cluster;
use crate::measure::cpu::total_cpu_time;
use crate::measure::sampling::resident_bytes;

const NODES: u64 = 3;

/// The longest wait until all shards have leaders.
const ELECTIONS_MAX: Duration = Duration::from_secs(120);

/// Interval at which the number of leaders is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `idle`.
#[derive(Clone, Debug, Args)]
pub struct IdleArgs {
    /// Numbers of shards to measure. Memory per replica is computed relative to the first number.
    #[arg(long, value_delimiter = ',', value_name = "N,...",
        default_values_t = [1_024, 4_096, 16_384])]
    pub shards: Vec<u32>,
    /// Length of a measured period.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: u64,
    /// Number of periods before a node is killed. Two more follow.
    #[arg(long, default_value_t = 4)]
    pub periods: u64,
    /// The clusters to start.
    #[command(flatten)]
    pub servers: ServerArgs,
}

/// Total resource usage of the running nodes since they started.
#[derive(Clone, Copy)]
struct ResourceUsage {
    at: Instant,
    cpu: Duration,
    wakeups: f64,
}

/// Runs `idle`.
///
/// # Errors
///
/// If a cluster does not start, or shards stay without a leader.
pub async fn run(args: &IdleArgs) -> anyhow::Result<bool> {
    println!("Means over the running nodes of {NODES}.");
    println!("shards  period            seconds  % of a core  wake-ups/s     MiB");
    let mut resident = Vec::new();
    for shards in &args.shards {
        resident.push((*shards, measure(args, *shards).await?));
    }
    if let Some(((fewest, least), others)) = resident.split_first() {
        for (shards, bytes) in others.iter().filter(|(shards, _)| shards != fewest) {
            let each = (bytes - least) / (f64::from(*shards) - f64::from(*fewest)) / 1024.0;
            println!("{shards} shards against {fewest}: {each:.1} KiB for each replica");
        }
    }
    Ok(true)
}

/// Prints the rows of one cluster. Returns the resident bytes of a node before the kill.
async fn measure(args: &IdleArgs, shards: u32) -> anyhow::Result<f64> {
    let period = Duration::from_secs(args.seconds);
    let started = ResourceUsage { at: Instant::now(), cpu: Duration::ZERO, wakeups: 0.0 };
    let mut cluster = Cluster::start(&args.servers.cluster(NODES, shards, None)).await?;
    await_leaders(&cluster).await?;
    print_row(&cluster, "start", started).await?;
    for number in 1..=args.periods {
        observe(&cluster, &format!("idle {number}"), period).await?;
    }
    let resident = mean_resident_bytes(&cluster)?;
    cluster.kill(NODES);
    let killed = used(&cluster).await?;
    await_leaders(&cluster).await?;
    print_row(&cluster, "elections", killed).await?;
    for number in 1..=2 {
        observe(&cluster, &format!("one dead {number}"), period).await?;
    }
    Ok(resident)
}

async fn observe(cluster: &Cluster, name: &str, period: Duration) -> anyhow::Result<()> {
    let before = used(cluster).await?;
    tokio::time::sleep(period).await;
    print_row(cluster, name, before).await
}

async fn print_row(cluster: &Cluster, name: &str, before: ResourceUsage) -> anyhow::Result<()> {
    let (at, cpu) = (Instant::now(), total_cpu_time(&cluster.processes())?);
    let seconds = (at - before.at).as_secs_f64();
    let node_seconds = seconds * cluster.running().len() as f64;
    let percent = 100.0 * cpu.saturating_sub(before.cpu).as_secs_f64() / node_seconds;
    let wakeups = (used(cluster).await?.wakeups - before.wakeups) / node_seconds;
    let mebibytes = mean_resident_bytes(cluster)? / f64::from(1 << 20);
    let shards = cluster.layout().shards();
    println!(
        "{shards:>6}  {name:<16}  {seconds:>7.1}  {percent:>11.2}  {wakeups:>10.0}  {mebibytes:>6.0}"
    );
    Ok(())
}

async fn used(cluster: &Cluster) -> anyhow::Result<ResourceUsage> {
    let wakeups = cluster.metric_sum("flotilla_shard_wakeups_total").await?;
    Ok(ResourceUsage { at: Instant::now(), cpu: total_cpu_time(&cluster.processes())?, wakeups })
}

/// Waits until the running nodes together lead all shards.
async fn await_leaders(cluster: &Cluster) -> anyhow::Result<()> {
    let (deadline, shards) = (Instant::now() + ELECTIONS_MAX, cluster.layout().shards());
    loop {
        let led = cluster.metric_sum("flotilla_shards{role=\"leader\"}").await?;
        if led >= f64::from(shards) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "only {led} of {shards} shards have a leader");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn mean_resident_bytes(cluster: &Cluster) -> anyhow::Result<f64> {
    let processes = cluster.processes();
    let sum = processes.iter().map(|it| resident_bytes(*it)).sum::<anyhow::Result<u64>>()?;
    Ok(sum as f64 / processes.len() as f64)
}
