//! Kills the node that leads the most loaded shards, and checks what clients observed.
//!
//! In each round writers load every shard, and readers read the same keys; the node that leads the
//! most loaded shards is killed; the load continues. Then every key is read through each surviving
//! node, the killed node is restarted, catches up, and every key is read through it too. Later
//! rounds verify the keys of earlier ones as well.
//!
//! With a history, linearizability of all concurrent reads and writes is checked too.

mod round;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use crate::faults::runner::{History, Runner, WriterArgs};
use crate::judge::history::{HistorySummary, Sample};
use crate::measure;
use crate::report;
use crate::report::result::{Document, Kind};

use round::Round;

/// Arguments of `failover`.
#[derive(Clone, Debug, Args)]
pub struct FailoverArgs {
    /// Number of rounds.
    #[arg(long, default_value_t = 5)]
    pub rounds: u32,
    /// Seconds of load in each round; the kill comes after a third of them.
    #[arg(long, default_value_t = 9)]
    pub seconds: u64,
    /// Number of clients that only read, in addition to the writers.
    #[arg(long, default_value_t = 32)]
    pub readers: u32,
    /// Write result.json and report.html into this directory.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Record the history of all operations in this file, and check it at the end.
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// The share of the keys that are recorded.
    #[arg(long, default_value_t = 1.0, requires = "history")]
    pub history_share: f64,
    /// The writers.
    #[command(flatten)]
    pub writers: WriterArgs,
}

/// Runs `failover`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start, stop, reply, or catch up, or a file cannot be written.
pub async fn run(args: &FailoverArgs) -> anyhow::Result<bool> {
    let sample = Sample::share(args.history_share);
    let history =
        args.history.as_deref().map(|path| History::start(Some(path), sample)).transpose()?;
    let mut runner = Runner::start_with_writers(&args.writers).await?;
    if let Some(history) = history {
        runner.record(history);
    }
    runner.add_readers(args.readers);
    let machine = match &args.out {
        Some(_) => Some(measure::describe_machine(Some(runner.cluster.directory()))?),
        None => None,
    };
    println!("{}", round::head());
    let mut results = Vec::new();
    for number in 1..=args.rounds {
        let round = Round::run(&mut runner, Duration::from_secs(args.seconds)).await;
        let round = round.with_context(|| format!("round {number}"))?;
        println!("{}", round.row(number, runner.shards));
        if let Some(machine) = &machine {
            results.push(round.result(number, args, runner.shards, machine.clone()));
        }
    }
    println!("{}", round::LEGEND);
    for (problem, count) in runner.reader_problems() {
        println!("  readers, {problem}: {count}");
    }
    if let Some(out) = &args.out {
        let document = Document::new(Kind::Failover, results, Vec::new());
        report::write(out, &document, &[])?;
        println!("written to {}", out.display());
    }
    runner.judge_history(history_heading)?;
    runner.conclude().await
}

fn history_heading(path: &Path, recorded: &HistorySummary) -> String {
    format!(
        "history {}: {} operations, {} of unknown outcome; {} without effect left out",
        path.display(),
        recorded.lines,
        recorded.unknown,
        recorded.without_effect
    )
}
