//! The steps that all fault commands share.
//!
//! A command is a short script over a [`Runner`]:
//!
//! 1. **Start** a cluster: [`Runner::start`], or [`Runner::start_with_writers`] for the standard load, in which each
//!    client writes keys of its own and remembers what was acknowledged.
//! 2. **Record** a history, and add clients that only read: [`Runner::record`], [`Runner::add_readers`].
//! 3. **Inject** its faults while the clients run: [`Runner::under_load`].
//! 4. **Settle**: [`Runner::revive`], [`Runner::settle`], and [`poll`] for any other condition.
//! 5. **Judge**: [`Runner::verify_all`] reads every key back, and [`Runner::judge_history`] checks linearizability.
//!    A command adds the results of its own checks to [`Runner::violations`].
//! 6. **Report**: [`Runner::conclude`] for the standard load, else [`Runner::finish`] and a verdict of the command's own.
//!
//! `chaos` uses only [`History`]: its cluster may live in network namespaces, and it writes a report of its own.
//!
//! A violation does not end a run: it is collected, and the nodes' directories are kept for
//! inspection. An `Err` means that the run itself could not continue.

use std::collections::BTreeMap;
use std::mem::take;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use tempfile::TempDir;

use crate::clients::gaps::{Gap, longest_gap, longest_of};
use crate::clients::readers::Reader;
use crate::clients::replies::{ReplyKind, ReplyRecord, arrivals, sum_problems};
use crate::clients::rotation::Servers;
use crate::clients::running::RunningClients;
use crate::clients::verify::verify;
use crate::clients::writers::{RunningWriters, Writer, WriterCounts, counts};
use crate::cluster::{Cluster, ClusterArgs, READY_TIMEOUT};
use crate::judge::check::{self, CheckArgs};
use crate::judge::history::{HistorySummary, Recorder, Sample};
use crate::judge::linearizable::Judgement;
use crate::judge::register::{Register, VALUE_BYTES_MIN};

/// Timeout of reading all keys through one node.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for all replicas to reach their planned nodes.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(300);

/// The usual pause between two status requests.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of voters per shard, once the cluster has at least that many nodes.
pub const VOTERS: usize = 3;

/// Arguments of the commands that use the standard load.
#[derive(Clone, Debug, Args)]
pub struct WriterArgs {
    /// Number of clients, each with one request in flight; they are spread over the shards.
    #[arg(long, default_value_t = 64)]
    pub clients: u32,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    pub value_size: usize,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// A history that is being recorded.
pub struct History {
    /// Receives the operations.
    pub recorder: Recorder,
    path: PathBuf,
    /// The temporary directory of the history file; `None` if the user gave a path.
    scratch: Option<TempDir>,
}

impl History {
    /// Starts to record into `path`, or into a temporary file.
    ///
    /// # Errors
    ///
    /// If the file cannot be created.
    pub fn start(path: Option<&Path>, sample: Sample) -> anyhow::Result<History> {
        let (path, scratch) = match path {
            Some(path) => (path.to_owned(), None),
            None => {
                let scratch = tempfile::tempdir()?;
                (scratch.path().join("history"), Some(scratch))
            }
        };
        Ok(History { recorder: Recorder::start(&path, sample)?, path, scratch })
    }

    /// Checks the finished history for linearizability. Also returns how long that took.
    ///
    /// # Errors
    ///
    /// If the file is invalid.
    pub fn check(&self) -> anyhow::Result<(Judgement, Duration)> {
        let begun = Instant::now();
        Ok((check::judge_file(&CheckArgs::of(self.path.clone()))?, begun.elapsed()))
    }
}

/// A cluster, its clients, and the violations found so far.
pub struct Runner {
    /// The cluster.
    pub cluster: Cluster,
    /// The nodes that clients use: all, unless changed.
    pub servers: Servers,
    /// Number of shards at the start.
    pub shards: u32,
    /// The writers, with their replies during the latest load. Empty while they run.
    pub writers: Vec<Writer>,
    /// The readers, with their replies during the latest load. Empty while they run.
    pub readers: Vec<Reader>,
    /// When the latest load was stopped.
    pub load_ended: Instant,
    /// Descriptions of all violations.
    pub violations: Vec<String>,
    writing: Option<RunningWriters>,
    history: Option<History>,
}

impl Runner {
    /// A runner without clients for a cluster that is ready.
    pub fn new(cluster: Cluster) -> Runner {
        Runner {
            servers: Servers::new(&cluster.resp_addresses()),
            shards: cluster.layout().shards(),
            cluster,
            writers: Vec::new(),
            readers: Vec::new(),
            load_ended: Instant::now(),
            violations: Vec::new(),
            writing: None,
            history: None,
        }
    }

    /// Prints which binary is tested, and starts a cluster.
    ///
    /// # Errors
    ///
    /// If the cluster does not start.
    pub async fn start(args: &ClusterArgs) -> anyhow::Result<Runner> {
        println!("{}", args.binary_note()?);
        Ok(Runner::new(Cluster::start(args).await?))
    }

    /// As [`Runner::start`], and creates the writers of the standard load.
    ///
    /// # Errors
    ///
    /// If the arguments are invalid, or the cluster does not start.
    pub async fn start_with_writers(args: &WriterArgs) -> anyhow::Result<Runner> {
        let (shards, clients, value_size) =
            (args.cluster.even_shards()?, args.clients, args.value_size);
        if clients < shards {
            bail!("--clients {clients} leaves some of {shards} shards without load");
        }
        if value_size < VALUE_BYTES_MIN {
            bail!("--value-size must be {VALUE_BYTES_MIN} or more: values identify their writes");
        }
        let mut runner = Runner::start(&args.cluster).await?;
        println!(
            "{} nodes, {shards} shards, {clients} clients with one request in flight, values of {value_size} B, in {}",
            args.cluster.nodes,
            runner.cluster.directory().display()
        );
        runner.writers = Writer::spread(clients, shards, value_size);
        Ok(runner)
    }

    /// Records the operations of the writers, of verifications, and of readers that are added later.
    pub fn record(&mut self, history: History) {
        for writer in &mut self.writers {
            writer.record(history.recorder.clone());
        }
        self.history = Some(history);
    }

    /// Creates `count` clients that read the writers' keys. Their reads are checked only if a
    /// history is recorded.
    pub fn add_readers(&mut self, count: u32) {
        let keys: Vec<_> = self.writers.iter().map(Writer::names).cloned().collect();
        self.readers = Reader::spread(count, &keys, self.history.as_ref().map(|it| &it.recorder));
    }

    /// Runs writers and readers while `faults` runs. The clients are stopped even if `faults`
    /// fails.
    ///
    /// # Errors
    ///
    /// If `faults` fails, or a client panicked.
    pub async fn under_load<T>(
        &mut self,
        faults: impl AsyncFnOnce(&mut Runner) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.writing =
            Some(RunningWriters::start(take(&mut self.writers), &self.servers, self.shards));
        let mut reading = RunningClients::default();
        for reader in take(&mut self.readers) {
            reading.spawn(|stop| reader.run(self.servers.clone(), stop));
        }
        let result = faults(self).await;
        self.load_ended = Instant::now();
        self.writers = self.writing.take().expect("loads are not nested").stop().await?;
        self.readers = reading.stop().await?;
        let seen = self.writers.iter_mut().flat_map(|writer| take(&mut writer.violations));
        self.violations.extend(seen.map(|violation| format!("under load: {violation}")));
        result
    }

    /// The number of writes acknowledged so far in the running load, by shard. Empty if no load
    /// runs.
    pub fn acknowledged(&self) -> Vec<u64> {
        self.writing.as_ref().map(RunningWriters::acknowledged).unwrap_or_default()
    }

    /// Starts nodes that are down, and waits until all nodes are ready.
    ///
    /// # Errors
    ///
    /// If a node ends, or is not ready in time.
    pub async fn revive(&mut self, nodes: &[u64]) -> anyhow::Result<()> {
        nodes.iter().try_for_each(|id| self.cluster.restart(*id))?;
        self.cluster.wait_ready(READY_TIMEOUT).await
    }

    /// Waits until each shard has all its voters, and no replica has to move.
    ///
    /// # Errors
    ///
    /// If the wait times out, or a running node does not reply.
    pub async fn settle(&self) -> anyhow::Result<()> {
        poll(MOVE_TIMEOUT, POLL_INTERVAL, async || {
            let Some(reason) = self.cluster.unsettled(VOTERS).await? else { return Ok(Ok(())) };
            Ok(Err(format!("not {VOTERS} voters everywhere after {MOVE_TIMEOUT:?}: {reason}")))
        })
        .await
    }

    /// All replies during the latest load, each with the number of its shard.
    pub fn replies(&self) -> impl Iterator<Item = (u32, &ReplyRecord)> {
        let writers = self.writers.iter().map(|writer| (writer.shard, &writer.replies));
        let readers = self.readers.iter().map(|reader| (reader.shard, &reader.replies));
        writers
            .chain(readers)
            .flat_map(|(shard, replies)| replies.iter().map(move |reply| (shard, reply)))
    }

    /// The longest time between `from` and `to` in which some shard acknowledged no write.
    pub fn longest_write_gap(&self, from: Instant, to: Instant) -> Gap {
        longest_of(self.shards, |shard| {
            let writers = self.writers.iter().filter(|writer| writer.shard == shard);
            longest_gap(writers.flat_map(|it| arrivals(&it.replies, ReplyKind::Written)), from, to)
        })
    }

    /// The failed requests of all writers, by kind.
    pub fn writer_problems(&self) -> BTreeMap<String, u64> {
        sum_problems(self.writers.iter().map(|writer| &writer.problems))
    }

    /// The failed requests of all readers, by kind.
    pub fn reader_problems(&self) -> BTreeMap<String, u64> {
        sum_problems(self.readers.iter().map(|reader| &reader.problems))
    }

    /// Reads all keys of the writers through node `id`, and checks their values. Returns the number
    /// of keys read.
    ///
    /// # Errors
    ///
    /// If a key cannot be read.
    pub async fn verify(&mut self, id: u64) -> anyhow::Result<usize> {
        let mut registers: Vec<&mut Register> =
            self.writers.iter_mut().flat_map(Writer::registers_mut).collect();
        let address = self.cluster.resp_address(id);
        let recorder = self.history.as_ref().map(|history| &history.recorder);
        let verification = verify(address, &mut registers, VERIFY_TIMEOUT, recorder).await?;
        let found = verification.violations.into_iter();
        self.violations.extend(found.map(|violation| format!("through node {id}: {violation}")));
        Ok(verification.read)
    }

    /// As [`Runner::verify`], through every node that has not been killed or stopped. Returns the number of reads.
    ///
    /// # Errors
    ///
    /// If a key cannot be read.
    pub async fn verify_all(&mut self) -> anyhow::Result<usize> {
        let mut read = 0;
        for id in self.cluster.running() {
            read += self.verify(id).await?;
        }
        Ok(read)
    }

    /// Ends the history if there is one, checks that it is linearizable, and prints the result below `heading`.
    ///
    /// # Errors
    ///
    /// If the file is incomplete or invalid.
    pub fn judge_history(
        &mut self,
        heading: impl FnOnce(&Path, &HistorySummary) -> String,
    ) -> anyhow::Result<()> {
        let Some(history) = self.history.take() else { return Ok(()) };
        println!("{}", heading(&history.path, &history.recorder.finish()?));
        let (judgement, took) = history
            .check()
            .with_context(|| format!("{} cannot be checked", history.path.display()))?;
        print!("{}", check::verdict(&judgement, took));
        if !judgement.is_linearizable() {
            self.violations.push("the history is not linearizable".to_owned());
            if let Some(scratch) = history.scratch {
                println!("it is kept in {}", scratch.keep().display());
            }
        }
        Ok(())
    }

    /// Ends the run. Without violations the nodes are stopped cleanly. Otherwise they are killed, and their directories
    /// are kept.
    ///
    /// # Errors
    ///
    /// If a node does not stop cleanly.
    pub async fn finish(mut self) -> anyhow::Result<Option<Failure>> {
        if self.violations.is_empty() {
            return self.cluster.stop_all().await.map(|()| None);
        }
        Ok(Some(Failure { violations: self.violations, kept: self.cluster.keep() }))
    }

    /// [Finishes](Runner::finish) a run with the standard load, and prints its verdict. Returns true if it has passed.
    ///
    /// # Errors
    ///
    /// If a node does not stop cleanly.
    pub async fn conclude(self) -> anyhow::Result<bool> {
        let WriterCounts { acknowledged, refused, unknown, reads } = counts(&self.writers);
        println!(
            "{acknowledged} writes acknowledged, {refused} refused, {unknown} in doubt, {reads} reads under load"
        );
        for (problem, count) in self.writer_problems() {
            println!("  {problem}: {count}");
        }
        let failure = self.finish().await?;
        match &failure {
            Some(Failure { violations, kept }) => {
                println!("FAIL: {} violations", violations.len());
                violations.iter().take(20).for_each(|violation| println!("  {violation}"));
                println!("the nodes' directories are kept in {}", kept.display());
            }
            None if acknowledged == 0 => {
                println!("FAIL: no write was acknowledged, so nothing is proven")
            }
            None => println!("PASS: nothing acknowledged is missing"),
        }
        Ok(failure.is_none() && acknowledged > 0)
    }
}

/// The outcome of a run that found violations.
pub struct Failure {
    /// Descriptions of the violations.
    pub violations: Vec<String>,
    /// The parent of the nodes' directories and logs.
    pub kept: PathBuf,
}

/// Calls `condition` every `interval` until it returns `Ok(Ok(value))`. `Ok(Err(text))` means "not yet".
///
/// # Errors
///
/// Fails at once if `condition` fails, or with its last `text` after `timeout`.
pub async fn poll<T>(
    timeout: Duration,
    interval: Duration,
    mut condition: impl AsyncFnMut() -> anyhow::Result<Result<T, String>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match condition().await? {
            Ok(value) => return Ok(value),
            Err(unmet) if Instant::now() >= deadline => bail!(unmet),
            Err(_) => tokio::time::sleep(interval).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polling_ends_with_the_value_an_error_or_the_last_unmet_condition() {
        let (long, none) = (flotilla_testkit::DEADLINE, Duration::ZERO);
        let mut results = [Err("not yet".to_owned()), Ok(7)].into_iter();
        assert_eq!(poll(long, none, async || Ok(results.next().unwrap())).await.unwrap(), 7);
        let failed = poll::<()>(long, none, async || Err(anyhow::anyhow!("no reply"))).await;
        assert_eq!(failed.unwrap_err().to_string(), "no reply");
        let late = poll::<()>(none, none, async || Ok(Err("not yet".to_owned()))).await;
        assert_eq!(late.unwrap_err().to_string(), "not yet");
    }
}
