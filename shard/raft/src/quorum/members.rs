//! The configuration in use, and the earlier ones that a truncation of the log could bring back.
//!
//! A replica uses the latest configuration in its log, committed or not, and returns to the
//! previous one if that entry is truncated. Applying an entry changes nothing here: a replica that
//! used a configuration only after applying it, and forgot that after a power loss, could be elected
//! by a quorum that no longer exists.
//!
//! Invariant: there is always a first configuration, and the indexes ascend.

use std::collections::VecDeque;

use flotilla_mutation::{Mutation, planted};

use crate::{
    quorum::configuration::Configuration,
    types::{Index, ReplicaId},
};

pub(crate) struct Members {
    /// Configurations with the indexes of their entries, ascending. The first is as old as the rows
    /// or the log's base.
    known: VecDeque<(Index, Configuration)>,
}

impl Members {
    /// Starts from the group's `first` configuration, followed by `changes` in ascending order of
    /// index.
    pub(crate) fn new(first: Configuration, changes: Vec<(Index, Configuration)>) -> Self {
        let mut known = VecDeque::from([(Index(0), first)]);
        for (index, configuration) in changes {
            assert!(index > known[known.len() - 1].0, "configurations must be in log order");
            known.push_back((index, configuration));
        }
        Self { known }
    }

    /// The configuration in use.
    pub(crate) fn current(&self) -> &Configuration {
        &self.known[self.known.len() - 1].1
    }

    /// Index of the entry with the configuration in use; 0 for the first one.
    pub(crate) fn current_index(&self) -> Index {
        self.known[self.known.len() - 1].0
    }

    /// The previous configuration, if the one in use may still be truncated: its entry is not known
    /// to be committed.
    pub(crate) fn before(&self, commit: Index) -> Option<&Configuration> {
        let at = self.known.len().checked_sub(2).filter(|_| self.current_index() > commit)?;
        Some(&self.known[at].1)
    }

    /// True if the configuration has ever changed, as far as this replica knows.
    pub(crate) fn have_changed(&self) -> bool {
        self.current_index() > Index(0)
    }

    /// Index of the entry that added the learner `id`; 0 for a voter. A voter's addition as a
    /// learner was committed before its promotion, even if a new leader does not know that yet.
    pub(crate) fn member_since(&self, id: ReplicaId) -> Index {
        if self.current().is_voter(id) {
            return Index(0);
        }
        let with = self.known.iter().rev().take_while(|(_, known)| known.is_member(id));
        with.last().map_or(Index(0), |(index, _)| *index)
    }

    /// Records that the log entry at `index` contains `configuration`.
    pub(crate) fn append(&mut self, index: Index, configuration: Configuration) {
        assert!(index > self.current_index(), "configurations must be in log order");
        self.known.push_back((index, configuration));
    }

    /// The log was truncated: everything from `from` on is gone. True if that included the
    /// configuration in use.
    pub(crate) fn truncate(&mut self, from: Index) -> bool {
        let known = self.known.len();
        while self.known.len() > 1
            && self.current_index() >= from
            && !planted(Mutation::KeepTruncatedConfiguration)
        {
            self.known.pop_back();
        }
        self.known.len() < known
    }

    /// Drops the configurations that were superseded at or before `to`, since the log cannot be
    /// truncated there any more.
    pub(crate) fn compact(&mut self, to: Index) {
        while self.known.get(1).is_some_and(|(index, _)| *index <= to) {
            self.known.pop_front();
        }
    }

    /// A snapshot that ends at `index` has replaced everything before. `configuration` is that of
    /// the snapshot, with the index of its entry; `None`: the members had not changed.
    pub(crate) fn restart_at(
        &mut self,
        index: Index,
        configuration: Option<(Index, Configuration)>,
    ) {
        self.compact(index);
        if let Some(configuration) = configuration {
            self.known[0] = configuration;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(voters: &[u64], learners: &[u64]) -> Configuration {
        let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect();
        Configuration::new(ids(voters), Vec::new(), ids(learners)).expect("it is valid")
    }

    #[test]
    fn the_latest_entry_in_the_log_counts() {
        let mut members = Members::new(of(&[1], &[]), vec![(Index(3), of(&[1], &[2]))]);
        members.append(Index(7), of(&[1], &[2, 3]));
        assert_eq!((members.current(), members.current_index()), (&of(&[1], &[2, 3]), Index(7)));
        let since = |members: &Members| [1, 2, 3].map(|id| members.member_since(ReplicaId(id)).0);
        assert_eq!(since(&members), [0, 3, 7]);

        members.truncate(Index(8));
        assert_eq!(members.current_index(), Index(7));
        members.truncate(Index(7));
        assert_eq!(members.current(), &of(&[1], &[2]));
        members.compact(Index(5));
        members.truncate(Index(1));
        assert_eq!(members.current(), &of(&[1], &[2]), "a compacted entry is never truncated");

        members.append(Index(9), of(&[1], &[]));
        members.restart_at(Index(8), Some((Index(8), of(&[1, 2], &[]))));
        assert_eq!(members.current(), &of(&[1], &[]), "entries after a snapshot stay");
        members.restart_at(Index(20), Some((Index(15), of(&[1, 2], &[]))));
        assert_eq!((members.current(), members.current_index()), (&of(&[1, 2], &[]), Index(15)));
    }
}
