//! Unions, intersections and differences of sets and sorted sets, one member at a time.
//!
//! A member has the same key in every tree [`BY_NAME`], so the sets are read side by side, and only one path through each
//! is in memory. A set that is much larger than the result can be is searched instead.

use super::scan::{BY_NAME, count_of};
use crate::call::{Collection, Run, RunError, RunResult};
use bytes::Bytes;
use flotilla_shard::collection::Item;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A search in a tree costs about as much as reading this many of its items in order.
const ITEMS_PER_SEARCH: u64 = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Intersection,
    Difference,
}

type Items<'c> = Box<dyn Iterator<Item = Result<Item, RunError>> + 'c>;

/// The items of several sets in the order of their keys, and of the sets for equal keys.
struct Merged<'c> {
    rests: Vec<Items<'c>>,
    /// The next item of each set: its key, the index of the set, and its value.
    next: BinaryHeap<Reverse<(Bytes, usize, Bytes)>>,
}

impl<'c> Merged<'c> {
    fn of<'a: 'c>(sets: impl IntoIterator<Item = &'c Collection<'a>>) -> Result<Self, RunError> {
        let mut merged = Merged { rests: Vec::new(), next: BinaryHeap::new() };
        for (index, set) in sets.into_iter().enumerate() {
            merged.rests.push(Box::new(set.items(BY_NAME, 0..set.len(BY_NAME), false)));
            merged.advance(index)?;
        }
        Ok(merged)
    }

    fn advance(&mut self, index: usize) -> RunResult {
        let item = self.rests[index].next().transpose()?;
        self.next.extend(item.map(|item| Reverse((item.key, index, item.value))));
        Ok(())
    }

    /// Takes the next item with the index of its set, unless its key is greater than `last`.
    fn take(&mut self, last: Option<&Bytes>) -> Result<Option<(usize, Item)>, RunError> {
        if self.next.peek().zip(last).is_some_and(|(Reverse((key, ..)), last)| key > last) {
            return Ok(None);
        }
        let Some(Reverse((key, index, value))) = self.next.pop() else { return Ok(None) };
        self.advance(index)?;
        Ok(Some((index, Item { key, value })))
    }
}

/// Sets in which ascending keys are looked up.
enum Lookup<'c, 'a> {
    Searched(&'c Collection<'a>),
    Read(Merged<'c>),
}

impl Lookup<'_, '_> {
    fn get(&mut self, key: &Bytes) -> Result<Option<Bytes>, RunError> {
        match self {
            Lookup::Searched(set) => set.get(BY_NAME, key),
            Lookup::Read(merged) => {
                while let Some((_, item)) = merged.take(Some(key))? {
                    if item.key == *key {
                        return Ok(Some(item.value));
                    }
                }
                Ok(None)
            }
        }
    }
}

/// The members of the result of an operation, in the order of [`BY_NAME`].
pub struct Combined<'c, 'a> {
    operation: Operation,
    candidates: Merged<'c>,
    filters: Vec<Lookup<'c, 'a>>,
    /// The values of the last member in the other sets that have it, with their indexes, which ascend.
    pub other_values: Vec<(usize, Bytes)>,
}

impl<'c, 'a> Combined<'c, 'a> {
    /// Combines `sets`, of which there is at least one. An intersection is cheapest if the first is the smallest.
    pub fn of(operation: Operation, sets: &'c [Collection<'a>]) -> Result<Self, RunError> {
        let (read, others) =
            sets.split_at(if operation == Operation::Union { sets.len() } else { 1 });
        let read_max = count_of(&sets[0]).saturating_mul(ITEMS_PER_SEARCH);
        let (mut filters, mut excluded) = (Vec::new(), Vec::new());
        for set in others {
            match operation {
                _ if set.len(BY_NAME) > read_max => filters.push(Lookup::Searched(set)),
                Operation::Difference => excluded.push(set),
                _ => filters.push(Lookup::Read(Merged::of([set])?)),
            }
        }
        if !excluded.is_empty() {
            filters.insert(0, Lookup::Read(Merged::of(excluded)?));
        }
        Ok(Combined { operation, candidates: Merged::of(read)?, filters, other_values: Vec::new() })
    }

    /// The next member: the index of the first set that has it, and its item there.
    pub fn next_member(&mut self, run: &Run<'_>) -> Result<Option<(usize, Item)>, RunError> {
        'members: while let Some((first, item)) = self.candidates.take(None)? {
            run.check()?;
            self.other_values.clear();
            while let Some((index, same)) = self.candidates.take(Some(&item.key))? {
                self.other_values.push((index, same.value));
            }
            for (index, filter) in (1..).zip(&mut self.filters) {
                run.check()?;
                match (filter.get(&item.key)?, self.operation) {
                    (None, Operation::Difference) => {}
                    (None, _) | (_, Operation::Difference) => continue 'members,
                    (Some(value), _) => self.other_values.push((index, value)),
                }
            }
            return Ok(Some((first, item)));
        }
        Ok(None)
    }

    /// Counts the members, up to `limit` unless that is 0.
    pub fn count(mut self, run: &Run<'_>, limit: u64) -> Result<u64, RunError> {
        let mut count = 0;
        while (limit == 0 || count < limit) && self.next_member(run)?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

impl Operation {
    /// A lower bound for the result, of a `size` that is a sum over the members of a set.
    pub fn size_min(self, sets: &[Collection<'_>], size: fn(&Collection<'_>) -> u64) -> u64 {
        let sizes = sets.iter().map(size);
        match self {
            Operation::Union => sizes.max().unwrap_or(0),
            Operation::Intersection if sets.len() > 1 => 0,
            _ => sizes.reduce(u64::saturating_sub).unwrap_or(0),
        }
    }
}
