//! A cluster that grows from one node, loses one for good, and exchanges another, while clients read and
//! write.
//!
//! The steps are those of the manual. Clients may notice nothing but slower calls, and errors after
//! which they may retry. In the end every key is read through the nodes that are left, also those that the
//! first node held before it had company, and the complete history is checked.
//!
//! With `--from-release` an earlier release writes the first node's data, which is then upgraded in place.

mod operator;
mod table;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use flotilla::server::admin::upgrade::OrderName;

use crate::clients::contents::read_all;
use crate::clients::readers::{Reader, RunningReaders};
use crate::clients::writers::{Writer, problems};
use crate::cluster::{ClusterArgs, READY_TIMEOUT};
use crate::faults::failover::{Trial, WriterArgs, problems_of_readers};
use crate::judge::check::{self, CheckArgs};
use crate::judge::history::{DriverRecorder, Recorder, Sample};
use crate::load::drive::{DriveOptions, End, drive};
use crate::load::keys::KeyFormat;
use crate::load::target::Target;
use crate::load::target::resp::{Dialect, RespTarget};
use crate::load::workload::{Distribution, Workload};

use operator::Operator;
pub(super) use operator::Step;
pub(super) use table::table;

/// Timeout of the upgrade to the newest format.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(120);

/// Interval of status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    let scratch = tempfile::tempdir()?;
    let history = args.history.clone().unwrap_or_else(|| scratch.path().join("history"));
    let recorder = Recorder::start(&history, Sample::ALL)?;
    let mut trial = start_first(args, &recorder).await?;
    trial.record(&recorder);
    let names: Vec<_> = trial.writers.iter().map(Writer::names).cloned().collect();
    let readers = Reader::spread(args.readers, &names, Some(&recorder));

    let writing = trial.load();
    let reading = RunningReaders::start(readers, &trial.servers);
    let pause = Duration::from_secs(args.seconds);
    let (mut operator, begun) =
        (Operator::new(&mut trial, &args.writers.cluster, pause), Instant::now());
    let changed = operator.change_all().await;
    let steps = operator.steps;
    println!("{:>7.1} s  the load ends", begun.elapsed().as_secs_f64());
    let (writers, _) = writing.stop().await?;
    let readers = reading.stop().await?;
    print!("{}", table(&steps, trial.shards, &writers, &readers));
    if let Err(error) = changed {
        println!(
            "FAIL: {error:#}\nthe nodes' directories are kept in {}",
            trial.cluster.keep().display()
        );
        return Ok(false);
    }

    for (problem, count) in problems(&writers).into_iter().chain(problems_of_readers(&readers)) {
        if !is_explained(&problem) {
            trial.violations.push(format!("{count} requests failed without need: {problem}"));
        }
    }
    trial.take_back(writers);
    for id in trial.cluster.nodes() {
        trial.verify(id).await?;
    }
    read_first_keys(args.keys, &trial, &recorder).await?;
    let recorded = recorder.finish()?;
    let begun = Instant::now();
    let judgement = check::judge_file(&CheckArgs::of(history))?;
    println!("history of {} operations:", recorded.lines);
    print!("{}", check::verdict(&judgement, begun.elapsed()));
    if !judgement.is_linearizable() {
        trial.violations.push("the history is not linearizable".to_owned());
        if args.history.is_none() {
            println!("it is kept in {}", scratch.keep().display());
        }
    }
    trial.conclude().await
}

/// Starts the first node, and fills in its keys; upgrades it if an earlier release did that.
async fn start_first(args: &ElasticArgs, recorder: &Recorder) -> anyhow::Result<Trial> {
    let newer = ClusterArgs { nodes: 1, ..args.writers.cluster.clone() };
    let first = match &args.from_release {
        Some(older) => ClusterArgs { binary: Some(older.clone()), ..newer.clone() },
        None => newer.clone(),
    };
    let mut trial = Trial::start(&WriterArgs { cluster: first, ..args.writers.clone() }).await?;
    let begun = Instant::now();
    fill(args, &trial, recorder).await?;
    println!("{} keys written in {:.1} s", args.keys, begun.elapsed().as_secs_f64());
    if args.from_release.is_some() {
        upgrade(&mut trial, &newer).await.context("upgrading the first node")?;
    }
    Ok(trial)
}

/// Writes every key once.
async fn fill(args: &ElasticArgs, trial: &Trial, recorder: &Recorder) -> anyhow::Result<()> {
    let hosts: Vec<String> =
        trial.cluster.resp_addresses().iter().map(ToString::to_string).collect();
    let target = RespTarget::open(Dialect::Flotilla, &hosts, Vec::new()).await?;
    let workload = Workload {
        keys: args.keys,
        value_bytes: args.writers.value_size,
        distribution: Distribution::Uniform,
        key_format: KeyFormat::Spread,
        ..Workload::named("put")?
    };
    let options = DriveOptions {
        pipeline: 16,
        end: End::EachKeyOnce,
        recorder: Some(Arc::new(DriverRecorder::new(recorder.clone()))),
        ..DriveOptions::default()
    };
    let filled = drive(&(Arc::new(target) as Arc<dyn Target>), &workload, &options).await?;
    if !filled.is_clean() {
        bail!("filling in the keys failed: {:?}, {:?}", filled.errors, filled.unknown);
    }
    Ok(())
}

async fn upgrade(trial: &mut Trial, newer: &ClusterArgs) -> anyhow::Result<()> {
    let begun = Instant::now();
    let cluster = &mut trial.cluster;
    cluster.stop(1).await?;
    cluster.set_release(1, newer)?;
    cluster.restart(1)?;
    cluster.wait_ready(READY_TIMEOUT).await?;
    cluster.order_upgrade(1, OrderName::Finish).await?;
    loop {
        let view = cluster.upgrade(1).await?;
        if view.shards == view.reads {
            println!("upgraded in {:.1} s", begun.elapsed().as_secs_f64());
            return Ok(());
        }
        if begun.elapsed() >= UPGRADE_TIMEOUT {
            bail!("not in the newest format after {UPGRADE_TIMEOUT:?}: {view:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the keys of the first node through the present ones, each key through one of them. The history has
/// their values.
async fn read_first_keys(keys: u64, trial: &Trial, recorder: &Recorder) -> anyhow::Result<()> {
    let nodes = trial.cluster.nodes();
    for (position, node) in nodes.iter().enumerate() {
        let numbers = (position as u64..keys).step_by(nodes.len());
        let keys: Vec<Vec<u8>> = numbers
            .map(|number| {
                let mut key = bytes::BytesMut::new();
                KeyFormat::Spread.write(number, &mut key);
                key.to_vec()
            })
            .collect();
        let address = trial.cluster.resp_address(*node);
        let read = read_all(*node, address, &keys, recorder).await;
        read.with_context(|| format!("reading through node {node}"))?;
    }
    println!("{keys} keys of the first node read through the present ones");
    Ok(())
}

/// True if a client has to expect this: the error asks for a retry, or its server has ended.
fn is_explained(problem: &str) -> bool {
    !problem.ends_with(": ERR") && !problem.contains("unexpected reply")
}
