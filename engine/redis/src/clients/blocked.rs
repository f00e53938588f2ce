//! Whether a client is blocked, and why its wait has to end early. Its connection and other clients set the reason.

use parking_lot::Mutex;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// Why a blocked client stops waiting without getting an element. A later variant overrides an
/// earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interrupt {
    /// `CLIENT UNBLOCK`: reply as if the timeout had expired.
    Timeout,
    /// `CLIENT UNBLOCK` with `ERROR`.
    Error,
    /// The user has lost the permission for this request.
    Denied,
    /// The server is shutting down.
    Stopping,
    /// The connection is being closed. The client gets no reply, unless an attempt in flight yields
    /// one.
    Dismissed,
    /// The client has closed its end of the connection.
    Gone,
}

/// Whether a client waits in a blocking command, and any interrupt that ends the wait early.
#[derive(Debug, Default)]
pub struct BlockState(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_queued: bool,
    interrupt: Option<Interrupt>,
    is_abandoned: bool,
    waker: Option<Waker>,
}

impl BlockState {
    /// True while the client is in its wait queues and has not been interrupted.
    pub fn is_waiting(&self) -> bool {
        let state = self.0.lock();
        state.is_queued && state.interrupt.is_none()
    }

    /// Records that the client has joined its wait queues.
    pub fn note_waiting(&self) {
        self.0.lock().is_queued = true;
    }

    /// Records that the client's blocking command ends without a reply.
    pub fn note_abandoned(&self) {
        self.0.lock().is_abandoned = true;
    }

    /// Ends this client's wait on behalf of another client. Returns false if this client is not
    /// waiting.
    pub fn unblock(&self, interrupt: Interrupt) -> bool {
        let mut state = self.0.lock();
        let is_waiting = state.is_queued && state.interrupt.is_none();
        if is_waiting {
            state.interrupt(interrupt);
        }
        is_waiting
    }

    /// Ends the wait of the current blocking command, even if the wait has not begun yet.
    pub fn interrupt(&self, interrupt: Interrupt) {
        self.0.lock().interrupt(interrupt);
    }

    /// Waits for the interrupt `least` or a later variant. Only the connection's task may call
    /// this, since one waker is stored.
    pub async fn interrupted(&self, least: Interrupt) -> Interrupt {
        poll_fn(|context| {
            let mut state = self.0.lock();
            state.waker = Some(context.waker().clone());
            state.interrupt.filter(|it| *it >= least).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Resets the state when a blocking command has ended. Returns true if it ended without a
    /// reply.
    pub fn end(&self) -> bool {
        std::mem::take(&mut *self.0.lock()).is_abandoned
    }
}

impl State {
    fn interrupt(&mut self, interrupt: Interrupt) {
        if self.interrupt < Some(interrupt) {
            self.interrupt = Some(interrupt);
            self.waker.take().into_iter().for_each(Waker::wake);
        }
    }
}
