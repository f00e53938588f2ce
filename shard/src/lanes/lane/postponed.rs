//! Events whose delivery to a replica is postponed, because they would change nothing yet.
//!
//! Waking a replica costs more than most events: with a thousand groups its memory is in no CPU
//! cache. So a leader is woken for acknowledgements only when they commit something, and gets the
//! rest with its next event. A follower that has persisted its leader's entries is not woken at
//! all: its lane sends the acknowledgement that the replica has prepared.
//!
//! Invariants:
//!
//! * A replica gets its events in the order in which they arrived, each with its time.
//! * A prepared acknowledgement is sent only if nothing has reached the replica since: it may have
//!   promised its vote to another leader, or lost the entries.
//! * A leader's events wait for a heartbeat interval at most.
//!
//! What is absent: which events can wait, which Raft decides ([`Awaits`]).

use crate::descriptor::NodeId;
use crate::outbox::{GroupMessage, OutboundMessage};
use crate::replica::Replica;
use crate::replica::effects::{Effects, Event, Now};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{
    self as raft, AppendOutcome, Awaits, Index, Message, ReplicaId, Term, Ticket, Time,
};
use flotilla_storage::GroupId;
use std::time::Duration;

/// How long a follower's notice of a persisted write may be postponed once the lane has
/// acknowledged the write. Only the follower's memory use depends on it.
const ANSWERED_MAX: Duration = Duration::from_secs(1);

/// Maximum number of postponed events per replica: a peer that repeats itself must not fill the
/// memory.
const EVENTS_MAX: usize = 8;

/// An accepted append, as one replica reports it to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Acknowledgement {
    from: ReplicaId,
    to: ReplicaId,
    term: Term,
    matched: Index,
}

impl Acknowledgement {
    /// The acknowledgement in `message`; `None` unless it is an accepted append.
    fn of(from: ReplicaId, to: ReplicaId, message: &Message) -> Option<Acknowledgement> {
        match *message {
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched } } => {
                Some(Acknowledgement { from, to, term, matched })
            }
            _ => None,
        }
    }

    fn into_message(self, group: GroupId) -> GroupMessage {
        let Acknowledgement { from, to, term, matched } = self;
        let outcome = AppendOutcome::Accepted { matched };
        GroupMessage {
            group,
            from,
            to,
            generations: Default::default(),
            piggyback: None,
            message: Message::AppendReply { term, outcome },
        }
    }
}

/// An event that waits.
#[derive(Clone, Copy, Debug)]
enum PostponedEvent {
    Persisted(Ticket),
    Answered(Ticket),
    /// A follower's acknowledgement, and the node that sent it.
    Acknowledged(NodeId, Acknowledgement),
}

/// The events that wait for one replica.
#[derive(Debug)]
pub struct PostponedEvents {
    group: GroupId,
    /// The events that the replica needs without delay.
    awaits: Awaits,
    /// For the prepared acknowledgement: this replica's id, and the node of its leader.
    answers: Option<(ReplicaId, NodeId)>,
    waiting: Vec<(Time, PostponedEvent)>,
}

impl PostponedEvents {
    /// An empty queue for the replica of `group`.
    pub fn new(group: GroupId) -> PostponedEvents {
        PostponedEvents { group, awaits: Awaits::Everything, answers: None, waiting: Vec::new() }
    }

    /// Records which events the replica awaits. Call it after the replica has handled all its
    /// events and its turn has ended.
    pub fn note(&mut self, replica: &Replica) {
        if planted(Mutation::KeepPreparedAnswer) && matches!(self.awaits, Awaits::Write { .. }) {
            return;
        }
        self.awaits = replica.awaits();
        if let Awaits::Write { to, .. } = self.awaits {
            self.answers = replica.node_of(to).map(|node| (replica.id(), node));
        }
    }

    /// Postpones `events`, which arrived at `now`, if the replica does not need them yet. If it
    /// returns false, the caller must deliver them, after the postponed ones.
    pub fn postpone(&mut self, now: Time, events: &[Event], effects: &mut Effects) -> bool {
        // Several at a time are rare, and worth a wake-up.
        let [event] = events else { return false };
        let waiting = match (self.awaits, event) {
            (
                Awaits::Write { ticket, to, term, matched },
                Event::Raft(raft::Event::Persisted(done)),
            ) if *done == ticket => {
                let Some((from, node)) = self.answers else { return false };
                let message = Acknowledgement { from, to, term, matched }.into_message(self.group);
                effects.outbound.push((node, OutboundMessage::Raft(message)));
                self.awaits = Awaits::Everything;
                PostponedEvent::Answered(ticket)
            }
            (Awaits::Acknowledgements { term, count }, event) => {
                let is_needed = count.is_some_and(|count| self.waiting.len() + 1 >= count);
                if is_needed || self.waiting.len() >= EVENTS_MAX {
                    return false;
                }
                match event {
                    Event::Raft(raft::Event::Persisted(ticket)) => {
                        PostponedEvent::Persisted(*ticket)
                    }
                    Event::Message(node, message) => {
                        match Acknowledgement::of(message.from, message.to, &message.message) {
                            Some(it) if it.term == term => PostponedEvent::Acknowledged(*node, it),
                            _ => return false,
                        }
                    }
                    _ => return false,
                }
            }
            _ => return false,
        };
        self.waiting.push((now, waiting));
        true
    }

    /// Stops postponing until the next [`PostponedEvents::note`], because the replica is about to
    /// get an event.
    pub fn interrupt(&mut self) {
        if !planted(Mutation::KeepPreparedAnswer) {
            self.awaits = Awaits::Everything;
        }
    }

    /// When the replica gets the waiting events if nothing else happens; `None` if there are none.
    /// `heartbeat`: the interval at which a leader checks its followers.
    pub fn due_at(&self, heartbeat: Duration) -> Option<Time> {
        self.waiting.first().map(|(at, waiting)| match waiting {
            PostponedEvent::Answered(_) => *at + ANSWERED_MAX,
            _ => *at + heartbeat,
        })
    }

    /// Passes the waiting events to the replica.
    pub fn deliver(&mut self, replica: &mut Replica, now: &Now, effects: &mut Effects) {
        for (time, waiting) in self.waiting.drain(..) {
            let event = match waiting {
                PostponedEvent::Persisted(ticket) => Event::Raft(raft::Event::Persisted(ticket)),
                PostponedEvent::Answered(ticket) => Event::Raft(raft::Event::Answered(ticket)),
                PostponedEvent::Acknowledged(node, it) => {
                    Event::Message(node, it.into_message(self.group))
                }
            };
            replica.handle(&Now { time, ..*now }, event, effects);
        }
    }
}
