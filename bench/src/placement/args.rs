//! The command line of `flotilla-bench placement`.

use std::time::Duration;

use clap::Args;
use flotilla::settings::typed;

/// Arguments of `placement`.
#[derive(Debug, Clone, Args)]
pub struct PlacementArgs {
    /// Number of nodes. A tenth of them begins without replicas.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(4..))]
    pub(super) nodes: u64,

    /// Number of shards at the beginning.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) shards: u64,

    /// Number of zones, which the first placement ignores; 0: none.
    #[arg(long, default_value_t = 0)]
    pub(super) zones: u64,

    /// Virtual time to run.
    #[arg(long = "for", value_name = "DURATION", default_value = "24h", value_parser = typed::duration)]
    pub(super) duration: Duration,

    /// Virtual time between two plans, and for one copy. A real cluster plans each second.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = typed::duration)]
    pub(super) period: Duration,

    /// The load of each shard deviates by up to so many percent in each period.
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u64).range(..=100))]
    pub(super) noise: u64,

    /// Seed of sizes, load and noise.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
}
