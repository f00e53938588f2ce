//! Load and waits that all scenarios share.

use std::time::{Duration, Instant};

use flotilla::server::admin::shards::ClusterShardView;

use crate::cluster::{Cluster, ClusterArgs, Placement, handovers};
use crate::faults::runner::poll;
use crate::load::drive::{End, Second};
use crate::load::keys::KeyFormat;
use crate::load::puts::Puts;
use crate::load::workload::Distribution;

/// Length in seconds of a measurement window, which is one row of the table.
pub(super) const WINDOW: usize = 5;

/// Timeout for the cluster to reach an expected state.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a cluster whose nodes have `settings` in the configuration section `placement`.
pub(super) async fn start_with(args: &ClusterArgs, settings: &[String]) -> anyhow::Result<Cluster> {
    let mut placement = Placement::loopback(args.nodes)?;
    let settings = settings.iter().map(|setting| format!("FLOTILLA_PLACEMENT__{setting}"));
    let wrapper: Vec<String> = std::iter::once("env".to_owned()).chain(settings).collect();
    placement.wrappers = (1..=args.nodes).map(|node| (node, wrapper.clone())).collect();
    Cluster::start_at(args, placement).await
}

/// A load of puts to the first `keys` keys through all nodes, with 1,024 in flight.
pub(super) fn puts(cluster: &Cluster, keys: u64, key_format: KeyFormat) -> Puts {
    let distribution = Distribution::Sequential;
    Puts { key_format, distribution, ..Puts::new(cluster.resp_addresses(), keys, 256) }
}

/// Writes each key once.
pub(super) async fn fill(cluster: &Cluster, keys: u64, format: KeyFormat) -> anyhow::Result<()> {
    let filled = puts(cluster, keys, format).fill().await?;
    println!("{keys} keys written in {:.1} s", filled.elapsed.as_secs_f64());
    Ok(())
}

/// Runs `puts` until `end`, and prints a line for each window. Returns the operations per second of
/// each window.
pub(super) async fn watch(cluster: &Cluster, puts: Puts, end: End) -> anyhow::Result<Vec<u64>> {
    let mut states = Vec::new();
    let look = async {
        let mut due = tokio::time::interval(Duration::from_secs(WINDOW as u64));
        due.tick().await;
        loop {
            due.tick().await;
            states.push(shards(cluster).await.map_or_else(|it| it.to_string(), |it| summary(&it)));
        }
    };
    let result = tokio::select! { result = puts.run(end) => result?, () = look => unreachable!() };
    states.push(summary(&shards(cluster).await?));
    println!("{:>6}{:>9}{:>13}{:>8}  shards", "until", "puts/s", "worst p99", "failed");
    let mut rates = Vec::new();
    for (seconds, state) in result.series.chunks_exact(WINDOW).zip(&states) {
        let sum = |of: fn(&Second) -> u64| seconds.iter().map(of).sum::<u64>();
        let (rate, failed) = (sum(|it| it.operations), sum(|it| it.errors + it.unknown));
        let p99 = seconds.iter().map(|it| it.p99_ms).fold(0.0, f64::max);
        rates.push(rate / WINDOW as u64);
        let (until, rate) = (rates.len() * WINDOW, rate / WINDOW as u64);
        println!("{until:>4} s{rate:>9}{p99:>10.0} ms{failed:>8}  {state}");
    }
    Ok(rates)
}

/// The number of shards, and how many of them each node leads.
fn summary(shards: &[ClusterShardView]) -> String {
    let last = shards.iter().flat_map(|shard| &shard.voters).max().copied().unwrap_or(0);
    let led = |node| shards.iter().filter(|shard| shard.leader == Some(node)).count();
    let led: Vec<usize> = (1..=last).map(led).collect();
    let is_moving = shards.iter().any(|shard| shard.gives_to.is_some());
    format!("{}, led {led:?}{}", shards.len(), if is_moving { ", keys move" } else { "" })
}

/// The shards, according to the first node that runs.
pub(super) async fn shards(cluster: &Cluster) -> anyhow::Result<Vec<ClusterShardView>> {
    handovers::shards(cluster.admin_address(cluster.running()[0])).await
}

/// Waits until `is_reached` holds for the shards, and returns how long that took.
pub(super) async fn until(
    cluster: &Cluster,
    wanted: &str,
    is_reached: impl Fn(&[ClusterShardView]) -> bool,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    poll(STEP_TIMEOUT, POLL_INTERVAL, async || {
        let shards = shards(cluster).await?;
        let unmet = || format!("after {STEP_TIMEOUT:?} it is not true that {wanted}: {shards:?}");
        Ok(is_reached(&shards).then(|| begun.elapsed()).ok_or_else(unmet))
    })
    .await
}

/// True if all shards have reported their statistics and no handover is in progress.
pub(super) fn no_keys_move(shards: &[ClusterShardView]) -> bool {
    shards.iter().all(|it| it.keys_estimate.is_some() && it.gives_to.or(it.takes_from).is_none())
}

/// The number of voters on `node`.
pub(super) fn voters_on(node: u64, shards: &[ClusterShardView]) -> usize {
    shards.iter().filter(|shard| shard.voters.contains(&node)).count()
}
