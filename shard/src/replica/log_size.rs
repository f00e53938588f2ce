//! The size of a replica's log in bytes and in journal records, and the index to compact to in order to reach a smaller size.
//!
//! Sizes are counted in steps of many entries, so that appending costs next to nothing.
//! The log that the replica started with is one step: only its total is known.
//!
//! What is absent: why the log is compacted (`compaction`), and the journal's own overhead.

use flotilla_raft::Index;
use std::collections::VecDeque;

/// A step is closed when it holds this many bytes, or records.
const STEP_BYTES: u64 = 256 << 10;
const STEP_RECORDS: u64 = 256;

/// Bytes that an entry takes in the journal besides its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

/// The sizes of one log above its base.
#[derive(Debug, Default)]
pub(super) struct LogSize {
    base: u64,
    bytes: Steps<STEP_BYTES>,
    records: Steps<STEP_RECORDS>,
}

impl LogSize {
    /// A log of `bytes` from after `base` through `last`. Each entry counts as a record until [`LogSize::set_records`].
    pub(super) fn new(base: Index, last: Index, bytes: u64) -> Self {
        let mut log = LogSize { base: base.0, ..LogSize::default() };
        if last > base {
            log.bytes.append(base.0, last.0, bytes);
            log.records.append(base.0, last.0, last.0 - base.0);
        }
        log
    }

    /// Replaces the count of records, as if they were spread evenly over the entries.
    pub(super) fn set_records(&mut self, records: u64) {
        if let Some(last) = self.records.steps.back().map(|step| step.through) {
            self.records.append(self.base, last, records);
        }
    }

    pub(super) fn base(&self) -> u64 {
        self.base
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.total
    }

    pub(super) fn records(&self) -> u64 {
        self.records.total
    }

    /// About how many bytes the entries through `index` take.
    pub(super) fn bytes_through(&self, index: u64) -> u64 {
        self.bytes.size_through(index)
    }

    /// About how many bytes the entries after `index` take.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.bytes.size_after(index)
    }

    /// About how many records the entries after `index` take.
    pub(super) fn records_after(&self, index: u64) -> u64 {
        self.records.size_after(index)
    }

    /// Adds the entries of one journal write, each as index and bytes of payload. They replace all from the first on.
    ///
    /// They count as one record. The journal divides only large writes, whose index is negligible beside their bytes.
    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = (u64, usize)>) {
        for (number, (index, payload_bytes)) in entries.into_iter().enumerate() {
            self.bytes.append(index - 1, index, payload_bytes as u64 + ENTRY_OVERHEAD_BYTES);
            self.records.append(index - 1, index, u64::from(number == 0));
        }
    }

    /// Removes everything through `index`.
    pub(super) fn compact(&mut self, index: u64) {
        self.base = self.base.max(index);
        self.bytes.compact(index);
        self.records.compact(index);
    }

    /// Empties the log, which continues after `base`.
    pub(super) fn reset(&mut self, base: u64) {
        *self = LogSize { base, ..LogSize::default() };
    }

    /// The lowest index to compact through so that at most about `bytes` and `records` remain.
    pub(super) fn through_to_keep(&self, bytes: u64, records: u64) -> u64 {
        // An entry that partly fits stays, since it may be large. Part of a record goes, or the count would not fall.
        let for_bytes = self.bytes.through_to_keep(bytes, u128::div_euclid);
        let for_records = self.records.through_to_keep(records, u128::div_ceil);
        self.base.max(for_bytes).max(for_records)
    }
}

#[derive(Debug, Clone, Copy)]
struct SizeStep {
    /// The index just before the step's first entry.
    after: u64,
    /// The step's last index.
    through: u64,
    size: u64,
}

/// The size of a log in one unit, in steps of about `STEP` of it.
#[derive(Debug, Default)]
struct Steps<const STEP: u64> {
    total: u64,
    steps: VecDeque<SizeStep>,
}

impl<const STEP: u64> Steps<STEP> {
    fn size_through(&self, index: u64) -> u64 {
        self.steps.iter().take_while(|step| step.through <= index).map(|step| step.size).sum()
    }

    fn size_after(&self, index: u64) -> u64 {
        let later = self.steps.iter().rev().take_while(|step| step.through > index);
        later.map(|step| share(step, step.through - step.after.max(index))).sum()
    }

    /// Replaces everything beyond `after` with entries that end at `through`.
    fn append(&mut self, after: u64, through: u64, size: u64) {
        self.truncate(after);
        self.total += size;
        match self.steps.back_mut() {
            Some(step) if step.size < STEP => {
                step.through = through;
                step.size += size;
            }
            _ => self.steps.push_back(SizeStep { after, through, size }),
        }
    }

    fn truncate(&mut self, last: u64) {
        while let Some(step) = self.steps.back_mut() {
            if step.through <= last {
                break;
            }
            if step.after >= last {
                self.total -= step.size;
                self.steps.pop_back();
                continue;
            }
            let kept = share(step, last - step.after);
            self.total -= step.size - kept;
            (step.size, step.through) = (kept, last);
        }
    }

    fn compact(&mut self, index: u64) {
        while let Some(step) = self.steps.front_mut() {
            if step.after >= index {
                break;
            }
            if step.through <= index {
                self.total -= step.size;
                self.steps.pop_front();
                continue;
            }
            let gone = share(step, index - step.after);
            self.total -= gone;
            (step.size, step.after) = (step.size - gone, index);
        }
    }

    /// The lowest index to compact through so that at most about `size` remains; 0 if everything fits.
    /// `divide` rounds the number of entries to cut.
    fn through_to_keep(&self, size: u64, divide: fn(u128, u128) -> u128) -> u64 {
        let mut excess = self.total.saturating_sub(size);
        let mut through = 0;
        for step in &self.steps {
            if excess == 0 {
                break;
            }
            if excess < step.size {
                // The step from before the start may be large: it is divided as if its entries had
                // the same size.
                let entries = step.through - step.after;
                let cut = divide(u128::from(entries) * u128::from(excess), step.size.into());
                through = step.after + u64::try_from(cut).unwrap_or(entries);
                break;
            }
            excess -= step.size;
            through = step.through;
        }
        through
    }
}

/// The size of the first `entries` of a step, as if all had the same size.
fn share(step: &SizeStep, entries: u64) -> u64 {
    let all = u128::from(step.through - step.after);
    u64::try_from(u128::from(step.size) * u128::from(entries) / all).unwrap_or(step.size)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with entries 1 to 100 of 10,000 bytes each.
    fn log() -> LogSize {
        let mut log = LogSize::default();
        for index in 1..=100 {
            log.append([(index, 10_000 - ENTRY_OVERHEAD_BYTES as usize)]);
        }
        assert_eq!(log.bytes(), 1_000_000);
        log
    }

    #[test]
    fn whole_steps_are_counted_up_to_an_index() {
        let log = log();
        assert_eq!([0, 26].map(|index| log.bytes_through(index)), [0, 0]);
        assert_eq!(
            [27, 54, 100].map(|index| log.bytes_through(index)),
            [270_000, 540_000, 1_000_000]
        );
    }

    #[test]
    fn truncated_and_compacted_entries_are_not_counted() {
        let mut log = log();
        log.compact(30);
        assert_eq!((log.base(), log.bytes()), (30, 700_000));
        log.append([(61, 10_000 - ENTRY_OVERHEAD_BYTES as usize)]);
        assert_eq!(log.bytes(), 310_000, "31 to 61");
        log.compact(61);
        assert_eq!(log.bytes(), 0);
        log.append([(62, 68)]);
        assert_eq!(log.bytes(), 100);
        log.reset(500);
        assert_eq!((log.base(), log.bytes()), (500, 0));
    }

    #[test]
    fn compaction_leaves_about_the_requested_size() {
        let mut log = log();
        assert_eq!(log.through_to_keep(1_000_000, u64::MAX), 0);
        assert_eq!(log.through_to_keep(0, u64::MAX), 100);
        let through = log.through_to_keep(400_000, u64::MAX);
        assert!((58..=62).contains(&through), "{through}");
        log.compact(through);
        assert!(log.bytes().abs_diff(400_000) <= 20_000, "{}", log.bytes());
    }

    #[test]
    fn the_first_step_is_divided_in_proportion() {
        let log = LogSize::new(Index(10), Index(110), 1_000);
        assert_eq!(log.through_to_keep(250, u64::MAX), 85);
        assert_eq!(LogSize::new(Index(10), Index(110), 0).through_to_keep(0, u64::MAX), 10);
    }

    #[test]
    fn a_recovered_log_is_cut_by_its_true_records_and_fits_after_one_compaction() {
        for kept in 0..=256 {
            let mut log = LogSize::new(Index(10), Index(2_575), 1 << 20);
            log.set_records(256);
            log.compact(log.through_to_keep(u64::MAX, kept));
            assert_eq!(log.records(), kept);
            assert!((2_575 - log.base()).abs_diff(kept * 10) <= 5, "{kept}: {log:?}");
        }
    }

    #[test]
    fn entries_of_one_write_are_one_record_and_the_tighter_limit_binds() {
        let mut log = LogSize::new(Index(0), Index(1_000), 100_000);
        for first in (1_001..=11_000).step_by(10) {
            log.append((first..first + 10).map(|index| (index, 68)));
        }
        log.append([]);
        assert_eq!((log.records(), log.records_after(1_000)), (2_000, 1_000));
        assert_eq!(log.through_to_keep(100_000, 500), 10_000);
        let through = log.through_to_keep(1_000_000, 500);
        assert!(through.abs_diff(6_000) <= 10, "{through}");
        log.compact(through);
        log.append([(9_001, 68)]);
        assert!(log.records().abs_diff(301) <= 2, "{}", log.records());
        log.compact(9_001);
        assert_eq!(log.records(), 0);
    }
}
