//! Compares a cluster whose shards split automatically under load with a cluster that is created
//! with the same shards.

use std::time::Duration;

use super::ShardsArgs;
use super::support::{no_keys_move, puts, shards, until, watch};
use crate::cluster::{Cluster, ClusterArgs};
use crate::load::drive::End;
use crate::load::keys::KeyFormat;

pub(super) async fn run(args: &ShardsArgs) -> anyhow::Result<bool> {
    let (grown, borders) = load(args, &args.cluster).await?;
    if borders.is_empty() {
        println!("FAIL: the shard has not split");
        return Ok(false);
    }
    println!("born with these {} shards:", borders.len() + 1);
    let born = ClusterArgs { split_at: Some(borders.join(",")), ..args.cluster.clone() };
    let (born, _) = load(args, &born).await?;
    let least = |rates: &[u64]| rates.iter().min().map_or(0, |it| it * 100 / rates[0].max(1));
    let at_end = |rates: &[u64]| rates.iter().rev().take(rates.len().div_ceil(3)).sum::<u64>();
    println!(
        "slowest window: {} % of the first (born with the shards: {} %); last third: {} % of the other cluster's",
        least(&grown),
        least(&born),
        at_end(&grown) * 100 / at_end(&born).max(1)
    );
    Ok(true)
}

/// Runs the load on a new cluster. Returns the puts per second of each window, and the final shard
/// boundaries.
async fn load(args: &ShardsArgs, cluster: &ClusterArgs) -> anyhow::Result<(Vec<u64>, Vec<String>)> {
    let cluster = Cluster::start(cluster).await?;
    let end = End::After(Duration::from_secs(args.seconds));
    let rates = watch(&cluster, puts(&cluster, args.keys, KeyFormat::Spread), end).await?;
    until(&cluster, "no keys move", no_keys_move).await?;
    let borders = shards(&cluster).await?.into_iter().skip(1);
    Ok((rates, borders.map(|shard| shard.start.replace(',', "\\x2c")).collect()))
}
