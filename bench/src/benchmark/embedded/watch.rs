//! Two watchers follow counters in a three-node cluster while its leaders are killed one after
//! another.
//!
//! Each change adds one to a counter, so a watcher that gets every change once and in order sees each
//! counter go up by one, until it has the stored value.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use flotilla::{Change, Engine, Error, Watch};
use futures_util::future::try_join_all;

use super::EmbeddedArgs;
use crate::cluster::{Cluster, ClusterArgs};

/// Number of counters, each incremented by its own task. A counter's key is its number, which
/// spreads the counters over the shards.
const COUNTERS: usize = 256;
const KILLS: u64 = 10;
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) async fn run(args: &EmbeddedArgs) -> anyhow::Result<()> {
    let (dir, server_args) = (args.dir.clone(), Vec::new());
    let options =
        ClusterArgs { binary: None, nodes: 3, shards: 8, split_at: None, dir, server_args };
    let mut cluster = Cluster::start(&options).await?;
    let addresses = cluster.peer_addresses().into_iter().map(|address| address.to_string());
    let db = Engine::client(addresses).request_timeout(PATIENCE).connect().await?;

    let (each, begun) = (args.rows.div_ceil(COUNTERS as u64), Instant::now());
    let (all, added) = (each * COUNTERS as u64, AtomicU64::new(0));
    let mut watchers = Vec::new();
    for resumes in [false, true] {
        watchers.push(tokio::spawn(follow(db.clone(), db.watch(..).await?, all, resumes)));
    }
    let writers = try_join_all((0..=u8::MAX).map(|counter| count(&db, counter, each, &added)));
    let followed =
        async { try_join_all(watchers.into_iter().map(|task| async { task.await? })).await };
    let (_, (), seen) =
        tokio::try_join!(writers, kill_leaders(&mut cluster, all, &added), followed)?;
    let seconds = begun.elapsed().as_secs_f64();

    let stored = db.scan(..).into_vec().await?;
    let is_whole = stored.iter().all(|row| row.value == each.to_string());
    ensure!(is_whole && stored.len() == COUNTERS, "not every counter is {each}");
    ensure!(seen.concat().iter().all(|last| *last == each), "a watcher has not ended at {each}");
    println!(
        "{all} changes in {seconds:.1} s, {KILLS} leaders killed: both watchers saw each once, in order"
    );
    Ok(db.shutdown().await?)
}

async fn count(db: &Engine, counter: u8, times: u64, added: &AtomicU64) -> anyhow::Result<()> {
    for _ in 0..times {
        db.add([counter], 1).await?;
        added.fetch_add(1, Relaxed);
    }
    Ok(())
}

/// Kills and restarts the leader of one shard after another, at even steps of the load.
async fn kill_leaders(cluster: &mut Cluster, all: u64, added: &AtomicU64) -> anyhow::Result<()> {
    for kill in 1..=KILLS {
        while added.load(Relaxed) < all * kill / (KILLS + 1) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let leaders = cluster.leaders().await?;
        let leader =
            leaders.values().cycle().nth(kill as usize).context("no shard has a leader")?;
        cluster.kill(leader.node);
        cluster.restart(leader.node)?;
        cluster.wait_ready(PATIENCE).await?;
    }
    Ok(())
}

/// Follows `all` changes and returns the last value of each counter. With `resumes`, periodically
/// starts a new watch from the current position, as an application does after a restart.
async fn follow(db: Engine, mut watch: Watch, all: u64, resumes: bool) -> anyhow::Result<Vec<u64>> {
    let (mut last, mut seen) = (vec![0; COUNTERS], 0);
    while seen < all {
        let next = tokio::time::timeout(PATIENCE, watch.next()).await;
        let row = match next.with_context(|| format!("nothing came after {seen} changes"))? {
            Some(Ok(Change::Put(row))) => row,
            Some(Err(Error::Timeout { .. } | Error::NoLeader { .. })) => continue,
            other => bail!("after {seen} changes came {other:?}"),
        };
        let counter = &mut last[usize::from(row.key[0])];
        *counter += 1;
        ensure!(row.value == counter.to_string(), "{row:?} came instead of {counter}");
        seen += 1;
        if resumes && seen % 10_007 == 0 {
            watch = db.watch_from(&watch.position()).await?;
        }
    }
    Ok(last)
}
