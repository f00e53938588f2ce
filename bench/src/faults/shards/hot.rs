//! Checks that a hot key range is spread over the nodes, and that empty shards merge.

use std::time::Duration;

use flotilla::splits::parse_key;

use super::ShardsArgs;
use super::support::{fill, puts, shards, start_with, until, watch};
use crate::load::connection::{Connection, WriteResult};
use crate::load::drive::End;
use crate::load::keys::KeyFormat;
use crate::load::resp::Reply;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(args: &ShardsArgs) -> anyhow::Result<bool> {
    // Allow splits without idle CPU: the nodes share one machine, which the load saturates.
    let settings = [format!("MERGE_AFTER={}s", args.after), "SPLIT_IDLE_PERCENT=0".to_owned()];
    let cluster = start_with(&args.cluster, &settings).await?;
    fill(&cluster, args.keys, KeyFormat::Redis).await?;
    let (hot, end) = (args.keys / 100, End::After(Duration::from_secs(args.seconds)));
    watch(&cluster, puts(&cluster, hot, KeyFormat::Redis), end).await?;

    let mut first_cold = bytes::BytesMut::new();
    KeyFormat::Redis.write(hot, &mut first_cold);
    let mut parts = shards(&cluster).await?;
    parts.retain(|shard| parse_key(&shard.start).is_ok_and(|start| start[..] < first_cold[..]));
    for shard in &parts {
        println!("hot keys from {:?} on: led by node {}", shard.start, shard.leader.unwrap_or(0));
    }

    let mut connection = Connection::open(cluster.resp_address(1), FLUSH_TIMEOUT).await?;
    let is_ok = |reply: Reply<'_>| (reply == Reply::Simple(b"OK")).then_some(());
    let (flushed, _) = connection.write(&[b"FLUSHALL"], is_ok).await;
    anyhow::ensure!(matches!(flushed, WriteResult::Acknowledged), "FLUSHALL: {flushed:?}");
    let first = cluster.layout().shards() as usize;
    let took = until(&cluster, "the shards have merged", |shards| shards.len() == first).await?;
    println!("{first} left {took:.1?} after FLUSHALL, with placement.merge_after {}s", args.after);
    if parts.len() < 2 {
        println!("FAIL: the hot keys were not spread");
    }
    Ok(parts.len() >= 2)
}
