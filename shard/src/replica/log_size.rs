//! The size of a replica's log, and the index to compact to in order to reach a smaller size.
//!
//! Sizes are counted in steps of a few hundred kilobytes, so that appending costs next to nothing.
//! The log that the replica started with is one step: only its total is known.
//!
//! What is absent: why the log is compacted (`compaction`), and the journal's own overhead.

use std::collections::VecDeque;

/// A step of the log's size index is closed when it holds this many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// Bytes that an entry takes in the journal besides its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

#[derive(Debug, Clone, Copy)]
struct SizeStep {
    /// The index just before the step's first entry.
    after: u64,
    /// The step's last index.
    through: u64,
    bytes: u64,
}

/// The sizes of one log above its base.
#[derive(Debug, Default)]
pub(super) struct LogSize {
    base: u64,
    bytes: u64,
    steps: VecDeque<SizeStep>,
}

impl LogSize {
    /// A log of `bytes` from after `base` through `last`.
    pub(super) fn new(base: flotilla_raft::Index, last: flotilla_raft::Index, bytes: u64) -> Self {
        let mut steps = VecDeque::new();
        if last > base {
            steps.push_back(SizeStep { after: base.0, through: last.0, bytes });
        }
        LogSize { base: base.0, bytes, steps }
    }

    pub(super) fn base(&self) -> u64 {
        self.base
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// About how many bytes the entries through `index` take.
    pub(super) fn bytes_through(&self, index: u64) -> u64 {
        self.steps.iter().take_while(|step| step.through <= index).map(|step| step.bytes).sum()
    }

    /// About how many bytes the entries after `index` take.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let later = self.steps.iter().rev().take_while(|step| step.through > index);
        later.map(|step| share(step, step.through - step.after.max(index))).sum()
    }

    /// Adds an entry that was written at `index`; it replaces all entries from there on.
    pub(super) fn append(&mut self, index: u64, payload_bytes: usize) {
        if self.steps.back().is_some_and(|step| step.through >= index) {
            self.truncate(index - 1);
        }
        let bytes = payload_bytes as u64 + ENTRY_OVERHEAD_BYTES;
        self.bytes += bytes;
        match self.steps.back_mut() {
            Some(step) if step.bytes < STEP_BYTES => {
                step.through = index;
                step.bytes += bytes;
            }
            _ => self.steps.push_back(SizeStep { after: index - 1, through: index, bytes }),
        }
    }

    fn truncate(&mut self, last: u64) {
        while let Some(step) = self.steps.back_mut() {
            if step.through <= last {
                break;
            }
            if step.after >= last {
                self.bytes -= step.bytes;
                self.steps.pop_back();
                continue;
            }
            let kept = share(step, last - step.after);
            self.bytes -= step.bytes - kept;
            (step.bytes, step.through) = (kept, last);
        }
    }

    /// Removes everything through `index`.
    pub(super) fn compact(&mut self, index: u64) {
        self.base = self.base.max(index);
        while let Some(step) = self.steps.front_mut() {
            if step.after >= index {
                break;
            }
            if step.through <= index {
                self.bytes -= step.bytes;
                self.steps.pop_front();
                continue;
            }
            let gone = share(step, index - step.after);
            self.bytes -= gone;
            (step.bytes, step.after) = (step.bytes - gone, index);
        }
    }

    /// Empties the log, which continues after `base`.
    pub(super) fn reset(&mut self, base: u64) {
        *self = LogSize { base, ..LogSize::default() };
    }

    /// The lowest index to compact through so that at most about `bytes` remain.
    pub(super) fn through_to_keep(&self, bytes: u64) -> u64 {
        let mut excess = self.bytes.saturating_sub(bytes);
        let mut through = self.base;
        for step in &self.steps {
            if excess == 0 {
                break;
            }
            if excess < step.bytes {
                // The step from before the start may be large: it is divided as if its entries had
                // the same size.
                let entries = step.through - step.after;
                let cut = u128::from(entries) * u128::from(excess) / u128::from(step.bytes);
                through = step.after + u64::try_from(cut).unwrap_or(entries);
                break;
            }
            excess -= step.bytes;
            through = step.through;
        }
        through
    }
}

/// The bytes of the first `entries` of a step, as if all had the same size.
fn share(step: &SizeStep, entries: u64) -> u64 {
    let all = u128::from(step.through - step.after);
    u64::try_from(u128::from(step.bytes) * u128::from(entries) / all).unwrap_or(step.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_raft::Index;

    /// A log with entries 1 to 100 of 10,000 bytes each.
    fn log() -> LogSize {
        let mut log = LogSize::default();
        for index in 1..=100 {
            log.append(index, 10_000 - ENTRY_OVERHEAD_BYTES as usize);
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
        log.append(61, 10_000 - ENTRY_OVERHEAD_BYTES as usize);
        assert_eq!(log.bytes(), 310_000, "31 to 61");
        log.compact(61);
        assert_eq!(log.bytes(), 0);
        log.append(62, 68);
        assert_eq!(log.bytes(), 100);
        log.reset(500);
        assert_eq!((log.base(), log.bytes()), (500, 0));
    }

    #[test]
    fn compaction_leaves_about_the_requested_size() {
        let mut log = log();
        assert_eq!(log.through_to_keep(1_000_000), 0);
        assert_eq!(log.through_to_keep(0), 100);
        let through = log.through_to_keep(400_000);
        assert!((58..=62).contains(&through), "{through}");
        log.compact(through);
        assert!(log.bytes().abs_diff(400_000) <= 20_000, "{}", log.bytes());
    }

    #[test]
    fn the_first_step_is_divided_in_proportion() {
        let log = LogSize::new(Index(10), Index(110), 1_000);
        assert_eq!(log.through_to_keep(250), 85);
        assert_eq!(LogSize::new(Index(10), Index(110), 0).through_to_keep(0), 10);
    }
}
