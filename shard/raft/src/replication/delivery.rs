//! Detects leaders whose entries do not arrive although their heartbeats do. The two travel on
//! different connections, and large messages can be lost where small ones pass.
//!
//! A leader whose entries do not arrive commits nothing, and no other replica campaigns against it.
//! It steps down when all of the following hold:
//!
//! * Followers that answer heartbeats have received no entries for a long time, although they lack
//!   some. Entries count as received whether durable or not, so slow disks do not matter; neither
//!   do long logs that arrive in parts, nor pending snapshots.
//! * Without these followers no quorum gets its entries.
//! * Without this leader there is a quorum that can elect one of them.
//!
//! After stepping down, the leader lets the other replicas campaign first. If the network loses the
//! entries of every leader, each replica doubles its delivery timeout with each term that it
//! abandons, up to several minutes.

use flotilla_mutation::{Mutation, planted};

use crate::{
    raft::{Raft, State},
    replication::progress::ProgressState,
    role::leader::Leader,
    role::node::Node,
    role::transfer::is_eligible,
    types::{ReplicaId, Round, Time},
};

/// The delivery timeout, in election timeouts: how long a follower may receive no entries. Long
/// enough for one large entry on a slow link.
const UNDELIVERED_TIMEOUTS: u32 = 32;

/// Extra election timeouts that a leader waits after stepping down, so that other replicas campaign
/// first.
const TIMEOUTS_FOR_OTHERS: u32 = 4;

impl Node<Leader> {
    /// True if this leader must step down because its entries do not arrive.
    pub(crate) fn delivers_no_entries(&self, now: Time) -> bool {
        let core = &self.core;
        if self.role.followers.iter().all(|follower| follower.undelivered.is_none()) {
            return false;
        }
        let shortest = core.options.election_timeout * UNDELIVERED_TIMEOUTS;
        let patience = core.undelivered_terms.patience(now, shortest);
        let (mut heard, mut served, mut could_lead) = (Vec::new(), vec![core.id()], false);
        for follower in self.role.followers.iter().filter(|it| it.is_active(core, now)) {
            heard.push(follower.id);
            if follower.undelivered.is_some_and(|since| now.since(since) >= patience) {
                could_lead |= follower.round > Round(0) && is_eligible(core, follower, now);
            } else if follower.state() != ProgressState::Snapshot {
                served.push(follower.id);
            }
        }
        let form_quorum =
            |ids: &[ReplicaId]| core.configuration().has_quorum(|id| ids.contains(&id));
        let must_hand_over = !form_quorum(&served) && form_quorum(&heard) && could_lead;
        must_hand_over && !planted(Mutation::LeadWithoutDelivery)
    }
}

impl Raft {
    /// Steps down because this leader's entries do not reach its followers, and lets the other
    /// voters campaign first.
    pub(crate) fn step_down_undelivered(&mut self, now: Time) {
        let core = self.core_mut();
        let shortest = core.options.election_timeout * UNDELIVERED_TIMEOUTS;
        core.undelivered_terms.add(now, shortest);
        let pause = core.options.election_timeout * TIMEOUTS_FOR_OTHERS;
        self.follow(now, self.core().term(), None);
        if let State::Follower(node) = &mut self.state {
            node.role.deadline = node.role.deadline + pause;
        }
    }
}
