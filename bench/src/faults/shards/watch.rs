//! Load and waits that all scenarios share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use flotilla::server::admin::shards::ClusterShardView;

use crate::cluster::{Cluster, ClusterArgs, Placement, borders};
use crate::load::drive::{DriveOptions, DriveResult, End, Second, drive};
use crate::load::keys::KeyFormat;
use crate::load::target::Target;
use crate::load::target::resp::{Dialect, RespTarget};
use crate::load::workload::{Distribution, Workload};

/// Seconds in a line of a table.
pub(super) const WINDOW: usize = 5;

/// Timeout of a step of the cluster.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a cluster whose nodes have these settings of the section `placement`.
pub(super) async fn start_with(args: &ClusterArgs, settings: &[String]) -> anyhow::Result<Cluster> {
    let mut placement = Placement::loopback(args.nodes)?;
    let settings = settings.iter().map(|setting| format!("FLOTILLA_PLACEMENT__{setting}"));
    let wrapper: Vec<String> = std::iter::once("env".to_owned()).chain(settings).collect();
    placement.wrappers = (1..=args.nodes).map(|node| (node, wrapper.clone())).collect();
    Cluster::start_at(args, placement).await
}

/// Puts of the first `keys` through all nodes, 1,024 in flight.
pub(super) async fn puts(
    cluster: &Cluster,
    keys: u64,
    key_format: KeyFormat,
    end: End,
) -> anyhow::Result<DriveResult> {
    let hosts: Vec<String> = cluster.resp_addresses().iter().map(ToString::to_string).collect();
    let target = RespTarget::open(Dialect::Flotilla, &hosts, Vec::new()).await?;
    let (value_bytes, distribution) = (256, Distribution::Sequential);
    let workload =
        Workload { keys, value_bytes, distribution, key_format, ..Workload::named("put")? };
    let options = DriveOptions { pipeline: 16, end, ..DriveOptions::default() };
    drive(&(Arc::new(target) as Arc<dyn Target>), &workload, &options).await
}

/// Writes each key once.
pub(super) async fn fill(cluster: &Cluster, keys: u64, format: KeyFormat) -> anyhow::Result<()> {
    let filled = puts(cluster, keys, format, End::EachKeyOnce).await?;
    ensure!(filled.is_clean(), "filling failed: {:?}, {:?}", filled.errors, filled.unknown);
    println!("{keys} keys written in {:.1} s", filled.elapsed.as_secs_f64());
    Ok(())
}

/// Runs `load`, and prints a line for each window. Returns the operations a second of each.
pub(super) async fn watch(
    cluster: &Cluster,
    load: impl Future<Output = anyhow::Result<DriveResult>>,
) -> anyhow::Result<Vec<u64>> {
    let mut states = Vec::new();
    let look = async {
        let mut due = tokio::time::interval(Duration::from_secs(WINDOW as u64));
        due.tick().await;
        loop {
            due.tick().await;
            states.push(shards(cluster).await.map_or_else(|it| it.to_string(), |it| words(&it)));
        }
    };
    let result = tokio::select! { result = load => result?, () = look => unreachable!() };
    states.push(words(&shards(cluster).await?));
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
fn words(shards: &[ClusterShardView]) -> String {
    let last = shards.iter().flat_map(|shard| &shard.voters).max().copied().unwrap_or(0);
    let led = |node| shards.iter().filter(|shard| shard.leader == Some(node)).count();
    let led: Vec<usize> = (1..=last).map(led).collect();
    let is_moving = shards.iter().any(|shard| shard.gives_to.is_some());
    format!("{}, led {led:?}{}", shards.len(), if is_moving { ", keys move" } else { "" })
}

/// The shards, according to the first node that runs.
pub(super) async fn shards(cluster: &Cluster) -> anyhow::Result<Vec<ClusterShardView>> {
    borders::shards(cluster.admin_address(cluster.running()[0])).await
}

/// Waits until the shards are as wanted, and returns how long that took.
pub(super) async fn until(
    cluster: &Cluster,
    wanted: &str,
    is_reached: impl Fn(&[ClusterShardView]) -> bool,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    loop {
        let shards = shards(cluster).await?;
        if is_reached(&shards) {
            return Ok(begun.elapsed());
        }
        if begun.elapsed() >= STEP_TIMEOUT {
            bail!("after {STEP_TIMEOUT:?} it is not true that {wanted}: {shards:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// True if no keys move, and all shards have said so.
pub(super) fn are_still(shards: &[ClusterShardView]) -> bool {
    shards.iter().all(|it| it.keys_estimate.is_some() && it.gives_to.or(it.takes_from).is_none())
}

/// The number of voters on `node`.
pub(super) fn held_by(node: u64, shards: &[ClusterShardView]) -> usize {
    shards.iter().filter(|shard| shard.voters.contains(&node)).count()
}
