//! Unions, intersections and differences of sorted sets and plain sets.
//!
//! Floating-point sums depend on the order of addition, so scores are added in Redis's order: from
//! the smallest set to the largest.

use super::layout::{ScoredMember, SortedSet, score_of_value};
use super::listing::Listing;
use crate::call::{Collection, Run, RunError, RunResult, StoredValue};
use crate::commands::collections::arguments::at_least;
use crate::commands::collections::scan::BY_NAME;
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind};
use std::collections::HashMap;

const NOT_A_WEIGHT: CommandError = CommandError::fixed("ERR weight value is not a float");

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Intersection,
    Difference,
}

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

/// An input set with its weight. It may be a sorted set or a plain set, whose trees of members
/// differ only in the values.
struct Input<'a> {
    set: Option<Collection<'a>>,
    weight: f64,
}

impl<'a> Input<'a> {
    fn open(run: &Run<'a>, index: usize) -> Result<Input<'a>, RunError> {
        let set = match run.find(&run.key(index)?)? {
            StoredValue::Absent => None,
            StoredValue::Collection(set) if matches!(set.kind(), Kind::Set | Kind::SortedSet) => {
                Some(set)
            }
            _ => return Err(CommandError::WRONG_TYPE.into()),
        };
        Ok(Input { set, weight: 1.0 })
    }

    fn len(&self) -> u64 {
        self.set.as_ref().map_or(0, |set| set.len(BY_NAME))
    }

    fn items(&self) -> impl Iterator<Item = Result<Item, RunError>> {
        self.set.iter().flat_map(|set| set.items(BY_NAME, 0..set.len(BY_NAME), false))
    }

    /// The member of an item of this input, with its weighted score.
    fn weighted(&self, item: &Item) -> ScoredMember {
        let ScoredMember { member, score } = ScoredMember::of_member_item(item);
        ScoredMember { member, score: number_or_zero(score * self.weight) }
    }

    /// This input's weighted score for an item of another input, if it has that member. The score
    /// may be NaN.
    fn score(&self, item: &Item) -> Result<Option<f64>, RunError> {
        let Some(set) = &self.set else { return Ok(None) };
        Ok(set.get(BY_NAME, &item.key)?.map(|value| score_of_value(&value) * self.weight))
    }
}

/// The parsed arguments of a union, intersection or difference.
struct Query<'a> {
    operation: Operation,
    /// The input sets; at least one.
    inputs: Vec<Input<'a>>,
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
        let inputs = keys.clone().map(|index| Input::open(run, index)).collect::<Result<_, _>>()?;
        let mut query = Query { operation, inputs, aggregate: SUM, with_scores: false, limit: 0 };
        let mut at = keys.end;
        while at < run.arguments.len() {
            at += 1 + query.read_option(run, at, output)?;
        }
        if operation != Operation::Difference {
            query.inputs.sort_by_key(Input::len);
        }
        Ok(query)
    }

    /// Reads the option at `at`; returns the number of its values.
    fn read_option(&mut self, run: &Run<'_>, at: usize, output: Output) -> Result<usize, RunError> {
        let values = run.arguments.len() - at - 1;
        let combines = self.operation != Operation::Difference && output != Output::Counted;
        if combines && run.is(at, "weights") && values >= self.inputs.len() {
            for (input, text) in self.inputs.iter_mut().zip(run.arguments.iter_from(at + 1)) {
                input.weight = parse_double(text).ok_or(NOT_A_WEIGHT)?;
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
        let mut members = Vec::new();
        match self.operation {
            Operation::Union => members = self.union(run)?,
            _ => self.filter_first(run, |scored| members.push(scored)).map(drop)?,
        }
        members.sort_unstable_by(ScoredMember::order);
        Ok(members)
    }

    fn union(&self, run: &Run<'_>) -> Result<Vec<ScoredMember>, RunError> {
        let mut totals: HashMap<Bytes, f64> = HashMap::new();
        for input in &self.inputs {
            for item in input.items() {
                run.check()?;
                let ScoredMember { member, score } = input.weighted(&item?);
                let combine = |total: &mut f64| *total = (self.aggregate)(*total, score);
                totals.entry(member).and_modify(combine).or_insert(score);
            }
        }
        Ok(totals.into_iter().map(|(member, score)| ScoredMember { member, score }).collect())
    }

    /// Passes on the members of the first input that are in all others, or for a difference in none.
    /// Returns their number.
    fn filter_first(
        &self,
        run: &Run<'_>,
        mut keep: impl FnMut(ScoredMember),
    ) -> Result<u64, RunError> {
        let (first, others) = (&self.inputs[0], &self.inputs[1..]);
        let mut kept = 0;
        'members: for item in first.items() {
            let item = item?;
            let mut scored = first.weighted(&item);
            for other in others {
                run.check()?;
                match (other.score(&item)?, self.operation) {
                    (None, Operation::Difference) => {}
                    (None, _) | (_, Operation::Difference) => continue 'members,
                    (Some(score), _) => scored.score = (self.aggregate)(scored.score, score),
                }
            }
            keep(scored);
            kept += 1;
            if kept == self.limit {
                break;
            }
        }
        Ok(kept)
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
    let members = Query::read(run, operation, Output::Stored)?.result(run)?;
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    SortedSet::store(run, &destination, &members, event)
}

pub fn zintercard(run: &mut Run<'_>) -> RunResult {
    let query = Query::read(run, Operation::Intersection, Output::Counted)?;
    let count = query.filter_first(run, drop)?;
    run.replies().integer(count as i64);
    Ok(())
}
