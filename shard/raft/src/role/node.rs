//! Roles as types. A [`Node`] is a replica in one role; a transition consumes the node, asserts its
//! preconditions, and returns a node in the next role. State of one role is inaccessible in all
//! others.
//!
//! ```text
//!   follower ──timeout──> pre-candidate ──quorum would vote──> candidate ──quorum votes──> leader
//!      ^                       │                                   │                        │
//!      └── leader of this term, higher term, refused by a quorum ──┴── higher term, quorum lost
//! ```
//!
//! A candidate whose votes are late starts a pre-vote, and still becomes leader of its term if the
//! votes arrive after all.

use flotilla_mutation::{Mutation, planted};

use crate::{
    core::Core,
    log::persistence::Needs,
    message::Message,
    types::{Index, ReplicaId, Role, Term, Time},
};

/// A replica in role `R`. The core is boxed, so that a transition moves a pointer.
pub(crate) struct Node<R> {
    pub(crate) core: Box<Core>,
    pub(crate) role: R,
}

/// State of a follower, which follows a leader or waits for one.
pub(crate) struct Follower {
    pub(crate) leader: Option<ReplicaId>,
    /// When the last message of this term's leader arrived.
    pub(crate) contact_at: Option<Time>,
    pub(crate) deadline: Time,
    /// The follower's log agrees with the current leader's up to this index, not necessarily
    /// durably.
    pub(crate) received: Index,
    /// The leader's commit index, as of its latest message.
    pub(crate) leader_commit: Index,
}

/// State of a pre-candidate, which requests pre-votes for the next term and knows no leader.
pub(crate) struct PreCandidate {
    pub(crate) ballot: Ballot,
    /// The votes of the current term, if this replica requested them: they still count when they
    /// arrive.
    pub(crate) term_ballot: Option<Ballot>,
    pub(crate) deadline: Time,
}

/// State of a candidate, which requests votes in the current term.
pub(crate) struct Candidate {
    pub(crate) ballot: Ballot,
    pub(crate) deadline: Time,
}

/// Properties of a role that transitions need.
pub(crate) trait RoleState {
    /// The role that [`Raft::role`](crate::Raft::role) reports.
    const ROLE: Role;

    /// When the election timeout expires; `None` for a leader.
    fn deadline(&self) -> Option<Time>;

    /// The votes that this replica received in its term, if it requested any.
    fn votes(&mut self) -> Option<Ballot> {
        None
    }

    /// Releases the state of this role, such as pending reads. `leader` is the next leader, if
    /// known.
    fn leave(self, core: &mut Core, leader: Option<ReplicaId>);
}

impl RoleState for Follower {
    const ROLE: Role = Role::Follower;

    fn deadline(&self) -> Option<Time> {
        Some(self.deadline)
    }

    fn leave(self, _: &mut Core, _: Option<ReplicaId>) {}
}

impl RoleState for PreCandidate {
    const ROLE: Role = Role::PreCandidate;

    fn deadline(&self) -> Option<Time> {
        Some(self.deadline)
    }

    fn votes(&mut self) -> Option<Ballot> {
        self.term_ballot.take()
    }

    fn leave(self, _: &mut Core, _: Option<ReplicaId>) {}
}

impl RoleState for Candidate {
    const ROLE: Role = Role::Candidate;

    fn deadline(&self) -> Option<Time> {
        Some(self.deadline)
    }

    fn votes(&mut self) -> Option<Ballot> {
        Some(std::mem::take(&mut self.ballot))
    }

    fn leave(self, _: &mut Core, _: Option<ReplicaId>) {}
}

/// The responses to a candidate, one for each voter.
#[derive(Default)]
pub(crate) struct Ballot {
    answers: Vec<(ReplicaId, bool)>,
}

impl Ballot {
    /// Records the response of a voter. A granted vote is final; a rejection may belong to an
    /// earlier attempt and is replaced by a grant.
    pub(crate) fn record(&mut self, voter: ReplicaId, granted: bool) {
        match self.answers.iter_mut().find(|(id, _)| *id == voter) {
            Some((_, answer)) => *answer |= granted,
            None => self.answers.push((voter, granted)),
        }
    }

    fn answer_of(&self, voter: ReplicaId) -> Option<bool> {
        self.answers.iter().find(|(id, _)| *id == voter).map(|(_, answer)| *answer)
    }

    pub(crate) fn is_won(&self, core: &Core) -> bool {
        core.configuration().has_quorum(|id| self.answer_of(id) == Some(true))
    }

    /// True if all voters granted.
    pub(crate) fn is_unanimous(&self, core: &Core) -> bool {
        let members = core.configuration().members();
        let mut voters = members.into_iter().filter(|id| core.configuration().is_voter(*id));
        voters.all(|id| self.answer_of(id) == Some(true))
    }

    /// True if some voter rejected the candidate.
    pub(crate) fn has_rejection(&self) -> bool {
        self.answers.iter().any(|(_, granted)| !granted)
    }

    /// True if so many voters rejected the candidate that it can no longer reach a quorum.
    pub(crate) fn is_lost(&self, core: &Core) -> bool {
        !core.configuration().has_quorum(|id| self.answer_of(id) != Some(false))
    }
}

impl<R: RoleState> Node<R> {
    /// Becomes a follower in `term`, of `leader` if it is known. The vote is kept within a term:
    /// clearing it would allow a second vote.
    pub(crate) fn into_follower(
        self,
        now: Time,
        term: Term,
        leader: Option<ReplicaId>,
    ) -> Node<Follower> {
        let Self { mut core, role } = self;
        assert!(term >= core.term(), "following in an earlier term");
        assert!(leader != Some(core.id()), "following itself");
        if term > core.term() {
            core.adopt_term(term);
        } else if planted(Mutation::ResetVoteOnEqualTerm) {
            core.forget_vote();
        }
        let waited = role.deadline();
        if leader.is_some() || waited.is_none() {
            core.led_at = now;
        }
        role.leave(&mut core, leader);
        // Only a message from a leader, or giving a vote, restarts the election timeout: a series
        // of candidates that cannot win must not prevent this replica from campaigning.
        let deadline = match waited {
            Some(deadline) if leader.is_none() => deadline,
            _ => core.draw_deadline(now),
        };
        let contact_at = leader.map(|_| now);
        let received = core.commit();
        Node {
            role: Follower { leader, contact_at, deadline, received, leader_commit: Index(0) },
            core,
        }
    }

    /// Starts a pre-vote for the next term. No durable state changes, and a candidate remains one
    /// in its current term, since writing votes may take longer than its timeout.
    pub(crate) fn into_pre_candidate(self, now: Time) -> Node<PreCandidate> {
        assert!(R::ROLE != Role::Leader, "a leader must not campaign");
        let Self { mut core, mut role } = self;
        assert_able_to_lead(&core);
        let term_ballot = role.votes().filter(|_| !planted(Mutation::ForgetLateVotes));
        let deadline = core.draw_deadline(now);
        let mut ballot = Ballot::default();
        ballot.record(core.id(), true);
        let term = core.next_term();
        request_votes(&mut core, term, CampaignKind::PreVote);
        Node { role: PreCandidate { ballot, term_ballot, deadline }, core }
    }

    /// Starts an election in the next term. The replica's own vote counts, and the vote requests
    /// are sent, only once that vote is durable.
    pub(crate) fn into_candidate(self, now: Time, ask: CampaignKind) -> Node<Candidate> {
        assert!(R::ROLE != Role::Leader, "a leader must not campaign");
        let Self { mut core, .. } = self;
        assert_able_to_lead(&core);
        let term = core.next_term();
        core.adopt_term(term);
        let id = core.id();
        core.cast_vote(now, id, ask == CampaignKind::Transfer);
        let deadline = core.draw_deadline(now);
        request_votes(&mut core, term, ask);
        Node { role: Candidate { ballot: Ballot::default(), deadline }, core }
    }
}

/// Kind of a campaign.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CampaignKind {
    /// Pre-vote: could an election succeed?
    PreVote,
    /// An election.
    Vote,
    /// An election that the leader requested for a leadership transfer.
    Transfer,
}

fn assert_able_to_lead(core: &Core) {
    assert!(!core.options.suspect, "a suspect must not campaign");
    assert!(core.is_able_to_lead(), "campaigning while the log is being replaced");
}

fn request_votes(core: &mut Core, term: Term, ask: CampaignKind) {
    let last = core.log.last();
    let (pre, transfer) = (ask == CampaignKind::PreVote, ask == CampaignKind::Transfer);
    for to in core.configuration().members() {
        if to != core.id() && core.configuration().is_voter(to) {
            let request = Message::RequestVote { term, pre, transfer, last };
            core.send(to, request, Needs::HardState);
        }
    }
}
