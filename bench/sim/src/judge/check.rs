//! The command `check`: is a stored history linearizable?
//!
//! Exit codes for scripts: 0 linearizable; 1 not linearizable; 2 invalid file; 3 undecided within
//! the limits, which does not count as a pass.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use crate::judge::history::{self, HistoryError, Line};
use crate::judge::linearizable::plant::{Planted, plant};
use crate::judge::linearizable::{
    Initially, Judgement, Limits, Options, Violation, diagram, judge, reason,
};

/// The history is not linearizable.
pub const EXIT_VIOLATION: u8 = 1;
/// The file is not a valid history.
pub const EXIT_BAD_FILE: u8 = 2;
/// The search exceeded its limits.
pub const EXIT_GAVE_UP: u8 = 3;

/// Arguments of `check`.
#[derive(Clone, Debug, Args)]
pub struct CheckArgs {
    /// The history file, as `run --history` writes it.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Content of the keys before the history: absent, or any value.
    #[arg(long, value_enum, default_value_t = InitialState::Absent)]
    pub initial: InitialState,
    /// Memory limit of the search for one key, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 512)]
    pub memory_mib: usize,
    /// Falsify a recorded read to test the checker: the violation must be found.
    #[arg(long, value_enum, value_name = "PROMISE")]
    pub plant: Option<Planted>,
}

/// Content of the keys before the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InitialState {
    /// No key exists.
    Absent,
    /// Any value that the history itself does not write.
    Any,
}

impl CheckArgs {
    /// Arguments to check `file` with the defaults.
    pub fn of(file: PathBuf) -> CheckArgs {
        CheckArgs { file, initial: InitialState::Absent, memory_mib: 512, plant: None }
    }

    fn options(&self) -> Options {
        let initially = match self.initial {
            InitialState::Absent => Initially::Absent,
            InitialState::Any => Initially::Any,
        };
        let memory_bytes = self.memory_mib << 20;
        let limits = Limits { memory_bytes, ..Limits::default() };
        Options { initially, limits, ..Options::default() }
    }
}

/// Runs `check`, and prints the verdict.
pub fn run(args: &CheckArgs) -> ExitCode {
    let begun = Instant::now();
    match judge_file(args) {
        Ok(judgement) => {
            print!("{}", verdict(&judgement, begun.elapsed()));
            match (&judgement.violations[..], &judgement.gave_up[..]) {
                ([], []) => ExitCode::SUCCESS,
                ([], _) => ExitCode::from(EXIT_GAVE_UP),
                _ => ExitCode::from(EXIT_VIOLATION),
            }
        }
        Err(error) => {
            eprintln!("error: {} is not a valid history: {error}", args.file.display());
            ExitCode::from(EXIT_BAD_FILE)
        }
    }
}

/// Checks the file without printing.
///
/// # Errors
///
/// [`HistoryError`] if the file is not a valid history.
pub fn judge_file(args: &CheckArgs) -> Result<Judgement, HistoryError> {
    judge(&read(args)?, args.options())
}

fn read(args: &CheckArgs) -> Result<Vec<(usize, Line)>, HistoryError> {
    let file = File::open(&args.file).map_err(|error| HistoryError::Read { number: 1, error })?;
    let mut lines = history::read(BufReader::with_capacity(1 << 20, file))?;
    if let Some(planted) = args.plant {
        match plant(&mut lines, planted) {
            Some(number) => println!("planted {planted:?} at line {number}"),
            None => return Err(HistoryError::NothingToPlant),
        }
    }
    Ok(lines)
}

/// The printed report of a judgement that took `elapsed`.
pub fn verdict(judgement: &Judgement, elapsed: Duration) -> String {
    let mut report = Vec::new();
    let Judgement { operations, unknown, clients, keys, .. } = judgement;
    report.push(format!(
        "{operations} operations by {clients} clients on {keys} keys, at most {} on one; {unknown} of \
         unknown outcome; checked in {:.2} s",
        judgement.operations_per_key_max,
        elapsed.as_secs_f64()
    ));
    if judgement.scans > 0 {
        report
            .push(format!("{} scans are not judged: a scan covers several keys", judgement.scans));
    }
    if judgement.batches > 0 {
        report.push(format!(
            "{} writes of several keys are judged key by key, without their atomicity",
            judgement.batches
        ));
    }
    if judgement.counters_skipped > 0 {
        report.push(format!(
            "{} counters are not judged: their initial value is unknown",
            judgement.counters_skipped
        ));
    }
    for (key, operations) in &judgement.gave_up {
        report.push(format!(
            "GAVE UP on key \"{key}\" with {operations} operations: too concurrent for the limits (--memory-mib)"
        ));
    }
    report.extend(judgement.violations.iter().map(explain));
    report.push(match (judgement.violations.len(), judgement.gave_up.len()) {
        (0, 0) => "PASS: linearizable, key by key".to_owned(),
        (0, keys) => {
            format!("UNDECIDED: {keys} keys could not be judged, the others are linearizable")
        }
        (keys, _) => format!("FAIL: {keys} keys are not linearizable"),
    });
    report.push(String::new());
    report.join("\n")
}

fn explain(violation: &Violation) -> String {
    let Violation { key, operations, contradiction } = violation;
    let Some(contradiction) = contradiction else {
        return format!("key \"{key}\": {operations} operations are not linearizable either");
    };
    let drawn = contradiction.history.calls.len();
    let are = if drawn == 1 { "this one" } else { "these" };
    format!(
        "key \"{key}\": of {operations} operations, {are} contradict each other ({drawn}):\n\n{}\n  \
         {}.\n",
        diagram::draw(contradiction),
        reason::reason(contradiction)
    )
}
