//! Checks the records of clients and the final contents of the nodes.
//!
//! * No operation that started while no majority was available succeeded.
//! * At the end all nodes return the same value for every key.
//! * Counters include all acknowledged increments and at most those of unknown outcome in addition;
//!   no two acknowledgements returned the same sum.
//!
//! Linearizability of each key's history, including these final reads, is checked from the file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::clients::contents::read_all;
use crate::clients::gaps::{Gap, longest_gap};
use crate::clients::replies::{ReplyKind, ReplyRecord};
use crate::cluster::Cluster;
use crate::judge::history::Recorder;

use super::clients::{ClientReport, CounterIncrements};
use super::nemesis::InjectedFault;

/// Operations may still succeed for this long after the majority was lost, because a lease is still
/// valid or replies are in flight.
pub const MAJORITY_LOST_GRACE: Duration = Duration::from_secs(1);

/// The final value of each key by node.
pub type Contents = BTreeMap<Vec<u8>, BTreeMap<u64, Option<Vec<u8>>>>;

/// Checks that no operation that started without a majority succeeded. Returns the number of
/// checked periods.
pub fn successes_without_majority(
    injected: &[InjectedFault],
    reports: &[ClientReport],
    violations: &mut Vec<String>,
) -> u64 {
    let mut windows = 0;
    for injected in injected {
        let fault = &injected.planned.fault;
        if !fault.kind.takes_majority() || injected.skipped.is_some() {
            continue;
        }
        let from = injected.begun + MAJORITY_LOST_GRACE;
        if from >= injected.ended {
            continue;
        }
        windows += 1;
        let replies = reports.iter().flat_map(|report| &report.replies);
        let wrong = replies.filter(|(_, reply)| {
            let sent = reply.at.checked_sub(reply.took).unwrap_or(reply.at);
            let answered = matches!(reply.kind, ReplyKind::Read | ReplyKind::Written);
            answered && sent >= from && reply.at < injected.ended
        });
        let wrong = wrong.count();
        if wrong > 0 {
            violations.push(format!(
                "{wrong} requests succeeded although there was no majority ({fault}, at {:.3} s)",
                injected.planned.at.as_secs_f64()
            ));
        }
    }
    windows
}

/// Reads every key through every node, and records the reads.
///
/// # Errors
///
/// If a key cannot be read in time.
pub async fn read_everywhere(
    cluster: &Cluster,
    keys: &[Vec<u8>],
    recorder: &Recorder,
) -> anyhow::Result<Contents> {
    let mut contents = Contents::new();
    for node in cluster.nodes() {
        let address = cluster.resp_address(node);
        let read = read_all(node, address, keys, recorder).await;
        for (key, value) in read.with_context(|| format!("reading through node {node}"))? {
            contents.entry(key).or_default().insert(node, value);
        }
    }
    Ok(contents)
}

/// Checks that all nodes return the same values.
pub fn compare(contents: &Contents, violations: &mut Vec<String>) {
    for (key, values) in contents {
        let different: BTreeSet<&Option<Vec<u8>>> = values.values().collect();
        if different.len() > 1 {
            let values: Vec<String> = values
                .iter()
                .map(|(node, value)| format!("node {node} {}", excerpt(value)))
                .collect();
            violations.push(format!("key {}: {}", key.escape_ascii(), values.join(", ")));
        }
    }
}

fn excerpt(value: &Option<Vec<u8>>) -> String {
    match value {
        None => "nothing".to_owned(),
        Some(value) => value[..value.len().min(24)].escape_ascii().to_string(),
    }
}

/// Sums over all counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterTotals {
    /// Number of counters.
    pub counters: u64,
    /// Acknowledged increments.
    pub acknowledged: u64,
    /// Increments of unknown outcome.
    pub unknown: u64,
    /// Sum of the counters' values.
    pub found: i64,
}

/// Checks the counters' values against the recorded increments.
pub fn count(
    contents: &Contents,
    reports: &[ClientReport],
    violations: &mut Vec<String>,
) -> CounterTotals {
    let mut counters: BTreeMap<&[u8], CounterIncrements> = BTreeMap::new();
    for (key, known) in reports.iter().flat_map(|report| &report.increments) {
        let all = counters.entry(key).or_default();
        all.sums.extend(&known.sums);
        all.unknown += known.unknown;
    }
    let mut counted = CounterTotals::default();
    for (key, CounterIncrements { sums, unknown }) in counters {
        let values =
            contents.get(key).and_then(|values| values.values().next()).and_then(Option::as_ref);
        let text = values.map_or("0", |value| std::str::from_utf8(value).unwrap_or("no text"));
        let key = key.escape_ascii();
        let Ok(found) = text.parse::<i64>() else {
            violations.push(format!("counter {key} holds {text:?}, which is not a number"));
            continue;
        };
        let excess = found - sums.len() as i64;
        if excess < 0 {
            violations.push(format!("counter {key}: {} acknowledged are missing", -excess));
        }
        if excess > unknown as i64 {
            let doubled = excess - unknown as i64;
            violations.push(format!("counter {key}: at least {doubled} counted twice"));
        }
        let different: BTreeSet<i64> = sums.iter().copied().collect();
        if different.len() < sums.len() {
            let repeated = sums.len() - different.len();
            violations.push(format!("counter {key}: {repeated} sums were returned twice"));
        }
        counted.counters += 1;
        counted.acknowledged += sums.len() as u64;
        counted.unknown += unknown;
        counted.found += found;
    }
    counted
}

/// The longest time without an acknowledged write of a shard.
#[derive(Clone, Debug)]
pub struct ShardGap {
    /// The shard.
    pub shard: u32,
    /// The gap.
    pub gap: Gap,
}

/// The longest time without an acknowledged write over all shards, from `from` to `to`.
pub fn longest_shard_gap(
    reports: &[ClientReport],
    shards: u32,
    from: Instant,
    to: Instant,
) -> ShardGap {
    let mut moments: Vec<Vec<Instant>> = vec![Vec::new(); shards as usize];
    for (shard, reply) in reports.iter().flat_map(|report| &report.replies) {
        if reply.kind == ReplyKind::Written && (from..=to).contains(&reply.at) {
            moments[*shard as usize].push(reply.at);
        }
    }
    let gaps = (0..shards).zip(moments).map(|(shard, moments)| {
        let gap = longest_gap(moments, from, to);
        ShardGap { shard, gap }
    });
    gaps.max_by_key(|gap| gap.gap.length).unwrap_or(ShardGap { shard: 0, gap: Gap::NONE })
}

/// All replies.
pub fn replies(reports: &[ClientReport]) -> impl Iterator<Item = &ReplyRecord> {
    reports.iter().flat_map(|report| &report.replies).map(|(_, reply)| reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::chaos::fault::{Fault, Kind, Severity, Victims};
    use crate::faults::chaos::schedule::PlannedFault;

    fn counted(sums: &[i64], unknown: u64, found: &str) -> Vec<String> {
        let known = CounterIncrements { sums: sums.to_vec(), unknown };
        let increments = BTreeMap::from([(b"n".to_vec(), known)]);
        let reports = ClientReport { increments, ..ClientReport::default() };
        let values = BTreeMap::from([(1, Some(found.as_bytes().to_vec()))]);
        let mut violations = Vec::new();
        count(&BTreeMap::from([(b"n".to_vec(), values)]), &[reports], &mut violations);
        violations
    }

    #[test]
    fn lost_and_doubled_increments_are_found() {
        assert!(counted(&[1, 2], 0, "2").is_empty());
        assert!(counted(&[1, 3], 1, "3").is_empty(), "the unknown increment took effect");
        assert!(counted(&[1, 2], 1, "2").is_empty(), "the unknown increment did not take effect");
        assert!(counted(&[1, 2, 3], 0, "2")[0].contains("missing"));
        assert!(counted(&[1, 2], 0, "3")[0].contains("twice"));
        assert!(counted(&[1, 1], 0, "2")[0].contains("returned twice"));
        assert!(counted(&[1], 0, "one")[0].contains("not a number"));
    }

    #[test]
    fn disagreement_between_nodes_is_found() {
        let values = |one: &[u8], other: Option<&[u8]>| {
            let nodes = BTreeMap::from([(1, Some(one.to_vec())), (2, other.map(<[u8]>::to_vec))]);
            let mut violations = Vec::new();
            compare(&BTreeMap::from([(b"k".to_vec(), nodes)]), &mut violations);
            violations.len()
        };
        assert_eq!(values(b"a", Some(b"a")), 0);
        assert_eq!(values(b"a", Some(b"b")), 1);
        assert_eq!(values(b"a", None), 1);
    }

    #[test]
    fn successes_without_a_majority_are_found() {
        let begun = Instant::now();
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let fault = Fault { kind: Kind::Scatter, victims: Victims::All, severity: Severity::None };
        let planned = PlannedFault { at: Duration::ZERO, length: Duration::from_secs(5), fault };
        let (victims, skipped) = (BTreeSet::new(), None);
        let injected = InjectedFault { planned, victims, begun, ended: at(5_000), skipped };
        let wrong = |sent: u64, answered: u64, kind: ReplyKind| {
            let took = Duration::from_millis(answered - sent);
            let reply = ReplyRecord { at: at(answered), took, kind };
            let reports = ClientReport { replies: vec![(0, reply)], ..ClientReport::default() };
            let mut violations = Vec::new();
            let windows = successes_without_majority(
                std::slice::from_ref(&injected),
                &[reports],
                &mut violations,
            );
            assert_eq!(windows, 1);
            violations.len()
        };
        assert_eq!(wrong(2_000, 2_100, ReplyKind::Written), 1);
        assert_eq!(wrong(2_000, 2_100, ReplyKind::Read), 1);
        assert_eq!(wrong(2_000, 2_100, ReplyKind::NoEffect), 0);
        assert_eq!(wrong(500, 2_000, ReplyKind::Written), 0, "sent while the lease may last");
        assert_eq!(wrong(4_000, 5_100, ReplyKind::Written), 0, "answered after the end");
    }
}
