//! The command line of `flotilla-bench shards`.

use clap::{Args, ValueEnum};

use crate::cluster::ClusterArgs;

/// What happens to the cluster.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Scenario {
    /// All keys are written as fast as possible, again and again. Use --shards 1.
    Growth,
    /// A hundredth of the keys is written as fast as possible; then FLUSHALL. Use --shards 1.
    Hot,
    /// One scan over all keys, during 50 splits, 20 merges and 20 moves. Needs --nodes 4 or more.
    Scan,
    /// kill -9 of a node under load, which returns after it was replaced. Needs --nodes 4 or more.
    Loss,
}

/// Arguments of `shards`.
#[derive(Clone, Debug, Args)]
pub struct ShardsArgs {
    #[arg(value_enum)]
    pub(super) scenario: Scenario,
    /// Number of keys, with values of 256 bytes.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub(super) keys: u64,
    /// Seconds of load for `growth` and `hot`.
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(10..))]
    pub(super) seconds: u64,
    /// `placement.merge_after` for `hot`, and `placement.replace_after` for `loss`, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    pub(super) after: u64,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}
