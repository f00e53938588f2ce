//! Positions of live records: group -> log index -> position in a segment.
//!
//! The index is shared between the journal, which alone changes it, and its readers. Writing and
//! recovery build it with the same operations, record by record.
//!
//! `head` holds the writer's private state of each group.
//!
//! Invariants:
//!
//! * A group's runs (the live parts of its entry records) are sorted by index, do not overlap and
//!   lie above the compacted prefix. Outside recovery they have no holes.
//! * `LiveBytes` counts exactly the records that the groups hold, per segment.

pub(in crate::journal) mod head;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::GroupId;
use crate::fs::File;

/// The room for a group's runs grows by their number divided by this. A compaction that leaves twice as much unused,
/// and [`SPARE_RUNS`] more, returns memory.
const SLACK_PART: usize = 4;
const SPARE_RUNS: usize = 64;

/// Position and checksum of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) struct Location {
    pub segment: u64,
    pub offset: u32,
    pub length: u32,
    pub crc: u32,
}

/// A live record that holds no log entries: group creation, hard state, base or suspect mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) struct SingleRecord {
    pub location: Location,
    /// Logical position among the group's records; a copy has the order of its original.
    pub order: u64,
    /// For a base record, the index up to which the log is compacted; otherwise 0.
    pub first: u64,
    pub flags: u8,
    /// The payload is known to be damaged.
    pub lost: bool,
}

/// The live part of a record of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) struct Run {
    pub location: Location,
    pub order: u64,
    /// Index of the record's first entry, live or not.
    pub record_first: u64,
    /// Number of entries in the record, live or not.
    pub record_count: u16,
    /// First live index.
    pub first: u64,
    /// Last live index.
    pub last: u64,
    /// The payload is known to be damaged.
    pub lost: bool,
}

impl Run {
    /// Live bytes of the record, estimated from the fraction of its entries that are live.
    pub(in crate::journal) fn live_bytes(&self) -> u64 {
        let live = self.last - self.first + 1;
        u64::from(self.location.length) * live / u64::from(self.record_count)
    }
}

/// Live records and bytes of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::journal) struct SegmentUsage {
    pub live_records: u64,
    pub live_bytes: u64,
}

/// Live records and bytes of all segments that have any.
#[derive(Debug, Default)]
pub(in crate::journal) struct LiveBytes {
    segments: BTreeMap<u64, SegmentUsage>,
    live_bytes: u64,
}

impl LiveBytes {
    /// Live records and bytes of `segment`.
    pub(in crate::journal) fn usage(&self, segment: u64) -> SegmentUsage {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    /// Live bytes in all segments.
    pub(in crate::journal) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    fn add(&mut self, segment: u64, bytes: u64) {
        let usage = self.segments.entry(segment).or_default();
        usage.live_records += 1;
        usage.live_bytes += bytes;
        self.live_bytes += bytes;
    }

    fn remove(&mut self, segment: u64, bytes: u64) {
        let usage = self.segments.get_mut(&segment).expect("what is removed was added");
        usage.live_records -= 1;
        usage.live_bytes -= bytes;
        self.live_bytes -= bytes;
        if usage.live_records == 0 {
            assert_eq!(usage.live_bytes, 0, "live bytes without a live record");
            self.segments.remove(&segment);
        }
    }

    fn add_run(&mut self, run: &Run) {
        if !run.lost {
            self.add(run.location.segment, run.live_bytes());
        }
    }

    fn remove_run(&mut self, run: &Run) {
        if !run.lost {
            self.remove(run.location.segment, run.live_bytes());
        }
    }

    fn replace_single(&mut self, single: &mut Option<SingleRecord>, item: Option<SingleRecord>) {
        if let Some(old) = single.take()
            && !old.lost
        {
            self.remove(old.location.segment, u64::from(old.location.length));
        }
        if let Some(new) = &item
            && !new.lost
        {
            self.add(new.location.segment, u64::from(new.location.length));
        }
        *single = item;
    }
}

/// Kinds of records of which only the latest is live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum SingleKind {
    Birth = 0,
    State = 1,
    Base = 2,
    Suspect = 3,
}

impl SingleKind {
    /// All kinds.
    pub(in crate::journal) const ALL: [SingleKind; 4] =
        [SingleKind::Birth, SingleKind::State, SingleKind::Base, SingleKind::Suspect];
}

/// Live records of one group.
#[derive(Debug, Default)]
pub(in crate::journal) struct GroupLog {
    singles: [Option<SingleRecord>; 4],
    runs: Vec<Run>,
    /// Number of leading runs that compaction dropped but that are still in `runs`: removing them
    /// one by one from the front of a vector would move all others each time.
    dropped: usize,
    /// Index up to which the log is compacted.
    base: u64,
}

impl GroupLog {
    /// Live runs, ascending.
    pub(in crate::journal) fn runs(&self) -> &[Run] {
        &self.runs[self.dropped..]
    }

    /// Index up to which the log was compacted.
    pub(in crate::journal) fn base(&self) -> u64 {
        self.base
    }

    /// Last index of the log; the base index when the log is empty.
    pub(in crate::journal) fn last(&self) -> u64 {
        self.runs().last().map_or(self.base, |run| run.last)
    }

    /// The live record of this kind.
    pub(in crate::journal) fn single(&self, single: SingleKind) -> Option<&SingleRecord> {
        self.singles[single as usize].as_ref()
    }

    /// Replaces the live record of this kind.
    pub(in crate::journal) fn set_single(
        &mut self,
        single: SingleKind,
        item: Option<SingleRecord>,
        space: &mut LiveBytes,
    ) {
        space.replace_single(&mut self.singles[single as usize], item);
    }

    /// Drops entries from `first` on.
    pub(in crate::journal) fn truncate(&mut self, first: u64, space: &mut LiveBytes) {
        while let Some(run) = self.runs[self.dropped..].last().copied() {
            if run.last < first {
                break;
            }
            self.runs.pop();
            space.remove_run(&run);
            if run.first < first {
                let kept = Run { last: first - 1, ..run };
                space.add_run(&kept);
                self.runs.push(kept);
                break;
            }
        }
    }

    /// Appends a run of entries at the end of the log.
    pub(in crate::journal) fn push(&mut self, run: Run, space: &mut LiveBytes) {
        debug_assert!(run.first > self.last());
        space.add_run(&run);
        self.reserve(1);
        self.runs.push(run);
    }

    /// Makes room for `more` runs. The vector would double by itself.
    fn reserve(&mut self, more: usize) {
        if self.runs.len() + more > self.runs.capacity() {
            self.runs.reserve_exact(more + self.runs.len() / SLACK_PART);
        }
    }

    /// Inserts a run of entries, replacing existing entries at the same indexes.
    pub(in crate::journal) fn lay(&mut self, run: Run, space: &mut LiveBytes) {
        if run.first > self.last() {
            return self.push(run, space);
        }
        self.runs.drain(..std::mem::take(&mut self.dropped));
        let from = self.runs.partition_point(|old| old.last < run.first);
        let to = self.runs.partition_point(|old| old.first <= run.last);
        let mut replacement = Vec::with_capacity(3);
        for old in &self.runs[from..to] {
            space.remove_run(old);
            if old.first < run.first {
                replacement.push(Run { last: run.first - 1, ..*old });
            }
        }
        replacement.push(run);
        if let Some(old) = self.runs[from..to].last()
            && old.last > run.last
        {
            replacement.push(Run { first: run.last + 1, ..*old });
        }
        for new in &replacement {
            space.add_run(new);
        }
        self.reserve(replacement.len().saturating_sub(to - from));
        self.runs.splice(from..to, replacement);
    }

    /// Drops entries up to `index`, and raises the base to `index` if it is lower.
    pub(in crate::journal) fn compact(&mut self, index: u64, space: &mut LiveBytes) {
        self.base = self.base.max(index);
        while let Some(run) = self.runs.get(self.dropped).copied() {
            if run.first > index {
                break;
            }
            space.remove_run(&run);
            if run.last > index {
                let kept = Run { first: index + 1, ..run };
                space.add_run(&kept);
                self.runs[self.dropped] = kept;
                break;
            }
            self.dropped += 1;
        }
        let live = self.runs().len();
        if self.runs.capacity() > SPARE_RUNS + live + 2 * live / SLACK_PART {
            self.runs.drain(..std::mem::take(&mut self.dropped));
            self.runs.shrink_to(live + live / SLACK_PART);
        }
    }

    /// Drops all entries.
    pub(in crate::journal) fn clear(&mut self, space: &mut LiveBytes) {
        for run in &self.runs[self.dropped..] {
            space.remove_run(run);
        }
        self.runs = Vec::new();
        self.dropped = 0;
    }

    /// Marks a run as damaged: it no longer counts as live, and reading it is an error.
    pub(in crate::journal) fn lose_run(&mut self, location: Location, space: &mut LiveBytes) {
        for run in &mut self.runs[self.dropped..] {
            if run.location == location && !run.lost {
                space.remove_run(run);
                run.lost = true;
            }
        }
    }

    /// Marks the live record of kind `single` as damaged.
    pub(in crate::journal) fn lose_single(&mut self, single: SingleKind, space: &mut LiveBytes) {
        if let Some(item) = self.singles[single as usize] {
            self.set_single(single, Some(SingleRecord { lost: true, ..item }), space);
        }
    }

    /// Drops all records of the group and subtracts them from `space`.
    pub(in crate::journal) fn remove(mut self, space: &mut LiveBytes) {
        self.clear(space);
        for single in SingleKind::ALL {
            self.set_single(single, None, space);
        }
    }
}

/// The state that the journal shares with its readers.
#[derive(Default)]
pub(in crate::journal) struct JournalIndex {
    pub groups: HashMap<GroupId, GroupLog>,
    pub space: LiveBytes,
    pub files: BTreeMap<u64, Arc<dyn File>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(order: u64, segment: u64, first: u64, last: u64) -> Run {
        let record_count = (last - first + 1) as u16;
        let location = Location {
            segment,
            offset: order as u32,
            length: 10 * u32::from(record_count),
            crc: 0,
        };
        Run { location, order, record_first: first, record_count, first, last, lost: false }
    }

    fn shape(log: &GroupLog) -> Vec<(u64, u64, u64)> {
        log.runs().iter().map(|run| (run.order, run.first, run.last)).collect()
    }

    #[test]
    fn truncation_and_compaction_trim_runs_and_their_bytes() {
        let (mut log, mut space) = (GroupLog::default(), LiveBytes::default());
        log.push(run(1, 1, 1, 10), &mut space);
        log.push(run(2, 1, 11, 20), &mut space);
        log.push(run(3, 2, 21, 30), &mut space);
        log.truncate(15, &mut space);
        assert_eq!(shape(&log), [(1, 1, 10), (2, 11, 14)]);
        assert_eq!(space.usage(2), SegmentUsage::default());
        log.compact(5, &mut space);
        assert_eq!(shape(&log), [(1, 6, 10), (2, 11, 14)]);
        assert_eq!(space.usage(1), SegmentUsage { live_records: 2, live_bytes: 90 });
        log.compact(40, &mut space);
        assert_eq!((log.base(), log.last(), space.live_bytes()), (40, 40, 0));
    }

    #[test]
    fn memory_follows_the_live_records() {
        let (mut log, mut space) = (GroupLog::default(), LiveBytes::default());
        for index in 1..=50_000_u64 {
            log.push(run(index, 1, index, index), &mut space);
            if index % 1_000 == 0 {
                let kept = if index < 40_000 { 10_000 } else { 100 };
                log.compact(index.saturating_sub(kept), &mut space);
                assert_eq!(log.runs().len() as u64, kept.min(index));
            }
            let bytes = log.runs.capacity() * size_of::<Run>();
            assert!(bytes <= (log.runs().len() + SPARE_RUNS) * 128, "{bytes} bytes at {index}");
        }
    }

    #[test]
    fn a_copy_replaces_exactly_its_indexes() {
        let (mut log, mut space) = (GroupLog::default(), LiveBytes::default());
        log.push(run(1, 1, 1, 10), &mut space);
        log.push(run(2, 1, 11, 20), &mut space);
        log.lay(run(1, 3, 4, 6), &mut space);
        assert_eq!(shape(&log), [(1, 1, 3), (1, 4, 6), (1, 7, 10), (2, 11, 20)]);
        assert_eq!(space.usage(3), SegmentUsage { live_records: 1, live_bytes: 30 });
        assert_eq!(space.usage(1), SegmentUsage { live_records: 3, live_bytes: 170 });
        log.lay(run(9, 4, 1, 25), &mut space);
        assert_eq!(shape(&log), [(9, 1, 25)]);
        assert_eq!(space.usage(1), SegmentUsage::default());
        log.remove(&mut space);
        assert_eq!(space.live_bytes(), 0);
    }
}
