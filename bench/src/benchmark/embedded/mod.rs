//! `embedded`: benchmarks the engine as an embedded library, compared with redb and fjall.
//!
//! `rows` and `updates` measure the `stores`; `watch` follows a cluster of processes whose leaders are killed.

mod rows;
mod stores;
mod updates;
mod watch;

use std::path::PathBuf;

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
    /// Duration of each measurement of `updates`, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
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
    /// Check that two watchers get each change once and in order, while leaders in a three-node
    /// cluster are killed.
    Watch,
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
        Scenario::Watch => watch::run(args).await?,
    }
    Ok(true)
}
