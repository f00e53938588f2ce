//! Creation and removal of replicas: a replica id is used only once, and a replica is removed only
//! when its group can no longer need it.

use std::collections::BTreeMap;

use super::configuration::{Configuration, KnownMembers};
use super::group_record::GroupRecord;
use super::{Replica, Rule, Violation};

impl GroupRecord {
    /// Records that the on-disk replica list of a node contains `replica`, and checks that a
    /// removed replica is not listed as alive again.
    pub(super) fn listed(&mut self, replica: Replica, is_dead: bool) -> Result<(), Violation> {
        let was_dead = self.lifetimes.listed.insert(replica, is_dead);
        match was_dead {
            Some(true) if !is_dead => {
                Err(self.broken(Rule::OneLife, replica, "is listed as living after its end"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the creation of `replica` on `node`, without any data.
    pub(super) fn born(&mut self, replica: Replica, node: u64) -> Result<(), Violation> {
        let is_listed = self.lifetimes.listed.contains_key(&replica);
        let before = self.lifetimes.born.insert(replica, node);
        let home = self.lifetimes.homes.entry(node).or_default();
        let (is_busy, former) = (home.journal_busy || home.store_busy, home.latest);
        *home = NodeReplicas { journal_busy: true, store_busy: true, latest: Some(replica) };
        if let Some(before) = before {
            let text = format!("begins on node {node}, having lived on node {before}");
            return Err(self.broken(Rule::OneLife, replica, &text));
        }
        if self.founders.votes(replica) {
            let text = format!("begins on node {node} under the id of a founder");
            return Err(self.broken(Rule::OneLife, replica, &text));
        }
        if !is_listed {
            let text = format!("begins on node {node} before the list there contains it");
            return Err(self.broken(Rule::OneLife, replica, &text));
        }
        if is_busy {
            let former = former.map_or("a founder".to_owned(), |former| former.to_string());
            let text = format!("begins on node {node}, where data of {former} are left");
            return Err(self.broken(Rule::OneLife, replica, &text));
        }
        Ok(())
    }

    /// Checks that `replica` on `node` may treat its removal as final, and end.
    pub(super) fn dies(&mut self, replica: Replica, node: u64) -> Result<(), Violation> {
        self.book(replica).is_ending = true;
        let home = self.lifetimes.homes.entry(node).or_default();
        (home.journal_busy, home.store_busy) = (true, true);
        if !self.is_removed(replica) {
            return Err(self.broken(
                Rule::Removal,
                replica,
                "ends, but its group may still need it",
            ));
        }
        let has_rows = |voter: &Replica| {
            let book = self.books.get(voter);
            book.is_none_or(|book| !book.lacks_rows && !book.suspect && !book.is_ending)
        };
        match self.final_members().is_some_and(|members| members.voters.iter().any(has_rows)) {
            true => Ok(()),
            false => Err(self.broken(Rule::Removal, replica, "ends, but no voter has the rows")),
        }
    }

    /// The latest configuration that is committed and not joint.
    fn final_members(&self) -> Option<&Configuration> {
        let is_final =
            |known: &KnownMembers| known.is_committed && known.members.outgoing.is_empty();
        let latest = self.configurations.values().rev().find(|known| is_final(known));
        latest.map(|known| &known.members)
    }

    /// True if a final configuration without `replica` is committed. Later configurations never
    /// contain an id that earlier ones have removed.
    pub(super) fn is_removed(&self, replica: Replica) -> bool {
        self.final_members().is_some_and(|members| members.has_removed(replica))
    }

    /// The journal of `node` has recorded the removal of its replica.
    pub(super) fn journal_is_free(&mut self, node: u64) {
        self.lifetimes.homes.entry(node).or_default().journal_busy = false;
    }

    /// The store of `node` has deleted the rows of its replica.
    pub(super) fn store_is_free(&mut self, node: u64) {
        self.lifetimes.homes.entry(node).or_default().store_busy = false;
    }

    /// Checks that `node` may find, at its start, that it has no replica of the group any more.
    pub(super) fn is_vacant(&mut self, node: u64, is_damaged: bool) -> Result<(), Violation> {
        let home = self.lifetimes.homes.entry(node).or_default();
        let latest = std::mem::take(home).latest;
        let Some(replica) = latest else { return Ok(()) };
        // The process may have died while it recorded the removal in its list of replicas.
        let is_removed = self.is_removed(replica);
        let book = self.book(replica);
        let has_promised = book.acknowledged > 0 || book.hard_state.1.is_some();
        book.is_ending = true;
        if is_removed || is_damaged || !has_promised {
            return Ok(());
        }
        let text = format!("is gone from node {node} although it has voted or acknowledged");
        Err(self.broken(Rule::DurableLog, replica, &text))
    }

    /// The disk of `replica` is permanently lost.
    pub(super) fn lost(&mut self, replica: Replica) {
        let book = self.book(replica);
        (book.suspect, book.is_ending) = (true, true);
        self.prune();
    }

    /// Checks that `replica` has not been removed, since a removed replica must not vote or
    /// acknowledge.
    pub(super) fn may_promise(&self, replica: Replica, what: &str) -> Result<(), Violation> {
        let Some(book) = self.books.get(&replica) else { return Ok(()) };
        if !book.is_ending {
            return Ok(());
        }
        let text = format!("{what} although its group has removed it");
        Err(self.broken(Rule::Removal, replica, &text))
    }
}

/// The observed state of a group's replicas on one node.
#[derive(Debug, Default)]
pub(super) struct NodeReplicas {
    /// True if data of the latest replica may still be in the journal.
    pub(super) journal_busy: bool,
    /// True if data of the latest replica may still be in the store.
    pub(super) store_busy: bool,
    /// The latest replica that was created on the node while the node was running.
    pub(super) latest: Option<Replica>,
}

/// The observed creations and removals of a group's replicas.
#[derive(Debug, Default)]
pub(super) struct Lifetimes {
    pub(super) homes: BTreeMap<u64, NodeReplicas>,
    /// The replicas in the list on their node's disk, and whether that list marks them as removed.
    pub(super) listed: BTreeMap<Replica, bool>,
    /// The replicas that were created on a running node, with that node.
    pub(super) born: BTreeMap<Replica, u64>,
}
