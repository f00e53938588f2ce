//! A linearizability checker for single keys.
//!
//! A history is linearizable if every operation can be assigned a moment between its call and its
//! return such that the operations, in this order, explain all results. An operation of unknown
//! outcome may have any later moment, or none. Keys are independent, so each is checked alone.
//!
//! * `recorded` has the operations as read, [`expiry`] adds the expiry of values to them.
//! * [`model`] defines the transitions of a key, [`search`] looks for a valid order, [`shrink`]
//!   reduces a violation to a few operations, [`reason`] explains it in words, and [`diagram`]
//!   draws it.
//! * [`plant`] falsifies a correct history to test the checker.
//!
//! What is absent: properties of several keys. Scans and atomicity of multi-key writes are not
//! checked, and [`Judgement`] counts them.

pub mod diagram;
pub mod expiry;
pub mod model;
pub mod plant;
pub mod reason;
mod recorded;
pub mod search;
pub mod shrink;

use std::collections::{BTreeSet, HashMap};

use crate::judge::history::{Action, HistoryError, Line};

pub use model::{Initially, KeyHistory};
pub use search::{Limits, SearchResult};
pub use shrink::Contradiction;

use recorded::RecordedCall;

/// Options of the checker.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Content of the keys before the history.
    pub initially: Initially,
    /// Limits of the search for each key.
    pub limits: Limits,
    /// Number of violations that are reduced to a contradiction.
    pub explained_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options { initially: Initially::Absent, limits: Limits::default(), explained_max: 3 }
    }
}

/// The result of checking a history.
#[derive(Debug, Default)]
pub struct Judgement {
    /// Number of checked operations.
    pub operations: usize,
    /// Operations of unknown outcome.
    pub unknown: usize,
    /// Number of clients.
    pub clients: usize,
    /// Number of keys.
    pub keys: usize,
    /// Maximum number of operations on one key.
    pub operations_per_key_max: usize,
    /// Scans, which are not checked.
    pub scans: usize,
    /// Writes of several keys, which are checked key by key.
    pub batches: usize,
    /// Counters with an unknown initial value, which are not checked.
    pub counters_skipped: usize,
    /// Keys that are not linearizable.
    pub violations: Vec<Violation>,
    /// Keys for which the search exceeded its limits, with their number of operations.
    pub gave_up: Vec<(String, usize)>,
}

/// A key that is not linearizable.
#[derive(Debug)]
pub struct Violation {
    /// The key.
    pub key: String,
    /// Number of operations on the key.
    pub operations: usize,
    /// The contradiction; `None` if there were more violations than [`Options::explained_max`].
    pub contradiction: Option<Contradiction>,
}

impl Judgement {
    /// True if all keys were checked and are linearizable.
    pub fn is_linearizable(&self) -> bool {
        self.violations.is_empty() && self.gave_up.is_empty()
    }
}

/// Checks the lines of a history.
///
/// # Errors
///
/// [`HistoryError`] with the number of a line whose fields do not match its operation.
pub fn judge(lines: &[(usize, Line)], options: Options) -> Result<Judgement, HistoryError> {
    let mut judgement = Judgement::default();
    let mut keys: HashMap<&str, Vec<RecordedCall>> = HashMap::new();
    let mut clients = BTreeSet::new();
    for (number, line) in lines {
        let number = *number;
        let action = line.action().map_err(|error| HistoryError::Line { number, error })?;
        clients.insert(line.c);
        match line.f.as_str() {
            "scan" => judgement.scans += 1,
            "batch" => judgement.batches += 1,
            _ => judgement.operations += 1,
        }
        if action != Action::Other {
            judgement.unknown += usize::from(line.is_unknown());
            keys.entry(&line.k).or_default().push(RecordedCall {
                call: line.call,
                ret: line.ret,
                unknown: line.is_unknown(),
                client: line.c,
                line: number,
                ttl: line.ttl,
                action,
            });
        }
    }
    judgement.clients = clients.len();
    judgement.keys = keys.len();
    // In the order of the file, so that the earliest contradiction is reported first.
    let mut keys: Vec<(&str, Vec<RecordedCall>)> = keys.into_iter().collect();
    keys.sort_by_key(|(_, calls)| calls[0].line);
    for (key, calls) in keys {
        judge_key(key, &calls, options, &mut judgement)?;
    }
    Ok(judgement)
}

fn judge_key(
    key: &str,
    calls: &[RecordedCall],
    options: Options,
    judgement: &mut Judgement,
) -> Result<(), HistoryError> {
    judgement.operations_per_key_max = judgement.operations_per_key_max.max(calls.len());
    let history = KeyHistory::new(key.to_owned(), calls, options.initially).map_err(|error| {
        HistoryError::Counter { number: error.line, key: key.to_owned(), value: error.value }
    })?;
    if history.is_counter && options.initially == Initially::Any {
        judgement.counters_skipped += 1;
        return Ok(());
    }
    match search::search(&history, options.limits) {
        SearchResult::Linearizable => {}
        SearchResult::GaveUp => judgement.gave_up.push((key.to_owned(), calls.len())),
        SearchResult::NotLinearizable => {
            let is_first = judgement.violations.len() < options.explained_max;
            let contradiction = is_first.then(|| shrink::shrink(&history));
            let (key, operations) = (key.to_owned(), calls.len());
            judgement.violations.push(Violation { key, operations, contradiction });
        }
    }
    Ok(())
}
