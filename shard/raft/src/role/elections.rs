//! Elections: timeouts, campaigns and counting votes.
//!
//! A replica that may not campaign ignores its election timeouts and waits for a leader, until it
//! qualifies as a last resort.

use crate::{
    raft::{Raft, State, any_role},
    role::candidate::VoteResult,
    role::node::CampaignKind,
    types::Time,
};

impl Raft {
    /// Performs everything that is due at `now`.
    pub(crate) fn tick(&mut self, now: Time) {
        let core = self.core_mut();
        if core.fetching.tick(now) {
            core.has_ready = true;
        }
        if let State::Leader(node) = &mut self.state {
            if now < node.next_tick() {
                return;
            }
            let undelivered = node.delivers_no_entries(now);
            let stays = !undelivered && !node.has_lost_quorum(now) && !node.must_step_down(now);
            if stays && node.quiesce(now) {
                return;
            }
            node.core.has_ready = true;
            if undelivered {
                self.step_down_undelivered(now);
            } else if !stays {
                self.follow(now, self.core().term(), None);
            } else if now >= node.role.heartbeat_at {
                node.role.heartbeat_at = now + node.core.options.heartbeat_interval;
                node.draw_quiescence(now);
                node.begin_round(now);
                node.repeat_transfer();
            }
            return;
        }
        if now < self.next_tick() {
            return;
        }
        // A replica with a stalled disk could not persist its vote, so it does not campaign. It
        // also waits until its latest vote, for itself or for another candidate, is durable.
        let core = self.core();
        if !(core.may_campaign() || core.is_last_resort(now))
            || core.has_promised(now)
            || !core.persistence.is_hard_state_durable()
            || core.is_disk_stalled(now, core.options.election_timeout)
        {
            let deadline = self.core_mut().draw_deadline(now);
            match &mut self.state {
                State::Follower(node) => node.role.deadline = deadline,
                State::PreCandidate(node) => node.role.deadline = deadline,
                State::Candidate(node) => node.role.deadline = deadline,
                State::Leader(_) | State::Moving => unreachable!("leaders were handled above"),
            }
        } else {
            self.start_campaign(now);
        }
    }

    /// Starts an election, with a pre-vote if the options say so. Does nothing on a leader, or
    /// while a promise to a leader holds.
    pub(crate) fn campaign(&mut self, now: Time) {
        let core = self.core();
        if !core.may_campaign() || core.has_promised(now) {
            return;
        }
        if matches!(self.state, State::Candidate(_)) && !core.persistence.is_hard_state_durable() {
            // Do not restart the election: the candidate's vote requests are held until its own
            // vote is durable.
            return;
        }
        self.start_campaign(now);
    }

    fn start_campaign(&mut self, now: Time) {
        let pre_vote = self.core().options.pre_vote || self.core().is_old_copy();
        self.transition(|state| match state {
            State::Leader(node) => State::Leader(node),
            state if pre_vote => {
                State::PreCandidate(any_role!(state, node => node.into_pre_candidate(now)))
            }
            state => State::Candidate(
                any_role!(state, node => node.into_candidate(now, CampaignKind::Vote)),
            ),
        });
        self.count_votes(now);
    }

    /// Campaigns at the leader's request: without pre-vote, and with requests that voters accept
    /// although they follow that leader.
    pub(crate) fn campaign_for_transfer(&mut self, now: Time) {
        let core = self.core();
        if !core.is_fit_to_lead()
            || core.is_old_copy()
            || core.is_disk_stalled(now, core.options.election_timeout)
        {
            return;
        }
        self.transition(|state| {
            State::Candidate(
                any_role!(state, node => node.into_candidate(now, CampaignKind::Transfer)),
            )
        });
        self.count_votes(now);
    }

    /// Steps down, hands over, or ends a campaign if this replica may no longer lead.
    pub(crate) fn eligibility_changed(&mut self, now: Time) {
        let core = self.core();
        let may_campaign = core.may_campaign() || core.is_last_resort(now);
        let leaves = match &mut self.state {
            State::Leader(node) => node.must_step_down(now),
            State::PreCandidate(_) | State::Candidate(_) => !may_campaign,
            State::Follower(_) | State::Moving => false,
        };
        if leaves {
            self.follow(now, self.core().term(), None);
        }
    }

    /// Changes the role if the votes received so far decide the pre-vote or the election.
    pub(crate) fn count_votes(&mut self, now: Time) {
        if let State::PreCandidate(node) = &self.state
            && node.is_elected()
        {
            self.transition(|state| match state {
                State::PreCandidate(node) => State::Candidate(node.resume_candidate()),
                state => state,
            });
        }
        if let State::PreCandidate(node) = &self.state {
            match node.result(now) {
                VoteResult::Pending => {}
                VoteResult::Lost => self.follow(now, self.core().term(), None),
                VoteResult::Won => self.transition(|state| {
                    State::Candidate(
                        any_role!(state, node => node.into_candidate(now, CampaignKind::Vote)),
                    )
                }),
            }
        }
        if let State::Candidate(node) = &self.state {
            match node.result() {
                VoteResult::Pending => {}
                VoteResult::Lost => self.follow(now, self.core().term(), None),
                VoteResult::Won => self.transition(|state| match state {
                    State::Candidate(node) => State::Leader(node.into_leader(now)),
                    state => state,
                }),
            }
        }
    }
}
