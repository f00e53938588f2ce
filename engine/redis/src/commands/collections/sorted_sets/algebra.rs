//! Unions, intersections and differences of sorted sets and plain sets.
//!
//! Floating-point sums depend on the order of addition, so scores are added in Redis's order: from
//! the smallest set to the largest.

use super::STORED_BYTES_MIN;
use super::layout::{ScoredMember, SortedSet, score_of_value};
use super::listing::Listing;
use crate::call::{Collection, Run, RunError, RunResult, StoredValue};
use crate::commands::collections::arguments::at_least;
use crate::commands::collections::merge::{Combined, Operation};
use crate::commands::collections::scan::{count_of, name_of};
use crate::commands::collections::sizes::check_stored;
use crate::commands::collections::sorter::Sorter;
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::Kind;

const NOT_A_WEIGHT: CommandError = CommandError::fixed("ERR weight value is not a float");

/// Whether the result is returned, stored or counted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Listed,
    Stored,
    Counted,
}

/// Combines two scores into one (`AGGREGATE`).
type Aggregate = fn(f64, f64) -> f64;

/// Replaces NaN by 0. NaN arises when opposite infinities are added, or an infinity has the
/// weight 0.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

const SUM: Aggregate = |total, score| number_or_zero(total + score);
const MIN: Aggregate = |total, score| if score < total { score } else { total };
const MAX: Aggregate = |total, score| if score > total { score } else { total };

/// Opens a sorted set or a plain set, whose trees of members differ only in the values.
fn open_input<'a>(run: &Run<'a>, index: usize) -> Result<Collection<'a>, RunError> {
    let key = run.key(index)?;
    match run.find(&key)? {
        StoredValue::Absent => Ok(run.create(&key, Kind::Set)),
        StoredValue::Collection(set) if matches!(set.kind(), Kind::Set | Kind::SortedSet) => {
            Ok(set)
        }
        _ => Err(CommandError::WRONG_TYPE.into()),
    }
}

/// The parsed arguments of a union, intersection or difference.
struct Query<'a> {
    operation: Operation,
    /// The input sets; at least one.
    inputs: Vec<Collection<'a>>,
    /// The weight of each input.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// `LIMIT`: an intersection stops after this many members; 0 for no limit.
    limit: u64,
}

impl<'a> Query<'a> {
    fn read(run: &Run<'a>, operation: Operation, output: Output) -> Result<Query<'a>, RunError> {
        let first = if output == Output::Stored { 3 } else { 2 };
        let number = run.integer(first - 1)?;
        if number < 1 {
            let name = String::from_utf8_lossy(run.arguments.get(0)).to_lowercase();
            let text = format!("ERR at least 1 input key is needed for '{name}' command");
            return Err(CommandError::request(text).into());
        }
        if number > (run.arguments.len() - first) as i64 {
            return Err(CommandError::SYNTAX.into());
        }
        let keys = first..first + number as usize;
        let inputs = keys.clone().map(|index| open_input(run, index)).collect::<Result<_, _>>()?;
        let weights = vec![1.0; keys.len()];
        let mut query =
            Query { operation, inputs, weights, aggregate: SUM, with_scores: false, limit: 0 };
        let mut at = keys.end;
        while at < run.arguments.len() {
            at += 1 + query.read_option(run, at, output)?;
        }
        if operation != Operation::Difference {
            let mut weighted: Vec<_> = query.inputs.into_iter().zip(query.weights).collect();
            weighted.sort_by_key(|(set, _)| count_of(set));
            (query.inputs, query.weights) = weighted.into_iter().unzip();
        }
        Ok(query)
    }

    /// Reads the option at `at`; returns the number of its values.
    fn read_option(&mut self, run: &Run<'_>, at: usize, output: Output) -> Result<usize, RunError> {
        let values = run.arguments.len() - at - 1;
        let combines = self.operation != Operation::Difference && output != Output::Counted;
        if combines && run.is(at, "weights") && values >= self.inputs.len() {
            for (weight, text) in self.weights.iter_mut().zip(run.arguments.iter_from(at + 1)) {
                *weight = parse_double(text).ok_or(NOT_A_WEIGHT)?;
            }
            Ok(self.inputs.len())
        } else if combines && run.is(at, "aggregate") {
            let known = [("sum", SUM), ("min", MIN), ("max", MAX)];
            let found = known.into_iter().find(|(name, _)| run.is(at + 1, name));
            self.aggregate = found.ok_or(CommandError::SYNTAX)?.1;
            Ok(1)
        } else if output == Output::Listed && run.is(at, "withscores") {
            self.with_scores = true;
            Ok(0)
        } else if output == Output::Counted && run.is(at, "limit") && values >= 1 {
            self.limit = at_least(run, at + 1, 0, "ERR LIMIT can't be negative")?;
            Ok(1)
        } else {
            Err(CommandError::SYNTAX.into())
        }
    }

    /// The members of the set operation's result, in result order.
    fn result(&self, run: &Run<'_>) -> Result<Vec<ScoredMember>, RunError> {
        let mut sorter = Sorter::new(run, usize::MAX, ScoredMember::order);
        sorter.check_count(self.operation.size_min(&self.inputs, count_of))?;
        let weighted = |index: usize, value: &[u8]| score_of_value(value) * self.weights[index];
        let mut members = Combined::of(self.operation, &self.inputs)?;
        while let Some((first, item)) = members.next_member(run)? {
            let mut score = number_or_zero(weighted(first, &item.value));
            for (index, value) in &members.other_values {
                // Only in a union does Redis replace NaN before it aggregates.
                let (other, is_union) =
                    (weighted(*index, value), self.operation == Operation::Union);
                score =
                    (self.aggregate)(score, if is_union { number_or_zero(other) } else { other });
            }
            sorter.add(ScoredMember { member: Bytes::copy_from_slice(name_of(&item)), score })?;
        }
        sorter.finish()
    }
}

/// `ZUNION`, `ZINTER` and `ZDIFF`.
pub fn list(run: &mut Run<'_>, operation: Operation) -> RunResult {
    let query = Query::read(run, operation, Output::Listed)?;
    let members = query.result(run)?;
    Listing::of(run, query.with_scores).write(
        run,
        members.len() as u64,
        members.into_iter().map(Ok),
    )
}

/// `ZUNIONSTORE`, `ZINTERSTORE` and `ZDIFFSTORE`.
pub fn store(run: &mut Run<'_>, operation: Operation) -> RunResult {
    let destination = run.key(1)?;
    let query = Query::read(run, operation, Output::Stored)?;
    check_stored(run, operation.size_min(&query.inputs, count_of) * STORED_BYTES_MIN)?;
    let members = query.result(run)?;
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    SortedSet::store(run, &destination, members.len() as u64, members.into_iter().map(Ok), event)
}

pub fn zintercard(run: &mut Run<'_>) -> RunResult {
    let query = Query::read(run, Operation::Intersection, Output::Counted)?;
    let count = Combined::of(query.operation, &query.inputs)?.count(run, query.limit)?;
    run.replies().integer(count as i64);
    Ok(())
}
