//! Rules for leaders, commitment and application.
//!
//! **A committed entry is never lost.** This can be checked from outside: when an entry is first
//! committed, a quorum has it on disk; and at no time can a quorum elect a replica that lacks it.
//! No more is guaranteed, since a minority may lose its disks. A suspect replica does not vote, so
//! its losses do no harm.

use super::chain::Link;
use super::group_record::GroupRecord;
use super::replica_record::ReplicaRecord;
use super::{Position, Replica, Rule, Violation};

impl GroupRecord {
    /// Records and checks that `replica` leads in `term`.
    pub(super) fn leads(&mut self, replica: Replica, term: u64) -> Result<(), Violation> {
        if let Some(at) = self.book(replica).commits.take()
            && at.term < term
        {
            let text = format!("leads in term {term} and commits {at} first of all");
            return Err(self.broken(Rule::OwnTerm, replica, &text));
        }
        match self.leaders.get(&term) {
            Some(other) if *other == replica => return Ok(()),
            Some(other) => {
                let text = format!("leads in term {term}, in which {other} leads");
                return Err(self.broken(Rule::OneLeader, replica, &text));
            }
            None => {}
        }
        self.leaders.insert(term, replica);
        while self.leaders.len() > LEADERS_MAX {
            self.leaders.pop_first();
        }
        if self.book(replica).suspect {
            let text = format!("leads in term {term} although it may have lost its log");
            return Err(self.broken(Rule::Promises, replica, &text));
        }
        self.must_be_elected(replica, term)?;
        self.must_be_complete(replica, term)
    }

    /// Checks that the leader of `term` has every entry that was committed in earlier terms.
    fn must_be_complete(&mut self, replica: Replica, term: u64) -> Result<(), Violation> {
        let Some((index, link)) = self.chain.last_before(term) else { return Ok(()) };
        let book = self.book(replica);
        if book.has(index, link.term) {
            return Ok(());
        }
        let last = book.last();
        let text = format!(
            "leads in term {term} without the entry {index} of term {}, committed in term {} by \
             {}; its log ends at {last}",
            link.term, link.committed_in, link.by
        );
        Err(self.broken(Rule::LeaderCompleteness, replica, &text))
    }

    /// `replica` has learned that everything up to `at` is committed.
    pub(super) fn committed(&mut self, replica: Replica, at: Position) -> Result<(), Violation> {
        let end = self.chain.end();
        let book = self.book(replica);
        if at.index <= book.committed {
            return Ok(());
        }
        let from = book.committed.max(book.base.index) + 1;
        book.committed = at.index;
        if at.index > book.last() {
            let text = format!("commits {at}, but its log ends at {}", book.last());
            return Err(self.broken(Rule::StateMachineSafety, replica, &text));
        }
        // Each newly committed entry must be the one that other replicas committed.
        for index in from..=at.index.min(end) {
            self.must_agree(replica, index)?;
        }
        if at.index <= end {
            return Ok(());
        }
        for index in (end + 1).max(from)..=at.index {
            let Some(noted) = self.book(replica).at(index) else { continue };
            let (term, hash) = (noted.term, noted.hash);
            self.chain.add(index, Link { term, hash, committed_in: at.term, by: replica });
            if let Some(known) = self.configurations.get_mut(&(index, term)) {
                known.is_committed = true;
            }
        }
        self.book(replica).commits = Some(at);
        self.must_be_durable(replica, at)?;
        self.later_leaders_have(at)
    }

    fn must_agree(&mut self, replica: Replica, index: u64) -> Result<(), Violation> {
        let Some(link) = self.chain.at(index) else { return Ok(()) };
        match self.book(replica).at(index) {
            Some(noted) if (noted.term, noted.hash) != (link.term, link.hash) => {
                let text = format!(
                    "takes entry {index} of term {} for committed, but {} committed one of term {} \
                     there",
                    noted.term, link.by, link.term
                );
                Err(self.broken(Rule::StateMachineSafety, replica, &text))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a quorum has the committed entries on disk.
    fn must_be_durable(&self, replica: Replica, at: Position) -> Result<(), Violation> {
        let is_watched = self.books.values().any(|book| book.is_disk_watched);
        if self.founders.voters.is_empty() || !is_watched {
            return Ok(());
        }
        let holds = |member| {
            // A suspect replica counts towards the quorum with the entries that it held before its
            // disk was damaged.
            self.books.get(&member).is_some_and(|book| {
                book.held >= at.index && (book.suspect || book.has(at.index, at.term))
            })
        };
        let Err((holders, of)) = self.must_agree_with(replica, holds) else { return Ok(()) };
        let needed = of / 2 + 1;
        let text = format!("commits {at}, which {holders} of {of} disks hold: {needed} are needed");
        Err(self.broken(Rule::CommittedIsKept, replica, &text))
    }

    /// Checks that leaders of later terms have the entries committed up to `at`, even if they were
    /// elected before this commit.
    fn later_leaders_have(&mut self, at: Position) -> Result<(), Violation> {
        let later = self.leaders.range(at.term + 1..).next_back();
        match later.map(|(term, replica)| (*term, *replica)) {
            // Skip a leader that has seen a still later term, whose leader may have truncated its
            // log.
            Some((term, replica)) if self.book(replica).term <= term => {
                self.must_be_complete(replica, term)
            }
            _ => Ok(()),
        }
    }

    /// Checks that no replica that lacks a committed entry can be elected. To win, its log would
    /// have to be as up to date as those of a quorum of the configuration in that log.
    pub(super) fn must_not_be_lost(&self) -> Result<(), Violation> {
        let end = self.chain.end();
        let Some(link) = self.chain.at(end) else { return Ok(()) };
        if self.founders.voters.is_empty() {
            return Ok(());
        }
        let takes_part = |book: &ReplicaRecord| !book.suspect && !book.is_ending;
        let mut candidates = self.books.iter().filter(|(_, book)| takes_part(book));
        let helped = candidates.find_map(|(candidate, book)| {
            let members = self.members_of(*candidate);
            let helps = |voter| {
                let other = self.books.get(&voter);
                other.is_none_or(|other| takes_part(other) && other.end() <= book.end())
            };
            let can_win =
                !book.has(end, link.term) && members.votes(*candidate) && members.is_quorum(helps);
            let voters = [&members.voters[..], &members.outgoing].concat();
            can_win.then(|| voters.into_iter().filter(|voter| helps(*voter)).collect::<Vec<_>>())
        });
        let Some(helped) = helped else { return Ok(()) };
        let names: Vec<String> = helped.iter().map(Replica::to_string).collect();
        let text = format!(
            "entry {end} of term {} is committed, but {} can elect a leader without it",
            link.term,
            names.join(", ")
        );
        Err(self.broken(Rule::CommittedIsKept, link.by, &text))
    }

    /// `replica` applies an entry.
    pub(super) fn applied(
        &mut self,
        replica: Replica,
        at: Position,
        hash: u64,
    ) -> Result<(), Violation> {
        let Position { index, term } = at;
        let link = self.chain.at(index);
        let book = self.book(replica);
        let (before, committed) = (book.applied, book.committed);
        book.applied = index;
        if index != before + 1 {
            let text = format!("applies {index} after {before}");
            return Err(self.broken(Rule::StateMachineSafety, replica, &text));
        }
        if index > committed {
            let text = format!("applies {index}, knowing only that {committed} is committed");
            return Err(self.broken(Rule::StateMachineSafety, replica, &text));
        }
        match link {
            Some(link) if (link.term, link.hash) != (term, hash) => {
                let text = format!(
                    "applies entry {at}, but {} committed another one of term {} there",
                    link.by, link.term
                );
                Err(self.broken(Rule::StateMachineSafety, replica, &text))
            }
            _ => Ok(()),
        }
    }

    /// Records and checks that a snapshot or a restart has set the rows of `replica` to their state
    /// at log position `at`.
    pub(super) fn restored(&mut self, replica: Replica, at: Position) -> Result<(), Violation> {
        let (end, link) = (self.chain.end(), self.chain.at(at.index));
        let book = self.book(replica);
        book.applied = at.index;
        match book.has(at.index, at.term) {
            true => book.rows_are_durable(at.index),
            // A replica that may have lost part of its log is no longer counted.
            false if book.suspect => {}
            false => book.reset_to(at),
        }
        if at.index > end {
            let text = format!("has rows up to {at}, but only {end} is committed anywhere");
            return Err(self.broken(Rule::StateMachineSafety, replica, &text));
        }
        match link {
            Some(link) if link.term != at.term => {
                let text = format!(
                    "has rows up to {at}, but {} committed one of term {} there",
                    link.by, link.term
                );
                Err(self.broken(Rule::StateMachineSafety, replica, &text))
            }
            _ => Ok(()),
        }
    }
}

/// Maximum number of terms whose leaders are kept for a group.
const LEADERS_MAX: usize = 4_096;
