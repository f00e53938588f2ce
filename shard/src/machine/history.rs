//! The latest changes of the keys that are watched. A shard without watchers keeps nothing.
//!
//! A log entry says which keys are watched, so all replicas keep their changes, and a new leader
//! can continue serving the watchers. How many changes a replica keeps is a local decision: no
//! outcome of a command depends on it.
//!
//! Invariants:
//!
//! * Each span (a watched range) has all changes of its keys above its floor version. Dropping a
//!   change raises floors or removes spans.
//! * Changes are ordered by version, and within a version by key, each key once.
//!
//! What is absent: watchers, and waiting for changes (`replica::watchers`).

use crate::codec;
use crate::codec::{DecodeError, Reader, Writer};
use crate::collection::Kind;
use crate::command::{Changes, Entry, Happened, KeyChange, Seen};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::store::RowChange;
use flotilla_storage::{KeyRange, pages};
use std::collections::VecDeque;

/// Keys stay watched for this long after a watcher last renewed the watch.
pub const WATCHED_FOR_MS: u64 = 3_600_000;

/// Maximum size of the newest changes that are included in a checkpoint, a snapshot, or a piece of
/// a handover.
const PASSED_BYTES_MAX: usize = 1 << 20;

/// From this many spans on, a new watch covers the whole shard. Beyond four times as many, which
/// only handovers can cause, adjacent spans are merged.
const SPANS_MAX: usize = 256;

/// The watched ranges of a shard, and the latest changes of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The watched ranges, in key order, without overlap.
    spans: Vec<Span>,
    changes: VecDeque<KeyChange>,
    bytes: usize,
}

/// Keys that are watched.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    range: KeyRange,
    floor: u64,
    until_ms: u64,
}

codec! { struct Span { range, floor, until_ms } }

impl History {
    /// True while no key is watched.
    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The watched keys.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        self.spans.iter().map(|span| span.range.clone()).collect()
    }

    pub(crate) fn is_watched(&self, key: &[u8]) -> bool {
        !self.places_of(key).is_empty()
    }

    /// The memory that the kept changes occupy.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The version of the newest change; 0 without one.
    pub(crate) fn latest(&self) -> u64 {
        self.changes.back().map_or(0, |change| change.version)
    }

    /// Starts or renews keeping the changes of `range` after `version`. `shard` is the shard's
    /// whole range.
    pub(super) fn watch(
        &mut self,
        range: &KeyRange,
        shard: &KeyRange,
        version: u64,
        stamp_ms: u64,
    ) {
        let range = if self.spans.len() < SPANS_MAX { range } else { shard };
        let until_ms = stamp_ms.saturating_add(WATCHED_FOR_MS);
        let watched = self.places_in(range);
        self.spans[watched].iter_mut().for_each(|span| span.until_ms = until_ms);
        let gaps = KeyRange::gaps_between(self.spans.iter().map(|span| &span.range));
        let new = gaps.iter().filter_map(|gap| gap.clip(range));
        self.spans.extend(new.map(|range| Span { range: owned(&range), floor: version, until_ms }));
        self.join_spans();
    }

    fn join_spans(&mut self) {
        self.spans.sort_by(|one, other| one.range.start.cmp(&other.range.start));
        let are_many = self.spans.len() > 4 * SPANS_MAX;
        self.spans.dedup_by(|next, span| {
            let is_alike = (span.floor, span.until_ms) == (next.floor, next.until_ms);
            let joined = span.range.adjoin(&next.range).filter(|_| is_alike || are_many);
            let (floor, until_ms) = (span.floor.max(next.floor), span.until_ms.max(next.until_ms));
            joined.map(|range| *span = Span { range, floor, until_ms }).is_some()
        });
    }

    /// The indexes of the spans that overlap `range`.
    fn places_in(&self, range: &KeyRange) -> std::ops::Range<usize> {
        let first = self.first_behind(&range.start);
        let begins_inside =
            |span: &Span| range.end.as_ref().is_none_or(|end| span.range.start < end);
        first..self.spans.partition_point(begins_inside).max(first)
    }

    fn places_of(&self, key: &[u8]) -> std::ops::Range<usize> {
        let at = self.first_behind(key);
        at..at + usize::from(self.spans.get(at).is_some_and(|span| span.range.start <= key))
    }

    /// The index of the first span that ends after `key`.
    fn first_behind(&self, key: &[u8]) -> usize {
        self.spans.partition_point(|span| span.range.end.as_ref().is_some_and(|end| end <= key))
    }

    /// Removes the spans that no watcher has renewed in time. Checks once per minute of the shard's
    /// clock.
    pub(super) fn advance(&mut self, from_ms: u64, to_ms: u64) {
        if !self.is_empty() && from_ms / 60_000 != to_ms / 60_000 {
            self.spans.retain(|span| span.until_ms > to_ms);
            self.free_if_empty();
        }
    }

    fn free_if_empty(&mut self) {
        if self.is_empty() {
            *self = History::default();
        }
    }

    /// Copies the `changes` of watched keys; slices would pin whole log entries in memory. Version
    /// 0 in a row is a placeholder for the version of its command.
    pub(super) fn watched(&self, changes: &[RowChange]) -> Vec<Happened> {
        if self.is_empty() {
            return Vec::new();
        }
        let is_watched = |key: &[u8]| self.is_watched(key) && !pages::is_name(key);
        let own = |key: &Bytes| is_watched(key).then(|| Bytes::copy_from_slice(key));
        let put = |key, (value, flags): (&Bytes, u8), version, expires_at_ms| {
            let (key, value) = (own(key)?, Bytes::copy_from_slice(value));
            Some(Happened::Put(
                key,
                Entry { value, version, expires_at_ms, left_ms: None, kind: Kind::of(flags) },
            ))
        };
        let watched = changes.iter().filter_map(|change| match change {
            RowChange::Put { key, value, expires_at_ms, flags } => {
                put(key, (value, *flags), 0, *expires_at_ms)
            }
            RowChange::Restore { key, row } => {
                put(key, (&row.value, row.flags), row.version, row.expires_at_ms)
            }
            RowChange::Delete { key } => own(key).map(Happened::Deleted),
            RowChange::DeleteRange(range) => {
                (!self.places_in(range).is_empty()).then(|| Happened::Cleared(owned(range)))
            }
        });
        watched.collect()
    }

    /// Records the watched changes of the command with `version`.
    pub(super) fn record(&mut self, version: u64, watched: Vec<Happened>) {
        // Iterate in reverse, so that deduplication keeps the last change of each key.
        let mut changes: Vec<_> =
            watched.into_iter().rev().map(|what| KeyChange { version, what }).collect();
        changes.sort_by(|one, other| one.start().cmp(other.start()));
        changes.dedup_by(|earlier, last| earlier.start() == last.start());
        for mut change in changes {
            if let Happened::Put(_, Entry { version: own @ 0, .. }) = &mut change.what {
                *own = version;
            }
            self.bytes += change.bytes();
            self.changes.push_back(change);
        }
    }

    /// Drops the oldest changes beyond `bytes_max`.
    pub(crate) fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(change) = self.changes.pop_front()
        {
            self.bytes -= change.bytes();
            self.raise_floors(&change);
        }
        debug_assert!(self.bytes <= bytes_max, "only changes count towards the size");
    }

    fn raise_floors(&mut self, dropped: &KeyChange) {
        let places = match &dropped.what {
            Happened::Cleared(range) => self.places_in(range),
            _ => self.places_of(dropped.start()),
        };
        self.spans[places].iter_mut().for_each(|span| span.floor = span.floor.max(dropped.version));
    }

    /// The spans and newest changes of `range`, limited in size, for a checkpoint, a snapshot or a
    /// handover.
    pub(crate) fn newest_of(&self, range: &KeyRange) -> History {
        let mut part = History { spans: self.spans_in(range).collect(), ..History::default() };
        let mut changes = self.changes.iter().rev().filter_map(|change| change.clip(range));
        for change in changes.by_ref() {
            if part.bytes + change.bytes() > PASSED_BYTES_MAX {
                part.raise_floors(&change);
                break;
            }
            part.bytes += change.bytes();
            part.changes.push_front(change);
        }
        changes.for_each(|change| part.raise_floors(&change));
        part
    }

    fn spans_in(&self, range: &KeyRange) -> impl Iterator<Item = Span> {
        let spans = self.spans[self.places_in(range)].iter();
        spans.filter_map(|span| Some(Span { range: span.range.clip(range)?, ..*span }))
    }

    /// Keeps only the watched spans and the changes within `ranges`, which are in key order.
    pub(super) fn keep(&mut self, ranges: &[KeyRange]) {
        self.spans = ranges.iter().flat_map(|range| self.spans_in(range)).collect();
        let parts = |change: KeyChange| ranges.iter().filter_map(move |range| change.clip(range));
        self.changes = std::mem::take(&mut self.changes).into_iter().flat_map(parts).collect();
        self.bytes = self.changes.iter().map(KeyChange::bytes).sum();
        self.free_if_empty();
    }

    /// Merges in another shard's history of `range`, whose keys are moving to this shard. This
    /// history must contain nothing about those keys yet.
    pub(super) fn absorb(&mut self, mut other: History, range: &KeyRange) {
        other.keep(std::slice::from_ref(range));
        if other.is_empty() {
            return;
        }
        self.spans.extend(other.spans);
        self.join_spans();
        if planted(Mutation::TakeWithoutChanges) {
            return;
        }
        self.bytes += other.bytes;
        self.changes.extend(other.changes);
        let order = |one: &KeyChange, next: &KeyChange| {
            (one.version, one.start()).cmp(&(next.version, next.start()))
        };
        self.changes.make_contiguous().sort_by(order);
    }

    /// The next changes that a watcher at `seen` lacks, up to the change that reaches `bytes_max`.
    /// `version` is the shard's current version.
    pub(crate) fn next(&self, seen: &Seen, version: u64, bytes_max: usize) -> Changes {
        if !seen.parts().all(|(range, seen)| seen <= version && self.has_all(&range, seen)) {
            return Changes::Gone;
        }
        let lowest = seen.parts().map(|(_, seen)| seen).min().unwrap_or(version);
        let first = self.changes.partition_point(|change| change.version <= lowest);
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for change in self.changes.range(first..) {
            if bytes >= bytes_max.max(1) {
                return Changes::Next { changes, through: None };
            }
            let before = changes.len();
            match &change.what {
                Happened::Cleared(range) => {
                    let lacking = seen.parts_in(range).filter(|(_, seen)| *seen < change.version);
                    let mut parts: Vec<KeyRange> = lacking.map(|(part, _)| part).collect();
                    parts.dedup_by(|next, part| {
                        part.adjoin(next).map(|both| *part = both).is_some()
                    });
                    changes.extend(parts.iter().filter_map(|part| change.clip(part)));
                }
                _ if seen.lacks(change.start(), change.version) => changes.push(change.clone()),
                _ => {}
            }
            bytes += changes[before..].iter().map(KeyChange::bytes).sum::<usize>();
        }
        Changes::Next { changes, through: Some(version) }
    }

    /// True if the history contains all changes of `range` after `version`.
    fn has_all(&self, range: &KeyRange, version: u64) -> bool {
        let mut spans = self.spans_in(range);
        let kept = spans.try_fold(KeyRange::empty(), |kept, span| {
            kept.adjoin(&span.range).filter(|_| span.floor <= version)
        });
        kept.is_some_and(|kept| kept.covers(range))
    }

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.put(&self.spans);
        out.u32(self.changes.len() as u32);
        self.changes.iter().for_each(|change| out.put(change));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<History, DecodeError> {
        let mut spans: Vec<Span> = input.take()?;
        spans.iter_mut().for_each(|span| span.range = owned(&span.range));
        let copy = |mut change: KeyChange| {
            match &mut change.what {
                Happened::Put(key, entry) => {
                    *key = Bytes::copy_from_slice(key);
                    entry.value = Bytes::copy_from_slice(&entry.value);
                }
                Happened::Deleted(key) => *key = Bytes::copy_from_slice(key),
                Happened::Cleared(range) => *range = owned(range),
            }
            change
        };
        let changes: VecDeque<_> = input.take::<Vec<_>>()?.into_iter().map(copy).collect();
        Ok(History { spans, bytes: changes.iter().map(KeyChange::bytes).sum(), changes })
    }
}

/// A copy of `range` that does not pin a log entry in memory.
fn owned(range: &KeyRange) -> KeyRange {
    let end = range.end.as_deref().map(Bytes::copy_from_slice);
    KeyRange::new(Bytes::copy_from_slice(&range.start), end)
}

#[cfg(test)]
mod tests;
