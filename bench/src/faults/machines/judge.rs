//! The checks of a history. Each returns a summary, or the first violation.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::event::{Event, Record};
use super::program::MEMORY_MEBIBYTES;
use super::testbed::SURVIVOR;

/// How far the median of the last third of a run may exceed the peak before it.
const MEBIBYTES_GROWTH_MAX: u64 = 8;
const DESCRIPTORS_GROWTH_MAX: u64 = 4;
/// Up to this size, growth comes from caches and buffers that are still filling.
const WARM_MEBIBYTES: u64 = 48;

type Judge = fn(&[Record]) -> Result<String>;

pub const JUDGES: [(&str, Judge); 5] = [
    ("copies", copies),
    ("commands", commands),
    ("calls", calls),
    ("lock", lock),
    ("usage", usage),
];

/// All copies have the same state at the same index, and apply without gaps.
fn copies(history: &[Record]) -> Result<String> {
    let (mut digests, mut last, mut restores) = (BTreeMap::new(), BTreeMap::new(), 0);
    for &(node, event) in history {
        let (index, digest) = match event {
            Event::Applied { index, digest, .. } => {
                let previous = last.insert(node, index).unwrap_or(0);
                // A new copy begins at 1.
                ensure!([1, previous + 1].contains(&index), "node {node} jumps to index {index}");
                (index, digest)
            }
            Event::Restored { index, digest } => {
                last.insert(node, index);
                restores += 1;
                (index, digest)
            }
            Event::Read { index, digest } => (index, digest),
            _ => continue,
        };
        ensure!(
            *digests.entry(index).or_insert(digest) == digest,
            "node {node} differs at {index}"
        );
    }
    Ok(format!("equal at {} indexes, with {restores} restored snapshots", digests.len()))
}

/// An acknowledged command is applied once, a refused one never, and any other at most once.
fn commands(history: &[Record]) -> Result<String> {
    let mut indexes = BTreeMap::new();
    for (_, event) in history {
        if let Event::Applied { command, index, .. } = *event {
            ensure!(
                *indexes.entry(command).or_insert(index) == index,
                "{command} is applied twice"
            );
        }
    }
    let (mut acknowledged, mut refused, mut highest) = (0, 0, 0);
    // A run that was cut short may end between the acknowledgement of a command and its application.
    let applied = indexes.values().copied().max().unwrap_or(0);
    for &(node, event) in history {
        match event {
            Event::Executed { command, index } => {
                ensure!(
                    index > applied || indexes.get(&command) == Some(&index),
                    "{command} is lost"
                );
                (acknowledged, highest) = (acknowledged + 1, index.max(highest));
            }
            Event::Refused { command } => {
                ensure!(!indexes.contains_key(&command), "{command} was refused, but is applied");
                refused += 1;
            }
            Event::Totals { index, .. } => {
                ensure!(index.min(applied) >= highest, "node {node} ends before index {highest}");
            }
            _ => {}
        }
    }
    Ok(format!("{acknowledged} acknowledged and applied once, {refused} refused and never applied"))
}

/// Each call counts once, and its repetitions return the first result.
fn calls(history: &[Record]) -> Result<String> {
    let (mut results, mut counts, mut repetitions) = (BTreeMap::new(), BTreeSet::new(), 0);
    for &(_, event) in history {
        match event {
            Event::Called { call, count } => match results.insert(call, count) {
                None => ensure!(counts.insert(count), "two calls have returned {count}"),
                Some(first) if first == count => repetitions += 1,
                Some(first) => bail!("{call} has returned {first}, and then {count}"),
            },
            Event::Totals { calls, .. } => {
                let is_dense = counts.iter().copied().eq(1..=calls);
                ensure!(is_dense, "{} calls have counted to {calls}", counts.len());
            }
            _ => {}
        }
    }
    Ok(format!("{} counted once, {repetitions} repeated with the same result", counts.len()))
}

/// In the order in which fenced writes took effect, no holder returns, and each has a higher token than the last.
fn lock(history: &[Record]) -> Result<String> {
    let mut writes = BTreeMap::new();
    for (_, event) in history {
        if let Event::Wrote { holder, token, count } = *event {
            ensure!(writes.insert(count, (holder, token)).is_none(), "two writes returned {count}");
        }
    }
    let (mut holders, mut last) = (BTreeSet::new(), (0, 0));
    for (count, &(holder, token)) in &writes {
        if (holder, token) != last {
            ensure!(holders.insert(holder), "write {count} is from a stale holder");
            ensure!(token > last.1, "token {token} follows {} at write {count}", last.1);
            last = (holder, token);
        }
    }
    let stale = history.iter().filter(|(_, event)| *event == Event::FencedOff).count();
    let (writes, holders) = (writes.len(), holders.len());
    Ok(format!("{writes} writes under {holders} rising tokens, {stale} stale holders refused"))
}

/// The process that is never killed keeps its memory bound, and stops growing.
fn usage(history: &[Record]) -> Result<String> {
    let samples = history.iter().filter_map(|record| match *record {
        (SURVIVOR, Event::Usage { mebibytes, descriptors }) => Some((mebibytes, descriptors)),
        _ => None,
    });
    let (memory, descriptors): (Vec<u64>, Vec<u64>) = samples.unzip();
    ensure!(memory.len() >= 3, "too few samples");
    let peak = memory.iter().copied().max().unwrap_or(0);
    ensure!(peak <= MEMORY_MEBIBYTES, "memory exceeds its bound with {peak} MiB");
    let memory = level(memory, WARM_MEBIBYTES, MEBIBYTES_GROWTH_MAX).context("memory grows")?;
    let descriptors = level(descriptors, 0, DESCRIPTORS_GROWTH_MAX).context("descriptors leak")?;
    Ok(format!("MiB {memory}; descriptors {descriptors}"))
}

/// The baseline is a peak, because a node needs less while its peers are down.
fn level(mut samples: Vec<u64>, warm: u64, growth_max: u64) -> Result<String> {
    let mut last_third = samples.split_off(samples.len() * 2 / 3);
    last_third.sort_unstable();
    let (peak, median) = (samples.into_iter().max().unwrap_or(0), last_third[last_third.len() / 2]);
    let summary = format!("{median} in the last third, up to {peak} before");
    ensure!(median <= warm.max(peak + growth_max), summary);
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::Event::*;
    use super::*;

    /// What the judges say against a correct history that ends with `last`.
    fn violations(last: Event) -> String {
        let usage = Usage { mebibytes: 30, descriptors: 20 };
        let events = [
            Applied { command: 7, index: 1, digest: 70 },
            Executed { command: 7, index: 1 },
            Called { call: 7, count: 1 },
            Wrote { holder: 7, token: 10, count: 1 },
            Wrote { holder: 8, token: 20, count: 2 },
            usage,
            usage,
            usage,
            last,
        ];
        let history = events.map(|event| (SURVIVOR, event));
        JUDGES.iter().filter_map(|(_, judge)| Some(judge(&history).err()?.to_string())).collect()
    }

    #[test]
    fn every_planted_violation_is_found() {
        assert_eq!(violations(Totals { index: 1, calls: 1 }), "");
        for (planted, expected) in [
            (Applied { command: 8, index: 1, digest: 80 }, "differs"),
            (Restored { index: 1, digest: 80 }, "differs"),
            (Read { index: 1, digest: 80 }, "differs"),
            (Applied { command: 8, index: 3, digest: 80 }, "jumps"),
            (Applied { command: 7, index: 2, digest: 80 }, "applied twice"),
            (Executed { command: 8, index: 1 }, "is lost"),
            (Refused { command: 7 }, "was refused"),
            (Totals { index: 0, calls: 1 }, "ends before"),
            (Called { call: 8, count: 1 }, "two calls"),
            (Called { call: 7, count: 2 }, "and then 2"),
            (Totals { index: 1, calls: 2 }, "counted to 2"),
            (Wrote { holder: 8, token: 20, count: 2 }, "two writes"),
            (Wrote { holder: 7, token: 10, count: 3 }, "stale holder"),
            (Wrote { holder: 9, token: 20, count: 3 }, "token 20 follows 20"),
            (Usage { mebibytes: 200, descriptors: 20 }, "exceeds its bound"),
            (Usage { mebibytes: 60, descriptors: 20 }, "memory grows"),
            (Usage { mebibytes: 30, descriptors: 30 }, "descriptors leak"),
        ] {
            let found = violations(planted);
            assert!(found.contains(expected), "{planted:?}: {found}");
        }
    }
}
