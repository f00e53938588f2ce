//! Tracks writes in flight, the durable part of the log, and messages that wait for writes.
//!
//! Every write has a ticket, and the journal completes tickets in order. A message that promises
//! something (a vote, an acknowledgement) waits for the ticket of the write that contains the
//! promise, not for an index and term: the same position can be written twice with different
//! content, and the completion of the first write must not count for the second.
//!
//! Because a position can be overwritten, every truncation lowers `persisted`, the index up to
//! which the **current** log is durable. It also lowers the index that each write in flight will
//! make durable: a completion counts only for the part that was not overwritten.
//!
//! This module also measures the duration of writes, since elections and transfers wait for durable
//! votes.
//!
//! Invariants: `persisted < unsaved`; the tickets in `writes` ascend, and so do the indexes that
//! they make durable.

use std::{collections::VecDeque, time::Duration};

use flotilla_mutation::{Mutation, planted};

use crate::{
    message::{AppendOutcome, Message},
    ready::Envelope,
    types::{Index, Ticket, Time},
};

/// The state that must be durable before a message may be sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Term and vote.
    HardState,
    /// Term, vote and the whole log.
    Log,
}

/// A slow write stops affecting `write_time` after this many times its duration.
const SLOW_WRITE_FADES: u32 = 4;

struct Write {
    ticket: Ticket,
    /// The log is durable up to this index once this write and all earlier writes are complete.
    proves: Index,
    submitted_at: Time,
}

pub(crate) struct Persistence {
    issued: Ticket,
    completed: Ticket,
    /// The hard state has changed since the last write began.
    hard_state_changed: bool,
    /// The last write that contained the hard state.
    hard_state_ticket: Ticket,
    /// First entry that is not in any write.
    unsaved: Index,
    persisted: Index,
    writes: VecDeque<Write>,
    /// When the slowest recent write completed, and its duration.
    slowest: (Time, Duration),
    held: Vec<(Ticket, Envelope)>,
}

impl Persistence {
    /// A log whose entries up to `last` are durable.
    pub(crate) fn new(last: Index) -> Self {
        Self {
            issued: Ticket(0),
            completed: Ticket(0),
            hard_state_changed: false,
            hard_state_ticket: Ticket(0),
            unsaved: last.next(),
            persisted: last,
            writes: VecDeque::new(),
            slowest: (Time(0), Duration::ZERO),
            held: Vec::new(),
        }
    }

    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    /// First entry that is not in any write.
    pub(crate) fn unsaved(&self) -> Index {
        self.unsaved
    }

    pub(crate) fn hard_state_changed(&mut self) {
        self.hard_state_changed = true;
    }

    pub(crate) fn is_hard_state_changed(&self) -> bool {
        self.hard_state_changed
    }

    /// True if the current term and vote are durable.
    pub(crate) fn is_hard_state_durable(&self) -> bool {
        !self.hard_state_changed && self.hard_state_ticket <= self.completed
    }

    /// When the oldest write in flight began.
    pub(crate) fn oldest_write(&self) -> Option<Time> {
        self.writes.front().map(|write| write.submitted_at)
    }

    /// Estimated write latency: that of the slowest recent write, or the age of the oldest write in
    /// flight if that is greater. A slow write's influence decays with time, so that one stall does
    /// not count forever in a group that writes little.
    pub(crate) fn write_time(&self, now: Time) -> Duration {
        let under_way = self.oldest_write().map_or(Duration::ZERO, |since| now.since(since));
        let (at, took) = self.slowest;
        under_way.max(took.saturating_sub(now.since(at) / SLOW_WRITE_FADES))
    }

    /// The log was truncated: everything from `from` on is gone.
    pub(crate) fn truncate(&mut self, from: Index) {
        let kept = from.previous();
        self.unsaved = self.unsaved.min(from);
        self.persisted = self.persisted.min(kept);
        if planted(Mutation::CountStalePersistence) {
            return;
        }
        for write in self.writes.iter_mut().rev() {
            if write.proves <= kept {
                break;
            }
            write.proves = kept;
        }
    }

    /// The log was replaced by an empty one that begins after `base`. Everything up to `base` is
    /// durable elsewhere. Writes in flight belong to the old log.
    pub(crate) fn reset(&mut self, base: Index) {
        self.unsaved = base.next();
        self.persisted = base;
        for write in &mut self.writes {
            write.proves = base;
        }
    }

    /// Records that everything up to `base` is durable in a snapshot. Later entries are unaffected.
    pub(crate) fn advance(&mut self, base: Index) {
        self.unsaved = self.unsaved.max(base.next());
        self.persisted = self.persisted.max(base);
        for write in &mut self.writes {
            write.proves = write.proves.max(base);
        }
    }

    /// Starts a write of everything up to `last`, and of the hard state if it changed.
    pub(crate) fn begin_write(&mut self, last: Index, now: Time) -> Ticket {
        self.issued.0 += 1;
        self.unsaved = last.next();
        if self.hard_state_changed {
            self.hard_state_changed = false;
            self.hard_state_ticket = self.issued;
        }
        self.writes.push_back(Write { ticket: self.issued, proves: last, submitted_at: now });
        self.issued
    }

    /// Completes `ticket` and all earlier writes: moves the messages that waited for them to
    /// `outbox`.
    ///
    /// # Panics
    ///
    /// If the ticket was never issued: the caller confused replicas or incarnations.
    pub(crate) fn complete(&mut self, ticket: Ticket, now: Time, outbox: &mut Vec<Envelope>) {
        assert!(ticket <= self.issued, "ticket {ticket} was never issued");
        if ticket <= self.completed {
            return;
        }
        self.completed = ticket;
        self.slowest = (now, self.write_time(now));
        while self.writes.front().is_some_and(|write| write.ticket <= ticket) {
            let write = self.writes.pop_front().expect("just seen");
            assert!(write.proves >= self.persisted, "a completed write lowers the durable index");
            self.persisted = write.proves;
            if planted(Mutation::CountStalePersistence) {
                self.persisted = self.persisted.min(self.unsaved.previous());
            }
        }
        assert!(self.persisted < self.unsaved, "durable before it was in a write");
        outbox.extend(
            self.held.extract_if(.., |(needed, _)| *needed <= ticket).map(|(_, message)| message),
        );
    }

    /// True if messages wait for a write.
    pub(crate) fn holds_messages(&self) -> bool {
        !self.held.is_empty()
    }

    /// The held message and its ticket, if there is exactly one and it waits for the only write in
    /// flight.
    pub(crate) fn sole_held_message(&self) -> Option<(Ticket, &Envelope)> {
        let is_only = self.writes.len() == 1 && self.held.len() == 1 && !self.hard_state_changed;
        let (ticket, envelope) = self.held.first().filter(|_| is_only)?;
        (*ticket == self.issued).then_some((*ticket, envelope))
    }

    /// Drops the held message that waits for `ticket`, because the caller has sent it.
    ///
    /// # Panics
    ///
    /// Unless `sole_held_message` returns that message.
    pub(crate) fn answered(&mut self, ticket: Ticket) {
        assert!(
            self.sole_held_message().is_some_and(|(last, _)| last == ticket),
            "another one waits"
        );
        self.held.clear();
    }

    /// Sends `envelope` once the data that it depends on is durable: now, or when that write
    /// completes.
    pub(crate) fn send(
        &mut self,
        envelope: Envelope,
        needs: Needs,
        last: Index,
        outbox: &mut Vec<Envelope>,
    ) {
        let changed = match needs {
            Needs::HardState => self.hard_state_changed,
            Needs::Log => self.hard_state_changed || self.unsaved <= last,
        };
        let ticket = match needs {
            _ if changed && planted(Mutation::ReleaseOnOlderTicket) => self.issued,
            _ if changed => Ticket(self.issued.0 + 1),
            Needs::HardState => self.hard_state_ticket,
            Needs::Log => self.issued,
        };
        if ticket <= self.completed {
            outbox.push(envelope);
            return;
        }
        // A later response of the same kind that waits for the same write replaces the earlier one.
        // So a stalled disk holds back only a few messages per write, however often peers repeat
        // theirs.
        let earlier = self.held.iter_mut().rev().take(HELD_SCAN_MAX).find(|(held, other)| {
            *held == ticket
                && other.to == envelope.to
                && supersedes(&envelope.message, &other.message)
        });
        match earlier {
            Some((_, other)) => *other = envelope,
            None => self.held.push((ticket, envelope)),
        }
    }
}

/// How many of the newest held messages are searched for one that a new message supersedes. They
/// include the few messages that wait for the current write.
const HELD_SCAN_MAX: usize = 64;

/// True if `older` contains no information that `newer` lacks.
fn supersedes(newer: &Message, older: &Message) -> bool {
    if newer.term() != older.term() {
        return false;
    }
    match (newer, older) {
        (
            Message::AppendReply { outcome: AppendOutcome::Accepted { matched: newer }, .. },
            Message::AppendReply { outcome: AppendOutcome::Accepted { matched: older }, .. },
        ) => newer >= older,
        (
            Message::HeartbeatReply { round: newer, .. },
            Message::HeartbeatReply { round: older, .. },
        ) => newer >= older,
        _ => newer == older,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ReplicaId, Round, Term};

    fn accepted(matched: u64) -> Envelope {
        let outcome = AppendOutcome::Accepted { matched: Index(matched) };
        let message = Message::AppendReply { term: Term(1), outcome };
        Envelope { to: ReplicaId(2), message }
    }

    fn write(persistence: &mut Persistence, last: u64) -> Ticket {
        persistence.begin_write(Index(last), Time(0))
    }

    fn complete(persistence: &mut Persistence, ticket: Ticket) -> Vec<Envelope> {
        let mut outbox = Vec::new();
        persistence.complete(ticket, Time(0), &mut outbox);
        outbox
    }

    #[test]
    fn overwritten_content_never_counts() {
        let mut persistence = Persistence::new(Index(10));
        let first = write(&mut persistence, 20);
        persistence.truncate(Index(15));
        let second = write(&mut persistence, 20);
        complete(&mut persistence, first);
        assert_eq!(persistence.persisted(), Index(14), "15 to 20 are other entries now");
        complete(&mut persistence, second);
        assert_eq!(persistence.persisted(), Index(20));
    }

    #[test]
    fn truncation_takes_back_what_was_durable() {
        let mut persistence = Persistence::new(Index(10));
        persistence.truncate(Index(8));
        assert_eq!(persistence.persisted(), Index(7));
        let ticket = write(&mut persistence, 9);
        complete(&mut persistence, ticket);
        assert_eq!(persistence.persisted(), Index(9));
    }

    /// After a snapshot has replaced the log, writes in flight for the old log make nothing
    /// durable.
    #[test]
    fn writes_of_a_log_that_is_gone_count_for_nothing() {
        let mut persistence = Persistence::new(Index(10));
        let old = write(&mut persistence, 60);
        persistence.reset(Index(50));
        assert_eq!((persistence.persisted(), persistence.unsaved()), (Index(50), Index(51)));
        complete(&mut persistence, old);
        assert_eq!(persistence.persisted(), Index(50), "51 to 60 are gone");
        let new = write(&mut persistence, 60);
        complete(&mut persistence, new);
        assert_eq!(persistence.persisted(), Index(60));
    }

    /// A snapshot covers the beginning of the log: later entries stay as durable as before.
    #[test]
    fn a_snapshot_never_takes_durability_back() {
        for (installed, durable) in [(5, 10), (15, 15), (20, 20)] {
            let mut persistence = Persistence::new(Index(10));
            let ticket = write(&mut persistence, 20);
            persistence.advance(Index(installed));
            assert_eq!(persistence.persisted(), Index(durable));
            assert_eq!(persistence.unsaved(), Index(21));
            complete(&mut persistence, ticket);
            assert_eq!(persistence.persisted(), Index(20));
        }
    }

    #[test]
    fn a_later_ticket_stands_for_all_earlier_ones() {
        let mut persistence = Persistence::new(Index(0));
        write(&mut persistence, 1);
        write(&mut persistence, 2);
        let last = write(&mut persistence, 3);
        complete(&mut persistence, last);
        assert_eq!(persistence.persisted(), Index(3));
        assert_eq!(
            complete(&mut persistence, Ticket(1)),
            [],
            "an outdated completion has no effect"
        );
    }

    #[test]
    #[should_panic(expected = "never issued")]
    fn an_unknown_ticket_panics() {
        complete(&mut Persistence::new(Index(0)), Ticket(1));
    }

    #[test]
    fn messages_wait_for_the_write_they_need() {
        let mut persistence = Persistence::new(Index(0));
        let mut outbox = Vec::new();
        persistence.send(accepted(0), Needs::Log, Index(0), &mut outbox);
        assert_eq!(outbox.len(), 1, "nothing is being written");
        persistence.send(accepted(1), Needs::Log, Index(1), &mut outbox);
        persistence.send(accepted(0), Needs::HardState, Index(1), &mut outbox);
        assert_eq!(outbox.len(), 2, "the hard state is durable, entry 1 is not");
        let ticket = write(&mut persistence, 1);
        assert_eq!(complete(&mut persistence, ticket), [accepted(1)]);
    }

    #[test]
    fn a_slow_write_counts_until_it_is_long_ago() {
        let ms = |count: u64| Time(count * 1_000_000);
        let mut persistence = Persistence::new(Index(0));
        persistence.begin_write(Index(1), ms(1000));
        assert_eq!(persistence.write_time(ms(1500)), Duration::from_millis(500), "in flight");
        persistence.complete(Ticket(1), ms(1800), &mut Vec::new());
        persistence.begin_write(Index(2), ms(1800));
        persistence.complete(Ticket(2), ms(1804), &mut Vec::new());
        assert_eq!(persistence.write_time(ms(1804)), Duration::from_millis(799), "one was fast");
        assert_eq!(persistence.write_time(ms(3400)), Duration::from_millis(400));
        assert_eq!(persistence.write_time(ms(5000)), Duration::ZERO);
    }

    /// A stalled disk and a peer that repeats itself must not fill the memory.
    #[test]
    fn repeated_answers_are_held_once() {
        let mut persistence = Persistence::new(Index(0));
        let mut outbox = Vec::new();
        persistence.hard_state_changed();
        for round in 1..1000 {
            persistence.send(accepted(round), Needs::Log, Index(1000), &mut outbox);
            let message = Message::HeartbeatReply {
                term: Term(1),
                round: Round(round),
                matched: Index(0),
                received: Index(0),
                needs_snapshot: false,
                may_lead: true,
                promise: std::time::Duration::ZERO,
            };
            let reply = Envelope { to: ReplicaId(2), message };
            persistence.send(reply, Needs::HardState, Index(1000), &mut outbox);
        }
        let ticket = write(&mut persistence, 1000);
        let released = complete(&mut persistence, ticket);
        assert_eq!(released.len(), 2);
        assert_eq!(released[0], accepted(999));
    }
}
