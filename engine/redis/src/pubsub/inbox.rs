//! The messages that a client has not read yet.

use super::Message;
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::task::Context;

/// A subscriber whose unread messages exceed this many bytes is disconnected.
pub const UNREAD_BYTES_MAX: usize = 32 << 20;

/// Memory of an unread message beyond its channel and payload, which subscribers share.
const OVERHEAD_BYTES: usize = 128;

/// A message, and the pattern by which the client subscribes to its channel, if any.
pub type Delivery = (Option<Bytes>, Message);

/// Unread messages of one client.
#[derive(Debug, Default)]
pub struct Inbox {
    state: Mutex<State>,
    waker: AtomicWaker,
}

#[derive(Debug, Default)]
struct State {
    unread: VecDeque<Delivery>,
    bytes: usize,
    /// True once the inbox has overflowed: all messages are dropped, and no more are accepted.
    is_over: bool,
}

impl Inbox {
    /// Adds a message.
    pub fn put(&self, pattern: Option<&Bytes>, message: &Message) {
        let state = &mut *self.state.lock();
        if state.is_over {
            return;
        }
        let bytes = cost(message);
        if state.bytes > 0 && state.bytes + bytes > UNREAD_BYTES_MAX {
            *state = State { is_over: true, ..State::default() };
        } else {
            state.bytes += bytes;
            state.unread.push_back((pattern.cloned(), message.clone()));
        }
        self.waker.wake();
    }

    /// Takes the next message. If there is none, the task of `context` is woken when one arrives.
    pub fn poll_next(&self, context: &Context<'_>) -> Option<Delivery> {
        self.waker.register(context.waker());
        self.take_next()
    }

    /// Takes the next message.
    pub fn take_next(&self) -> Option<Delivery> {
        let state = &mut *self.state.lock();
        let (pattern, message) = state.unread.pop_front()?;
        state.bytes -= cost(&message);
        if state.unread.is_empty() {
            // Release the capacity that a burst has left.
            state.unread = VecDeque::new();
        }
        Some((pattern, message))
    }

    /// The total size of the unread messages; `None` if the inbox has overflowed.
    pub fn unread_bytes(&self) -> Option<usize> {
        let state = self.state.lock();
        (!state.is_over).then_some(state.bytes)
    }
}

fn cost(message: &Message) -> usize {
    message.channel.len() + message.payload.len() + OVERHEAD_BYTES
}
