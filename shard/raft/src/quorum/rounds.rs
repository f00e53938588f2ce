//! Records when a follower answered its leader's rounds, to bound the age of the leader's commit
//! index.
//!
//! A message may be in flight for any time, so its arrival does not show when it was sent. But a
//! heartbeat names the highest round for which the leader has this follower's response. So it was
//! sent after that response, whose time the follower knows on its own clock.
//!
//! Invariants:
//!
//! * Round numbers are valid within one term; a new term clears everything. The data of a term
//!   survives changes of role.
//! * A round is stored with the time of the first response to it. Stored rounds and times ascend. A
//!   round that is not stored proves nothing, so dropping one is always safe.
//! * The time in `known` never decreases.

use std::collections::VecDeque;

use crate::types::{Index, Round, Term, Time};

/// Most answered rounds that are stored. A leader that confirms reads starts many rounds per round
/// trip.
const ROUNDS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct AnsweredRounds {
    term: Term,
    answered: VecDeque<(Round, Time)>,
    known: Option<(Time, Index)>,
}

impl AnsweredRounds {
    /// Records that this replica answers `round` at `now`.
    pub(crate) fn answer(&mut self, term: Term, round: Round, now: Time) {
        self.enter(term);
        // In heartbeats, 0 means that the leader has no response yet.
        if round == Round(0) || self.answered.back().is_some_and(|(last, _)| *last >= round) {
            return;
        }
        if self.answered.len() == ROUNDS_MAX {
            self.answered.pop_front();
        }
        self.answered.push_back((round, now));
    }

    /// Records the leader's commit index from a heartbeat that names `answered`.
    pub(crate) fn note_leader_commit(&mut self, term: Term, answered: Round, commit: Index) {
        self.enter(term);
        let Ok(at) = self.answered.binary_search_by_key(&answered, |(round, _)| *round) else {
            return;
        };
        let since = self.answered[at].1;
        // Keep the latest answered round: the leader names it until it receives another response.
        self.answered.drain(..at);
        if self.known.is_none_or(|(known, _)| known < since) {
            self.known = Some((since, commit));
        }
    }

    /// A time, and an upper bound of the commit index that the leader of `term` had at that time.
    pub(crate) fn leader_commit(&self, term: Term) -> Option<(Time, Index)> {
        self.known.filter(|_| self.term == term)
    }

    fn enter(&mut self, term: Term) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_forgetting_is_safe() {
        let mut rounds = AnsweredRounds::default();
        for round in 1..=10_000 {
            rounds.answer(Term(1), Round(round), Time(round));
        }
        assert_eq!(rounds.answered.len(), ROUNDS_MAX);
        rounds.note_leader_commit(Term(1), Round(5), Index(7));
        assert_eq!(rounds.leader_commit(Term(1)), None);
        rounds.note_leader_commit(Term(1), Round(9_990), Index(7));
        assert_eq!(rounds.leader_commit(Term(1)), Some((Time(9_990), Index(7))));
        assert_eq!(rounds.answered.len(), 11);
        assert_eq!(rounds.leader_commit(Term(2)), None);
    }
}
