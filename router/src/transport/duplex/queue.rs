//! The outgoing queue of one connection between a client and a node.
//!
//! Invariants:
//!
//! * A message is counted from the moment it is queued until its last byte is written.
//! * If the queue is full, a request is refused, and a reply with data is replaced by a refusal,
//!   after which the client retries. No reply is dropped while the connection lasts.
//! * Connections that share an [`Allowance`] may exceed it by one message, by [`GUARANTEED_BYTES`]
//!   each, and by the short replies to requests that were admitted earlier.

use crate::transport::SendReport;
use crate::transport::wire::message::PeerMessage;
use flotilla_shard::{Account, Answer, Format, Refusal};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum length of a frame, as between nodes.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 20;

/// A connection may always queue this many bytes, so that clients that read nothing do not block
/// other clients.
const GUARANTEED_BYTES: usize = 64 << 10;

/// One connection may use the shared allowance divided by this.
const CONNECTION_PART: usize = 4;

/// A reply up to this length is never replaced by a refusal, since that would save no memory.
const SHORT_BYTES: usize = 512;

const BUSY: Refusal = Refusal::Busy { retry_after: Duration::from_millis(10) };

/// Memory that several queues share.
#[derive(Debug)]
pub(crate) struct Allowance {
    used_bytes: AtomicUsize,
    bytes_max: usize,
    account: Option<Account>,
}

impl Allowance {
    /// Creates an allowance of `bytes_max`. Its used bytes are also counted in `account`.
    pub(crate) fn new(bytes_max: usize, account: Option<Account>) -> Arc<Allowance> {
        Arc::new(Allowance { used_bytes: AtomicUsize::new(0), bytes_max, account })
    }

    fn add(&self, bytes: usize) {
        self.used_bytes.fetch_add(bytes, Relaxed);
        self.account.iter().for_each(|account| account.add(bytes as u64));
    }

    fn sub(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, Relaxed);
        self.account.iter().for_each(|account| account.sub(bytes as u64));
    }

    /// True if a queue that holds `held` bytes may take `more`.
    fn permits(&self, held: usize, more: usize) -> bool {
        let has_room = held < self.bytes_max / CONNECTION_PART
            && self.used_bytes.load(Relaxed) < self.bytes_max;
        has_room || held.saturating_add(more) <= GUARANTEED_BYTES
    }
}

/// The bounded queue of outgoing messages for one connection between a client and a node.
#[derive(Debug)]
pub(crate) struct Queue {
    /// The highest format that the other side reads.
    pub(crate) reads: Format,
    allowance: Arc<Allowance>,
    state: Mutex<State>,
    filled: Notify,
    drained: Notify,
}

#[derive(Debug, Default)]
struct State {
    messages: VecDeque<PeerMessage>,
    /// The bytes of the queued messages, plus the messages that are being written.
    bytes: usize,
    is_closed: bool,
}

impl Queue {
    pub(crate) fn new(reads: Format, allowance: Arc<Allowance>) -> Arc<Queue> {
        let (state, filled, drained) = Default::default();
        Arc::new(Queue { reads, allowance, state, filled, drained })
    }

    /// Queues messages in this order. Those that are neither requests nor replies always fit: see [`Queue::has_room`].
    pub(crate) fn push(&self, messages: Vec<PeerMessage>) -> SendReport {
        let mut report = SendReport::default();
        let mut state = self.state.lock();
        for mut message in messages {
            let is_readable = message.fit(self.reads);
            let bytes = message.wire_bytes();
            let fits = self.allowance.permits(state.bytes, bytes);
            let is_request = matches!(message, PeerMessage::Request { .. });
            if state.is_closed || !is_readable || is_request && !fits {
                report.refuse(&message);
                continue;
            }
            if message.carries_more_than(FRAME_BYTES_MAX) {
                withhold(&mut message, too_large(bytes));
            } else if !fits && bytes > SHORT_BYTES {
                withhold(&mut message, BUSY);
            }
            let bytes = message.wire_bytes();
            state.bytes += bytes;
            self.allowance.add(bytes);
            state.messages.push_back(message);
        }
        drop(state);
        self.filled.notify_one();
        report
    }

    /// False while the queue is full, so that the other side should read before more is queued.
    pub(crate) fn has_room(&self) -> bool {
        self.allowance.permits(self.state.lock().bytes, 0)
    }

    /// Returns once [`Queue::has_room`].
    pub(super) async fn room(&self) {
        while !self.has_room() {
            self.drained.notified().await;
        }
    }

    /// Waits for messages, and takes all. They are counted until [`Queue::release`].
    pub(super) async fn take(&self) -> VecDeque<PeerMessage> {
        loop {
            let messages = std::mem::take(&mut self.state.lock().messages);
            if !messages.is_empty() {
                return messages;
            }
            self.filled.notified().await;
        }
    }

    /// Releases the memory of written messages. `bytes` is the sum of their
    /// [`PeerMessage::wire_bytes`].
    pub(super) fn release(&self, bytes: usize) {
        let mut state = self.state.lock();
        let bytes = bytes.min(state.bytes);
        state.bytes -= bytes;
        self.allowance.sub(bytes);
        self.drained.notify_one();
    }

    /// Refuses all messages from now on. Returns the ids of the requests that were certainly not sent.
    pub(crate) fn close(&self) -> Vec<u64> {
        let closed = State { is_closed: true, ..State::default() };
        let State { messages, bytes, .. } = std::mem::replace(&mut *self.state.lock(), closed);
        self.allowance.sub(bytes);
        let mut unsent = SendReport::default();
        messages.iter().for_each(|message| unsent.refuse(message));
        unsent.refused_requests
    }
}

/// The refusal for a message of `bytes`, which is too large for a frame.
pub(super) fn too_large(bytes: usize) -> Refusal {
    Refusal::TooLarge { bytes: bytes as u64, bytes_max: FRAME_BYTES_MAX as u64 }
}

/// Replaces the result in a reply by `refusal`. A write has already taken effect, so its reply
/// becomes "maybe committed" instead.
pub(crate) fn withhold(message: &mut PeerMessage, refusal: Refusal) {
    let PeerMessage::Reply { result, .. } = message else { return };
    match result {
        Ok(Answer::Written(_)) => *result = Err(Refusal::Timeout { maybe_committed: true }),
        Ok(_) => *result = Err(refusal),
        Err(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::{Budget, Entry, FRAMES_NEWEST, Part};

    fn reply(bytes: usize) -> PeerMessage {
        let value = vec![7; bytes].into();
        let entry = Entry {
            value,
            version: 1,
            expires_at_ms: None,
            left_ms: None,
            kind: flotilla_shard::Kind::String,
        };
        PeerMessage::Reply { id: 1, result: Ok(Answer::Value(Some(entry))) }
    }

    #[test]
    fn clients_that_read_nothing_hold_bounded_memory_and_stop_no_other() {
        let budget = Budget::new(1 << 30);
        let allowance = Allowance::new(8 << 20, Some(budget.account(Part::Outboxes)));
        let slow: Vec<_> = (0..20).map(|_| Queue::new(FRAMES_NEWEST, allowance.clone())).collect();
        for queue in &slow {
            assert_eq!(queue.push(vec![reply(1 << 20); 10]), SendReport::default());
            assert_eq!(queue.state.lock().messages.len(), 10, "each request has a reply");
        }
        assert!(budget.total_bytes() < 10 << 20, "{}", budget.total_bytes());
        assert!(!slow[0].has_room());
        assert_eq!(
            slow[0].state.lock().messages[9],
            PeerMessage::Reply { id: 1, result: Err(BUSY) }
        );

        let other = Queue::new(FRAMES_NEWEST, allowance);
        other.push(vec![reply(10_000)]);
        assert_eq!(other.state.lock().messages[0], reply(10_000));
        slow.iter().chain([&other]).for_each(|queue| drop(queue.close()));
        assert_eq!(budget.total_bytes(), 0);
    }
}
