//! The harness binary: one subcommand for each measurement, fault test or check.
//!
//! Exit codes: 0 success, 1 a check failed or an error occurred, 2 invalid command line, 130 ended
//! by a signal. All servers that the harness started are stopped, unless the harness itself is
//! killed with SIGKILL.
#![forbid(unsafe_code)]

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use flotilla::server::process::{ServeArgs, arguments, outlives_terminal, serve};
use flotilla_bench::benchmark::interrupt::Interrupt;
use flotilla_bench::benchmark::{applications, compare, embedded, idle, peers, run, scale, size};
use flotilla_bench::cluster::{Cluster, ClusterArgs};
use flotilla_bench::faults::{
    absence, backups, chaos, crash, edges, elastic, endurance, failover, increments, machines,
    overload, restart, shards, soak, transfers, upgrade,
};
use flotilla_bench::judge::check;
use flotilla_bench::load::drive::{Rate, Spacing};
use flotilla_bench::measure::disk;
use flotilla_bench::{alerts, placement, sim};
use tokio::signal::unix::{SignalKind, signal};

/// The same allocator as in the server binary, because this program also runs as a server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmarks, fault injection and consistency checks for Flotilla.
#[derive(Debug, Parser)]
#[command(name = "flotilla-bench", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure one workload against one store: latencies, throughput and costs.
    Run(Box<RunCommand>),
    /// Compare with etcd, NATS, Redis, redb and fjall in one run.
    Peers {
        #[command(flatten)]
        args: Box<peers::PeersArgs>,
        /// Simulated round-trip time between the nodes of Flotilla and of etcd, such as 2ms.
        #[arg(long, value_name = "TIME", default_value = "0ms", value_parser = flotilla::settings::typed::seconds)]
        round_trip: std::time::Duration,
    },
    /// Measure a job queue, a file system's metadata and sessions, with and without borders between their keys.
    Applications(applications::ApplicationsArgs),
    /// Measure one workload over numbers of shards and of clients, or of nodes.
    Scale(Box<scale::ScaleArgs>),
    /// Measure data larger than memory: rates, CPU time, bytes read and written, memory and disk.
    Size(size::SizeArgs),
    /// Make the requests of `size`, which starts this command.
    #[command(hide = true)]
    SizeWorker,
    /// Measure the CPU time and memory of idle shards: after the start, later, and with a dead node.
    Idle(idle::IdleArgs),
    /// Compare the embedded engine with redb and fjall, or check its watches.
    Embedded(embedded::EmbeddedArgs),
    /// Check for regressions between two stored results, or two builds that run alternately.
    Compare(Box<compare::CompareArgs>),
    /// Run a node, like `flotilla serve`.
    #[command(hide = true)]
    ServeNode(Box<ServeArgs>),
    /// Start a cluster, print its addresses, and keep it running until a signal.
    Cluster(RunClusterArgs),
    /// Kill the busiest leader under load; measure the failover time, and check for lost writes.
    Failover(failover::FailoverArgs),
    /// Kill all nodes at once under load, and check for lost writes.
    Crash(crash::CrashArgs),
    /// Increment counters under kills and network faults: every increment must count once.
    Increments(increments::IncrementsArgs),
    /// Inject all kinds of faults from a seeded schedule, and check the recorded history.
    Chaos(Box<chaos::ChaosArgs>),
    /// Run five servers for hours, with an upgrade, faults and backups: fails on a lost write, a long stall, or a trend in speed or resources. Needs root.
    Soak(soak::SoakArgs),
    /// Check state machines, procedures and locks of embedding programs under kills, partitions and full disks.
    Machines(machines::MachinesArgs),
    /// Run one program of `machines`, which starts this command.
    #[command(hide = true)]
    MachinesNode(machines::ProgramArgs),
    /// Keep a node down while much data is written, and kill it while it catches up.
    Absence(absence::AbsenceArgs),
    /// Overwrite at full speed for minutes: memory and disk usage must not grow.
    Endurance(endurance::EnduranceArgs),
    /// Offer a multiple of the capacity: excess requests must wait or be refused, memory must stay
    /// bounded, and recovery be fast.
    Overload(overload::OverloadArgs),
    /// Do a rolling restart under load, as in the manual: no write may wait longer than an
    /// election.
    Restart(restart::RestartArgs),
    /// Upgrade a running cluster node by node, with a downgrade in between, then switch to the new
    /// format: no write may be lost.
    Upgrade(upgrade::UpgradeArgs),
    /// Grow a single node into a cluster, replace a lost node, and drain another, under load:
    /// clients may see only higher latency and retryable errors.
    Elastic(elastic::ElasticArgs),
    /// Measure the effect of shard splits, merges and moves on clients.
    Shards(shards::ShardsArgs),
    /// Back up a cluster under write load, and restore it into a new five-node cluster: all keys
    /// must be from one point in time.
    Backup(backups::BackupArgs),
    /// Test large values among small ones, clients that do not read, and short-lived connections.
    Edges(edges::EdgesArgs),
    /// Check the alert rules and dashboards with a real Prometheus: alerts must fire for their causes, and not
    /// during a rolling restart, an upgrade or a join.
    Alerts(alerts::AlertsArgs),
    /// Run simulated clusters: the product's code in virtual time with every kind of fault,
    /// reproducible from a seed.
    Sim(sim::SimArgs),
    /// Run simulated clusters whose table files are damaged or unreadable.
    SimDamage(sim::damage::DamageArgs),
    /// Run the planner on a large cluster without IO: its steps must end, and must not oscillate.
    Placement(placement::PlacementArgs),
    /// Write traces of Raft replicas as events of etcd's TLA+ specification.
    SpecTrace(flotilla_bench::spec_trace::SpecTraceArgs),
    /// Check a recorded history for linearizability, key by key. Exit codes: 0 linearizable, 1 not,
    /// 2 invalid file, 3 undecided.
    Check(check::CheckArgs),
    /// Measure a disk: write and sync of 4 KiB, one at a time.
    ProbeDisk(disk::ProbeDiskArgs),
}

/// Arguments of `run`, whose workload `transfer` has a module of its own.
#[derive(Debug, Args)]
struct RunCommand {
    #[command(flatten)]
    run: run::RunArgs,
    #[command(flatten)]
    transfers: transfers::TransferArgs,
}

impl RunCommand {
    /// The plan if the workload is `transfer`. Flags that would have no effect are an error.
    fn transfers(&self) -> anyhow::Result<Option<transfers::Plan>> {
        let (run, load) = (&self.run, &self.run.load);
        if load.workload != transfers::WORKLOAD {
            if self.transfers != transfers::TransferArgs::default() {
                bail!(
                    "--faults, --handovers, --common-account and --readers need --workload transfer"
                );
            }
            return Ok(None);
        }
        let Some(nodes) = run.cluster else {
            bail!("--workload transfer starts its own servers: use --cluster instead of --target");
        };
        let others = [
            ("--split-at", run.split_at.is_some()),
            ("--rate", run.rate != Rate::Closed),
            ("--rounds", run.rounds != 1),
            ("--out", run.out.is_some()),
            ("--timeline", run.timeline.is_some()),
            ("--history", run.history.is_some()),
            ("--history-keys", run.history_keys != run::HISTORY_KEYS),
            ("--pipeline", load.pipeline != 1),
            ("--batch", load.batch != 1),
            ("--value-size", load.value_size.is_some()),
            ("--distribution", load.distribution.is_some()),
            ("--key-format", load.key_format.is_some()),
            ("--spacing", load.spacing != Spacing::Poisson),
            ("--threads", load.threads != 1),
            ("--no-fill", load.no_fill),
            ("--plant-slowdown", load.plant_slowdown != 0.0),
        ];
        if let Some((flag, _)) = others.iter().find(|(_, is_given)| *is_given) {
            bail!("{flag} does not apply to --workload transfer");
        }
        let plan = transfers::Plan {
            cluster: run.servers.cluster(nodes, run.shards.unwrap_or(run::SHARDS), None),
            clients: run.clients,
            accounts: load.keys,
            warmup: load.warmup,
            duration: load.duration,
            seed: load.seed,
            args: self.transfers.clone(),
        };
        plan.check()?;
        Ok(Some(plan))
    }
}

/// Arguments of `cluster`.
#[derive(Debug, Args)]
struct RunClusterArgs {
    /// Stop after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    r#for: Option<u64>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

fn main() -> ExitCode {
    let cli: Cli = arguments();
    match start(cli.command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start(command: Command) -> anyhow::Result<ExitCode> {
    match &command {
        Command::Check(args) => return Ok(check::run(args)),
        Command::ServeNode(args) => return Ok(serve_node(args)),
        Command::SpecTrace(args) => return flotilla_bench::spec_trace::run(args),
        Command::SizeWorker => return size::work().map(|()| ExitCode::SUCCESS),
        Command::MachinesNode(args) => {
            return machines::run_program(args).map(|()| ExitCode::SUCCESS);
        }
        Command::Sim(args) => return sim::run(args),
        Command::SimDamage(args) => return Ok(sim::damage::run(args)),
        Command::Placement(args) => return placement::run(args).map(|()| ExitCode::SUCCESS),
        _ => {}
    }
    let runtime = tokio::runtime::Runtime::new().context("cannot start threads")?;
    let code = runtime.block_on(async {
        let mut sigint = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = match outlives_terminal() {
            true => None,
            false => Some(signal(SignalKind::hangup())?),
        };
        let hung_up = async {
            match &mut hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        let keeps = matches!(command, Command::Cluster(_));
        let has_rounds = match &command {
            Command::Run(args) => args.run.load.workload != transfers::WORKLOAD,
            other => matches!(other, Command::Scale(_) | Command::Peers { .. }),
        };
        let interrupt = Interrupt::default();
        let mut work = pin!(run(command, &interrupt));
        // Dropping `work` stops the servers that it started.
        tokio::select! {
            done = &mut work => return done,
            _ = sigint.recv() => {}
            _ = terminate.recv() => return Ok(ended(keeps)),
            _ = hung_up => return Ok(ended(keeps)),
        }
        if !has_rounds {
            return Ok(ended(keeps));
        }
        eprintln!("interrupted: no further rounds; once more to stop at once");
        interrupt.request();
        tokio::select! {
            done = work => done.map(|_| ended(keeps)),
            _ = sigint.recv() => Ok(ended(keeps)),
            _ = terminate.recv() => Ok(ended(keeps)),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    code
}

/// The exit code after a signal. For `cluster`, a signal is the normal way to end.
fn ended(keeps: bool) -> ExitCode {
    if keeps { ExitCode::SUCCESS } else { ExitCode::from(130) }
}

/// Runs the server, which has its own threads and signal handling.
fn serve_node(args: &ServeArgs) -> ExitCode {
    match serve(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("flotilla: {failure}");
            failure.exit_code()
        }
    }
}

async fn run(command: Command, interrupt: &Interrupt) -> anyhow::Result<ExitCode> {
    let well = match command {
        Command::Compare(args) => return Ok(compare::run(&args).await),
        Command::Run(args) => match args.transfers() {
            Ok(Some(plan)) => transfers::run(&plan).await,
            Ok(None) => run::run(&args.run, interrupt).await,
            Err(error) => {
                clap::Error::raw(ErrorKind::ArgumentConflict, format!("{error}\n")).exit()
            }
        },
        Command::Scale(args) => scale::run(&args, interrupt).await,
        Command::Size(args) => size::run(&args).await.map(|()| true),
        Command::Idle(args) => idle::run(&args).await,
        Command::Embedded(args) => embedded::run(&args).await,
        Command::Peers { args, round_trip } => {
            peers::run_delayed(&args, round_trip, interrupt).await
        }
        Command::Applications(args) => applications::run(&args).await,
        Command::Cluster(args) => keep_cluster(&args).await,
        Command::Failover(args) => failover::run(&args).await,
        Command::Crash(args) => crash::run(&args).await,
        Command::Increments(args) => increments::run(&args).await,
        Command::Chaos(args) => chaos::run(&args).await,
        Command::Soak(args) => soak::run(&args).await,
        Command::Machines(args) => machines::run(&args).await,
        Command::Absence(args) => absence::run(&args).await,
        Command::Endurance(args) => endurance::run(&args).await,
        Command::Overload(args) => overload::run(&args).await,
        Command::Restart(args) => restart::run(&args).await,
        Command::Upgrade(args) => upgrade::run(&args).await,
        Command::Elastic(args) => elastic::run(&args).await,
        Command::Shards(args) => shards::run(&args).await,
        Command::Backup(args) => backups::run(&args).await,
        Command::Edges(args) => edges::run(&args).await,
        Command::Alerts(args) => alerts::run(&args).await,
        Command::Check(_)
        | Command::MachinesNode(_)
        | Command::Placement(_)
        | Command::ServeNode(_)
        | Command::Sim(_)
        | Command::SimDamage(_)
        | Command::SizeWorker
        | Command::SpecTrace(_) => {
            unreachable!("these commands need no runtime")
        }
        Command::ProbeDisk(args) => disk::run(&args).map(|()| true),
    };
    Ok(if well? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints one line per node, `node ID pid PID redis ADDRESS admin ADDRESS`, then `ready`.
async fn keep_cluster(args: &RunClusterArgs) -> anyhow::Result<bool> {
    let mut cluster = Cluster::start(&args.cluster).await?;
    for (id, process) in cluster.nodes().into_iter().zip(cluster.processes()) {
        let (resp, admin) = (cluster.resp_address(id), cluster.admin_address(id));
        println!("node {id} pid {process} redis {resp} admin {admin}");
    }
    println!("ready");
    match args.r#for {
        Some(seconds) => tokio::time::sleep(Duration::from_secs(seconds)).await,
        None => std::future::pending().await,
    }
    cluster.stop_all().await?;
    Ok(true)
}
