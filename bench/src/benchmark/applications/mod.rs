//! Measures what growing costs an application: its `workloads` have hot keys, scripts and pipelines, and the links of the
//! `testbed` take time.
//!
//! Each measurement has new servers. All are made once before any is repeated, so that other load on the machine affects
//! them alike. Clients check their replies, and at the end that each operation has counted once.

mod testbed;
mod workloads;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use flotilla::settings::typed;
use futures_util::future::try_join_all;

use self::testbed::{Setup, Testbed};
use self::workloads::{Client, Failure, Workload};
use super::peers::Kind;
use crate::load::connection::Connection;
use crate::load::latency::{Latencies, micros_per_operation, per_second};
use crate::measure::cpu::total_cpu_time;
use crate::report::{Grid, grid_text, terminal_width};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The titles of the figures of a measurement, with their decimals.
const COLUMNS: [(&str, usize); 5] =
    [("ops/s", 0), ("p99 ms", 1), ("CPU µs/op", 0), ("fsyncs/op", 2), ("shards", 0)];

type Figures = [Option<f64>; COLUMNS.len()];

/// Arguments of `applications`.
#[derive(Clone, Debug, Args)]
pub struct ApplicationsArgs {
    /// The applications.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "NAME,...",
        default_value = "queue,files,sessions"
    )]
    workloads: Vec<Workload>,
    /// Where their keys lie. Redis is skipped if it is not installed.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "NAME,...",
        default_value = "one-shard,border,automatic,redis"
    )]
    setups: Vec<Setup>,
    /// Number of clients, spread over the nodes.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    clients: u32,
    /// Simulated round-trip time between the nodes.
    #[arg(long, value_name = "TIME", default_value = "2ms", value_parser = typed::seconds)]
    round_trip: Duration,
    /// Duration of each measurement.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = typed::seconds)]
    duration: Duration,
    /// Duration of the load before each measurement, in which shards split.
    #[arg(long, value_name = "TIME", default_value = "8s", value_parser = typed::seconds)]
    warmup: Duration,
    /// Number of rounds; medians are reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// The setting placement.split_load of the automatic setup.
    #[arg(long, value_name = "KEYS", default_value_t = 2000)]
    split_load: u64,
    /// Number of server processes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// The flotilla binary; by default this program itself runs as server.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The binary of an earlier release, which founds the cluster and goes on running its first node.
    #[arg(long, value_name = "FILE")]
    earlier: Option<PathBuf>,
    /// Parent of the servers' directories; default: the system's temporary directory, which may be in memory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs `applications`. Returns false if a measured operation has failed.
///
/// # Errors
///
/// If a server does not start, ends, or gives a wrong result.
pub async fn run(args: &ApplicationsArgs) -> anyhow::Result<bool> {
    let mut setups = args.setups.clone();
    if let Some(reason) = Kind::Redis.missing().filter(|_| setups.contains(&Setup::Redis)) {
        eprintln!("skipped: redis: {reason}");
        setups.retain(|setup| *setup != Setup::Redis);
    }
    let (mut results, mut is_clean) = (BTreeMap::<_, Vec<Figures>>::new(), true);
    for round in 1..=args.rounds {
        for (&workload, &setup) in
            args.workloads.iter().flat_map(|it| setups.iter().map(move |setup| (it, setup)))
        {
            let what = format!("round {round}, {}, {}", name(&workload), name(&setup));
            let (figures, failed) = measure(args, workload, setup).await.context(what.clone())?;
            eprintln!(
                "{what}: {:.0} operations a second, {failed} failed",
                figures[0].unwrap_or(0.0)
            );
            results.entry((workload, setup)).or_default().push(figures);
            is_clean &= failed == 0;
        }
    }
    let head = ["workload", "setup"]
        .into_iter()
        .chain(COLUMNS.map(|it| it.0))
        .map(str::to_owned)
        .collect();
    let rows = results.iter().map(|((workload, setup), rounds)| {
        [name(workload), name(setup)]
            .into_iter()
            .chain((0..COLUMNS.len()).map(|at| median(rounds, at)))
            .collect()
    });
    println!("{}", grid_text(&Grid { head, rows: rows.collect(), words: 2 }, terminal_width()));
    let ApplicationsArgs { clients, nodes, round_trip, .. } = args;
    println!(
        "{clients} clients, {nodes} nodes, simulated round trips of {round_trip:?}. CPU is that of all servers, fsyncs those of one."
    );
    Ok(is_clean)
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |it| it.get_name().to_owned())
}

fn median(rounds: &[Figures], column: usize) -> String {
    let mut values = Vec::from_iter(rounds.iter().filter_map(|figures| figures[column]));
    values.sort_by(f64::total_cmp);
    values
        .get(values.len() / 2)
        .map_or_else(String::new, |value| format!("{value:.*}", COLUMNS[column].1))
}

/// The figures of one measurement, and the number of its operations that have failed.
async fn measure(
    args: &ApplicationsArgs,
    workload: Workload,
    setup: Setup,
) -> anyhow::Result<(Figures, u64)> {
    let testbed = Testbed::start(args, workload, setup).await?;
    let mut clients = Vec::new();
    for (number, address) in (0..args.clients).zip(testbed.addresses().into_iter().cycle()) {
        clients.push(Client::new(Connection::open(address, REPLY_TIMEOUT).await?, number));
    }
    let (early, failed_early) = drive(&mut clients, workload, args.warmup).await?;
    let (before, cpu, begun) =
        (testbed.counts().await?, total_cpu_time(&testbed.processes())?, Instant::now());
    let (latencies, failed) = drive(&mut clients, workload, args.duration).await?;
    let (took, cpu, done) =
        (begun.elapsed(), total_cpu_time(&testbed.processes())? - cpu, latencies.count());
    let after = testbed.counts().await?;
    workload.check(&mut clients[0].connection, early.count() + done, failed_early + failed).await?;
    let figures = [
        Some(per_second(done, took)),
        Some(latencies.quantile_ms(0.99)),
        Some(micros_per_operation(cpu, done)),
        before.zip(after).map(|(before, after)| (after.0 - before.0) / done.max(1) as f64),
        after.map(|(_, shards)| shards as f64),
    ];
    Ok((figures, failed))
}

/// Lets all clients begin operations for `time`. Returns the latencies of those that succeed, and the number of the others.
async fn drive(
    clients: &mut [Client],
    workload: Workload,
    time: Duration,
) -> anyhow::Result<(Latencies, u64)> {
    let (until, tally) = (Instant::now() + time, std::cell::RefCell::new((Latencies::new(), 0)));
    let work = async |client: &mut Client| {
        while let Some(begun) = Some(Instant::now()).filter(|now| *now < until) {
            let result = client.operate(workload).await;
            let (latencies, failed) = &mut *tally.borrow_mut();
            match result {
                Ok(()) => latencies.record(begun.elapsed()),
                Err(Failure::Wrong(replies)) => bail!("wrong replies: {replies:?}"),
                Err(Failure::Error(error))
                    if client.connection.is_broken() || error.starts_with("ERR") =>
                {
                    bail!(error)
                }
                Err(Failure::Error(_)) => *failed += 1,
            }
        }
        Ok(())
    };
    try_join_all(clients.iter_mut().map(work)).await?;
    Ok(tally.into_inner())
}
