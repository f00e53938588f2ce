//! Linearizable reads by ReadIndex: a read is served at the commit index of a leader that was
//! certainly still the leader after the read began.
//!
//! All reads of a turn share a round: the leader records its commit index, raises its round number
//! and sends it with a heartbeat. Responses of a quorum to that round or a later one prove that no
//! other leader had committed anything beyond that index when the read began. Ids are unique and
//! responses name their round, so a late response to an earlier heartbeat confirms no later read.

use std::collections::VecDeque;

use flotilla_mutation::{Mutation, planted};

use crate::types::{Index, ReadId, Round};

#[derive(Default)]
pub(crate) struct Reads {
    /// Reads without a round: new since the last turn, or waiting for the first commit of this
    /// term.
    waiting: Vec<ReadId>,
    /// Reads that wait for a quorum to answer their round. Rounds and indexes ascend.
    confirming: VecDeque<(Round, Index, ReadId)>,
}

impl Reads {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.confirming.len()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn add(&mut self, id: ReadId) {
        self.waiting.push(id);
    }

    /// Assigns a round and an index to the waiting reads.
    pub(crate) fn begin_round(&mut self, round: Round, index: Index) {
        self.confirming.extend(self.waiting.drain(..).map(|id| (round, index, id)));
    }

    /// Removes the next read whose round a quorum has answered.
    pub(crate) fn confirmed(&mut self, round: Round) -> Option<(ReadId, Index)> {
        match self.confirming.front() {
            Some((asked, ..))
                if *asked <= round
                    || (planted(Mutation::CountStaleRound) && asked.0 <= round.0 + 1) =>
            {
                self.confirming.pop_front().map(|(_, index, id)| (id, index))
            }
            _ => None,
        }
    }

    /// All unconfirmed reads, oldest first.
    pub(crate) fn into_unconfirmed(self) -> impl Iterator<Item = ReadId> {
        self.confirming.into_iter().map(|(.., id)| id).chain(self.waiting)
    }
}
