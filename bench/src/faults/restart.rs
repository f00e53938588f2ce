//! A rolling restart under load, as described in the manual: wait until the cluster is healthy,
//! restart one node, and continue with the next.
//!
//! For each step this measures the longest write latency, and the longest time in which a shard
//! acknowledged no write. Neither may be longer than an election. At the end every key is read
//! through every node.
//!
//! What is absent: crashes (`failover`), and other releases (`upgrade`).

use std::time::{Duration, Instant};

use clap::Args;
use flotilla::server::admin::Verdict;

use crate::clients::replies::ReplyKind;
use crate::faults::runner::{POLL_INTERVAL, Runner, WriterArgs, poll};

/// Timeout until the cluster is healthy again after a restart.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `restart`.
#[derive(Clone, Debug, Args)]
pub struct RestartArgs {
    /// Number of restarts per node.
    #[arg(long, default_value_t = 1)]
    pub rounds: u32,
    /// Seconds of load between two restarts.
    #[arg(long, default_value_t = 2)]
    pub seconds: u64,
    /// Fail if a write takes longer than this, or a shard acknowledges no write for longer.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = humantime::parse_duration)]
    pub wait_max: Duration,
    /// The writers.
    #[command(flatten)]
    pub writers: WriterArgs,
}

/// The times of one node's restart.
struct NodeRestart {
    node: u64,
    begun: Instant,
    stopped: Instant,
    healthy: Instant,
    ended: Instant,
    leads: Vec<usize>,
}

/// Runs `restart`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not stop or start, or the cluster does not become healthy.
pub async fn run(args: &RestartArgs) -> anyhow::Result<bool> {
    let mut runner = Runner::start_with_writers(&args.writers).await?;
    let steps = runner.under_load(async |runner| restart_all(args, runner).await).await?;

    println!("  node   stops in   healthy in  longest write  longest gap of a shard  leads after");
    let mut longest = Duration::ZERO;
    for step in &steps {
        let write = longest_write(&runner, step);
        let gap = runner.longest_write_gap(step.begun, step.ended);
        longest = longest.max(write).max(gap.length);
        println!(
            "{:>6}  {:>7.2} s  {:>9.2} s  {:>10.0} ms  {:>19.0} ms  {:?}",
            step.node,
            (step.stopped - step.begun).as_secs_f64(),
            (step.healthy - step.stopped).as_secs_f64(),
            write.as_secs_f64() * 1e3,
            gap.length.as_secs_f64() * 1e3,
            step.leads,
        );
    }
    runner.verify_all().await?;
    let is_smooth = longest <= args.wait_max;
    if !is_smooth {
        println!("FAIL: {longest:?} is longer than {:?}", args.wait_max);
    }
    Ok(runner.conclude().await? && is_smooth)
}

async fn restart_all(args: &RestartArgs, runner: &mut Runner) -> anyhow::Result<Vec<NodeRestart>> {
    let pause = Duration::from_secs(args.seconds);
    let mut steps = Vec::new();
    tokio::time::sleep(pause).await;
    for _ in 0..args.rounds {
        for node in runner.cluster.nodes() {
            until_healthy(runner).await?;
            let begun = Instant::now();
            runner.cluster.stop(node).await?;
            let stopped = Instant::now();
            runner.cluster.restart(node)?;
            let leads = until_healthy(runner).await?;
            let healthy = Instant::now();
            tokio::time::sleep(pause).await;
            steps.push(NodeRestart { node, begun, stopped, healthy, ended: Instant::now(), leads });
        }
    }
    Ok(steps)
}

/// Waits until the cluster is healthy by the criteria of `flotilla status --wait`. Returns the
/// number of shards that each node leads.
async fn until_healthy(runner: &Runner) -> anyhow::Result<Vec<usize>> {
    poll(HEALTHY_TIMEOUT, POLL_INTERVAL, async || {
        let mut reports = Vec::new();
        for id in runner.cluster.nodes() {
            // A node that was just started does not listen yet.
            reports.extend(runner.cluster.report(id).await);
        }
        let verdict = Verdict::of(&reports);
        if verdict.is_healthy() && reports.len() == runner.cluster.nodes().len() {
            let leads = |shards: &[flotilla::server::admin::view::ShardView]| {
                shards.iter().filter(|shard| shard.role == "leader").count()
            };
            return Ok(Ok(reports.iter().map(|report| leads(&report.view.shards)).collect()));
        }
        Ok(Err(format!("not healthy after {HEALTHY_TIMEOUT:?}: {verdict}")))
    })
    .await
}

/// The longest latency of a write that was acknowledged during the restart.
fn longest_write(runner: &Runner, step: &NodeRestart) -> Duration {
    let replies = runner.replies().map(|(_, reply)| reply);
    let written = replies.filter(|reply| reply.kind == ReplyKind::Written);
    let within = written.filter(|reply| reply.at >= step.begun && reply.at <= step.ended);
    within.map(|reply| reply.took).max().unwrap_or_default()
}
