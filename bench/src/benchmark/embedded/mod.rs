//! `embedded`: benchmarks the engine as an embedded library, compared with redb and fjall.
//!
//! `rows` and `updates` measure the `stores`; `watch` follows a cluster of processes whose leaders are killed.
//! `goals` measures transactions, snapshots, procedures and state machines.

mod goals;
mod rows;
mod stores;
mod updates;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use self::stores::Kind;

/// Arguments of `embedded`.
#[derive(Clone, Debug, Args)]
pub struct EmbeddedArgs {
    /// The scenario to measure.
    scenario: Scenario,
    /// Number of rows, or of changes to watch.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    rows: u64,
    /// Duration of each measurement, in seconds: by default 2 for `updates`, and 1.5 for `goals`.
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
    /// How often `goals` repeats each measurement.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Measure only these groups of `goals`, separated by commas.
    #[arg(long, value_delimiter = ',')]
    only: Vec<goals::Group>,
    /// Measure only this store for `rows`, in this process.
    #[arg(long)]
    store: Option<Kind>,
    /// Parent of the stores' directories, which are removed at the end.
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// Load, gets, scans, close, open, memory and disk; each store in a process of its own.
    Rows,
    /// Updates of one key from 1 to 256 tasks.
    Updates,
    /// Transactions, snapshots, procedures and state machines, each beside its baseline and goal.
    Goals,
    /// Check that two watchers get each change once and in order, while leaders in a three-node
    /// cluster are killed.
    Watch,
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse::<f64>().ok().filter(|seconds| (0.01..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("give a number from 0.01 to 3600")
}

/// Runs `embedded`.
///
/// # Errors
///
/// If a store fails, or returns something wrong.
pub async fn run(args: &EmbeddedArgs) -> anyhow::Result<bool> {
    match args.scenario {
        Scenario::Rows => tokio::task::block_in_place(|| rows::run(args))?,
        Scenario::Updates => updates::run(args).await?,
        Scenario::Goals => goals::run(args).await?,
        Scenario::Watch => watch::run(args).await?,
    }
    Ok(true)
}
