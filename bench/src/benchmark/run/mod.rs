//! `run`: measures one workload against one target.
//!
//! The target is running already (`--target`), or a cluster is started for the run (`--cluster`).
//! Every key is written once, then follow the warm-up and the measurement: in a closed loop, at a
//! rate, or at increasing rates until the target does not keep up (`--rate auto`, see `knee`).

mod args;
mod knee;
mod measure;
mod setup;

pub(crate) use args::share;
pub use args::{LoadArgs, ServerArgs};
pub use flotilla::settings::typed::seconds as duration;
pub use measure::{Context, measure, settings};
pub use setup::{SHARDS, TargetSetup};

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use clap::Args;

use crate::benchmark::interrupt::Interrupt;
use crate::judge::history::{DriverRecorder, Recorder, Sample};
use crate::load::drive::{DriveOptions, DriveResult, End, Rate, Timeline, drive};
use crate::load::latency::Latencies;
use crate::load::target::{Target, TargetSpec};
use crate::load::workload::Workload;
use crate::measure::{Device, describe_machine, revision};
use crate::report;
use crate::report::result::{Document, Kind, RunResult};

/// Number of clients that preload the keys: enough to keep any target busy without overloading it.
const FILL_CLIENTS: usize = 32;

/// Maximum number of attempts to preload the keys.
const FILL_ATTEMPTS: u16 = 3;

/// Requests in flight per client while the keys are preloaded.
const FILL_PIPELINE: usize = 8;

/// Default number of keys in a history.
pub const HISTORY_KEYS: u64 = 100;

/// Arguments of `run`.
#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// The target: embedded:1:DIR, embedded:3:DIR, resp://HOST:PORT[,...], redis://..., etcd://...,
    /// nats://..., redb:DIR, fjall:DIR (without DIR in a new directory, which is removed).
    #[arg(long, required_unless_present = "cluster", conflicts_with = "cluster")]
    pub target: Option<TargetSpec>,
    /// Start this many server processes and measure them.
    #[arg(long, value_name = "NODES", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub cluster: Option<u64>,
    /// Number of shards of the cluster or embedded engine. [default: 8; embedded: 1]
    #[arg(long, conflicts_with = "split_at")]
    pub shards: Option<u32>,
    /// The first key of each shard but the first: K1,K2,... with \xNN escapes.
    #[arg(long, value_name = "KEYS", requires = "cluster")]
    pub split_at: Option<String>,
    /// Process ids of the target's servers, to measure their costs. Not needed with --cluster.
    #[arg(long, value_delimiter = ',', value_name = "PID,...", requires = "target")]
    pub server_pid: Vec<u32>,
    /// Number of clients, each with its own connection.
    #[arg(long, default_value_t = 64, value_parser = args::at_least_one)]
    pub clients: usize,
    /// The request rate. 0: a closed loop. A number: an open loop with this many operations per
    /// second, with latencies measured from when each was due. auto: increasing rates, to find the
    /// highest that the target keeps up with.
    #[arg(long, default_value = "0", value_name = "0|N|auto")]
    pub rate: Rate,
    /// Number of rounds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=99))]
    pub rounds: u32,
    /// Write result.json, report.html and histograms into this directory.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Write a latency timeline to this file: count, median, 99th percentile and maximum for each
    /// tenth of a second. If the name ends in .svg, the file is a chart, and the numbers go into a
    /// .csv beside it.
    #[arg(long, value_name = "FILE")]
    pub timeline: Option<PathBuf>,
    /// Record the history of some keys in this file, for `check`.
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Approximate number of keys in the history; all their operations are recorded.
    #[arg(long, default_value_t = HISTORY_KEYS, value_name = "KEYS")]
    pub history_keys: u64,
    /// The load.
    #[command(flatten)]
    pub load: LoadArgs,
    /// The cluster to start.
    #[command(flatten)]
    pub servers: ServerArgs,
}

/// Runs `run`. Returns false if there were errors or unknown outcomes, or nothing was measured.
/// After an `interrupt`, the completed rounds are reported.
///
/// # Errors
///
/// If the target cannot be started or reached, or does not support the workload.
pub async fn run(args: &RunArgs, interrupt: &Interrupt) -> anyhow::Result<bool> {
    let workload = args.load.workload()?;
    if args.timeline.is_some() && (args.rounds > 1 || args.rate == Rate::Auto) {
        bail!("a timeline shows one measurement: leave out --rounds and --rate auto");
    }
    let setup = TargetSetup::open(args).await?;
    let outcome = measure_target(args, &workload, &setup, interrupt).await;
    let stopped = setup.stop().await;
    let (document, driven) = outcome?;
    if document.results.is_empty() {
        return stopped.map(|()| false);
    }
    print!("{}", report::table(&document));
    if let Some(directory) = &args.out {
        let histograms = histograms(&document, &driven);
        for file in report::write(directory, &document, &histograms)? {
            println!("written: {}", file.display());
        }
    }
    // Results are printed even if a server fails to stop.
    stopped?;
    Ok(document.results.iter().all(RunResult::is_clean))
}

async fn measure_target(
    args: &RunArgs,
    workload: &Workload,
    setup: &TargetSetup,
    interrupt: &Interrupt,
) -> anyhow::Result<(Document, Vec<DriveResult>)> {
    let target = &setup.target;
    let recording = match &args.history {
        Some(path) => {
            let sample = Sample::keys(args.history_keys, workload.keys);
            Some(Recorder::start(path, sample)?)
        }
        None => None,
    };
    let recorder = recording.as_ref().map(|recorder| {
        Arc::new(DriverRecorder::new(recorder.clone())) as Arc<dyn crate::load::drive::Recorder>
    });
    if !args.load.no_fill {
        let options = DriveOptions { recorder: recorder.clone(), ..fill_options(args.load.batch) };
        fill(target, workload, options).await?;
    }
    let data = setup.data_directory();
    let device = data.as_deref().and_then(Device::below);
    let machine = tokio::task::spawn_blocking(move || describe_machine(data.as_deref())).await??;
    let context = Context {
        name: workload.title(),
        round: 1,
        machine,
        device,
        revision: revision(),
        shards: setup.shards,
    };
    let rate = match args.rate {
        Rate::PerSecond(rate) => Some(rate),
        Rate::Closed | Rate::Auto => None,
    };
    let timeline = args.timeline.as_ref().map(|_| Arc::<Timeline>::default());
    let options = DriveOptions {
        recorder,
        timeline: timeline.clone(),
        ..args.load.options(args.clients, rate)
    };
    let (mut results, mut all) = (Vec::new(), Vec::new());
    let rounds = async {
        for round in 1..=args.rounds {
            let context = Context { round, ..context.clone() };
            let phase = u16::try_from(round).expect("rounds are few") << 8;
            let options = DriveOptions { phase, ..options.clone() };
            let measured = match args.rate {
                Rate::Auto => knee::sweep(target, workload, &options, &context).await?,
                Rate::Closed | Rate::PerSecond(_) => {
                    vec![measure(target, workload, &options, &context).await?]
                }
            };
            for (result, driven) in measured {
                results.push(result);
                all.push(driven);
            }
        }
        Ok(())
    };
    interrupt.run(rounds).await?;
    if let (Some(path), Some(timeline)) = (&args.timeline, timeline) {
        for file in report::write_timeline(path, &context.name, &timeline.steps())? {
            println!("written: {}", file.display());
        }
    }
    if let Some(recorder) = recording {
        let recorded = tokio::task::spawn_blocking(move || recorder.finish()).await??;
        println!("history: {} lines, {} of unknown outcome", recorded.lines, recorded.unknown);
    }
    let kind = if args.rate == Rate::Auto { Kind::Sweep } else { Kind::Run };
    Ok((Document::new(kind, results, Vec::new()), all))
}

/// Options for preloading the keys.
pub fn fill_options(batch: usize) -> DriveOptions {
    DriveOptions {
        clients: FILL_CLIENTS,
        pipeline: FILL_PIPELINE,
        batch,
        end: End::EachKeyOnce,
        ..DriveOptions::default()
    }
}

/// Writes every key of `workload`; repeats all of them if a put failed.
///
/// # Errors
///
/// If puts fail in every attempt: the measurement would be meaningless.
pub async fn fill(
    target: &Arc<dyn Target>,
    workload: &Workload,
    options: DriveOptions,
) -> anyhow::Result<()> {
    let workload = workload.writes_only();
    for attempt in 1.. {
        // Each attempt has its own phase, so that its values are distinct: values of any attempt
        // may be read later.
        let options = DriveOptions { phase: attempt - 1, ..options.clone() };
        let filled = drive(target, &workload, &options).await.context("cannot fill in the keys")?;
        if filled.is_clean() {
            break;
        }
        let (errors, unknown) = (&filled.errors, &filled.unknown);
        eprintln!("filling in the keys: {errors:?}, unknown {unknown:?}");
        if attempt == FILL_ATTEMPTS {
            bail!("the keys cannot be filled in without errors");
        }
    }
    Ok(())
}

/// The histograms of all results with unique names.
fn histograms<'d>(document: &Document, driven: &'d [DriveResult]) -> Vec<(String, &'d Latencies)> {
    let mut named = Vec::new();
    for (result, driven) in document.results.iter().zip(driven) {
        let mut name = result.name.clone();
        if document.results.iter().any(|other| other.round > 1) {
            name += &format!("-round-{}", result.round);
        }
        for (kind, latencies) in &driven.per_operation {
            named.push((format!("{name}-{}", kind.name()), latencies));
        }
    }
    named
}
