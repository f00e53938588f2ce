//! Gaps: key ranges of a shard that are known to have no row, so that scans can jump over the
//! tombstones in them.
//!
//! A scan that has passed many deleted keys in a row *announces* their range. From then on the
//! writer cuts every key that it puts out of the range. A scan *proves* the gap if it finds it
//! empty at a version that is not older than the announcement. Without writes in between, one
//! scan does both.
//!
//! Invariants:
//!
//! * No command after `Gap::since` has put a key of the gap, because the writer cuts gaps before
//!   its command becomes visible. So a proved gap is empty at all versions from `since` on.
//! * Checkpoints drop expired rows without a new version, and a view from before their freeze may
//!   still need those. So a view ignores the gaps that were proved after a later freeze.
//! * Gaps do not overlap, and any of them may be forgotten at any time.
//!
//! What is absent: finding and skipping them (`cursor`).

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use crate::range::KeyRange;
use crate::store::row::RowChange;

/// The most memory that the gaps of a shard take, unless there is only one.
const BYTES_MAX: usize = 64 << 10;

/// Memory of a gap beyond its keys.
const GAP_OVERHEAD_BYTES: usize = 128;

/// A point in the history of a shard's rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) version: u64,
    /// The number of memtables that were frozen until then.
    pub(crate) freezes: u64,
}

#[derive(Clone, Debug)]
struct Gap {
    start: Bytes,
    /// The first key after the gap.
    end: Bytes,
    since: Moment,
    is_proved: bool,
    /// About how many deleted keys the gap has. Those with the fewest are forgotten first.
    deletions: u64,
}

impl Gap {
    fn memory_bytes(&self) -> usize {
        GAP_OVERHEAD_BYTES + self.start.len() + self.end.len()
    }

    fn is_empty_at(&self, at: Moment) -> bool {
        self.is_proved && self.since.version <= at.version && self.since.freezes <= at.freezes
    }
}

/// The gaps of one shard.
#[derive(Debug)]
pub(crate) struct Gaps {
    by_start: BTreeMap<Bytes, Gap>,
    bytes: usize,
    /// The version of the last command that has cut the gaps. It may not be visible yet.
    version: u64,
}

impl Gaps {
    /// No gaps, for a shard at `version`.
    pub(crate) fn new(version: u64) -> Gaps {
        Gaps { by_start: BTreeMap::new(), bytes: 0, version }
    }

    /// Cuts out the stored keys that the command `version` is about to put.
    pub(crate) fn cut(&mut self, version: u64, changes: &[RowChange]) {
        self.version = version;
        if self.by_start.is_empty() {
            return;
        }
        for change in changes {
            if let RowChange::Put { key, .. } | RowChange::Restore { key, .. } = change
                && let Some(mut gap) = self.around(key).cloned()
            {
                self.remove(&gap);
                gap.deletions /= 2;
                self.insert(Gap { end: Bytes::copy_from_slice(key), ..gap.clone() });
                self.insert(Gap { start: KeyRange::successor(key), ..gap });
                self.shrink();
            }
        }
    }

    /// If `key` lies in a gap that is empty `at` that moment: the far bound of this gap and of
    /// those that adjoin it, in the direction of the scan.
    pub(crate) fn far_bound(&self, key: &[u8], at: Moment, reverse: bool) -> Option<Bytes> {
        let mut last = self.around(key).filter(|gap| gap.is_empty_at(at))?;
        let first = Excluded(&last.start[..]);
        let bounds = if reverse { (Unbounded, first) } else { (first, Unbounded) };
        let mut others = self.by_start.range::<[u8], _>(bounds);
        while let Some((_, gap)) = if reverse { others.next_back() } else { others.next() } {
            let adjoins = if reverse { gap.end == last.start } else { gap.start == last.end };
            if !adjoins || !gap.is_empty_at(at) {
                break;
            }
            last = gap;
        }
        Some(if reverse { last.start.clone() } else { last.end.clone() })
    }

    /// Records that a scan has found no row from the key `low` to the key `high`, both included.
    /// `seen` has the version of the scan, and the number of freezes until now.
    pub(crate) fn record(&mut self, (low, high): (&[u8], &[u8]), deletions: u64, seen: Moment) {
        let (start, end) = (Bytes::copy_from_slice(low), KeyRange::successor(high));
        let below_end = self.by_start.range::<[u8], _>((Unbounded, Included(high))).rev();
        let known = below_end.map(|(_, gap)| gap).take_while(|gap| gap.end > start);
        let (mut unproved, mut holes, mut hole_end) = (Vec::new(), Vec::new(), end.clone());
        for gap in known {
            holes.push((gap.end.clone(), std::mem::replace(&mut hole_end, gap.start.clone())));
            unproved.extend((!gap.is_proved).then(|| gap.clone()));
        }
        holes.push((start.clone(), hole_end));
        holes.retain(|(start, end)| start < end);
        unproved.iter().for_each(|gap| self.remove(gap));

        let since = Moment { version: self.version, ..seen };
        let deletions = deletions / holes.len().max(1) as u64;
        let announce = |(start, end)| Gap { start, end, since, is_proved: false, deletions };
        for mut gap in unproved.into_iter().chain(holes.into_iter().map(announce)) {
            if gap.since.version <= seen.version {
                let (start, end) = (gap.start.max(start.clone()), gap.end.min(end.clone()));
                gap = Gap { start, end, since: seen, is_proved: true, deletions: gap.deletions };
            }
            self.insert(gap);
        }
        self.shrink();
    }

    fn around(&self, key: &[u8]) -> Option<&Gap> {
        let (_, gap) = self.by_start.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < &gap.end[..]).then_some(gap)
    }

    fn insert(&mut self, gap: Gap) {
        if gap.start < gap.end {
            self.bytes += gap.memory_bytes();
            self.by_start.insert(gap.start.clone(), gap);
        }
    }

    fn remove(&mut self, gap: &Gap) {
        self.bytes -= self.by_start.remove(&gap.start).map_or(0, |gap| gap.memory_bytes());
    }

    /// Frees a quarter of the memory if it is used up: joins neighbours, then forgets small gaps.
    fn shrink(&mut self) {
        if self.bytes <= BYTES_MAX {
            return;
        }
        let mut gaps: Vec<Gap> = std::mem::take(&mut self.by_start).into_values().collect();
        self.bytes = 0;
        // Only the older half is joined: a joined gap is as new as its newest part, and scans that
        // are in progress could not use it.
        let mut versions: Vec<u64> = gaps.iter().map(|gap| gap.since.version).collect();
        let median = *versions.select_nth_unstable(gaps.len() / 2).1;
        let is_old = |gap: &Gap| gap.is_proved && gap.since.version <= median;
        gaps.dedup_by(|next, gap| {
            let joins = gap.end == next.start && is_old(gap) && is_old(next);
            if joins {
                gap.end = next.end.clone();
                gap.deletions += next.deletions;
                gap.since.version = gap.since.version.max(next.since.version);
                gap.since.freezes = gap.since.freezes.max(next.since.freezes);
            }
            joins
        });
        gaps.sort_by_key(|gap| std::cmp::Reverse(gap.deletions));
        for gap in gaps {
            if self.bytes == 0 || self.bytes + gap.memory_bytes() <= BYTES_MAX / 4 * 3 {
                self.insert(gap);
            }
        }
    }
}
