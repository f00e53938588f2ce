//! `flotilla-bench placement`: runs the planner on a numerical model of a large cluster.
//!
//! The product's load meter and planner run once per period of virtual time. The load is constant
//! except for noise. The run fails if a split or merge is undone, if a shard makes the same move
//! twice or ends outside all cells, or if more than 1% of all steps fall into the last quarter of
//! the run. Replicas and leaderships that return to a node are only counted, because other steps
//! may have freed capacity there.
//!
//! What is absent: Raft, rows, and faults (see [`sim`](crate::sim)).

mod model;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use flotilla::settings::typed;
use flotilla_router::cluster::planner::Policy;
use flotilla_router::cluster::planner::Step;

use self::model::{CompletedStep, Model};

/// Arguments of `placement`.
#[derive(Debug, Clone, Args)]
pub struct PlacementArgs {
    /// Number of nodes. A tenth of them start without replicas.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(4..))]
    nodes: u64,

    /// Number of shards at the beginning.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    shards: u64,

    /// Number of zones; 0 for none. The initial placement ignores zones.
    #[arg(long, default_value_t = 0)]
    zones: u64,

    /// Virtual time to run.
    #[arg(long = "for", value_name = "DURATION", default_value = "24h", value_parser = typed::duration)]
    duration: Duration,

    /// Virtual time between two plans. Copying a replica takes one period. A real cluster plans
    /// every second.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = typed::duration)]
    period: Duration,

    /// Maximum deviation of each shard's load in each period, in percent.
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u64).range(..=100))]
    noise: u64,

    /// Seed of sizes, load and noise.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The statistics of a planner run.
#[derive(Debug, Default)]
struct Outcome {
    /// How long each plan took to compute.
    times: Vec<Duration>,
    /// For each kind of step, the numbers of the plans in which such steps completed.
    steps: BTreeMap<&'static str, Vec<usize>>,
    done: BTreeSet<CompletedStep>,
    /// Steps that show an oscillation.
    wasted: Vec<Step>,
    /// The shards that are outside all cells at the end.
    strays: usize,
    replicas_returned: usize,
    leaderships_returned: usize,
    /// How evenly the nodes are loaded, before and after the run.
    spread: [String; 2],
}

/// Runs the simulation and prints its result.
///
/// # Errors
///
/// If the steps oscillate, or the placement does not converge.
pub fn run(args: &PlacementArgs) -> anyhow::Result<()> {
    ensure!(
        (Duration::from_secs(1)..=args.duration).contains(&args.period),
        "--period must be at least 1s, and no longer than --for"
    );
    let outcome = simulate(args);
    println!("{outcome}");
    outcome.judge()
}

impl PlacementArgs {
    /// A day of a cluster that is small enough for tests.
    pub(crate) fn small(nodes: u64, zones: u64, seed: u64) -> PlacementArgs {
        let (duration, period) = (Duration::from_secs(24 * 3600), Duration::from_secs(300));
        PlacementArgs { nodes, shards: 300, zones, duration, period, noise: 10, seed }
    }

    /// As [`run`], without output.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        simulate(self).judge()
    }
}

fn simulate(args: &PlacementArgs) -> Outcome {
    let mut model = Model::new(args, Policy { period: args.period, ..Policy::default() });
    let mut outcome = Outcome::default();
    outcome.spread[0] = model.spread();
    for plan in 1..=(args.duration.as_secs() / args.period.as_secs()) as usize {
        model.measure();
        let began = Instant::now();
        let steps = model.plan();
        outcome.times.push(began.elapsed());
        for step in steps {
            let Some(done) = model.execute(&step) else { continue };
            outcome.steps.entry(done.kind()).or_default().push(plan);
            let is_undoing = done.opposite().is_some_and(|it| outcome.done.contains(&it));
            match done {
                CompletedStep::Transfer(..) => {
                    outcome.leaderships_returned += usize::from(is_undoing)
                }
                CompletedStep::Move(..) if outcome.done.contains(&done) => {
                    outcome.wasted.push(step)
                }
                CompletedStep::Move(..) => outcome.replicas_returned += usize::from(is_undoing),
                _ => outcome.wasted.extend(is_undoing.then_some(step)),
            }
            outcome.done.insert(done);
        }
    }
    outcome.spread[1] = model.spread();
    outcome.strays = model.strays();
    outcome.times.sort_unstable();
    outcome
}

impl Outcome {
    /// Counts how many of the plan numbers in `plans` lie in each quarter of the run.
    fn by_quarter(&self, plans: &[usize]) -> [usize; 4] {
        let quarter = |plan: &usize| (plan - 1) * 4 / self.times.len();
        [0, 1, 2, 3].map(|at| plans.iter().filter(|plan| quarter(plan) == at).count())
    }

    fn judge(&self) -> anyhow::Result<()> {
        ensure!(self.wasted.is_empty(), "steps oscillate, first {:?}", self.wasted[0]);
        ensure!(self.strays == 0, "{} shards are outside all cells", self.strays);
        let all: Vec<usize> = self.steps.values().flatten().copied().collect();
        let late = self.by_quarter(&all)[3];
        ensure!(late * 100 <= all.len(), "{late} steps fall into the last quarter of the run");
        Ok(())
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plans = self.times.len();
        let (median, longest) = (self.times[plans / 2], self.times[plans - 1]);
        writeln!(f, "{plans} plans: median {median:.1?}, longest {longest:.1?}")?;
        writeln!(f, "before: {}\nafter:  {}", self.spread[0], self.spread[1])?;
        for (kind, plans) in &self.steps {
            let (count, most) = (plans.len(), plans[plans.len() * 99 / 100]);
            let quarters = self.by_quarter(plans);
            writeln!(f, "{count:>7} {kind}: 99 % by plan {most}, by quarters {quarters:?}")?;
        }
        writeln!(f, "{:>7} splits or merges undone, or moves repeated", self.wasted.len())?;
        let (replicas, leaderships) = (self.replicas_returned, self.leaderships_returned);
        write!(
            f,
            "{replicas:>7} replicas and {leaderships} leaderships returned to where they were"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn under_constant_load_steps_end_and_do_not_oscillate() {
        for (seed, nodes, zones) in [(1, 15, 0), (2, 15, 3), (3, 15, 5), (4, 14, 0), (5, 16, 3)] {
            let outcome = simulate(&PlacementArgs::small(nodes, zones, seed));
            outcome.judge().unwrap_or_else(|error| panic!("seed {seed}: {error}\n{outcome}"));
            for kind in ["moves", "transfers", "splits", "merges"] {
                assert!(outcome.steps.contains_key(kind), "seed {seed}: no {kind}\n{outcome}");
            }
        }
    }
}
