//! Chaos tests with real processes: a cluster under load with all kinds of faults.
//!
//! A seed determines a schedule of faults, which is printed first. Clients load all nodes in the
//! meantime and record the replies. After the schedule all faults are removed, and then:
//!
//! * all nodes are ready again within [`RECOVERY_TIMEOUT`];
//! * every key has the same value on every node;
//! * the history, including these reads, is linearizable key by key, so nothing acknowledged is
//!   lost;
//! * counters include each increment exactly once;
//! * no operation succeeded while no majority was available;
//! * no node ended by itself except after disk errors, none panicked, and none started with an
//!   empty directory.
//!
//! A fault that this machine cannot inject is reported and skipped.
//!
//! What is absent: access to the nodes' internals. Rare interleavings are left to the simulation
//! ([`crate::sim`]).

mod args;
mod checks;
mod clients;
pub(crate) mod disk;
mod fault;
mod keys;
pub(super) mod namespaces;
mod nemesis;
mod network;
mod report;
mod schedule;
mod testbed;
pub(crate) mod tracer;

pub use args::{ChaosArgs, NetworkChoice, RECOVERY_TIMEOUT};
pub use fault::Kind;
pub use schedule::{Plan, PlannedFault, Schedule};

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tempfile::TempDir;

use crate::clients::rotation::Servers;
use crate::clients::running::RunningClients;
use crate::cluster::Cluster;
use crate::cluster::handovers::RandomHandovers;
use crate::faults::runner::History;
use crate::judge::history::{Recorder, Sample};
use crate::load::scratch::scratch_directory;

use clients::{Client, ClientReport, LoadSettings};
use keys::Keys;
use nemesis::{Nemesis, NemesisReport};
use report::Report;
use testbed::Testbed;

/// Duration of the load after all nodes are ready again.
const AFTER: Duration = Duration::from_secs(2);
/// Timeout of the clients' last requests.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `chaos`. Returns false if a check failed.
///
/// # Errors
///
/// If the arguments are invalid, the cluster does not start, or a tool fails.
pub async fn run(args: &ChaosArgs) -> anyhow::Result<bool> {
    let shards = args.cluster.even_shards()?;
    let args = &ChaosArgs { network: testbed::choose(args.network)?, ..args.clone() };
    let plan = args.plan()?;
    let schedule = Schedule::draw(&plan);
    println!(
        "seed {}, {} nodes, {:.1} s, {} faults:",
        plan.seed,
        plan.nodes,
        plan.length.as_secs_f64(),
        schedule.faults.len()
    );
    print!("{schedule}");
    if args.dry_run {
        return Ok(true);
    }
    let output = OutputDirectory::new(args)?;
    std::fs::write(output.file("schedule.txt"), schedule.to_string())?;
    let history = History::start(Some(&output.file("history.jsonl")), Sample::ALL)?;
    let recorder = &history.recorder;
    let mut testbed = testbed::prepare(args, &schedule).await?;
    println!(
        "{} nodes in {}, {} between them; {} clients",
        plan.nodes,
        testbed.cluster.directory().display(),
        testbed.network.name(),
        args.clients
    );
    let keys = Keys::new(args.clients, shards);
    let clients = start_clients(args, keys, &testbed.servers, recorder);
    let PlayResult { nemesis_report, client_reports, recovered_after } =
        play(&mut testbed, args, &schedule, plan.length, keys, clients).await;
    let mut report =
        Report::new(&schedule, &nemesis_report, &client_reports, shards, &testbed.tools);
    report.recovered_after = recovered_after;
    report.violations.extend(panics(&testbed.cluster)?);
    report.windows = checks::successes_without_majority(
        &nemesis_report.injected,
        &client_reports,
        &mut report.violations,
    );
    match checks::read_everywhere(&testbed.cluster, &keys.all(), recorder).await {
        Ok(contents) => {
            report.keys = contents.len();
            checks::compare(&contents, &mut report.violations);
            report.counted = checks::count(&contents, &client_reports, &mut report.violations);
        }
        Err(error) => report.violations.push(format!("{error:#}")),
    }
    match recorder.finish().map_err(anyhow::Error::from).and_then(|_| history.check()) {
        Ok((judgement, took)) => report.judged(&judgement, took),
        Err(error) => report.violations.push(format!("the history cannot be checked: {error:#}")),
    }
    conclude(report, testbed, output).await
}

fn start_clients(
    args: &ChaosArgs,
    keys: Keys,
    servers: &Servers,
    recorder: &Recorder,
) -> RunningClients<ClientReport> {
    let period = Duration::from_secs_f64(args.clients as f64 / args.rate as f64);
    let load = Arc::new(LoadSettings {
        servers: servers.clone(),
        keys,
        recorder: recorder.clone(),
        period,
    });
    let mut clients = RunningClients::default();
    for id in 0..args.clients {
        clients.spawn(|stop| Client::new(id, args.seed, &load).run(stop));
    }
    clients
}

/// The results of a schedule.
struct PlayResult {
    nemesis_report: NemesisReport,
    client_reports: Vec<ClientReport>,
    /// Time until all nodes were ready again; `None` if they did not recover.
    recovered_after: Option<Duration>,
}

/// Executes the schedule, waits for recovery, and ends the load.
async fn play(
    testbed: &mut Testbed,
    args: &ChaosArgs,
    schedule: &Schedule,
    length: Duration,
    keys: Keys,
    clients: RunningClients<ClientReport>,
) -> PlayResult {
    let start = || RandomHandovers::start(&testbed.cluster, keys.all(), args.seed);
    let handovers = args.handovers.then(start);
    let mut nemesis_report = Nemesis::new(testbed).play(schedule, length).await;
    let healed = Instant::now();
    let recovered = recover(&mut testbed.cluster).await.map(|()| healed.elapsed());
    if let Err(error) = &recovered {
        nemesis_report.violations.push(format!("not ready again: {error:#}"));
    }
    if let Some(handovers) = handovers {
        handovers.stop(&mut nemesis_report.violations).await;
    }
    tokio::time::sleep(AFTER).await;
    let client_reports =
        clients.stop_within(LAST_REPLIES_TIMEOUT, &mut nemesis_report.violations).await;
    PlayResult { nemesis_report, client_reports, recovered_after: recovered.ok() }
}

/// Waits until all nodes are ready. Counts in slices of a second, so that the timeout does not
/// expire while the whole machine is suspended.
async fn recover(cluster: &mut Cluster) -> anyhow::Result<()> {
    let slice = Duration::from_secs(1);
    for left in (0..RECOVERY_TIMEOUT.as_secs()).rev() {
        let waited = cluster.wait_ready(slice).await;
        if cluster.running() != cluster.nodes() {
            return waited.and_then(|()| bail!("a node ended"));
        }
        match waited {
            Err(error) if left == 0 => return Err(error),
            Err(_) => {}
            Ok(()) => return Ok(()),
        }
    }
    bail!("there is no time for it")
}

/// Panic messages in the nodes' logs.
pub(super) fn panics(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for (node, log) in cluster.logs() {
        let log = std::fs::read(log)?;
        let log = String::from_utf8_lossy(&log);
        let said = log.lines().filter(|line| line.contains("panicked at"));
        found.extend(said.map(|line| format!("node {node}: {line}")));
    }
    Ok(found)
}

/// Prints the result; keeps all files if there were violations.
async fn conclude(
    mut report: Report,
    mut testbed: Testbed,
    output: OutputDirectory,
) -> anyhow::Result<bool> {
    if report.violations.is_empty()
        && let Err(error) = testbed.cluster.stop_all().await
    {
        report.violations.push(format!("in the end: {error:#}"));
    }
    let text = report.to_string();
    print!("{text}");
    std::fs::write(output.file("report.txt"), text)?;
    if report.violations.is_empty() {
        return Ok(true);
    }
    let Testbed { cluster, mut tools, .. } = testbed;
    let nodes = cluster.keep();
    let kept = output.keep();
    println!("\nkept, to see what went wrong:");
    println!("  {}: each node's directory and log", nodes.display());
    if let Some(disk) = tools.take_small_disk() {
        println!("  {}: the disk that was filled; umount it when done", disk.keep().display());
    }
    println!("  {}: schedule, history and report", kept.display());
    println!("  flotilla-bench check {}", kept.join("history.jsonl").display());
    println!("  flotilla inspect journal {}", nodes.join("node-1").display());
    Ok(false)
}

/// The directory for history, schedule and report.
enum OutputDirectory {
    Named(PathBuf),
    Temporary(TempDir),
}

impl OutputDirectory {
    fn new(args: &ChaosArgs) -> anyhow::Result<OutputDirectory> {
        match &args.out {
            Some(out) => {
                std::fs::create_dir_all(out)
                    .with_context(|| format!("cannot make {}", out.display()))?;
                Ok(OutputDirectory::Named(out.clone()))
            }
            None => {
                let parent = args.cluster.dir.as_deref();
                Ok(OutputDirectory::Temporary(scratch_directory("flotilla-chaos-", parent)?))
            }
        }
    }

    fn path(&self) -> &Path {
        match self {
            OutputDirectory::Named(path) => path,
            OutputDirectory::Temporary(directory) => directory.path(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    fn keep(self) -> PathBuf {
        match self {
            OutputDirectory::Named(path) => path,
            OutputDirectory::Temporary(directory) => directory.keep(),
        }
    }
}
