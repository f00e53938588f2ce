//! The watched ranges of one kind of watch, and the latest changes of their keys.
//!
//! Invariants:
//!
//! * Each span (a watched range) has all changes of its keys above its floor version. Dropping a
//!   change raises floors or removes spans.
//! * Changes are ordered by version, and within a version by key, each key once.

use super::WATCHED_FOR_MS;
use crate::codec;
use crate::codec::{DecodeError, Reader, Writer};
use crate::collection::Kind;
use crate::command::{Changes, Entry, Happened, KeyChange, Seen, WatchKind};
use crate::format::{FORMAT_21, Format};
use bytes::{Bytes, BytesMut};
use flotilla_mutation::all::{Mutation, planted};
use flotilla_storage::store::RowChange;
use flotilla_storage::{KeyRange, pages};
use std::collections::VecDeque;

/// Copied keys share buffers of this size, which saves an allocation for each write.
const KEY_BUFFER_BYTES: usize = 1 << 10;

/// The list of staged changes keeps room for this many between commands.
const STAGED_KEPT: usize = 16;

/// A trimmed list is shrunk once its spare capacity exceeds half of its length by this many changes.
const SPARE_CHANGES: usize = 64;

/// Maximum size of the newest changes that are included in a checkpoint, a snapshot, or a piece of
/// a handover.
const PASSED_BYTES_MAX: usize = 1 << 20;

/// From this many spans on, a new watch covers more than its own keys. Beyond four times as many, which
/// only handovers can cause, adjacent spans are merged.
const SPANS_MAX: usize = 256;

/// The number of neighbouring spans whose common prefix tells how densely they lie.
const NEIGHBOURS: usize = 16;

/// The watched ranges of a shard, and the latest changes of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Track {
    /// The watched ranges, in key order, without overlap.
    spans: Vec<Span>,
    changes: VecDeque<KeyChange>,
    bytes: usize,
    /// The changes of the command that is being applied.
    staged: Vec<Happened>,
    /// Spare room for the next keys.
    key_buffer: BytesMut,
}

/// Keys that are watched.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    range: KeyRange,
    floor: u64,
    until_ms: u64,
}

codec! { struct Span { range, floor, until_ms } }

impl Track {
    /// True while no key is watched.
    pub(super) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The watched keys.
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        self.spans.iter().map(|span| span.range.clone()).collect()
    }

    pub(super) fn is_watched(&self, key: &[u8]) -> bool {
        !self.places_of(key).is_empty()
    }

    /// The time until which all of `range` is watched; `None` if a part of it is not watched.
    pub(super) fn watched_until_ms(&self, range: &KeyRange) -> Option<u64> {
        let ends = self.spans[self.places_in(range)].iter().map(|span| span.until_ms);
        ends.min().filter(|_| self.has_all(range, u64::MAX))
    }

    /// The memory that the kept changes occupy.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The version of the newest change; 0 without one.
    pub(super) fn latest(&self) -> u64 {
        self.changes.back().map_or(0, |change| change.version)
    }

    /// Starts or renews keeping the changes of `range` after `version`. `shard` is the shard's
    /// whole range.
    pub(super) fn watch(
        &mut self,
        format: Format,
        range: &KeyRange,
        shard: &KeyRange,
        version: u64,
        stamp_ms: u64,
    ) {
        let gaps = KeyRange::gaps_between(self.spans.iter().map(|span| &span.range));
        let is_exact = self.spans.len() < SPANS_MAX;
        let range = if is_exact || format >= FORMAT_21 { range } else { shard };
        // New spans end at these bounds, or at other spans. Each new bound adds one span or gap.
        let bounds = match is_exact {
            true => range.clone(),
            false if self.spans.len() + gaps.len() + 2 > 4 * SPANS_MAX => shard.clone(),
            false => self.rounded(range).clip(shard).unwrap_or_else(|| range.clone()),
        };
        if format >= FORMAT_21 {
            // Otherwise a narrow watch would keep a wide one alive that has long ended.
            std::iter::once(&bounds.start).chain(&bounds.end).for_each(|key| self.cut_at(key));
        }
        let until_ms = stamp_ms.saturating_add(WATCHED_FOR_MS);
        let watched = self.places_in(range);
        self.spans[watched].iter_mut().for_each(|span| span.until_ms = until_ms);
        let touched = gaps.iter().filter(|gap| gap.clip(range).is_some());
        let new = touched.filter_map(|gap| gap.clip(&bounds));
        self.spans.extend(new.map(|range| Span { range: owned(&range), floor: version, until_ms }));
        self.join_spans();
    }

    /// `range`, with its bounds shortened to a length at which most spans fall together with their neighbours. Further
    /// watches of similar keys then need no new span, and keys with other prefixes stay unwatched.
    fn rounded(&self, range: &KeyRange) -> KeyRange {
        let common_length = |spans: &[Span]| {
            let (first, last) = (&spans[0].range.start, &spans[NEIGHBOURS - 1].range.start);
            first.iter().zip(last).take_while(|(one, other)| one == other).count()
        };
        let mut lengths: Vec<usize> =
            self.spans.chunks_exact(NEIGHBOURS).map(common_length).collect();
        lengths.sort_unstable();
        let length = lengths[SPANS_MAX / NEIGHBOURS / 2];
        let end = match &range.end {
            Some(end) if end.len() > length => KeyRange::prefix(end.slice(..length)).end,
            end => end.clone(),
        };
        KeyRange::new(range.start.slice(..length.min(range.start.len())), end)
    }

    /// Divides the span that has `key`, so that a span begins with it.
    fn cut_at(&mut self, key: &[u8]) {
        let at = self.first_behind(key);
        if let Some(lower) = self.spans.get_mut(at).filter(|span| span.range.start < key) {
            let start = Bytes::copy_from_slice(key);
            let end = lower.range.end.replace(start.clone());
            let upper = Span { range: KeyRange { start, end }, ..*lower };
            self.spans.insert(at + 1, upper);
        }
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
            let before = self.spans.len();
            self.spans.retain(|span| span.until_ms > to_ms);
            if self.spans.len() < before {
                self.drop_unwatched_changes();
            }
            self.free_if_empty();
        }
    }

    fn drop_unwatched_changes(&mut self) {
        let changes = std::mem::take(&mut self.changes).into_iter();
        self.changes =
            changes.filter(|change| !self.places_changed_by(change).is_empty()).collect();
        self.changes.shrink_to_fit();
        self.bytes = self.changes.iter().map(KeyChange::bytes).sum();
    }

    fn free_if_empty(&mut self) {
        if self.is_empty() {
            *self = Track::default();
        }
    }

    /// Copies what a watch of `kind` reports of `change`; slices would pin whole log entries in
    /// memory. Version 0 in a row is a placeholder for the version of its command.
    pub(super) fn stage(&mut self, kind: WatchKind, change: &RowChange) {
        let (key, row) = match change {
            RowChange::Put { key, value, expires_at_ms, flags } => {
                (key, Some((value, *flags, 0, *expires_at_ms)))
            }
            RowChange::Restore { key, row } => {
                (key, Some((&row.value, row.flags, row.version, row.expires_at_ms)))
            }
            RowChange::Delete { key } => (key, None),
            RowChange::DeleteRange(range) => {
                if !self.places_in(range).is_empty() {
                    self.staged.push(Happened::Cleared(owned(range)));
                }
                return;
            }
        };
        let is_omitted = kind == WatchKind::Expiries && matches!(row, Some((.., None)));
        if is_omitted || !self.is_watched(key) || pages::is_name(key) {
            return;
        }
        let has_values = kind == WatchKind::Values;
        // Programs keep the keys of their watches, and would pin shared buffers.
        let key = if has_values { Bytes::copy_from_slice(key) } else { self.buffered(key) };
        self.staged.push(match row {
            None => Happened::Deleted(key),
            Some((value, flags, version, expires_at_ms)) => {
                let value = if has_values { Bytes::copy_from_slice(value) } else { Bytes::new() };
                let kind = Kind::of(flags);
                Happened::Put(key, Entry { value, version, expires_at_ms, left_ms: None, kind })
            }
        });
    }

    fn buffered(&mut self, key: &[u8]) -> Bytes {
        if key.len() > KEY_BUFFER_BYTES / 8 {
            return Bytes::copy_from_slice(key);
        }
        if self.key_buffer.capacity() < key.len() {
            self.key_buffer = BytesMut::with_capacity(KEY_BUFFER_BYTES);
        }
        self.key_buffer.extend_from_slice(key);
        self.key_buffer.split().freeze()
    }

    /// Records the staged changes as those of the command with `version`.
    pub(super) fn commit(&mut self, version: u64) {
        if self.staged.len() > 1 {
            // Reversed, so that deduplication keeps the last change of each key.
            self.staged.reverse();
            self.staged.sort_by(|one, other| one.start().cmp(other.start()));
            self.staged.dedup_by(|earlier, last| earlier.start() == last.start());
        }
        for mut what in self.staged.drain(..) {
            if let Happened::Put(_, Entry { version: own @ 0, .. }) = &mut what {
                *own = version;
            }
            let change = KeyChange { version, what };
            self.bytes += change.bytes();
            self.changes.push_back(change);
        }
        self.staged.shrink_to(STAGED_KEPT);
    }

    /// Drops the oldest changes beyond `bytes_max`.
    pub(super) fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(change) = self.changes.pop_front()
        {
            self.bytes -= change.bytes();
            self.raise_floors(&change);
        }
        // Popping frees no capacity, and for small changes the capacity is most of the memory.
        let len = self.changes.len();
        if self.changes.capacity() > len + len / 2 + SPARE_CHANGES {
            self.changes.shrink_to(len + len / 4);
        }
        debug_assert!(self.bytes <= bytes_max, "only changes count towards the size");
    }

    fn places_changed_by(&self, change: &KeyChange) -> std::ops::Range<usize> {
        match &change.what {
            Happened::Cleared(range) => self.places_in(range),
            _ => self.places_of(change.start()),
        }
    }

    fn raise_floors(&mut self, dropped: &KeyChange) {
        let places = self.places_changed_by(dropped);
        self.spans[places].iter_mut().for_each(|span| span.floor = span.floor.max(dropped.version));
    }

    /// The spans and newest changes of `range`, limited in size, for a checkpoint, a snapshot or a
    /// handover.
    pub(super) fn newest_of(&self, range: &KeyRange) -> Track {
        let mut part = Track { spans: self.spans_in(range).collect(), ..Track::default() };
        let mut changes = self.changes.iter().rev();
        for change in changes.by_ref().filter_map(|change| change.clip(range)) {
            if part.bytes + change.bytes() > PASSED_BYTES_MAX {
                part.raise_floors(&change);
                break;
            }
            part.bytes += change.bytes();
            part.changes.push_front(change);
        }
        changes.for_each(|change| part.raise_floors(change));
        part
    }

    /// The spans, with floors that admit the loss of all changes.
    pub(super) fn without_changes(&self) -> Track {
        let mut track = Track { spans: self.spans.clone(), ..Track::default() };
        if !planted(Mutation::OmitChangesSilently) {
            self.changes.iter().for_each(|change| track.raise_floors(change));
        }
        track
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

    /// Drops the changes without raising any floor: a planted bug.
    pub(super) fn lose_changes(&mut self) {
        (self.changes, self.bytes) = (VecDeque::new(), 0);
    }

    /// Merges in another shard's history of `range`, whose keys are moving to this shard. This
    /// history must contain nothing about those keys yet.
    pub(super) fn absorb(&mut self, mut other: Track, range: &KeyRange) {
        other.keep(std::slice::from_ref(range));
        if other.is_empty() {
            return;
        }
        self.spans.extend(other.spans);
        self.join_spans();
        self.bytes += other.bytes;
        self.changes.extend(other.changes);
        let order = |one: &KeyChange, next: &KeyChange| {
            (one.version, one.start()).cmp(&(next.version, next.start()))
        };
        self.changes.make_contiguous().sort_by(order);
    }

    /// The next changes that a watcher at `seen` lacks, up to the change that reaches `bytes_max`.
    /// `version` is the shard's current version.
    pub(super) fn next(&self, seen: &Seen, version: u64, bytes_max: usize) -> Changes {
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

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.put(&self.spans);
        out.u32(self.changes.len() as u32);
        self.changes.iter().for_each(|change| out.put(change));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Track, DecodeError> {
        let spans = input.take()?;
        let mut changes = VecDeque::from(input.take::<Vec<KeyChange>>()?);
        changes.iter_mut().for_each(|change| change.what.detach());
        let bytes = changes.iter().map(KeyChange::bytes).sum();
        Ok(Track { spans, changes, bytes, ..Track::default() })
    }
}

/// A copy of `range` that does not pin a log entry in memory.
fn owned(range: &KeyRange) -> KeyRange {
    let end = range.end.as_deref().map(Bytes::copy_from_slice);
    KeyRange::new(Bytes::copy_from_slice(&range.start), end)
}

#[cfg(test)]
mod tests;
