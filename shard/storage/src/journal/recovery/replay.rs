//! Rebuilds a group from its records, applied by their `order` field instead of their position on
//! disk.
//!
//! Pure: takes records; returns the group's state, its index and the lost records that were live.

use std::collections::HashSet;

use super::result::RecoveredGroup;
use super::scan::ScannedRecord;
use super::select::Gap;
use crate::journal::format::batch::{
    DirectoryEntry, FLAG_LIFTED, FLAG_LOST, FLAG_RESET, Header, Kind, u64_at,
};
use crate::journal::index::head::GroupHead;
use crate::journal::index::{GroupLog, LiveBytes, Location, Run, SingleKind, SingleRecord};

/// A record with its sequence number and the header of its batch.
pub(super) struct PlacedRecord<'a> {
    pub sequence: u64,
    pub header: &'a Header,
    pub record: &'a ScannedRecord,
}

impl PlacedRecord<'_> {
    fn location(&self) -> Location {
        let (header, entry) = (self.header, &self.record.entry);
        Location {
            segment: header.segment,
            offset: header.offset + header.body_start() as u32 + entry.offset,
            length: entry.length,
            crc: entry.crc,
        }
    }
}

/// A group that exists after replay.
pub(super) struct ReplayedGroup {
    pub recovered: RecoveredGroup,
    pub head: GroupHead,
    pub log: GroupLog,
    /// The group has lost data, and no journal record marks that loss yet.
    pub newly_lost: bool,
    /// The group is suspect only because of a mark that an operator may clear.
    pub only_marked: bool,
    /// Sequence numbers of the lost records that the group needed.
    pub missed: Vec<u64>,
}

/// Replays one group's `records`, which must be sorted by sequence number and not empty.
///
/// Returns `None` if the group was removed. Records before `oldest_record` were freed.
pub(super) fn replay(
    records: &[PlacedRecord<'_>],
    gaps: &[Gap],
    oldest_record: u64,
    space: &mut LiveBytes,
) -> Option<ReplayedGroup> {
    let orders = |kind| {
        let of_kind = records.iter().filter(move |placed| placed.record.entry.kind == kind);
        of_kind.map(|placed| placed.record.entry.order).max().unwrap_or(0)
    };
    let (birth, death) = (orders(Kind::Birth), orders(Kind::Death));
    let mut counting: Vec<&PlacedRecord<'_>> = records
        .iter()
        .filter(|placed| {
            let entry = &placed.record.entry;
            let begins = entry.kind == Kind::Birth && entry.order == birth && birth > death;
            begins || entry.order > birth.max(death)
        })
        .collect();
    // Records after a `Death` record belong to a re-created group, even if its `Birth` record is
    // lost.
    if death > birth && counting.is_empty() {
        return None;
    }
    // Copies have the same order as their original and follow it. Sort intact records last, so that
    // they win.
    counting.sort_by_key(|placed| {
        (placed.record.entry.order, placed.record.is_intact(), placed.sequence)
    });

    let mut replay =
        Replay { log: GroupLog::default(), singles: [None; 4], lost: Vec::new(), space };
    for same_order in counting.chunk_by(|a, b| order(a) == order(b)) {
        replay.apply(same_order);
    }
    let broken = is_chain_broken(records, gaps, oldest_record);
    let previous = records.last().map_or(0, |placed| placed.sequence);
    Some(replay.finish(broken, previous))
}

/// Position of a payload.
fn key(location: &Location) -> (u64, u32) {
    (location.segment, location.offset)
}

fn order(placed: &PlacedRecord<'_>) -> u64 {
    placed.record.entry.order
}

/// True if the `previous` links of the group's records do not prove that no record is missing since
/// the group was created.
fn is_chain_broken(records: &[PlacedRecord<'_>], gaps: &[Gap], oldest_record: u64) -> bool {
    let mut broken = false;
    let mut before: Option<&PlacedRecord<'_>> = None;
    for placed in records {
        let entry = &placed.record.entry;
        let is_original_birth = entry.kind == Kind::Birth && entry.order == placed.sequence;
        broken = if is_original_birth {
            false
        } else {
            let links = match before {
                Some(before) => entry.previous == before.sequence,
                None => entry.previous != 0 && entry.previous < oldest_record,
            };
            broken || !links
        };
        before = Some(placed);
    }
    let last = records.last().map_or(0, |placed| placed.sequence);
    broken || gaps.iter().any(|gap| gap.from < gap.to && gap.to > last)
}

struct Replay<'a> {
    log: GroupLog,
    /// The latest record of each `SingleKind`.
    singles: [Option<&'a PlacedRecord<'a>>; 4],
    /// Damaged records of entries, live or not.
    lost: Vec<&'a PlacedRecord<'a>>,
    space: &'a mut LiveBytes,
}

impl<'a> Replay<'a> {
    /// Applies all records of one order: an original, its copies, or both.
    fn apply(&mut self, records: &[&'a PlacedRecord<'a>]) {
        let Some(best) = records.last() else {
            return;
        };
        let single = match best.record.entry.kind {
            Kind::Entries => return self.apply_entries(records),
            Kind::Base => {
                if best.record.entry.flags & FLAG_RESET != 0 {
                    self.log.clear(self.space);
                }
                self.log.compact(best.record.entry.first, self.space);
                SingleKind::Base
            }
            Kind::Birth => SingleKind::Birth,
            Kind::State => SingleKind::State,
            Kind::Suspect => SingleKind::Suspect,
            Kind::Death => return,
        };
        self.singles[single as usize] = Some(best);
    }

    fn apply_entries(&mut self, records: &[&'a PlacedRecord<'a>]) {
        let runs = records.iter().filter(|placed| placed.record.entry.kind == Kind::Entries);
        let Some(cut) = runs.clone().map(|placed| placed.record.entry.first).min() else {
            return;
        };
        self.log.truncate(cut, self.space);
        for placed in runs {
            let DirectoryEntry { first, count, order, .. } = placed.record.entry;
            let run = Run {
                location: placed.location(),
                order,
                record_first: first,
                record_count: count,
                first,
                last: first + u64::from(count) - 1,
                lost: !placed.record.is_intact(),
            };
            self.log.lay(run, self.space);
            if run.lost {
                self.lost.push(placed);
            }
        }
        // Copies must not restore entries that a base record has compacted away.
        let base = self.log.base();
        self.log.compact(base, self.space);
    }

    /// Adds the latest record of each `SingleKind` to the log. Returns the sequence numbers of the
    /// damaged ones.
    fn set_singles(&mut self) -> Vec<u64> {
        let mut missed = Vec::new();
        for single in SingleKind::ALL {
            let Some(placed) = self.singles[single as usize] else {
                continue;
            };
            let entry = &placed.record.entry;
            let item = SingleRecord {
                location: placed.location(),
                order: entry.order,
                first: if single == SingleKind::Base { entry.first } else { 0 },
                flags: entry.flags,
                lost: !placed.record.is_intact(),
            };
            self.log.set_single(single, Some(item), self.space);
            if item.lost {
                missed.push(placed.sequence);
            }
        }
        missed
    }

    fn finish(mut self, broken: bool, previous: u64) -> ReplayedGroup {
        let mut missed = self.set_singles();
        let payload = |single: SingleKind| self.singles[single as usize]?.record.payload().cloned();
        let birth = payload(SingleKind::Birth);
        let mark = self.singles[SingleKind::Suspect as usize].map(|it| it.record.entry.flags);
        let was_suspect = mark.is_some_and(|flags| flags & FLAG_LIFTED == 0);
        let was_lost = mark.is_some_and(|flags| flags & FLAG_LOST != 0);
        let base_term = payload(SingleKind::Base).map_or(0, |bytes| u64_at(&bytes, 0));
        let base = (self.log.base(), base_term);
        let state = payload(SingleKind::State);

        let lost_runs: HashSet<(u64, u32)> =
            self.log.runs().iter().filter(|run| run.lost).map(|run| key(&run.location)).collect();
        let counts = |placed: &&&PlacedRecord<'_>| lost_runs.contains(&key(&placed.location()));
        missed.extend(self.lost.iter().filter(counts).map(|placed| placed.sequence));
        let has_hole = self.cut_at_hole();
        let is_damaged = broken || has_hole || birth.is_none() || !missed.is_empty();
        let suspect = was_suspect || is_damaged;
        ReplayedGroup {
            recovered: RecoveredGroup {
                birth: birth.unwrap_or_default(),
                state,
                base,
                last_index: self.log.last(),
                term_starts: Vec::new(),
                log_bytes: self.log.runs().iter().map(Run::live_bytes).sum(),
                suspect,
            },
            head: GroupHead {
                base,
                last: self.log.last(),
                previous,
                // Only marks that are already on disk. A new mark is set when its record is staged.
                suspect: was_suspect,
                is_lost: was_lost,
                ..GroupHead::default()
            },
            log: self.log,
            newly_lost: is_damaged && !was_lost,
            only_marked: was_suspect && !was_lost && !is_damaged,
            missed,
        }
    }

    /// Truncates the log at the first missing or lost index. True if there was one.
    fn cut_at_hole(&mut self) -> bool {
        let mut expected = self.log.base() + 1;
        for run in self.log.runs() {
            if run.first != expected || run.lost {
                self.log.truncate(expected, self.space);
                // Runs after a hole begin above `expected`, so no partial run remains.
                return true;
            }
            expected = run.last + 1;
        }
        false
    }
}

/// Fills in the group's `term_starts` from its live entries.
pub(super) fn fill_terms(group: &mut ReplayedGroup, records: &[PlacedRecord<'_>]) {
    let mut entries: Vec<_> =
        records.iter().filter(|placed| placed.record.terms().next().is_some()).collect();
    entries.sort_unstable_by_key(|placed| key(&placed.location()));
    let starts = &mut group.recovered.term_starts;
    for run in group.log.runs() {
        let found = entries.binary_search_by_key(&key(&run.location), |it| key(&it.location()));
        let Ok(at) = found else {
            continue;
        };
        let mut current = None;
        for (start, term) in entries[at].record.terms().filter(|(start, _)| *start <= run.last) {
            if start <= run.first {
                current = Some((run.first, term));
                continue;
            }
            push_term(starts, current.replace((start, term)));
        }
        push_term(starts, current);
    }
    group.head.term_starts = starts.iter().copied().collect();
}

fn push_term(starts: &mut Vec<(u64, u64)>, start: Option<(u64, u64)>) {
    if let Some((index, term)) = start
        && starts.last().is_none_or(|(_, last)| *last != term)
    {
        starts.push((index, term));
    }
}
