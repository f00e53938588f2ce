//! Proposed writes that wait for their entry to be applied.
//!
//! A proposal is identified by the index and term of its entry, and by its part if the entry has several
//! writes. When an entry with that index is applied, either it is the same entry, and the outcome is the
//! reply; or it has another term, and the proposal certainly never takes effect: a log position is
//! committed only once.
//!
//! A change of leadership completes no proposal: the next leader may still commit the entry. Such
//! proposals wait as orphans until their index is applied or their deadline passes.
//!
//! What is absent: the meaning of commands, and clocks (the caller passes the time).

#[doc(hidden)]
pub use crate::compat::in_proposals::*;

use crate::admission::Permit;
use crate::diagnosis::WriteName;
use crate::request::Reply;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

/// A proposed write and the destination of its reply.
#[derive(Debug)]
pub struct PendingProposal {
    /// Where the reply goes.
    pub reply: Reply,
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// When the request entered the node.
    pub entered: Instant,
    /// When this attempt was passed to the lane.
    pub sent: Instant,
    /// The write's request id.
    pub name: WriteName,
    /// When the write was proposed.
    pub proposed: Instant,
    /// The write's admission permit, returned with the reply.
    pub permit: Permit,
}

/// Identifies a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProposalId {
    /// The index of the proposal's entry.
    pub index: u64,
    /// The term of the proposal's entry.
    pub term: u64,
    /// The write's index among the writes of its entry.
    pub part: u32,
}

/// Proposals by log position.
#[derive(Debug, Default)]
pub struct Proposals {
    /// Proposals of the current leadership in ascending order, with gaps only for entries without a
    /// client and for those that have expired.
    current: VecDeque<(ProposalId, PendingProposal)>,
    /// Proposals of earlier leaderships. Several terms may have used one index.
    orphans: BTreeMap<ProposalId, PendingProposal>,
    /// No deadline is earlier than this.
    deadline_min: Option<Instant>,
    /// Commit indexes that are not applied yet, each with the time at which it was reached.
    commits: VecDeque<(u64, Instant)>,
}

impl Proposals {
    /// Adds the proposal at `place`.
    ///
    /// # Panics
    ///
    /// If places do not ascend within one leadership.
    pub fn push(&mut self, place: ProposalId, waiting: PendingProposal) {
        if let Some((last, _)) = self.current.back() {
            assert!(*last < place && last.term == place.term, "proposals of one term ascend");
        }
        self.deadline_min =
            Some(self.deadline_min.map_or(waiting.deadline, |min| min.min(waiting.deadline)));
        self.current.push_back((place, waiting));
    }

    /// The entries through `index` are committed.
    pub fn note_committed(&mut self, index: u64, now: Instant) {
        if self.is_empty() {
            self.commits.clear();
        } else {
            self.commits.push_back((index, now));
        }
    }

    /// When the entry at `index`, which is being applied, was committed.
    pub fn committed_at(&mut self, index: u64) -> Option<Instant> {
        while self.commits.front().is_some_and(|(through, _)| *through < index) {
            self.commits.pop_front();
        }
        self.commits.front().map(|(_, at)| *at)
    }

    /// The current leadership has ended: its proposals become orphans.
    pub fn orphan(&mut self) {
        self.orphans.extend(self.current.drain(..));
    }

    /// The write at `place` was applied. Returns its proposal, if it was one. Proposals for the same
    /// index under other terms are passed to `lost`: they certainly never take effect.
    pub fn take(
        &mut self,
        place: ProposalId,
        mut lost: impl FnMut(PendingProposal),
    ) -> Option<PendingProposal> {
        let mut found = None;
        let is_later = |front: &ProposalId| {
            front.index > place.index || front.term == place.term && *front > place
        };
        while self.current.front().is_some_and(|(front, _)| !is_later(front)) {
            let (front, waiting) = self.current.pop_front().expect("the front was just seen");
            assert!(
                front == place || front.index == place.index && front.term != place.term,
                "a write was applied without its proposal being answered"
            );
            match front == place {
                true => found = Some(waiting),
                false => lost(waiting),
            }
        }
        if self.orphans.is_empty() {
            return found;
        }
        if place.part == 0 {
            let later =
                self.orphans.split_off(&ProposalId { index: place.index + 1, term: 0, part: 0 });
            for (orphan, waiting) in std::mem::replace(&mut self.orphans, later) {
                match orphan.index == place.index && orphan.term == place.term {
                    true => drop(self.orphans.insert(orphan, waiting)),
                    false => lost(waiting),
                }
            }
        }
        found.or_else(|| self.orphans.remove(&place))
    }

    /// No deadline is earlier than this; `None` if no proposal waits.
    pub fn deadline_min(&self) -> Option<Instant> {
        if self.is_empty() { None } else { self.deadline_min }
    }

    /// Passes every proposal whose deadline is at or before `now` to `expired`. Cheap while no
    /// deadline has passed.
    pub fn expire(&mut self, now: Instant, mut expired: impl FnMut(PendingProposal)) {
        if self.deadline_min.is_none_or(|min| min > now) {
            return;
        }
        let mut kept = VecDeque::with_capacity(self.current.len());
        for (place, waiting) in self.current.drain(..) {
            if waiting.deadline <= now {
                expired(waiting);
            } else {
                kept.push_back((place, waiting));
            }
        }
        self.current = kept;
        for (place, waiting) in std::mem::take(&mut self.orphans) {
            if waiting.deadline <= now {
                expired(waiting);
            } else {
                self.orphans.insert(place, waiting);
            }
        }
        let deadlines = self.current.iter().map(|(_, waiting)| waiting.deadline);
        self.deadline_min = deadlines.chain(self.orphans.values().map(|w| w.deadline)).min();
    }

    /// Takes out all proposals through `index`: they will not be applied here.
    pub fn take_through(&mut self, index: u64) -> Vec<PendingProposal> {
        let mut taken = Vec::new();
        while self.current.front().is_some_and(|(front, _)| front.index <= index) {
            taken.extend(self.current.pop_front().map(|(_, waiting)| waiting));
        }
        let later = self.orphans.split_off(&ProposalId { index: index + 1, term: 0, part: 0 });
        taken.extend(std::mem::replace(&mut self.orphans, later).into_values());
        taken
    }

    /// Takes out all proposals.
    pub fn drain(&mut self) -> Vec<PendingProposal> {
        self.deadline_min = None;
        let orphans = std::mem::take(&mut self.orphans).into_values();
        self.current.drain(..).map(|(_, waiting)| waiting).chain(orphans).collect()
    }

    /// Number of proposals.
    pub fn len(&self) -> usize {
        self.current.len() + self.orphans.len()
    }

    /// True if there are no proposals.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Budget;
    use std::time::Duration;

    fn waiting(id: u64, deadline: Instant) -> PendingProposal {
        let permit = Budget::new(1000).acquire(1).expect("the budget has room");
        let reply = Reply::Peer { node: crate::NodeId(1), id };
        let [entered, sent, proposed] = [deadline; 3];
        PendingProposal { reply, deadline, entered, sent, name: (1, id), proposed, permit }
    }

    fn id(waiting: &PendingProposal) -> u64 {
        match waiting.reply {
            Reply::Peer { id, .. } => id,
            _ => unreachable!("tests use peers"),
        }
    }

    fn at(index: u64, term: u64, part: u32) -> ProposalId {
        ProposalId { index, term, part }
    }

    #[test]
    fn an_index_applied_under_another_term_refuses_its_proposal() {
        let now = Instant::now();
        let mut pending = Proposals::default();
        pending.push(at(5, 2, 0), waiting(1, now));
        pending.push(at(6, 2, 0), waiting(2, now));
        let mut lost = Vec::new();
        assert_eq!(pending.take(at(5, 2, 0), |w| lost.push(id(&w))).map(|w| id(&w)), Some(1));
        pending.orphan();
        assert!(pending.take(at(6, 3, 0), |w| lost.push(id(&w))).is_none());
        assert_eq!(lost, [2]);
        assert!(pending.is_empty());
    }

    #[test]
    fn two_terms_may_wait_at_one_index_and_only_the_applied_one_is_answered() {
        let now = Instant::now();
        let mut pending = Proposals::default();
        pending.push(at(5, 1, 0), waiting(1, now));
        pending.orphan();
        pending.push(at(5, 3, 0), waiting(3, now));
        let mut lost = Vec::new();
        // The old term's entry survives on another replica and wins.
        pending.orphan();
        assert_eq!(pending.take(at(5, 1, 0), |w| lost.push(id(&w))).map(|w| id(&w)), Some(1));
        assert_eq!(lost, [3]);
    }

    #[test]
    fn deadlines_are_honoured_in_any_order() {
        let now = Instant::now();
        let mut pending = Proposals::default();
        pending.push(at(1, 1, 0), waiting(1, now + Duration::from_secs(3)));
        pending.push(at(2, 1, 0), waiting(2, now + Duration::from_secs(1)));
        pending.push(at(3, 1, 0), waiting(3, now + Duration::from_secs(2)));
        let mut expired = Vec::new();
        pending.expire(now, |w| expired.push(id(&w)));
        assert!(expired.is_empty());
        pending.expire(now + Duration::from_secs(2), |w| expired.push(id(&w)));
        assert_eq!(expired, [2, 3]);
        assert_eq!(pending.len(), 1);
        assert_eq!(pending.take(at(1, 1, 0), |_| ()).map(|w| id(&w)), Some(1));
    }
    #[test]
    fn writes_of_one_entry_are_answered_one_by_one() {
        let now = Instant::now();
        for is_orphaned in [false, true] {
            let mut pending = Proposals::default();
            for part in 0..3 {
                let deadline = now + Duration::from_secs(u64::from(part != 1));
                pending.push(at(5, 2, part), waiting(u64::from(part), deadline));
            }
            pending.push(at(6, 2, 0), waiting(9, now + Duration::from_secs(1)));
            if is_orphaned {
                pending.orphan();
            }
            pending.expire(now, drop);
            let mut taken = |part| pending.take(at(5, 2, part), |_| panic!("none is lost"));
            assert_eq!(
                [0, 1, 2].map(|part| taken(part).map(|it| id(&it))),
                [Some(0), None, Some(2)]
            );
            assert_eq!(pending.len(), 1);
        }
    }

    #[test]
    fn an_entry_of_another_term_refuses_all_writes_of_an_entry() {
        let now = Instant::now();
        for is_orphaned in [false, true] {
            let mut pending = Proposals::default();
            (0..3).for_each(|part| pending.push(at(5, 2, part), waiting(u64::from(part), now)));
            if is_orphaned {
                pending.orphan();
            }
            let mut lost = Vec::new();
            assert!(pending.take(at(5, 3, 0), |it| lost.push(id(&it))).is_none());
            assert_eq!(lost, [0, 1, 2]);
            assert!(pending.take(at(5, 3, 1), drop).is_none());
        }
    }
}
