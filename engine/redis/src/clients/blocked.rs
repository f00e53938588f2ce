//! Whether a client is blocked, and why its wait has to end early. Its connection and other clients set the reason.

use parking_lot::Mutex;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// Why a wait ends without an element. A later variant replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interrupt {
    /// `CLIENT UNBLOCK`, as if the time were over.
    Timeout,
    /// `CLIENT UNBLOCK` with `ERROR`.
    Error,
    /// The user may no longer send this request.
    Denied,
    /// The server stops.
    Stopping,
    /// The connection is closed without a reply, unless an attempt under way has one.
    Dismissed,
    /// The client has closed its end.
    Gone,
}

/// See the module's documentation.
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
    /// True while the client waits in its queues.
    pub fn is_waiting(&self) -> bool {
        let state = self.0.lock();
        state.is_queued && state.interrupt.is_none()
    }

    /// Records that it does so from now on.
    pub fn note_waiting(&self) {
        self.0.lock().is_queued = true;
    }

    /// Records that its command ends without a reply.
    pub fn note_abandoned(&self) {
        self.0.lock().is_abandoned = true;
    }

    /// Ends the wait on behalf of another client. False if this one does not wait.
    pub fn unblock(&self, interrupt: Interrupt) -> bool {
        let mut state = self.0.lock();
        let is_waiting = state.is_queued && state.interrupt.is_none();
        if is_waiting {
            state.interrupt(interrupt);
        }
        is_waiting
    }

    /// Ends the wait of the present command, also if it has not begun yet.
    pub fn interrupt(&self, interrupt: Interrupt) {
        self.0.lock().interrupt(interrupt);
    }

    /// Waits for an interrupt that is at least `least`. Only the task of the connection may call it.
    pub async fn interrupted(&self, least: Interrupt) -> Interrupt {
        poll_fn(|context| {
            let mut state = self.0.lock();
            state.waker = Some(context.waker().clone());
            state.interrupt.filter(|it| *it >= least).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// The command has ended. True if that was without a reply.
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
