//! The interface of the core: one replica of one group, in any role.
//!
//! This file does what is the same in every role: it dispatches events, performs transitions
//! between roles, and collects the effects of a turn. `receive` handles messages, `role` does the
//! rest; `status` has the accessors.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    core::Core,
    error::{ProposeError, ReadError},
    event::Event,
    log::fetching::Need,
    options::{Options, Recovered},
    ready::{Fetch, Ready, RoleChange},
    role::leader::Leader,
    role::node::{Candidate, Follower, Node, PreCandidate},
    types::{Entry, Index, Position, ReadId, ReplicaId, Term, Ticket, Time},
};

/// One replica of one Raft group: events in, effects out.
///
/// Pass in any number of events with [`Raft::step`], [`Raft::propose`] and [`Raft::read`], then
/// call [`Raft::ready`] once and perform the effects that it returns.
pub struct Raft {
    pub(crate) state: State,
}

pub(crate) enum State {
    Follower(Node<Follower>),
    PreCandidate(Node<PreCandidate>),
    Candidate(Node<Candidate>),
    Leader(Node<Leader>),
    /// Placeholder while a transition moves the node.
    Moving,
}

/// Evaluates an expression for the node in its current role.
macro_rules! any_role {
    ($state:expr, $node:ident => $body:expr) => {
        match $state {
            State::Follower($node) => $body,
            State::PreCandidate($node) => $body,
            State::Candidate($node) => $body,
            State::Leader($node) => $body,
            State::Moving => unreachable!("a transition was left unfinished"),
        }
    };
}

pub(crate) use any_role;

impl Raft {
    /// Creates a follower that knows no leader. A group of one voter elects itself at the first
    /// tick.
    ///
    /// # Panics
    ///
    /// If `options` are contradictory (no voters, ids that are 0 or repeated), or if `restored`
    /// contradicts itself (see [`Recovered::validate`]) although the options do not mark the replica
    /// as suspect.
    pub fn new(options: Options, restored: Recovered, now: Time) -> Self {
        assert!(!options.election_timeout.is_zero(), "elections need a timeout");
        let mut core = Box::new(Core::new(options, restored, now));
        let alone = core.is_quorum_alone() && core.may_campaign();
        let deadline = if alone { now } else { core.draw_deadline(now) };
        let received = core.commit();
        let role = Follower {
            leader: None,
            contact_at: None,
            deadline,
            received,
            leader_commit: Index(0),
        };
        Self { state: State::Follower(Node { core, role }) }
    }

    /// Processes an event. `now` must never decrease and must be read from the clock after the
    /// event: a message was received at `now` or earlier.
    ///
    /// # Panics
    ///
    /// If the caller breaks its side of the contract (acknowledges a ticket that was never issued)
    /// or an invariant of the core is broken. Never because of the content of a message.
    pub fn step(&mut self, now: Time, event: Event) {
        if matches!(event, Event::Tick) {
            self.tick(now);
            return;
        }
        // Most responses and completed writes are acknowledgements with no other effect. Skipping
        // the turn that they would cause saves most of the work of leading many idle groups.
        let may_idle =
            !self.core().has_ready && matches!(event, Event::Receive { .. } | Event::Persisted(_));
        self.core_mut().has_ready = true;
        match event {
            Event::Tick => {}
            Event::Receive { from, message } => self.receive(now, from, message),
            Event::Persisted(ticket) => self.persisted(now, ticket),
            Event::Answered(ticket) => {
                self.core_mut().persistence.answered(ticket);
                self.persisted(now, ticket);
            }
            Event::Fetched { entries } => self.fetched(now, entries),
            Event::FetchFailed { from } => {
                let core = self.core_mut();
                if core.fetching.is_awaiting(from) {
                    core.fetching.abandon(now + core.options.heartbeat_interval);
                }
            }
            Event::Compact(to) => self.core_mut().compact(to),
            Event::Unreachable(id) => self.if_leader(|node| node.unreachable(now, id)),
            Event::Campaign => self.campaign(now),
            Event::Transfer { to } => self.if_leader(|node| node.transfer(now, to)),
            Event::TransferIfReady { to } => self.if_leader(|node| node.transfer_if_ready(now, to)),
            Event::MayLead(may_lead) => {
                self.core_mut().may_lead = may_lead;
                self.eligibility_changed(now);
            }
            Event::Reluctant(reluctant) => {
                self.core_mut().reluctant = reluctant;
                self.eligibility_changed(now);
            }
            Event::SlowDisk(is_slow) => self.core_mut().slow_disk = is_slow,
            Event::RowsLost => {
                self.core_mut().rows.lost = true;
                self.eligibility_changed(now);
            }
            Event::SnapshotSent { to, position } => {
                self.if_leader(|node| node.snapshot_sent(to, position))
            }
            Event::SnapshotFailed { to } => self.if_leader(|node| node.snapshot_failed(now, to)),
            Event::SnapshotReceived(position) => {
                if let State::Follower(node) = &mut self.state {
                    node.snapshot_received(position);
                }
            }
            Event::SnapshotInstalled { position, configuration } => {
                let could_stand = self.core().is_electable_voter();
                self.core_mut().installed(position, configuration);
                if let State::Follower(node) = &mut self.state {
                    if node.core.is_electable_voter() != could_stand {
                        // The snapshot may have made this replica a voter, and its leader may be
                        // gone.
                        node.role.deadline = node.core.draw_deadline(now);
                    }
                    // The snapshot contains only committed entries, so the current leader's log
                    // agrees with it.
                    node.role.received = node.role.received.max(position.index);
                }
            }
            Event::SnapshotRefused(position) => self.core_mut().install_refused(position),
        }
        if may_idle
            && let State::Leader(node) = &mut self.state
            && node.is_idle()
        {
            node.core.evict();
            node.core.has_ready = false;
            node.schedule_heartbeat(now);
        }
    }

    /// Takes back [`Event::RowsLost`]: the same rows can be read again. Not for rows that were lost at the start.
    #[doc(hidden)]
    pub fn regain_rows(&mut self, now: Time) {
        let core = self.core_mut();
        (core.rows.lost, core.has_ready) = (false, true);
        self.eligibility_changed(now);
    }

    fn if_leader(&mut self, act: impl FnOnce(&mut Node<Leader>)) {
        if let State::Leader(node) = &mut self.state {
            act(node);
        }
    }

    /// True if the next [`Raft::ready`] may return effects.
    pub fn has_ready(&self) -> bool {
        self.core().has_ready
    }

    /// Appends a command to the log if this replica leads. The position identifies the entry: the
    /// command took effect if and only if an entry with this index **and term** is applied.
    ///
    /// # Errors
    ///
    /// [`ProposeError`]; nothing was appended.
    pub fn propose(&mut self, now: Time, payload: Bytes) -> Result<Position, ProposeError> {
        match &mut self.state {
            State::Leader(node) => {
                let position = node.propose(now, payload)?;
                node.core.has_ready = true;
                Ok(position)
            }
            _ => Err(ProposeError::NotLeader { leader: self.leader() }),
        }
    }

    /// Starts a linearizable read. [`Ready::reads`] returns the result: an index that must be
    /// applied before the read is served, or an error. All reads that start between two calls of
    /// [`Raft::ready`] are confirmed by one round of heartbeats.
    ///
    /// # Errors
    ///
    /// [`ReadError`]; [`Ready::reads`] will not mention this read.
    pub fn read(&mut self, _now: Time) -> Result<ReadId, ReadError> {
        match &mut self.state {
            State::Leader(node) => {
                let id = node.read()?;
                node.core.has_ready = true;
                Ok(id)
            }
            _ => Err(ReadError::NotLeader { leader: self.leader() }),
        }
    }

    /// Linearizable read without a round of heartbeats: the index that must be applied before the
    /// read is served. `None` if this replica holds no lease at `now`; use [`Raft::read`] then.
    /// Changes nothing.
    ///
    /// `now` must be read from the clock after the read request arrived. The rows may be read any
    /// time later: entries that another leader commits after `now` need not be visible.
    pub fn lease_read(&self, now: Time) -> Option<Index> {
        match &self.state {
            State::Leader(node) => node.lease_read(now),
            _ => None,
        }
    }

    /// The end of this leader's lease, if it has one that serves reads: see [`Raft::lease_read`].
    pub fn lease(&self) -> Option<Time> {
        match &self.state {
            State::Leader(node) => node.lease(),
            _ => None,
        }
    }

    /// While paused, [`Ready::apply`] stays empty and no entries are fetched for it, so that the
    /// caller need not buffer the log for a state machine that cannot continue. Entries are still
    /// committed.
    pub fn pause_apply(&mut self, paused: bool) {
        let core = self.core_mut();
        if core.apply_paused != paused {
            core.apply_paused = paused;
            core.has_ready = true;
        }
    }

    /// Returns all effects that are due. Cheap if nothing happened. `now` must be read from the
    /// clock before any effect is performed: messages are sent at `now` or later.
    pub fn ready(&mut self, now: Time) -> Ready {
        if !self.core().has_ready {
            return Ready::default();
        }
        self.core_mut().has_ready = false;
        if let State::Leader(node) = &mut self.state {
            node.begin_reads(now);
            node.replicate(now);
            node.drive_transfer();
            node.schedule_heartbeat(now);
        }
        let leaves_joint = match &mut self.state {
            State::Leader(node) => node.leaves_joint(now),
            _ => None,
        };
        let role_changed = self.take_role_change();
        let core = self.core_mut();
        let install = core.take_install();
        let persist = core.take_persist(now);
        let apply = core.take_apply();
        // Evict before choosing what to fetch: entries that wait to be applied may be evicted, too.
        core.evict();
        let fetch = self.take_fetch();
        let core = self.core_mut();
        let more = core.is_apply_behind() && core.log.is_cached(core.applied().next());
        if more {
            core.has_ready = true;
        }
        debug_assert!(
            more || !core.is_apply_behind() || !core.fetching.is_free(),
            "nothing would wake a replica that has entries to apply"
        );
        Ready {
            persist,
            messages: std::mem::take(&mut core.outbox),
            apply,
            reads: std::mem::take(&mut core.read_outcomes),
            fetch,
            role_changed,
            snapshots: std::mem::take(&mut core.snapshots),
            install,
            leaves_joint,
            more,
        }
    }

    /// The time by which the caller must pass in the next [`Event::Tick`]. Any other event may
    /// change it.
    pub fn next_tick(&self) -> Time {
        let role = match &self.state {
            State::Leader(node) => node.next_tick(),
            State::Follower(node) => node.role.deadline,
            State::PreCandidate(node) => node.role.deadline,
            State::Candidate(node) => node.role.deadline,
            State::Moving => unreachable!("a transition was left unfinished"),
        };
        self.core().fetching.retry_at().map_or(role, |at| at.min(role))
    }

    /// Limits the part of the log's tail that stays in memory, at most to
    /// [`Limits::cache_bytes_max`](crate::Limits::cache_bytes_max). Entries that are not both
    /// durable and committed stay regardless.
    pub fn limit_cache(&mut self, bytes_max: usize) {
        let core = self.core_mut();
        core.cache_bytes_max = bytes_max.min(core.options.limits.cache_bytes_max);
        core.evict();
    }

    /// Drops the applied and durable entries from memory. They are fetched if they are needed again.
    #[doc(hidden)]
    pub fn evict_applied(&mut self) {
        let core = self.core_mut();
        let last = core.applied().min(core.persisted());
        core.log.evict(last, 0);
    }

    pub(crate) fn core(&self) -> &Core {
        any_role!(&self.state, node => &node.core)
    }

    pub(crate) fn core_mut(&mut self) -> &mut Core {
        any_role!(&mut self.state, node => &mut node.core)
    }

    pub(crate) fn transition(&mut self, go: impl FnOnce(State) -> State) {
        let state = std::mem::replace(&mut self.state, State::Moving);
        self.state = go(state);
        self.core_mut().has_ready = true;
    }

    pub(crate) fn follow(&mut self, now: Time, term: Term, leader: Option<ReplicaId>) {
        self.transition(|state| {
            State::Follower(any_role!(state, node => node.into_follower(now, term, leader)))
        });
    }

    fn persisted(&mut self, now: Time, ticket: Ticket) {
        let core = self.core_mut();
        let was_durable = core.persistence.is_hard_state_durable();
        core.persistence.complete(ticket, now, &mut core.outbox);
        let vote_left = !was_durable && core.persistence.is_hard_state_durable();
        let voted_at = core.voted_at.filter(|_| vote_left);
        if voted_at.is_some() {
            core.voted_at = Some(now);
        }
        match &mut self.state {
            State::Follower(node) if node.role.leader.is_none() => {
                // The vote is sent only now, so the time to wait for the winner starts now.
                let written = voted_at.map_or(Duration::ZERO, |at| now.since(at));
                node.role.deadline = node.role.deadline + written;
            }
            State::Leader(node) => node.advance_commit(),
            State::Candidate(node) => {
                node.count_own_vote();
                self.count_votes(now);
            }
            _ => {}
        }
    }

    fn fetched(&mut self, now: Time, entries: Vec<Entry>) {
        let core = self.core_mut();
        match entries.first() {
            None => core.fetching.abandon(now + core.options.heartbeat_interval),
            Some(first) => {
                if core.fetching.finish(first.index).is_some() {
                    core.log.set_window(entries);
                }
            }
        }
    }

    /// Chooses the next entries to read from the journal, unless a fetch is in flight.
    fn take_fetch(&mut self) -> Option<Fetch> {
        let core = self.core();
        if !core.fetching.is_free() {
            return None;
        }
        let applied = core.applied();
        let apply = (core.is_apply_behind() && !core.log.is_cached(applied.next()))
            .then_some((Need::Apply, applied.next()));
        let chosen = match &self.state {
            State::Leader(node) => {
                core.fetching.choose(apply.into_iter().chain(node.fetch_needs()))
            }
            _ => core.fetching.choose(apply.into_iter()),
        };
        let commit = core.commit();
        let core = self.core_mut();
        let Some((need, from)) = chosen else {
            // The window may hold entries that wait to be applied.
            if !core.is_apply_behind() {
                core.log.drop_window();
            }
            return None;
        };
        let cached = core.log.cache_start().previous();
        let limits = &core.options.limits;
        let (to, bytes_max) = match need {
            Need::Apply => (commit.min(cached), limits.apply_bytes_max),
            Need::Follower(_) => (cached, limits.inflight_bytes_max),
        };
        let fetch = Fetch { from, to, bytes_max };
        core.fetching.begin(need, fetch);
        Some(fetch)
    }

    fn take_role_change(&mut self) -> Option<RoleChange> {
        let current =
            RoleChange { role: self.role(), term: self.core().term(), leader: self.leader() };
        let core = self.core_mut();
        if core.reported == current {
            return None;
        }
        core.reported = current;
        Some(current)
    }
}
