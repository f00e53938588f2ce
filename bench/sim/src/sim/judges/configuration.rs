//! The configuration of a group: its members, and which sets of them are a quorum.
//!
//! During joint consensus, a quorum is a majority of both the new and the outgoing voters.

use super::Replica;

/// The members of a group as of one entry of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The replicas that vote.
    pub voters: Vec<Replica>,
    /// The previous voters during joint consensus, when a majority of them is needed too; otherwise
    /// empty.
    pub outgoing: Vec<Replica>,
    /// Replicas that only receive the log.
    pub learners: Vec<Replica>,
    /// A replica id above that of every replica that was ever a member.
    pub next_replica: u64,
}

/// An observed configuration, and whether its entry is committed.
#[derive(Clone, Debug)]
pub(super) struct KnownMembers {
    pub(super) members: Configuration,
    pub(super) is_committed: bool,
}

impl Configuration {
    /// The members of a new group.
    pub(super) fn founding(voters: &[Replica]) -> Configuration {
        let next_replica = voters.iter().map(|voter| voter.0 + 1).max().unwrap_or(1);
        Configuration { voters: voters.to_vec(), next_replica, ..Configuration::default() }
    }

    /// Finds the first set of voters in which `agrees` holds for no majority, and returns how many
    /// agree and the set's size. `None` if the agreeing replicas are a quorum.
    pub(super) fn lacks(&self, agrees: impl Fn(Replica) -> bool) -> Option<(usize, usize)> {
        let sets = [&self.voters, &self.outgoing].into_iter().filter(|set| !set.is_empty());
        let mut counts = sets.map(|set| (set.iter().filter(|it| agrees(**it)).count(), set.len()));
        counts.find(|(agree, of)| *agree <= of / 2)
    }

    pub(super) fn is_quorum(&self, agrees: impl Fn(Replica) -> bool) -> bool {
        self.lacks(agrees).is_none()
    }

    pub(super) fn votes(&self, replica: Replica) -> bool {
        self.voters.contains(&replica) || self.outgoing.contains(&replica)
    }

    /// True if `replica` was a member and will never be one again, provided that this configuration
    /// is committed.
    pub(super) fn has_removed(&self, replica: Replica) -> bool {
        self.outgoing.is_empty()
            && replica.0 < self.next_replica
            && !self.voters.contains(&replica)
            && !self.learners.contains(&replica)
    }

    /// A quorum of this configuration that is disjoint from some quorum of `next`; `None` if all
    /// their quorums overlap.
    pub(super) fn apart_from(&self, next: &Configuration) -> Option<Vec<Replica>> {
        let mut all = [&self.voters[..], &self.outgoing, &next.voters, &next.outgoing].concat();
        all.sort_unstable();
        all.dedup();
        assert!(all.len() < 20, "groups are small");
        (0..1_u32 << all.len()).find_map(|side| {
            let is_here = |replica| {
                let at = all.binary_search(&replica).expect("all are listed");
                side >> at & 1 == 1
            };
            let are_apart = self.is_quorum(is_here) && next.is_quorum(|it| !is_here(it));
            are_apart.then(|| all.iter().copied().filter(|it| is_here(*it)).collect())
        })
    }
}
