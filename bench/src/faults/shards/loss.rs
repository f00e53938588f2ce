//! A node is killed under load and stays down until its replicas are replaced. Then it restarts and
//! gets new replicas.

use std::time::{Duration, Instant};

use flotilla::server::admin::shards::ClusterShardView;

use super::ShardsArgs;
use super::support::{WINDOW, fill, shards, start_with, until, voters_on};
use crate::clients::writers::Writer;
use crate::cluster::{Cluster, READY_TIMEOUT};
use crate::faults::runner::{Runner, VOTERS};
use crate::faults::steps::{Step, table};
use crate::load::keys::KeyFormat;

pub(super) async fn run(args: &ShardsArgs) -> anyhow::Result<bool> {
    let cluster = start_with(&args.cluster, &[format!("REPLACE_AFTER={}s", args.after)]).await?;
    fill(&cluster, args.keys, KeyFormat::Spread).await?;
    let mut runner = Runner::new(cluster);
    runner.writers = Writer::spread(runner.shards.max(64), runner.shards, 256);
    let steps = runner.under_load(async |it| lose_and_return(&mut it.cluster, args).await).await?;
    print!("{}", table(&steps, &runner));
    runner.verify_all().await?;
    runner.conclude().await
}

async fn lose_and_return(cluster: &mut Cluster, args: &ShardsArgs) -> anyhow::Result<Vec<Step>> {
    let (node, mut steps, mut begun) = (args.cluster.nodes, Vec::new(), Instant::now());
    let mut done = |what: String| {
        let now = Instant::now();
        let begun = std::mem::replace(&mut begun, now);
        steps.push(Step { what, begun, done: now, ended: now });
    };
    tokio::time::sleep(Duration::from_secs(WINDOW as u64)).await;
    let held = voters_on(node, &shards(cluster).await?);
    done("nothing changes".to_owned());
    cluster.kill(node);
    tokio::time::sleep(Duration::from_secs(args.after)).await;
    done(format!("kill -9 of node {node}; replace_after"));
    let is_replaced = |shards: &[ClusterShardView]| {
        voters_on(node, shards) == 0 && shards.iter().all(|shard| shard.voters.len() == VOTERS)
    };
    until(cluster, "all shards have their copies", is_replaced).await?;
    done(format!("its {held} replicas are replaced"));
    let known = std::fs::read(cluster.log(node))?.len();
    cluster.restart(node)?;
    cluster.wait_ready(READY_TIMEOUT).await?;
    let has_work = |shards: &[ClusterShardView]| {
        voters_on(node, shards) * 4 >= held * 3 && shards.iter().any(|it| it.leader == Some(node))
    };
    until(cluster, "the node has work again", has_work).await?;
    done(format!("it returns, leads, has {} replicas", voters_on(node, &shards(cluster).await?)));
    let log = std::fs::read(cluster.log(node))?;
    println!("its log after the return:");
    String::from_utf8_lossy(&log[known..]).lines().take(12).for_each(|line| println!("  {line}"));
    Ok(steps)
}
