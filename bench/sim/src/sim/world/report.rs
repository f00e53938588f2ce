//! The report of a simulated run: its options, counters, and the hash of its trace. It is identical
//! for every run of a seed.
//!
//! What is absent: real time, which differs between runs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::World;
use crate::sim::options::Options;

/// The report of a simulated run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The options of the simulated cluster.
    pub options: Options,
    /// Number of events of each kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// Number of faults of each kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Time from the end of the faults to full recovery.
    pub well_after: Duration,
    /// The duration of the run in virtual time.
    pub lasted: Duration,
    /// Hash of the trace.
    pub hash: u64,
    /// Number of trace events.
    pub events: u64,
    /// Number of observations that the judges received.
    pub observations: u64,
    /// The violated rule, if any.
    pub violation: Option<String>,
}

impl Report {
    /// The report of `world`, which is `None` if the run failed before the world existed.
    pub(super) fn of(options: Options, world: Option<&World>, violation: Option<String>) -> Report {
        let mut report = Report {
            options,
            counts: BTreeMap::new(),
            faults: BTreeMap::new(),
            well_after: Duration::ZERO,
            lasted: Duration::ZERO,
            hash: 0,
            events: 0,
            observations: 0,
            violation,
        };
        if let Some(world) = world {
            report.counts = world.counts();
            report.faults = world.faults.clone();
            report.well_after = world.well_after;
            report.lasted = Duration::from_nanos(world.sim.now);
            report.hash = world.sim.trace.value();
            report.events = world.sim.trace.events();
            report.observations = world.sim.judges.observations();
        }
        report
    }
}

impl World {
    /// The event counters of the simulation that are not zero.
    fn counts(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = self.sim.counts.clone();
        counts.retain(|_, count| *count > 0);
        counts
    }
}

fn write_counts(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    counts: &BTreeMap<&'static str, u64>,
) -> fmt::Result {
    writeln!(f, "{title}:")?;
    counts.iter().try_for_each(|(name, count)| writeln!(f, "  {count:>9} {name}"))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.options.seed)?;
        writeln!(f, "{}", self.options)?;
        write_counts(f, "faults", &self.faults)?;
        write_counts(f, "events", &self.counts)?;
        writeln!(
            f,
            "virtual time {:.3} s; all was well {:.1} s after the faults; {} observations judged",
            self.lasted.as_secs_f64(),
            self.well_after.as_secs_f64(),
            self.observations
        )?;
        match &self.violation {
            Some(violation) => writeln!(f, "VIOLATION {violation}")?,
            None => writeln!(f, "no violation")?,
        }
        write!(f, "trace {:016x} of {} events", self.hash, self.events)
    }
}

/// The totals of several simulated runs.
#[derive(Clone, Debug, Default)]
pub struct Sum {
    lives: u64,
    virtual_time: Duration,
    counts: BTreeMap<&'static str, u64>,
    faults: BTreeMap<&'static str, u64>,
    /// Combined hash of the traces, in order.
    hash: u64,
    /// Seeds with a violated rule, and the violations.
    pub violations: Vec<(u64, String)>,
}

impl Sum {
    /// Adds the report of a run.
    pub fn add(&mut self, report: &Report) {
        self.lives += 1;
        self.virtual_time += report.lasted;
        for (name, count) in &report.counts {
            *self.counts.entry(name).or_default() += count;
        }
        for (name, count) in &report.faults {
            *self.faults.entry(name).or_default() += count;
        }
        self.hash = self.hash.rotate_left(7) ^ report.hash;
        if let Some(violation) = &report.violation {
            self.violations.push((report.options.seed, violation.clone()));
        }
    }

    /// The number of runs.
    pub fn lives(&self) -> u64 {
        self.lives
    }

    /// The virtual time of all runs together.
    pub fn virtual_time(&self) -> Duration {
        self.virtual_time
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(f, "faults", &self.faults)?;
        write_counts(f, "events", &self.counts)?;
        for (seed, violation) in &self.violations {
            let first = violation.lines().next().unwrap_or_default();
            writeln!(f, "seed {seed}: VIOLATION {first}")?;
        }
        write!(
            f,
            "{} lives, {:.2} hours of virtual time, {} violations, traces {:016x}",
            self.lives,
            self.virtual_time.as_secs_f64() / 3600.0,
            self.violations.len(),
            self.hash
        )
    }
}
