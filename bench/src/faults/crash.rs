//! Kills all nodes at once under load, restarts them, and reads all keys.
//!
//! This test proves that every acknowledged write had left the server processes, but not that it
//! had reached the disk, because the operating system keeps running. Power failures are tested with
//! a simulated disk ([`crate::sim`]).

use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;

use crate::clients::writers::counts;
use crate::faults::runner::{Runner, WriterArgs};

/// Arguments of `crash`.
#[derive(Clone, Debug, Args)]
pub struct CrashArgs {
    /// Number of rounds.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// Seconds of load before each kill.
    #[arg(long, default_value_t = 3)]
    pub seconds: u64,
    /// The writers.
    #[command(flatten)]
    pub writers: WriterArgs,
}

/// Runs `crash`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start, stop or reply.
pub async fn run(args: &CrashArgs) -> anyhow::Result<bool> {
    let mut runner = Runner::start_with_writers(&args.writers).await?;
    println!(
        "{:>5}{:>15}{:>10}{:>14}{:>11}{:>12}",
        "round", "acknowledged", "in doubt", "ready after", "keys read", "violations"
    );
    for number in 1..=args.rounds {
        round(&mut runner, number, Duration::from_secs(args.seconds))
            .await
            .with_context(|| format!("round {number}"))?;
    }
    runner.conclude().await
}

async fn round(runner: &mut Runner, number: u32, load: Duration) -> anyhow::Result<()> {
    let before = counts(&runner.writers);
    runner
        .under_load(async |runner| {
            tokio::time::sleep(load).await;
            Ok(runner.cluster.kill_all())
        })
        .await?;
    let after = counts(&runner.writers);

    let restarted = Instant::now();
    runner.revive(&runner.cluster.nodes()).await?;
    let ready_after = restarted.elapsed();
    let keys_read = runner.verify_all().await?;
    println!(
        "{number:>5}{:>15}{:>10}{:>12.2} s{keys_read:>11}{:>12}",
        after.acknowledged - before.acknowledged,
        after.unknown - before.unknown,
        ready_after.as_secs_f64(),
        runner.violations.len(),
    );
    Ok(())
}
