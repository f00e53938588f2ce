//! `scale`: the same load over increasing numbers of shards and of clients, or of nodes (`nodes`).
//!
//! Each number of shards has its own store, started from scratch. Rounds are interleaved: all
//! numbers are measured once before any is measured again, so that other load on the machine
//! affects all of them equally.

mod counters;
mod nodes;
mod testbed;

pub use nodes::{Access, NodesArgs};

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::ensure;
use clap::builder::ArgPredicate;
use clap::{Arg, Args};

use crate::benchmark::interrupt::Interrupt;
use crate::benchmark::run::{
    Context, LoadArgs, ServerArgs, TargetSetup, fill, fill_options, measure,
};
use crate::load::target::TargetSpec;
use crate::load::workload::Workload;
use crate::measure::{Device, describe_machine, revision};
use crate::report;
use crate::report::result::{Document, Kind, RunResult};

/// The first phase number for measurements. Lower phases are used to preload the keys.
const FIRST_PHASE: u16 = 16;

/// Arguments of `scale`.
#[derive(Clone, Debug, Args)]
#[command(
    mut_arg("workload", default_with_nodes("put,get")),
    mut_arg("pipeline", default_with_nodes("32")),
    mut_arg("value_size", default_with_nodes("256"))
)]
pub struct ScaleArgs {
    /// Numbers of shards to measure. Give no value to skip this sweep.
    #[arg(long, value_delimiter = ',', value_name = "N,...", num_args = 0..,
        default_values_t = [1, 4, 16, 64, 256, 1_024])]
    pub shards: Vec<u32>,
    /// Numbers of clients to measure. Give no value to skip this sweep.
    #[arg(long, value_delimiter = ',', value_name = "N,...", num_args = 0..,
        default_values_t = [1, 4, 16, 64, 256, 1_024])]
    pub clients: Vec<usize>,
    /// Number of clients while shards are varied.
    #[arg(long, default_value_t = 256)]
    pub fixed_clients: usize,
    /// Number of shards while clients are varied.
    #[arg(long, default_value_t = 8)]
    pub fixed_shards: u32,
    /// Number of rounds; medians are reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    pub rounds: u32,
    /// Number of server processes.
    #[arg(long, default_value_t = 3, value_name = "NODES", conflicts_with = "target",
        value_parser = clap::value_parser!(u64).range(1..=9))]
    pub cluster: u64,
    /// embedded:1 or embedded:3, instead of server processes.
    #[arg(long, value_parser = embedded)]
    pub target: Option<TargetSpec>,
    /// Write result.json and report.html into this directory.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// The sweep over numbers of nodes.
    #[command(flatten)]
    pub sweep: NodesArgs,
    /// The load.
    #[command(flatten)]
    pub load: LoadArgs,
    /// The clusters to start.
    #[command(flatten)]
    pub servers: ServerArgs,
}

/// Gives an argument another default in the sweep over nodes.
fn default_with_nodes(value: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |arg| arg.default_value_if("nodes", ArgPredicate::IsPresent, value)
}

/// Parses the target of `scale`. Only embedded engines can be created with any number of shards.
fn embedded(text: &str) -> Result<TargetSpec, String> {
    match text.parse()? {
        spec @ TargetSpec::Embedded { directory: None, .. } => Ok(spec),
        other => Err(format!("{other} has a fixed number of shards: use embedded:N or --cluster")),
    }
}

/// Runs `scale`. Returns false if there were errors or unknown outcomes. After an `interrupt`, the
/// results so far are reported.
///
/// # Errors
///
/// If a store does not start, or a load run fails.
pub async fn run(args: &ScaleArgs, interrupt: &Interrupt) -> anyhow::Result<bool> {
    let mut results = Vec::new();
    let (kind, measured) = match args.sweep.nodes.is_empty() {
        true => (Kind::Scale, interrupt.run(measure_all(args, &mut results)).await),
        false => (Kind::Nodes, interrupt.run(nodes::measure_all(args, &mut results)).await),
    };
    if results.is_empty() {
        return measured.map(|()| false);
    }
    // Results before a failure are reported too.
    let document = Document::new(kind, results, Vec::new());
    print!("{}", report::table(&document));
    if kind == Kind::Scale {
        println!("{}", spread(&document));
    }
    if let Some(directory) = &args.out {
        for file in report::write(directory, &document, &[])? {
            println!("written: {}", file.display());
        }
    }
    measured?;
    Ok(document.results.iter().all(RunResult::is_clean))
}

async fn measure_all(args: &ScaleArgs, results: &mut Vec<RunResult>) -> anyhow::Result<()> {
    ensure!(
        args.shards.iter().all(|shards| *shards > 0) && args.clients.iter().all(|n| *n > 0),
        "numbers of shards and of clients are 1 or more"
    );
    let workload = args.load.workload()?;
    let plan = plan(args);
    ensure!(!plan.is_empty(), "there is nothing to measure: name --shards or --clients");
    for round in 1..=args.rounds {
        for (shards, clients) in &plan {
            measure_store(args, &workload, round, *shards, clients, results).await?;
        }
    }
    Ok(())
}

/// Maps each number of shards to the numbers of clients to measure. Each entry gets its own store.
fn plan(args: &ScaleArgs) -> BTreeMap<u32, Vec<usize>> {
    let mut plan: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for shards in &args.shards {
        plan.entry(*shards).or_default().push(args.fixed_clients);
    }
    if !args.clients.is_empty() {
        plan.entry(args.fixed_shards).or_default().extend(&args.clients);
    }
    for clients in plan.values_mut() {
        clients.sort_unstable();
        clients.dedup();
    }
    plan
}

/// Starts a store with `shards` shards and measures it with each number of clients.
async fn measure_store(
    args: &ScaleArgs,
    workload: &Workload,
    round: u32,
    shards: u32,
    clients: &[usize],
    results: &mut Vec<RunResult>,
) -> anyhow::Result<()> {
    let setup = match &args.target {
        Some(spec) => TargetSetup::embedded(spec, shards, args.servers.dir.clone()).await?,
        None => {
            let cluster = args.servers.cluster(args.cluster, shards, None);
            TargetSetup::start(&cluster).await?
        }
    };
    let measured = async {
        fill(&setup.target, workload, fill_options(args.load.batch)).await?;
        let data = setup.data_directory();
        let device = data.as_deref().and_then(Device::below);
        let machine =
            tokio::task::spawn_blocking(move || describe_machine(data.as_deref())).await??;
        for (number, clients) in (1..).zip(clients) {
            let context = Context {
                name: format!("{}, {shards} shards, {clients} clients", workload.title()),
                round,
                machine: machine.clone(),
                device: device.clone(),
                revision: revision(),
                shards: setup.shards,
            };
            let mut options = args.load.options(*clients, None);
            options.phase = FIRST_PHASE + number;
            let (result, _) = measure(&setup.target, workload, &options, &context).await?;
            eprintln!(
                "round {round}: {shards} shards, {clients} clients: {:.0} operations/s",
                result.per_second_total
            );
            results.push(result);
        }
        anyhow::Ok(())
    };
    let measured = measured.await;
    let stopped = setup.stop().await;
    measured?;
    stopped
}

/// The spread of throughput over the numbers of shards, with the same number of clients.
fn spread(document: &Document) -> String {
    let mut by_clients: BTreeMap<u32, BTreeMap<u32, f64>> = BTreeMap::new();
    for measurement in document.measurements() {
        let settings = &measurement.first().settings;
        let rate = measurement.median(|round| Some(round.per_second_total));
        if let (Some(shards), Some(rate)) = (settings.shards, rate) {
            by_clients.entry(settings.clients).or_default().insert(shards, rate);
        }
    }
    let Some((clients, rates)) = by_clients.into_iter().max_by_key(|(_, rates)| rates.len()) else {
        return String::new();
    };
    let best = rates.iter().max_by(|one, other| one.1.total_cmp(other.1));
    let least = rates.iter().min_by(|one, other| one.1.total_cmp(other.1));
    match (best, least) {
        (Some((best, most)), Some((worst, least))) if rates.len() > 1 => format!(
            "{clients} clients over {} numbers of shards: best {most:.0} operations/s with {best}, \
             least {least:.0} with {worst}, which is {:.0} % below",
            rates.len(),
            (1.0 - least / most) * 100.0
        ),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        scale: ScaleArgs,
    }

    fn parse(arguments: &str) -> Result<ScaleArgs, clap::Error> {
        let words = std::iter::once("scale").chain(arguments.split_whitespace());
        Cli::try_parse_from(words).map(|cli| cli.scale)
    }

    #[test]
    fn each_number_of_shards_has_one_store() {
        let args = parse("--shards 1,8,64 --clients 1,256").unwrap();
        let want = BTreeMap::from([(1, vec![256]), (8, vec![1, 256]), (64, vec![256])]);
        assert_eq!(plan(&args), want);
        let all = plan(&parse("").unwrap());
        assert_eq!(all.keys().copied().collect::<Vec<_>>(), [1, 4, 8, 16, 64, 256, 1_024]);
        assert_eq!(all[&8], [1, 4, 16, 64, 256, 1_024]);
        assert!(parse("--target redis://127.0.0.1:1").is_err());
    }

    #[test]
    fn the_sweep_over_nodes_has_its_own_defaults_and_flags() {
        let load = |arguments| {
            let load = parse(arguments).unwrap().load;
            (load.workload, load.pipeline, load.value_size)
        };
        assert_eq!(load(""), ("a".to_owned(), 1, None));
        assert_eq!(load("--nodes 3,6"), ("put,get".to_owned(), 32, Some(256)));
        assert_eq!(load("--nodes 3 --workload b --pipeline 1"), ("b".to_owned(), 1, Some(256)));
        for wrong in ["--nodes 0", "--nodes 3 --shards 8", "--copies 5", "--shards 1 --copies 5"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_spread_covers_the_numbers_of_shards() {
        let mut document = crate::report::result::sample::document();
        let mut result = crate::report::result::sample::result();
        document.results.clear();
        for (shards, rate) in [(1, 100.0), (8, 80.0), (64, 90.0)] {
            result.settings.shards = Some(shards);
            result.per_second_total = rate;
            document.results.push(result.clone());
        }
        let words = spread(&document);
        assert!(words.contains("best 100 operations/s with 1, least 80 with 8"), "{words}");
        assert!(words.contains("20 % below"), "{words}");
    }
}
