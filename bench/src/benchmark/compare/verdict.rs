//! The result of a comparison: a row for each metric, and whether there is a regression.
//!
//! A metric is worse if it regressed by more than the limit **and** by more than the noise.
//! Improvements are reported but never compensate for regressions. If noise could hide a regression
//! of twice the limit, the comparison is reported as inconclusive instead of passed.

use std::fmt::Write as _;

use super::matching::MeasurementPairs;
use super::measures::ComparedFigure;
use super::statistics::Difference;
use crate::report::result::{Measurement, RunResult, median};
use crate::report::{Grid, count, grid_text};

/// Maximum increase in the share of failed operations. Checked separately, because failures are
/// fast and would not show as a slowdown.
const FAILED_SHARE_RISE_MAX: f64 = 0.001;

/// A regression of this multiple of the limit must be detectable despite noise; otherwise the
/// comparison is inconclusive.
const UNCLEAR: f64 = 2.0;

/// The classification of one metric's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// No difference beyond noise.
    WithinNoise,
    /// Inconclusive: noise could hide a regression of twice the limit.
    Unclear,
    /// Worse, within the limit.
    WithinLimit,
    /// Better, beyond noise.
    Better,
    /// Worse, beyond noise and the limit.
    Worse,
}

/// One compared metric.
#[derive(Clone, Debug)]
pub struct Row {
    /// The name of the measurement.
    pub name: String,
    /// The name of the metric.
    pub measure: String,
    /// Medians of both sides, with units.
    pub values: (String, String),
    /// The relative regression; negative for better.
    pub worse_by: f64,
    /// The relative noise.
    pub noise: f64,
    /// The classification.
    pub change: Change,
}

/// The result of a comparison.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// One row for each compared metric.
    pub rows: Vec<Row>,
    /// Regressions that are not in a row, such as more failed operations.
    pub failures: Vec<String>,
    /// Remarks.
    pub notes: Vec<String>,
    /// The allowed relative regression.
    pub regress_max: f64,
}

/// Compares pairs of measurements: a regression above `regress_max` fails.
pub fn judge(matched: &MeasurementPairs<'_>, regress_max: f64) -> Verdict {
    let mut verdict = Verdict { regress_max, ..Verdict::default() };
    for (before, after) in &matched.pairs {
        let name = &before.first().name;
        let took_turns = took_turns(before, after);
        let kinds: Vec<String> = before.first().operations.keys().cloned().collect();
        for measure in ComparedFigure::all(&kinds) {
            let (one, other) = (measure.values(before), measure.values(after));
            let turns = took_turns.then(|| Difference::between_turns(&one, &other)).flatten();
            let difference = turns.or_else(|| Difference::between(&one, &other));
            let Some(difference) = difference else { continue };
            let difference = difference.at_least(measure.margin(before, after, took_turns));
            verdict.rows.push(row(name, &measure, difference, regress_max, &one, &other));
        }
        let (failed_before, failed_after) = (failed_share(before), failed_share(after));
        if failed_after > failed_before + FAILED_SHARE_RISE_MAX {
            let (before, after) = (failed_before * 100.0, failed_after * 100.0);
            let text =
                format!("{name}: {after:.2} % of the operations failed, {before:.2} % before");
            verdict.failures.push(text);
        }
        let has_no_success = |round: &&RunResult| round.operations_total() == 0;
        let failed_rounds = after.rounds.iter().copied().filter(has_no_success).count();
        if failed_rounds > 0 {
            verdict.failures.push(format!("{name}: nothing succeeded in {failed_rounds} round(s)"));
        }
        verdict.notes.extend(notes(name, before, after, took_turns));
    }
    verdict.notes.extend(matched.alone.iter().cloned());
    verdict
}

fn row(
    name: &str,
    measure: &ComparedFigure,
    difference: Difference,
    regress_max: f64,
    before: &[f64],
    after: &[f64],
) -> Row {
    let worse_by = measure.worse_by(difference.estimate);
    // Both ends of the interval; which end is worse depends on the metric's direction.
    let ends = [measure.worse_by(difference.low), measure.worse_by(difference.high)];
    let best = ends[0].min(ends[1]);
    let worst = ends[0].max(ends[1]);
    let classified = match () {
        () if worst < 0.0 => Change::Better,
        () if best <= 0.0 && measure.is_headline && worst > regress_max * UNCLEAR => {
            Change::Unclear
        }
        () if best <= 0.0 => Change::WithinNoise,
        () if worse_by > regress_max * measure.tolerance => Change::Worse,
        () => Change::WithinLimit,
    };
    let text = |values: &[f64]| median(values).map(measure.text).unwrap_or_default();
    Row {
        name: name.to_owned(),
        measure: measure.name.clone(),
        values: (text(before), text(after)),
        worse_by,
        noise: difference.noise(),
        change: classified,
    }
}

fn failed_share(measurement: &Measurement<'_>) -> f64 {
    let sum = |figure: fn(&RunResult) -> u64| {
        measurement.rounds.iter().map(|round| figure(round)).sum::<u64>() as f64
    };
    let unanswered = sum(RunResult::errors_total) + sum(RunResult::unknown_total);
    let all = unanswered + sum(RunResult::operations_total);
    // Reads of missing keys are included in the successes.
    if all > 0.0 { (unanswered + sum(|round| round.misses)) / all } else { 0.0 }
}

/// True if rounds of both sides alternated, so that slow changes affected both.
fn took_turns(before: &Measurement<'_>, after: &Measurement<'_>) -> bool {
    // RFC 3339 in UTC sorts as text.
    let mut starts: Vec<(&str, bool)> = Vec::new();
    starts.extend(before.rounds.iter().map(|round| (round.started_at.as_str(), false)));
    starts.extend(after.rounds.iter().map(|round| (round.started_at.as_str(), true)));
    starts.sort_unstable();
    let changes = starts.windows(2).filter(|pair| pair[0].1 != pair[1].1).count();
    let rounds = before.rounds.len().min(after.rounds.len());
    rounds > 1 && changes >= rounds
}

fn notes(
    name: &str,
    before: &Measurement<'_>,
    after: &Measurement<'_>,
    took_turns: bool,
) -> Vec<String> {
    let mut notes = Vec::new();
    let (rounds, others) = (before.rounds.len(), after.rounds.len());
    let turns = if took_turns { ", which alternated" } else { "" };
    notes.push(format!(
        "{name}: {} and {} rounds{turns}; revisions {} and {}",
        count(rounds as u64),
        count(others as u64),
        before.first().revision,
        after.first().revision
    ));
    if rounds.min(others) == 1 {
        notes.push(format!(
            "{name}: a single round says nothing about noise, so more is counted as noise: measure \
             with --rounds 5"
        ));
    }
    let sync = |one: &Measurement<'_>| one.median(|round| Some(round.machine.disk?.p50_ms));
    if let (Some(one), Some(other)) = (sync(before), sync(after))
        && !(0.7..1.43).contains(&(other / one))
    {
        notes.push(format!(
            "{name}: the disk was not the same: a synced write took {one:.3} and {other:.3} ms"
        ));
    }
    notes
}

impl Verdict {
    /// True without regressions.
    pub fn is_well(&self) -> bool {
        self.failures.is_empty() && self.rows.iter().all(|row| row.change != Change::Worse)
    }

    /// True if noise is too large for a result.
    pub fn is_unclear(&self) -> bool {
        self.is_well() && self.rows.iter().any(|row| row.change == Change::Unclear)
    }

    /// The result as text for a terminal of this width.
    pub fn text(&self, width: u16) -> String {
        let head = ["", "", "before", "after", "change", "noise", "verdict"];
        let rows = self.rows.iter().map(|row| {
            vec![
                row.name.clone(),
                row.measure.clone(),
                row.values.0.clone(),
                row.values.1.clone(),
                change(row),
                format!("± {:.1} %", row.noise * 100.0),
                label(row.change).to_owned(),
            ]
        });
        let grid = Grid { head: head.map(str::to_owned).to_vec(), rows: rows.collect(), words: 2 };
        let mut out = grid_text(&grid, width) + "\n";
        for note in &self.notes {
            let _ = writeln!(out, "{note}");
        }
        for failure in &self.failures {
            let _ = writeln!(out, "WORSE {failure}");
        }
        for row in self.rows.iter().filter(|row| row.change == Change::Worse) {
            let (before, after) = &row.values;
            let _ = writeln!(
                out,
                "WORSE {}: {} went from {before} to {after}, {:.1} % worse (± {:.1} %)",
                row.name,
                row.measure,
                row.worse_by * 100.0,
                row.noise * 100.0
            );
        }
        for row in self.rows.iter().filter(|row| row.change == Change::Unclear) {
            let _ = writeln!(
                out,
                "CANNOT TELL {}: {} is known to ± {:.1} % only: take more rounds, or a quieter machine",
                row.name,
                row.measure,
                row.noise * 100.0
            );
        }
        if self.is_well() && !self.is_unclear() {
            let limit = self.regress_max * 100.0;
            let _ = writeln!(out, "nothing is worse by more than {limit:.0} % and noise");
        }
        out
    }
}

fn change(row: &Row) -> String {
    let (share, way) = match row.worse_by {
        share if share.abs() < 0.000_5 => return "none".to_owned(),
        share if share > 0.0 => (share, "worse"),
        share => (-share, "better"),
    };
    format!("{:.1} % {way}", share * 100.0)
}

fn label(change: Change) -> &'static str {
    match change {
        Change::WithinNoise => "within noise",
        Change::Unclear => "cannot tell",
        Change::WithinLimit => "within the limit",
        Change::Better => "better",
        Change::Worse => "WORSE",
    }
}
