//! The observed state of one group, and the rules for its logs: matching, truncation, compaction.
//!
//! Log matching is checked entry by entry: a position always has the same command and the same
//! preceding position. By induction two logs that share a position share the whole prefix.

use std::collections::{BTreeMap, BTreeSet};

use super::chain::Chain;
use super::configuration::{Configuration, KnownMembers};
use super::lifetimes::Lifetimes;
use super::replica_record::{ObservedEntry, ReplicaRecord};
use super::{Group, Position, Replica, Rule, Violation};

/// The first observation of an entry: its command, and the term of the preceding entry if known.
#[derive(Clone, Copy, Debug)]
struct FirstObservation {
    hash: u64,
    before: Option<u64>,
    by: Replica,
}

/// Maximum number of log positions that are kept for a group if no compaction is observed.
const FACTS_MAX: usize = 65_536;

/// The observed state of one group.
#[derive(Debug)]
pub(super) struct GroupRecord {
    pub(super) group: Group,
    /// The group's initial configuration. If it has no voters it is unknown, and rules that need a
    /// quorum are not checked.
    pub(super) founders: Configuration,
    /// Later configurations, by the index and term of their entries.
    pub(super) configurations: BTreeMap<(u64, u64), KnownMembers>,
    /// Granted votes, by term and candidate.
    pub(super) votes: BTreeMap<(u64, Replica), BTreeSet<Replica>>,
    pub(super) lifetimes: Lifetimes,
    pub(super) books: BTreeMap<Replica, ReplicaRecord>,
    pub(super) chain: Chain,
    /// The leader of each term.
    pub(super) leaders: BTreeMap<u64, Replica>,
    facts: BTreeMap<(u64, u64), FirstObservation>,
}

impl GroupRecord {
    pub(super) fn new(group: Group) -> GroupRecord {
        GroupRecord {
            group,
            founders: Configuration::default(),
            configurations: BTreeMap::new(),
            votes: BTreeMap::new(),
            lifetimes: Lifetimes::default(),
            books: BTreeMap::new(),
            chain: Chain::default(),
            leaders: BTreeMap::new(),
            facts: BTreeMap::new(),
        }
    }

    pub(super) fn book(&mut self, replica: Replica) -> &mut ReplicaRecord {
        self.books.entry(replica).or_default()
    }

    /// Records that `replica` is in `term`, and begins a new step.
    pub(super) fn begins_step(&mut self, replica: Replica, term: u64) {
        let book = self.book(replica);
        (book.term, book.commits, book.reconfigured_at) = (term, None, None);
    }

    /// A violation of `rule` by `replica` of this group.
    pub(super) fn broken(&self, rule: Rule, replica: Replica, text: &str) -> Violation {
        Violation::new(rule, format!("{}, {replica}: {text}", self.group))
    }

    /// An entry is appended to the log of `replica`, or replaces everything from `index` on.
    pub(super) fn entry(
        &mut self,
        replica: Replica,
        at: Position,
        hash: u64,
    ) -> Result<(), Violation> {
        let Position { index, term } = at;
        let (base, last) = {
            let book = self.book(replica);
            (book.base.index, book.last())
        };
        if index <= base {
            return self.compacted_entry(replica, at, hash);
        }
        if index > last + 1 {
            let text = format!("takes entry {index} although its log ends at {last}");
            return Err(self.broken(Rule::LogMatching, replica, &text));
        }
        if index <= last {
            self.truncated(replica, index)?;
        }
        let book = self.book(replica);
        let before = book.term_at(index - 1);
        book.push(ObservedEntry { term, hash });
        if let Some(before) = before
            && before > term
        {
            let text = format!("takes entry {at} behind one of the later term {before}");
            return Err(self.broken(Rule::LogMatching, replica, &text));
        }
        self.remember(replica, at, hash, before)
    }

    /// Checks an entry written in the compacted part of a log, which is harmless if it is the
    /// committed entry.
    fn compacted_entry(&self, replica: Replica, at: Position, hash: u64) -> Result<(), Violation> {
        match self.chain.at(at.index) {
            Some(link) if (link.term, link.hash) != (at.term, hash) => {
                let text =
                    format!("writes {at} where the committed entry is of term {}", link.term);
                Err(self.broken(Rule::StateMachineSafety, replica, &text))
            }
            _ => Ok(()),
        }
    }

    fn remember(
        &mut self,
        replica: Replica,
        at: Position,
        hash: u64,
        before: Option<u64>,
    ) -> Result<(), Violation> {
        let key = (at.index, at.term);
        let Some(fact) = self.facts.get_mut(&key) else {
            self.facts.insert(key, FirstObservation { hash, before, by: replica });
            while self.facts.len() > FACTS_MAX {
                self.facts.pop_first();
            }
            return Ok(());
        };
        let seen = *fact;
        fact.before = seen.before.or(before);
        if seen.hash != hash {
            let text = format!("entry {at} holds another command than that of {}", seen.by);
            return Err(self.broken(Rule::LogMatching, replica, &text));
        }
        match (seen.before, before) {
            (Some(there), Some(here)) if there != here => {
                let text = format!(
                    "entry {at} follows one of term {here}, but one of term {there} at {}",
                    seen.by
                );
                Err(self.broken(Rule::LogMatching, replica, &text))
            }
            _ => Ok(()),
        }
    }

    /// The log of `replica` is truncated from `from` on.
    pub(super) fn truncated(&mut self, replica: Replica, from: u64) -> Result<(), Violation> {
        let book = self.book(replica);
        let (committed, acknowledged) = (book.committed, book.acknowledged);
        let is_promised = book.term != 0 && book.term == book.acknowledged_in;
        book.truncate(from);
        if from <= committed {
            let text = format!("cuts its log at {from}, knowing that {committed} is committed");
            return Err(self.broken(Rule::CommittedIsKept, replica, &text));
        }
        if from <= acknowledged && is_promised {
            let text = format!(
                "cuts its log at {from} in the term in which it acknowledged {acknowledged}: the \
                 leader counts on what is gone"
            );
            return Err(self.broken(Rule::Promises, replica, &text));
        }
        Ok(())
    }

    /// The log of `replica` is compacted up to `through`.
    pub(super) fn compacted(
        &mut self,
        replica: Replica,
        through: Position,
    ) -> Result<(), Violation> {
        let book = self.book(replica);
        let (applied, last) = (book.applied, book.last());
        let found = book.term_at(through.index);
        book.compact(through);
        if through.index > applied {
            let text =
                format!("drops its log through {}, having applied only {applied}", through.index);
            return Err(self.broken(Rule::CommittedIsKept, replica, &text));
        }
        if let Some(found) = found
            && found != through.term
        {
            let text = format!("drops its log through {through}, which is of term {found} there");
            return Err(self.broken(Rule::LogMatching, replica, &text));
        }
        if through.index > last {
            let text = format!("drops its log through {through}, but it ends at {last}");
            return Err(self.broken(Rule::LogMatching, replica, &text));
        }
        self.prune();
        Ok(())
    }

    /// Drops the records of log entries that every replica has compacted.
    pub(super) fn prune(&mut self) {
        let present = self.books.values().filter(|book| !book.is_ending);
        let floor = present.map(|book| book.base.index).min().unwrap_or(0);
        while let Some((&(index, term), _)) = self.facts.first_key_value()
            && index <= floor
        {
            self.facts.remove(&(index, term));
        }
        self.chain.prune(floor);
    }

    /// Number of facts, links and entries that are kept of this group.
    #[cfg(test)]
    pub(super) fn remembered(&self) -> usize {
        let logs: u64 = self.books.values().map(|book| book.last() - book.base.index).sum();
        self.facts.len() + self.chain.len() + logs as usize
    }
}
