//! Offers a multiple of a cluster's capacity for a minute, and measures accepted and refused
//! requests, latencies and memory.
//!
//! First the capacity is measured in a closed loop. Then an open loop offers a multiple of it:
//! requests are due at fixed times, independent of replies. If the server stops reading from a
//! connection, further requests on it count as held back.
//!
//! At the end the clients close their connections, as real ones would after a timeout; requests
//! without a reply are abandoned. With `--drain` they wait for every reply instead, so that the
//! servers must also process the requests in the socket buffers. A probe on separate connections
//! then measures, second by second, how fast the cluster recovers.
//!
//! Memory is that of the largest node, sampled five times per second.

mod client;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;

use crate::clients::probe::{Probe, ProbeResult};
use crate::clients::replies::sum_problems;
use crate::clients::running::RunningClients;
use crate::cluster::{Cluster, ClusterArgs};
use crate::faults::runner::Runner;
use crate::load::drive::End;
use crate::load::latency::{Latencies, Summary};
use crate::load::puts::Puts;

use client::{Client, OverloadCounters};

/// Operations of the probe per second.
const PROBED_PER_SECOND: u32 = 200;
/// Interval of memory samples.
const SAMPLED_EVERY: Duration = Duration::from_millis(200);
/// Duration of the probe after the overload, in seconds.
const WATCHED_SECONDS: u64 = 10;

/// Arguments of `overload`.
#[derive(Clone, Debug, Args)]
pub struct OverloadArgs {
    /// The offered load as a multiple of the capacity.
    #[arg(long, default_value_t = 10.0)]
    pub times: f64,
    /// Duration in seconds.
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Connections of the open loop.
    #[arg(long, default_value_t = 512)]
    pub connections: usize,
    /// Bytes of a value.
    #[arg(long, default_value_t = 1024)]
    pub value_size: usize,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// At the end wait for every reply, instead of closing the connections.
    #[arg(long)]
    pub drain: bool,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Runs `overload`. Returns false if a connection was lost, or an operation of the probe failed
/// more than a second after the end.
///
/// # Errors
///
/// If a node fails.
pub async fn run(args: &OverloadArgs) -> anyhow::Result<bool> {
    let runner = Runner::start(&args.cluster).await?;
    let cluster = &runner.cluster;
    let servers = cluster.resp_addresses();
    let capacity = capacity(args, &servers).await?;
    let all: Vec<u32> = (0..args.cluster.shards).collect();
    let start_probe = || Probe::start(&servers, PROBED_PER_SECOND, &all, args.cluster.shards);
    let probe = start_probe();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let before = probe.next_phase();
    probe.stop().await?;
    let before_bytes = cluster.resident_bytes_max()?;

    let counters = Arc::new(OverloadCounters::default());
    let (clients, peak_bytes) = offer(args, cluster, capacity, &counters).await?;
    clients.request_stop();
    let probe = start_probe();
    let mut after = Vec::new();
    for _ in 0..WATCHED_SECONDS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        after.push(probe.next_phase());
    }
    let after_bytes = cluster.resident_bytes_max()?;
    let refusals = sum_problems(&clients.stop().await?);
    probe.stop().await?;
    print_requests(args, &counters, &refusals);
    println!("probe, {PROBED_PER_SECOND} operations per second:");
    print_probe("before", &before);
    for (second, probed) in after.iter().enumerate() {
        print_probe(&format!("after, second {}", second + 1), probed);
    }
    println!(
        "resident, largest node: before {} MiB, at most {} MiB, {WATCHED_SECONDS} s after the end {} MiB",
        before_bytes >> 20,
        peak_bytes >> 20,
        after_bytes >> 20
    );
    runner.finish().await?;
    let failed_late = after.iter().skip(1).any(|probed| probed.failed > 0);
    Ok(counters.lost.load(Ordering::Relaxed) == 0 && !failed_late)
}

/// Offers the load for the configured time. Returns the clients, which are still running, and the
/// peak memory usage.
async fn offer(
    args: &OverloadArgs,
    cluster: &Cluster,
    capacity: f64,
    counters: &Arc<OverloadCounters>,
) -> anyhow::Result<(RunningClients<BTreeMap<String, u64>>, u64)> {
    let servers = cluster.resp_addresses();
    let per_connection = capacity * args.times / args.connections as f64;
    println!(
        "capacity {capacity:.0} puts/s; offered {:.0} puts/s on {} connections for {} s",
        capacity * args.times,
        args.connections,
        args.seconds
    );
    let mut clients = RunningClients::default();
    for number in 0..args.connections {
        let client = Client::new(number as u64, args, Arc::clone(counters));
        clients.spawn(|stop| client.run(servers[number % servers.len()], per_connection, stop));
    }
    println!(
        "{:>7}{:>14}{:>14}{:>14}{:>14}",
        "after s", "accepted/s", "busy/s", "held back/s", "resident MiB"
    );
    let begin = Instant::now();
    let counters = [&counters.accepted, &counters.refused, &counters.held_back];
    let mut before = [0; 3];
    let mut peak_bytes = 0;
    let every = (args.seconds / 10).max(1);
    for number in 1..=args.seconds / every {
        let at = Duration::from_secs(number * every);
        let mut bytes = 0;
        while begin.elapsed() < at {
            tokio::time::sleep(SAMPLED_EVERY.min(at.saturating_sub(begin.elapsed()))).await;
            bytes = bytes.max(cluster.resident_bytes_max()?);
        }
        peak_bytes = peak_bytes.max(bytes);
        let now = counters.map(|counter| counter.load(Ordering::Relaxed));
        let rate = |which: usize| (now[which] - before[which]) as f64 / every as f64;
        println!(
            "{:>7.0}{:>14.0}{:>14.0}{:>14.0}{:>14}",
            begin.elapsed().as_secs_f64(),
            rate(0),
            rate(1),
            rate(2),
            bytes >> 20
        );
        before = now;
    }
    Ok((clients, peak_bytes))
}

fn print_requests(
    args: &OverloadArgs,
    counters: &OverloadCounters,
    refusals: &BTreeMap<String, u64>,
) {
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    println!(
        "due {}, sent {}, accepted {} ({:.0}/s), held back {}, connections lost {}",
        count(&counters.due),
        count(&counters.sent),
        count(&counters.accepted),
        count(&counters.accepted) as f64 / args.seconds as f64,
        count(&counters.held_back),
        count(&counters.lost)
    );
    refusals.iter().for_each(|(kind, count)| println!("  -{kind}: {count}"));
    match args.drain {
        true => println!("the clients waited for every reply"),
        false => println!(
            "the clients closed their connections in the end; {} requests had no reply yet",
            count(&counters.abandoned)
        ),
    }
    let latencies = counters.latencies.lock().expect("no holder panics");
    let print = |title: &str, latencies: &Latencies| {
        let Summary { p50_ms, p99_ms, max_ms, .. } = latencies.summary();
        println!("{title}: p50 {p50_ms:.0} ms, p99 {p99_ms:.0} ms, at most {max_ms:.0} ms");
    };
    print("accepted, from when they were due", &latencies.accepted);
    print("busy, likewise", &latencies.busy);
}

fn print_probe(when: &str, probed: &ProbeResult) {
    let Summary { operations, p50_ms, p99_ms, max_ms, .. } = probed.summary;
    println!(
        "  {when:<17}{operations:>6} answered, {:>4} failed, p50 {p50_ms:>8.1} ms, p99 {p99_ms:>8.1} ms, \
         at most {max_ms:>8.1} ms",
        probed.failed
    );
}

async fn capacity(args: &OverloadArgs, servers: &[SocketAddr]) -> anyhow::Result<f64> {
    let puts = Puts {
        clients: 128,
        pipeline: 8,
        ..Puts::new(servers.to_vec(), args.keys, args.value_size)
    };
    let driven = puts.run(End::After(Duration::from_secs(8))).await;
    Ok(driven.context("cannot measure the capacity")?.per_second())
}
