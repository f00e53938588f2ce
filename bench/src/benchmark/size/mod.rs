//! `size`: the costs of data that is larger than memory, phase by phase.
//!
//! * `rows` and `phase`: the data, and what is done with it.
//! * `testbed`: the measured processes; `costs`: what they consume.
//! * `worker`: the process that makes the `requests`.
//!
//! Invariants:
//!
//! * The memory of the harness depends neither on the number of rows nor on that of requests.
//! * Every read is checked, and a wrong reply ends the run.
//! * A line is printed when its phase ends, so a failed or interrupted run keeps its results.

mod costs;
mod phase;
mod requests;
mod rows;
mod testbed;
mod worker;

pub use worker::work;

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use flotilla::settings::Size;

use crate::benchmark::run::ServerArgs;
use crate::cluster::MemoryGroups;
use crate::load::scratch::scratch_directory;
use crate::measure::{describe_machine, revision};
use crate::report;
use costs::Costs;
use phase::{Kind, Phase};
use rows::Rows;
use testbed::Testbed;

const PHASES: &str = "load,rest,get,get:16,absent,scan,full-scan,put,put:64,batch:16,restart,get,\
                      rest,split:4,rest,idle,full-scan";

/// Arguments of `size`.
#[derive(Debug, Args)]
pub struct SizeArgs {
    /// Number of rows.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1000..=1_000_000_000_000))]
    rows: u64,
    /// Bytes of a value, which compress to half.
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = value_parser!(u32).range(16..=65_536))]
    value_size: u32,
    /// Values of 32 bytes to 8 MiB, 248 on average, in which each size has a tenth of the bytes.
    #[arg(long, conflicts_with = "value_size")]
    mixed: bool,
    /// The memory of each measured process, including its page cache; 0 for no limit.
    #[arg(long, value_name = "SIZE", default_value = "2GiB")]
    memory: Size,
    /// The phases in their order, each as NAME:THREADS:TIME with optional threads and time, such as
    /// get:16:30s. The default has all names but bulk-load and expire.
    #[arg(long, value_delimiter = ',', default_value = PHASES)]
    phases: Vec<Phase>,
    /// Turn off automatic splits.
    #[arg(long)]
    no_splits: bool,
    /// Measure this many servers instead of an embedded engine.
    #[arg(long, value_name = "NODES", value_parser = value_parser!(u64).range(1..=9))]
    cluster: Option<u64>,
    #[command(flatten)]
    servers: ServerArgs,
}

impl SizeArgs {
    fn rows(&self) -> Rows {
        let value_bytes =
            if self.mixed { rows::MIXED_MEAN_BYTES } else { self.value_size as usize };
        Rows { count: self.rows, value_bytes, is_mixed: self.mixed }
    }

    /// A line about the data and the store.
    fn title(&self) -> anyhow::Result<String> {
        let store = match self.cluster {
            None => "embedded".to_owned(),
            Some(nodes) => format!(
                "cluster of {nodes}, {}",
                self.servers.cluster(nodes, 1, None).binary_note()?
            ),
        };
        let memory = match self.memory.get() {
            0 => "no memory limit".to_owned(),
            bytes => format!("{} of memory for each process", report::bytes(bytes)),
        };
        let bytes = report::bytes(self.rows * self.rows().row_bytes());
        Ok(format!("{} rows, {bytes}; {store}; {memory}", report::count(self.rows)))
    }
}

/// Runs the phases, and prints a line for each.
///
/// # Errors
///
/// If memory cannot be limited, a process ends, a request fails for good, or a reply is wrong.
pub async fn run(args: &SizeArgs) -> anyhow::Result<()> {
    let loads_first =
        args.phases.first().is_some_and(|phase| matches!(phase.kind, Kind::Load | Kind::BulkLoad));
    ensure!(loads_first, "the store starts empty: begin --phases with load or bulk-load");
    let names_servers = args.servers.binary.is_some() || !args.servers.server_args.is_empty();
    ensure!(args.cluster.is_some() || !names_servers, "--binary and --server-arg need --cluster");
    let (count, bytes) = (args.cluster.unwrap_or(1), args.memory.get());
    let groups = (bytes > 0).then(|| MemoryGroups::create(count, bytes)).transpose().context(
        "cannot limit memory; run under `systemd-run --user --scope -p Delegate=memory` with \
         cgroup v2, as root with v1, or without a limit by --memory 0",
    )?;
    let result = run_phases(args, groups.as_ref()).await;
    match groups.is_some_and(|groups| groups.has_oom_kill()) {
        true => {
            result.context(format!("a process was killed for exceeding --memory {}", args.memory))
        }
        false => result,
    }
}

async fn run_phases(args: &SizeArgs, groups: Option<&MemoryGroups>) -> anyhow::Result<()> {
    let directory = scratch_directory("flotilla-bench-", args.servers.dir.as_deref())?;
    let machine = describe_machine(Some(directory.path()))?;
    println!("{}\n{}; revision {}", args.title()?, report::machine(&machine), revision());
    let mut testbed = Testbed::start(args, groups, directory.path()).await?;
    println!("{}", Costs::head());
    // A rest finishes the work for the rows that were written since the previous one.
    let mut written_rows = 0_u64;
    for phase in &args.phases {
        let measured = testbed.measure(phase).await;
        let (outcome, costs) = measured.with_context(|| format!("phase {}", phase.name))?;
        if matches!(
            phase.kind,
            Kind::Load | Kind::BulkLoad | Kind::Put | Kind::Batch | Kind::Expire | Kind::Split
        ) {
            written_rows += outcome.operations;
        }
        let per = match phase.kind {
            Kind::Load
            | Kind::BulkLoad
            | Kind::Put
            | Kind::Batch
            | Kind::Expire
            | Kind::FullScan => (outcome.operations as f64, "row"),
            Kind::Get | Kind::Absent => (outcome.operations as f64, "get"),
            Kind::Scan => (outcome.operations as f64, "scan"),
            Kind::Rest if written_rows > 0 => (std::mem::take(&mut written_rows) as f64, "row"),
            Kind::Rest | Kind::Restart | Kind::Split => (1.0, "phase"),
            Kind::Idle => (costs.elapsed.as_secs_f64(), "s"),
        };
        println!("{}", costs.row(&phase.name, &outcome, per));
    }
    Ok(())
}
