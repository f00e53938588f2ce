//! Receives messages in any role: validates them, compares terms, and dispatches them to the role.
//!
//! A message of a higher term turns the receiver into a follower; one of a lower term is answered
//! with the current term. A pre-vote request and the response that grants it are exempt, since
//! their term has not begun. A replica that has a live leader ignores candidates. With leases it
//! does so until its promise expires, even if the leader or the term changes.

use std::time::Duration;

use crate::{
    core::VoteRequest,
    log::persistence::Needs,
    message::{AppendOutcome, Message},
    raft::{Raft, State},
    role::follower::{Append, Heartbeat},
    role::leader::FollowerReport,
    role::node::{Follower, Node},
    types::{Index, Position, ReplicaId, Round, Time},
};

impl Raft {
    pub(crate) fn receive(&mut self, now: Time, from: ReplicaId, message: Message) {
        let core = self.core_mut();
        // A sender may be a member although this log does not list it: a leader or candidate whose
        // configuration has not arrived yet.
        if from == core.id() || from.0 == 0 || !message.is_well_formed() {
            core.violations += 1;
            return;
        }
        if core.options.suspect {
            self.observe_leader(now, from, &message);
            return;
        }
        if matches!(message, Message::Vote { granted: false, .. })
            && core.configuration().is_voter(from)
        {
            // A rejection counts whatever its term: a voter that has missed terms may still have a
            // newer log.
            core.note_rejection(now);
        }
        let term = message.term();
        if let Message::RequestVote { pre, transfer, .. } = message
            && (pre || !transfer)
            && term >= core.term()
            && (core.has_promised(now)
                || core.leads_alone()
                || (pre && term > core.term() && core.expects_other_leader(now, from)))
        {
            return;
        }
        if term > core.term() {
            match message {
                Message::RequestVote { pre, transfer, .. }
                    if (pre || !transfer) && self.has_working_leader(now) =>
                {
                    return;
                }
                // Pre-votes name a term that has not begun.
                Message::RequestVote { pre: true, .. } => {}
                Message::Vote { pre: true, granted: true, .. } => {}
                Message::Append { .. } | Message::Heartbeat { .. } => {
                    self.follow(now, term, Some(from));
                }
                _ => self.follow(now, term, None),
            }
        } else if term < core.term() {
            self.answer_old_term(from, &message);
            return;
        }
        self.dispatch(now, from, message);
    }

    /// True if this replica knows a live leader of its term. Candidates are then ignored, since
    /// they would only disrupt that leader.
    fn has_working_leader(&self, now: Time) -> bool {
        self.core().options.check_quorum
            && match &self.state {
                State::Follower(node) => node.has_live_leader(now),
                State::Leader(_) => true,
                _ => false,
            }
    }

    /// Responds to a message of an earlier term with the current term, so that the sender, a leader
    /// or candidate, updates its term.
    fn answer_old_term(&mut self, from: ReplicaId, message: &Message) {
        let core = self.core_mut();
        let term = core.term();
        let reply = match *message {
            Message::RequestVote { pre, .. } => Message::Vote { term, pre, granted: false },
            // Do not echo the heartbeat's round: by the time this response arrives, the old leader
            // may lead the current term and would match it with a round of this term.
            Message::Heartbeat { .. } => Message::HeartbeatReply {
                term,
                round: Round(0),
                matched: Index(0),
                received: Index(0),
                needs_snapshot: false,
                may_lead: true,
                promise: Duration::ZERO,
            },
            // Do not echo the append's position: the sender's log may have been truncated since.
            Message::Append { .. } => Message::AppendReply {
                term,
                outcome: AppendOutcome::Rejected {
                    prev: Index(0),
                    hint: Position::default(),
                    first: Index(0),
                },
            },
            _ => return,
        };
        core.send(from, reply, Needs::HardState);
    }

    /// Handles a message of this term, or a pre-vote request for a later one.
    fn dispatch(&mut self, now: Time, from: ReplicaId, message: Message) {
        match message {
            Message::RequestVote { term, pre, transfer, last } => {
                let follows = self.leader().is_some();
                let request = VoteRequest { term, pre, transfer, last };
                if self.core_mut().answer_vote_request(now, from, request, follows) {
                    self.voted(now);
                }
            }
            Message::Vote { .. } if !self.core().configuration().is_voter(from) => {}
            Message::Vote { term, pre, granted } => {
                match &mut self.state {
                    State::PreCandidate(node) if pre => node.vote(from, term, granted),
                    State::PreCandidate(node) => node.late_vote(from, granted),
                    State::Candidate(node) if !pre => node.vote(from, granted),
                    _ => {}
                }
                self.count_votes(now);
            }
            Message::Append { prev, commit, entries, .. } => {
                if let Some(node) = self.follower_of(now, from) {
                    node.append(now, from, Append { prev, commit, entries });
                }
            }
            Message::Heartbeat { commit, round, answered, .. } => {
                if let Some(node) = self.follower_of(now, from) {
                    node.heartbeat(now, from, Heartbeat { commit, round, answered });
                }
            }
            Message::AppendReply { outcome, .. } => {
                if let State::Leader(node) = &mut self.state {
                    node.append_reply(now, from, outcome);
                }
            }
            Message::TimeoutNow { .. } => self.timeout_now(now, from),
            Message::HeartbeatReply {
                round,
                matched,
                received,
                needs_snapshot,
                may_lead,
                promise,
                ..
            } => {
                if let State::Leader(node) = &mut self.state {
                    let report = FollowerReport { needs_snapshot, may_lead, promise };
                    node.heartbeat_reply(now, from, round, matched, received, report);
                }
            }
        }
    }

    /// Handles `TimeoutNow`, the leader's request to take over. Only the leader of the current term
    /// may send it; messages of earlier terms do not get here.
    fn timeout_now(&mut self, now: Time, from: ReplicaId) {
        match &self.state {
            State::Follower(node) if node.role.leader.is_none_or(|leader| leader == from) => {
                self.campaign_for_transfer(now);
            }
            State::Candidate(_) | State::PreCandidate(_) => {}
            _ => self.core_mut().violations += 1,
        }
    }

    /// Restarts the election timeout after this replica has granted its vote, to wait for the
    /// winner.
    fn voted(&mut self, now: Time) {
        if !matches!(self.state, State::Follower(_)) {
            self.follow(now, self.core().term(), None);
        }
        let deadline = self.core_mut().draw_deadline(now);
        if let State::Follower(node) = &mut self.state {
            node.role.deadline = deadline;
        }
    }

    /// Returns this replica as a follower, turning a candidate into a follower of `leader`. `None`
    /// if this replica leads the term itself, which counts as a protocol violation.
    fn follower_of(&mut self, now: Time, leader: ReplicaId) -> Option<&mut Node<Follower>> {
        match &self.state {
            State::Leader(_) => self.core_mut().violations += 1,
            State::Follower(_) => {}
            _ => self.follow(now, self.core().term(), Some(leader)),
        }
        match &mut self.state {
            State::Follower(node) => Some(node),
            _ => None,
        }
    }

    /// Handles a message on a suspect replica, which only records who leads.
    fn observe_leader(&mut self, now: Time, from: ReplicaId, message: &Message) {
        let term = message.term();
        let leads = matches!(message, Message::Append { .. } | Message::Heartbeat { .. });
        if leads
            && (term > self.core().term()
                || (term == self.core().term() && self.leader().is_none()))
        {
            self.follow(now, term, Some(from));
        }
    }
}
