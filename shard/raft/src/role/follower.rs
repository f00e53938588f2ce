//! Handles appends and heartbeats on a follower.
//!
//! The leader's entries are compared with the log one by one, and the log is truncated only at the
//! first conflict: an old append that arrives late must not remove newer entries. `received` is the
//! index up to which this leader's messages have proven the logs to agree; the follower's commit
//! index never exceeds it.

use flotilla_mutation::{Mutation, planted};

use crate::{
    core::Core,
    log::persistence::Needs,
    message::{AppendOutcome, Message},
    role::node::{Follower, Node},
    types::{Entry, Index, Position, ReplicaId, Round, Time},
};

/// The fields of [`Message::Append`] except the term.
pub(crate) struct Append {
    pub(crate) prev: Position,
    pub(crate) commit: Index,
    pub(crate) entries: Vec<Entry>,
}

/// The fields of [`Message::Heartbeat`] except the term.
pub(crate) struct Heartbeat {
    pub(crate) commit: Index,
    pub(crate) round: Round,
    pub(crate) answered: Round,
}

impl Node<Follower> {
    /// Accepts a message of the term's leader and restarts the election timeout. False if the term
    /// already has another leader, which a correct cluster never has.
    fn accept_leader(&mut self, now: Time, leader: ReplicaId) -> bool {
        if self.role.leader.is_some_and(|known| known != leader) {
            self.core.violations += 1;
            return false;
        }
        self.role.leader = Some(leader);
        self.role.contact_at = Some(now);
        self.core.led_at = now;
        self.role.deadline = self.core.draw_deadline(now);
        self.core.make_promise(now);
        true
    }

    /// Records the leader's commit index, which may exceed this replica's log.
    fn note_leader_commit(&mut self, commit: Index) {
        self.role.leader_commit = self.role.leader_commit.max(commit);
    }

    /// Starts installing a completely received snapshot, if it is acceptable.
    pub(crate) fn snapshot_received(&mut self, position: Position) {
        if self.accepts_snapshot_at(position) {
            self.core.begin_install(position);
        }
    }

    pub(crate) fn accepts_snapshot_at(&self, position: Position) -> bool {
        self.core.accepts_snapshot_at(position, self.role.leader_commit)
    }

    /// True if the leader's last message is so recent that candidates must be ignored.
    pub(crate) fn has_live_leader(&self, now: Time) -> bool {
        let timeout = self.core.options.election_timeout;
        self.role.leader.is_some()
            && self.role.contact_at.is_some_and(|contact_at| now.since(contact_at) < timeout)
    }

    pub(crate) fn heartbeat(&mut self, now: Time, from: ReplicaId, heartbeat: Heartbeat) {
        if !self.accept_leader(now, from) {
            return;
        }
        let Heartbeat { commit, round, answered } = heartbeat;
        self.note_leader_commit(commit);
        let term = self.core.term();
        self.core.answered_rounds.note_leader_commit(term, answered, commit);
        let core = &mut self.core;
        let received = self.role.received;
        core.commit_to(commit.min(received));
        core.clear_old_copy_if_caught_up(received, commit);
        let matched = received.min(core.persisted());
        core.answered_rounds.answer(term, round, now);
        let reply = Message::HeartbeatReply {
            term,
            round,
            matched,
            received,
            needs_snapshot: core.rows.lost && core.rows.installing().is_none(),
            may_lead: core.would_take_over(now),
            promise: core.stated_promise(),
        };
        core.send(from, reply, Needs::HardState);
    }

    pub(crate) fn append(&mut self, now: Time, from: ReplicaId, append: Append) {
        if !self.accept_leader(now, from) {
            return;
        }
        let Append { prev, commit, entries } = append;
        self.note_leader_commit(commit);
        let core = &mut self.core;
        let last = Index(prev.index.0 + entries.len() as u64);
        // Every entry before the log's base is committed, so the leader's log agrees with those
        // entries.
        let is_below =
            prev.index < core.log.base().index && !planted(Mutation::CompactedPrevIsConflict);
        let agrees = is_below || core.log.term_at(prev.index) == Some(prev.term);
        let could_stand = core.is_electable_voter();
        let outcome = if agrees {
            if take_entries(core, entries).is_err() {
                core.violations += 1;
                return;
            }
            if core.is_electable_voter() != could_stand {
                self.role.deadline = core.draw_deadline(now);
            }
            self.role.received = self.role.received.max(last);
            core.commit_to(commit.min(self.role.received));
            AppendOutcome::Accepted { matched: self.role.received }
        } else {
            if prev.index <= core.commit() && !planted(Mutation::CompactedPrevIsConflict) {
                core.violations += 1;
                return;
            }
            let hint = core.log.last_at_or_before(prev.index, prev.term);
            let first = core.log.run_start(hint.index);
            AppendOutcome::Rejected { prev: prev.index, hint, first }
        };
        let needs = match outcome {
            AppendOutcome::Accepted { .. } if planted(Mutation::AcknowledgeUnsynced) => {
                Needs::HardState
            }
            AppendOutcome::Accepted { .. } => Needs::Log,
            AppendOutcome::Rejected { .. } => Needs::HardState,
        };
        let term = core.term();
        core.send(from, Message::AppendReply { term, outcome }, needs);
    }
}

/// A conflict with a committed entry, which no correct leader sends.
struct Contradiction;

/// Makes the log agree with `entries`. The log already contains their predecessor. Matching entries
/// stay.
fn take_entries(core: &mut Core, entries: Vec<Entry>) -> Result<(), Contradiction> {
    let base = core.log.base().index;
    let mut last = core.log.last().index;
    if planted(Mutation::TruncateWithoutConflict)
        && let Some(first) = entries.first()
    {
        let from = first.index.max(core.commit().next());
        core.truncate(from);
        last = last.min(from.previous());
    }
    for entry in entries {
        if entry.index <= base {
            continue;
        }
        if entry.index <= last {
            if core.log.term_at(entry.index) == Some(entry.term) {
                continue;
            }
            if entry.index <= core.commit() {
                return Err(Contradiction);
            }
            core.truncate(entry.index);
        }
        last = entry.index;
        core.append(entry);
    }
    Ok(())
}
