//! The members of a group, the quorums that they form, and the changes that are allowed.
//!
//! Voters change by joint consensus (Raft paper, section 6). A joint configuration has two sets of
//! voters, and every decision needs a majority of both:
//!
//! ```text
//!   voters 1 2 3 ──> voters 1 2 4, outgoing 1 2 3 ──> voters 1 2 4
//! ```
//!
//! Everything that depends on a majority (votes, commits, read rounds, leases, contact with a
//! quorum) asks [`Configuration::has_quorum`] or [`Configuration::quorum_value`], so that no place
//! can forget the second majority.
//!
//! What is absent: which configuration is in use (see `members`), and its bytes, which belong to
//! the caller's commands.

use flotilla_mutation::{Mutation, planted};

use crate::{error::ConfigurationError, types::ReplicaId};

/// The members of a group as of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    voters: Vec<ReplicaId>,
    outgoing: Vec<ReplicaId>,
    learners: Vec<ReplicaId>,
}

impl Configuration {
    /// The limit for voters, and separately for learners. Beyond seven, more voters cost more than
    /// they protect.
    pub const COUNT_MAX: usize = 31;

    /// Creates a configuration. `outgoing` has the voters of the previous configuration while the
    /// group is in joint consensus, else it is empty. `learners` receive the log but do not vote.
    ///
    /// # Errors
    ///
    /// [`ConfigurationError`] if there are no voters or too many members, or if an id is 0 or
    /// listed twice. An outgoing voter may also be a voter or a learner.
    pub fn new(
        voters: Vec<ReplicaId>,
        outgoing: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    ) -> Result<Self, ConfigurationError> {
        let mut configuration = Self { voters, outgoing, learners };
        let Self { voters, outgoing, learners } = &mut configuration;
        if voters.is_empty() {
            return Err(ConfigurationError::NoVoters);
        }
        for ids in [&mut *voters, outgoing, learners] {
            if ids.len() > Self::COUNT_MAX {
                return Err(ConfigurationError::TooMany { count: ids.len() });
            }
            ids.sort_unstable();
            if ids.first() == Some(&ReplicaId(0)) {
                return Err(ConfigurationError::ZeroId);
            }
            if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(ConfigurationError::Repeated { id: pair[0] });
            }
        }
        match learners.iter().find(|id| voters.binary_search(id).is_ok()) {
            Some(id) => Err(ConfigurationError::Repeated { id: *id }),
            None => Ok(configuration),
        }
    }

    /// A configuration with these voters and no learners.
    ///
    /// # Errors
    ///
    /// As [`Configuration::new`].
    pub fn of_voters(voters: Vec<ReplicaId>) -> Result<Self, ConfigurationError> {
        Self::new(voters, Vec::new(), Vec::new())
    }

    /// The voters in id order; while joint, those of the new configuration.
    pub fn voters(&self) -> &[ReplicaId] {
        &self.voters
    }

    /// The voters of the previous configuration while the group is in joint consensus; else empty.
    pub fn outgoing(&self) -> &[ReplicaId] {
        &self.outgoing
    }

    /// Members that receive the log but do not vote.
    pub fn learners(&self) -> &[ReplicaId] {
        &self.learners
    }

    /// True while decisions need two majorities.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// True if `id` votes, also if it is about to leave.
    pub fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.binary_search(&id).is_ok() || self.outgoing.binary_search(&id).is_ok()
    }

    /// True if `id` votes now and after the change in progress.
    pub fn remains_voter(&self, id: ReplicaId) -> bool {
        self.voters.binary_search(&id).is_ok()
    }

    /// True if `id` receives the log.
    pub fn is_member(&self, id: ReplicaId) -> bool {
        self.is_voter(id) || self.learners.binary_search(&id).is_ok()
    }

    /// All members in id order.
    pub fn members(&self) -> Vec<ReplicaId> {
        let mut members = [&self.voters[..], &self.outgoing, &self.learners].concat();
        members.sort_unstable();
        members.dedup();
        members
    }

    /// The configuration that ends joint consensus: without the outgoing voters.
    pub fn without_outgoing(&self) -> Self {
        Self { outgoing: Vec::new(), ..self.clone() }
    }

    /// The sets of voters that each need a majority: one, or two during joint consensus.
    fn majorities(&self) -> impl Iterator<Item = &[ReplicaId]> {
        let outgoing =
            (self.is_joint() && !planted(Mutation::OneMajority)).then_some(&self.outgoing);
        [Some(&self.voters), outgoing].into_iter().flatten().map(Vec::as_slice)
    }

    /// True if the replicas for which `reached` is true form a quorum: any two quorums of one
    /// configuration, or of two that follow each other, have a voter in common.
    pub(crate) fn has_quorum(&self, reached: impl Fn(ReplicaId) -> bool) -> bool {
        self.majorities().all(|ids| {
            let count = ids.iter().filter(|id| reached(**id)).count();
            count > ids.len() / 2
        })
    }

    /// The highest value that a quorum has reached. `values` has at most one per replica, in any
    /// order. Values of non-voters are ignored, and missing ones count as the default.
    pub(crate) fn quorum_value<T: Ord + Copy + Default>(
        &self,
        values: impl Iterator<Item = (ReplicaId, T)> + Clone,
    ) -> T {
        let of_majority = |ids: &[ReplicaId]| {
            let mut descending = [T::default(); Self::COUNT_MAX];
            let counts = |id| ids.binary_search(&id).is_ok() || planted(Mutation::CountLearners);
            let counted = values.clone().filter(|(id, _)| counts(*id)).take(Self::COUNT_MAX);
            for (count, (_, value)) in counted.enumerate() {
                let mut at = count;
                while at > 0 && descending[at - 1] < value {
                    descending[at] = descending[at - 1];
                    at -= 1;
                }
                descending[at] = value;
            }
            descending[ids.len() / 2]
        };
        self.majorities().map(of_majority).min().expect("there are voters")
    }

    /// True if `next` rolls joint consensus back to the previous voters.
    pub(crate) fn is_rolled_back_by(&self, next: &Self) -> bool {
        self.is_joint() && !next.is_joint() && next.voters == self.outgoing
    }

    /// Checks that `next` may follow this configuration. Learners can be added and removed freely.
    /// Voters change only through a joint configuration, which ends with the new voters or is
    /// rolled back. Only learners can become voters.
    ///
    /// # Errors
    ///
    /// [`ConfigurationError::Step`] says what is not allowed.
    pub fn check_next(&self, next: &Self) -> Result<(), ConfigurationError> {
        let refuse = |problem| Err(ConfigurationError::Step { problem });
        let leaves_joint = self.is_joint() && !next.is_joint();
        if self.is_joint() && !leaves_joint {
            return refuse("the previous change of voters is still in progress");
        }
        if self.voters != next.voters && !next.is_joint() && !self.is_rolled_back_by(next) {
            return refuse("voters change only by way of a joint configuration");
        }
        if next.is_joint() && next.outgoing != self.voters {
            return refuse("the outgoing voters are not the current ones");
        }
        if next.voters.iter().any(|id| !self.is_member(*id)) {
            return refuse("a new voter must be a learner first");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ids(ids: &[u64]) -> Vec<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    fn configuration(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> Configuration {
        Configuration::new(ids(voters), ids(outgoing), ids(learners)).expect("it is valid")
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_set() {
        let simple = configuration(&[1, 2, 3], &[], &[4, 5]);
        let joint = configuration(&[1, 4, 5], &[1, 2, 3], &[]);
        let has = |configuration: &Configuration, who: &[u64]| {
            configuration.has_quorum(|id| who.contains(&id.0))
        };
        assert!(has(&simple, &[1, 3]) && !has(&simple, &[1, 4, 5]));
        assert!(has(&joint, &[1, 2, 4]) && !has(&joint, &[1, 2, 3]) && !has(&joint, &[1, 4, 5]));
        let values = [(1, 9), (2, 8), (3, 7), (4, 3), (5, 2)];
        let values = values.into_iter().map(|(id, value)| (ReplicaId(id), value));
        assert_eq!((simple.quorum_value(values.clone()), joint.quorum_value(values)), (8, 3));
    }

    #[test]
    fn voters_change_by_way_of_a_joint_configuration() {
        let old = configuration(&[1, 2, 3], &[], &[4]);
        let joint = configuration(&[1, 2, 4], &[1, 2, 3], &[]);
        let new = configuration(&[1, 2, 4], &[], &[]);
        assert_eq!(joint.without_outgoing(), new);
        for (from, to) in [
            (&old, &joint),
            (&joint, &new),
            (&joint, &old),
            (&new, &configuration(&[1, 2, 4], &[], &[5])),
        ] {
            assert_eq!(from.check_next(to), Ok(()));
        }
        let stranger = configuration(&[1, 2, 5], &[1, 2, 3], &[]);
        for (from, to) in [(&old, &new), (&joint, &joint), (&old, &stranger), (&new, &joint)] {
            assert!(from.check_next(to).is_err(), "{from:?} to {to:?}");
        }
    }

    #[test]
    fn invalid_configurations_are_refused() {
        let new = |voters: &[u64], outgoing: &[u64], learners: &[u64]| {
            Configuration::new(ids(voters), ids(outgoing), ids(learners))
        };
        assert_eq!(new(&[], &[1], &[]), Err(ConfigurationError::NoVoters));
        assert_eq!(new(&[0, 1], &[], &[]), Err(ConfigurationError::ZeroId));
        let repeated = |id| Err(ConfigurationError::Repeated { id: ReplicaId(id) });
        assert_eq!(new(&[1, 2, 1], &[], &[]), repeated(1));
        assert_eq!(new(&[1, 2], &[], &[2]), repeated(2));
        let many: Vec<u64> = (1..=32).collect();
        assert_eq!(new(&many, &[], &[]), Err(ConfigurationError::TooMany { count: 32 }));
    }

    proptest! {
        #[test]
        fn the_quorum_value_is_reached_by_a_quorum_and_the_next_is_not(
            values in prop::collection::vec(0u64..20, 1..=9),
            outgoing in prop::collection::btree_set(1u64..=9, 0..=5),
        ) {
            let voters: Vec<u64> = (1..=values.len() as u64).collect();
            let outgoing: Vec<u64> = outgoing.into_iter().collect();
            let configuration = configuration(&voters, &outgoing, &[]);
            let value = |id: ReplicaId| values.get(id.0 as usize - 1).copied().unwrap_or(0);
            let all = configuration.members().into_iter().map(|id| (id, value(id)));
            let reached = configuration.quorum_value(all.collect::<Vec<_>>().into_iter());
            prop_assert!(configuration.has_quorum(|id| value(id) >= reached));
            prop_assert!(!configuration.has_quorum(|id| value(id) > reached));
        }
    }
}
