//! Records of replies, for evaluation after a run: gaps, latencies, and series over time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::judge::history::Response;
use crate::load::connection::{ReadResult, WriteResult};
use crate::load::latency::Latencies;
use crate::report::result::Second;

/// The kind of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// A successful read.
    Read,
    /// An acknowledged write.
    Written,
    /// Certainly without effect.
    NoEffect,
    /// Outcome unknown.
    Unknown,
}

/// The record of one reply that a client received.
#[derive(Clone, Copy, Debug)]
pub struct ReplyRecord {
    /// When the reply arrived.
    pub at: Instant,
    /// Latency.
    pub took: Duration,
    /// The kind of the reply.
    pub kind: ReplyKind,
}

/// Kind of the reply to a read, and the response for the history.
pub fn of_read(result: &ReadResult) -> (ReplyKind, Response<'_>) {
    match result {
        ReadResult::Value(value) => (ReplyKind::Read, Response::Done(value.as_deref())),
        ReadResult::Refused(_) | ReadResult::Lost(_) => (ReplyKind::NoEffect, Response::NoEffect),
    }
}

/// Kind of the reply to a write, and the response for the history.
pub fn of_write(result: &WriteResult) -> (ReplyKind, Response<'static>) {
    match result {
        WriteResult::Acknowledged => (ReplyKind::Written, Response::Done(None)),
        WriteResult::Refused(_) => (ReplyKind::NoEffect, Response::NoEffect),
        WriteResult::InDoubt(_) => (ReplyKind::Unknown, Response::Unknown),
    }
}

impl ReplyRecord {
    /// A reply that arrives now to a request sent at `sent`.
    pub fn now(sent: Instant, kind: ReplyKind) -> ReplyRecord {
        let at = Instant::now();
        ReplyRecord { at, took: at - sent, kind }
    }
}

/// The arrival times of replies of one kind.
pub fn arrivals<'a>(
    replies: impl IntoIterator<Item = &'a ReplyRecord>,
    kind: ReplyKind,
) -> impl Iterator<Item = Instant> {
    replies.into_iter().filter(move |reply| reply.kind == kind).map(|reply| reply.at)
}

/// The latencies of replies of one kind.
pub fn latencies<'a>(
    replies: impl IntoIterator<Item = &'a ReplyRecord>,
    kind: ReplyKind,
) -> Latencies {
    let mut latencies = Latencies::new();
    for reply in replies.into_iter().filter(|reply| reply.kind == kind) {
        latencies.record(reply.took);
    }
    latencies
}

/// Counts for each second from `begin` to `end`; the last one may be incomplete.
pub fn series<'a>(
    replies: impl IntoIterator<Item = &'a ReplyRecord>,
    begin: Instant,
    end: Instant,
) -> Vec<Second> {
    let mut seconds: BTreeMap<u64, (Second, Latencies)> = BTreeMap::new();
    let last = end.saturating_duration_since(begin).as_secs();
    for at in 0..=last {
        seconds.insert(at, Default::default());
    }
    for reply in replies {
        let at = reply.at.saturating_duration_since(begin).as_secs();
        let Some((second, latencies)) = seconds.get_mut(&at) else { continue };
        match reply.kind {
            ReplyKind::Read | ReplyKind::Written => {
                second.operations += 1;
                latencies.record(reply.took);
            }
            ReplyKind::NoEffect => second.errors += 1,
            ReplyKind::Unknown => second.unknown += 1,
        }
    }
    let series = seconds
        .into_values()
        .map(|(second, latencies)| Second { p99_ms: latencies.summary().p99_ms, ..second });
    series.collect()
}

/// Adds up the counts of problems by kind of several clients.
pub fn sum_problems<'a>(
    clients: impl IntoIterator<Item = &'a BTreeMap<String, u64>>,
) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for (problem, count) in clients.into_iter().flatten() {
        *all.entry(problem.clone()).or_default() += count;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_includes_seconds_without_replies() {
        let begin = Instant::now();
        let reply = |ms: u64, took_ms: u64, kind| ReplyRecord {
            at: begin + Duration::from_millis(ms),
            took: Duration::from_millis(took_ms),
            kind,
        };
        let replies = [
            reply(100, 5, ReplyKind::Written),
            reply(900, 50, ReplyKind::Read),
            reply(2_100, 7, ReplyKind::Unknown),
            reply(2_200, 7, ReplyKind::NoEffect),
            reply(2_300, 9, ReplyKind::Read),
        ];
        let series = series(&replies, begin, begin + Duration::from_millis(2_500));
        let counts: Vec<(u64, u64, u64)> = series
            .iter()
            .map(|second| (second.operations, second.errors, second.unknown))
            .collect();
        assert_eq!(counts, [(2, 0, 0), (0, 0, 0), (1, 1, 1)]);
        assert!((series[0].p99_ms - 50.0).abs() < 1.0 && (series[2].p99_ms - 9.0).abs() < 0.1);
        assert_eq!(arrivals(&replies, ReplyKind::Read).count(), 2);
        assert_eq!(latencies(&replies, ReplyKind::Written).count(), 1);
    }
}
