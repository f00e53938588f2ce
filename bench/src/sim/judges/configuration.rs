//! The members of a group, and what is a quorum of them.
//!
//! While a group changes its voters, a quorum is a majority of both the new and the outgoing ones.

use super::Replica;

/// The members of a group as of one entry of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The replicas that vote.
    pub voters: Vec<Replica>,
    /// Those that voted before, while a majority of them is needed too; else empty.
    pub outgoing: Vec<Replica>,
    /// Replicas that only receive the log.
    pub learners: Vec<Replica>,
    /// Above the id of every replica that was ever a member.
    pub next_replica: u64,
}

/// Known members, and whether their entry is committed.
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

    /// The first set of voters without a majority for which `agrees` holds: how many agree, and of
    /// how many. `None`: they are a quorum.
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

    /// True if `replica` was a member and will never be one again, provided that this is committed.
    pub(super) fn has_removed(&self, replica: Replica) -> bool {
        self.outgoing.is_empty()
            && replica.0 < self.next_replica
            && !self.voters.contains(&replica)
            && !self.learners.contains(&replica)
    }

    /// A quorum of these members and one of `next` without a common replica, if there are such.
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
