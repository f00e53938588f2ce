//! Freezing memtables for checkpoints, and compacting the log.
//!
//! Invariants:
//!
//! * A memtable goes to the checkpoint only when the journal holds everything applied to it.
//! * Freezing never delays writes. A shard has at most two frozen memtables, and the second place is for
//!   one that is full: for a snapshot, or because of its age, a memtable is frozen only while no other
//!   one is being merged.
//! * An entry is compacted only when this replica's checkpoint contains it, and never while a
//!   snapshot that ends before it is being sent to a follower.
//! * A leader keeps the entries that its followers lack, and a follower keeps the newest ones in
//!   case it leads next. All replicas of a node together keep a limited amount for that purpose:
//!   beyond it the largest logs are compacted to one size, and a follower that was unreachable for
//!   that long gets a snapshot.
//!
//! What is absent: when to freeze (the lanes decide that together), and the checkpoint itself.

use super::Replica;
use crate::format::{FORMAT_20, FORMAT_WITH_LEVELS};
use crate::replica::effects::{Effects, Now};
use flotilla_raft::{self as raft, FollowerState, Index, Position};
use flotilla_storage::journal::{Change, Write as JournalWrite};

/// A follower keeps this fraction of its share in case it leads next.
const FOLLOWER_SHARE: u64 = 4;

/// A compaction is worth its journal record, however few entries these bytes are.
const COMPACTED_BYTES_MIN: u64 = 4 << 20;

impl Replica {
    /// Freezes the memtable if it holds anything that the last checkpoint does not. A memtable that
    /// cannot be frozen now keeps growing: applying is never delayed.
    pub(super) fn freeze(&mut self) {
        let applied = self.apply_queue.applied();
        if applied.index == self.frozen_through || !self.can_freeze() {
            return;
        }
        let meta = self.machine.meta().encode();
        let stamp_ms = self.machine.stamp_ms();
        let applied_at = (applied.index.0, applied.term.0);
        // No earlier release opens this store any more.
        if self.machine.format() >= FORMAT_WITH_LEVELS {
            self.machine.shard().use_levels();
        }
        if self.machine.format() >= FORMAT_20 {
            self.machine.shard().record_peak();
        }
        let frozen = self.machine.shard_mut().freeze(applied_at, meta, stamp_ms);
        self.frozen_through = applied.index;
        self.apply_queue.frozen();
        self.frozen = Some((applied.index, frozen));
    }

    /// Freezes the memtable for a snapshot, unless the checkpoint of an earlier one is on its way: that
    /// one serves the next attempt.
    pub(super) fn freeze_for_snapshot(&mut self) {
        if !self.is_merging() {
            self.freeze();
        }
    }

    /// False while earlier memtables wait for a checkpoint. Damaged rows, or rows that are about to be
    /// replaced, must not reach the store.
    pub fn can_freeze(&self) -> bool {
        self.frozen.is_none()
            && self.machine.shard().frozen_count() < 2
            && !self.is_replacing_rows()
    }

    /// True if [`Event::Freeze`](crate::effects::Event::Freeze) may have something to do: entries
    /// are not in a checkpoint, or a leader keeps some that its followers may have by now.
    pub fn wants_to_freeze(&self) -> bool {
        let kept = self.checkpointed.0.saturating_sub(self.log.base());
        let is_long =
            kept >= self.options.compact_entries_min || self.log.bytes() >= COMPACTED_BYTES_MIN;
        self.apply_queue.applied().index != self.frozen_through || self.leads() && is_long
    }

    /// True while a frozen memtable is on its way to the store.
    pub fn is_merging(&self) -> bool {
        let shard = self.machine.shard();
        shard.frozen_count() > 0 && !shard.is_damaged()
    }

    pub(super) fn hand_over_frozen(&mut self, effects: &mut Effects) {
        if let Some((index, frozen)) = self.frozen.take() {
            if self.raft.persisted_index() >= index {
                effects.frozen.push(frozen);
            } else {
                self.frozen = Some((index, frozen));
            }
        }
    }

    pub(super) fn checkpointed(&mut self, now: &Now, position: Position, effects: &mut Effects) {
        self.checkpointed = self.checkpointed.max(position.index);
        self.compact(now, effects);
    }

    /// Compacts entries that neither this replica needs nor, within the node's limits, its
    /// followers.
    pub(super) fn compact(&mut self, now: &Now, effects: &mut Effects) {
        if self.is_replacing_rows() {
            return;
        }
        let base = self.log.base();
        if self.checkpointed.0 <= base {
            return;
        }
        let conditions = now.conditions;
        let mut through = self.unneeded(conditions.log_share_bytes);
        let too_much = self.log.bytes() > conditions.log_keep_bytes;
        if too_much {
            through = through.max(self.log.through_to_keep(conditions.log_keep_bytes));
        }
        through = through.min(self.checkpointed.0);
        if let Some(pinned) = self.snapshots.pinned() {
            through = through.min(pinned.0);
        }
        let worth_it = through >= base + self.options.compact_entries_min
            || self.log.bytes_through(through) >= COMPACTED_BYTES_MIN;
        if through > base && (worth_it || too_much) {
            self.compact_through(now, Index(through), effects);
        }
    }

    /// The index through which no other replica needs this log, as far as is known here. On a
    /// leader, all followers that are fed from the log have acknowledged it. A follower keeps the
    /// newest entries in case it leads next.
    fn unneeded(&self, log_share_bytes: u64) -> u64 {
        if self.raft.role() != raft::Role::Leader {
            return self.log.through_to_keep(log_share_bytes / FOLLOWER_SHARE);
        }
        let status = self.raft.status();
        let helped = |state| !matches!(state, FollowerState::Snapshot);
        let followers = status.followers.iter().filter(|follower| helped(follower.state));
        followers.map(|follower| follower.matched.0).min().unwrap_or(u64::MAX)
    }

    /// Compacts the log through a damaged entry, so that followers that lack it get a snapshot.
    pub(super) fn forget_damaged(&mut self, now: &Now, index: Index, effects: &mut Effects) {
        let is_pinned = self.snapshots.pinned().is_some_and(|pinned| pinned < index);
        if index <= self.checkpointed && !is_pinned {
            self.compact_through(now, index, effects);
        }
    }

    fn compact_through(&mut self, now: &Now, through: Index, effects: &mut Effects) {
        self.raft.step(now.time, raft::Event::Compact(through));
        let base = self.raft.base();
        if base.index.0 > self.log.base() {
            self.log.compact(base.index.0);
            effects.journal.push(compaction(self.group, base));
        }
    }
}

/// The journal write that makes `base` the log's base.
pub(super) fn compaction(group: flotilla_storage::GroupId, base: Position) -> JournalWrite {
    let change = Change::Compact { index: base.index.0, term: base.term.0 };
    JournalWrite { group, ticket: 0, change }
}
