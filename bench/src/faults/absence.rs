//! A node is down while much data is written, restarts, and is killed repeatedly while it catches
//! up.
//!
//! A [`Probe`] measures the latency of clients all the time: before, while the node catches up, and
//! after. At the end another node is killed, so that the repaired one is needed for every majority,
//! and all keys are read. No node's disk may exceed three times its live data plus 2 GiB, neither
//! while the others retain log for the absent node nor at the end.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;

use crate::clients::probe::{Probe, ProbeResult};
use crate::cluster::{Cluster, READY_TIMEOUT};
use crate::faults::endurance::{disk_bound, live_bytes};
use crate::faults::runner::{Runner, WriterArgs, poll};
use crate::load::drive::End;
use crate::load::puts::Puts;
use crate::measure::sampling::metric;

/// Timeout for the node to catch up after the last kill.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// Operations per second of the latency probe.
const PROBES_PER_SECOND: u32 = 400;
/// Number of clients that write while the node is down: enough to load a machine without
/// overloading it.
const WRITERS: usize = 64;

/// Arguments of `absence`.
#[derive(Clone, Debug, Args)]
pub struct AbsenceArgs {
    /// MiB of values written while the node is down.
    #[arg(long, default_value_t = 2048)]
    pub mebibytes: u64,
    /// Bytes of each value written while the node is down.
    #[arg(long, default_value_t = 4096)]
    pub bulk_value_size: usize,
    /// Number of keys written while the node is down.
    #[arg(long, default_value_t = 131_072)]
    pub bulk_keys: u64,
    /// Number of kills while the node catches up.
    #[arg(long, default_value_t = 5)]
    pub kills: u32,
    /// Duration of the measured phases before the outage and after the catch-up, in seconds.
    #[arg(long, default_value_t = 10)]
    pub seconds: u64,
    /// The writers whose keys are verified at the end.
    #[command(flatten)]
    pub writers: WriterArgs,
}

/// Runs `absence`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start, stop, reply, or catch up.
pub async fn run(args: &AbsenceArgs) -> anyhow::Result<bool> {
    if args.writers.cluster.nodes < 3 {
        bail!("--nodes must be 3 or more: a majority must remain while one is down");
    }
    let mut runner = Runner::start_with_writers(&args.writers).await?;
    let all: Vec<u32> = (0..runner.shards).collect();
    let absent = *runner.cluster.nodes().last().context("a cluster has nodes")?;
    let present: Vec<_> = runner.cluster.nodes().into_iter().filter(|id| *id != absent).collect();
    let servers: Vec<_> = present.iter().map(|id| runner.cluster.resp_address(*id)).collect();
    write_for(&mut runner, Duration::from_secs(2)).await?;

    let probe = Probe::start(&servers, PROBES_PER_SECOND, &all, runner.shards);
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let before = probe.next_phase();

    runner.cluster.kill(absent);
    let requests = (args.mebibytes << 20) / args.bulk_value_size as u64;
    let puts = Puts {
        clients: WRITERS,
        pipeline: 4,
        ..Puts::new(servers.clone(), args.bulk_keys, args.bulk_value_size)
    };
    let began = Instant::now();
    let written =
        puts.run(End::Operations(requests)).await.context("cannot write while a node is down")?;
    write_for(&mut runner, Duration::from_secs(2)).await?;
    println!(
        "{} MiB written in {:.1} s while node {absent} was down, {} errors",
        args.mebibytes,
        began.elapsed().as_secs_f64(),
        written.errors.values().sum::<u64>(),
    );
    let live_bytes = live_bytes(args.bulk_keys.min(requests), args.bulk_value_size as u64);
    let mut within = check_disks(&runner.cluster, &present, live_bytes)?;
    let writing = probe.next_phase();

    let sent_before = sent_bytes(&runner.cluster, &present).await?;
    let returned = Instant::now();
    for kill in 1..=args.kills {
        runner.cluster.restart(absent)?;
        // A node that replies has started to catch up. Each kill hits it at a different stage.
        wait_for_reply(&runner.cluster, absent).await?;
        tokio::time::sleep(Duration::from_millis(400) * kill).await;
        runner.cluster.kill(absent);
    }
    let repairing = probe.next_phase();
    let last_start = Instant::now();
    runner.revive(&[absent]).await?;
    wait_until_caught_up(&runner.cluster, absent).await?;
    let probed = probe.next_phase();
    let (since_first, since_last) = (returned.elapsed(), last_start.elapsed());
    let sent = sent_bytes(&runner.cluster, &present).await? - sent_before;
    println!(
        "caught up {:.1} s after its last start, {:.1} s after its first, with {} kills; \
         the others sent {} MiB of snapshots",
        since_last.as_secs_f64(),
        since_first.as_secs_f64(),
        args.kills,
        sent >> 20
    );
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let after = probe.next_phase();
    probe.stop().await?;
    println!(
        "{:<26}{:>11}{:>9}{:>10}{:>10}{:>10}{:>8}",
        "probe", "operations", "failed", "p50 ms", "p99 ms", "p99.9 ms", "max ms"
    );
    show("before", &before);
    show("while much is written", &writing);
    show("repair, with kills", &repairing);
    show("repair, undisturbed", &probed);
    show("after", &after);
    within &= check_disks(&runner.cluster, &runner.cluster.nodes(), live_bytes)?;

    // With this node down, every quorum needs the node that has caught up.
    let victim = present[0];
    runner.cluster.kill(victim);
    for id in present.iter().skip(1).copied().chain([absent]) {
        let read = runner.verify(id).await?;
        println!("{read} keys read through node {id} while node {victim} is down");
    }
    runner.revive(&[victim]).await?;
    Ok(runner.conclude().await? && within)
}

/// Prints each node's disk usage; true if all are within the bound.
fn check_disks(cluster: &Cluster, nodes: &[u64], live_bytes: u64) -> anyhow::Result<bool> {
    let bound = disk_bound(live_bytes);
    let mut within = true;
    for id in nodes {
        let sample = cluster.sample(*id)?;
        let fits = sample.disk_bytes() <= bound;
        println!(
            "  node {id}: journal {} MiB + store {} MiB = {} MiB of at most {} MiB for {} MiB live: \
             {}; resident {} MiB",
            sample.journal_bytes >> 20,
            sample.store_bytes >> 20,
            sample.disk_bytes() >> 20,
            bound >> 20,
            live_bytes >> 20,
            if fits { "ok" } else { "TOO MUCH" },
            sample.resident_bytes >> 20
        );
        within &= fits;
    }
    Ok(within)
}

/// Runs the writers for `length`; their records are kept.
async fn write_for(runner: &mut Runner, length: Duration) -> anyhow::Result<()> {
    runner
        .under_load(async |_| {
            tokio::time::sleep(length).await;
            Ok(())
        })
        .await
}

async fn wait_for_reply(cluster: &Cluster, id: u64) -> anyhow::Result<()> {
    poll(READY_TIMEOUT, Duration::from_millis(10), async || {
        let status = cluster.status(id).await;
        Ok(status.map(drop).map_err(|_| format!("node {id} does not reply after its restart")))
    })
    .await
}

/// Waits until node `id` has nearly caught up. The probe keeps writing, so the node may stay
/// slightly behind the leaders' commit indexes.
async fn wait_until_caught_up(cluster: &Cluster, id: u64) -> anyhow::Result<()> {
    poll(CATCH_UP_TIMEOUT, Duration::from_millis(20), async || {
        let leaders = cluster.leaders().await?;
        let status = cluster.status(id).await?;
        let behind = leaders.iter().find(|(group, leader)| {
            let own = status.shards.iter().find(|shard| shard.group == **group);
            own.is_none_or(|own| own.applied_index + 1000 < leader.commit_index)
        });
        let Some((group, leader)) = behind else { return Ok(Ok(())) };
        let index = leader.commit_index;
        Ok(Err(format!("node {id} does not catch up: group {group}, leader at {index}")))
    })
    .await
}

async fn sent_bytes(cluster: &Cluster, nodes: &[u64]) -> anyhow::Result<u64> {
    let mut bytes = 0.0;
    for id in nodes {
        let text = cluster.metrics(*id).await?;
        bytes += metric(&text, "flotilla_snapshot_bytes_total{direction=\"out\"}").unwrap_or(0.0);
    }
    Ok(bytes as u64)
}

fn show(phase: &str, probed: &ProbeResult) {
    let summary = &probed.summary;
    println!(
        "{phase:<26}{:>11}{:>9}{:>10.2}{:>10.2}{:>10.2}{:>8.0}",
        summary.operations,
        probed.failed,
        summary.p50_ms,
        summary.p99_ms,
        summary.p999_ms,
        summary.max_ms
    );
}
