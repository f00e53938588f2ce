//! Room for the replies of calls, on the node of their client.
//!
//! A reply counts as [`Part::Replies`] from its arrival until it is sent. At first it is *queued*: it cannot leave before
//! the earlier replies of its connection. Then it is *unread*, and waits only for its client.
//!
//! Invariants:
//!
//! * A reply whose turn has come never waits for queued ones, because those may be waiting for it.
//! * No large reply is fetched while unread replies and reservations hold half of the budget.
//! * Before its turn, a large reply is fetched only if all replies and reservations then fit into a quarter.
//!
//! What is absent: the size of a reply before it arrives, which leaders do not announce. Reservations go by recent replies.

use super::{Budget, Part};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// Replies above this size are large: they wait for room.
pub(crate) const LARGE_REPLY_BYTES: usize = 256 << 10;

/// Until a large reply has arrived, each is expected to have the budget divided by this.
const FIRST_REPLY_DIVISOR: u64 = 8;

/// The counters of a node for the replies of calls.
#[derive(Debug, Default)]
pub(super) struct ReplyMemory {
    charged_bytes: AtomicU64,
    /// The part of `charged_bytes` that connections are sending.
    outgoing_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
    /// The size of the largest recent large reply; 0 before the first.
    recent_bytes: AtomicU64,
    /// The number of large replies that clients have read.
    delivered: AtomicU64,
}

#[doc(hidden)]
impl Budget {
    /// Counts the `reply` of a call until its last clone or slice is dropped.
    pub fn charge_reply(&self, reply: Bytes) -> Bytes {
        let (memory, bytes) = (&self.shared.replies, reply.len() as u64);
        if reply.len() > LARGE_REPLY_BYTES {
            let recent = memory.recent_bytes.load(Relaxed);
            memory.recent_bytes.store(bytes.max(recent - recent / 4), Relaxed);
        }
        memory.charged_bytes.fetch_add(bytes, Relaxed);
        self.shared.part(Part::Replies).fetch_add(bytes, Relaxed);
        Bytes::from_owner(ChargedReply { reply, budget: self.clone() })
    }

    /// The part of [`Part::Replies`] that lies in the buffers of connections.
    pub fn buffered_reply_bytes(&self) -> u64 {
        let charged = &self.shared.replies.charged_bytes;
        self.part_bytes(Part::Replies).saturating_sub(charged.load(Relaxed))
    }

    /// The part of [`Part::Replies`] that waits only for clients to read it.
    pub fn unread_reply_bytes(&self) -> u64 {
        self.buffered_reply_bytes() + self.shared.replies.outgoing_bytes.load(Relaxed)
    }

    /// The part of [`Part::Replies`] that waits for earlier replies.
    pub fn queued_reply_bytes(&self) -> u64 {
        let memory = &self.shared.replies;
        memory.charged_bytes.load(Relaxed).saturating_sub(memory.outgoing_bytes.load(Relaxed))
    }
}

struct ChargedReply {
    reply: Bytes,
    budget: Budget,
}

impl AsRef<[u8]> for ChargedReply {
    fn as_ref(&self) -> &[u8] {
        &self.reply
    }
}

impl Drop for ChargedReply {
    fn drop(&mut self) {
        let (shared, bytes) = (&self.budget.shared, self.reply.len() as u64);
        shared.part(Part::Replies).fetch_sub(bytes, Relaxed);
        shared.replies.charged_bytes.fetch_sub(bytes, Relaxed);
    }
}

/// Counts a large reply as unread instead of queued, while its connection sends it.
#[doc(hidden)]
#[derive(Debug)]
pub struct OutgoingReply {
    budget: Budget,
    bytes: u64,
}

impl OutgoingReply {
    /// For a reply of this size.
    pub fn new(budget: &Budget, bytes: u64) -> OutgoingReply {
        budget.shared.replies.outgoing_bytes.fetch_add(bytes, Relaxed);
        OutgoingReply { budget: budget.clone(), bytes }
    }

    /// The size of the whole reply.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Tells the requests that wait for room that clients are reading.
    pub fn note_delivered(self) {
        self.budget.shared.replies.delivered.fetch_add(1, Relaxed);
    }
}

impl Drop for OutgoingReply {
    fn drop(&mut self) {
        self.budget.shared.replies.outgoing_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// The number of the reply that a connection can send next.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct ReplyOrder(Arc<AtomicU64>);

impl ReplyOrder {
    /// Gives the turn to the reply with this number.
    pub fn advance_to(&self, number: u64) {
        self.0.store(number, Relaxed);
    }

    /// The turn of the reply with this number.
    pub fn turn(&self, number: u64) -> ReplyTurn {
        ReplyTurn { next: Some(self.0.clone()), number }
    }
}

impl Drop for ReplyOrder {
    /// Calls that outlive their connection have no earlier reply to wait for.
    fn drop(&mut self) {
        self.advance_to(u64::MAX);
    }
}

/// The place of a reply in a [`ReplyOrder`]. By default no reply precedes it.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct ReplyTurn {
    next: Option<Arc<AtomicU64>>,
    number: u64,
}

impl ReplyTurn {
    fn has_come(&self) -> bool {
        self.next.as_ref().is_none_or(|next| next.load(Relaxed) >= self.number)
    }
}

/// A request of this node's clients that expects a large reply. Dropping it returns the room that it has reserved.
#[derive(Debug)]
pub struct ExpectedReply {
    budget: Budget,
    turn: ReplyTurn,
    reserved_bytes: u64,
    /// The node's delivered replies when the request last looked; `None` if its turn had not come.
    delivered: Option<u64>,
}

impl ExpectedReply {
    /// For a request whose reply follows no other. The time at which it entered the node has no effect.
    pub fn new(budget: &Budget, _entered: Instant) -> ExpectedReply {
        ExpectedReply::in_turn(budget, ReplyTurn::default())
    }

    /// For a request whose reply has this `turn`.
    #[doc(hidden)]
    pub fn in_turn(budget: &Budget, turn: ReplyTurn) -> ExpectedReply {
        ExpectedReply { budget: budget.clone(), turn, reserved_bytes: 0, delivered: None }
    }

    /// True if the node can take the reply now.
    pub fn has_room(&self) -> bool {
        self.fits_beside(self.budget.shared.replies.reserved_bytes.load(Relaxed))
    }

    /// True if a call whose result was discarded may run again. Before its turn it might run in vain many times.
    #[doc(hidden)]
    pub fn may_run_again(&self) -> bool {
        self.turn.has_come() && self.has_room()
    }

    /// Reserves room for the reply; false if there is none.
    #[doc(hidden)]
    pub fn reserve(&mut self) -> bool {
        let (reserved, bytes) = (&self.budget.shared.replies.reserved_bytes, self.expected_bytes());
        let mut others = reserved.load(Relaxed);
        while self.fits_beside(others) {
            match reserved.compare_exchange(others, others + bytes, Relaxed, Relaxed) {
                Ok(_) => {
                    self.reserved_bytes += bytes;
                    return true;
                }
                Err(changed) => others = changed,
            }
        }
        false
    }

    /// True if the wait since the last call does not count towards the timeout: the request has waited for its turn, or
    /// for clients that do read their replies.
    #[doc(hidden)]
    pub fn renews_timeout(&mut self) -> bool {
        let now = self.turn.has_come().then(|| self.budget.shared.replies.delivered.load(Relaxed));
        std::mem::replace(&mut self.delivered, now).is_none_or(|before| Some(before) != now)
    }

    fn expected_bytes(&self) -> u64 {
        match self.budget.shared.replies.recent_bytes.load(Relaxed) {
            0 => self.budget.bytes_max() / FIRST_REPLY_DIVISOR,
            bytes => bytes,
        }
    }

    fn fits_beside(&self, reserved_bytes: u64) -> bool {
        let budget = &self.budget;
        if self.turn.has_come() {
            // The reply itself is left out, so that one of any size can pass.
            return budget.unread_reply_bytes() + reserved_bytes < budget.bytes_max() / 2;
        }
        let bytes = budget.part_bytes(Part::Replies) + reserved_bytes + self.expected_bytes();
        bytes <= budget.bytes_max() / 4
    }
}

impl Drop for ExpectedReply {
    fn drop(&mut self) {
        self.budget.shared.replies.reserved_bytes.fetch_sub(self.reserved_bytes, Relaxed);
    }
}
