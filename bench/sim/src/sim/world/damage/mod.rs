//! Lives in which table files are damaged or unreadable, on any set of nodes. Odd seeds have shards of one replica.
//!
//! A life is a series of episodes: writes, a fault, more writes, perhaps a crash or a split, and a remedy. Three judges
//! join the usual ones:
//!
//! 1. A key outside the injected blocks is served, unless a replica reports an entry that waits.
//! 2. Every difference from the acknowledged writes was reported to the operator.
//! 3. Once the errors have ended, everything is served without a restart.
//!
//! `model` knows the values that keys may have, `faults` harms the disks, and `remedies` does what an operator would.

mod faults;
mod life;
mod model;
mod remedies;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use self::life::Life;
use super::phases::{finding, live_with};
use crate::sim::command::{code, parse_seeds};
use crate::sim::judges::Violation;
use crate::sim::options::Options;
use crate::sim::trace::Trace;

/// How long faults are injected in an ordinary life.
const ORDINARY_LIFE: Duration = Duration::from_secs(40);

/// How often each thing has happened.
pub type Counts = BTreeMap<&'static str, u64>;

/// Arguments of `sim-damage`.
#[derive(Clone, Debug, Args)]
pub struct DamageArgs {
    /// Simulate the seeds from A up to but excluding B.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Run the lives of `sim` instead, with passing read errors among their faults.
    #[arg(long)]
    ordinary: bool,
    /// Print each step.
    #[arg(long)]
    verbose: bool,
}

/// Runs `sim-damage`. The exit code is 1 if a rule was violated.
pub fn run(args: &DamageArgs) -> ExitCode {
    let (mut counts, mut violations) = (Counts::new(), 0);
    for seed in args.seeds.clone() {
        let found = if args.ordinary {
            let trace = Trace::new(args.verbose.then(|| Box::new(std::io::stdout()) as _));
            let options = Options::of(seed, Some(ORDINARY_LIFE));
            let report = live_with(options, trace, |world| world.has_read_errors = true);
            for (kind, count) in report.faults {
                *counts.entry(kind).or_default() += count;
            }
            report.violation
        } else {
            let live = || Life::begin(seed, args.verbose, &mut counts)?.live();
            finding(catch_unwind(AssertUnwindSafe(live)))
        };
        if let Some(found) = found {
            violations += 1;
            println!("seed {seed}: {found}");
        }
    }
    counts.iter().for_each(|(what, count)| println!("{count:>9} {what}"));
    println!("{} lives, {violations} with a violation", args.seeds.clone().count());
    code(violations == 0)
}

/// Runs the lives of `seeds`, up to the first violation.
///
/// # Errors
///
/// If a judge objects.
pub fn lives(seeds: impl IntoIterator<Item = u64>) -> Result<Counts, Violation> {
    let mut counts = Counts::new();
    for seed in seeds {
        Life::begin(seed, false, &mut counts)?.live()?;
    }
    Ok(counts)
}
