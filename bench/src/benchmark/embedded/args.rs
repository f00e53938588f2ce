//! The arguments of `embedded`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::stores::Kind;

/// Arguments of `embedded`.
#[derive(Clone, Debug, Args)]
pub struct EmbeddedArgs {
    /// What to measure.
    pub(super) scenario: Scenario,
    /// Number of rows, or of changes to watch.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    pub(super) rows: u64,
    /// Seconds for each figure of `updates`.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(super) seconds: u64,
    /// Measure only this store for `rows`, in this process.
    #[arg(long)]
    pub(super) store: Option<Kind>,
    /// Parent of the stores' directories, which are removed at the end.
    #[arg(long)]
    pub(super) dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Scenario {
    /// Load, gets, scans, close, open, memory and disk; each store in a process of its own.
    Rows,
    /// Updates of one key from 1 to 256 tasks.
    Updates,
    /// Two watchers of counters in three processes, whose leaders are killed: each change once, in order.
    Watch,
}
