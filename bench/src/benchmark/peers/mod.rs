//! Compares stores with the same workloads and the same load in one run.
//!
//! Every store is started in a new directory, checked, and filled with the same keys. Then each
//! measurement is made with all stores before the next one starts, and all of it is repeated, so
//! that other load on the machine affects all stores equally. The report has medians over the
//! rounds.
//!
//! Invariants:
//!
//! * A get of a missing key, or of a value with another size, counts as an error.
//! * Before each measurement all stores are idle, or the result has a note.
//! * Servers are always stopped, by their process ids; after a failure their directories are kept.
//! * The guarantees of a store are printed next to its figures.
//!
//! What is absent: tuning. Stores have their default settings, except that they sync writes if they
//! can.

pub(crate) mod daemon;
mod idle;
mod plan;
mod stores;
mod table;
mod verified;

pub use plan::ConnectionMode;
pub use stores::Kind;
pub(crate) use stores::spawn_redis;
pub use table::render;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use flotilla::settings::typed;

use crate::benchmark::interrupt::Interrupt;
use crate::benchmark::run::{Context as RunContext, measure};
use crate::cluster::ClusterArgs;
use crate::load::drive::{DriveOptions, DriveResult, End};
use crate::load::scratch::scratch_directory;
use crate::load::target::Target;
use crate::load::workload::Workload;
use crate::measure::{Device, describe_machine, revision};
use crate::report;
use crate::report::result::{Document, Kind as DocumentKind, Machine, RunResult, Skipped};

use plan::Measurement;
use stores::{Peer, StartOptions};
use verified::VerifyingTarget;

/// From this many keys on, filling a store takes long enough to be reported like a workload.
const MEASURED_FILL_KEYS: u64 = 500_000;

/// Arguments of `peers`.
#[derive(Clone, Debug, Args)]
pub struct PeersArgs {
    /// The stores to compare, in this order. Stores that are not installed are skipped.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STORE,...",
        default_values_t = [Kind::Etcd, Kind::Flotilla, Kind::FlotillaOneShard, Kind::Nats, Kind::Redis,
            Kind::Redb, Kind::Fjall])]
    pub only: Vec<Kind>,
    /// The workloads, as in `run`. Workloads that insert keys are not allowed.
    #[arg(long, value_delimiter = ',', value_name = "NAME,...",
        default_values_t = ["put", "get", "a", "b"].map(str::to_owned))]
    pub workloads: Vec<String>,
    /// How requests in flight are distributed over connections.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WAY,...",
        default_values_t = [ConnectionMode::Multiplexed, ConnectionMode::OneByOne])]
    pub ways: Vec<ConnectionMode>,
    /// Duration of each measurement.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = typed::seconds)]
    pub duration: Duration,
    /// Duration of the warm-up before each measurement.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = typed::seconds)]
    pub warmup: Duration,
    /// Number of rounds; medians are reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    pub rounds: u32,
    /// Number of keys, of 16 bytes each. From 500000 on, the report also compares how the stores were filled.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    pub value_size: usize,
    /// Requests in flight over all connections.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub in_flight: u32,
    /// Number of connections in multiplexed mode. One-by-one mode uses a connection per request in
    /// flight.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub connections: u32,
    /// Seed of keys and operations.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Threads of the clients.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub threads: u32,
    /// Write result.json and report.html into this directory.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Options for Flotilla's cluster; etcd and NATS get the same number of nodes. `--dir` contains
    /// the data of all stores.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Runs `peers`. Returns false if an operation failed. After an `interrupt`, the results so far are
/// reported.
///
/// # Errors
///
/// If an installed store does not start, fails the check, or ends.
pub async fn run(args: &PeersArgs, interrupt: &Interrupt) -> anyhow::Result<bool> {
    run_delayed(args, Duration::ZERO, interrupt).await
}

/// As [`run`], with this `round_trip` time between the nodes.
///
/// # Errors
///
/// As [`run`].
#[doc(hidden)]
pub async fn run_delayed(
    args: &PeersArgs,
    round_trip: Duration,
    interrupt: &Interrupt,
) -> anyhow::Result<bool> {
    if !round_trip.is_zero() && args.only.contains(&Kind::Nats) {
        bail!(
            "the nodes of NATS find each other past the delay of --round-trip: leave it out, as with --only etcd,flotilla"
        );
    }
    let (keys, value_bytes) = (args.keys, args.value_size);
    let plan = plan::measurements(&args.workloads, &args.ways, keys, value_bytes)?;
    let missing = |kind: &&Kind| kind.missing().is_some();
    let (skipped, kinds): (Vec<&Kind>, Vec<&Kind>) = args.only.iter().partition(missing);
    let skipped = skipped
        .into_iter()
        .filter_map(|kind| Some(Skipped { name: kind.name().to_owned(), reason: kind.missing()? }));
    let skipped: Vec<Skipped> = skipped.collect();
    for Skipped { name, reason } in &skipped {
        eprintln!("skipped: {name}: {reason}");
    }
    if kinds.is_empty() || plan.is_empty() {
        bail!("there is nothing to measure");
    }
    let least =
        plan::least_duration(kinds.len(), plan.len(), args.rounds, args.duration + args.warmup);
    eprintln!(
        "{} stores, {} measurements, {} rounds: {} at least",
        kinds.len(),
        plan.len(),
        args.rounds,
        humantime::format_duration(Duration::from_secs(least.as_secs()))
    );
    let home = scratch_directory("flotilla-peers-", args.cluster.dir.as_deref())?;
    let mut comparison = Comparison::new(args, home.path()).await?;
    let mut results = Vec::new();
    let work = async {
        comparison.start(&kinds, round_trip, &mut results).await?;
        comparison.measure(&plan, &mut results).await
    };
    let measured = match interrupt.run(work).await {
        Ok(()) => {
            drop(comparison);
            Ok(())
        }
        Err(error) => {
            comparison.peers.into_iter().for_each(Peer::keep);
            Err(error.context(format!("data and logs: {}", home.keep().display())))
        }
    };
    if results.is_empty() {
        return measured.map(|()| false);
    }
    if !round_trip.is_zero() {
        results.iter_mut().for_each(|it| {
            it.notes.push(format!("simulated round trips of {round_trip:?} between nodes"))
        });
    }
    // Results before a failure are reported too.
    let is_clean = results.iter().all(RunResult::is_clean);
    let document = Document::new(DocumentKind::Peers, results, skipped);
    println!("{}", render(&document, report::terminal_width()));
    if let Some(out) = &args.out {
        for file in report::write(out, &document, &[])? {
            println!("written: {}", file.display());
        }
    }
    measured?;
    Ok(is_clean)
}

/// A running comparison.
struct Comparison<'a> {
    args: &'a PeersArgs,
    home: &'a Path,
    machine: Machine,
    revision: String,
    peers: Vec<Peer>,
    /// Number of load runs so far. Each run gets its own number, so that it writes different
    /// values.
    drives: u16,
}

impl<'a> Comparison<'a> {
    async fn new(args: &'a PeersArgs, home: &'a Path) -> anyhow::Result<Comparison<'a>> {
        let probed = home.to_owned();
        // Probe the machine before the stores start, because the disk probe needs an idle disk.
        let machine = tokio::task::spawn_blocking(move || describe_machine(Some(&probed)));
        let machine = machine.await.context("the probe of the machine failed")??;
        Ok(Comparison { args, home, machine, revision: revision(), peers: Vec::new(), drives: 0 })
    }

    /// Starts, checks and fills all stores.
    async fn start(
        &mut self,
        kinds: &[&Kind],
        round_trip: Duration,
        results: &mut Vec<RunResult>,
    ) -> anyhow::Result<()> {
        for kind in kinds {
            let start = StartOptions { cluster: &self.args.cluster, home: self.home, round_trip };
            let peer = Peer::start(**kind, &start).await?;
            let (target, nodes) = (Arc::clone(&peer.target), peer.nodes());
            // Register the store before the check, so that its files are kept if the check fails.
            self.peers.push(peer);
            let name = kind.name();
            let checked = verified::check(&*target, nodes, self.args.value_size).await;
            checked.with_context(|| format!("{name} fails the check"))?;
            let filled = self.fill().await.with_context(|| format!("cannot fill {name}"))?;
            eprintln!("{name}: filled with {} keys in {:.1} s", self.args.keys, filled.elapsed_s);
            results.extend((self.args.keys >= MEASURED_FILL_KEYS).then_some(filled));
        }
        Ok(())
    }

    /// Writes each key to the store that was started last.
    async fn fill(&mut self) -> anyhow::Result<RunResult> {
        let workload = Workload {
            keys: self.args.keys,
            value_bytes: self.args.value_size,
            ..Workload::named("put")?
        };
        let options = self.options(ConnectionMode::Multiplexed, End::EachKeyOnce, Duration::ZERO);
        let (result, filled) =
            self.measure_one(self.peers.len() - 1, "fill", &workload, &options, 1).await?;
        if !filled.is_clean() || filled.operations() < self.args.keys {
            bail!("not every key was written: {:?} {:?}", filled.errors, filled.unknown);
        }
        Ok(result)
    }

    fn options(&mut self, way: ConnectionMode, end: End, warmup: Duration) -> DriveOptions {
        let (in_flight, connections) =
            (self.args.in_flight as usize, self.args.connections as usize);
        let (clients, pipeline) = way.spread(in_flight, connections);
        self.drives += 1;
        DriveOptions {
            clients,
            pipeline,
            end,
            warmup,
            threads: self.args.threads as usize,
            seed: self.args.seed,
            phase: self.drives,
            ..DriveOptions::default()
        }
    }

    /// Makes each measurement with all stores, in several rounds.
    async fn measure(
        &mut self,
        plan: &[Measurement],
        results: &mut Vec<RunResult>,
    ) -> anyhow::Result<()> {
        for round in 1..=self.args.rounds {
            for measurement in plan {
                for at in 0..self.peers.len() {
                    let end = End::After(self.args.duration);
                    let options = self.options(measurement.mode, end, self.args.warmup);
                    let (name, workload) = (measurement.name(), &measurement.workload);
                    let (result, _) =
                        self.measure_one(at, &name, workload, &options, round).await?;
                    eprintln!(
                        "round {round}: {:<32} {:>9.0}/s{}",
                        result.name,
                        result.per_second_total,
                        failures(&result)
                    );
                    results.push(result);
                }
            }
        }
        Ok(())
    }

    async fn measure_one(
        &mut self,
        at: usize,
        load: &str,
        workload: &Workload,
        options: &DriveOptions,
        round: u32,
    ) -> anyhow::Result<(RunResult, DriveResult)> {
        // Check first for a server that has exited, because it would be the cause of later errors.
        self.peers.iter_mut().try_for_each(Peer::assert_alive)?;
        let all = self.peers.iter().flat_map(|peer| peer.target.processes());
        let idle_note = idle::wait(all.collect(), self.args.keys).await?;
        let peer = &mut self.peers[at];
        let target: Arc<dyn Target> =
            Arc::new(VerifyingTarget::new(Arc::clone(&peer.target), self.args.value_size));
        let name = format!("{} {load}", peer.kind.name());
        let context = RunContext {
            name: name.clone(),
            round,
            machine: self.machine.clone(),
            device: Device::below(self.home),
            revision: self.revision.clone(),
            shards: peer.shards(),
        };
        let measured = measure(&target, workload, options, &context).await;
        peer.assert_alive()?;
        let (mut result, driven) = measured.with_context(|| format!("cannot measure {name}"))?;
        // Use the store's own name: two stores may be the same program.
        result.target.name = peer.kind.name().to_owned();
        result.notes.extend(idle_note);
        Ok((result, driven))
    }
}

/// The failures of a result as text; empty if there were none.
fn failures(result: &RunResult) -> String {
    let all = result.errors.iter().chain(&result.unknown);
    let listed: Vec<String> = all.map(|(reason, count)| format!("{count} {reason}")).collect();
    match listed.is_empty() {
        true => String::new(),
        false => format!("  failed: {}", listed.join(", ")),
    }
}
