//! Checks that elections and commits have a quorum, by the configurations in the replicas' logs.
//!
//! A replica uses the latest configuration in its log, committed or not.

use super::configuration::{Configuration, KnownMembers};
use super::group_record::GroupRecord;
use super::{Replica, Rule, Violation};

impl GroupRecord {
    /// The latest configuration in the log of `replica` before the entry `below`.
    fn members_before(&self, replica: Replica, below: u64) -> &Configuration {
        let book = self.books.get(&replica);
        let is_in_log = |(index, term): (u64, u64), known: &KnownMembers| {
            let is_compacted = |book: &super::replica_record::ReplicaRecord| {
                index <= book.base.index && known.is_committed
            };
            book.is_some_and(|book| book.term_at(index) == Some(term) || is_compacted(book))
        };
        let mut known = self.configurations.range(..(below, 0)).rev();
        let latest = known.find(|(at, known)| is_in_log(**at, known));
        latest.map_or(&self.founders, |(_, known)| &known.members)
    }

    /// The latest configuration in the log of `replica`.
    pub(super) fn members_of(&self, replica: Replica) -> &Configuration {
        self.members_before(replica, u64::MAX)
    }

    /// Succeeds if `agrees` holds for a quorum of the configuration of `replica`, now or at the
    /// beginning of its current step. Otherwise returns how many agree in a set of voters that
    /// lacks a majority, and the set's size.
    pub(super) fn must_agree_with(
        &self,
        replica: Replica,
        agrees: impl Fn(Replica) -> bool,
    ) -> Result<(), (usize, usize)> {
        let Some(lack) = self.members_of(replica).lacks(&agrees) else { return Ok(()) };
        let since = self.books.get(&replica).and_then(|book| book.reconfigured_at);
        let was_enough =
            since.is_some_and(|index| self.members_before(replica, index).is_quorum(&agrees));
        if was_enough { Ok(()) } else { Err(lack) }
    }

    /// Records that the entry `index` in the log of `replica` has this configuration, and checks
    /// that its quorums overlap those of the previous one.
    pub(super) fn configured(
        &mut self,
        replica: Replica,
        index: u64,
        members: Configuration,
    ) -> Result<(), Violation> {
        let Some(term) = self.book(replica).term_at(index) else { return Ok(()) };
        let book = self.book(replica);
        book.reconfigured_at = Some(book.reconfigured_at.map_or(index, |at| at.min(index)));
        if self.configurations.contains_key(&(index, term)) {
            return Ok(());
        }
        let apart = self.members_before(replica, index).apart_from(&members);
        self.configurations.insert((index, term), KnownMembers { members, is_committed: false });
        let Some(apart) = apart else { return Ok(()) };
        let names: Vec<String> = apart.iter().map(Replica::to_string).collect();
        let text = format!(
            "changes the members at entry {index} so that {} and the others can decide apart",
            names.join(", ")
        );
        Err(self.broken(Rule::Quorums, replica, &text))
    }

    /// Checks that the leader of `term` has the votes of a quorum.
    pub(super) fn must_be_elected(&self, replica: Replica, term: u64) -> Result<(), Violation> {
        if self.votes.is_empty() {
            return Ok(());
        }
        let granted = self.votes.get(&(term, replica));
        let votes =
            |voter| voter == replica || granted.is_some_and(|granted| granted.contains(&voter));
        let Err((votes, of)) = self.must_agree_with(replica, votes) else { return Ok(()) };
        let text = format!("leads in term {term} with the votes of {votes} of {of} voters");
        Err(self.broken(Rule::Quorums, replica, &text))
    }
}
