//! Tests the judges: plants one bug after another in the product, and simulates seeds until a rule
//! catches it.
//!
//! A bug counts as caught if a judge or one of the product's own assertions reports it, and the
//! same run passes without the bug. Bugs that random runs rarely reach have a `scene`, a scripted
//! test that drives parts of the product step by step to the bug. The table shows which of the two
//! caught it.
//!
//! * `plan` has for each mutation the kind of run that is likely to reach it, and the scene to try
//!   otherwise.
//! * `outcome` has the results, and `scenes` the scripted scenes.
//!
//! What is absent: the bugs. They are in the product, behind a feature of `flotilla-mutation`.

mod outcome;
mod plan;
mod scenes;

use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use flotilla_mutation::all::Mutation;

use crate::sim::options::Options;
use crate::sim::trace::Trace;
use crate::sim::world::phases::live;
use outcome::{Detection, Outcome, Table};
use plan::{Plan, Scene};

/// The parameters of the search for planted bugs.
#[derive(Clone, Debug)]
pub struct Search {
    /// Maximum number of simulated runs for each mutation.
    pub seeds_max: u64,
    /// How long faults are injected in each run.
    pub life: Duration,
    /// Only mutations whose names contain this.
    pub only: Option<String>,
    /// Selects one part of the matching mutations: its index, and the number of parts.
    pub part: (usize, usize),
    /// Skip the simulated runs for a mutation that its scene catches.
    pub scenes_first: bool,
}

impl Search {
    fn mutations(&self) -> Vec<Mutation> {
        // Match a mutation by its description, or by its name in the code.
        let is_named = |mutation: &Mutation| {
            let names = [mutation.name().to_owned(), format!("{mutation:?}")];
            self.only.as_ref().is_none_or(|words| names.iter().any(|name| name.contains(words)))
        };
        let (index, count) = self.part;
        Mutation::ALL.into_iter().filter(is_named).skip(index).step_by(count).collect()
    }
}

/// Simulates runs for each mutation until it is caught, and prints the table. The exit code is 1 if
/// a mutation is not caught.
///
/// # Errors
///
/// If this build cannot plant bugs, or no mutation is selected.
pub fn run(search: &Search) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        flotilla_mutation::ENABLED,
        "no bug can be planted in this build: build with --features mutations"
    );
    let wanted = search.mutations();
    anyhow::ensure!(
        !wanted.is_empty(),
        "no mutation is selected: leave out --mutation and --part for all"
    );
    let begun = Instant::now();
    let mut table = Table::default();
    let silent = panic::take_hook();
    // Panics are expected here.
    panic::set_hook(Box::new(|_| {}));
    for mutation in wanted {
        let outcome = look_for(mutation, search);
        eprintln!("{:>6.0} s: {}: {outcome}", begun.elapsed().as_secs_f64(), mutation.name());
        table.add(mutation, outcome);
    }
    panic::set_hook(silent);
    println!("{table}");
    Ok(if table.is_complete() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn look_for(mutation: Mutation, search: &Search) -> Outcome {
    let Plan { life, scene } = plan::of(mutation);
    if search.scenes_first
        && let Some(scene) = scene
        && let caught @ Outcome::Detection(_) = look_in_scene(mutation, scene, 0, 0)
    {
        return caught;
    }
    let mut reached = 0;
    if let Some(shape) = life {
        for seed in 1..=search.seeds_max {
            let lived = || {
                let mut options = Options::plain(seed, Some(search.life));
                // Only the shapes that need embedding programs pay for them.
                options.embedding.remove_programs();
                shape(&mut options);
                live(options, Trace::new(None)).violation
            };
            let (found, reached_now) = with(Some(mutation), lived);
            reached += reached_now;
            let Some(found) = found else { continue };
            if let (Some(found), _) = with(None, lived) {
                return Outcome::BreaksWithout { found };
            }
            return Outcome::Detection(Detection::in_life(&found, seed));
        }
    }
    let Some(scene) = scene else { return Outcome::Missed { lives: search.seeds_max, reached } };
    look_in_scene(mutation, scene, life.map_or(0, |_| search.seeds_max), reached)
}

/// Plays the scene of a mutation that simulated runs have missed. `lives` is the number of those
/// runs, and `reached` is how often they executed the mutated code.
fn look_in_scene(mutation: Mutation, scene: Scene, lives: u64, reached: u64) -> Outcome {
    let (found, reached_now) = with(Some(mutation), || play(scene));
    let Some(found) = found else {
        return Outcome::Missed { lives, reached: reached + reached_now };
    };
    match with(None, || play(scene)) {
        (Some(found), _) => Outcome::BreaksWithout { found },
        (None, _) => Outcome::Detection(Detection::in_scene(&found, lives)),
    }
}

/// Plays a scene; returns the violation or the failed assertion.
fn play(scene: Scene) -> Option<String> {
    match panic::catch_unwind(AssertUnwindSafe(scene)) {
        Ok(verdict) => verdict.err().map(|violation| violation.to_string()),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Some(format!("panic: {}", text.unwrap_or("no message")))
        }
    }
}

/// Runs `work` with a planted bug; also returns how often the bug's code was reached.
#[cfg(feature = "mutations")]
fn with<T>(mutation: Option<Mutation>, work: impl FnOnce() -> T) -> (T, u64) {
    let _planted = flotilla_mutation::all::plant(mutation);
    let done = work();
    (done, flotilla_mutation::reached())
}

/// Without the feature no bug can be planted.
#[cfg(not(feature = "mutations"))]
fn with<T>(_: Option<Mutation>, work: impl FnOnce() -> T) -> (T, u64) {
    (work(), 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without a bug every scene passes.
    #[test]
    #[ignore = "slow"]
    fn every_scene_is_well_without_a_bug() {
        // Several mutations may share one long scene.
        let mut played = std::collections::BTreeSet::new();
        for mutation in Mutation::ALL {
            if let Some(scene) = plan::of(mutation).scene
                && played.insert(scene as usize)
            {
                let (found, _) = with(None, || play(scene));
                assert_eq!(found, None, "{}", mutation.name());
            }
        }
    }

    /// Every scene finds its bug.
    #[cfg(feature = "mutations")]
    #[test]
    fn every_scene_shows_its_bug() {
        for mutation in Mutation::ALL {
            if let Some(scene) = plan::of(mutation).scene {
                let (found, reached) = with(Some(mutation), || play(scene));
                assert!(found.is_some(), "{}: reached {reached} times", mutation.name());
            }
        }
    }

    #[test]
    fn the_parts_have_each_mutation_once() {
        let part = |index| {
            let (life, part) = (Duration::ZERO, (index, 7));
            Search { seeds_max: 1, life, only: None, part, scenes_first: false }.mutations()
        };
        let all: Vec<Mutation> = (0..7).flat_map(part).collect();
        assert_eq!(all.len(), Mutation::ALL.len());
        assert!(Mutation::ALL.iter().all(|mutation| all.contains(mutation)));
    }

    #[test]
    fn every_mutation_has_a_plan() {
        for mutation in Mutation::ALL {
            let Plan { life, scene } = plan::of(mutation);
            assert!(life.is_some() || scene.is_some(), "{}", mutation.name());
        }
    }
}
