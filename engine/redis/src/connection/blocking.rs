//! Blocking commands.
//!
//! No later request is accepted before the reply to a blocking command. The socket is still read:
//! the end of the stream comes after those requests, and no element may be taken for a client that
//! has disconnected.

use super::socket::Socket;
use super::{Barrier, Connection, Shutdown};
use crate::backend::Backend;
use crate::clients::blocked::Interrupt;
use std::task::Context;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// True while the last request is a blocking command without a reply.
    pub(super) fn is_blocked(&self) -> bool {
        self.barrier == Barrier::Blocking
    }

    /// Interrupts the blocking command if its client has disconnected or the server stops. Call
    /// this before polling the command.
    pub(super) fn poll_blocked(&mut self, context: &mut Context<'_>) {
        if self.poll_behind_blocked(context).is_err() {
            self.note_read_error();
        }
        if self.is_broken {
            // Unlike a client that has only closed its sending end, this one cannot receive an element.
            self.closing = true;
            return self.pipeline.cancel_last();
        }
        let blocked = &self.state.client.blocked;
        if self.ended {
            blocked.interrupt(Interrupt::Gone);
        } else if self.closing && self.stop != Shutdown::Last {
            blocked.interrupt(Interrupt::Dismissed);
        } else if self.refuses() || self.stop == Shutdown::Last {
            blocked.interrupt(Interrupt::Stopping);
        }
    }

    fn poll_behind_blocked(&mut self, context: &mut Context<'_>) -> std::io::Result<()> {
        while !self.ended
            && self.shedding.is_none()
            && self.turn.bytes > 0
            && self.may_buffer_behind()
            && self.poll_store(context)?
        {}
        Ok(())
    }

    /// True if more bytes may be buffered behind the blocking command. Always true while none are,
    /// so that a disconnect is noticed.
    fn may_buffer_behind(&self) -> bool {
        let bytes = self.read_ahead.bytes();
        bytes == 0 || bytes < self.pipeline_bytes_max() && self.accounting.may_read_ahead()
    }
}
