//! `compare`: a regression check.
//!
//! Compares two stored documents, or two builds of this program that are measured alternately.
//! Rounds of the same measurement are compared by medians, with a noise band from their spread.
//!
//! Invariants:
//!
//! * Only measurements with the same workload, settings, guarantees and machine are compared;
//!   others are refused with the differences.
//! * A regression exceeds both the limit and the noise. Few rounds widen the noise band, and the
//!   report mentions them.
//!
//! Exit codes: 0 no regression, 1 regression, 2 not comparable or a build could not be measured, 3
//! inconclusive: noise could hide twice the allowed regression.

mod interleave;
mod matching;
mod measures;
mod statistics;
mod verdict;

#[cfg(test)]
mod tests;

pub use interleave::AlternatingBuilds;
pub use matching::{MeasurementPairs, NotComparable, matched};
pub use verdict::{Change, Row, Verdict, judge};

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use crate::report::result::Document;
use crate::report::terminal_width;

/// The exit code if the inputs cannot be compared or measured.
const NOT_COMPARABLE: u8 = 2;

/// The exit code if the noise is too large.
const UNCLEAR: u8 = 3;

/// Arguments of `compare`.
#[derive(Clone, Debug, Args)]
pub struct CompareArgs {
    /// The old result.json, or its directory.
    #[arg(required_unless_present = "binary_a", conflicts_with_all = ["binary_a", "binary_b"])]
    before: Option<PathBuf>,
    /// The new result.json, or its directory.
    #[arg(required_unless_present = "binary_b")]
    after: Option<PathBuf>,
    /// The allowed regression: 10%.
    #[arg(long, default_value = "10%", value_name = "PERCENT", value_parser = percent)]
    max_regress: f64,
    /// Compare even if settings or machines differ.
    #[arg(long)]
    force: bool,
    /// Instead of stored results: the old build of this program. Both builds run alternately, with
    /// the arguments after `--` for their `run`.
    #[arg(long, value_name = "FILE", requires = "binary_b")]
    binary_a: Option<PathBuf>,
    /// The new build.
    #[arg(long, value_name = "FILE", requires = "binary_a")]
    binary_b: Option<PathBuf>,
    /// Number of runs of each build.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Write the results of both builds into this directory, below `a` and `b`.
    #[arg(long, value_name = "DIR", requires = "binary_a")]
    out: Option<PathBuf>,
    /// Arguments of `run` for both builds, such as -- --workload a --cluster 3.
    #[arg(last = true, value_name = "ARGUMENTS")]
    run_arguments: Vec<String>,
}

/// Runs `compare`. Errors are printed.
pub async fn run(args: &CompareArgs) -> ExitCode {
    let documents = match (&args.before, &args.after, &args.binary_a, &args.binary_b) {
        (Some(before), Some(after), ..) => {
            Document::read(before).and_then(|before| Ok((before, Document::read(after)?)))
        }
        (_, _, Some(before), Some(after)) => {
            let interleaved = AlternatingBuilds {
                builds: [before.clone(), after.clone()],
                rounds: args.rounds,
                arguments: args.run_arguments.clone(),
            };
            match interleaved.measure(args.out.as_deref()).await {
                Ok(documents) => Ok(documents),
                Err(error) => return fail(&format!("{error:#}")),
            }
        }
        _ => unreachable!("the command line requires two files or two builds"),
    };
    let (before, after) = match documents {
        Ok(documents) => documents,
        Err(error) => return fail(&error),
    };
    let matched = match matched(&before, &after, args.force) {
        Ok(matched) => matched,
        Err(error) => return fail(&error),
    };
    let verdict = judge(&matched, args.max_regress);
    print!("{}", verdict.text(terminal_width()));
    match verdict.is_well() {
        true if verdict.is_unclear() => ExitCode::from(UNCLEAR),
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn fail(error: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::from(NOT_COMPARABLE)
}

/// Parses `10%` or `10` as 0.1.
fn percent(text: &str) -> Result<f64, String> {
    let number = text.strip_suffix('%').unwrap_or(text).trim().parse::<f64>();
    match number {
        Ok(percent) if (0.0..=1_000.0).contains(&percent) => Ok(percent / 100.0),
        _ => Err(format!("`{text}` is not a percentage: write 10%")),
    }
}
