//! The leader: proposals, responses of followers, commit, reads, and the checks after which it
//! steps down. `replication::send` decides what each follower is sent.

use std::time::Duration;

use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};

use crate::{
    core::Core,
    error::{ConfigurationError, ProposeError, ReadError},
    message::{AppendOutcome, Message},
    quorum::configuration::Configuration,
    quorum::reads::Reads,
    quorum::sent_rounds::SentRounds,
    ready::ReadOutcome,
    replication::progress::{Progress, ProgressState},
    role::node::{Candidate, Node, RoleState},
    types::{Entry, Index, Position, ReadId, ReplicaId, Role, Round, Time},
};

/// State of a leader.
pub(crate) struct Leader {
    /// Progress of the other members, in id order.
    pub(crate) followers: Vec<Progress>,
    /// Index of the empty entry that began this term. Nothing is committed or read before it is
    /// committed.
    pub(crate) term_start: Index,
    /// When the next regular heartbeat is due. The leader then also checks whether to step down.
    pub(crate) heartbeat_at: Time,
    /// Latest time of the next heartbeat, even if the group is quiescent.
    pub(crate) heartbeat_latest_at: Time,
    /// Latest time of the next heartbeat while this leader sleeps.
    pub(crate) sleep_until: Time,
    /// Shortest heartbeat interval while asleep: see [`Raft::set_pause`](crate::Raft::set_pause).
    pub(crate) pause: Duration,
    /// The last time at which all followers had been sent the then current commit index.
    pub(crate) commit_sent_at: Time,
    /// Number of the latest heartbeat round.
    pub(crate) round: Round,
    /// The commit index that the latest heartbeat round carried.
    pub(crate) round_commit: Index,
    /// When recent rounds were sent.
    pub(crate) sent: SentRounds,
    /// End of the lease: until then a quorum votes for no other candidate.
    pub(crate) lease_until: Time,
    pub(crate) reads: Reads,
    /// Bytes of this term's proposals that are not committed.
    pub(crate) uncommitted_bytes: usize,
    pub(crate) transfer: Option<Transfer>,
    /// `TimeoutNow` was sent in this term, so the target may campaign at any time.
    pub(crate) timeout_now_sent: bool,
    /// When this leader steps down unless another replica has taken over. Set while it must or
    /// should hand over.
    pub(crate) step_down_at: Option<Time>,
    /// When the end of joint consensus is requested next.
    pub(crate) leaves_joint_at: Time,
    /// This leader was elected as a last resort, although it should not lead.
    pub(crate) is_last_resort: bool,
}

/// A transfer of leadership in progress.
pub(crate) struct Transfer {
    pub(crate) to: ReplicaId,
    /// When the transfer is abandoned.
    pub(crate) until: Time,
    /// `TimeoutNow` was sent since the last heartbeat.
    pub(crate) is_requested: bool,
    /// `TimeoutNow` was sent at least once: the target may campaign at any time.
    pub(crate) irrevocable: bool,
}

impl RoleState for Leader {
    const ROLE: Role = Role::Leader;

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn leave(self, core: &mut Core, leader: Option<ReplicaId>) {
        // Pending reads can no longer be confirmed.
        let refused = self
            .reads
            .into_unconfirmed()
            .map(|id| ReadOutcome { id, result: Err(ReadError::NotLeader { leader }) });
        core.read_outcomes.extend(refused);
        core.log.drop_window();
    }
}

impl Node<Candidate> {
    /// Becomes leader with the votes of a quorum, and appends an empty entry: entries of earlier
    /// terms are committed only together with one of the leader's own term (Raft paper, 5.4.2).
    pub(crate) fn into_leader(self, now: Time) -> Node<Leader> {
        let Self { mut core, role } = self;
        assert!(role.ballot.is_won(&core), "leader without a quorum");
        assert_eq!(core.vote(), Some(core.id()), "leader did not vote for itself");
        assert!(core.persistence.is_hard_state_durable(), "leader whose vote is not durable");

        let next = core.log.last().index.next();
        let id = core.id();
        let others = core.configuration().members().into_iter().filter(|member| *member != id);
        let followers = others
            .map(|member| Progress::new(member, next, core.members.member_since(member), now))
            .collect();
        let entry = Entry { index: next, term: core.term(), payload: Bytes::new() };
        let is_last_resort = !core.may_campaign();
        // The winner's log is authoritative, so this replica no longer counts as an old copy.
        core.unopposed_since = None;
        let mut uncommitted_bytes = 0;
        if !planted(Mutation::SkipEmptyEntry) {
            uncommitted_bytes = entry.bytes();
            core.append(entry);
        }
        core.log.drop_window();
        let role = Leader {
            followers,
            term_start: next,
            heartbeat_at: now + core.options.heartbeat_interval,
            heartbeat_latest_at: now,
            sleep_until: now,
            pause: Duration::ZERO,
            commit_sent_at: now,
            round: Round(1),
            round_commit: Index(0),
            sent: SentRounds::default(),
            lease_until: Time(0),
            reads: Reads::default(),
            uncommitted_bytes,
            transfer: None,
            timeout_now_sent: false,
            step_down_at: None,
            leaves_joint_at: now,
            is_last_resort,
        };
        let mut node = Node { core, role };
        node.renew_lease();
        node
    }
}

impl Node<Leader> {
    pub(crate) fn propose(&mut self, now: Time, payload: Bytes) -> Result<Position, ProposeError> {
        if let Some(transfer) = &self.role.transfer {
            // The target must catch up with the log, so the log must not grow.
            return Err(ProposeError::NotLeader { leader: Some(transfer.to) });
        }
        let core = &mut self.core;
        let limits = &core.options.limits;
        if payload.is_empty() {
            return Err(ProposeError::Empty);
        }
        if payload.len() > limits.entry_bytes_max {
            let bytes_max = limits.entry_bytes_max;
            return Err(ProposeError::TooLarge { bytes: payload.len(), bytes_max });
        }
        let configuration = (core.options.configuration_in)(&payload);
        if let Some(next) = &configuration {
            self.check_change(next)?;
        }
        let core = &mut self.core;
        let limits = &core.options.limits;
        let last = core.log.last().index;
        let entry = Entry { index: last.next(), term: core.term(), payload };
        // Above the cache limit, the tail in memory consists only of entries that are not committed
        // or not durable here. So its size also limits what waits for this leader's own slow disk.
        let waits = core.commit().min(core.persisted()) < last;
        let uncommitted = self.role.uncommitted_bytes + entry.bytes();
        let tail = core.log.tail_bytes() + entry.bytes();
        let tail_max = limits.cache_bytes_max.saturating_add(limits.uncommitted_bytes_max);
        if waits && (uncommitted > limits.uncommitted_bytes_max || tail > tail_max) {
            return Err(ProposeError::Busy);
        }
        self.role.uncommitted_bytes = uncommitted;
        let position = entry.position();
        core.append(entry);
        if configuration.is_some() {
            self.follow_configuration(now);
        }
        Ok(position)
    }

    /// Checks that the members may change to `next` now: one change at a time, and only once this
    /// leader knows everything that is committed (see `raft-dev`, "bug in single-server membership
    /// changes", 2015).
    ///
    /// A joint configuration may be rolled back before it is committed: each of its quorums
    /// includes a majority of the previous voters, and only a leader that has committed it can have
    /// ended it differently.
    fn check_change(&self, next: &Configuration) -> Result<(), ConfigurationError> {
        let core = &self.core;
        let is_pending = core.members.current_index() > core.commit();
        let takes_back = core.configuration().is_rolled_back_by(next);
        if !self.knows_commit() || (is_pending && !takes_back) {
            let problem = "the previous change is not committed yet";
            return Err(ConfigurationError::Step { problem });
        }
        core.configuration().check_next(next)
    }

    /// Replicates to the members of a new configuration, and to no others.
    fn follow_configuration(&mut self, now: Time) {
        let core = &self.core;
        let last = core.log.last().index;
        let mut known = std::mem::take(&mut self.role.followers).into_iter().peekable();
        for id in core.configuration().members() {
            while known.next_if(|follower| follower.id < id).is_some() {}
            if let Some(follower) = known.next_if(|follower| follower.id == id) {
                self.role.followers.push(follower);
            } else if id != core.id() {
                self.role.followers.push(Progress::new(id, last, last, now));
            }
        }
        self.renew_lease();
        // Reads may have waited only for voters that have left.
        self.confirm_reads();
    }

    /// The configuration to propose next, if joint consensus can end: both majorities have committed
    /// the joint one. Returned again after a heartbeat interval, as the proposal may be refused.
    pub(crate) fn leaves_joint(&mut self, now: Time) -> Option<Configuration> {
        let core = &self.core;
        let is_due = core.configuration().is_joint()
            && core.members.current_index() <= core.commit()
            && self.knows_commit()
            && self.role.transfer.is_none()
            && self.role.leaves_joint_at <= now;
        if !is_due {
            return None;
        }
        self.role.leaves_joint_at = now + core.options.heartbeat_interval;
        Some(core.configuration().without_outgoing())
    }

    pub(crate) fn read(&mut self) -> Result<ReadId, ReadError> {
        if self.role.reads.len() >= self.core.options.limits.reads_pending_max {
            return Err(ReadError::Busy);
        }
        let id = self.core.next_read_id();
        self.role.reads.add(id);
        Ok(id)
    }

    /// Index of a follower in `followers`; `None` if it is not a member.
    fn find(&self, id: ReplicaId) -> Option<usize> {
        self.role.followers.binary_search_by_key(&id, |follower| follower.id).ok()
    }

    pub(crate) fn append_reply(&mut self, now: Time, from: ReplicaId, outcome: AppendOutcome) {
        let Some(at) = self.find(from) else { return };
        let follower = &mut self.role.followers[at];
        follower.answered(now);
        match outcome {
            AppendOutcome::Accepted { matched } => {
                follower.accepted();
                self.acknowledged(at, matched);
            }
            AppendOutcome::Rejected { prev, hint, first } => {
                if first > hint.index || hint.index > prev || prev > self.core.log.last().index {
                    self.core.violations += 1;
                    return;
                }
                if !follower.is_refusal_current(prev) {
                    return;
                }
                let base = self.core.log.base().index;
                if prev <= base {
                    // The follower rejected even the oldest position of this leader's log.
                    follower.require_snapshot(base);
                } else {
                    let agreed = agreement(&self.core, prev, hint, first);
                    follower.rejected(agreed.max(base));
                }
            }
        }
    }

    pub(crate) fn heartbeat_reply(
        &mut self,
        now: Time,
        from: ReplicaId,
        round: Round,
        matched: Index,
        received: Index,
        report: FollowerReport,
    ) {
        if round > self.role.round || received > self.core.log.last().index || matched > received {
            self.core.violations += 1;
            return;
        }
        let Some(at) = self.find(from) else { return };
        let follower = &mut self.role.followers[at];
        follower.answered(now);
        if round == self.role.round {
            follower.commit_known = self.role.round_commit.min(received);
        }
        follower.round = follower.round.max(round);
        follower.may_lead = report.may_lead;
        follower.needs_snapshot = report.needs_snapshot;
        let patience = self.core.options.heartbeat_interval;
        follower.note_delivery(received, self.core.log.last().index, now);
        self.acknowledged(at, matched);
        let base = self.core.log.base().index;
        if self.role.followers[at].suspects_loss(received, base, now, patience) {
            self.check_for_loss(at);
        }
        self.extend_lease(at, round, report.promise);
        self.confirm_reads();
    }

    fn acknowledged(&mut self, at: usize, matched: Index) {
        if matched > self.core.log.last().index {
            // The follower acknowledges entries that were never sent.
            self.core.violations += 1;
            return;
        }
        let base = self.core.log.base().index;
        if self.role.followers[at].acknowledge(matched, base) {
            self.advance_commit();
        }
    }

    /// Advances the commit index to the highest entry that is durable on a quorum, if that entry
    /// belongs to this term. This leader's own disk counts as one voter.
    pub(crate) fn advance_commit(&mut self) {
        let core = &mut self.core;
        let own = std::iter::once((core.id(), core.persisted()));
        let matched = self.role.followers.iter().map(|it| (it.id, it.matched())).chain(own);
        let reached = core.configuration().quorum_value(matched);
        let is_own = core.log.term_at(reached) == Some(core.term())
            || planted(Mutation::CountOldTermEntries);
        if reached <= core.commit() || !is_own {
            return;
        }
        let mut index = core.commit().next().max(self.role.term_start);
        while index <= reached {
            let entry = core.log.cached(index).expect("uncommitted entries stay cached");
            self.role.uncommitted_bytes -= entry.bytes();
            index = index.next();
        }
        if core.commit() < self.role.term_start {
            // Send the first commit index of this term at once: clients of an earlier leader wait
            // until that replica learns the outcome of their writes.
            self.role.heartbeat_at = Time(0);
        }
        core.commit_to(reached);
    }

    /// True if nothing needs to be written, sent, read or applied: every follower was sent the
    /// whole log, and all committed entries were returned for applying.
    pub(crate) fn is_idle(&self) -> bool {
        let core = &self.core;
        let last = core.log.last().index;
        let is_fed = |follower: &Progress| {
            follower.state() == ProgressState::Replicate
                && follower.next() > last
                && !follower.needs_snapshot
        };
        core.outbox.is_empty()
            && core.read_outcomes.is_empty()
            && core.applied() == core.commit()
            && core.persistence.unsaved() > last
            && !core.persistence.is_hard_state_changed()
            && !self.role.reads.is_waiting()
            && self.role.transfer.is_none()
            && !core.configuration().is_joint()
            && self.role.followers.iter().all(is_fed)
    }

    /// Confirms the reads whose round a quorum has answered.
    fn confirm_reads(&mut self) {
        let own = std::iter::once((self.core.id(), self.role.round));
        let rounds = self.role.followers.iter().map(|it| (it.id, it.round)).chain(own);
        let reached = self.core.configuration().quorum_value(rounds);
        while let Some((id, index)) = self.role.reads.confirmed(reached) {
            self.core.read_outcomes.push(ReadOutcome { id, result: Ok(index) });
        }
    }

    /// True if an entry of this term is committed. Before that, an earlier leader may have
    /// committed more than the commit index shows.
    pub(crate) fn knows_commit(&self) -> bool {
        self.core.commit() >= self.role.term_start || planted(Mutation::SkipEmptyEntry)
    }

    /// Starts a round for the waiting reads, once the commit index is current.
    pub(crate) fn begin_reads(&mut self, now: Time) {
        if !self.role.reads.is_waiting() || !self.knows_commit() {
            return;
        }
        self.begin_round(now);
        self.role.reads.begin_round(self.role.round, self.core.commit());
        self.confirm_reads();
    }

    /// Starts a round: sends a heartbeat to every follower. Rounds are unique, so that a response
    /// identifies its heartbeat. The time of the next regular heartbeat does not change: the leader
    /// then checks whether to step down, and reads must not defer that.
    pub(crate) fn begin_round(&mut self, now: Time) {
        self.role.round.0 += 1;
        self.role.sent.send(self.role.round, now, self.core.options.election_timeout);
        let knows_commit = self.knows_commit();
        self.role.commit_sent_at = now;
        let core = &mut self.core;
        let (term, round) = (core.term(), self.role.round);
        let commit = core.commit();
        self.role.round_commit = commit;
        for follower in self.role.followers.iter_mut().filter(|it| it.member_since <= commit) {
            // A follower that lacks entries commits only as far as its log reaches.
            if follower.matched() >= commit {
                follower.commit_sent = commit;
            }
            // `answered` lets the follower treat the commit index as current. A new leader
            // withholds it until it has committed an entry of its term.
            let answered = if knows_commit { follower.round } else { Round::default() };
            core.send_now(follower.id, Message::Heartbeat { term, commit, round, answered });
        }
    }

    /// True if no quorum has been in contact with this leader for an election timeout.
    pub(crate) fn has_lost_quorum(&self, now: Time) -> bool {
        let core = &self.core;
        if !core.options.check_quorum || core.is_quorum_alone() {
            return false;
        }
        let own = std::iter::once((core.id(), now));
        let heard = self.role.followers.iter().map(|it| (it.id, it.contact_at)).chain(own);
        let quorum_contact_at = core.configuration().quorum_value(heard);
        now.since(quorum_contact_at) >= core.options.election_timeout
    }

    /// True if no majority of the new voters responds, while a majority of the previous ones does.
    /// Joint consensus would soon leave the group without a leader, so the change should be rolled
    /// back.
    pub(crate) fn is_change_stuck(&self, now: Time) -> bool {
        let core = &self.core;
        let answers = |id: &&ReplicaId| {
            let follower = self.find(**id).map(|at| &self.role.followers[at]);
            **id == core.id() || follower.is_some_and(|follower| follower.answers(core, now))
        };
        let mostly_answer = |ids: &[ReplicaId]| ids.iter().filter(answers).count() > ids.len() / 2;
        let configuration = core.configuration();
        configuration.is_joint()
            && !mostly_answer(configuration.voters())
            && mostly_answer(configuration.outgoing())
    }

    /// The follower has installed a snapshot that ends at `position`. Replication continues after
    /// it.
    pub(crate) fn snapshot_sent(&mut self, id: ReplicaId, position: Position) {
        let last = self.core.log.last().index;
        if let Ok(at) = self.role.followers.binary_search_by_key(&id, |follower| follower.id) {
            self.role.followers[at].snapshot_sent(position.index.min(last));
        }
    }

    pub(crate) fn snapshot_failed(&mut self, now: Time, id: ReplicaId) {
        let pause = self.core.options.election_timeout;
        if let Ok(at) = self.role.followers.binary_search_by_key(&id, |follower| follower.id) {
            self.role.followers[at].snapshot_failed(now + pause);
        }
    }

    pub(crate) fn unreachable(&mut self, now: Time, id: ReplicaId) {
        let Ok(at) = self.role.followers.binary_search_by_key(&id, |follower| follower.id) else {
            return;
        };
        let follower = &mut self.role.followers[at];
        follower.disconnected();
        if follower.state() != ProgressState::Snapshot {
            // The probe waits for a heartbeat response: on a broken connection it would only be
            // reported as lost again.
            follower.probe_after(follower.matched(), Some(now));
        }
    }
}

/// State that a follower reports in its heartbeat responses.
#[derive(Clone, Copy)]
pub(crate) struct FollowerReport {
    pub(crate) needs_snapshot: bool,
    pub(crate) may_lead: bool,
    pub(crate) promise: Duration,
}

/// The highest index at which a follower that rejected `prev` can agree with this leader's log,
/// given the hint of its rejection. Every rejection excludes a whole term of one of the two logs.
fn agreement(core: &Core, prev: Index, hint: Position, first: Index) -> Index {
    let found = core.log.last_at_or_before(hint.index, hint.term);
    let agreed = if found.term == hint.term && found.index >= first {
        found.index
    } else {
        // From `first` to the hint, the follower has entries of a term that the leader's log does
        // not have at those indexes.
        found.index.min(first.previous())
    };
    agreed.min(prev.previous())
}
