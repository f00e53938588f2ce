//! The state of a new shard that adopts the tables of the shard that it is split off: see
//! [`HandoverStep::Adopt`].
//!
//! Invariants:
//!
//! * A shard that expects a gift takes no piece, and stores no row.
//! * It adopts at most once, and never after it has withdrawn.
//! * The record after the adoption depends only on the shard's log and on the source's log.
//!
//! What is absent: replacing the rows, which needs the store (`replica::adoption`).

use super::{Machine, RecentWrites, ShardMeta};
use crate::command::{GiftState, Handover, HandoverOutcome, HandoverStep, OfferedGift};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Index;

impl Machine {
    /// How far the shard has come with adopting a gift.
    pub fn gift_state(&self) -> GiftState {
        self.handovers.gift
    }

    /// True if an `Adopt` of `handover` would take effect now.
    pub(crate) fn expects_gift_of(&self, handover: &Handover) -> bool {
        self.handovers.gift == GiftState::Expected && self.handovers.role.takes(handover)
    }

    pub(super) fn expect_gift(&mut self, handover: &Handover, stamp_ms: u64) -> HandoverOutcome {
        if self.handovers.gift != GiftState::None && self.handovers.role.takes(handover) {
            return HandoverOutcome::Done;
        }
        if self.has_changed_range() || !self.descriptor.range.is_empty() || handover.is_merge() {
            return HandoverOutcome::Refused;
        }
        let outcome = self.handover_step(&HandoverStep::Expect(handover.clone()), stamp_ms);
        if outcome == HandoverOutcome::Done {
            self.handovers.gift = GiftState::Expected;
        }
        outcome
    }

    /// The outcome of an `Adopt`, which changes nothing here. One that takes effect is applied to
    /// the state machine that [`Machine::meta_with_gift`] describes.
    pub(super) fn adoption_outcome(&mut self, handover: &Handover) -> HandoverOutcome {
        if self.expects_gift_of(handover) && planted(Mutation::AdoptWithoutGift) {
            let version = self.descriptor.epoch.version.max(handover.giver.epoch.version + 1);
            self.change_range(handover.range.clone(), version + 1);
            self.handovers.gift = GiftState::Adopted(Index(0));
        }
        if self.has_adopted(handover) { HandoverOutcome::Done } else { HandoverOutcome::Refused }
    }

    /// True if the shard has adopted the rows of `handover`, and still stores the source's too.
    pub(super) fn has_adopted(&self, handover: &Handover) -> bool {
        matches!(self.handovers.gift, GiftState::Adopted(_))
            && self.handovers.role.takes(handover)
            && handover.range == self.descriptor.range
    }

    /// The shard's record after the entry at `index`, which has the timestamp `stamp_ms` and adopts
    /// a gift. `giver` is the record in the gift, and `version` its version counter.
    pub(crate) fn meta_with_gift(
        &self,
        offer: &OfferedGift,
        (index, stamp_ms): (Index, u64),
        giver: ShardMeta,
        version: u64,
    ) -> ShardMeta {
        let (mut meta, range) = (self.meta(), &offer.handover.range);
        let epoch = &mut meta.descriptor.epoch;
        epoch.version = epoch.version.max(giver.descriptor.epoch.version) + 1;
        meta.descriptor.range = range.clone();
        // Replicas differ in which rows that had expired at the source's timestamp they still store.
        meta.stamp_ms = meta.stamp_ms.max(stamp_ms).max(giver.stamp_ms);
        meta.ceiling_ms = meta.ceiling_ms.max(giver.ceiling_ms);
        meta.ahead_ms = offer.ahead_ms;
        meta.expiring_until_ms = giver.expiring_until_ms;
        meta.restores.latest = meta.restores.latest.max(giver.restores.latest);
        if !planted(Mutation::TakeWithoutSessions) {
            meta.sessions.absorb(meta.format, giver.sessions, meta.stamp_ms);
        }
        meta.history.absorb(giver.history, range);
        // Any of the rows may come from a transaction that has not reached all its shards yet.
        RecentWrites::default().note_all(&mut meta.transactions, version);
        meta.handovers.gift = GiftState::Adopted(index);
        meta
    }
}
