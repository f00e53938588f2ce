//! Messages to a client that listens to channels, between the replies to its requests.

use super::socket::Socket;
use super::{Connection, WRITE_BYTES};
use crate::backend::Backend;
use crate::codec::Replies;
use crate::commands::pubsub::write_message;
use crate::pubsub::UNREAD_BYTES_MAX;

/// The client reads its messages too slowly.
pub(super) struct FellBehind;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Writes all messages to the output buffer: the client is about to end its subscriptions.
    pub(super) fn write_messages(&mut self) {
        let Some(subscriber) = &self.state.subscriber else { return };
        while let Some((pattern, message)) = subscriber.take_next() {
            let mut replies = Replies::new(self.output.buffer(), self.state.protocol);
            write_message(&self.state.user, pattern.as_ref(), &message, &mut replies);
        }
    }

    /// Writes messages to the output buffer while there is room; true if there were any.
    pub(super) fn poll_messages(
        &mut self,
        context: &mut std::task::Context<'_>,
    ) -> Result<bool, FellBehind> {
        let mut progressed = false;
        let Some(subscriber) = &self.state.subscriber else { return Ok(progressed) };
        while self.output.unsent().len() < WRITE_BYTES
            && let Some((pattern, message)) = subscriber.poll_next(context)
        {
            let mut replies = Replies::new(self.output.buffer(), self.state.protocol);
            write_message(&self.state.user, pattern.as_ref(), &message, &mut replies);
            progressed = true;
        }
        // All connections together may hold only so much.
        let bytes_max = if self.upkeep.is_scarce() { WRITE_BYTES } else { UNREAD_BYTES_MAX };
        match subscriber.unread_bytes() {
            Some(bytes) if bytes <= bytes_max => Ok(progressed),
            _ => {
                self.context.server.metrics.subscribers_dropped.inc();
                tracing::info!(
                    address = %self.state.client.address, bytes_max,
                    "closing the connection of a Redis client that reads its messages too slowly"
                );
                Err(FellBehind)
            }
        }
    }
}
