//! Replicas that lack entries which were committed a while ago.
//!
//! Under load a healthy replica is always some entries behind, and how many depends on the load. So
//! lag is judged by time: a replica lags behind if it lacks an entry that was committed more than a
//! second ago. A follower knows the leader's commit index from each append and heartbeat; the
//! length of its own log proves nothing.
//!
//! What is absent: the consequences (the engine's status, readiness).

use flotilla_raft::{Index, Raft, ReplicaId, Time};
use std::time::Duration;

/// A replica that has everything committed this long ago does not lag behind.
const LAG_MIN: Duration = Duration::from_secs(1);

/// The known commit index, now and a while ago.
#[derive(Debug, Default)]
pub(super) struct Lag {
    leader: Option<ReplicaId>,
    committed: Index,
    /// The last observation: its time and the commit index.
    observed: (Time, Index),
    /// The index that every replica should have reached by now.
    due: Index,
    /// This leader has followers that lack entries which are not due yet.
    has_late: bool,
}

impl Lag {
    /// Observes the commit index. To be called in each turn.
    pub(super) fn observe(&mut self, now: Time, raft: &Raft) {
        self.committed = self.committed.max(raft.known_commit());
        if self.leader != raft.leader() {
            // A replica that has just found its leader may have been disconnected for long: no
            // entry counts as recent.
            self.leader = raft.leader();
            self.observed = (now, self.committed);
            self.due = self.committed;
        } else if now.since(self.observed.0) >= LAG_MIN {
            self.due = self.observed.1;
            self.observed = (now, self.committed);
        }
        let below = |index| raft.followers_below(index).count();
        self.has_late = below(self.committed) > below(self.due);
    }

    /// When a turn is needed to find that a follower lags behind.
    pub(super) fn next_tick(&self) -> Time {
        if self.has_late { self.observed.0 + LAG_MIN } else { Time::NEVER }
    }

    /// Number of committed entries that are not applied here, if this replica lags behind; else 0.
    pub(super) fn of_own(&self, applied: Index) -> u64 {
        if applied >= self.due { 0 } else { self.committed.0 - applied.0 }
    }

    /// The highest index that was ever known to be committed.
    pub(super) fn committed(&self) -> Index {
        self.committed
    }

    /// The index that an up-to-date follower has reached by now.
    pub(super) fn due(&self) -> Index {
        self.due
    }
}
