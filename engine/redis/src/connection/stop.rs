//! How a server ends its connections, and what is left of one that moves to another server.

use crate::clients::Client;
use crate::clients::state::ConnectionState;
use crate::codec::Decoder;
use bytes::BytesMut;
use std::sync::Arc;

/// Whether and how the server ends its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Serve normally.
    Not,
    /// Continue at another server, as [`Moved`].
    Move,
    /// Execute requests as before: the server ends soon.
    Soon,
    /// Answer requests with an error, so that clients turn to another node.
    Late,
    /// As `Late`, and close when no more arrive.
    Closing,
    /// Accept no more requests; complete those in flight, and close.
    Last,
    /// Close at once.
    Now,
}

/// A connection that moves from one server to another.
pub struct Moved<S> {
    /// The socket.
    pub stream: S,
    pub(super) state: ConnectionState,
    pub(super) decoder: Decoder,
    /// Received bytes that are not decoded yet.
    pub(super) input: BytesMut,
}

impl<S> Moved<S> {
    /// Replaces the handle of the socket.
    pub fn try_map<T, E>(self, change: impl FnOnce(S) -> Result<T, E>) -> Result<Moved<T>, E> {
        let Moved { stream, state, decoder, input } = self;
        Ok(Moved { stream: change(stream)?, state, decoder, input })
    }

    /// The client of this connection.
    pub fn client(&self) -> &Arc<Client> {
        &self.state.client
    }
}
