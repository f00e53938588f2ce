//! Membership changes, from the view of one replica.
//!
//! A leader gets a [`Placement`], the nodes on which the replicas should be, and changes the members until they are
//! there: it adds learners, waits until they have caught up, and changes the voters by joint consensus (`next_step`). It
//! replaces replicas that have lost their state without being asked. Everything else follows from the log.
//!
//! ```text
//! placement ─> learners in the log ─> their nodes reply `Unborn` ─> the leader has them created ─> caught up
//!           ─> joint configuration ─> committed ─> final configuration ─> `Gone` to removed replicas
//! ```
//!
//! Invariants:
//!
//! * A change starts from the applied members, and only while the log holds no later ones.
//! * A replica deletes its data only when its removal is committed, joint consensus is over, and a voter that has applied
//!   this and has intact rows confirms it. Until then it may be elected: the voters that replaced it may turn out to be
//!   damaged at any moment.
//! * Joint consensus ends only while a majority of the new voters have their rows and respond.
//! * Only a learner is created, and only one that has never acknowledged anything.
//!
//! # Forced recovery
//!
//! When a group has lost its quorum for good, the router has the surviving replicas describe themselves, and makes one the
//! sole voter by an ordinary log entry. The others become learners, and the planner promotes them later. Further entries
//! restore and delete a dummy row, so that new rows get versions which the lost voters have never given out: a client must
//! not mistake a new row for one that it has read. A restore of a backup that was under way is not affected.
//!
//! A shard without any surviving copy starts in the same way, from a newly created replica. So everything that
//! distinguishes it from a new shard is in its log, from which later replicas start.
//!
//! What is absent: choosing the placement or the survivor (the router), creating and removing replicas on a node
//! (`lifecycle`), and consensus about members (`flotilla_raft`).

mod next_step;

use super::Replica;
use crate::command::{Change, Command, MembersChange, Origin, RestoreStep, Write};
use crate::descriptor::{NodeId, ReplicaDescriptor};
use crate::forced_recovery::{
    Condition, ForcedReconfiguration, PinnedCopy, Survivor, version_skip_key,
};
use crate::format::{FORMAT_10, FORMAT_OLDEST, Format};
use crate::machine::ShardMeta;
use crate::members::{Members, Placement, ReplicaNews, ReplicaNote, ShardReport};
use crate::outbox::OutboundMessage;
use crate::replica::effects::{Effects, Now};
use crate::request::Refusal;
use crate::times::{ClockOffset, ShardTime};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Message, ReplicaId, Time};
use flotilla_storage::KeyRange;
use flotilla_storage::store::Row;
use next_step::{TargetPlacement, final_members, is_majority, next_members, previous_members};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often a leader that is changing members checks whether it can take the next step. A learner
/// has caught up if it has everything that was committed at the previous check.
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// How often a replica that has applied its own removal asks the voters whether it may delete its
/// data.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How far a forced recovery skips restore numbers. They normally grow in steps of 2³², so this is
/// far above any that the lost voters may have seen.
const RESTORES_SKIPPED: u64 = 1 << 48;

/// A replica's record of its group's members, and a leader's target placement for them.
#[derive(Default)]
pub(super) struct Membership {
    /// The node of every replica of the group that this replica has ever seen. A replica never
    /// moves.
    nodes: BTreeMap<ReplicaId, NodeId>,
    target: Option<TargetPlacement>,
    /// Members that have reported the loss of their state to this leader.
    lost: BTreeSet<ReplicaId>,
    next_step_at: Time,
    /// The applied members are final and do not include this replica.
    is_removed: bool,
    /// The replica was removed, and only waits for its lane to drop it.
    pub(super) has_ended: bool,
    /// The highest membership version that was ever in the log.
    version: u64,
    /// The last members that came into the log, and their index. Another leader may have removed the entry.
    logged: Option<(Index, Members)>,
    /// The commit index at the previous check; `None` if this leader has not checked since it got
    /// its plan.
    committed_before: Option<Index>,
}

impl Membership {
    /// Builds the membership state of replica `id` from the members in `meta` and the membership
    /// changes in later log entries.
    pub(super) fn new(id: ReplicaId, meta: &ShardMeta, later: &[MembersChange]) -> Membership {
        let members = meta.current_members();
        let mut membership =
            Membership { is_removed: members.has_removed(id), ..Membership::default() };
        membership.learn(&members);
        later.iter().for_each(|change| membership.learn_change(change));
        membership
    }

    fn learn_change(&mut self, change: &MembersChange) {
        self.version = self.version.max(change.conf_version);
        self.learn(&change.members);
        self.logged = Some((change.at, change.members.clone()));
    }

    /// The node of a replica of the group, whether it is a member or not.
    pub(super) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.nodes.get(&replica).copied()
    }

    /// Records the nodes of these members.
    pub(super) fn learn(&mut self, members: &Members) {
        self.nodes.extend(members.all().into_iter().map(|member| (member.replica, member.node)));
    }

    /// Records the node of a replica, as shown by a message. This overrides the log, which may have
    /// had another replica with this id whose addition was never committed.
    pub(super) fn learn_node(&mut self, replica: ReplicaId, node: NodeId) {
        self.nodes.insert(replica, node);
    }

    /// When a leader's next step, or a removed replica's next removal check, is due.
    pub(super) fn next_tick(&self) -> Time {
        let has_plan = self.target.is_some() || !self.lost.is_empty();
        if has_plan || self.is_removed { self.next_step_at } else { Time::NEVER }
    }

    /// Records the members in an entry that was just appended to the log, if it is a membership
    /// change.
    pub(super) fn learn_entry(&mut self, payload: &[u8]) {
        if let Some(change) = MembersChange::of(payload) {
            self.learn_change(&change);
        }
    }

    /// Drops the plan and the reports of lost members when the leader changes: they were meant for
    /// the previous leader.
    pub(super) fn forget_plan(&mut self) {
        self.target = None;
        self.lost.clear();
        self.committed_before = None;
        self.next_step_at = Time(0);
    }
}

impl Replica {
    /// The node of a replica of this group, whether it is a member or not.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.membership.node_of(replica)
    }

    /// The member on `node`, by the configuration in use.
    pub(super) fn member_on(&self, node: NodeId) -> Option<ReplicaId> {
        let members = self.raft.configuration().members();
        members.into_iter().find(|member| self.node_of(*member) == Some(node))
    }

    /// True if another replica votes too.
    pub(super) fn has_other_voters(&self) -> bool {
        let configuration = self.raft.configuration();
        configuration.voters().iter().chain(configuration.outgoing()).any(|id| *id != self.id)
    }

    /// All members as of the last applied entry.
    pub fn members(&self) -> Members {
        match self.machine.members() {
            Some((_, members)) => members.clone(),
            None => Members::of_voters(self.descriptor().replicas.clone()),
        }
    }

    /// The shard as its leader describes it to other nodes.
    pub fn report(&self) -> ShardReport {
        ShardReport { descriptor: self.descriptor().clone(), members: self.members() }
    }

    /// Accepts a target placement for this shard, unless the placement was made for another
    /// membership version.
    pub(super) fn set_placement(&mut self, placement: Placement) {
        let placement = self.placement_for_gift().unwrap_or(placement);
        let Placement { epoch, voters, learners, .. } = placement;
        // Compare only the membership version: the range version changes many times a second during
        // a handover.
        let is_current = epoch.conf_version == self.descriptor().epoch.conf_version;
        if !self.leads() || !is_current || voters.is_empty() {
            return;
        }
        let target = TargetPlacement {
            voters: voters.into_iter().collect(),
            learners: learners.into_iter().collect(),
        };
        if self.membership.next_tick() == Time::NEVER {
            // The previous check may be long ago.
            self.membership.committed_before = None;
        }
        self.membership.target = (!target.is_reached_by(&self.members())).then_some(target);
    }

    /// Takes the next step towards the planned members, if this replica leads and a step is due.
    /// Returns true if an entry was proposed.
    pub(super) fn change_members(&mut self, now: &Now) -> bool {
        if self.membership.next_tick() > now.time || !self.leads() || !self.is_settled() {
            return false;
        }
        let committed_before = self.membership.committed_before.replace(self.raft.commit());
        self.membership.next_step_at = now.time + STEP_INTERVAL;
        if self.raft.configuration().is_joint() {
            return self.leave_joint(now);
        }
        if !self.has_applied_members() {
            return false;
        }
        let members = self.members();
        self.membership.lost.retain(|lost| members.contains(*lost));
        let is_whole = self.membership.lost.is_empty();
        self.membership.target.take_if(|target| is_whole && target.is_reached_by(&members));
        let is_caught_up = |id| {
            let (matched, before) = (self.raft.acknowledged_by(id), committed_before);
            matched.zip(before).is_some_and(|(matched, before)| matched >= before)
        };
        let is_whole = |id| self.raft.is_whole(id, now.time);
        let (target, lost) = (self.membership.target.as_ref(), &self.membership.lost);
        let next = next_members(&members, target, lost, is_caught_up, is_whole);
        next.is_some_and(|next| self.propose_members(now, next))
    }

    /// The members in use, applied or not; `None` if they are not known here.
    fn members_in_use(&self) -> Option<Members> {
        if self.has_applied_members() {
            return Some(self.members());
        }
        let at = self.raft.configuration_index();
        let logged = self.membership.logged.as_ref().filter(|(index, _)| *index == at);
        logged.map(|(_, members)| members.clone())
    }

    /// True if the members in use are applied.
    fn has_applied_members(&self) -> bool {
        self.machine.members().map_or(Index(0), |(at, _)| *at) == self.raft.configuration_index()
    }

    /// Proposes leaving joint consensus, once its entry is applied and a majority of the new voters
    /// have their rows. If the new voters stop answering, it proposes the previous voters instead.
    /// Raft requests this repeatedly.
    pub(super) fn leave_joint(&mut self, now: &Now) -> bool {
        if self.raft.is_change_stuck(now.time) {
            // Use the members in the log. The applied ones may be several changes old, and would
            // reuse ids.
            let Some(members) = self.members_in_use() else { return false };
            tracing::warn!(
                group = self.group.0,
                "new voters do not answer: the change is taken back"
            );
            return self.propose_members(now, previous_members(&members));
        }
        let members = self.members();
        self.leads()
            && members.is_joint()
            && self.has_applied_members()
            && is_majority(&members.voters, |id| self.raft.is_whole(id, now.time))
            && self.propose_members(now, final_members(&members))
    }

    fn propose_members(&mut self, now: &Now, members: Members) -> bool {
        if self.machine.format() == FORMAT_OLDEST
            || self.is_replacing_rows()
            || self.is_adoption_proposed()
            || self.giving_up.is_some()
        {
            return false;
        }
        if let Err(error) = members.configuration() {
            // No replica could apply the entry.
            tracing::error!(group = self.group.0, %error, ?members, "the shard got an impossible plan");
            self.membership.target = None;
            return false;
        }
        debug_assert!(
            members.all().iter().all(|member| member.replica < members.next_replica),
            "ids of replicas are never reused"
        );
        let change = MembersChange {
            at: self.raft.last().index.next(),
            previous: self.raft.configuration_index(),
            // The previous change may not be applied yet.
            conf_version: self.membership.version.max(self.descriptor().epoch.conf_version) + 1,
            members,
        };
        let at = change.at;
        self.membership.learn(&change.members);
        let command = Command {
            origin: Origin::default(),
            stamp_ms: self.optional_stamp_ms(now),
            value_bytes_max: self.options.value_bytes_max,
            change: Change::Members(Box::new(change)),
        };
        // Raft refuses a change while it cannot be made safely; the next check retries.
        match self.raft.propose(now.time, command.encode()) {
            Ok(position) => {
                assert_eq!(position.index, at, "an entry names its own index");
                true
            }
            Err(_) => false,
        }
    }

    /// Handles a membership change that was just applied; `before` are the previous members. True
    /// if something was proposed.
    pub(super) fn reconfigured(
        &mut self,
        now: &Now,
        before: &Members,
        effects: &mut Effects,
    ) -> bool {
        let members = self.members();
        if self.leads() {
            let nodes = |list: &[ReplicaDescriptor]| -> Vec<u64> {
                list.iter().map(|member| member.node.0).collect()
            };
            tracing::info!(
                group = self.group.0,
                voters = ?nodes(&members.voters),
                outgoing = ?nodes(&members.outgoing),
                learners = ?nodes(&members.learners),
                "the replicas of the shard are on these nodes now"
            );
            // Changes from earlier terms were reported by the leader that made them.
            if self.has_applied_earlier_terms() {
                self.events.members_changed(before, &members, effects);
            }
        }
        if !self.may_lead {
            self.apply_may_lead(now);
        }
        // A learner also applies configurations from before it was added, so being absent from one
        // does not mean that it was removed.
        self.membership.is_removed = members.has_removed(self.id);
        if !self.leads() {
            return false;
        }
        self.membership.next_step_at = Time(0);
        if members.is_joint() {
            return self.leave_joint(now);
        }
        for removed in before.all() {
            if self.is_safely_removed(removed.replica) {
                self.send_note(removed.node, removed.replica, ReplicaNews::Gone, effects);
            }
        }
        false
    }

    /// Asks the voters whether this replica may delete its data, if it has applied its own removal.
    /// A leader first transfers its leadership.
    pub(super) fn request_removal_check(&mut self, now: &Now, effects: &mut Effects) {
        if !self.membership.is_removed || self.leads() || now.time < self.membership.next_step_at {
            return;
        }
        self.membership.next_step_at = now.time + REMOVAL_CHECK_INTERVAL;
        for voter in self.members().voters {
            self.send_note(voter.node, self.id, ReplicaNews::Question, effects);
        }
    }

    pub(super) fn send_note(
        &self,
        node: NodeId,
        replica: ReplicaId,
        news: ReplicaNews,
        effects: &mut Effects,
    ) {
        let note = ReplicaNote { group: self.group, replica, news };
        effects.outbound.push((node, OutboundMessage::Note(note)));
    }

    /// True if it is certain that the group has removed `replica` and will not need its data: this
    /// replica is a voter, has its rows, and knows of no unrepaired damage.
    fn is_safely_removed(&self, replica: ReplicaId) -> bool {
        let Some((_, members)) = self.machine.members() else { return false };
        members.has_removed(replica)
            && self.has_applied_members()
            && members.voters.iter().any(|voter| voter.replica == self.id)
            && !self.suspect
            && !self.damage.is_any()
            && !self.is_replacing_rows()
    }

    /// Tells the sender of a vote request that the group has removed the sender, if the removal is
    /// certain.
    pub(super) fn answer_removed(
        &mut self,
        node: NodeId,
        from: ReplicaId,
        message: &Message,
        effects: &mut Effects,
    ) {
        if matches!(message, Message::RequestVote { .. }) && self.is_safely_removed(from) {
            self.send_note(node, from, ReplicaNews::Gone, effects);
        }
    }

    /// Handles a message from `node` for the replica `to` on this node. If `to` is a later replica,
    /// the group has removed this one, which asks for confirmation so that it can be deleted first.
    pub(super) fn check_superseded_by(&self, node: NodeId, to: ReplicaId, effects: &mut Effects) {
        if to > self.id {
            self.send_note(node, self.id, ReplicaNews::Question, effects);
        }
    }

    /// Handles a note about a replica of this group, from `node`.
    pub(super) fn receive_note(&mut self, node: NodeId, note: ReplicaNote, effects: &mut Effects) {
        let ReplicaNote { replica, news, .. } = note;
        match news {
            ReplicaNews::Gone if replica == self.id => self.end_as_removed(effects),
            ReplicaNews::Question if self.is_safely_removed(replica) => {
                self.send_note(node, replica, ReplicaNews::Gone, effects);
            }
            ReplicaNews::Unborn | ReplicaNews::Lost
                if self.leads() && self.node_of(replica) == Some(node) && replica != self.id =>
            {
                let members = self.members();
                if news == ReplicaNews::Unborn && self.machine.members().is_none() {
                    // Founding replicas start by themselves, some later than others.
                    return;
                }
                let is_new = members.learners.iter().any(|learner| learner.replica == replica)
                    && self.raft.acknowledged_by(replica).is_none_or(|matched| matched == Index(0));
                if news == ReplicaNews::Unborn && is_new {
                    let meta = self.initial_meta();
                    self.send_note(node, replica, ReplicaNews::Birth { meta }, effects);
                } else if members.contains(replica) {
                    self.replace_lost(replica, &members);
                }
            }
            _ => {}
        }
    }

    /// The record of a shard to which nothing was applied, for a new learner.
    fn initial_meta(&self) -> bytes::Bytes {
        // If the log is complete, its first entries must be applied by the rules of the oldest
        // format, as on all other replicas. Later entries upgrade the format, and change the
        // members and the range.
        let descriptor = self.machine.first_descriptor();
        match self.machine.gift_state() {
            crate::GiftState::Adopted(index) => {
                ShardMeta::after_adoption(descriptor, index).encode()
            }
            _ => ShardMeta::new(descriptor).encode(),
        }
    }

    /// Replaces a member that has lost its state. It is removed from the group at once; unless
    /// there is a plan, its node gets a new replica.
    fn replace_lost(&mut self, replica: ReplicaId, members: &Members) {
        if !self.membership.lost.insert(replica) {
            return;
        }
        self.membership.committed_before = None;
        // No warning for a merged shard, whose replicas are removed one after the other.
        if !self.descriptor().range.is_empty() {
            let (group, replica) = (self.group.0, replica.0);
            tracing::warn!(group, replica, "a member has lost its state: it is replaced");
        }
        let nodes = |list: &[ReplicaDescriptor]| list.iter().map(|it| it.node).collect();
        self.membership.target.get_or_insert_with(|| TargetPlacement {
            voters: nodes(&members.voters),
            learners: nodes(&members.learners),
        });
    }

    /// Stops this replica, which the group has removed, and requests the deletion of its data.
    pub(super) fn end_as_removed(&mut self, effects: &mut Effects) {
        if planted(Mutation::IgnoreRemoval) {
            return;
        }
        if self.raft.installing().is_some() && !self.suspect {
            // Wait until the snapshot is installed; a later note then removes the replica. A
            // suspect replica does not wait, because it would never learn that the installation has
            // ended.
            return;
        }
        self.membership.has_ended = true;
        self.leave_pins();
        if !std::mem::replace(&mut self.suspect, true) {
            self.answer_all(&Refusal::GroupNotFound, effects);
            self.stop_sending(effects);
            self.status.suspect();
        }
        tracing::info!(
            group = self.group.0,
            replica = self.id.0,
            "the group has removed this replica"
        );
        effects.died.push((self.group, self.id));
    }

    /// A suspect replica reports itself to the leader of its group, which replaces it.
    pub(super) fn report_suspect(
        &mut self,
        node: NodeId,
        message: &Message,
        effects: &mut Effects,
    ) {
        if matches!(message, Message::Heartbeat { .. } | Message::Append { .. }) {
            self.send_note(node, self.id, ReplicaNews::Lost, effects);
        }
    }

    /// The state of this replica, which is on `node`, for a forced recovery.
    pub(super) fn describe(&self, now: &Now, node: NodeId) -> Survivor {
        let descriptor = self.descriptor().clone();
        let condition = if self.suspect {
            Condition::Suspect
        } else if self.raft.installing().is_some() {
            Condition::Installing
        } else if self.rows_lost {
            Condition::LacksRows
        } else {
            Condition::Whole
        };
        // Ask Raft: the published status keeps showing a leader while the replica may not campaign,
        // for example on a full disk.
        let apart_ms = now.time.since(self.raft.took_part_until()).as_millis() as u64;
        let had_leader = self.status.lag(now.time, &descriptor).had_leader;
        // Contact alone proves nothing: a lagging replica hears from its leader too.
        let had_all = self.raft.commit() >= self.lag.committed().max(self.raft.known_commit());
        let contact_ms =
            if had_leader && had_all { now.wall_ms.saturating_sub(apart_ms) } else { 0 };
        let offset = ClockOffset::measured(self.current_ahead_ms(now));
        let stamp = Some(self.machine.stamp_ms()).filter(|ms| *ms > 0).map(ShardTime);
        let applied_ms = stamp.map_or(0, |stamp| offset.to_wall(stamp).0);
        Survivor {
            node,
            replica: self.id,
            format: self.machine.format(),
            members: self.members_in_use().unwrap_or_else(|| self.members()),
            conf_version: self.membership.version.max(descriptor.epoch.conf_version),
            descriptor,
            before_giving: self.handover_role().before_giving().cloned(),
            term: self.raft.term(),
            base: self.raft.base(),
            runs: self.raft.term_starts().collect(),
            last: self.raft.last(),
            commit: self.raft.commit(),
            version: self.version(),
            condition,
            leads: self.leads(),
            leaderless_ms: if self.leads() { 0 } else { apart_ms },
            complete_until_ms: contact_ms.max(applied_ms),
        }
    }

    /// The rows of `keys`, as far as this replica has applied its log.
    pub(super) fn pin_copy(&self, keys: Vec<KeyRange>) -> PinnedCopy {
        let shard = self.machine.shard();
        let view = shard.view().at(self.machine.stamp_ms());
        let rows = || view.pin_rows().with_clock_ahead(self.machine.ahead_ms());
        let pin = |range: KeyRange| (range.clone(), rows().within(range));
        PinnedCopy {
            descriptor: self.descriptor().clone(),
            replica: self.id,
            format: self.machine.format(),
            version: self.version(),
            expiring_until_ms: self.machine.meta().expiring_until_ms,
            parts: keys.into_iter().map(pin).collect(),
            bytes_estimate: shard.rows_estimate().saturating_mul(shard.row_bytes_estimate()),
            comparison: None,
        }
    }

    /// Becomes the only voter, unless the log has changed since the order was given.
    pub(super) fn force_sole_voter(&mut self, now: &Now, order: ForcedReconfiguration) {
        let ForcedReconfiguration { voter, last, format, learners, term, conf_version, .. } = order;
        if voter.replica != self.id || self.raft.last() != last || self.raft.installing().is_some()
        {
            return;
        }
        let members = {
            let next_replica = order.next_replica;
            Members { voters: vec![voter], outgoing: Vec::new(), learners, next_replica }
        };
        // Always upgrade: an earlier entry that does so may be in the log, unapplied for lack of a
        // leader.
        let rise = Change::RaiseFormat { format };
        let (at, previous) = (last.index.next().next(), self.raft.configuration_index());
        let change = MembersChange { at, previous, conf_version, members };
        let changes = [rise, Change::Members(Box::new(change))];
        // An empty replica has no record of the writes of earlier sessions, so it must refuse these
        // sessions.
        let refuse_until_ms = (last.index == Index(0)).then_some(now.wall_ms);
        let changes = changes.into_iter().chain(self.version_skipping_changes(
            format,
            order.version,
            refuse_until_ms,
        ));
        let encode = |change| {
            let (origin, stamp_ms) = (Origin::default(), 0);
            let value_bytes_max = self.options.value_bytes_max;
            Command { origin, stamp_ms, value_bytes_max, change }.encode()
        };
        let payloads = changes.map(encode).collect();
        if self.raft.go_on_alone(now.time, term, payloads) {
            tracing::warn!(
                group = self.group.0,
                last = last.index.0,
                "most voters are lost for good: this replica goes on without them"
            );
        }
    }

    /// The log entries that skip versions, by restoring a row with a high version and deleting it
    /// again. With `refuse_until_ms`, an empty restore follows that refuses earlier sessions.
    fn version_skipping_changes(
        &self,
        format: Format,
        version: u64,
        refuse_until_ms: Option<u64>,
    ) -> Vec<Change> {
        if format < FORMAT_10 {
            return Vec::new();
        }
        let mut changes = Vec::new();
        let mut restore = self.machine.restores().latest.saturating_add(RESTORES_SKIPPED);
        let mut add = |range: KeyRange, steps: Vec<RestoreStep>| {
            let begin = RestoreStep::Begin { backup: !restore, range: range.clone() };
            for step in [begin].into_iter().chain(steps) {
                let (range, step) = (range.clone(), Box::new(step));
                changes.push(Change::Write(Write::Restore { restore, range, step }));
            }
            restore = restore.saturating_add(1);
        };
        let range = &self.descriptor().range;
        if let Some(key) = version_skip_key(range).filter(|_| !planted(Mutation::ReuseVersions)) {
            let row = Row { version, flags: 0, expires_at_ms: None, value: Bytes::new() };
            let only = KeyRange::new(key.clone(), Some(KeyRange::successor(&key)));
            add(only, vec![RestoreStep::Rows(vec![(key, row)]), RestoreStep::Cancel]);
        }
        if let Some(refuse_until_ms) = refuse_until_ms {
            add(range.clone(), vec![RestoreStep::Open { refuse_until_ms }]);
        }
        changes
    }
}
