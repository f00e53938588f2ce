//! A replica's part in a [comparison](crate::comparison): proposing its entries, summing slices, and giving up rows that a
//! majority contradicts.
//!
//! Invariants:
//!
//! * Rows are pinned right after their entry is applied, before the next one.
//! * Sums are kept in memory only, and are forgotten when a snapshot replaces the rows. An order to rebuild needs a sum,
//!   so a late or repeated order never discards rows that were rebuilt.
//! * A rebuilt replica keeps its log and its vote, like one whose rows are damaged. The fault may be in that log, so
//!   its snapshot must cover every entry that it had applied.
//!
//! What is absent: judging sums, and writing the rows aside. The router does both.

use super::Replica;
use crate::command::{Change, Command, Origin, Slice};
use crate::comparison::{ComparisonOrder, Proposal, RowsSum, SliceScan, SumId, SumState};
use crate::forced_recovery::PinnedCopy;
use crate::format::{FORMAT_20, FORMAT_22};
use crate::replica::effects::{Effects, Now, RowsUnread};
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{Index, Position, Recovered};
use std::collections::VecDeque;

/// The number of sums that a replica remembers.
const SUMS_MAX: usize = 8;

/// The most slices that a replica sums at a time. One that catches up skips further entries.
const SCANS_MAX: usize = 4;

/// The latest sums of a replica.
pub(super) struct Comparisons {
    /// By the id of their entry, oldest first.
    sums: VecDeque<(u64, SumState)>,
    scans: usize,
    /// The end of the log at the start, or at the last snapshot. Entries up to here are replayed, and nobody waits for their sums.
    /// Entries of a later term are new: they have replaced that end.
    replayed_through: Position,
    /// The last entry that was applied to rows which a majority has contradicted.
    distrusted_through: Index,
}

impl Comparisons {
    pub(super) fn new(log: &Recovered) -> Comparisons {
        let term = log.term_starts.last().unwrap_or(&log.base).term;
        let replayed_through = Position { index: log.last_index, term };
        Comparisons {
            sums: VecDeque::new(),
            scans: 0,
            replayed_through,
            distrusted_through: Index(0),
        }
    }

    /// True if, after a snapshot at `index`, the replica would apply an entry again that may have made it differ.
    pub(super) fn would_replay_distrusted(&self, index: Index) -> bool {
        index < self.distrusted_through && !planted(Mutation::ReplayAfterRebuild)
    }

    /// Forgets all sums, because a snapshot has replaced the rows. It may be older than entries that were summed, and
    /// those must not get a second sum, which an order about the first would match.
    pub(super) fn forget(&mut self, last: Position) {
        self.replayed_through = last;
        self.sums.clear();
    }
}

impl Replica {
    pub(super) fn compare(&mut self, now: &Now, order: ComparisonOrder, effects: &mut Effects) {
        match order {
            ComparisonOrder::Propose(slice, tell) => tell(self.propose_slice(now, slice)),
            ComparisonOrder::Report(sum, tell) => tell(self.sum_state(sum)),
            ComparisonOrder::Pin { sum, conf_version, tell } => {
                let is_current = matches!(self.sum_state(sum), SumState::Summed(_))
                    && self.has_members_of(conf_version);
                if !is_current {
                    return tell(None);
                }
                let copy = self.pin_copy(vec![self.descriptor().range.clone()]);
                let copy = PinnedCopy { comparison: Some(sum.id), ..copy };
                tell(Some((self.machine.shard().generation(), copy)));
            }
            ComparisonOrder::Rebuild { generation, conf_version, tell } => {
                let is_current = generation == self.machine.shard().generation()
                    && self.raft.installing().is_none()
                    && self.has_members_of(conf_version);
                if is_current {
                    self.comparisons.distrusted_through = self.apply_queue.applied().index;
                    let reason = "a majority of the replicas has other rows";
                    self.mark_rows_lost(now, reason, effects);
                }
                tell(is_current && self.rows_lost);
            }
        }
    }

    fn has_members_of(&self, conf_version: u64) -> bool {
        self.descriptor().epoch.conf_version == conf_version && !self.members().is_joint()
    }

    fn propose_slice(&mut self, now: &Now, slice: Slice) -> Proposal {
        let refused = Proposal::Refused { leader: self.status.leader_node() };
        if !self.leads_settled() || self.is_replacing_rows() || self.format() < FORMAT_20 {
            return refused;
        }
        let (shard, rows_estimate) = (self.report(), self.machine.shard().rows_estimate());
        // A single copy is read for its checksums. Earlier releases would take it for equal to others.
        let is_skipped = shard.members.voters.len() < 2 && self.format() < FORMAT_22;
        if is_skipped || shard.descriptor.range.is_empty() {
            return Proposal::Accepted { index: None, shard, rows_estimate };
        }
        self.note_request(now.time);
        match self.propose_change(now, Change::Compare(Box::new(slice))) {
            Some(index) => Proposal::Accepted { index: Some(index), shard, rows_estimate },
            None => refused,
        }
    }

    pub(super) fn propose_change(&mut self, now: &Now, change: Change) -> Option<Index> {
        let (origin, value_bytes_max) = (Origin::default(), self.options.value_bytes_max);
        let command = Command { origin, stamp_ms: self.stamp_ms(now), value_bytes_max, change };
        self.raft.propose(now.time, command.encode()).ok().map(|position| position.index)
    }

    /// On a leader, proposes an entry without effect, whose append tells the followers that a slice is committed. In an
    /// idle group they would learn that only an election timeout later. True if it was proposed.
    pub(super) fn announce_slice(&mut self, now: &Now) -> bool {
        self.leads_settled() && self.propose_change(now, Change::Ceiling { ms: 0 }).is_some()
    }

    fn sum_state(&self, sum: SumId) -> SumState {
        let known = self.comparisons.sums.iter().find(|(id, _)| *id == sum.id);
        match known {
            _ if sum.replica != self.id => SumState::Missed,
            _ if self.is_replacing_rows() => SumState::Rebuilding,
            Some((_, state)) => state.clone(),
            None if self.apply_queue.applied().index < sum.index => SumState::Pending,
            None => SumState::Missed,
        }
    }

    /// Starts summing `slice`, whose entry was just applied.
    pub(super) fn slice_applied(&mut self, slice: Slice, effects: &mut Effects) {
        let comparisons = &mut self.comparisons;
        let (entry, end) = (self.apply_queue.applied(), comparisons.replayed_through);
        let is_replayed = entry.index <= end.index && entry.term <= end.term;
        if is_replayed || comparisons.scans >= SCANS_MAX {
            return;
        }
        if comparisons.sums.len() >= SUMS_MAX {
            comparisons.sums.pop_front();
        }
        comparisons.sums.push_back((slice.id, SumState::Pending));
        comparisons.scans += 1;
        let (shard, range) = (self.machine.shard(), self.descriptor().range.clone());
        let scan = SliceScan::new(self.id, shard, range, self.machine.stamp_ms(), slice);
        effects.slice_scans.push(scan);
    }

    /// Handles the result of a [`SliceScan`].
    pub(super) fn slice_summed(
        &mut self,
        now: &Now,
        (id, generation): (u64, u64),
        sum: Result<RowsSum, RowsUnread>,
        effects: &mut Effects,
    ) {
        // The scan may have been started by an earlier replica of the group on this node.
        self.comparisons.scans = self.comparisons.scans.saturating_sub(1);
        if let Err(RowsUnread::Damaged(error)) = &sum {
            self.rows_damaged(now, generation, error, effects);
        }
        let is_current = generation == self.machine.shard().generation();
        let known = self.comparisons.sums.iter_mut().find(|(known, _)| *known == id);
        if let Some((_, state)) = known.filter(|_| is_current) {
            *state = sum.map_or(SumState::Missed, SumState::Summed);
        }
    }
}
