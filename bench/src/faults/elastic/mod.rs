//! A cluster grows from one node, loses a node permanently, and drains another, while clients read
//! and write.
//!
//! The steps follow the manual. Clients may see only higher latency and retryable errors. At the
//! end every key is read through the remaining nodes, including the keys that the first node held
//! before others joined, and the complete history is checked.
//!
//! With `--from-release` an earlier release writes the first node's data, which is then upgraded in place.

mod operator;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use flotilla::server::admin::upgrade::OrderName;

use crate::clients::contents::read_all;
use crate::cluster::ClusterArgs;
use crate::faults::runner::{History, POLL_INTERVAL, Runner, WriterArgs, poll};
use crate::faults::steps::table;
use crate::judge::history::{DriverRecorder, Recorder, Sample};
use crate::load::keys::KeyFormat;
use crate::load::puts::Puts;

use operator::Operator;

/// Timeout of the upgrade to the newest format.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `elastic`.
#[derive(Clone, Debug, Args)]
pub struct ElasticArgs {
    /// Number of keys that the first node holds before others join.
    #[arg(long, default_value_t = 200_000)]
    pub keys: u64,
    /// The flotilla binary of an earlier release, which writes the first node's data.
    #[arg(long, value_name = "FILE")]
    pub from_release: Option<PathBuf>,
    /// Seconds of load between two steps.
    #[arg(long, default_value_t = 2)]
    pub seconds: u64,
    /// Number of clients that only read, in addition to the writers.
    #[arg(long, default_value_t = 16)]
    pub readers: u32,
    /// Keep the history in this file.
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// The writers, and the cluster: it grows from one node to `--nodes`.
    #[command(flatten)]
    pub writers: WriterArgs,
}

/// Runs `elastic`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start or reply, or a step is refused or does not end in time.
pub async fn run(args: &ElasticArgs) -> anyhow::Result<bool> {
    if args.writers.cluster.nodes < 3 {
        bail!("--nodes must be 3 or more: with fewer, no node may be lost");
    }
    let history = History::start(args.history.as_deref(), Sample::ALL)?;
    let recorder = history.recorder.clone();
    let mut runner = start_first(args, &recorder).await?;
    runner.record(history);
    runner.add_readers(args.readers);

    let change = async |runner: &mut Runner| {
        let (pause, begun) = (Duration::from_secs(args.seconds), Instant::now());
        let mut operator = Operator::new(runner, &args.writers.cluster, pause);
        let changed = operator.change_all().await;
        println!("{:>7.1} s  the load ends", begun.elapsed().as_secs_f64());
        Ok((operator.steps, changed))
    };
    let (steps, changed) = runner.under_load(change).await?;
    print!("{}", table(&steps, &runner));
    if let Err(error) = changed {
        println!(
            "FAIL: {error:#}\nthe nodes' directories are kept in {}",
            runner.cluster.keep().display()
        );
        return Ok(false);
    }

    for (problem, count) in runner.writer_problems().into_iter().chain(runner.reader_problems()) {
        if !is_explained(&problem) {
            runner.violations.push(format!("{count} requests failed without need: {problem}"));
        }
    }
    runner.verify_all().await?;
    read_first_keys(args.keys, &runner, &recorder).await?;
    runner.judge_history(|_, recorded| format!("history of {} operations:", recorded.lines))?;
    runner.conclude().await
}

/// Starts the first node and preloads its keys. If an earlier release wrote them, upgrades the
/// node.
async fn start_first(args: &ElasticArgs, recorder: &Recorder) -> anyhow::Result<Runner> {
    let newer = ClusterArgs { nodes: 1, ..args.writers.cluster.clone() };
    let first = match &args.from_release {
        Some(older) => ClusterArgs { binary: Some(older.clone()), ..newer.clone() },
        None => newer.clone(),
    };
    let mut runner =
        Runner::start_with_writers(&WriterArgs { cluster: first, ..args.writers.clone() }).await?;
    let begun = Instant::now();
    let mut puts = Puts::new(runner.cluster.resp_addresses(), args.keys, args.writers.value_size);
    puts.recorder = Some(Arc::new(DriverRecorder::new(recorder.clone())));
    puts.fill().await?;
    println!("{} keys written in {:.1} s", args.keys, begun.elapsed().as_secs_f64());
    if args.from_release.is_some() {
        upgrade(&mut runner, &newer).await.context("upgrading the first node")?;
    }
    Ok(runner)
}

async fn upgrade(runner: &mut Runner, newer: &ClusterArgs) -> anyhow::Result<()> {
    let begun = Instant::now();
    runner.cluster.stop(1).await?;
    runner.cluster.set_release(1, newer)?;
    runner.revive(&[1]).await?;
    runner.cluster.order_upgrade(1, OrderName::Finish).await?;
    poll(UPGRADE_TIMEOUT.saturating_sub(begun.elapsed()), POLL_INTERVAL, async || {
        let view = runner.cluster.upgrade(1).await?;
        let unmet = || format!("not in the newest format after {UPGRADE_TIMEOUT:?}: {view:?}");
        Ok((view.shards == view.reads).then_some(()).ok_or_else(unmet))
    })
    .await?;
    println!("upgraded in {:.1} s", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Reads each preloaded key through one of the current nodes. The history check verifies the
/// values.
async fn read_first_keys(keys: u64, runner: &Runner, recorder: &Recorder) -> anyhow::Result<()> {
    let nodes = runner.cluster.nodes();
    for (position, node) in nodes.iter().enumerate() {
        let numbers = (position as u64..keys).step_by(nodes.len());
        let keys: Vec<Vec<u8>> = numbers
            .map(|number| {
                let mut key = bytes::BytesMut::new();
                KeyFormat::Spread.write(number, &mut key);
                key.to_vec()
            })
            .collect();
        let address = runner.cluster.resp_address(*node);
        let read = read_all(*node, address, &keys, recorder).await;
        read.with_context(|| format!("reading through node {node}"))?;
    }
    println!("{keys} keys of the first node read through the present ones");
    Ok(())
}

/// True if a client must expect this problem: the error is retryable, or the server has exited.
fn is_explained(problem: &str) -> bool {
    !problem.ends_with(": ERR") && !problem.contains("unexpected reply")
}
