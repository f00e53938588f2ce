//! A rolling upgrade under load: a cluster of an older release is replaced node by node; one node
//! is downgraded and upgraded again; then all switch to the newest format.
//!
//! Clients write and read all the time. At the end every key is read through every node, and the
//! complete history is checked. With `--kills` nodes are killed instead of stopped, and one is
//! killed during the switch of the format.
//!
//! Also prints the error of the older release for a directory in the new format, and the cluster's
//! refusal of a node with an older copy of its directory.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use flotilla::server::admin::upgrade::{OrderName, UpgradeView};

use crate::cluster::ClusterArgs;
use crate::faults::runner::{History, POLL_INTERVAL, Runner, WriterArgs, poll};
use crate::judge::history::Sample;

/// Timeout for a started node to catch up, and for each step of the format upgrade.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `upgrade`.
#[derive(Clone, Debug, Args)]
pub struct UpgradeArgs {
    /// The flotilla binary of the older release.
    #[arg(long, value_name = "FILE")]
    pub old: PathBuf,
    /// Kill nodes instead of stopping them, and kill one more node while the cluster switches to
    /// the new data format.
    #[arg(long)]
    pub kills: bool,
    /// Seconds of load after each step.
    #[arg(long, default_value_t = 2)]
    pub seconds: u64,
    /// Number of clients that only read, in addition to the writers.
    #[arg(long, default_value_t = 16)]
    pub readers: u32,
    /// Keep the history in this file.
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// The writers, and the cluster: `--binary` is the newer release.
    #[command(flatten)]
    pub writers: WriterArgs,
}

/// Runs `upgrade`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start, stop, reply, catch up, or switch to the newest format.
pub async fn run(args: &UpgradeArgs) -> anyhow::Result<bool> {
    let scratch = tempfile::tempdir()?;
    let history = History::start(args.history.as_deref(), Sample::share(1.0))?;
    let older = ClusterArgs { binary: Some(args.old.clone()), ..args.writers.cluster.clone() };
    let writers = WriterArgs { cluster: older.clone(), ..args.writers.clone() };
    let mut runner = Runner::start_with_writers(&writers).await?;
    runner.record(history);
    runner.add_readers(args.readers);

    let (newer, kills) = (args.writers.cluster.clone(), args.kills);
    let (pause, began) = (Duration::from_secs(args.seconds), Instant::now());
    runner
        .under_load(async |runner| {
            RollingUpgrade { runner, older, newer, kills, pause, began }.run(scratch.path()).await
        })
        .await?;

    let gap = runner.longest_write_gap(began, runner.load_ended).length.as_secs_f64();
    println!("longest time without an acknowledged write of a shard: {gap:.2} s");
    println!("{} keys read through all nodes", runner.verify_all().await?);
    runner.judge_history(|_, recorded| format!("history of {} operations:", recorded.lines))?;
    runner.conclude().await
}

/// The steps of the upgrade.
struct RollingUpgrade<'a> {
    runner: &'a mut Runner,
    older: ClusterArgs,
    newer: ClusterArgs,
    kills: bool,
    pause: Duration,
    began: Instant,
}

impl RollingUpgrade<'_> {
    async fn run(&mut self, scratch: &Path) -> anyhow::Result<()> {
        let nodes = self.runner.cluster.nodes();
        let [first, .., last] = nodes[..] else { bail!("an upgrade needs several nodes") };
        for id in &nodes {
            self.replace(*id, &self.newer.clone()).await?;
            self.report(&format!("node {id} runs the newer release")).await;
        }
        self.order(first, OrderName::Back).await?;
        // The shards still have the format of the older release.
        let is_back = |view: &UpgradeView| view.marked == view.shards && view.held;
        self.until(first, "had its mark removed", is_back).await?;
        self.replace(first, &self.older.clone()).await?;
        self.report(&format!("node {first} went back to the older release")).await;
        // The node must not run while its directory is copied.
        self.end(first).await?;
        let copy = scratch.join("copy");
        copy_directory(self.runner.cluster.data_directory(first), &copy)?;
        self.start(first, &self.newer.clone()).await?;
        self.report(&format!("node {first} runs the newer release again")).await;

        for id in &nodes {
            self.order(*id, OrderName::Finish).await?;
        }
        if self.kills {
            self.runner.cluster.kill(last);
            self.report(&format!("node {last} was killed during the switch of the format")).await;
            self.start(last, &self.newer.clone()).await?;
        }
        for id in &nodes {
            self.until(*id, "uses the newest format", |view| view.shards == view.reads).await?;
        }
        self.report("all shards use the newest format").await;
        self.refusals(first, &copy).await
    }

    /// Checks that the older release fails on a directory in the new format, and that the upgraded
    /// cluster refuses it with an old copy of its directory.
    async fn refusals(&mut self, id: u64, copy: &Path) -> anyhow::Result<()> {
        self.end(id).await?;
        self.runner.cluster.set_release(id, &self.older)?;
        // Releases word this error differently.
        let line = self.logged_by(id, &["cannot", "format"]).await?;
        println!("  error of the older release for a directory in the new format:\n    {line}");
        self.runner.cluster.kill(id);

        let directory = self.runner.cluster.data_directory(id).to_owned();
        let aside = directory.with_extension("aside");
        std::fs::rename(&directory, &aside)?;
        copy_directory(copy, &directory)?;
        let line = self.logged_by(id, &["run a newer release"]).await?;
        println!("  refusal of the older release with an older copy of its directory:\n    {line}");
        self.runner.cluster.kill(id);
        std::fs::remove_dir_all(&directory)?;
        std::fs::rename(&aside, &directory)?;
        self.start(id, &self.newer.clone()).await?;
        self.report(&format!("node {id} is back with its own directory")).await;
        Ok(())
    }

    /// Starts a node that is not expected to serve, and returns the line of its log that contains
    /// `words`.
    async fn logged_by(&mut self, id: u64, words: &[&str]) -> anyhow::Result<String> {
        let log = self.runner.cluster.log(id).to_owned();
        let before = std::fs::read(&log)?.len();
        self.runner.cluster.restart(id)?;
        poll(STEP_TIMEOUT, POLL_INTERVAL, async || {
            let text = std::fs::read(&log)?;
            let text = String::from_utf8_lossy(&text[before..]);
            let found = text.lines().find(|line| words.iter().all(|word| line.contains(word)));
            let unmet = || {
                format!(
                    "node {id} did not log {words:?}, but:\n{}",
                    self.runner.cluster.log_end(id)
                )
            };
            Ok(found.map(|line| line.trim().to_owned()).ok_or_else(unmet))
        })
        .await
    }

    async fn replace(&mut self, id: u64, release: &ClusterArgs) -> anyhow::Result<()> {
        self.end(id).await?;
        self.start(id, release).await
    }

    async fn end(&mut self, id: u64) -> anyhow::Result<()> {
        match self.kills {
            true => drop(self.runner.cluster.kill(id)),
            false => self.runner.cluster.stop(id).await?,
        }
        Ok(())
    }

    /// Starts a node that is down, and waits until it is ready.
    async fn start(&mut self, id: u64, release: &ClusterArgs) -> anyhow::Result<()> {
        self.runner.cluster.set_release(id, release)?;
        self.runner.revive(&[id]).await.with_context(|| format!("node {id}"))
    }

    async fn order(&self, id: u64, order: OrderName) -> anyhow::Result<()> {
        self.runner.cluster.order_upgrade(id, order).await.map(drop)
    }

    async fn until(
        &self,
        id: u64,
        what: &str,
        is_so: impl Fn(&UpgradeView) -> bool,
    ) -> anyhow::Result<()> {
        poll(STEP_TIMEOUT, POLL_INTERVAL, async || {
            let view = self.runner.cluster.upgrade(id).await?;
            Ok(is_so(&view)
                .then_some(())
                .ok_or_else(|| format!("node {id}, timeout until it {what}: {view:?}")))
        })
        .await
    }

    async fn report(&self, what: &str) {
        println!("{:>7.1} s  {what}", self.began.elapsed().as_secs_f64());
        tokio::time::sleep(self.pause).await;
    }
}

fn copy_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()? {
            kind if kind.is_dir() => copy_directory(&entry.path(), &target)?,
            kind if kind.is_file() => drop(std::fs::copy(entry.path(), target)?),
            // A killed node leaves its admin socket.
            _ => {}
        }
    }
    Ok(())
}
