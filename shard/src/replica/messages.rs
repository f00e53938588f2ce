//! Messages between replicas, and the data that travels with Raft's own: the shard's clock, and the
//! index that a follower has acknowledged.
//!
//! Invariants:
//!
//! * A follower whose log ends below the index that it has acknowledged in this term has lost the
//!   rest, for example because an old copy of its disk was restored. It becomes suspect: it may
//!   have forgotten a vote, too.
//!
//! Leaders do not judge that: a restarted follower first reports only the entries that it knows to
//! be committed.
//!
//! What is absent: copies that are detected before replicas exchange messages (the router's
//! `starts`).

use super::Replica;
use super::quiescence::ReceivedGenerations;
use crate::outbox::{GroupMessage, Piggyback};
use crate::replica::effects::{Effects, Now};
use flotilla_raft::{Event, Index, Message, ReplicaId, Role, Term, Time};

impl Replica {
    /// Handles a message of another replica, with the data that travels with it.
    pub(super) fn receive(&mut self, now: &Now, message: GroupMessage, effects: &mut Effects) {
        if message.group != self.group || message.to != self.id {
            return;
        }
        if self.lacks_room_for(now, &message.message) {
            return;
        }
        let GroupMessage { from, message, generations, piggyback, .. } = message;
        let (named, context) =
            (ReceivedGenerations::of(&message, generations), self.context_of(&message));
        match message {
            Message::Append { .. } | Message::Heartbeat { .. } => {
                self.note_leader_message(now.time)
            }
            // Its node may be back, and it must not wait for its turn to be woken.
            Message::RequestVote { .. } => self.note_absent(now.time),
            Message::TimeoutNow { term } => self.noted.asked_in = Some(term),
            _ => {}
        }
        self.raft.step(now.time, Event::Receive { from, message });
        if let Some(named) = named {
            self.receive_generations(now.time, from, named);
        }
        if let Some(piggyback) = piggyback {
            self.receive_piggyback(now, from, context, piggyback, effects);
        }
        self.needs_turn |= self.raft.has_ready();
    }

    /// True if the log is as long as it may be and cannot be compacted, because its entries wait for memory.
    /// To the leader the message is lost, and it sends the entries again.
    fn lacks_room_for(&self, now: &Now, message: &Message) -> bool {
        let brings_entries =
            matches!(message, Message::Append { entries, .. } if !entries.is_empty());
        self.holds_apply && brings_entries && self.log.bytes() > now.conditions.log_keep_bytes
    }

    /// The data that travels with `message` to `to`.
    pub(super) fn piggyback(
        &mut self,
        now: &Now,
        to: ReplicaId,
        message: &Message,
    ) -> Option<Piggyback> {
        let acknowledged = match message {
            Message::Heartbeat { .. } | Message::Append { .. } if self.leads_settled() => {
                self.raft.acknowledged_by(to)?
            }
            // A new leader that was restarted learns the time from its voters.
            Message::Vote { .. } if self.expiring.knows_time() => Index(0),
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
            if !self.expiring.knows_time() {
                self.expiring.clock.sync(now, piggyback.clock_ms, None);
            }
            return;
        }
        let follows = self.raft.role() == Role::Follower && self.raft.leader() == Some(from);
        if !follows || self.raft.term() != term {
            return;
        }
        // Only a message that advances the contact time is known to be no older than that.
        let contact = self.last_contact().filter(|at| Some(*at) > contact_before);
        self.expiring.clock.sync(now, piggyback.clock_ms, contact.map(|at| now.time.since(at)));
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
}

/// Facts about a received message.
#[derive(Clone, Copy)]
struct MessageContext {
    is_vote: bool,
    term: Term,
    contact_before: Option<Time>,
}
