//! The final report of a chaos run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::clients::gaps::{Gap, longest_gap};
use crate::clients::replies::{ReplyKind, arrivals};
use crate::judge::check;
use crate::judge::linearizable::Judgement;

use super::args::RECOVERY_TIMEOUT;
use super::checks::{CounterTotals, ShardGap, longest_shard_gap, replies};
use super::clients::ClientReport;
use super::fault::Kind;
use super::nemesis::{InjectedFault, NemesisReport};
use super::schedule::Schedule;
use super::testbed::Tools;

/// Time after a fault in which a gap is attributed to it.
const AFTERMATH: Duration = Duration::from_secs(4);
/// Number of faults whose gaps are printed.
const GAPS_SHOWN: usize = 8;
/// Number of violations that are printed.
const VIOLATIONS_SHOWN: usize = 20;

/// Counts of one kind of fault.
#[derive(Clone, Debug, Default)]
struct Row {
    done: u64,
    skipped: u64,
    reasons: BTreeMap<String, u64>,
}

/// The final report of a chaos run.
pub struct Report {
    kinds: BTreeMap<Kind, Row>,
    outcomes: BTreeMap<&'static str, [u64; 3]>,
    problems: BTreeMap<String, u64>,
    repeats: u64,
    disk_exits: u64,
    blank_refusals: u64,
    joined: u64,
    notes: Vec<String>,
    longest_gap: Gap,
    gaps: Vec<(InjectedFault, ShardGap)>,
    judgement: String,
    /// Number of periods without a majority.
    pub windows: u64,
    /// Number of keys read through every node.
    pub keys: usize,
    /// Sums over all counters.
    pub counted: CounterTotals,
    /// Time until all nodes were ready again.
    pub recovered_after: Option<Duration>,
    /// Descriptions of all violations.
    pub violations: Vec<String>,
}

impl Report {
    /// Summarizes the injected faults and the clients' records.
    pub fn new(
        schedule: &Schedule,
        nemesis_report: &NemesisReport,
        reports: &[ClientReport],
        shards: u32,
        tools: &Tools,
    ) -> Report {
        let mut kinds: BTreeMap<Kind, Row> = BTreeMap::new();
        for planned in &schedule.faults {
            kinds.entry(planned.fault.kind).or_default();
        }
        for injected in &nemesis_report.injected {
            let row = kinds.entry(injected.planned.fault.kind).or_default();
            match &injected.skipped {
                None => row.done += 1,
                Some(reason) => {
                    row.skipped += 1;
                    *row.reasons.entry(reason.clone()).or_default() += 1;
                }
            }
        }
        let mut outcomes: BTreeMap<&'static str, [u64; 3]> = BTreeMap::new();
        let mut problems: BTreeMap<String, u64> = BTreeMap::new();
        for report in reports {
            for (command, counts) in &report.outcomes {
                let all = outcomes.entry(command).or_default();
                all.iter_mut().zip(counts).for_each(|(all, count)| *all += count);
            }
            for (problem, count) in &report.problems {
                *problems.entry(problem.clone()).or_default() += count;
            }
        }
        for kind in Kind::ALL {
            if let Some(reason) = tools.missing(kind) {
                kinds.entry(kind).or_default().reasons.entry(reason.to_owned()).or_insert(0);
            }
        }
        Report {
            kinds,
            outcomes,
            problems,
            repeats: reports.iter().map(|report| report.retries).sum(),
            disk_exits: nemesis_report.disk_exits,
            blank_refusals: nemesis_report.blank_refusals,
            joined: nemesis_report.joined,
            notes: nemesis_report.notes.clone(),
            longest_gap: longest_gap_with_majority(nemesis_report, reports),
            gaps: gaps(nemesis_report, reports, shards),
            judgement: String::new(),
            windows: 0,
            keys: 0,
            counted: CounterTotals::default(),
            recovered_after: None,
            violations: nemesis_report.violations.clone(),
        }
    }

    /// Adds the result of checking the history, which took `elapsed`.
    pub fn judged(&mut self, judgement: &Judgement, elapsed: Duration) {
        self.judgement = check::verdict(judgement, elapsed);
        if !judgement.is_linearizable() {
            self.violations.push("the history is not linearizable, see above".to_owned());
        }
    }
}

/// The longest time without any acknowledged write, except in periods without a majority.
fn longest_gap_with_majority(nemesis_report: &NemesisReport, reports: &[ClientReport]) -> Gap {
    let written: Vec<_> = arrivals(replies(reports), ReplyKind::Written).collect();
    let (Some(from), Some(to)) = (written.iter().min(), written.iter().max()) else {
        return Gap::NONE;
    };
    let mut gap = Gap::NONE;
    let mut begin = *from;
    let lost = nemesis_report.injected.iter().filter(|injected| {
        injected.skipped.is_none() && injected.planned.fault.kind.takes_majority()
    });
    let mut lost: Vec<_> = lost.map(|injected| (injected.begun, injected.ended)).collect();
    lost.sort();
    for (begun, ended) in lost.into_iter().chain([(*to, *to)]) {
        let here = longest_gap(written.iter().copied(), begin, begun.max(begin));
        if here.length > gap.length {
            gap = Gap { begins: begin + here.begins - *from, ..here };
        }
        begin = ended;
    }
    gap
}

/// For each fault, the longest time without an acknowledged write on any one shard; longest first.
/// For a fault that removes the majority, only the time after the fault counts. Time after the
/// start of the next fault or the end of the load never counts.
fn gaps(
    nemesis_report: &NemesisReport,
    reports: &[ClientReport],
    shards: u32,
) -> Vec<(InjectedFault, ShardGap)> {
    let load_ended = arrivals(replies(reports), ReplyKind::Written).max();
    let done = nemesis_report.injected.iter().filter(|injected| injected.skipped.is_none());
    let mut gaps: Vec<(InjectedFault, ShardGap)> = done
        .map(|injected| {
            let takes_majority = injected.planned.fault.kind.takes_majority();
            let from = if takes_majority { injected.ended } else { injected.begun };
            let later = nemesis_report.injected.iter().filter(|it| it.skipped.is_none());
            let next = later.map(|later| later.begun).filter(|begun| *begun > injected.ended).min();
            let to =
                [Some(injected.ended + AFTERMATH), next, load_ended].into_iter().flatten().min();
            let gap = longest_shard_gap(reports, shards, from, to.unwrap_or(from).max(from));
            (injected.clone(), gap)
        })
        .collect();
    gaps.sort_by_key(|(_, gap)| std::cmp::Reverse(gap.gap.length));
    gaps
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{:<16}{:>6}{:>9}", "fault", "done", "skipped")?;
        for (kind, row) in &self.kinds {
            writeln!(f, "{:<16}{:>6}{:>9}", kind.name(), row.done, row.skipped)?;
            for reason in row.reasons.keys() {
                writeln!(f, "  skipped: {reason}")?;
            }
        }
        writeln!(
            f,
            "{} phases without a majority; {} times a node ended because its disk failed; {} times a \
             blank node refused to run; {} nodes joined, and as many left",
            self.windows, self.disk_exits, self.blank_refusals, self.joined
        )?;
        self.notes.iter().try_for_each(|note| writeln!(f, "note: {note}"))?;
        writeln!(f, "\n{:<10}{:>10}{:>10}{:>10}", "command", "answered", "refused", "in doubt")?;
        let mut total = [0; 3];
        for (command, counts) in &self.outcomes {
            let [answered, refused, unknown] = counts;
            writeln!(f, "{command:<10}{answered:>10}{refused:>10}{unknown:>10}")?;
            total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
        }
        writeln!(f, "{:<10}{:>10}{:>10}{:>10}", "all", total[0], total[1], total[2])?;
        for (problem, count) in &self.problems {
            writeln!(f, "  {problem}: {count}")?;
        }
        writeln!(f, "  retried increments of ledgers: {}", self.repeats)?;
        writeln!(
            f,
            "\nlongest time without any acknowledged write while there was a majority: {:.2} s, at \
             {:.1} s",
            self.longest_gap.length.as_secs_f64(),
            self.longest_gap.begins.as_secs_f64()
        )?;
        writeln!(f, "the longest of a single shard, by fault:")?;
        for (injected, gap) in self.gaps.iter().take(GAPS_SHOWN) {
            writeln!(
                f,
                "  {:>6.2} s, shard {}, {:.2} s after it began at {:.1} s and took {:.1} s: {}",
                gap.gap.length.as_secs_f64(),
                gap.shard,
                self.after(injected, gap).as_secs_f64(),
                injected.planned.at.as_secs_f64(),
                injected.ended.duration_since(injected.begun).as_secs_f64(),
                injected.planned.fault
            )?;
        }
        if let Some(after) = self.recovered_after {
            writeln!(
                f,
                "all nodes were ready {:.2} s after the removal of all faults; {} s are allowed",
                after.as_secs_f64(),
                RECOVERY_TIMEOUT.as_secs()
            )?;
        }
        let CounterTotals { counters, acknowledged, unknown, found } = self.counted;
        writeln!(
            f,
            "{} keys read through every node; {counters} counters hold {found}: {acknowledged} \
             acknowledged, {unknown} in doubt",
            self.keys
        )?;
        writeln!(f, "history: {}", self.judgement.trim_end())?;
        match self.violations.len() {
            0 => writeln!(f, "PASS: nothing was lost, doubled, stale, or stuck"),
            count => {
                writeln!(f, "FAIL: {count} violations")?;
                let nemesis_report = self.violations.iter().take(VIOLATIONS_SHOWN);
                nemesis_report
                    .clone()
                    .try_for_each(|violation| writeln!(f, "  VIOLATION: {violation}"))
            }
        }
    }
}

impl Report {
    fn after(&self, injected: &InjectedFault, gap: &ShardGap) -> Duration {
        let takes_majority = injected.planned.fault.kind.takes_majority();
        let lasted = injected.ended.duration_since(injected.begun);
        gap.gap.begins + if takes_majority { lasted } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::replies::ReplyRecord;
    use crate::faults::chaos::fault::{Fault, Severity, Victims};
    use crate::faults::chaos::schedule::PlannedFault;
    use std::collections::BTreeSet;
    use std::time::Instant;

    #[test]
    fn a_gap_is_attributed_to_one_fault_only() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let injected = |kind, from: u64, to: u64| {
            let fault = Fault { kind, victims: Victims::All, severity: Severity::None };
            let (at_ms, length) = (Duration::from_millis(from), Duration::from_millis(to - from));
            let planned = PlannedFault { at: at_ms, length, fault };
            let (begun, ended) = (at(from), at(to));
            InjectedFault { planned, victims: BTreeSet::new(), begun, ended, skipped: None }
        };
        let lost = injected(Kind::Scatter, 3_000, 6_000);
        let nemesis_report = NemesisReport {
            injected: vec![injected(Kind::Kill, 1_000, 2_000), lost],
            ..NemesisReport::default()
        };
        let written = [900, 1_700, 2_000, 2_900, 6_500, 7_000].map(|ms| {
            let reply = ReplyRecord { at: at(ms), took: Duration::ZERO, kind: ReplyKind::Written };
            (0, reply)
        });
        let reports = [ClientReport { replies: written.to_vec(), ..ClientReport::default() }];
        let gaps: Vec<(Kind, u128)> = gaps(&nemesis_report, &reports, 1)
            .iter()
            .map(|(injected, gap)| (injected.planned.fault.kind, gap.gap.length.as_millis()))
            .collect();
        // Neither the period without a majority nor the time after the load counts for the kill.
        assert_eq!(gaps, [(Kind::Kill, 900), (Kind::Scatter, 500)]);
        assert_eq!(
            longest_gap_with_majority(&nemesis_report, &reports).length,
            Duration::from_millis(900)
        );
    }
}
