//! The end of a connection: with its client, with the server, or by moving to another server.
//!
//! Invariants:
//!
//! * While the server stops, received requests are answered: with their results, or after a while
//!   with an error that guarantees that they had no effect. Idle clients keep their connections for so long:
//!   they would learn of the end only by the next request, and could not tell whether it was executed.
//! * Closing a socket with unread bytes would make the kernel drop replies that the client has not
//!   read. So if the client may still be sending, the connection is first shut down for writing
//!   only.

use super::Connection;
use super::socket::Socket;
use super::stop::{Moved, Stop};
use crate::backend::Backend;
use crate::options::LOGIN_TIME;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::sleep_until;

/// How long a client may take to read its last replies and to close its end.
const LINGER: Duration = Duration::from_secs(1);

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Serves the client until it disconnects, violates the protocol, or `stop` ends the
    /// connection. Returns the connection if it is to move to another server.
    pub async fn run(mut self, mut stop: watch::Receiver<Stop>) -> Option<Moved<S>> {
        let client = self.state.client.clone();
        // The server may have begun to stop before this task ran.
        self.stop = *stop.borrow_and_update();
        let login_until = tokio::time::Instant::now() + LOGIN_TIME.get();
        let mut needs_login = self.state.needs_login;
        while self.stop != Stop::Now {
            tokio::select! {
                biased;
                () = poll_fn(|context| self.poll_unless_displaced(context)) => break,
                is_doomed = client.called() => {
                    if is_doomed {
                        return None;
                    }
                    self.take_users();
                }
                () = sleep_until(login_until), if needs_login => {
                    needs_login = false;
                    if self.state.needs_login {
                        self.context.server.metrics.logins_failed.inc();
                        return None;
                    }
                }
                changed = stop.changed() => {
                    // The server was dropped.
                    self.stop = changed.map_or(Stop::Now, |()| *stop.borrow_and_update());
                    self.closing |= self.stop == Stop::Last;
                }
            }
        }
        match self.stop {
            Stop::Now => return None,
            Stop::Move if !self.closing && self.is_over() => {
                let Connection { stream, state, decoder, input, .. } = self;
                return Some(Moved { stream, state, decoder, input });
            }
            // Of an idle client nothing is under way.
            Stop::Soon | Stop::Late | Stop::Closing => {
                self.linger |= self.is_pipelining || !self.input.is_empty();
            }
            Stop::Last => self.linger = true,
            Stop::Not | Stop::Move => {}
        }
        let closing = async {
            if self.linger {
                self.discard().await;
            } else if self.stream.needs_farewell() {
                // The client may be gone.
                let _ = self.stream.shutdown().await;
            }
        };
        tokio::select! {
            biased;
            _ = tokio::time::timeout(LINGER, closing) => {}
            () = client.killed() => {}
        }
        None
    }

    /// A displaced client must not log in and start writes whose replies it would never get.
    fn poll_unless_displaced(&mut self, context: &mut std::task::Context<'_>) -> Poll<()> {
        let is_displaced = self.state.needs_login && self.state.client.is_doomed();
        if is_displaced { Poll::Pending } else { self.poll(context) }
    }

    /// True if requests are refused because the server stops.
    pub(super) fn refuses(&self) -> bool {
        matches!(self.stop, Stop::Late | Stop::Closing)
    }

    /// True if this server has completed all its work for the client.
    pub(super) fn is_over(&self) -> bool {
        let can_move =
            self.stop == Stop::Move && self.shedding.is_none() && self.read_ahead.bytes() == 0;
        (self.closing || can_move) && self.has_answered()
    }

    /// True if every accepted request is answered and all replies are written to the socket.
    pub(super) fn has_answered(&self) -> bool {
        self.stalled.is_none()
            && self.pipeline.is_empty()
            && self.unsent() == 0
            && !self.is_unflushed
    }

    /// Called when no more bytes are available. Returns true if the connection ends therefore.
    pub(super) fn note_drained(&mut self) -> bool {
        self.closing = self.stop == Stop::Closing && self.has_answered();
        self.closing
    }
}
