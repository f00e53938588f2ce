//! A split without copying: the source's replicas make *gifts*, and the new shard's replicas on the same nodes adopt them.
//!
//! ```text
//! source:       GiveWhole applied ─> memtable frozen at that entry ─> its checkpoint writes the gift
//! destination:  Adopt requested ─> all members report the same gift ─> proposed ─> committed and in this journal
//!               ─> the store makes the gift the shard's record ─> applied
//! ```
//!
//! Invariants:
//!
//! * `Adopt` is proposed only when every member has reported a durable gift, and the members do not
//!   change until it is applied.
//! * No replica passes `Adopt` without that gift. It has lost its rows instead, even as the only voter.
//! * The store is never ahead of the journal, and nothing is frozen or installed during an adoption.
//! * Once the members change again, the log begins after `Adopt`. So a new replica gets a snapshot.
//!   It would otherwise acknowledge entries, and look complete, before it finds that it has no gift.
//!   It also ignores earlier entries and snapshots, from a leader that has not applied `Adopt` yet.
//! * The log also begins after `Adopt` when the handover has ended, and at once on a sole voter.
//!   A start would otherwise expect it to rebuild lost rows.
//! * Adopted rows keep their expiry times, so the shard takes over the source's clock. Until then
//!   its entries carry no time, because timestamps cannot go back.
//! * A gift stays while the destination's replica on its node has no rows, even if the keys have
//!   returned: a forced recovery may commit an `Adopt` that another leader had overwritten. It is
//!   removed with that replica, by its snapshot, or else when the source's handover ends.
//!
//! What is absent: the record after the adoption (`machine::adoption`), gifts that are left at a
//! start (`lifecycle::recovery`), and the order of the steps (the router's `handover`).

use super::Replica;
use super::handovers::is_same_clock;
use crate::command::{GiftState, Handover, HandoverRole, HandoverStep, OfferedGift, Write};
use crate::descriptor::{META_GROUP, NodeId, ReplicaDescriptor};
use crate::format::FORMAT_20;
use crate::machine::{Machine, ShardMeta};
use crate::members::{Placement, ReplicaNews, ReplicaNote};
use crate::replica::effects::{Effects, Now};
use crate::request::HandoverSummary;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Position, ReplicaId, Time};
use flotilla_storage::store::{Adoption, Shard, StoreError};
use flotilla_storage::{GroupId, KeyRange};
use std::collections::BTreeMap;
use std::time::Duration;

/// A gift is made although this many memtables wait for a checkpoint, one more than otherwise.
const FROZEN_BEFORE_GIFT_MAX: usize = 2;

/// A leader that has waited this long for members to adopt their gifts names them in an event.
const ADOPTION_PATIENCE: Duration = Duration::from_secs(10);

/// A replica's in-memory state of gifts, as their source or their destination.
#[derive(Default)]
pub(super) struct Gifts {
    stage: Stage,
    /// What the other members have reported to this leader.
    reports: BTreeMap<ReplicaId, GiftReport>,
    /// The `Adopt` that this leader has proposed.
    proposed_at: Index,
    /// When this leader names the members that have not adopted; [`Time::NEVER`] once it has.
    overdue_at: Option<Time>,
    /// The shard for which this replica may have made a gift, in this process run or an earlier one.
    made_for: Option<GroupId>,
    /// The `Adopt` after which this replica was added, according to its creation record.
    added_after: Option<Index>,
}

/// How far a replica has come with the `Adopt` that is next in its apply queue.
#[derive(Default)]
enum Stage {
    #[default]
    None,
    /// The entry is not durable here yet.
    InJournal,
    /// The store is about to commit this record.
    InStore(Box<ShardMeta>),
    /// The store has committed it.
    Stored(Box<(ShardMeta, Shard)>),
}

#[derive(Clone, Copy)]
struct GiftReport {
    given_at: Position,
    has_adopted: bool,
}

impl Gifts {
    pub(super) fn new(added_after: Option<Index>) -> Gifts {
        Gifts { added_after, ..Gifts::default() }
    }

    /// True while applying waits at an `Adopt`.
    pub(super) fn holds_apply(&self) -> bool {
        !matches!(self.stage, Stage::None)
    }

    /// True while the store may replace the rows at any moment.
    pub(super) fn is_in_store(&self) -> bool {
        matches!(self.stage, Stage::InStore(_))
    }

    /// Forgets what was meant for the previous leader.
    pub(super) fn forget_leadership(&mut self) {
        self.reports.clear();
        self.proposed_at = Index(0);
        self.overdue_at = None;
    }
}

impl Replica {
    /// The timestamp for an entry that needs no time. A new shard logs none while it may still take
    /// over the clock of another, which may be behind its own.
    pub(super) fn optional_stamp_ms(&mut self, now: &Now) -> u64 {
        let is_new = self.group != META_GROUP
            && self.descriptor().range.is_empty()
            && !self.machine.has_changed_range();
        match is_new || self.machine.gift_state() == GiftState::Expected {
            true => self.machine.clock_floor_ms(),
            false => self.stamp_ms(now),
        }
    }

    /// The handover whose gift the shard expects.
    fn expected_handover(&self) -> Option<&Handover> {
        match (self.machine.gift_state(), self.handover_role()) {
            (GiftState::Expected, HandoverRole::Taking(handover)) => Some(handover),
            _ => None,
        }
    }

    /// The placement that overrides all plans while the shard expects a gift: the source's nodes.
    pub(super) fn placement_for_gift(&self) -> Option<Placement> {
        let voters = self.expected_handover()?.giver.replicas.iter().map(|it| it.node).collect();
        let (group, epoch) = (self.group, self.descriptor().epoch);
        Some(Placement { group, epoch, voters, learners: Vec::new() })
    }

    /// True from this leader's proposal of `Adopt` until it is applied.
    pub(super) fn is_adoption_proposed(&self) -> bool {
        self.gifts.proposed_at > self.apply_queue.applied().index
    }

    /// The index of the `Adopt` that has taken effect, if the log still has it.
    fn adoption_in_log(&self) -> Option<Index> {
        let GiftState::Adopted(index) = self.machine.gift_state() else { return None };
        (index.0 > self.log.base()).then_some(index)
    }

    /// True if this empty replica would meet an `Adopt` for which it has no gift, if its log began
    /// after `base`.
    pub(super) fn would_meet_adoption(&self, base: Index) -> bool {
        self.gifts.added_after.is_some_and(|index| base < index)
            && self.raft.last().index == Index(0)
            && !planted(Mutation::JoinBeforeAdoption)
    }

    /// Answers [`HandoverQuery::Summary`](crate::HandoverQuery::Summary), and moves the members on.
    pub(super) fn summarize(
        &mut self,
        now: &Now,
        checkpoints: bool,
        effects: &mut Effects,
    ) -> HandoverSummary {
        let is_merging = self.preflush(now, checkpoints && self.format() >= FORMAT_20, effects);
        self.needs_turn = true;
        let clock_ms = self.stamp_ms(now);
        let are_members_ready = match self.placement_for_gift() {
            Some(placement) => self.gather_members(now, placement),
            None => self.have_members_adopted(now, clock_ms, effects),
        };
        let shard = self.machine.shard();
        HandoverSummary {
            format: self.format(),
            bytes: shard.rows_estimate().saturating_mul(shard.row_bytes_estimate()),
            clock_ms,
            ahead_ms: self.ahead_ms(now, clock_ms),
            is_merging,
            may_have_pages: self.machine.may_have_pages(),
            gift: self.machine.gift_state(),
            are_members_ready,
            is_sweeping: self.may_have_foreign_pages(),
        }
    }

    /// Moves the replicas to `placement`. True once they are there, respond and have the whole log.
    fn gather_members(&mut self, now: &Now, placement: Placement) -> bool {
        let is_ready = |member: &ReplicaDescriptor| {
            let has_log = member.replica == self.id
                || self.raft.acknowledged_by(member.replica) >= Some(self.raft.last().index);
            has_log && self.raft.is_whole(member.replica, now.time)
        };
        let is_ready = self.is_placed_for_gift() && self.members().voters.iter().all(is_ready);
        self.set_placement(placement);
        is_ready
    }

    /// True if the whole log is applied, and the only members are voters on the source's nodes.
    fn is_placed_for_gift(&self) -> bool {
        let members = self.members();
        self.has_applied_all()
            && !members.is_joint()
            && members.learners.is_empty()
            && self.placement_for_gift().is_some_and(|Placement { voters, .. }| {
                voters.len() == members.voters.len()
                    && members.voters.iter().all(|it| voters.contains(&it.node))
            })
    }

    /// False while a member on one of the source's nodes may lack the adopted rows. The source must
    /// keep them until then, or that node would have no shard with these keys.
    fn have_members_adopted(&mut self, now: &Now, clock_ms: u64, effects: &mut Effects) -> bool {
        let (GiftState::Adopted(_), HandoverRole::Taking(handover)) =
            (self.machine.gift_state(), self.handover_role())
        else {
            return true;
        };
        let is_done = |member: &ReplicaDescriptor| {
            member.replica == self.id
                || handover.giver.replica_on(member.node).is_none()
                || self.gifts.reports.get(&member.replica).is_some_and(|it| it.has_adopted)
        };
        let late: Vec<NodeId> =
            self.members().all().iter().filter(|it| !is_done(it)).map(|it| it.node).collect();
        if late.is_empty() {
            return true;
        }
        self.tell_members(&ReplicaNews::GiftQuestion { clock_ms }, effects);
        if now.time >= *self.gifts.overdue_at.get_or_insert(now.time + ADOPTION_PATIENCE) {
            self.gifts.overdue_at = Some(Time::NEVER);
            self.events.adoption_overdue(&late, effects);
        }
        false
    }

    pub(super) fn tell_members(&self, news: &ReplicaNews, effects: &mut Effects) {
        for member in self.members().all().into_iter().filter(|it| it.replica != self.id) {
            self.send_note(member.node, member.replica, news.clone(), effects);
        }
    }

    /// Completes `offer` for the log. False if it must not be proposed yet.
    pub(super) fn prepare_adoption(
        &mut self,
        now: &Now,
        offer: &mut OfferedGift,
        effects: &mut Effects,
    ) -> bool {
        if !self.has_applied_all() {
            return false;
        }
        if !self.machine.expects_gift_of(&offer.handover) {
            return true;
        }
        if !self.is_placed_for_gift() || !self.take_clock(now, offer) {
            return false;
        }
        let own = self.gift_of(&offer.handover).map(|(given_at, ..)| given_at);
        let has_same = |member: &ReplicaDescriptor| {
            member.replica == self.id
                || self.gifts.reports.get(&member.replica).map(|it| it.given_at) == own
        };
        let Some(given_at) = own.filter(|_| self.members().voters.iter().all(has_same)) else {
            let clock_ms = self.stamp_ms(now);
            self.tell_members(&ReplicaNews::GiftQuestion { clock_ms }, effects);
            return false;
        };
        offer.given_at = given_at;
        self.gifts.proposed_at = self.raft.last().index.next();
        true
    }

    /// Sets the shard's clock to the source's. The age of the reading makes rows live longer. False
    /// if the log already has a later time.
    fn take_clock(&mut self, now: &Now, offer: &OfferedGift) -> bool {
        let clock_ms = self.stamp_ms(now);
        let own = (clock_ms, self.ahead_ms(now, clock_ms));
        if is_same_clock((offer.clock_ms, offer.ahead_ms), own) {
            return true;
        }
        self.expiry.clock.sync(now, offer.clock_ms, Some(Duration::ZERO));
        self.machine.clock_floor_ms() <= offer.clock_ms
    }

    /// This node's sound gift for `handover`: the source's entry, record and version counter.
    fn gift_of(&self, handover: &Handover) -> Option<(Position, ShardMeta, u64)> {
        let gift = self.machine.shard().gift()?;
        let giver = ShardMeta::decode(gift.meta).ok()?;
        let given_at = Position::new(gift.applied.0, gift.applied.1);
        giver.handovers.role.gives(handover).then_some((given_at, giver, gift.version))
    }

    /// Handles the notes about gifts, and ignores all others.
    pub(super) fn receive_gift_note(
        &mut self,
        now: &Now,
        node: NodeId,
        note: &ReplicaNote,
        effects: &mut Effects,
    ) {
        let is_own = note.replica == self.id && !self.is_replacing_rows();
        let is_from_leader = self.raft.leader().and_then(|it| self.node_of(it)) == Some(node);
        if let Some((index, is_done)) = note.news.as_checkpoint_through() {
            match is_done {
                false if is_own => self.checkpoint_for(node, index, effects),
                true if self.node_of(note.replica) == Some(node) => {
                    self.voter_checkpointed(note.replica, index)
                }
                _ => {}
            }
            return;
        }
        match note.news {
            ReplicaNews::Checkpoint if is_own => self.freeze_unless_merging(),
            ReplicaNews::GiftQuestion { clock_ms } if is_own && is_from_leader => {
                let mut given_at = Position::default();
                if self.machine.gift_state() == GiftState::Expected {
                    // Any member may lead next, so each must have the source's clock before `Adopt`.
                    self.expiry.clock.sync(now, clock_ms, Some(Duration::ZERO));
                    if let Some(gift) = self.machine.shard().gift() {
                        given_at = Position::new(gift.applied.0, gift.applied.1);
                    }
                }
                let has_adopted = matches!(self.machine.gift_state(), GiftState::Adopted(_));
                let news = ReplicaNews::GiftReport { given_at, has_adopted };
                self.send_note(node, self.id, news, effects);
            }
            ReplicaNews::GiftReport { given_at, has_adopted }
                if self.leads() && self.node_of(note.replica) == Some(node) =>
            {
                self.gifts.reports.insert(note.replica, GiftReport { given_at, has_adopted });
            }
            _ => {}
        }
    }

    /// The new shard that gets a gift if the next entry gives its keys away.
    pub(super) fn next_gift(&self) -> Option<GroupId> {
        let Write::Handover(step) = self.apply_queue.next_write()? else { return None };
        let HandoverStep::GiveWhole(handover) = &**step else { return None };
        let has_taker = handover.giver.replica_on(self.node_of(self.id)?).is_some();
        (has_taker && *self.handover_role() == HandoverRole::Idle).then_some(handover.taker)
    }

    /// Freezes the memtable at the entry that was just applied, for a gift to `taker`. A replica that
    /// cannot do so now makes none, and the split is declined.
    pub(super) fn make_gift(&mut self, taker: GroupId, effects: &mut Effects) {
        if self.handover_role().before_giving().is_none() {
            return;
        }
        self.preflush = None;
        self.end_gift(None, effects);
        self.submit_frozen(effects);
        if self.frozen.is_none() && self.machine.shard().frozen_count() <= FROZEN_BEFORE_GIFT_MAX {
            self.report_guess();
            self.freeze_now();
            self.frozen.iter_mut().for_each(|(_, frozen)| frozen.give_to(taker));
            self.gifts.made_for = Some(taker);
        }
    }

    /// Replaces the rows if the next entry adopts a gift. False while that entry cannot be applied.
    pub(super) fn adopt_if_due(&mut self, now: &Now, effects: &mut Effects) -> bool {
        let Some(Write::Handover(step)) = self.apply_queue.next_write() else { return true };
        let HandoverStep::Adopt(offer) = &**step else { return true };
        if !self.machine.expects_gift_of(&offer.handover) || planted(Mutation::AdoptWithoutGift) {
            return true;
        }
        let offer = offer.clone();
        let (position, stamp_ms) = self.apply_queue.next_entry().expect("a write is queued");
        match std::mem::take(&mut self.gifts.stage) {
            Stage::Stored(stored) => {
                let (meta, shard) = *stored;
                self.machine = Machine::new(meta, shard).of_release(self.options.format_newest);
                (self.checkpointed, self.frozen_through) = (position.index, position.index);
                self.apply_queue.frozen();
                return true;
            }
            stage @ Stage::InStore(_) => self.gifts.stage = stage,
            _ if self.raft.persisted_index() < position.index => {
                self.gifts.stage = Stage::InJournal;
            }
            _ => self.begin_adoption(now, &offer, (position, stamp_ms), effects),
        }
        false
    }

    fn begin_adoption(
        &mut self,
        now: &Now,
        offer: &OfferedGift,
        (position, stamp_ms): (Position, u64),
        effects: &mut Effects,
    ) {
        let gift = self.gift_of(&offer.handover).filter(|(at, ..)| *at == offer.given_at);
        let Some((_, giver, version)) = gift else {
            self.needs_turn = true;
            return self.lose_rows(
                now,
                "the tables that the shard has adopted are not here",
                effects,
            );
        };
        let meta = self.machine.meta_with_gift(offer, (position.index, stamp_ms), giver, version);
        let adoption = Adoption {
            range: KeyRange::whole(),
            applied: (position.index.0, position.term.0),
            // Version 0 tells the store that the shard may still adopt a gift.
            version: 1,
            meta: meta.encode(),
            pages_since: Some(0),
        };
        // The adopted record includes all earlier entries.
        self.frozen = None;
        self.gifts.stage = Stage::InStore(Box::new(meta));
        effects.adoptions.push((self.group, adoption));
    }

    /// Handles [`Event::Adopted`](crate::effects::Event::Adopted).
    pub(super) fn adopted(
        &mut self,
        now: &Now,
        result: Result<Shard, StoreError>,
        effects: &mut Effects,
    ) {
        match (std::mem::take(&mut self.gifts.stage), result) {
            // The node is stopping, and its next start finds the outcome.
            (stage, Err(StoreError::Closed { .. })) => self.gifts.stage = stage,
            (Stage::InStore(meta), Ok(shard)) => {
                self.gifts.stage = Stage::Stored(Box::new((*meta, shard)));
            }
            (Stage::InStore(_), Err(error)) => self.lose_rows(now, &error.to_string(), effects),
            (stage, _) => self.gifts.stage = stage,
        }
    }

    /// Ends an adoption that a snapshot has overtaken.
    pub(super) fn gift_replaced_by_snapshot(&mut self, effects: &mut Effects) {
        self.gifts.stage = Stage::None;
        if self.machine.shard().has_gift() && !self.descriptor().range.is_empty() {
            effects.unneeded_gifts.push(self.group);
        }
    }

    /// Removes the gift of a handover that has ended, and drops the log through `Adopt` unless
    /// another of the first members may still need that entry.
    pub(super) fn poll_gifts(&mut self, now: &Now, effects: &mut Effects) {
        self.end_gift(self.split_off(), effects);
        if let Some(index) = self.adoption_in_log()
            && (self.raft.configuration_index() > index
                || !self.has_other_voters()
                || !matches!(self.handover_role(), HandoverRole::Taking(_)))
        {
            self.forget_through(now, index, effects);
        }
    }

    /// Removes this replica's gift, unless it is for `taker`, the shard that is being split off now.
    fn end_gift(&mut self, taker: Option<GroupId>, effects: &mut Effects) {
        let before = std::mem::replace(&mut self.gifts.made_for, taker);
        let Some(ended) = before.filter(|_| before != taker) else { return };
        // A replica that catches up may pass a whole split before its memtable is submitted.
        let waiting = self.frozen.iter_mut().map(|(_, frozen)| frozen);
        waiting.chain(&mut effects.frozen).for_each(|frozen| frozen.cancel_gift(ended));
        effects.unneeded_gifts.push(ended);
    }

    /// Notes the handover in which the replica is the source at its start.
    pub(super) fn resume_gifts(&mut self) {
        self.gifts.made_for = self.split_off();
    }

    /// The new shard of a split in which this one is the source, if that may have made gifts.
    fn split_off(&self) -> Option<GroupId> {
        let HandoverRole::Giving(handover) = self.handover_role() else { return None };
        (self.format() >= FORMAT_20 && !handover.is_merge()).then_some(handover.taker)
    }
}
