//! The command `sim`.
//!
//! Standard output is the same for each run of a seed; real time goes to standard error.

use std::io::BufWriter;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;

use super::mutations::{self, Search};
use super::options::Options;
use super::trace::Trace;
use super::world::phases::live;
use super::world::report::{Report, Sum};

/// How long faults are injected in runs with a planted bug.
const MUTATED_LIFE: Duration = Duration::from_secs(20);

/// Arguments of `sim`.
#[derive(Clone, Debug, Args)]
pub struct SimArgs {
    /// Simulate this seed, and print the whole report.
    #[arg(long, value_name = "S", conflicts_with_all = ["seeds", "hours"])]
    pub seed: Option<u64>,
    /// Simulate the seeds from A up to but excluding B, and print the totals.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    pub seeds: Option<Range<u64>>,
    /// Run new seeds for this many hours of real time.
    #[arg(long, value_name = "H", conflicts_with = "seeds")]
    pub hours: Option<f64>,
    /// Inject faults for this many seconds of virtual time, instead of the duration that the seed
    /// chooses.
    #[arg(long, value_name = "SECONDS")]
    pub life: Option<u64>,
    /// Split and merge shards in every run, as often as possible.
    #[arg(long, conflicts_with = "mutations")]
    pub handovers: bool,
    /// Use all features at once in every run.
    #[arg(long, conflicts_with_all = ["mutations", "handovers"])]
    pub combined: bool,
    /// Start embedding programs in every run, at most this many milliseconds apart; with 0, in none.
    #[arg(long, value_name = "MS", conflicts_with = "mutations")]
    pub programs: Option<u16>,
    /// Plant one bug after another in the product, and simulate seeds until a rule catches it.
    /// Needs a build with the feature `mutations`.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "hours"])]
    pub mutations: bool,
    /// Maximum number of seeds to simulate for each mutation.
    #[arg(long, value_name = "N", default_value_t = 100, requires = "mutations")]
    pub seeds_max: u64,
    /// Only mutations whose names contain this.
    #[arg(long, value_name = "WORDS", requires = "mutations")]
    pub mutation: Option<String>,
    /// Only every Nth mutation, beginning with number I modulo N. N consecutive values of I cover all.
    #[arg(long, value_name = "I/N", value_parser = parse_part, requires = "mutations")]
    pub part: Option<(usize, usize)>,
    /// Simulate no seeds for a mutation that its scripted scene catches. Faster, but does not show
    /// whether random runs would catch it.
    #[arg(long, requires = "mutations")]
    pub scenes_first: bool,
    /// Write every event into this file, as text.
    #[arg(long, value_name = "FILE", requires = "seed")]
    pub trace: Option<PathBuf>,
}

impl SimArgs {
    fn options(&self, seed: u64) -> Options {
        let mut options = self.cluster_options(seed);
        match self.programs {
            Some(0) => options.embedding.remove_programs(),
            Some(ms) => options.embedding.interval_max = Duration::from_millis(ms.into()),
            None => {}
        }
        options
    }

    fn cluster_options(&self, seed: u64) -> Options {
        let life = self.life.map(Duration::from_secs);
        let mut options = Options::plain(seed, life).draw_calls().draw_surroundings();
        if self.combined {
            return options.combine(life);
        }
        if !self.handovers {
            return Options::of(seed, life);
        }
        options.handover_interval_max = Duration::from_millis(300);
        options.changes.starts_newest = true;
        options
    }
}

pub(super) fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("`{text}` is no range: write 1..100");
    let (first, end) = text.split_once("..").ok_or_else(wrong)?;
    let number = |text: &str| text.parse().map_err(|_| wrong());
    let seeds = number(first)?..number(end)?;
    if seeds.is_empty() { Err(wrong()) } else { Ok(seeds) }
}

fn parse_part(text: &str) -> Result<(usize, usize), String> {
    let wrong = || format!("`{text}` is no part: write 0/4 for the first of four");
    let (index, count) = text.split_once('/').ok_or_else(wrong)?;
    let number = |text: &str| text.parse::<usize>().map_err(|_| wrong());
    let count = number(count)?;
    Ok((number(index)?.checked_rem(count).ok_or_else(wrong)?, count))
}

/// Runs `sim`. The exit code is 1 if a rule was violated.
///
/// # Errors
///
/// If the trace cannot be written.
pub fn run(args: &SimArgs) -> anyhow::Result<ExitCode> {
    let begun = Instant::now();
    if args.mutations {
        return mutations::run(&Search {
            seeds_max: args.seeds_max,
            life: args.life.map_or(MUTATED_LIFE, Duration::from_secs),
            only: args.mutation.clone(),
            part: args.part.unwrap_or((0, 1)),
            scenes_first: args.scenes_first,
        });
    }
    if let Some(hours) = args.hours {
        let until = Duration::from_secs_f64(hours * 3600.0);
        let first = rand::random::<u64>() >> 16;
        let seeds = (first..).take_while(|_| begun.elapsed() < until);
        return Ok(live_all(seeds, args, begun));
    }
    if let Some(seeds) = &args.seeds {
        return Ok(live_all(seeds.clone(), args, begun));
    }
    let words: Option<Box<dyn std::io::Write>> = match &args.trace {
        Some(path) => {
            let file = std::fs::File::create(path)
                .with_context(|| format!("cannot write {}", path.display()))?;
            Some(Box::new(BufWriter::new(file)))
        }
        None => None,
    };
    let report = live(args.options(args.seed.unwrap_or(1)), Trace::new(words));
    println!("{report}");
    print_speed(1, report.lasted, begun);
    Ok(code(report.violation.is_none()))
}

pub(super) fn code(is_well: bool) -> ExitCode {
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn live_all(seeds: impl Iterator<Item = u64>, args: &SimArgs, begun: Instant) -> ExitCode {
    let mut sum = Sum::default();
    for seed in seeds {
        let report: Report = live(args.options(seed), Trace::new(None));
        if let Some(violation) = &report.violation {
            eprintln!("seed {seed}: {violation}");
        }
        sum.add(&report);
    }
    println!("{sum}");
    print_speed(sum.lives(), sum.virtual_time(), begun);
    code(sum.violations.is_empty())
}

fn print_speed(lives: u64, virtual_time: Duration, begun: Instant) {
    let real = begun.elapsed().as_secs_f64();
    eprintln!(
        "{lives} lives in {real:.1} s, {:.2} lives and {:.0} s of virtual time a second",
        lives as f64 / real,
        virtual_time.as_secs_f64() / real
    );
}
