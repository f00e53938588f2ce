//! The observed state of one replica: its log, the log's durable prefix, and the replica's
//! promises.
//!
//! The log is built from observations alone. An entry replaces everything from its index on.
//! Indexes up to `base` were compacted, or replaced by a snapshot.

use std::collections::VecDeque;

use super::Position;

/// One entry, without its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObservedEntry {
    pub(super) term: u64,
    pub(super) hash: u64,
}

/// The observed state of one replica.
#[derive(Debug, Default)]
pub(super) struct ReplicaRecord {
    /// The log begins after this position.
    pub(super) base: Position,
    entries: VecDeque<ObservedEntry>,
    /// Writes in flight: ticket, and the index up to which the log is durable once the write is.
    writes: VecDeque<(u64, u64)>,
    /// The disk holds the current log up to this index, provided that no synced data is lost.
    pub(super) durable: u64,
    /// As `durable`, but not lowered by damage: the part that other replicas could rely on.
    pub(super) held: u64,
    /// The index up to which the replica acknowledged the leader's log, in term `acknowledged_in`.
    pub(super) acknowledged: u64,
    pub(super) acknowledged_in: u64,
    /// The replica's term, as last observed.
    pub(super) term: u64,
    /// The term and vote on the replica's disk.
    pub(super) hard_state: (u64, Option<u64>),
    pub(super) committed: u64,
    /// The first position that the replica committed in the current step.
    pub(super) commits: Option<Position>,
    pub(super) applied: u64,
    pub(super) suspect: bool,
    /// True if the replica was removed, or its disk is lost.
    pub(super) is_ending: bool,
    /// True if the replica's rows are lost, or being replaced.
    pub(super) lacks_rows: bool,
    /// The index of the first configuration change that the replica's log got in the current step.
    pub(super) reconfigured_at: Option<u64>,
    /// The replica's writes are observed, so `durable` is meaningful.
    pub(super) is_disk_watched: bool,
}

impl ReplicaRecord {
    pub(super) fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    /// The entry at `index`, if the log has it and it is not compacted.
    pub(super) fn at(&self, index: u64) -> Option<ObservedEntry> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?).copied()
    }

    /// The term at `index`, which may be the base.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.at(index).map(|noted| noted.term)
    }

    /// True if the log has the entry that was committed as `term` at `index`, or had it before it
    /// was compacted.
    pub(super) fn has(&self, index: u64, term: u64) -> bool {
        index < self.base.index || self.term_at(index) == Some(term)
    }

    /// Term and index of the last entry, by which voters compare logs.
    pub(super) fn end(&self) -> (u64, u64) {
        (self.entries.back().map_or(self.base.term, |noted| noted.term), self.last())
    }

    /// Appends an entry.
    pub(super) fn push(&mut self, noted: ObservedEntry) {
        self.entries.push_back(noted);
    }

    /// Removes everything from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        let kept = from.saturating_sub(1).max(self.base.index);
        self.entries.truncate(usize::try_from(kept - self.base.index).unwrap_or(usize::MAX));
        self.clamp(kept);
        self.acknowledged = self.acknowledged.min(kept);
    }

    fn clamp(&mut self, kept: u64) {
        self.durable = self.durable.min(kept);
        self.held = self.held.min(kept);
        for (_, proves) in &mut self.writes {
            *proves = (*proves).min(kept);
        }
    }

    /// Removes everything up to `through`.
    pub(super) fn compact(&mut self, through: Position) {
        if through.index <= self.base.index {
            return;
        }
        let gone = usize::try_from(through.index - self.base.index).unwrap_or(usize::MAX);
        self.entries.drain(..gone.min(self.entries.len()));
        self.base = through;
    }

    /// Replaces the log up to `position` by durable rows.
    pub(super) fn reset_to(&mut self, position: Position) {
        self.entries.clear();
        self.base = position;
        for (_, proves) in &mut self.writes {
            *proves = position.index;
        }
        self.durable = position.index;
        self.held = position.index;
        self.acknowledged = self.acknowledged.min(position.index);
    }

    /// Records that the rows up to `index` are durable, and so is the log after that index.
    pub(super) fn rows_are_durable(&mut self, index: u64) {
        self.durable = self.durable.max(index);
        self.held = self.held.max(index);
        for (_, proves) in &mut self.writes {
            *proves = (*proves).max(index);
        }
    }

    /// A write of everything up to the last entry has begun.
    pub(super) fn wrote(&mut self, ticket: u64) {
        self.is_disk_watched = true;
        let last = self.last();
        self.writes.push_back((ticket, last));
    }

    /// Records that the write `ticket` and all earlier writes are durable.
    pub(super) fn synced(&mut self, ticket: u64) {
        while let Some(&(first, proves)) = self.writes.front()
            && first <= ticket
        {
            self.writes.pop_front();
            self.durable = self.durable.max(proves);
            self.held = self.held.max(self.durable);
        }
    }

    /// Records that the process restarted, and found `base` and `entries` as the log on its disk.
    pub(super) fn reopen(&mut self, base: Position, entries: &[(u64, u64)]) {
        self.base = base;
        self.entries = entries.iter().map(|&(term, hash)| ObservedEntry { term, hash }).collect();
        self.writes.clear();
        self.durable = self.last();
        self.held = self.held.max(self.durable);
        self.committed = 0;
        self.commits = None;
        self.term = 0;
        self.is_ending = false;
        self.reconfigured_at = None;
    }
}
