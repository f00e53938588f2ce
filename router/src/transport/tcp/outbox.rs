//! Bounded queues of messages for one peer, one per class of connection.
//!
//! Lanes are the senders. The only receiver of a queue is its writer task, which takes all messages at
//! once. A sender wakes the writer only if it sleeps, so that a busy connection costs its senders one lock
//! per batch.
//!
//! Data messages that are longer than a frame have a queue of their own. The writer sends them in pieces,
//! with other messages in between. Later messages of the same group wait behind them: Raft would treat a
//! gap as a loss and send everything again, and requests of one caller must stay in order.
//!
//! Invariants:
//!
//! * Messages of one group and class are sent in the order in which they were queued.
//! * A queue, together with the messages that its writer holds, has at most `bytes_max` bytes, or one
//!   larger message. Large values of reads are counted and bounded where they were read.
//! * Requests are accepted only while a connection is open. Those that have not reached the socket when it
//!   breaks are dropped and reported.

use crate::transport::SendReport;
use crate::transport::metrics::PeerMetrics;
use crate::transport::wire::message::{Class, PeerMessage};
use flotilla_shard::{Account, FRAMES_NEWEST, Format, GroupId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::Notify;

pub(crate) struct Outbox {
    bytes_max: usize,
    /// Data messages longer than this are sent in pieces.
    large_bytes: usize,
    account: Option<Account>,
    queues: Mutex<[Queue; Class::COUNT]>,
    wake: [Notify; Class::COUNT],
    metrics: PeerMetrics,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<PeerMessage>,
    /// Messages that are sent in pieces, and later messages of their groups.
    large: VecDeque<PeerMessage>,
    /// Number of messages in `large` per group, including those that the writer holds.
    large_groups: BTreeMap<GroupId, usize>,
    /// Bytes of all messages, including those that the writer holds.
    bytes: usize,
    state: State,
    writer_sleeps: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// There is no connection. Replies are still queued, because their requests arrived on another
    /// connection and the requesters are waiting. Other messages are refused: Raft messages would
    /// be stale later, and requests can be routed elsewhere.
    #[default]
    Away,
    Connected,
    Closed,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.large.is_empty()
    }

    fn put(&mut self, message: PeerMessage, is_large: bool) {
        let group = message.ordered_by();
        let waits = group.is_some_and(|group| self.large_groups.contains_key(&group));
        if !is_large && !waits {
            return self.messages.push_back(message);
        }
        if let Some(group) = group {
            *self.large_groups.entry(group).or_default() += 1;
        }
        self.large.push_back(message);
    }

    fn forget_large(&mut self, group: GroupId) {
        let count = self.large_groups.get_mut(&group).expect("counted when it was queued");
        *count -= 1;
        if *count == 0 {
            self.large_groups.remove(&group);
        }
    }

    fn takes(&self, message: &PeerMessage, cost: usize, bytes_max: usize) -> bool {
        let fits = self.bytes == 0 || self.bytes.saturating_add(cost) <= bytes_max;
        match self.state {
            State::Connected => fits,
            State::Away => fits && matches!(message, PeerMessage::Reply { .. }),
            State::Closed => false,
        }
    }
}

impl Outbox {
    pub(crate) fn new(
        bytes_max: usize,
        large_bytes: usize,
        account: Option<Account>,
        metrics: PeerMetrics,
    ) -> Outbox {
        let (queues, wake) = Default::default();
        Outbox { bytes_max, large_bytes, account, queues, wake, metrics }
    }

    fn count_added(&self, bytes: usize) {
        self.metrics.outbox_bytes.add(bytes as i64);
        if let Some(account) = &self.account {
            account.add(bytes as u64);
        }
    }

    fn count_released(&self, bytes: usize) {
        self.metrics.outbox_bytes.sub(bytes as i64);
        if let Some(account) = &self.account {
            account.sub(bytes as u64);
        }
    }

    /// Queues messages up to the byte limit. The report lists the messages that were refused.
    pub(crate) fn push(&self, messages: Vec<PeerMessage>) -> SendReport {
        let mut report = SendReport::default();
        let mut added_bytes = 0;
        let wake = {
            let mut queues = self.queues.lock();
            for message in messages {
                let class = message.class();
                let queue = &mut queues[class as usize];
                let cost = message.cost_bytes();
                if queue.takes(&message, cost, self.bytes_max) {
                    queue.bytes += cost;
                    added_bytes += cost;
                    let is_large = class == Class::Data && message.wire_bytes() > self.large_bytes;
                    queue.put(message, is_large);
                } else {
                    self.count_dropped(class, &message);
                    report.refuse(&message);
                }
            }
            // Count the bytes while holding the lock, so that no writer can release bytes before
            // they are added.
            self.count_added(added_bytes);
            Class::ALL.map(|class| {
                let queue = &mut queues[class as usize];
                let wake = queue.writer_sleeps && !queue.is_empty();
                queue.writer_sleeps &= !wake;
                wake
            })
        };
        for class in Class::ALL {
            if wake[class as usize] {
                self.wake[class as usize].notify_one();
            }
        }
        report
    }

    /// Moves all queued messages into `taken`, which must be empty. Also moves the first large message into
    /// `large` if the writer has none; it must be sent after `taken`.
    ///
    /// Returns false if the writer has nothing to send. [`Outbox::wait`] then returns at the next
    /// message.
    pub(crate) fn take(
        &self,
        class: Class,
        taken: &mut VecDeque<PeerMessage>,
        large: &mut Option<PeerMessage>,
        holds_large: bool,
    ) -> bool {
        debug_assert!(taken.is_empty(), "the last batch is not written yet");
        let mut queues = self.queues.lock();
        let queue = &mut queues[class as usize];
        std::mem::swap(&mut queue.messages, taken);
        if large.is_none() && !holds_large {
            *large = queue.large.pop_front();
        }
        queue.writer_sleeps = taken.is_empty() && large.is_none() && !holds_large;
        !queue.writer_sleeps
    }

    /// Records that a large message of `group` was sent or dropped, so that later messages of the
    /// group need not wait for it.
    pub(crate) fn large_left(&self, class: Class, group: Option<GroupId>) {
        if let Some(group) = group {
            self.queues.lock()[class as usize].forget_large(group);
        }
    }

    /// Returns when there are messages that [`Outbox::take`] has not returned. May return spuriously.
    pub(crate) async fn wait(&self, class: Class) {
        self.wake[class as usize].notified().await;
    }

    /// Releases the memory of messages that were written or dropped.
    pub(crate) fn release(&self, class: Class, cost_bytes: usize) {
        let mut queues = self.queues.lock();
        let queue = &mut queues[class as usize];
        assert!(queue.bytes >= cost_bytes, "an outbox released more than it held");
        queue.bytes -= cost_bytes;
        drop(queues);
        self.count_released(cost_bytes);
    }

    /// Marks the connection as open, with a peer whose release reads formats up to `reads`. Queued replies
    /// may have to be converted for an older release.
    pub(crate) fn connect(&self, class: Class, reads: Format) {
        let mut queues = self.queues.lock();
        let queue = &mut queues[class as usize];
        if reads < FRAMES_NEWEST {
            queue.messages.iter_mut().chain(&mut queue.large).for_each(|message| {
                message.fit(reads);
            });
        }
        if queue.state == State::Away {
            queue.state = State::Connected;
        }
    }

    /// Marks the connection as broken, and drops all messages, `taken` included. Returns the ids of the
    /// dropped requests.
    pub(crate) fn disconnect(&self, class: Class, taken: &mut VecDeque<PeerMessage>) -> Vec<u64> {
        self.empty(class, taken, State::Away)
    }

    /// Drops all messages, and refuses new ones from now on.
    pub(crate) fn close(&self) {
        Class::ALL.iter().for_each(|class| self.close_class(*class));
    }

    /// Drops all messages of `class`, and refuses new ones from now on.
    pub(crate) fn close_class(&self, class: Class) {
        self.empty(class, &mut VecDeque::new(), State::Closed);
    }

    fn empty(&self, class: Class, taken: &mut VecDeque<PeerMessage>, state: State) -> Vec<u64> {
        let (messages, bytes) = {
            let mut queues = self.queues.lock();
            let queue = &mut queues[class as usize];
            if queue.state != State::Closed {
                queue.state = state;
            }
            let mut bytes = std::mem::take(&mut queue.bytes);
            let mut messages = std::mem::take(&mut queue.messages);
            let mut large = std::mem::take(&mut queue.large);
            if state == State::Closed {
                // The writer will still release the messages that it holds.
                let queued = messages.iter().chain(&large).map(PeerMessage::cost_bytes).sum();
                queue.bytes = bytes - queued;
                bytes = queued;
                large.iter().filter_map(PeerMessage::ordered_by).for_each(|group| {
                    queue.forget_large(group);
                });
            } else {
                queue.large_groups.clear();
            }
            messages.append(&mut large);
            (messages, bytes)
        };
        self.count_released(bytes);
        let mut unsent = Vec::new();
        for message in taken.drain(..).chain(messages) {
            self.count_dropped(class, &message);
            if let PeerMessage::Request { id, .. } = message {
                unsent.push(id);
            }
        }
        unsent
    }

    pub(crate) fn count_dropped(&self, class: Class, message: &PeerMessage) {
        match message {
            PeerMessage::Request { .. } => self.metrics.refused_requests.inc(),
            _ => self.metrics.dropped[class as usize].inc(),
        }
    }

    /// Counts a dropped message that was already encoded, so that only its kind is known.
    pub(crate) fn count_lost(&self, class: Class, is_request: bool) {
        if is_request {
            self.metrics.refused_requests.inc();
        } else {
            self.metrics.dropped[class as usize].inc();
        }
    }

    /// True if requests are accepted, up to the queue's limit.
    pub(crate) fn is_connected(&self) -> bool {
        self.queues.lock()[Class::Data as usize].state == State::Connected
    }
}

impl Drop for Outbox {
    /// Releases the bytes of messages that a cancelled writer held.
    fn drop(&mut self) {
        let bytes = self.queues.get_mut().iter().map(|queue| queue.bytes).sum();
        self.count_released(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::{Answer, Budget, Part};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::{Duration, Instant};

    /// The account asserts that no bytes are released before they were added. One message at a time, so
    /// that other bytes in the account cannot hide an error. The number of messages is bounded by time,
    /// since a busy machine exchanges few.
    #[test]
    fn nothing_is_released_before_it_was_counted() {
        const MESSAGES: u64 = 100_000;
        let budget = Budget::new(1 << 30);
        let account = budget.account(Part::Outboxes);
        let outbox = Outbox::new(1 << 20, 64 << 10, Some(account.clone()), PeerMetrics::new());
        outbox.connect(Class::Data, FRAMES_NEWEST);
        let is_over = AtomicBool::new(false);
        let (report, released) = std::sync::mpsc::channel();
        let until = Instant::now() + Duration::from_secs(1);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                // The writer owns the sender, so that its panic ends the wait for a report.
                let (report, mut taken, mut large) = (report, VecDeque::new(), None);
                // Poll without pausing, to take a message while its push is still in progress.
                while !is_over.load(Ordering::Acquire) {
                    outbox.take(Class::Data, &mut taken, &mut large, false);
                    for message in taken.drain(..) {
                        outbox.release(Class::Data, message.cost_bytes());
                        report.send(()).expect("the test listens");
                    }
                }
            });
            let mut sent = 0;
            while sent < MESSAGES && Instant::now() < until && !writer.is_finished() {
                let reply = PeerMessage::Reply { id: sent, result: Ok(Answer::Count(1)) };
                assert_eq!(outbox.push(vec![reply]).dropped, 0);
                sent += 1;
                let _ = released.recv_timeout(flotilla_testkit::DEADLINE);
            }
            is_over.store(true, Ordering::Release);
            writer.join().expect("the writer failed");
        });
        assert_eq!(account.used_bytes(), 0);
    }

    /// The request arrived before the peer was rolled back to an older release.
    #[test]
    fn queued_replies_are_converted_for_an_older_release() {
        let outbox = Outbox::new(1 << 20, 64 << 10, None, PeerMetrics::new());
        let reply = |left_ms| {
            let (value, expires_at_ms) = ("v".into(), Some(7));
            let entry = flotilla_shard::Entry {
                value,
                version: 1,
                expires_at_ms,
                left_ms,
                kind: flotilla_shard::Kind::String,
            };
            PeerMessage::Reply { id: 1, result: Ok(Answer::Value(Some(entry))) }
        };
        assert_eq!(outbox.push(vec![reply(Some(5))]).dropped, 0);
        outbox.connect(Class::Data, flotilla_shard::FORMAT_OLDEST);
        let (mut taken, mut large) = (VecDeque::new(), None);
        outbox.take(Class::Data, &mut taken, &mut large, false);
        assert_eq!(taken, [reply(None)]);
    }

    /// Large values in read replies are charged to the memory budget where they were read. Charging
    /// them again in the outbox would take memory from writes.
    #[test]
    fn large_values_on_their_way_to_readers_cost_an_outbox_nothing() {
        let budget = Budget::new(1 << 30);
        let account = budget.account(Part::Outboxes);
        let outbox = Outbox::new(1 << 20, 64 << 10, Some(account.clone()), PeerMetrics::new());
        outbox.connect(Class::Data, FRAMES_NEWEST);
        let reply = |id, bytes| {
            let value = vec![7; bytes].into();
            let entry = flotilla_shard::Entry {
                value,
                version: 1,
                expires_at_ms: None,
                left_ms: None,
                kind: flotilla_shard::Kind::String,
            };
            PeerMessage::Reply { id, result: Ok(Answer::Value(Some(entry))) }
        };
        for id in 0..4 {
            assert_eq!(outbox.push(vec![reply(id, 1 << 20)]).dropped, 0);
        }
        assert!(account.used_bytes() < 2000, "{} are counted", account.used_bytes());
        assert_eq!(outbox.push(vec![reply(4, 1000)]).dropped, 0);
        assert!(account.used_bytes() > 1000);
        let (mut taken, mut large) = (VecDeque::new(), None);
        outbox.take(Class::Data, &mut taken, &mut large, false);
        assert!(large.is_some_and(|large| large.wire_bytes() > 1 << 20), "it is sent in pieces");
    }
}
