//! The buffers of a connection: replies that are not sent yet ([`Output`]), and requests that have arrived while the client
//! reads no replies ([`ReadAhead`]).
//!
//! Many clients send a whole pipeline before they read the first reply. If the server stopped reading, each side would wait
//! for the other. Such requests are stored undecoded, since they are mostly smaller than their replies. The connection sets
//! the limits for both buffers.
//!
//! Invariants:
//!
//! * The memory of sent bytes is released soon, even if the output buffer is never empty.
//! * Stored requests lie in separate chunks, so an admitted request keeps only its own chunk alive.

use bytes::buf::Chain;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_shard::Budget;
use flotilla_shard::admission::OutgoingReply;
use std::collections::VecDeque;

/// An empty output buffer is freed if its capacity exceeds this.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// Reply bytes, and the number of those already written to the socket.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Precedes `bytes`.
    large: Option<Box<LargeReply>>,
    bytes: BytesMut,
    written: usize,
}

/// The large reply of a call, which is sent without a copy.
#[derive(Debug)]
struct LargeReply {
    /// What is left of earlier replies, and of this one. It is never empty.
    unsent: Chain<Bytes, Bytes>,
    outgoing: OutgoingReply,
}

impl Output {
    /// The buffer to which replies are appended.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Appends the large reply of a call, which `budget` counts already.
    pub(super) fn push_large(&mut self, reply: Bytes, budget: &Budget) {
        let outgoing = OutgoingReply::new(budget, reply.len() as u64);
        self.end_large();
        let earlier = Bytes::copy_from_slice(self.unsent());
        self.advance(earlier.len());
        self.large = Some(Box::new(LargeReply { unsent: earlier.chain(reply), outgoing }));
    }

    /// Frees a large reply of which half is sent, so that a slow reader does not hold all of it to the end.
    pub(super) fn release_sent(&mut self) {
        let is_half_sent =
            |it: &LargeReply| it.unsent.remaining() as u64 <= it.outgoing.bytes() / 2;
        if self.large.as_deref().is_some_and(is_half_sent) {
            self.end_large();
        }
    }

    /// Moves what is left of the large reply to the buffer.
    fn end_large(&mut self) {
        let bytes = self.len();
        let Some(large) = self.large.take() else { return };
        let later = std::mem::replace(&mut self.bytes, BytesMut::with_capacity(bytes));
        self.bytes.put(large.unsent.chain(later));
        large.outgoing.note_delivered();
    }

    /// The number of bytes that are not written to the socket yet.
    pub(super) fn len(&self) -> usize {
        self.large.as_ref().map_or(0, |it| it.unsent.remaining()) + self.bytes.len() - self.written
    }

    /// As [`Output::len`], without a large reply.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.len() - self.large.as_ref().map_or(0, |it| it.unsent.last_ref().len())
    }

    /// The next bytes to write to the socket; empty only if all are written.
    pub(super) fn unsent(&self) -> &[u8] {
        self.large.as_ref().map_or(&self.bytes[self.written..], |it| it.unsent.chunk())
    }

    /// Marks `bytes` more as written.
    pub(super) fn advance(&mut self, bytes: usize) {
        if let Some(large) = &mut self.large {
            large.unsent.advance(bytes);
            if !large.unsent.has_remaining() {
                self.end_large();
            }
            return;
        }
        self.written += bytes;
        debug_assert!(self.written <= self.bytes.len(), "only unsent bytes can be written");
        if self.written == self.bytes.len() {
            self.written = 0;
            self.bytes.clear();
            if self.bytes.capacity() > KEPT_BYTES_MAX {
                self.bytes = BytesMut::new();
            }
        } else if self.written >= KEPT_BYTES_MAX.max(self.bytes.len() / 2) {
            // Compact only when at least half of the buffer is sent, so that few bytes are copied.
            self.bytes = BytesMut::from(self.unsent());
            self.written = 0;
        }
    }
}

/// Received bytes that are not decoded yet, in order.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    pieces: VecDeque<BytesMut>,
    bytes: usize,
    /// Total capacity of the chunks.
    held_bytes: usize,
}

impl ReadAhead {
    /// The number of stored bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that the chunks occupy.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The bytes after the first `skipped` ones, up to the end of their chunk; empty at the end.
    pub(super) fn rest(&self, mut skipped: usize) -> &[u8] {
        for piece in &self.pieces {
            match skipped.checked_sub(piece.len()) {
                None => return &piece[skipped..],
                Some(more) => skipped = more,
            }
        }
        &[]
    }

    /// The buffer for the next received bytes; a new chunk has a capacity of `piece_bytes`. Call
    /// [`ReadAhead::note_added`] after the read.
    pub(super) fn buffer(&mut self, piece_bytes: usize) -> &mut BytesMut {
        if self.pieces.back().is_none_or(|piece| piece.len() == piece.capacity()) {
            let piece = BytesMut::with_capacity(piece_bytes);
            self.held_bytes += piece.capacity();
            self.pieces.push_back(piece);
        }
        self.pieces.back_mut().expect("a chunk was added above")
    }

    /// Accounts for `bytes` that were added to the buffer. If there are none, an empty chunk is
    /// removed again.
    pub(super) fn note_added(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.pieces.back().is_some_and(BytesMut::is_empty)
            && let Some(empty) = self.pieces.pop_back()
        {
            self.held_bytes -= empty.capacity();
        }
    }

    /// Removes and returns the first chunk, if any.
    pub(super) fn take(&mut self) -> Option<BytesMut> {
        let piece = self.pieces.pop_front()?;
        self.bytes -= piece.len();
        self.held_bytes -= piece.capacity();
        if self.pieces.is_empty() {
            debug_assert_eq!(self.bytes, 0, "every stored byte lies in a chunk");
            self.pieces = VecDeque::new();
        }
        Some(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_that_is_never_empty_does_not_grow() {
        const UNSENT_MAX: usize = 1 << 20;
        let mut output = Output::default();
        let (mut next, mut taken, mut most) = (0u32, 0u32, 0);
        for _ in 0..5_000 {
            while output.unsent().len() < UNSENT_MAX {
                output.buffer().extend_from_slice(&next.to_le_bytes());
                next += 1;
            }
            for word in output.unsent()[..16 * 1024].chunks(4) {
                assert_eq!(word, taken.to_le_bytes());
                taken += 1;
            }
            output.advance(16 * 1024);
            most = most.max(output.buffer().capacity());
        }
        assert!(most <= 4 * UNSENT_MAX, "{most}");
        output.advance(output.unsent().len());
        assert!(output.unsent().is_empty() && output.buffer().capacity() == 0);
    }
}
