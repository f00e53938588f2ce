//! Counts votes and pre-votes.

use crate::{
    core::Core,
    role::node::{Ballot, Candidate, Node, PreCandidate},
    types::{ReplicaId, Term, Time},
};

/// Result of a vote so far.
pub(crate) enum VoteResult {
    /// More responses are needed.
    Pending,
    /// A quorum granted its votes.
    Won,
    /// A quorum can no longer be reached.
    Lost,
}

fn result(core: &Core, ballot: &Ballot) -> VoteResult {
    if ballot.is_won(core) {
        VoteResult::Won
    } else if ballot.is_lost(core) {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}

impl Node<PreCandidate> {
    /// Records a response to a pre-vote request. A grant names the requested term; a rejection
    /// names the voter's own.
    pub(crate) fn vote(&mut self, from: ReplicaId, term: Term, granted: bool) {
        if !granted || term == self.core.next_term() {
            self.role.ballot.record(from, granted);
        }
    }

    /// Records a vote of the current term, requested before the pre-vote started.
    pub(crate) fn late_vote(&mut self, from: ReplicaId, granted: bool) {
        if let Some(term_ballot) = &mut self.role.term_ballot {
            term_ballot.record(from, granted);
        }
    }

    /// True if late votes elect this replica in its current term.
    pub(crate) fn is_elected(&self) -> bool {
        self.role.term_ballot.as_ref().is_some_and(|votes| votes.is_won(&self.core))
    }

    /// Becomes a candidate of the current term again.
    pub(crate) fn resume_candidate(self) -> Node<Candidate> {
        let Self { core, role } = self;
        let ballot = role.term_ballot.expect("late votes belong to a ballot");
        Node { role: Candidate { ballot, deadline: role.deadline }, core }
    }

    /// The result of the pre-vote so far. Stricter rules apply to a replica that may have forgotten
    /// entries: see [`old_copy`](super::old_copy).
    pub(crate) fn result(&self, now: Time) -> VoteResult {
        let (core, ballot) = (&self.core, &self.role.ballot);
        if core.is_old_copy() && ballot.has_rejection() {
            VoteResult::Lost
        } else if core.needs_all_voters(now) && !ballot.is_unanimous(core) {
            VoteResult::Pending
        } else {
            result(core, ballot)
        }
    }
}

impl Node<Candidate> {
    pub(crate) fn vote(&mut self, from: ReplicaId, granted: bool) {
        self.role.ballot.record(from, granted);
    }

    /// Counts this replica's own vote once it is durable.
    pub(crate) fn count_own_vote(&mut self) {
        if self.core.persistence.is_hard_state_durable() {
            let id = self.core.id();
            self.role.ballot.record(id, true);
        }
    }

    pub(crate) fn result(&self) -> VoteResult {
        result(&self.core, &self.role.ballot)
    }
}
