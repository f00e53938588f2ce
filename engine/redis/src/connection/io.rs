//! Socket IO: reading requests and writing replies.

use super::socket::Socket;
use super::{Barrier, Connection, READ_BYTES_MIN, Shutdown, WRITE_BYTES};
use crate::backend::Backend;
use bytes::BytesMut;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Buffer size for reads of a busy connection.
const READ_BYTES_MAX: usize = 64 * 1024;

/// After this many received bytes of a request, the buffer is sized by the announced length.
const TRUST_LENGTH_AFTER_BYTES: usize = 1 << 20;

/// After writes have been blocked for this long, try writing directly: the client may just be a
/// slow reader. See [`Socket::write_now`].
const WRITE_DIRECTLY_AFTER: Duration = Duration::from_millis(500);

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Shuts down the sending direction and reads what the client still sends: closing a socket
    /// with unread bytes would make the kernel drop the last reply too.
    pub(super) async fn discard(&mut self) {
        if self.stream.shutdown().await.is_err() {
            return;
        }
        loop {
            self.input.clear();
            self.input.reserve(READ_BYTES_MIN);
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    /// Number of reply bytes that are not written to the socket yet.
    pub(super) fn unsent(&self) -> usize {
        self.output.len()
    }

    /// True while finished replies wait for the rest of their batch. They never do while the connection accepts no
    /// requests, because it then takes unsent replies for a sign that the client does not read.
    fn poll_corked(&mut self, context: &mut Context<'_>) -> bool {
        let next = self.pipeline.next_operation_began().filter(|_| {
            self.unsent() < WRITE_BYTES
                && self.stop == Shutdown::Not
                && self.shedding.is_none()
                && self.accepts_requests()
        });
        self.cork.poll_holds(context, next)
    }

    /// False while the next request would have to wait for earlier ones, or for memory.
    fn accepts_requests(&self) -> bool {
        self.stalled.is_none() && self.barrier == Barrier::Nothing && self.has_capacity()
    }

    /// Writes replies; true if the socket accepted some bytes.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        if self.poll_announcing(context) || self.poll_corked(context) {
            return Ok(false);
        }
        if self.is_broken {
            return Ok(self.discard_replies());
        }
        let mut wrote = false;
        while self.unsent() > 0 {
            let stream = Pin::new(&mut self.stream);
            let result = match stream.poll_write(context, self.output.unsent()) {
                Poll::Ready(result) => result,
                Poll::Pending if self.accounting.note_blocked() < WRITE_DIRECTLY_AFTER => break,
                Poll::Pending => self.stream.write_now(self.output.unsent()),
            };
            let bytes = match result {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                result => result?,
            };
            if bytes == 0 {
                return Err(std::io::ErrorKind::WriteZero.into());
            }
            self.context.server.metrics.sent_bytes.inc_by(bytes as u64);
            self.accounting.note_moved();
            self.output.advance(bytes);
            self.accounting.note_taken(self.unsent() == 0);
            (wrote, self.is_unflushed) = (true, true);
        }
        if self.is_unflushed {
            self.is_unflushed = Pin::new(&mut self.stream).poll_flush(context)?.is_pending();
        }
        Ok(wrote)
    }

    /// Drops the replies that a broken stream cannot take. Returns true if there were any.
    fn discard_replies(&mut self) -> bool {
        self.is_unflushed = false;
        self.accounting.note_taken(true);
        std::mem::take(&mut self.output).len() > 0
    }

    /// After a reset the kernel still delivers the bytes that had arrived, and then the end of the stream. After
    /// other errors that end may never come.
    pub(super) fn note_write_error(&mut self, error: &std::io::Error) {
        use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
        let is_reset = matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset);
        self.ended |= !is_reset;
        self.closing |= self.is_unauthenticated();
        self.is_broken = true;
    }

    pub(super) fn note_read_error(&mut self) {
        self.closing |= self.is_unauthenticated();
        (self.ended, self.is_broken) = (true, true);
    }

    /// Reads from the socket if more requests may be accepted, or stores them undecoded if the
    /// client reads no replies. Returns true if bytes or the end of the stream arrived.
    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        if self.turn.requests == 0 || self.turn.bytes == 0 || self.closing {
            return Ok(false);
        }
        if self.shedding.is_some() {
            return self.poll_shed(context);
        }
        if !self.accepts_requests() {
            return self.poll_read_ahead(context);
        }
        if self.read_ahead.bytes() > 0 {
            // The stored bytes come first, and can be decoded now.
            return Ok(true);
        }
        if self.ended {
            return Ok(false);
        }
        let missing = self.decoder.missing_bytes(&self.input);
        let is_packed = self.context.server.budget.is_packed();
        if !self.large_request_gate.poll_receive(context, missing, is_packed) {
            return Ok(self.note_drained());
        }
        let wanted = wanted_bytes(missing, self.input.len(), self.read_bytes);
        if self.input.capacity() - self.input.len() < wanted.min(READ_BYTES_MIN) {
            if self.throttle.is_refused() {
                // Allocate a new, small buffer. An admitted request keeps its receive buffer alive,
                // including all refused requests in it, and growing the old buffer would keep its
                // largest earlier capacity.
                let mut input = BytesMut::with_capacity(self.input.len() + wanted);
                input.extend_from_slice(&self.input);
                self.input = input;
            } else {
                self.input.reserve(wanted);
            }
        }
        let capacity = self.input.capacity() - self.input.len();
        let Poll::Ready(result) = pin!(self.stream.read_buf(&mut self.input)).poll(context) else {
            return Ok(self.note_drained());
        };
        let bytes = result?;
        if bytes > 0 {
            self.accounting.note_moved();
        }
        self.note_read(bytes, capacity);
        Ok(true)
    }

    /// Receives and stores requests of a client that reads no replies. This does not count as
    /// progress of the connection.
    fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        // A write was just attempted, so any unsent replies are ones that the client is not
        // reading.
        if self.ended || self.unsent() == 0 {
            return Ok(false);
        }
        // Read-ahead memory is reserved for clients that have logged in.
        if self.is_unauthenticated() {
            return Ok(false);
        }
        if !self.accounting.may_read_ahead() {
            return Ok(self.start_shedding());
        }
        self.poll_store(context)
    }

    /// Receives bytes and stores them undecoded. Returns true if bytes or the end of the stream arrived.
    pub(super) fn poll_store(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        let buffer = self.read_ahead.buffer(self.read_bytes);
        let capacity = buffer.capacity() - buffer.len();
        let Poll::Ready(result) = pin!(self.stream.read_buf(buffer)).poll(context) else {
            self.read_ahead.note_added(0);
            return Ok(false);
        };
        let bytes = result?;
        self.read_ahead.note_added(bytes);
        self.accounting.hold(self.held_bytes());
        self.note_read(bytes, capacity);
        Ok(true)
    }

    /// Appends a chunk of stored bytes to the input.
    pub(super) fn follow(&mut self, piece: BytesMut) {
        if self.input.is_empty() {
            self.input = piece;
            return;
        }
        let missing = self.decoder.missing_bytes(&self.input);
        self.input.reserve(wanted_bytes(missing, self.input.len(), piece.len()).max(piece.len()));
        self.input.extend_from_slice(&piece);
    }

    /// Accounts for a read of `bytes` into a buffer with `capacity`; 0 bytes are the end of the stream.
    pub(super) fn note_read(&mut self, bytes: usize, capacity: usize) {
        if bytes == 0 {
            self.ended = true;
            return;
        }
        self.context.server.metrics.received_bytes.inc_by(bytes as u64);
        self.turn.bytes = self.turn.bytes.saturating_sub(bytes);
        self.state.client.note_active(Instant::now());
        if self.throttle.is_refused() || self.context.server.budget.is_packed() {
            self.read_bytes = READ_BYTES_MIN;
        } else if bytes == capacity {
            self.read_bytes = (self.read_bytes * 4).min(READ_BYTES_MAX);
        }
    }
}

/// Buffer capacity for the next read. It grows with the received bytes, not with the announced
/// length, except after a megabyte: then copying the received bytes would cost more than the
/// capacity.
fn wanted_bytes(missing: usize, arrived: usize, read_bytes: usize) -> usize {
    if arrived >= TRUST_LENGTH_AFTER_BYTES {
        return missing.max(read_bytes);
    }
    missing.clamp(read_bytes, arrived.max(READ_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates receiving a request of `bytes`; returns the total capacity allocated for it.
    fn room_taken(bytes: usize) -> usize {
        let (mut arrived, mut taken) = (0, 0);
        while arrived < bytes {
            let wanted = wanted_bytes(bytes - arrived, arrived, READ_BYTES_MAX);
            assert!(wanted <= arrived.max(READ_BYTES_MAX) || arrived >= TRUST_LENGTH_AFTER_BYTES);
            // Each new buffer receives a copy of the earlier bytes.
            arrived += wanted;
            taken += arrived;
        }
        taken
    }

    #[test]
    fn a_large_request_is_moved_little() {
        for mib in [1, 2, 8, 32] {
            let bytes = mib << 20;
            let moved = room_taken(bytes) - bytes;
            assert!(moved <= 2 * TRUST_LENGTH_AFTER_BYTES, "{mib} MiB: {moved} bytes were moved");
        }
    }

    #[test]
    fn an_announcement_alone_takes_little() {
        assert_eq!(wanted_bytes(32 << 20, 0, READ_BYTES_MIN), READ_BYTES_MAX);
        assert_eq!(wanted_bytes(32 << 20, 200_000, READ_BYTES_MAX), 200_000);
        assert_eq!(wanted_bytes(10, 200_000, READ_BYTES_MIN), READ_BYTES_MIN);
    }
}
