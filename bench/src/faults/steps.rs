//! A table of an operator's steps: how long each took, and its effect on clients.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use super::runner::Runner;
use crate::clients::gaps::{longest_gap, longest_of};
use crate::clients::replies::{ReplyKind, ReplyRecord};
use crate::load::latency::Latencies;

/// A completed operator step.
pub struct Step {
    /// A description of the step.
    pub what: String,
    /// When the step began.
    pub begun: Instant,
    /// The time when all replicas had reached their planned nodes.
    pub done: Instant,
    /// The start of the next step, after some load.
    pub ended: Instant,
}

/// Formats the steps as a table, with the throughput, latencies and errors of the latest load from
/// the start of each step to the start of the next.
pub fn table(steps: &[Step], runner: &Runner) -> String {
    let mut out = format!(
        "{:<44}{:>8}{:>11}{:>10}{:>10}{:>13}{:>9}{:>10}\n",
        "step", "took", "answered/s", "p50", "p99", "longest gap", "refused", "in doubt"
    );
    for step in steps {
        let period = step.begun..step.ended;
        let during: Vec<_> = runner.replies().filter(|(_, it)| period.contains(&it.at)).collect();
        let mut latencies = Latencies::new();
        for (_, reply) in during.iter().filter(|(_, reply)| is_answered(reply)) {
            latencies.record(reply.took);
        }
        let count = |kind| during.iter().filter(|(_, reply)| reply.kind == kind).count();
        let gap = longest_of(runner.shards, |shard| {
            let answered = during.iter().filter(|(of, reply)| *of == shard && is_answered(reply));
            longest_gap(answered.map(|(_, reply)| reply.at), step.begun, step.ended)
        });
        let summary = latencies.summary();
        let _ = writeln!(
            out,
            "{:<44}{:>6.1} s{:>11.0}{:>7.1} ms{:>7.1} ms{:>10.0} ms{:>9}{:>10}",
            step.what,
            (step.done - step.begun).as_secs_f64(),
            latencies.count() as f64
                / (step.ended - step.begun).max(Duration::from_millis(1)).as_secs_f64(),
            summary.p50_ms,
            summary.p99_ms,
            gap.length.as_secs_f64() * 1e3,
            count(ReplyKind::NoEffect),
            count(ReplyKind::Unknown),
        );
    }
    out + "longest gap: the longest time in which no request to some shard succeeded\n"
}

fn is_answered(reply: &ReplyRecord) -> bool {
    matches!(reply.kind, ReplyKind::Read | ReplyKind::Written)
}
