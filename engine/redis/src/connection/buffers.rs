//! Output buffer of a connection.
//!
//! Invariants:
//!
//! * Memory of written bytes is released soon, even if the buffer is never empty.
//!
//! What is absent: the limit on unread replies.

use bytes::BytesMut;

/// A larger buffer is released when it is empty.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// Reply bytes, and the number of those already written to the socket.
#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: BytesMut,
    written: usize,
}

impl Output {
    /// The buffer to which replies are appended.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// The bytes that are not written to the socket yet.
    pub(super) fn unsent(&self) -> &[u8] {
        &self.bytes[self.written..]
    }

    /// Marks `bytes` more as written.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.written += bytes;
        if self.written == self.bytes.len() {
            self.written = 0;
            self.bytes.clear();
            if self.bytes.capacity() > KEPT_BYTES_MAX {
                self.bytes = BytesMut::new();
            }
        } else if self.written >= KEPT_BYTES_MAX.max(self.bytes.len() / 2) {
            // At least half of the bytes are dropped, so that few are copied.
            self.bytes = BytesMut::from(self.unsent());
            self.written = 0;
        }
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
