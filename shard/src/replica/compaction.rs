//! Snapshots, from the view of one replica: requesting, accepting and installing them.
//!
//! ```text
//! leader:    Raft requests one ─> Send ─> Pinned .. Sent | Failed ─> Raft
//! follower:  Offered ─> Answer    Received ─> Raft: intent durable ─> Install ─> Installed ─> Raft
//! ```
//!
//! Invariants:
//!
//! * From the moment a received snapshot is accepted until the store has swapped it in or has given
//!   up, nothing is applied, frozen, compacted or read.
//! * After the swap the journal first records the new base of the log, then that the intent is
//!   complete. After a crash in between, recovery finds the intent and the rows, and recognizes
//!   that they match.
//! * Writes that were proposed here and lie within the replaced range have an unknown outcome: this
//!   replica never saw it.
//!
//! What is absent: the transfer of rows (`snapshot`), and which follower needs one
//! (`flotilla_raft`).

use super::Replica;
use super::compact::compaction;
use super::happenings::SnapshotStage;
use crate::machine::{Machine, ShardMeta};
use crate::replica::effects::{Effects, Now, Observed, SnapshotOrder, refuse};
use crate::replica::state::snapshots::Incoming;
use crate::request::Refusal;
use crate::snapshot::SnapshotEvent;
use bytes::Bytes;
use flotilla_raft::{self as raft, Index, Position, ReplicaId};
use flotilla_storage::journal::ReadError;
use flotilla_storage::store::Shard;

impl Replica {
    /// True while the rows must not be touched: they are damaged, or being replaced.
    pub(super) fn is_replacing_rows(&self) -> bool {
        self.rows_lost || self.raft.installing().is_some()
    }

    /// Starts sending a snapshot to a follower that the log cannot bring up to date.
    pub(super) fn send_snapshot(&mut self, follower: ReplicaId, effects: &mut Effects) {
        let Some(node) = self.node_of(follower) else { return };
        // The last checkpoint is exported. A follower that lost its rows accepts no snapshot that
        // ends before its own log begins: the next attempt should find a newer checkpoint.
        self.freeze_for_snapshot();
        if self.snapshots.sending.insert(follower) {
            self.note_snapshot(follower, SnapshotStage::Begun, effects);
        }
        if self.snapshots.ordered_at.is_none() && self.snapshots.pinned.is_none() {
            let base = Position { index: self.checkpointed, term: raft::Term(0) };
            self.snapshots.ordered_at = Some(base);
        }
        let (group, to, term) = (self.group, (node, follower), self.raft.term());
        effects.snapshots.push(SnapshotOrder::Send { group, to, term });
    }

    /// Cancels all transfers: this replica does not lead (any more).
    pub(super) fn stop_sending(&mut self, effects: &mut Effects) {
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
                self.compact(now, effects);
            }
            SnapshotEvent::Sent { to, position, .. } => {
                if self.snapshots.ended(to) {
                    self.note_snapshot(to, SnapshotStage::Installed, effects);
                    self.raft.step(now.time, raft::Event::SnapshotSent { to, position });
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
                let wanted = to == self.id && self.would_take(position);
                effects.snapshots.push(SnapshotOrder::Answer { from, transfer, wanted });
            }
            SnapshotEvent::Received { transfer, from, position, .. } => {
                let wanted = self.would_take(position);
                if wanted {
                    self.raft.step(now.time, raft::Event::SnapshotReceived(position));
                }
                if wanted && self.raft.installing() == Some(position) {
                    self.snapshots.incoming = Some(Incoming { from, transfer, position });
                } else {
                    effects.snapshots.push(SnapshotOrder::Discard { from, transfer });
                }
            }
            // It was for a replica that has ended here meanwhile, and its rows are deleted.
            SnapshotEvent::Installed { position, .. }
                if self.raft.installing() != Some(position) => {}
            SnapshotEvent::Installed { position, meta, shard, .. } => {
                self.installed(now, position, meta, shard, effects);
            }
            SnapshotEvent::InstallFailed { position, .. } => {
                tracing::warn!(group = self.group.0, "a snapshot could not be installed");
                self.snapshots.incoming = None;
                self.raft.step(now.time, raft::Event::SnapshotRefused(position));
            }
        }
    }

    fn would_take(&self, position: Position) -> bool {
        self.raft.installing().is_none() && self.raft.accepts_snapshot_at(position)
    }

    /// Declines offers and drops received snapshots.
    pub(super) fn decline(&self, event: &SnapshotEvent, effects: &mut Effects) {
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

    /// The intent is durable: the snapshot may replace the rows.
    pub(super) fn install(&mut self, now: &Now, position: Position, effects: &mut Effects) {
        match self.snapshots.incoming {
            Some(Incoming { from, transfer, position: ready }) if ready == position => {
                // If the installation fails, the old rows must include everything that was frozen.
                // The journal holds it by now, and it is merged before the swap.
                self.hand_over_frozen(effects);
                let group = self.group;
                effects.snapshots.push(SnapshotOrder::Install { group, from, transfer });
            }
            _ => self.raft.step(now.time, raft::Event::SnapshotRefused(position)),
        }
    }

    fn installed(
        &mut self,
        now: &Now,
        position: Position,
        meta: Bytes,
        shard: Shard,
        effects: &mut Effects,
    ) {
        // The journal must hold the log as Raft knows it before the base moves.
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
        (self.rows_lost, self.has_damage) = (false, false);
        self.frozen = None;
        (self.checkpointed, self.frozen_through) = (position.index, position.index);
        self.apply_queue.restart(position);
        self.freshness.forget();
        for waiting in self.proposals.take_through(position.index.0) {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(waiting.reply, waiting.permit, refusal, effects);
        }
        self.pass_calls(position.index, effects);
        let known = meta.is_some();
        let meta = meta.unwrap_or_else(|| self.machine.meta());
        self.membership.learn(&meta.current_members());
        self.machine = Machine::new(meta, shard).of_release(self.options.format_newest);
        if known {
            tracing::info!(group = self.group.0, index = position.index.0, "snapshot installed");
            effects.observed.push(Observed::SnapshotInstalled);
        } else {
            self.lose_rows(now, "the record of a snapshot is invalid", effects);
        }
    }

    /// Rows of `generation` were found damaged. Reports about rows that a snapshot has replaced
    /// since are ignored.
    pub(super) fn rows_damaged(
        &mut self,
        now: &Now,
        generation: u64,
        reason: &str,
        effects: &mut Effects,
    ) {
        if generation < self.machine.shard().generation() {
            tracing::info!(group = self.group.0, reason, "damaged rows were replaced meanwhile");
            return;
        }
        self.lose_rows(now, reason, effects);
    }

    /// Log entries from `from` on could not be read. A retry cannot repair damaged entries, so
    /// replicas that need them get rows instead: this one from another replica if the entries are
    /// not applied here, else followers from this one, once its checkpoint covers the entry.
    pub(super) fn log_unread(
        &mut self,
        now: &Now,
        from: Index,
        error: &ReadError,
        effects: &mut Effects,
    ) {
        let ReadError::Corrupt { index, .. } = error else { return };
        if !self.has_others() || self.is_replacing_rows() {
            self.has_damage |= !self.has_others();
            return;
        }
        if from > self.apply_queue.applied().index {
            self.lose_rows(now, "the log entries that the rows need are damaged", effects);
        } else {
            self.forget_damaged(now, Index(*index), effects);
        }
    }

    /// The rows are damaged: refuses all waiting requests, so that they go to another replica, and
    /// waits for a snapshot from the leader. A sole replica goes on serving whatever it can read.
    fn lose_rows(&mut self, now: &Now, reason: &str, effects: &mut Effects) {
        if !self.has_others() {
            self.has_damage = true;
            tracing::error!(
                group = self.group.0,
                reason,
                "rows are damaged, and there is no other replica"
            );
            return;
        }
        if self.rows_lost || self.suspect {
            return;
        }
        tracing::error!(group = self.group.0, reason, "rows are damaged: they will be replaced");
        self.rows_lost = true;
        self.end_quiescence();
        self.frozen = None;
        effects.observed.push(Observed::RowsLost);
        self.note_damage(reason, effects);
        self.answer_all(&Refusal::Damaged, effects);
        self.raft.step(now.time, raft::Event::RowsLost);
    }
}
