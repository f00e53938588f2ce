//! Edge cases: large values among small ones, clients that do not read replies, short-lived
//! connections.
//!
//! Each part measures the latencies of a steady probe and the memory of the largest node. Large
//! values come first at a rate that leaves spare capacity, which shows head-of-line blocking, and
//! then as fast as a few clients can, which also shows a saturated machine.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::BytesMut;
use clap::Args;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::clients::probe::{Probe, ProbeResult};
use crate::cluster::{Cluster, ClusterArgs};
use crate::faults::runner::Runner;
use crate::load::connection::{Connection, ReadResult, WriteResult};
use crate::load::keys::shard_prefix;
use crate::load::resp;

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const LARGE_BYTES: usize = 8 << 20;

/// Arguments of `edges`.
#[derive(Clone, Debug, Args)]
pub struct EdgesArgs {
    /// Duration of each part in seconds.
    #[arg(long, default_value_t = 10)]
    pub seconds: u64,
    /// Clients that write and read values of 8 MiB.
    #[arg(long, default_value_t = 2)]
    pub large_clients: u32,
    /// MiB of large values written per second over all clients, in the part with a limited rate.
    #[arg(long, default_value_t = 32)]
    pub large_rate_mib: u32,
    /// Clients that send many requests and do not read replies.
    #[arg(long, default_value_t = 64)]
    pub silent_clients: u32,
    /// Connections opened and closed per second.
    #[arg(long, default_value_t = 1000)]
    pub visits_per_second: u32,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Runs `edges`. Returns false if an operation failed unexpectedly.
///
/// # Errors
///
/// If a node fails.
pub async fn run(args: &EdgesArgs) -> anyhow::Result<bool> {
    let shards = args.cluster.even_shards()?;
    if shards < 2 {
        bail!("--shards must be 2 or more: large values and the probe use different shards");
    }
    let runner = Runner::start(&args.cluster).await?;
    let cluster = &runner.cluster;
    let servers = cluster.resp_addresses();
    // The large values and the clients that do not read use shard 0, the probe all others.
    let others: Vec<u32> = (1..shards).collect();
    let probe = Probe::start(&servers, 400, &others, shards);
    let length = Duration::from_secs(args.seconds);
    println!(
        "{:<34}{:>11}{:>8}{:>9}{:>9}{:>10}{:>8}{:>14}",
        "", "operations", "failed", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "resident MiB"
    );
    tokio::time::sleep(length).await;
    let mut failed = 0;
    let mut show = |part: &str, probed: ProbeResult| -> anyhow::Result<()> {
        let most = cluster.resident_bytes_max()?;
        let summary = probed.summary;
        failed += probed.failed;
        println!(
            "{part:<34}{:>11}{:>8}{:>9.2}{:>9.2}{:>10.2}{:>8.0}{:>14}",
            summary.operations,
            probed.failed,
            summary.p50_ms,
            summary.p99_ms,
            summary.p999_ms,
            summary.max_ms,
            most >> 20
        );
        for (failure, count) in &probed.failures {
            println!("    {count} × {failure}");
        }
        Ok(())
    };
    show("alone", probe.next_phase())?;

    let paced = large(args, cluster, shards, length, Some(args.large_rate_mib)).await?;
    let part = format!("beside 8 MiB values, {} MiB/s", paced.mib_per_second());
    show(&part, probe.next_phase())?;
    let large = large(args, cluster, shards, length, None).await?;
    let part = format!("beside 8 MiB values, {} MiB/s", large.mib_per_second());
    show(&part, probe.next_phase())?;
    let unread = unread(args, cluster, shards, length).await?;
    show("beside clients that do not read", probe.next_phase())?;
    drop(unread);
    let visits = visits(args, cluster, length).await?;
    show("while clients come and go", probe.next_phase())?;
    tokio::time::sleep(length).await;
    show("alone again", probe.next_phase())?;
    probe.stop().await?;
    println!(
        "{} + {} values of 8 MiB written and read back, {} refused; {} visits, {} of them failed",
        paced.exchanged,
        large.exchanged,
        paced.refused + large.refused,
        visits.made,
        visits.failed
    );
    runner.finish().await?;
    Ok(failed == 0 && visits.failed == 0)
}

/// Counts of the clients with large values.
#[derive(Clone, Copy, Debug, Default)]
struct LargeValueCounts {
    /// Values written and read back.
    exchanged: u64,
    /// Requests that were refused without effect, and retried.
    refused: u64,
    elapsed: Duration,
}

impl LargeValueCounts {
    /// MiB written per second; the same amount was read.
    fn mib_per_second(&self) -> u64 {
        let bytes = self.exchanged as f64 * LARGE_BYTES as f64;
        (bytes / (1 << 20) as f64 / self.elapsed.as_secs_f64().max(0.001)).round() as u64
    }
}

/// Writes and reads values of 8 MiB until the time is over, at most `rate_mib` MiB per second.
async fn large(
    args: &EdgesArgs,
    cluster: &Cluster,
    shards: u32,
    length: Duration,
    rate_mib: Option<u32>,
) -> anyhow::Result<LargeValueCounts> {
    let mut clients = JoinSet::new();
    let count = args.large_clients.max(1);
    let begin = Instant::now();
    for number in 0..args.large_clients {
        let servers = cluster.resp_addresses();
        let address = servers[number as usize % servers.len()];
        let pause = rate_mib.map_or(Duration::ZERO, |rate| {
            Duration::from_secs(LARGE_BYTES as u64) * count / (rate.max(1) << 20)
        });
        clients.spawn(async move {
            let mut key = shard_prefix(0, shards).to_vec();
            key.extend_from_slice(format!("large{number}").as_bytes());
            let mut connection = Connection::open(address, REPLY_TIMEOUT).await?;
            let mut done = LargeValueCounts::default();
            let mut due = begin + pause * number / count;
            while due < begin + length && begin.elapsed() < length {
                tokio::time::sleep_until(due.into()).await;
                let value = vec![done.exchanged as u8; LARGE_BYTES];
                match connection.set(&key, &value).await {
                    WriteResult::Acknowledged => {}
                    WriteResult::Refused(_) => {
                        done.refused += 1;
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        continue;
                    }
                    WriteResult::InDoubt(problem) => bail!("a large write: {problem}"),
                }
                match connection.get(&key).await {
                    ReadResult::Value(Some(found)) if found == value => {}
                    ReadResult::Refused(_) => {
                        done.refused += 1;
                        continue;
                    }
                    _ => bail!("a large value was read back with another content"),
                }
                done.exchanged += 1;
                due = (due + pause).max(Instant::now());
            }
            anyhow::Ok(done)
        });
    }
    let mut all = LargeValueCounts::default();
    while let Some(client) = clients.join_next().await {
        let done = client.context("a client failed")??;
        all.exchanged += done.exchanged;
        all.refused += done.refused;
    }
    // With a limited rate, idle time at the end counts as elapsed too.
    all.elapsed = begin.elapsed().max(length);
    tokio::time::sleep(length.saturating_sub(begin.elapsed())).await;
    Ok(all)
}

/// Clients that request a large value repeatedly and read nothing. They stay connected until the
/// result is dropped.
async fn unread(
    args: &EdgesArgs,
    cluster: &Cluster,
    shards: u32,
    length: Duration,
) -> anyhow::Result<Vec<TcpStream>> {
    let servers = cluster.resp_addresses();
    let mut key = shard_prefix(0, shards).to_vec();
    key.extend_from_slice(b"wanted");
    let mut connection = Connection::open(servers[0], REPLY_TIMEOUT).await?;
    let stored = connection.set(&key, &vec![b'w'; 1 << 20]).await;
    if stored != WriteResult::Acknowledged {
        bail!("the value that unread clients ask for was not stored: {stored:?}");
    }
    let mut request = BytesMut::new();
    for _ in 0..1000 {
        resp::put_get(&mut request, &key);
    }
    let mut streams = Vec::new();
    for number in 0..args.silent_clients {
        let mut stream = TcpStream::connect(servers[number as usize % servers.len()]).await?;
        // The server may stop reading before all is sent, as intended.
        let sending = stream.write_all(&request);
        let _ = tokio::time::timeout(Duration::from_millis(200), sending).await;
        streams.push(stream);
    }
    tokio::time::sleep(length).await;
    Ok(streams)
}

struct ShortConnections {
    made: u64,
    failed: u64,
}

/// Clients that connect, send one request and disconnect.
async fn visits(
    args: &EdgesArgs,
    cluster: &Cluster,
    length: Duration,
) -> anyhow::Result<ShortConnections> {
    let servers = cluster.resp_addresses();
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    let (begin, mut made) = (Instant::now(), 0_u64);
    let mut running = JoinSet::new();
    let mut failed = 0;
    while begin.elapsed() < length {
        pace.tick().await;
        let due = (begin.elapsed().as_secs_f64() * f64::from(args.visits_per_second)) as u64;
        for number in made..due {
            let address = servers[number as usize % servers.len()];
            running.spawn(async move {
                let mut stream = TcpStream::connect(address).await?;
                stream.write_all(b"PING\r\n").await?;
                let mut reply = [0; 7];
                stream.read_exact(&mut reply).await?;
                anyhow::ensure!(&reply == b"+PONG\r\n", "not a PONG");
                anyhow::Ok(())
            });
        }
        made = made.max(due);
        while let Some(visit) = running.try_join_next() {
            failed += u64::from(!matches!(visit, Ok(Ok(()))));
        }
    }
    while let Some(visit) = running.join_next().await {
        failed += u64::from(!matches!(visit, Ok(Ok(()))));
    }
    Ok(ShortConnections { made, failed })
}
