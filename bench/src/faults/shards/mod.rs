//! `flotilla-bench shards`: measures the effect of shard splits, merges and moves on clients.
//!
//! * `growth`: one shard is loaded until it has split into several, then compared with a cluster
//!   created with those shards.
//! * `hot`: a hundredth of the keys gets all requests; then all keys are deleted.
//! * `large`: one large shard splits under load; then its replicas are compared.
//! * `scan`: one scan runs while an operator splits, merges and moves shards.
//! * `loss`: a node stays down until its replicas are replaced, then restarts.
//!
//! Throughput is printed but not checked. A run fails if a key is missing, or if the expected
//! splits, merges or moves do not happen in time.

mod growth;
mod hot;
mod items;
mod large;
mod loss;
mod scan;
mod support;

use clap::{Args, ValueEnum};

use crate::cluster::ClusterArgs;

/// The scenario to run against the cluster.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// All keys are written as fast as possible, again and again. Use --shards 1.
    Growth,
    /// A hundredth of the keys is written as fast as possible; then FLUSHALL. Use --shards 1.
    Hot,
    /// A shard of --mebibytes splits under load; then its replicas are compared. Use --shards 1.
    Large,
    /// One scan over all keys, during 50 splits, 20 merges and 20 moves. Needs --nodes 4 or more.
    Scan,
    /// kill -9 a node under load, and restart it after its replicas were replaced. Needs --nodes 4
    /// or more.
    Loss,
}

/// Arguments of `shards`.
#[derive(Clone, Debug, Args)]
pub struct ShardsArgs {
    #[arg(value_enum)]
    scenario: Scenario,
    /// Number of keys, with values of 256 bytes.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    keys: u64,
    /// Size of the shard for `large`, in items of 1 KiB.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    mebibytes: u64,
    /// For `large`: store the items as hashes of 256 fields, instead of as strings.
    #[arg(long)]
    hashes: bool,
    /// Seconds of load for `growth` and `hot`, and before and after the split of `large`.
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(10..))]
    seconds: u64,
    /// `placement.merge_after` for `hot`, and `placement.replace_after` for `loss`, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    after: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs `shards`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start or reply, or a step does not end in time.
pub async fn run(args: &ShardsArgs) -> anyhow::Result<bool> {
    let needs_spare = matches!(args.scenario, Scenario::Scan | Scenario::Loss);
    anyhow::ensure!(
        !needs_spare || args.cluster.nodes >= 4,
        "--nodes must be 4 or more: replicas need a node to move to"
    );
    println!("{}", args.cluster.binary_note()?);
    match args.scenario {
        Scenario::Growth => growth::run(args).await,
        Scenario::Hot => hot::run(args).await,
        Scenario::Large => large::run(args).await,
        Scenario::Scan => scan::run(args).await,
        Scenario::Loss => loss::run(args).await,
    }
}
