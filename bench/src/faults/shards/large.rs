//! Splits one large shard under load, and then compares its replicas.

use std::time::{Duration, Instant};

use anyhow::ensure;
use flotilla::server::admin::shards::ShardOrderView;
use tokio::sync::watch;

use super::ShardsArgs;
use super::items::{ITEM_BYTES, Items};
use super::support::{no_keys_move, shards, start_with, until};
use crate::cluster::{Cluster, handovers};
use crate::load::latency;

const PHASES: [&str; 4] = ["before", "split", "after", "verify"];

pub(super) async fn run(args: &ShardsArgs) -> anyhow::Result<bool> {
    ensure!(args.cluster.layout()?.shards() == 1, "`large` splits one shard: use --shards 1");
    let settings = ["SPLIT_BYTES=0".to_owned(), "SPLIT_LOAD=0".to_owned()];
    let cluster = start_with(&args.cluster, &settings).await?;
    let items = Items { count: (args.mebibytes << 20) / ITEM_BYTES, are_hashes: args.hashes };
    let (servers, begun) = (cluster.resp_addresses(), Instant::now());
    items.fill(&servers).await?;
    println!("{} MiB written in {:.1?}", args.mebibytes, begun.elapsed());

    let (phase, watched) = watch::channel(Some(0));
    let load = items.load::<{ PHASES.len() }>(&servers, watched);
    let (latencies, durations) = tokio::try_join!(load, operate(&cluster, args, phase))?;
    println!("{}", latency::head());
    for ((name, latencies), duration) in PHASES.iter().zip(latencies).zip(&durations) {
        println!("{}", latency::row(name, &latencies.summary(), *duration));
    }
    let copied = cluster.metric_sum("flotilla_router_handed_bytes_total").await?;
    println!("the split took {:.2?} and copied {copied} bytes; no request failed", durations[1]);
    Ok(true)
}

/// Goes through the phases, and returns their durations.
async fn operate(
    cluster: &Cluster,
    args: &ShardsArgs,
    phase: watch::Sender<Option<usize>>,
) -> anyhow::Result<Vec<Duration>> {
    let mut durations = Vec::new();
    for (at, name) in PHASES.into_iter().enumerate() {
        phase.send_replace(Some(at));
        let begun = Instant::now();
        match name {
            "split" => split(cluster).await?,
            "verify" => verify(cluster).await?,
            _ => tokio::time::sleep(Duration::from_secs(args.seconds)).await,
        }
        durations.push(begun.elapsed());
    }
    phase.send_replace(None);
    Ok(durations)
}

async fn split(cluster: &Cluster) -> anyhow::Result<()> {
    let order = ShardOrderView::Halve { shard: shards(cluster).await?[0].shard };
    if handovers::order(cluster.admin_address(1), &order).await?.is_none() {
        until(cluster, "the shard has split", |all| all.len() == 2 && no_keys_move(all)).await?;
    }
    Ok(())
}

async fn verify(cluster: &Cluster) -> anyhow::Result<()> {
    let begun = Instant::now();
    let result = cluster.verify(1).await?;
    let is_complete = result.uncompared.is_empty() && result.unowned.is_empty();
    let is_equal = is_complete && result.differences.is_empty() && result.error.is_none();
    ensure!(is_equal, "the replicas are not known to be equal: {result:?}");
    let (mebibytes, took) = (result.bytes >> 20, begun.elapsed());
    println!("verify found no difference in {mebibytes} MiB, in {took:.1?}");
    Ok(())
}
