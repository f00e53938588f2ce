//! Leases: how long a leader may read without a round of heartbeats, because a quorum votes for no
//! other candidate.
//!
//! ```text
//!   leader    round sent ────────── lease, on the leader's clock ──────────┤
//!                \                                                         |   later than the end of
//!   voter         received ─────────── promise, on the voter's clock ──────┼──┤ the lease, always
//! ```
//!
//! A voter that receives a message from its leader promises to vote for no other candidate, and not
//! to campaign, for an election timeout after it **received** the message. Its heartbeat response
//! states the promise. The leader counts from when it **sent** that round, and takes less than was
//! promised, because clocks may run at different speeds. With speeds within `1 - d` and `1 + d` of
//! true time, a promise of `p` lasts at least `p / (1 + d)`, and a lease of `l` at most `l / (1 -
//! d)`. So `l = p * (1 - d) / (1 + d)`.
//!
//! Invariants:
//!
//! * A lease ends before any of the promises that it depends on, as long as the speeds of all
//!   clocks are within the bound. The time of day does not matter.
//! * A promise is never shortened, neither by a change of term or role nor by a restart, which
//!   renews it.
//! * Only a request of the leader itself lifts a promise (`TimeoutNow`). A leader that has sent one
//!   does not read by its lease for the rest of its term.
//!
//! What is absent: reading clocks and rows.

use std::time::Duration;

use flotilla_mutation::all::{Mutation, planted};

use crate::{
    core::Core,
    options::Recovered,
    raft::Raft,
    role::leader::Leader,
    role::node::Node,
    types::{Index, Round, Time},
};

/// Parts per million.
const PPM: u128 = 1_000_000;

/// The longest lease that a promise of this length supports.
pub(crate) fn lease_length(promise: Duration, clock_drift_max_ppm: u32) -> Duration {
    if planted(Mutation::LeaseBeyondDrift) {
        return promise;
    }
    let drift = u128::from(clock_drift_max_ppm).min(PPM);
    let length = promise.as_nanos() * (PPM - drift) / (PPM + drift);
    Duration::from_nanos(u64::try_from(length).unwrap_or(u64::MAX))
}

/// The drift `r` such that shortening for `r` and then for `part` equals shortening for `whole`,
/// rounded up: `r = (whole - part) / (1 - whole * part)`.
fn remaining_drift(whole: u32, part: u32) -> u32 {
    let (whole, part) = (u128::from(whole).min(PPM), u128::from(part).min(PPM - 1));
    ((whole - part) * PPM * PPM).div_ceil(PPM * PPM - whole * part) as u32
}

impl Raft {
    /// Declares that leaders may allow for a drift of only `ppm`. This replica then states less than
    /// it promises, so that their leases are safe within its own bound.
    #[doc(hidden)]
    pub fn set_leader_drift(&mut self, ppm: Option<u32>) {
        self.core_mut().leader_drift_ppm = ppm;
    }
}

impl Core {
    /// For how long this replica promises to vote for no candidate after a message from its leader.
    fn promise(&self) -> Duration {
        self.options.leases.map_or(Duration::ZERO, |_| self.options.election_timeout)
    }

    /// The promise that heartbeat responses state: see [`Raft::set_leader_drift`].
    pub(crate) fn stated_promise(&self) -> Duration {
        let promise = self.promise();
        let own = self.options.leases.map_or(0, |leases| leases.clock_drift_max_ppm);
        match self.leader_drift_ppm {
            // The leader shortens the promise for its part of the drift, and this replica for the rest.
            Some(leaders) if leaders < own && !planted(Mutation::TrustEarlierLeases) => {
                lease_length(promise, remaining_drift(own, leaders))
            }
            _ => promise,
        }
    }

    /// Makes or extends the promise: a message from the leader arrived at `now`.
    pub(crate) fn make_promise(&mut self, now: Time) {
        if self.options.leases.is_some() {
            self.promised_until = self.promised_until.max(now + self.promise());
        }
    }

    /// Renews the lease promise after a restart, because promises are not persisted. Skipped for a
    /// replica that has never run or never had peers, which cannot have made one. If the rows are
    /// lost, their configuration may have had peers.
    pub(crate) fn renew_promise(&mut self, restored: &Recovered, now: Time) {
        let is_new = *restored == Recovered::default();
        if planted(Mutation::ForgetPromiseOnRestart) {
            return;
        }
        let was_alone =
            self.is_quorum_alone() && !self.members.have_changed() && !restored.needs_snapshot;
        if !is_new && !was_alone {
            self.make_promise(now);
        }
    }

    /// True while this replica must not vote or campaign, except at its leader's request.
    pub(crate) fn has_promised(&self, now: Time) -> bool {
        now < self.promised_until
    }
}

impl Node<Leader> {
    /// Extends the lease by a heartbeat response: the follower at index `at` answered `round`, and
    /// votes for no other candidate for `promise` after it received the heartbeat.
    pub(crate) fn extend_lease(&mut self, at: usize, round: Round, promise: Duration) {
        let options = &self.core.options;
        // Trust at most the promise that this replica would make itself.
        let promise = promise.min(options.election_timeout);
        self.role.followers[at].promise = promise;
        let Some(leases) = options.leases else { return };
        let Some(sent_at) = self.role.sent.earliest(round) else { return };
        let until = sent_at + lease_length(promise, leases.clock_drift_max_ppm);
        let follower = &mut self.role.followers[at];
        follower.promised_until = follower.promised_until.max(until);
        self.renew_lease();
    }

    /// Recalculates the end of the lease from the promises of the current voters. It may move
    /// earlier: after a configuration change, new voters that have promised nothing could elect a
    /// leader. The leader itself always counts, since it must step down before it can vote.
    pub(crate) fn renew_lease(&mut self) {
        let own = std::iter::once((self.core.id(), Time::NEVER));
        let promises = self.role.followers.iter().map(|it| (it.id, it.promised_until)).chain(own);
        self.role.lease_until = self.core.configuration().quorum_value(promises);
    }

    /// End of the lease, if this leader may use it. Before an entry of this term is committed it
    /// does not know everything that earlier leaders committed; once it has sent `TimeoutNow`,
    /// promises no longer hold.
    pub(crate) fn lease(&self) -> Option<Time> {
        let (core, role) = (&self.core, &self.role);
        let reads = core.options.leases.is_some_and(|leases| leases.reads);
        let stays = (role.transfer.is_none() && !role.timeout_now_sent)
            || planted(Mutation::LeaseWhileTransferring);
        let knows = self.knows_commit() || planted(Mutation::LeaseBeforeCommit);
        (reads && stays && knows).then_some(role.lease_until)
    }

    /// The commit index, if no other leader can have committed anything by `now`.
    pub(crate) fn lease_read(&self, now: Time) -> Option<Index> {
        self.lease().filter(|until| now < *until).map(|_| self.core.commit())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_and_leader_together_allow_for_the_whole_drift() {
        let promise = Duration::from_secs(1);
        for whole in [10_001, 100_000, 500_000, 2_000_000] {
            let stated = lease_length(promise, remaining_drift(whole, 10_000));
            let spare = lease_length(promise, whole).checked_sub(lease_length(stated, 10_000));
            assert!(spare.is_some_and(|it| it < Duration::from_micros(5)), "{whole}: {spare:?}");
        }
    }

    /// The arithmetic of the module documentation with the worst permitted clocks: the leader's is
    /// slow, the voter's is fast.
    #[test]
    fn a_lease_is_over_before_the_promise() {
        for promise_ms in [1, 50, 300, 60_000] {
            for ppm in [0, 1, 1_000, 10_000, 100_000, 500_000, 1_000_000, 2_000_000] {
                let promise = Duration::from_millis(promise_ms);
                let lease = lease_length(promise, ppm);
                let drift = f64::from(ppm.min(1_000_000)) / 1e6;
                if drift < 1.0 {
                    let (lease, promise) = (lease.as_secs_f64(), promise.as_secs_f64());
                    let gap = promise / (1.0 + drift) - lease / (1.0 - drift);
                    assert!((-1e-12..1e-5).contains(&gap), "{promise} s at {ppm} ppm: {gap}");
                } else {
                    assert_eq!(lease, Duration::ZERO, "clocks that may stand still");
                }
            }
        }
        assert_eq!(lease_length(Duration::MAX, 0), Duration::from_nanos(u64::MAX));
    }
}
