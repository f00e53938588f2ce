//! Running the connection to its end: closing it, or moving it to another server.
//!
//! While the server stops, received requests are still answered: with their results, or after a
//! while with an error that guarantees that they had no effect. Idle clients keep their connections
//! just as long. Otherwise they would notice the close only with their next request, and could not
//! tell whether it was executed.
//!
//! Closing a socket with unread bytes makes the kernel drop replies that the client has not read. So if the client may still
//! be sending, the connection is first shut down for writing only.

use super::Connection;
use super::socket::Socket;
use crate::backend::Backend;
use crate::clients::Client;
use crate::clients::state::ConnectionState;
use crate::codec::Decoder;
use crate::options::LOGIN_TIME;
use bytes::BytesMut;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::sleep_until;

/// How long a client may take to read its last replies and to close its end.
const LINGER: Duration = Duration::from_secs(1);

/// Whether and how the server ends its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// No shutdown: serve normally.
    Not,
    /// Continue at another server, as [`MovedConnection`].
    Move,
    /// The server stops soon, but requests are still executed.
    Soon,
    /// Answer requests with an error, so that clients turn to another node.
    Late,
    /// As `Late`, and close the connection when no more requests arrive.
    Closing,
    /// Accept no more requests; complete those in flight, and close.
    Last,
    /// Close at once.
    Now,
}

/// A connection that moves from one server to another.
pub struct MovedConnection<S> {
    /// The socket.
    pub stream: S,
    pub(super) state: ConnectionState,
    pub(super) decoder: Decoder,
    /// Received bytes that are not decoded yet.
    pub(super) input: BytesMut,
}

impl<S> MovedConnection<S> {
    /// Replaces the handle of the socket.
    pub fn try_map<T, E>(
        self,
        change: impl FnOnce(S) -> Result<T, E>,
    ) -> Result<MovedConnection<T>, E> {
        let MovedConnection { stream, state, decoder, input } = self;
        Ok(MovedConnection { stream: change(stream)?, state, decoder, input })
    }

    /// The client of this connection.
    pub fn client(&self) -> &Arc<Client> {
        &self.state.client
    }
}

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Serves the client until it disconnects, violates the protocol, or `stop` ends the
    /// connection. Returns the connection if it is to move to another server.
    pub async fn run(mut self, mut stop: watch::Receiver<Shutdown>) -> Option<MovedConnection<S>> {
        let client = self.state.client.clone();
        // The server may have begun to stop before this task ran.
        self.stop = *stop.borrow_and_update();
        let login_until = tokio::time::Instant::now() + LOGIN_TIME.get();
        let mut needs_login = self.state.needs_login;
        while self.stop != Shutdown::Now {
            tokio::select! {
                biased;
                () = poll_fn(|context| self.poll_unless_displaced(context)) => break,
                is_killed = client.called() => {
                    if is_killed {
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
                    self.stop = changed.map_or(Shutdown::Now, |()| *stop.borrow_and_update());
                    self.closing |= self.stop == Shutdown::Last;
                }
            }
        }
        match self.stop {
            Shutdown::Now => return None,
            Shutdown::Move if !self.closing && !self.is_broken && self.is_over() => {
                let Connection { stream, state, decoder, input, .. } = self;
                return Some(MovedConnection { stream, state, decoder, input });
            }
            // An idle client has no bytes in transit, so it needs no lingering close.
            Shutdown::Soon | Shutdown::Late | Shutdown::Closing => {
                self.linger |= self.is_pipelining || !self.input.is_empty();
            }
            Shutdown::Last => self.linger = true,
            Shutdown::Not | Shutdown::Move => {}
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

    /// Polls the connection unless it was evicted before logging in. An evicted client must not log
    /// in and start writes whose replies it would never get.
    fn poll_unless_displaced(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let is_displaced = self.state.needs_login && self.state.client.is_killed();
        if is_displaced { Poll::Pending } else { self.poll(context) }
    }

    /// True if requests are refused because the server stops.
    pub(super) fn refuses(&self) -> bool {
        matches!(self.stop, Shutdown::Late | Shutdown::Closing)
    }

    /// True if this server has completed all its work for the client.
    pub(super) fn is_over(&self) -> bool {
        let can_move =
            self.stop == Shutdown::Move && self.shedding.is_none() && self.read_ahead.bytes() == 0;
        (self.closing || can_move) && self.has_answered()
    }

    /// True if every accepted request is answered and all replies are written to the socket.
    fn has_answered(&self) -> bool {
        self.stalled.is_none()
            && self.pipeline.is_empty()
            && self.unsent() == 0
            && !self.is_unflushed
    }

    /// Called when no more bytes are available to read. Returns true if the connection closes as a
    /// result, during shutdown.
    pub(super) fn note_drained(&mut self) -> bool {
        self.closing = self.stop == Shutdown::Closing && self.has_answered();
        self.closing
    }
}
