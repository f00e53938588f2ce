//! Driving Raft: passing it messages, handling its `Ready`, following role changes, and applying committed entries.
//!
//! Two values are piggybacked on Raft's messages: the shard's clock, and the index that the receiving follower has
//! acknowledged.
//!
//! Invariants:
//!
//! * A new leader proposes nothing for clients until it is *settled*: it has applied its log as of the election, and
//!   knows the shard's clock. Only then does it know up to which time earlier leaders may have served reads, so that
//!   it gives no write an earlier timestamp.
//! * A proposal that is in flight when the leadership ends is answered when its index is applied, or at its deadline.
//! * A follower whose log ends below an index that it has acknowledged in this term has lost data, for example because
//!   an old copy of its disk was restored. It becomes suspect, since it may have forgotten a vote too. The follower
//!   checks this, not the leader: after a restart a follower first reports only entries that it knows to be committed.
//!
//! What is absent: elections (`flotilla_raft`), the choice of the node that should lead, the meaning of commands
//! (`machine`), and the detection of old copies before any message is exchanged (the router).

use super::Replica;
use crate::command::{Write, WriteOutcome};
use crate::descriptor::NodeId;
use crate::diagnosis::WriteTiming;
use crate::format::FORMAT_21;
use crate::machine::Machine;
use crate::machine::apply_queue::ApplyStep;
use crate::outbox::{GroupMessage, OutboundMessage, Piggyback};
use crate::replica::compaction::compaction;
use crate::replica::effects::{Effects, LogRead, Now, Observed, RowRead, answer, refuse};
use crate::replica::quiescence::ReceivedGenerations;
use crate::replica::writes::absent_keys::AbsentKeys;
use crate::replica::writes::proposals::{PendingProposal, ProposalId};
use crate::request::{Answer, Refusal};
use flotilla_raft::{
    self as raft, HardState, Index, Message, Position, ReplicaId, Role, Term, Time,
};
use flotilla_storage::journal::{Change, LogEntry, Write as JournalWrite};
use std::time::Instant;

/// An observer of each write that a replica applies. It cannot change the write.
pub trait Inspector {
    /// `write` is applied next. Called again if the write has had to wait for its rows.
    fn before(&mut self, machine: &Machine, write: &Write);

    /// The write of the last call of [`Inspector::before`] was applied, as a part of the entry at `position`.
    fn after(&mut self, machine: &Machine, position: Position, outcome: &WriteOutcome);
}

/// The clock drift for which releases up to 0.2.2 shorten their leases by default. NTP slews clocks by more.
const EARLIER_DRIFT_PPM: u32 = 10_000;

impl Replica {
    /// Handles Raft's output, except for entries to apply, which are queued. True if something was
    /// proposed.
    pub(super) fn handle_ready(
        &mut self,
        now: &Now,
        ready: raft::Ready,
        effects: &mut Effects,
    ) -> bool {
        if let Some(change) = ready.role_changed {
            self.events.role_changed(&change, self.machine.descriptor(), &self.membership, effects);
            self.role_changed(&change, effects);
        }
        if let Some(persist) = ready.persist {
            self.persist(persist, effects);
        }
        for envelope in ready.messages {
            if let Some(node) = self.node_of(envelope.to) {
                let message = GroupMessage {
                    group: self.group,
                    from: self.id,
                    to: envelope.to,
                    generations: self.generations(now, envelope.to, &envelope.message),
                    piggyback: self.piggyback(now, envelope.to, &envelope.message),
                    message: envelope.message,
                };
                effects.outbound.push((node, OutboundMessage::Raft(message)));
            }
        }
        if let Some(last) = ready.apply.last() {
            self.proposals.note_committed(last.index.0, now.instant);
        }
        self.apply_queue.extend(ready.apply, &self.machine);
        if let Some(fetch) = ready.fetch {
            effects.log_reads.push(LogRead {
                group: self.group,
                from: fetch.from.0,
                to: fetch.to.0,
                bytes_max: fetch.bytes_max as u64,
            });
        }
        for outcome in ready.reads {
            match outcome.result {
                Ok(index) => effects.reads_by_round += self.reads.confirm(outcome.id, index),
                Err(error) => {
                    for read in self.reads.refuse(outcome.id) {
                        let refusal = self.read_refusal(&error);
                        refuse(read.reply, read.permit, refusal, effects);
                    }
                }
            }
        }
        for follower in ready.snapshots {
            self.send_snapshot(now, follower, effects);
        }
        if let Some(position) = ready.install {
            self.install_snapshot(now, position, effects);
        }
        ready.leaves_joint.is_some() && self.leave_joint(now)
    }

    fn persist(&mut self, persist: raft::Persist, effects: &mut Effects) {
        if let Some(base) = persist.reset {
            self.log.compact(base.index.0);
            effects.journal.push(compaction(self.group, base));
        }
        let entries: Vec<LogEntry> = persist.entries.into_iter().map(to_journal).collect();
        if !entries.is_empty() && !self.leads() {
            let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
            self.share.renew();
            self.share.take(entries.len(), bytes);
        }
        for entry in &entries {
            self.membership.learn_entry(&entry.payload);
        }
        self.log.append(entries.iter().map(|entry| (entry.index, entry.payload.len())));
        effects.journal.push(JournalWrite {
            group: self.group,
            ticket: persist.ticket.0,
            change: Change::Append {
                state: persist.hard_state.as_ref().map(HardState::encode),
                entries,
            },
        });
    }

    /// Applies committed entries. True if something was proposed.
    pub(super) fn apply(&mut self, now: &Now, effects: &mut Effects) -> bool {
        let mut proposed = false;
        if self.is_replacing_rows() {
            return proposed;
        }
        let (applied, commit) = (self.apply_queue.applied().index, self.raft.commit());
        if self.read_points.apply_hold.holds(now.time, applied, commit) {
            self.poll_watchers(now, effects);
            self.waiters.poll(now, &mut self.machine, effects);
            return proposed;
        }
        loop {
            self.check_grant_before_entry();
            self.inspect_next_write();
            if !self.adopt_if_due(now, effects) {
                break;
            }
            let gift = self.next_gift();
            let mut step = self.apply_queue.step(&mut self.machine);
            if let ApplyStep::Compare { position, slice } = step {
                self.slice_applied(*slice, effects);
                proposed |= self.announce_slice(now);
                step = ApplyStep::Applied { position, part: 0, outcome: None };
            }
            match step {
                ApplyStep::Compare { .. } => unreachable!("it was handled above"),
                ApplyStep::Applied { position, part, outcome } => {
                    self.recount = true;
                    self.inspect_applied(position, outcome.as_ref());
                    gift.into_iter().for_each(|taker| self.make_gift(taker, effects));
                    self.handover_applied(position.index, outcome.as_ref());
                    self.calls_applied(now, position, outcome.as_ref(), effects);
                    let place = ProposalId { index: position.index.0, term: position.term.0, part };
                    let leader = self.status.leader_node();
                    let waiting = self.proposals.take(place, |lost| {
                        effects.observed.push(Observed::LostProposal);
                        let refusal = Refusal::NotLeader { leader };
                        refuse(lost.reply, lost.permit, refusal, effects);
                    });
                    let committed = self.proposals.committed_at(place.index);
                    if let Some(waiting) = waiting {
                        let mut outcome = outcome.expect("only writes of clients are pending");
                        let clock = self.outcome_clock(now, position.index);
                        clock.convert_outcome(&mut outcome);
                        effects.observed.push(observed(&waiting, committed, now));
                        answer(waiting.reply, Ok(Answer::Written(outcome)), effects);
                    }
                    self.step_applied(now, position.index, effects);
                }
                ApplyStep::Reconfigured { before } => {
                    proposed |= self.reconfigured(now, &before, effects);
                }
                ApplyStep::Read { serial, keys } => {
                    let view = self.machine.shard().view();
                    effects.row_reads.push(RowRead { group: self.group, serial, view, keys });
                    break;
                }
                ApplyStep::Idle => break,
            }
        }
        self.poll_watchers(now, effects);
        self.waiters.poll(now, &mut self.machine, effects);
        self.events.set_unrepairable(self.damage.is_any() && !self.has_other_voters(), effects);
        proposed
    }

    /// Handles a message of another replica, with the data that travels with it.
    pub(super) fn receive(&mut self, now: &Now, message: GroupMessage, effects: &mut Effects) {
        if message.group != self.group || message.to != self.id {
            return;
        }
        if self.lacks_room_for(now, &message.message)
            || self.lacks_files_for(message.from, &message.message)
        {
            return;
        }
        if let Message::Append { prev, .. } = &message.message
            && self.would_meet_adoption(prev.index)
        {
            return;
        }
        let GroupMessage { from, message, generations, piggyback, .. } = message;
        let (named, context) =
            (ReceivedGenerations::of(&message, generations), self.context_of(&message));
        match message {
            Message::Append { .. } | Message::Heartbeat { .. } => {
                self.quiescence.note_leader_message(now.time)
            }
            // The node of the vote request's sender may be reachable again, and must not wait for
            // this leader's rate-limited wake-up.
            Message::RequestVote { .. } => self.note_absent(now.time),
            Message::TimeoutNow { term } => self.events.transfer_requested(term),
            _ => {}
        }
        let may_be_mixed = self.machine.format() < FORMAT_21;
        self.raft.set_leader_drift(may_be_mixed.then_some(EARLIER_DRIFT_PPM));
        self.raft.step(now.time, raft::Event::Receive { from, message });
        if let Some(named) = named {
            self.receive_generations(now.time, from, named);
        }
        if let Some(piggyback) = piggyback {
            self.receive_piggyback(now, from, context, piggyback, effects);
        }
        self.needs_turn |= self.raft.has_ready();
    }

    /// True if `message` must be dropped: it brings entries, and the log is at its limit and cannot
    /// be compacted, because applying waits for memory. The leader treats the message as lost, and
    /// sends the entries again.
    fn lacks_room_for(&self, now: &Now, message: &Message) -> bool {
        let brings_entries =
            matches!(message, Message::Append { entries, .. } if !entries.is_empty());
        self.holds_apply && brings_entries && self.has_too_much_log(now)
    }

    /// The data that travels with `message` to `to`.
    fn piggyback(&mut self, now: &Now, to: ReplicaId, message: &Message) -> Option<Piggyback> {
        let acknowledged = match message {
            Message::Heartbeat { .. } | Message::Append { .. } if self.leads_settled() => {
                self.raft.acknowledged_by(to)?
            }
            // Votes carry the shard's clock, so that a new leader that was restarted gets the time
            // from its voters.
            Message::Vote { .. } if self.expiry.knows_time() => Index(0),
            _ => return None,
        };
        Some(Piggyback { clock_ms: self.stamp_ms(now), acknowledged })
    }

    /// Handles the data that travelled with a message. `contact_before` is the time of the leader's
    /// last known contact before Raft handled the message.
    fn receive_piggyback(
        &mut self,
        now: &Now,
        from: ReplicaId,
        context: MessageContext,
        piggyback: Piggyback,
        effects: &mut Effects,
    ) {
        let MessageContext { is_vote, term, contact_before } = context;
        if is_vote {
            if !self.expiry.knows_time() {
                self.expiry.clock.sync(now, piggyback.clock_ms, None);
            }
            return;
        }
        let follows = self.raft.role() == Role::Follower && self.raft.leader() == Some(from);
        if !follows || self.raft.term() != term {
            return;
        }
        // Only a message that advances the contact time is known to be no older than that.
        let contact = self.last_contact().filter(|at| Some(*at) > contact_before);
        self.expiry.clock.sync(now, piggyback.clock_ms, contact.map(|at| now.time.since(at)));
        if self.raft.has_lost(piggyback.acknowledged) {
            tracing::error!(
                group = self.group.0,
                last = self.raft.last().index.0,
                acknowledged = piggyback.acknowledged.0,
                "this replica has acknowledged more than its log holds: its disk is an old copy"
            );
            effects.is_old_copy = true;
            self.mark_old_copy(effects);
        }
    }

    /// The last time at which the leader is known to have sent a message.
    fn last_contact(&self) -> Option<Time> {
        self.raft.leader_commit().map(|(at, _)| at)
    }

    /// The facts about a message that are needed after Raft has consumed it.
    fn context_of(&self, message: &Message) -> MessageContext {
        let is_vote = matches!(message, Message::Vote { .. });
        MessageContext { is_vote, term: message.term(), contact_before: self.last_contact() }
    }

    fn role_changed(&mut self, change: &raft::RoleChange, effects: &mut Effects) {
        let leads = change.role == Role::Leader;
        let index = self.raft.last().index;
        self.settled_at = leads.then_some(raft::Position { index, term: change.term });
        self.expiry.restart();
        self.restart_sweep();
        self.chores = super::chores::Chores::default();
        self.absent_keys = AbsentKeys::default();
        self.proposals.orphan();
        self.backup_points.end_drain();
        self.handover.given_at = Index(0);
        self.gifts.forget_leadership();
        self.preflush = None;
        self.end_leader_waits(&self.not_leader(change.leader), effects);
        self.stop_sending(effects);
        self.membership.forget_plan();
        if change.leader.is_some() {
            effects.observed.push(Observed::LeaderChange);
        }
    }

    /// True if this replica leads, as far as it knows.
    pub(super) fn leads(&self) -> bool {
        self.raft.role() == Role::Leader
    }

    /// False for a new leader that has not yet applied all earlier entries, or does not know the
    /// shard's clock. That includes a leadership won in this turn, whose `settled_at` is not set
    /// yet.
    pub(super) fn is_settled(&self) -> bool {
        !self.leads() || self.expiry.knows_time() && self.has_applied_earlier_terms()
    }

    /// True for a leader that has applied its log as of its election.
    pub(super) fn has_applied_earlier_terms(&self) -> bool {
        let applied = self.apply_queue.applied().index;
        self.settled_at.is_some_and(|at| at.term == self.raft.term() && at.index <= applied)
    }

    /// Transfers the leadership to the replica on `to`, or to the most up-to-date one, if this
    /// replica leads.
    pub(super) fn transfer(&mut self, now: &Now, to: Option<NodeId>) {
        let replica = to.and_then(|node| self.member_on(node));
        if to.is_some() && replica.is_none() {
            tracing::warn!(
                group = self.group.0,
                ?to,
                "cannot transfer the leadership: no replica on that node"
            );
            return;
        }
        if self.leads() && replica != Some(self.id) && self.has_other_voters() {
            self.raft.step(now.time, raft::Event::Transfer { to: replica });
        }
    }

    /// Transfers the leadership to the replica on `to`, if this replica leads and the target can
    /// take over at once.
    pub(super) fn transfer_if_ready(&mut self, now: &Now, to: NodeId) {
        // The next leader has not kept that log, and would have to send another snapshot.
        if self.kept_for_catch_ups(now).is_some_and(|index| index < self.lag.due()) {
            return;
        }
        if let Some(to) = self.member_on(to).filter(|to| *to != self.id) {
            self.raft.step(now.time, raft::Event::TransferIfReady { to });
        }
    }

    /// Sets whether this replica may lead.
    pub(super) fn set_may_lead(&mut self, now: &Now, may_lead: bool) {
        self.may_lead = may_lead;
        self.apply_may_lead(now);
    }

    /// Tells Raft whether this replica may lead. The sole voter of a group always may.
    pub(super) fn apply_may_lead(&mut self, now: &Now) {
        let may_lead = self.may_lead || !self.has_other_voters();
        self.raft.step(now.time, raft::Event::MayLead(may_lead));
    }

    /// Shows all further writes to `inspector`.
    pub fn attach_inspector(&mut self, inspector: Box<dyn Inspector>) {
        self.inspector = Some(inspector);
    }

    fn inspect_next_write(&mut self) {
        if let Some(inspector) = &mut self.inspector
            && let Some(write) = self.apply_queue.next_write()
        {
            inspector.before(&self.machine, write);
        }
    }

    fn inspect_applied(&mut self, position: Position, outcome: Option<&WriteOutcome>) {
        if let (Some(inspector), Some(outcome)) = (&mut self.inspector, outcome) {
            inspector.after(&self.machine, position, outcome);
        }
    }
}

/// The times of a write that is applied `now`.
fn observed(write: &PendingProposal, committed: Option<Instant>, now: &Now) -> Observed {
    let PendingProposal { name, entered, sent, proposed, .. } = *write;
    let (committed, applied) = (committed.unwrap_or(now.instant), now.instant);
    Observed::Write { entered, timing: WriteTiming { name, sent, proposed, committed, applied } }
}

fn to_journal(entry: raft::Entry) -> LogEntry {
    LogEntry { index: entry.index.0, term: entry.term.0, payload: entry.payload }
}

/// Facts about a received message.
#[derive(Clone, Copy)]
struct MessageContext {
    is_vote: bool,
    term: Term,
    contact_before: Option<Time>,
}
