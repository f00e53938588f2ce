//! `flotilla-bench shards`: what clients notice while shards split, merge and move.
//!
//! * `growth`: one shard is loaded until it has become several, beside a cluster that is born with those.
//! * `hot`: a hundredth of the keys gets all requests; then all keys are deleted.
//! * `scan`: one scan, while an operator splits, merges and moves.
//! * `loss`: a node stays away until its replicas are replaced, and returns.
//!
//! Speeds are printed and not judged. A run fails if a key is missing, or if the cluster does not do its part in time.

mod args;
mod growth;
mod hot;
mod loss;
mod scan;
mod watch;

pub use args::ShardsArgs;

use args::Scenario;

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
        Scenario::Scan => scan::run(args).await,
        Scenario::Loss => loss::run(args).await,
    }
}
