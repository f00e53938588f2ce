//! State of a replica that survives a change of role: identity, term and vote, the log, which part
//! of it is durable, committed and applied, and the effects for the next `ready`.
//!
//! Invariants:
//!
//! * `base <= applied <= commit <= last`.
//! * `vote` changes only from none to a candidate, or to none when `term` grows.
//! * Nothing at or below `commit` is ever truncated.
//!
//! What is absent: leaders, followers and elections. The role modules make the decisions; this
//! module records them.

use std::time::Duration;

use flotilla_mutation::{Mutation, planted};

use crate::{
    hard_state::HardState,
    log::Log,
    log::fetching::Fetching,
    log::persistence::{Needs, Persistence},
    log::rows::Rows,
    message::Message,
    options::{Options, Recovered},
    quorum::configuration::Configuration,
    quorum::members::Members,
    quorum::rounds::AnsweredRounds,
    ready::{Envelope, Persist, ReadOutcome, RoleChange},
    replication::undelivered::UndeliveredTerms,
    role::random::Random,
    types::{Entry, Index, Position, ReadId, ReplicaId, Role, Term, Time},
};

/// Upper limit for the influence of slow writes on the next election timeout, in election timeouts:
/// after a disk has hung for minutes, a group without a leader must not wait for minutes.
const WRITE_TIMEOUTS_MAX: u32 = 4;

/// After this many election timeouts without a leader, replicas that should not lead campaign as a
/// last resort.
const LAST_RESORT_TIMEOUTS: u32 = 8;

pub(crate) struct Core {
    pub(crate) options: Options,
    pub(crate) members: Members,
    pub(crate) random: Random,
    pub(crate) log: Log,
    pub(crate) persistence: Persistence,
    pub(crate) fetching: Fetching,
    pub(crate) outbox: Vec<Envelope>,
    pub(crate) read_outcomes: Vec<ReadOutcome>,
    /// Followers for which the next `ready` requests a snapshot.
    pub(crate) snapshots: Vec<ReplicaId>,
    pub(crate) rows: Rows,
    /// This replica may campaign. Set by the caller.
    pub(crate) may_lead: bool,
    /// Other replicas are preferred as leaders. Set by the caller.
    pub(crate) reluctant: bool,
    /// The node's durable writes are slow. Set by the caller.
    pub(crate) slow_disk: bool,
    /// Terms in which this replica stepped down because its entries did not reach its followers.
    pub(crate) undelivered_terms: UndeliveredTerms,
    /// An event occurred since the last `ready`.
    pub(crate) has_ready: bool,
    /// Role, term and leader as last reported by `ready`.
    pub(crate) reported: RoleChange,
    pub(crate) violations: u64,
    term: Term,
    vote: Option<ReplicaId>,
    /// Index of the configuration that was lost together with the rows; 0: none.
    pub(crate) lost_members: Index,
    /// When this replica last knew a leader. Initially its start time.
    pub(crate) led_at: Time,
    /// When another voter last rejected this replica's campaign; initially its start time. Set only
    /// for a replica that was started from an old copy of its data, until it has caught up with a
    /// leader.
    pub(crate) unopposed_since: Option<Time>,
    /// When the vote of this term was cast or, if later, became durable. A vote is sent only once
    /// it is durable.
    pub(crate) voted_at: Option<Time>,
    commit: Index,
    applied: Index,
    /// While set, no entries are fetched or returned for applying.
    pub(crate) apply_paused: bool,
    reads_issued: ReadId,
    /// Heartbeat rounds that this replica answered, with their times.
    pub(crate) answered_rounds: AnsweredRounds,
    /// End of the lease promise: until then this replica votes for no candidate, itself included.
    pub(crate) promised_until: Time,
    /// The drift for which leaders shorten their leases, if it may be less than this replica's bound.
    pub(crate) leader_drift_ppm: Option<u32>,
    /// Most bytes of the log's tail kept in memory.
    pub(crate) cache_bytes_max: usize,
}

impl Core {
    pub(crate) fn new(mut options: Options, mut restored: Recovered, now: Time) -> Self {
        let found = restored.clone();
        if let Err(error) = restored.validate() {
            assert!(options.suspect, "this replica must be opened as suspect: {error}");
            restored = salvage(restored);
        }
        options.suspect &= !planted(Mutation::SuspectVotes);
        assert!(options.id.0 != 0, "replica ids start at 1");
        let HardState { term, vote, commit, installing, configured } = restored.hard_state;
        // If the rows are lost, `applied` has no meaning. Everything up to the log's base was
        // applied once.
        let lost = restored.needs_snapshot;
        let applied = if lost { restored.base.index } else { restored.applied };
        // A suspect replica cannot trust its log between the applied index and the commit index.
        let commit = if options.suspect { applied } else { commit.max(applied) };
        let mut persistence = Persistence::new(restored.last_index);
        if installing.is_some() && !options.suspect {
            // Clear the install intent: the restart ended the installation, whether the rows were
            // replaced or not.
            persistence.hard_state_changed();
        }
        let has_forgotten = has_forgotten(&options, term);
        let (term, vote) = begin(&options, (term, vote), &mut persistence);
        let first = Configuration::of_voters(options.voters.clone());
        let first = first.unwrap_or_else(|error| panic!("invalid voters: {error}"));
        let mut core = Self {
            members: Members::new(first, restored.configurations),
            random: Random::new(options.seed ^ options.id.0.rotate_left(32)),
            log: Log::new(restored.base, restored.term_starts, restored.last_index),
            persistence,
            fetching: Fetching::default(),
            outbox: Vec::new(),
            read_outcomes: Vec::new(),
            has_ready: true,
            reported: RoleChange { role: Role::Follower, term, leader: None },
            violations: 0,
            term,
            vote,
            // A configuration above the base is not lost: it is in the log, and may still be
            // truncated.
            lost_members: if lost { configured.min(restored.base.index) } else { Index(0) },
            led_at: now,
            unopposed_since: has_forgotten.then_some(now),
            voted_at: None,
            commit,
            applied,
            snapshots: Vec::new(),
            rows: Rows::new(lost),
            may_lead: options.may_lead,
            reluctant: false,
            slow_disk: false,
            undelivered_terms: UndeliveredTerms::default(),
            apply_paused: false,
            reads_issued: ReadId(0),
            answered_rounds: AnsweredRounds::default(),
            promised_until: Time(0),
            leader_drift_ppm: None,
            cache_bytes_max: options.limits.cache_bytes_max,
            options,
        };
        core.renew_promise(&found, now);
        core
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.options.id
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn vote(&self) -> Option<ReplicaId> {
        self.vote
    }

    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    pub(crate) fn persisted(&self) -> Index {
        self.persistence.persisted()
    }

    /// The configuration in use.
    pub(crate) fn configuration(&self) -> &Configuration {
        self.members.current()
    }

    /// True if this replica may be needed as a leader: it votes, or it did before a change that may
    /// not be committed. In the second case its log may be the only one that can win an election,
    /// although its own vote no longer counts (Ongaro's thesis, 4.2.2).
    pub(crate) fn is_electable_voter(&self) -> bool {
        let id = self.id();
        self.configuration().is_voter(id)
            || (self.members.before(self.commit).is_some_and(|before| before.is_voter(id))
                && !planted(Mutation::RetireBeforeCommit))
    }

    /// True if this replica forms a quorum by itself.
    pub(crate) fn is_quorum_alone(&self) -> bool {
        let own = self.id();
        self.configuration().has_quorum(|id| id == own)
    }

    /// Moves to a higher term, in which this replica has not voted yet.
    pub(crate) fn adopt_term(&mut self, term: Term) {
        assert!(term > self.term, "term goes from {} to {term}", self.term);
        self.term = term;
        self.vote = None;
        self.voted_at = None;
        // A suspect replica neither votes nor acknowledges, so it has nothing to persist.
        if !self.options.suspect {
            self.persistence.hard_state_changed();
        }
    }

    /// Clears the vote of this term: a planted bug.
    pub(crate) fn forget_vote(&mut self) {
        self.vote = None;
    }

    /// Casts this term's vote for `candidate`. `wished`: the election is a leadership transfer,
    /// which overrides the lease promise.
    pub(crate) fn cast_vote(&mut self, now: Time, candidate: ReplicaId, wished: bool) {
        assert!(!self.options.suspect, "a suspect votes");
        if self.vote != Some(candidate) {
            assert!(wished || !self.has_promised(now), "a vote against a promise");
            assert_eq!(self.vote, None, "a second vote in term {}", self.term);
            self.vote = Some(candidate);
            self.voted_at = Some(now);
            self.persistence.hard_state_changed();
        }
    }

    /// True if this replica has just voted in this term for a candidate that is not `other` and may
    /// be about to win. Pre-vote requests are then ignored. Otherwise, with slow disks, each vote
    /// that becomes durable would elect one candidate and at once help to depose it.
    pub(crate) fn expects_other_leader(&self, now: Time, other: ReplicaId) -> bool {
        let timeout = self.options.election_timeout;
        self.vote.is_some_and(|candidate| candidate != other)
            && (!self.persistence.is_hard_state_durable()
                || self.voted_at.is_some_and(|at| now.since(at) < timeout))
    }

    /// Raises the commit index to `index`.
    pub(crate) fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            assert!(index <= self.log.last().index, "committed beyond the end of the log");
            self.commit = index;
        }
    }

    /// Appends an entry. A configuration in it is in use from now on.
    pub(crate) fn append(&mut self, entry: Entry) {
        let configuration = (self.options.configuration_in)(&entry.payload);
        if let Some(configuration) = configuration {
            self.members.append(entry.index, configuration);
            // The same write contains the entry and its index.
            self.persistence.hard_state_changed();
        }
        self.log.append(entry);
    }

    /// Removes every entry from `from` on, because they conflict with the leader's log.
    pub(crate) fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "truncating a committed entry");
        self.log.truncate(from);
        if self.members.truncate(from) {
            self.persistence.hard_state_changed();
        }
        self.persistence.truncate(from);
    }

    /// Compacts the log up to `to`, but not beyond entries that are durable and were returned for
    /// applying, and not at all while a snapshot replaces the rows: the log must continue from
    /// there.
    pub(crate) fn compact(&mut self, to: Index) {
        if self.rows.are_usable() {
            self.log.compact(to.min(self.applied).min(self.persisted()));
            self.members.compact(self.log.base().index);
        }
    }

    /// Resumes applying after `index`, where the newly installed state machine ends.
    pub(crate) fn restart_apply(&mut self, index: Index) {
        assert!(self.log.base().index <= index && index <= self.commit, "rows without their log");
        self.applied = index;
    }

    /// True if this replica may request votes whenever there is no leader.
    pub(crate) fn may_campaign(&self) -> bool {
        self.is_electable_voter() && self.is_fit_to_lead()
    }

    /// True if this replica is fit to lead, whether it is a voter or not: `is_able_to_lead` holds, its rows
    /// are intact, and the caller lets it lead. A sole voter does not need the caller's permission.
    pub(crate) fn is_fit_to_lead(&self) -> bool {
        self.is_able_to_lead() && !self.rows.lost && (self.may_lead || self.is_quorum_alone())
    }

    /// True if this replica could lead at all: it is not suspect, is not installing a snapshot, and
    /// has not reached the last term.
    pub(crate) fn is_able_to_lead(&self) -> bool {
        !self.options.suspect && self.rows.installing().is_none() && self.term < Term::MAX
    }

    /// True if this replica may campaign although it should not lead. The group has had no leader
    /// for so long that perhaps no other replica can win, or has the rows. Such a leader transfers
    /// leadership as soon as another replica can lead.
    ///
    /// Learners and removed replicas qualify, because the voters may have lost their rows. A
    /// replica without rows qualifies if it has peers and still knows the configuration: it can
    /// bring another replica's log up to date. A replica with an empty log never qualifies.
    pub(crate) fn is_last_resort(&self, now: Time) -> bool {
        let has_peers = self.configuration().members().iter().any(|id| *id != self.id());
        let knows_members = self.members.current_index() >= self.lost_members;
        self.is_able_to_lead()
            && self.log.last().index > Index(0)
            && (!self.rows.lost || (has_peers && knows_members))
            && now.since(self.led_at) >= self.options.election_timeout * LAST_RESORT_TIMEOUTS
            && (self.is_electable_voter() || !planted(Mutation::RetireBeforeCommit))
            && !planted(Mutation::NoLastResort)
    }

    /// True if this replica needs no other vote to lead.
    pub(crate) fn leads_alone(&self) -> bool {
        self.is_quorum_alone() && self.may_campaign()
    }

    /// True if this replica is able and willing to be the target of a leadership transfer.
    pub(crate) fn would_take_over(&self, now: Time) -> bool {
        self.may_campaign() && !self.reluctant && self.is_disk_prompt(now)
    }

    /// True if a vote of this replica would be durable within an election timeout, judging by its
    /// recent writes and by the caller's information.
    pub(crate) fn is_disk_prompt(&self, now: Time) -> bool {
        let longest = self.options.election_timeout.min(self.options.disk_stall_max);
        !self.slow_disk && self.persistence.write_time(now) <= longest
    }

    /// Sends a message once the write that it depends on is durable.
    pub(crate) fn send(&mut self, to: ReplicaId, message: Message, needs: Needs) {
        let last = self.log.last().index;
        self.persistence.send(Envelope { to, message }, needs, last, &mut self.outbox);
    }

    /// Sends a message that depends on no pending write.
    pub(crate) fn send_now(&mut self, to: ReplicaId, message: Message) {
        self.outbox.push(Envelope { to, message });
    }

    /// Responds to a vote request; true if the vote was given. `follows`: this replica knows a
    /// leader of its term.
    pub(crate) fn answer_vote_request(
        &mut self,
        now: Time,
        from: ReplicaId,
        request: VoteRequest,
        follows: bool,
    ) -> bool {
        let VoteRequest { term, pre, transfer, last } = request;
        let free = self.vote == Some(from) || (self.vote.is_none() && !follows);
        let may = free || (pre && term > self.term);
        let granted = may && last.is_up_to_date_with(self.log.last());
        if granted && !pre {
            self.cast_vote(now, from, transfer);
        }
        let term = if granted && pre { term } else { self.term };
        let vote = Message::Vote { term, pre, granted };
        if planted(Mutation::AnswerVoteBeforeDurable) {
            self.send_now(from, vote);
        } else {
            self.send(from, vote, Needs::HardState);
        }
        granted && !pre
    }

    /// Starts a write of the hard state and entries that are neither durable nor in flight. `None`
    /// if there are none.
    pub(crate) fn take_persist(&mut self, now: Time) -> Option<Persist> {
        let changed = self.persistence.is_hard_state_changed();
        let (from, last) = (self.persistence.unsaved(), self.log.last().index);
        if !changed && from > last {
            return None;
        }
        let reset = self.rows.reset.take();
        assert!(changed || reset.is_none(), "an emptied log without the end of its intent");
        let hard_state = changed.then_some(HardState {
            term: self.term,
            vote: self.vote,
            commit: self.commit,
            installing: self.rows.installing(),
            configured: self.members.current_index().max(self.lost_members),
        });
        let entries = if from > last {
            Vec::new()
        } else {
            self.log.read(from, last, usize::MAX, usize::MAX, true)
        };
        assert_eq!(entries.len() as u64, last.0 + 1 - from.0, "an unsaved entry left the cache");
        let ticket = self.persistence.begin_write(last, now);
        Some(Persist { ticket, reset, hard_state, entries })
    }

    /// Returns committed entries that are in memory.
    pub(crate) fn take_apply(&mut self) -> Vec<Entry> {
        if !self.is_apply_behind() {
            return Vec::new();
        }
        let bytes_max = self.options.limits.apply_bytes_max;
        let to = self.applies_to();
        let entries = self.log.read(self.applied.next(), to, usize::MAX, bytes_max, true);
        if let Some(entry) = entries.last() {
            self.applied = entry.index;
        }
        entries
    }

    /// True if committed entries are waiting and the state machine accepts them.
    pub(crate) fn is_apply_behind(&self) -> bool {
        !self.apply_paused && self.applied < self.applies_to() && self.rows.are_usable()
    }

    /// The last entry that may be applied.
    fn applies_to(&self) -> Index {
        if planted(Mutation::ApplyBeyondCommit) { self.log.last().index } else { self.commit }
    }

    /// Evicts entries from the cached tail down to its limit. Entries that are not durable or not
    /// committed stay: this may be the only copy.
    pub(crate) fn evict(&mut self) {
        let safe = self.commit.min(self.persisted());
        self.log.evict(safe, self.cache_bytes_max);
    }

    /// Returns a read id that was never used before.
    pub(crate) fn next_read_id(&mut self) -> ReadId {
        if !planted(Mutation::ReuseReadId) {
            self.reads_issued.0 += 1;
        }
        self.reads_issued
    }

    /// True if a write has been in flight for longer than `longest`. Such a replica cannot persist
    /// a vote, so it does not campaign, and leads only while no other replica would take over.
    pub(crate) fn is_disk_stalled(&self, now: Time, longest: Duration) -> bool {
        self.persistence.oldest_write().is_some_and(|since| now.since(since) > longest)
    }

    /// Draws the time at which this replica stops waiting for a leader or for votes.
    pub(crate) fn draw_deadline(&mut self, now: Time) -> Time {
        if self.options.suspect {
            return Time::NEVER;
        }
        let timeout = self.options.election_timeout;
        if !self.is_electable_voter() {
            return now + self.random.timeout(timeout * LAST_RESORT_TIMEOUTS);
        }
        // A reluctant replica lets all others campaign first.
        let shortest = timeout * if self.reluctant { 2 } else { 1 };
        // A candidate requests votes once its own is durable. Until then the others do not know of
        // it and would campaign against it if their timeouts were shorter than the write.
        let write_time = self.persistence.write_time(now).min(timeout * WRITE_TIMEOUTS_MAX);
        now + self.random.between(shortest, shortest.max(write_time * 2))
    }
}

/// The fields of [`Message::RequestVote`].
#[derive(Clone, Copy)]
pub(crate) struct VoteRequest {
    pub(crate) term: Term,
    pub(crate) pre: bool,
    pub(crate) transfer: bool,
    pub(crate) last: Position,
}

/// True if the stored `term` comes from an old copy of the data, so that the replica may have
/// forgotten later terms: see [`old_copy`](crate::role::old_copy).
fn has_forgotten(options: &Options, term: Term) -> bool {
    options.campaign_from > term.next() && !planted(Mutation::ElectOldCopies)
}

/// Returns the term and vote to start with, given the stored ones. An old copy skips to the term
/// before `campaign_from`, even if its data shows it as a learner: it may have become a voter
/// since. A suspect replica keeps its term, since it takes part in nothing.
fn begin(
    options: &Options,
    (term, vote): (Term, Option<ReplicaId>),
    persistence: &mut Persistence,
) -> (Term, Option<ReplicaId>) {
    if options.suspect || !has_forgotten(options, term) {
        return (term, vote);
    }
    persistence.hard_state_changed();
    (Term(options.campaign_from.0 - 1), None)
}

/// Replaces an inconsistent log by an empty one that begins where the state machine ends.
fn salvage(restored: Recovered) -> Recovered {
    let rows = if restored.needs_snapshot { Index(0) } else { restored.applied };
    let index = rows.max(restored.base.index).min(Index::MAX);
    let base = Position { index, term: restored.base.term };
    let hard_state = HardState { commit: index, ..restored.hard_state };
    Recovered { hard_state, ..restored }.restarted_at(base)
}
