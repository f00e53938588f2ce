//! A connection whose last request is a blocking command.
//!
//! No later request is accepted before its reply. The socket is read all the same, since the end of the stream comes
//! behind those requests, and nothing may be taken for a client that has left.

use super::socket::Socket;
use super::stop::Stop;
use super::{Awaited, Connection};
use crate::backend::Backend;
use crate::clients::blocked::Interrupt;
use std::task::Context;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// True while the last request is a blocking command without a reply.
    pub(super) fn is_blocked(&self) -> bool {
        self.awaited == Awaited::Blocking
    }

    /// Interrupts the command if its client has left or the server stops. To be called before the command is polled.
    pub(super) fn poll_blocked(&mut self, context: &mut Context<'_>) -> std::io::Result<()> {
        while !self.ended
            && self.shedding.is_none()
            && self.turn.bytes > 0
            && self.has_room_behind()
            && self.poll_store(context)?
        {}
        let blocked = &self.state.client.blocked;
        if self.ended {
            blocked.interrupt(Interrupt::Gone);
        } else if self.closing && self.stop != Stop::Last {
            blocked.interrupt(Interrupt::Dismissed);
        } else if self.refuses() || self.stop == Stop::Last {
            blocked.interrupt(Interrupt::Stopping);
        }
        Ok(())
    }

    /// True if more bytes may be stored behind the command. A client that has sent none is always read.
    fn has_room_behind(&self) -> bool {
        let bytes = self.read_ahead.bytes();
        bytes == 0 || bytes < self.pipeline_bytes_max() && self.upkeep.has_room_ahead()
    }
}
