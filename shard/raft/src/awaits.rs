//! Reports which events a replica needs immediately, so that a host of many replicas need not wake
//! one for every event.
//!
//! Most events of a busy group are acknowledgements. With three replicas, the second one commits an
//! entry; the first and third can wait. Postponing an event is safe, because Raft tolerates any
//! delay of disks and networks.
//!
//! What is absent: the queue of postponed events, which the host keeps.

use crate::{
    message::{AppendOutcome, Message},
    raft::{Raft, State},
    role::leader::Leader,
    role::node::{Follower, Node},
    types::{Index, ReplicaId, Term, Ticket},
};

/// The events that a replica needs at once. Valid until it gets any event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaits {
    /// Every event.
    Everything,
    /// Completed writes and accepted appends of this term may be postponed until there are `count`
    /// of them. All other events are needed at once.
    Acknowledgements {
        /// The term that this replica leads.
        term: Term,
        /// The number of acknowledgements that can commit an entry. `None`: they may all wait.
        count: Option<usize>,
    },
    /// Every event except the completion of this write, on which the replica would only acknowledge
    /// an append. The host may send that reply itself, and report
    /// [`Event::Answered`](crate::Event::Answered) later, before any other event.
    Write {
        /// The write that the reply waits for.
        ticket: Ticket,
        /// The leader, which receives the reply.
        to: ReplicaId,
        /// The leader's term.
        term: Term,
        /// The index up to which the logs agree.
        matched: Index,
    },
}

impl Raft {
    /// The events that this replica needs at once, after all effects were taken with
    /// [`Raft::ready`].
    pub fn awaits(&self) -> Awaits {
        if self.has_ready() {
            return Awaits::Everything;
        }
        match &self.state {
            State::Leader(node) => node.awaits(),
            State::Follower(node) => node.awaits(),
            _ => Awaits::Everything,
        }
    }
}

impl Node<Leader> {
    fn awaits(&self) -> Awaits {
        let core = &self.core;
        let configuration = core.configuration();
        let is_idle = self.is_idle() && !core.persistence.holds_messages();
        if !is_idle || !configuration.learners().is_empty() || !configuration.is_voter(core.id()) {
            return Awaits::Everything;
        }
        let next = core.commit().next();
        let count = (next <= core.log.last().index).then(|| {
            let others = self.role.followers.iter().filter(|it| it.matched() >= next).count();
            let own = usize::from(core.persisted() >= next);
            (configuration.voters().len() / 2 + 1).saturating_sub(others + own)
        });
        Awaits::Acknowledgements { term: core.term(), count }
    }
}

impl Node<Follower> {
    fn awaits(&self) -> Awaits {
        let Some((ticket, answer)) = self.core.persistence.sole_held_message() else {
            return Awaits::Everything;
        };
        match answer.message {
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched } } => {
                Awaits::Write { ticket, to: answer.to, term, matched }
            }
            _ => Awaits::Everything,
        }
    }
}
