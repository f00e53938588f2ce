//! Reads the pins of a read point, and lays the rows over them that committed transactions still owed at its moment.
//!
//! What is absent: the limits of a page once owed rows are added, and the check of the caller's ranges (both in the parent).

use super::ReadPointError;
use super::pin::ShardPin;
use crate::route::scan::{Page, PageOptions, remaining, unexpected};
use bytes::Bytes;
use flotilla_shard::{Answer, Entry, KeyRange, OwedRow, ReadPointStep, pages};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::time::Instant;

/// The pins of one moment.
#[derive(Default)]
pub(super) struct PinnedRanges {
    /// In the order of their ranges, which are disjoint.
    pins: Vec<ShardPin>,
    owed: BTreeMap<Bytes, Option<Entry>>,
}

impl PinnedRanges {
    pub(super) fn new(pins: Vec<ShardPin>, owed: Vec<OwedRow>) -> PinnedRanges {
        // Copy, since a slice would keep a whole log entry or frame in memory.
        let copy = |(key, entry): OwedRow| {
            let entry = entry.map(|it| Entry { value: Bytes::copy_from_slice(&it.value), ..it });
            (Bytes::copy_from_slice(&key), entry)
        };
        PinnedRanges { pins, owed: owed.into_iter().map(copy).collect() }
    }

    /// The position of the last pin whose first key passes `is_low`.
    fn last_pin(&self, is_low: impl Fn(&[u8]) -> bool) -> Result<usize, ReadPointError> {
        let after = self.pins.partition_point(|pin| is_low(&pin.range.start));
        after.checked_sub(1).ok_or(ReadPointError::Outside)
    }

    pub(super) async fn get_many(
        &self,
        keys: Vec<Bytes>,
        keys_only: bool,
        deadline: Instant,
    ) -> Result<Vec<Option<Entry>>, ReadPointError> {
        let mut values = vec![None; keys.len()];
        let mut by_pin: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (index, key) in keys.iter().enumerate() {
            let key = pages::position(key);
            match self.owed.get(key) {
                Some(owed) => values[index] = owed.clone(),
                None => by_pin.entry(self.last_pin(|start| start <= key)?).or_default().push(index),
            }
        }
        let mut reads = Vec::new();
        for (at, indexes) in &by_pin {
            let keys: Vec<Bytes> = indexes.iter().map(|index| keys[*index].clone()).collect();
            let (pin, step) =
                (&self.pins[*at], move |applied| ReadPointStep::Get { applied, keys, keys_only });
            reads.push(pin.read(pin.range.clone(), step, deadline));
        }
        let answers = try_join_all(reads).await?;
        for (indexes, answer) in by_pin.into_values().zip(answers) {
            let Answer::Values(found) = answer else { unexpected(&answer) };
            indexes.into_iter().zip(found).for_each(|(index, value)| values[index] = value);
        }
        Ok(values)
    }

    /// The next rows of `range`, which is not empty.
    pub(super) async fn page(
        &self,
        range: &KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> Result<Page, ReadPointError> {
        let PageOptions { rows_max, bytes_max, reverse, keys_only } = options;
        let at = self.last_pin(|start| match reverse {
            true => range.end.as_ref().is_none_or(|end| start < &end[..]),
            false => start <= &range.start[..],
        })?;
        let part = range.clip(&self.pins[at].range).ok_or(ReadPointError::Outside)?;
        let step =
            move |applied| ReadPointStep::Page { applied, rows_max, bytes_max, reverse, keys_only };
        let answer = self.pins[at].read(part.clone(), step, deadline).await?;
        let Answer::Page { mut rows, rest } = answer else { unexpected(&answer) };
        let read = rest.as_ref().map_or(Some(part.clone()), |rest| part.without(rest));
        if let Some(read) = read.filter(|read| !self.owed.is_empty() && !read.is_empty()) {
            rows.retain(|(key, _)| !self.owed.contains_key(key));
            let owed = self.owed.range::<[u8], _>(read.bounds());
            rows.extend(owed.filter_map(|(key, entry)| Some((key.clone(), entry.clone()?))));
            rows.sort_by(|a, b| if reverse { b.0.cmp(&a.0) } else { a.0.cmp(&b.0) });
        }
        Ok(Page { rows, rest: remaining(range, &part, rest, reverse) })
    }
}
