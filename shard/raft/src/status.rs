//! Read-only access to the state of a replica.

use flotilla_mutation::{Mutation, planted};

use crate::quorum::configuration::Configuration;
use crate::raft::{Raft, State};
use crate::replication::progress::{Progress, ProgressState};
use crate::role::leader::Leader;
use crate::role::node::{Candidate, Follower, PreCandidate, RoleState};
use crate::role::transfer::has_rows;
use crate::types::{Index, Position, ReplicaId, Role, Term, Time};

/// State of a replica at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Id of this replica.
    pub id: ReplicaId,
    /// Current role.
    pub role: Role,
    /// Current term.
    pub term: Term,
    /// The candidate that this replica voted for in this term, if any.
    pub vote: Option<ReplicaId>,
    /// The leader of this term, if known.
    pub leader: Option<ReplicaId>,
    /// Last entry of the log.
    pub last: Position,
    /// Highest index known to be committed.
    pub commit: Index,
    /// Highest index returned for applying.
    pub applied: Index,
    /// Highest index up to which the log, in its current state, is durable on this replica.
    pub persisted: Index,
    /// Last compacted position: the log begins after it.
    pub base: Position,
    /// The replica may have lost content of its journal, so it neither votes, acknowledges nor
    /// campaigns.
    pub suspect: bool,
    /// This replica may campaign and lead. Set by the caller.
    pub may_lead: bool,
    /// Other replicas are preferred as leaders. Set by the caller.
    pub reluctant: bool,
    /// The state machine is lost: this replica votes and acknowledges, and waits for a snapshot.
    pub needs_snapshot: bool,
    /// The snapshot that is replacing the state machine.
    pub installing: Option<Position>,
    /// For a leader, the target of its leadership transfer.
    pub transferring: Option<ReplicaId>,
    /// For a leader that may read without a round of heartbeats, the end of its lease. May be in
    /// the past; `Time::NEVER` in a group with a single voter.
    pub lease_until: Option<Time>,
    /// Bytes of entries held in memory.
    pub cached_bytes: usize,
    /// Messages dropped because no correct peer would have sent them.
    pub violations: u64,
    /// For a leader, its followers in id order; else empty.
    pub followers: Vec<FollowerStatus>,
}

/// State of a follower, as known by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// Id of the follower.
    pub id: ReplicaId,
    /// Match index: the logs agree up to here, durably on the follower.
    pub matched: Index,
    /// Next index: the next entry to send.
    pub next: Index,
    /// How the leader replicates to this follower.
    pub state: FollowerState,
    /// The follower reported that its state machine is lost. Replication continues.
    pub needs_snapshot: bool,
    /// Append messages in flight.
    pub inflight_messages: usize,
    /// Bytes of entries in flight.
    pub inflight_bytes: usize,
    /// Appends sent in this term to find the last common entry.
    pub probes_sent: u64,
}

impl FollowerStatus {
    fn of(follower: &Progress) -> FollowerStatus {
        FollowerStatus {
            id: follower.id,
            matched: follower.matched(),
            next: follower.next(),
            state: match follower.state() {
                ProgressState::Probe { .. } => FollowerState::Probe,
                ProgressState::Replicate => FollowerState::Replicate,
                ProgressState::Snapshot => FollowerState::Snapshot,
            },
            inflight_messages: follower.inflight_messages(),
            inflight_bytes: follower.inflight_bytes(),
            probes_sent: follower.probes_sent,
            needs_snapshot: follower.needs_snapshot,
        }
    }
}

/// How a leader replicates to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerState {
    /// One append at a time, until the last common entry is found.
    Probe,
    /// A pipeline of appends.
    Replicate,
    /// The next entry is compacted away: the follower gets heartbeats only and waits for a
    /// snapshot.
    Snapshot,
}

impl Raft {
    /// Full status. Allocates for a leader; not for the hot path.
    pub fn status(&self) -> Status {
        let core = self.core();
        let (followers, transferring, lease_until) = match &self.state {
            State::Leader(node) => {
                let followers = node.role.followers.iter().map(FollowerStatus::of).collect();
                (followers, node.transferring(), node.lease())
            }
            _ => (Vec::new(), None, None),
        };
        Status {
            id: core.id(),
            role: self.role(),
            term: core.term(),
            vote: core.vote(),
            leader: self.leader(),
            last: core.log.last(),
            commit: core.commit(),
            applied: core.applied(),
            persisted: core.persisted(),
            base: core.log.base(),
            suspect: core.options.suspect,
            may_lead: core.may_lead,
            reluctant: core.reluctant,
            needs_snapshot: core.rows.lost,
            installing: core.rows.installing(),
            transferring,
            lease_until,
            cached_bytes: core.log.cached_bytes(),
            violations: core.violations,
            followers,
        }
    }

    /// The current term. Like the accessors below, cheap enough for every turn.
    pub fn term(&self) -> Term {
        self.core().term()
    }

    /// The last entry of the log.
    pub fn last(&self) -> Position {
        self.core().log.last()
    }

    /// Match index of `follower`: the highest index that it has acknowledged to this leader in this
    /// term. `None` if this replica does not lead it.
    pub fn acknowledged_by(&self, follower: ReplicaId) -> Option<Index> {
        let State::Leader(node) = &self.state else { return None };
        let followers = &node.role.followers;
        followers.iter().find(|known| known.id == follower).map(Progress::matched)
    }

    /// True if this replica leads and `replica` is either itself with usable rows, or a follower
    /// that has responded recently and needs no snapshot. False for a follower that has not
    /// answered a heartbeat yet.
    pub fn is_whole(&self, replica: ReplicaId, now: Time) -> bool {
        let State::Leader(node) = &self.state else { return false };
        if replica == node.core.id() {
            return node.core.rows.are_usable();
        }
        let followers = &node.role.followers;
        let follower = followers.iter().find(|known| known.id == replica);
        follower.is_some_and(|follower| has_rows(&node.core, follower, now))
    }

    /// True if this replica leads, no follower is known to have rows, and a quorum is known to have none but its own.
    #[doc(hidden)]
    pub fn followers_lack_rows(&self, now: Time) -> bool {
        let State::Leader(node) = &self.state else { return false };
        let followers = || node.role.followers.iter();
        let lacks =
            |id| id == node.core.id() || followers().any(|it| it.id == id && it.awaits_snapshot());
        !followers().any(|it| has_rows(&node.core, it, now))
            && node.core.configuration().has_quorum(lacks)
    }

    /// True if this leader should end joint consensus by returning to the previous voters: most of the
    /// new ones no longer answer, while most of the previous ones do.
    pub fn is_change_stuck(&self, now: Time) -> bool {
        match &self.state {
            State::Leader(node) => node.is_change_stuck(now),
            _ => false,
        }
    }

    /// True if the log ends below the index that, according to the leader of this term, this
    /// follower has acknowledged: its disk was replaced by an old copy.
    pub fn has_lost(&self, acknowledged: Index) -> bool {
        self.last().index < acknowledged && !planted(Mutation::TrustOldCopy)
    }

    /// The configuration in use: the latest in the log, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.core().configuration()
    }

    /// Index of the entry with the configuration in use; 0 for the group's first one.
    pub fn configuration_index(&self) -> Index {
        self.core().members.current_index()
    }

    /// The highest index known to be committed.
    pub fn commit(&self) -> Index {
        self.core().commit()
    }

    /// The highest index up to which the log, in its current state, is durable on this replica.
    pub fn persisted_index(&self) -> Index {
        self.core().persisted()
    }

    /// The last compacted position: the log begins after it.
    pub fn base(&self) -> Position {
        self.core().log.base()
    }

    /// The first position of each run of entries with equal terms.
    pub fn term_starts(&self) -> impl Iterator<Item = Position> + '_ {
        self.core().log.term_starts()
    }

    /// The snapshot that is replacing the state machine: set from
    /// [`Event::SnapshotReceived`](crate::Event::SnapshotReceived) until the caller reports the
    /// outcome of [`Ready::install`](crate::Ready::install).
    pub fn installing(&self) -> Option<Position> {
        self.core().rows.installing()
    }

    /// True while the state machine is lost and no snapshot is installed.
    pub fn needs_snapshot(&self) -> bool {
        self.core().rows.lost
    }

    /// True if a snapshot that ends at `position` would be accepted now.
    pub fn accepts_snapshot_at(&self, position: Position) -> bool {
        match &self.state {
            State::Follower(node) => node.accepts_snapshot_at(position),
            _ => false,
        }
    }

    /// Freshness of a follower: a time on its own clock, and an upper bound of the leader's commit
    /// index at that time. `None` for other roles and while it is unknown.
    ///
    /// The time is not when the leader's heartbeat arrived, which may have been delayed, but when
    /// this follower sent the newest response that the leader had received before it sent the
    /// heartbeat. Once this index is applied, a reader sees everything that was committed at that
    /// time, unless the leader had been replaced without knowing it.
    pub fn leader_commit(&self) -> Option<(Time, Index)> {
        match &self.state {
            State::Follower(node) => node.core.answered_rounds.leader_commit(node.core.term()),
            _ => None,
        }
    }

    /// A lower bound of the last time at which this replica was in touch with its group: it heard
    /// from a leader, or led with a quorum. Initially an election timeout before its start.
    pub fn took_part_until(&self) -> Time {
        let core = self.core();
        // Subtract an election timeout: a leader steps down that long after it has lost its quorum.
        Time(core.led_at.0.saturating_sub(core.options.election_timeout.as_nanos() as u64))
    }

    /// Bytes of entries held in memory. Iterates over the window of older entries, not over the
    /// tail.
    pub fn cached_bytes(&self) -> usize {
        self.core().log.cached_bytes()
    }

    /// The role of this replica.
    pub fn role(&self) -> Role {
        match &self.state {
            State::Follower(_) => Follower::ROLE,
            State::PreCandidate(_) => PreCandidate::ROLE,
            State::Candidate(_) => Candidate::ROLE,
            State::Leader(_) => Leader::ROLE,
            State::Moving => unreachable!("a transition was left unfinished"),
        }
    }

    /// The leader of this term, if known; this replica itself if it leads.
    pub fn leader(&self) -> Option<ReplicaId> {
        match &self.state {
            State::Follower(node) => node.role.leader,
            State::Leader(node) => Some(node.core.id()),
            _ => None,
        }
    }

    /// The highest index known to be committed on any replica, even beyond the end of this
    /// replica's log.
    pub fn known_commit(&self) -> Index {
        let leader_commit = match &self.state {
            State::Follower(node) => node.role.leader_commit,
            _ => Index(0),
        };
        self.commit().max(leader_commit)
    }

    /// Followers that have not acknowledged everything up to `index`. Empty unless this replica
    /// leads.
    pub fn followers_below(&self, index: Index) -> impl Iterator<Item = ReplicaId> + '_ {
        let followers = match &self.state {
            State::Leader(node) => node.role.followers.as_slice(),
            _ => &[],
        };
        let below = followers.iter().filter(move |follower| follower.matched() < index);
        below.map(|follower| follower.id)
    }
}
