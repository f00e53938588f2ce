//! Bounding the log: freezing memtables for checkpoints, compacting the log behind them, and snapshots for replicas that
//! need entries which were compacted or rows which are damaged.
//!
//! ```text
//! leader:    Raft requests a snapshot ─> Send ─> Pinned .. Sent | Failed ─> Raft
//! follower:  Offered ─> Answer    Received ─> Raft: intent durable ─> Install ─> Installed ─> Raft
//! ```
//!
//! Invariants of checkpoints and compaction:
//!
//! * A memtable goes to the checkpoint only when the journal holds every entry that was applied to it.
//! * Freezing never delays writes. A shard has at most two frozen memtables, and the second place is reserved for a full
//!   one: for a snapshot, or because of its age, a memtable is frozen only while no other one is being merged.
//! * An entry is compacted only when this replica's checkpoint contains it, and never while a snapshot that ends before
//!   it is being sent, or its receiver is catching up (`catch_up`).
//!
//! Invariants of snapshots:
//!
//! * From the moment a received snapshot is accepted until the store has swapped it in or has given up, nothing is
//!   applied, frozen, compacted or read.
//! * After the swap the journal first records the new base of the log, then that the installation is complete. After a
//!   crash in between, recovery finds the recorded intent and the rows, and recognizes that they match.
//! * Writes that were proposed here at an index which the snapshot covers have an unknown outcome.
//!
//! What is absent: how much log is kept (`retention`),
//! when to freeze (`lanes`), the checkpoint itself (`flotilla_storage`), the transfer of rows
//! (`snapshot`), and which follower needs a snapshot (`flotilla_raft`).

use super::Replica;
use super::catch_up::CatchUps;
use super::retention::COMPACTED_BYTES_MIN;
use crate::descriptor::NodeId;
use crate::format::{FORMAT_19, FORMAT_20, FORMAT_21, FORMAT_22};
use crate::machine::{Machine, ShardMeta};
use crate::replica::effects::{Effects, Now, Observed, SnapshotOrder, refuse};
use crate::request::Refusal;
use crate::snapshot::{SnapshotEvent, TransferId};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{self as raft, Index, Position, ReplicaId};
use flotilla_storage::journal::{Change, ReadError, Write as JournalWrite};
use flotilla_storage::store::Shard;
use std::collections::{BTreeMap, BTreeSet};

/// A received snapshot that was accepted.
#[derive(Clone, Copy)]
struct AcceptedSnapshot {
    from: NodeId,
    transfer: TransferId,
    position: Position,
}

/// The snapshots that a replica sends and receives.
#[derive(Default)]
pub(super) struct SnapshotTransfers {
    /// Followers to which a snapshot is being sent.
    sending: BTreeSet<ReplicaId>,
    /// The position of the snapshot export that is being sent. The log after this position must be
    /// kept.
    pinned: Option<Position>,
    /// Protects the log like `pinned` from the request for an export until the export's position is
    /// known. That may take hours, so it follows the checkpoint before the last. Should the export
    /// be older still, its follower needs a second snapshot.
    ordered_at: Option<Index>,
    pub(super) catch_ups: CatchUps,
    /// The followers that the log no longer reaches, as long as they have acknowledged only this.
    pub(super) given_up: BTreeMap<ReplicaId, Index>,
    incoming: Option<AcceptedSnapshot>,
}

impl SnapshotTransfers {
    /// The position after which the log must stay.
    pub(super) fn pinned(&self) -> Option<Index> {
        self.pinned.map(|position| position.index).into_iter().chain(self.ordered_at).min()
    }

    fn ended(&mut self, to: ReplicaId) -> bool {
        let known = self.sending.remove(&to);
        if self.sending.is_empty() {
            self.ordered_at = None;
        }
        known
    }
}

impl Replica {
    /// True while the rows must not be touched: they are damaged, or being replaced.
    pub(super) fn is_replacing_rows(&self) -> bool {
        self.rows_lost || self.raft.installing().is_some()
    }

    /// Starts sending a snapshot to a follower that the log cannot bring up to date.
    pub(super) fn send_snapshot(&mut self, now: &Now, follower: ReplicaId, effects: &mut Effects) {
        let Some(node) = self.node_of(follower) else { return };
        if self.machine.shard().bad_block().is_some() {
            // The transfer would fail at the block. Raft asks again after a pause.
            return self.raft.step(now.time, raft::Event::SnapshotFailed { to: follower });
        }
        // The last checkpoint is exported. A follower that lost its rows accepts no snapshot that
        // ends before its own log begins: the next attempt should find a newer checkpoint.
        self.freeze_unless_merging();
        if self.snapshots.sending.insert(follower) {
            let is_learner = self.members().learners.iter().any(|it| it.replica == follower);
            self.events.snapshot_begun(node, is_learner, effects);
        }
        if self.snapshots.ordered_at.is_none() && self.snapshots.pinned.is_none() {
            self.snapshots.ordered_at = Some(self.checkpointed);
        }
        let (group, to, term) = (self.group, (node, follower), self.raft.term());
        effects.snapshots.push(SnapshotOrder::Send { group, to, term });
    }

    /// Cancels all transfers: this replica does not lead (any more).
    pub(super) fn stop_sending(&mut self, effects: &mut Effects) {
        self.snapshots.catch_ups = CatchUps::default();
        self.snapshots.given_up.clear();
        if !self.snapshots.sending.is_empty() {
            self.snapshots.sending.clear();
            self.snapshots.ordered_at = None;
            effects.snapshots.push(SnapshotOrder::Cancel { group: self.group });
        }
    }

    pub(super) fn snapshot_event(
        &mut self,
        now: &Now,
        event: SnapshotEvent,
        effects: &mut Effects,
    ) {
        match event {
            SnapshotEvent::Pinned { position, .. } => {
                self.snapshots.pinned = Some(position);
                self.snapshots.ordered_at = None;
            }
            SnapshotEvent::Unpinned { .. } => {
                self.snapshots.pinned = None;
                // A transfer to a busy receiver has gone back into the queue.
                self.snapshots.ordered_at =
                    (!self.snapshots.sending.is_empty()).then_some(self.checkpointed);
                self.compact(now, effects);
            }
            SnapshotEvent::Sent { to, position, .. } => {
                if self.snapshots.ended(to) {
                    if let Some(node) = self.node_of(to) {
                        self.events.snapshot_installed(node, effects);
                    }
                    self.snapshots.given_up.remove(&to);
                    self.raft.step(now.time, raft::Event::SnapshotSent { to, position });
                    if !planted(Mutation::CompactAfterSnapshot) {
                        self.snapshots.catch_ups.begin(now.time, to, position.index, &self.log);
                    }
                }
            }
            SnapshotEvent::Failed { to, .. } => {
                if self.snapshots.ended(to) {
                    self.raft.step(now.time, raft::Event::SnapshotFailed { to });
                }
            }
            SnapshotEvent::ExportDamaged { generation, .. } => {
                let reason = "rows for a snapshot fail their checksum";
                self.rows_damaged(now, generation, reason, effects);
            }
            SnapshotEvent::Offered { transfer, from, to, position, .. } => {
                let wanted = to == self.id && self.accepts_snapshot(position);
                effects.snapshots.push(SnapshotOrder::Answer { from, transfer, wanted });
            }
            SnapshotEvent::Received { transfer, from, position, .. } => {
                let wanted = self.accepts_snapshot(position);
                if wanted {
                    self.raft.step(now.time, raft::Event::SnapshotReceived(position));
                }
                if wanted && self.raft.installing() == Some(position) {
                    self.snapshots.incoming = Some(AcceptedSnapshot { from, transfer, position });
                } else {
                    effects.snapshots.push(SnapshotOrder::Discard { from, transfer });
                }
            }
            // The snapshot was for an earlier replica that has been removed meanwhile, and its rows
            // are deleted.
            SnapshotEvent::Installed { position, .. }
                if self.raft.installing() != Some(position) => {}
            SnapshotEvent::Installed { position, meta, shard, .. } => {
                self.snapshot_installed(now, position, meta, shard, effects);
            }
            SnapshotEvent::InstallFailed { position, .. } => {
                tracing::warn!(group = self.group.0, "a snapshot could not be installed");
                self.snapshots.incoming = None;
                self.raft.step(now.time, raft::Event::SnapshotRefused(position));
            }
        }
    }

    fn accepts_snapshot(&self, position: Position) -> bool {
        !self.gifts.is_in_store()
            && !self.would_meet_adoption(position.index)
            && !self.comparisons.would_replay_distrusted(position.index)
            && self.raft.installing().is_none()
            && self.raft.accepts_snapshot_at(position)
    }

    /// Declines offers and drops received snapshots.
    pub(super) fn decline_snapshot(&self, event: &SnapshotEvent, effects: &mut Effects) {
        match *event {
            SnapshotEvent::Offered { from, transfer, .. } => {
                effects.snapshots.push(SnapshotOrder::Answer { from, transfer, wanted: false });
            }
            SnapshotEvent::Received { from, transfer, .. } => {
                effects.snapshots.push(SnapshotOrder::Discard { from, transfer });
            }
            _ => {}
        }
    }

    /// Installs the accepted snapshot, now that the intent to do so is durable.
    pub(super) fn install_snapshot(
        &mut self,
        now: &Now,
        position: Position,
        effects: &mut Effects,
    ) {
        match self.snapshots.incoming {
            Some(AcceptedSnapshot { from, transfer, position: ready }) if ready == position => {
                // If the installation fails, the old rows must include everything that was frozen.
                // The journal holds it by now, and it is merged before the swap.
                self.submit_frozen(effects);
                let group = self.group;
                effects.snapshots.push(SnapshotOrder::Install { group, from, transfer });
            }
            _ => self.raft.step(now.time, raft::Event::SnapshotRefused(position)),
        }
    }

    fn snapshot_installed(
        &mut self,
        now: &Now,
        position: Position,
        meta: Bytes,
        shard: Shard,
        effects: &mut Effects,
    ) {
        // The journal must hold Raft's current log before the log's base moves to the snapshot.
        let ready = self.raft.ready(now.time);
        // A follower proposes nothing.
        let _ = self.handle_ready(now, ready, effects);
        effects.journal.push(compaction(self.group, position));
        let meta = ShardMeta::decode(meta).ok().filter(|m| m.descriptor.group == self.group);
        let configuration = meta.as_ref().and_then(ShardMeta::configuration);
        let event = raft::Event::SnapshotInstalled { position, configuration };
        self.raft.step(now.time, event);
        assert!(
            self.raft.base().index >= position.index,
            "the log's base is not below the new rows"
        );
        if self.raft.last().index == position.index {
            self.log.reset(position.index.0);
        } else {
            self.log.compact(position.index.0);
        }
        self.snapshots.incoming = None;
        self.rows_lost = false;
        self.damage.forget();
        self.frozen = None;
        (self.checkpointed, self.frozen_through) = (position.index, position.index);
        self.apply_queue.restart(position);
        self.freshness.forget();
        self.comparisons.forget(self.raft.last());
        for waiting in self.proposals.take_through(position.index.0) {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(waiting.reply, waiting.permit, refusal, effects);
        }
        self.calls.abandon_through(position.index, effects);
        let known = meta.is_some();
        let meta = meta.unwrap_or_else(|| self.machine.meta());
        self.membership.learn(&meta.current_members());
        self.machine = Machine::new(meta, shard).of_release(self.options.format_newest);
        self.gift_replaced_by_snapshot(effects);
        if known {
            tracing::info!(group = self.group.0, index = position.index.0, "snapshot installed");
            effects.observed.push(Observed::SnapshotInstalled);
        } else {
            self.mark_rows_lost(now, "the record of a snapshot is invalid", effects);
        }
    }

    /// Handles a failed read of log entries from `from` on. A retry cannot repair damaged entries,
    /// so the replicas that need them get a snapshot instead. If the entries are not applied here,
    /// this replica needs one. Otherwise its followers get one, once its checkpoint covers the
    /// entry.
    pub(super) fn log_unread(
        &mut self,
        now: &Now,
        from: Index,
        error: &ReadError,
        effects: &mut Effects,
    ) {
        let ReadError::Corrupt { index, .. } = error else { return };
        if self.is_replacing_rows() {
            return;
        }
        if from > self.apply_queue.applied().index || !self.has_other_voters() {
            self.mark_rows_lost(now, "the log entries that the rows need are damaged", effects);
        } else {
            self.forget_through(now, Index(*index), effects);
        }
    }

    /// Freezes the memtable if it has changes that the last checkpoint lacks. A memtable that
    /// cannot be frozen now keeps growing: applying is never delayed.
    pub(super) fn freeze(&mut self) {
        if self.apply_queue.applied().index != self.frozen_through && self.can_freeze() {
            self.freeze_now();
        }
    }

    /// Freezes the memtable. No other one may be waiting for the journal.
    pub(super) fn freeze_now(&mut self) {
        let applied = self.apply_queue.applied();
        let meta = self.machine.meta().encode();
        let stamp_ms = self.machine.stamp_ms();
        let applied_at = (applied.index.0, applied.term.0);
        // Once the shard has this format, no earlier release opens the store any more.
        if self.machine.format() >= FORMAT_19 {
            self.machine.shard().use_levels();
        }
        if self.machine.format() >= FORMAT_20 {
            self.machine.shard().record_peak();
        }
        if self.machine.format() >= FORMAT_21 {
            self.machine.shard().use_table_files();
        }
        if self.machine.format() >= FORMAT_22 {
            self.machine.shard().record_expiries();
        }
        let frozen = self.machine.shard_mut().freeze(applied_at, meta, stamp_ms);
        self.frozen_through = applied.index;
        self.apply_queue.frozen();
        self.frozen = Some((applied.index, frozen));
    }

    /// Freezes the memtable for a snapshot or before a gift, unless an earlier memtable is being
    /// merged: its checkpoint serves as well.
    pub(super) fn freeze_unless_merging(&mut self) {
        if !self.is_merging() {
            self.freeze();
        }
    }

    /// False while earlier memtables wait for a checkpoint. Damaged rows, or rows that are about to be
    /// replaced, must not reach the store.
    pub fn can_freeze(&self) -> bool {
        self.frozen.is_none()
            && self.machine.shard().frozen_count() < 2
            && !self.gifts.holds_apply()
            && self.giving_up.is_none()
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

    /// True while a frozen memtable is not yet merged into the store.
    pub fn is_merging(&self) -> bool {
        let shard = self.machine.shard();
        shard.frozen_count() > 0 && !shard.is_damaged()
    }

    pub(super) fn submit_frozen(&mut self, effects: &mut Effects) {
        if let Some((index, frozen)) = self.frozen.take() {
            if self.raft.persisted_index() >= index {
                effects.frozen.push(frozen);
            } else {
                self.frozen = Some((index, frozen));
            }
        }
    }

    pub(super) fn checkpointed(&mut self, now: &Now, position: Position, effects: &mut Effects) {
        if let Some(pin) = &mut self.snapshots.ordered_at
            && position.index > self.checkpointed
            && !planted(Mutation::PinLogOfQueuedSnapshot)
        {
            *pin = if planted(Mutation::PinLastCheckpoint) {
                position.index
            } else {
                self.checkpointed
            };
        }
        self.checkpointed = self.checkpointed.max(position.index);
        self.compact(now, effects);
    }

    /// Compacts the log through an entry that followers cannot use, so that those that lack it get a snapshot.
    pub(super) fn forget_through(&mut self, now: &Now, index: Index, effects: &mut Effects) {
        let is_pinned = self.snapshots.pinned().is_some_and(|pinned| pinned < index);
        if index <= self.checkpointed && !is_pinned {
            self.compact_through(now, index, effects);
        }
    }

    pub(super) fn compact_through(&mut self, now: &Now, through: Index, effects: &mut Effects) {
        assert!(through <= self.checkpointed, "only checkpointed entries are compacted");
        assert!(
            self.snapshots.pinned().is_none_or(|pinned| through <= pinned),
            "the log stays behind a snapshot that is being sent"
        );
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
