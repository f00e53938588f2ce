//! Payloads of the batch being staged: short payloads are copied, long ones are shared by
//! reference.
//!
//! Long entries are written from their original memory: copying them would cost the journal thread,
//! on which all lanes wait, as much time as writing them.

use bytes::Bytes;

/// Payloads of at least this length are shared, shorter ones copied.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// Capacity of the copy buffer that is kept between batches; any excess is released.
const COPIED_BYTES_KEPT: usize = 4 << 20;

/// The payload bytes of a batch, in order.
#[derive(Default)]
pub(in crate::journal) struct Body {
    copied: Vec<u8>,
    /// Shared payloads, each with the number of copied bytes before it.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
}

/// A position in a body that may have grown since.
#[derive(Clone, Copy)]
pub(in crate::journal) struct Mark {
    copied: usize,
    shared: usize,
}

impl Body {
    /// Total length of the payloads added so far.
    pub(in crate::journal) fn len(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    /// Appends a copy of `bytes`.
    pub(in crate::journal) fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
    }

    /// Appends bytes, without copying them if they are long.
    pub(in crate::journal) fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.extend_from_slice(bytes);
        }
        self.shared.push((self.copied.len(), bytes.clone()));
        self.shared_bytes += bytes.len();
    }

    /// Returns the position of the body's current end.
    pub(in crate::journal) fn mark(&self) -> Mark {
        Mark { copied: self.copied.len(), shared: self.shared.len() }
    }

    /// Yields the bytes after `mark` in pieces, in order. The flag is true for shared pieces and
    /// false for copied ones.
    pub(in crate::journal) fn pieces_from(
        &self,
        mark: Mark,
    ) -> impl Iterator<Item = (&[u8], bool)> {
        let mut from = mark.copied;
        let shared = self.shared[mark.shared..].iter().flat_map(move |(to, bytes)| {
            let copied = &self.copied[from..*to];
            from = *to;
            [(copied, false), (&bytes[..], true)]
        });
        let last = self.shared[mark.shared..].last().map_or(mark.copied, |(to, _)| *to);
        shared.chain([(&self.copied[last..], false)]).filter(|(bytes, _)| !bytes.is_empty())
    }

    /// All bytes, as [`Body::pieces_from`].
    pub(in crate::journal) fn pieces(&self) -> impl Iterator<Item = (&[u8], bool)> {
        self.pieces_from(Mark { copied: 0, shared: 0 })
    }

    /// CRC of the bytes after `mark`.
    pub(in crate::journal) fn crc_from(&self, mark: Mark) -> u32 {
        self.pieces_from(mark).fold(0, |crc, (bytes, _)| crc32c::crc32c_append(crc, bytes))
    }

    /// Removes all payloads.
    pub(in crate::journal) fn clear(&mut self) {
        self.copied.clear();
        self.copied.shrink_to(COPIED_BYTES_KEPT);
        self.shared = Vec::new();
        self.shared_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_what_was_put_in() {
        let long = Bytes::from(vec![7; SHARED_BYTES_MIN]);
        let mut body = Body::default();
        body.share(&long);
        body.extend_from_slice(b"one");
        let mark = body.mark();
        body.share(&Bytes::from_static(b"two"));
        body.share(&long);
        body.share(&long.slice(1..));
        body.share(&long);
        let mut expected = b"two".to_vec();
        expected.extend_from_slice(&long);
        expected.extend_from_slice(&long[1..]);
        expected.extend_from_slice(&long);
        let behind: Vec<u8> =
            body.pieces_from(mark).flat_map(|(piece, _)| piece.to_vec()).collect();
        assert_eq!(behind, expected);
        assert_eq!(body.crc_from(mark), crc32c::crc32c(&expected));
        let all: Vec<u8> = body.pieces().flat_map(|(piece, _)| piece.to_vec()).collect();
        assert_eq!(all, [&long[..], b"one", &expected[..]].concat());
        assert_eq!(body.len(), all.len());
        // The payload that is one byte shorter than `SHARED_BYTES_MIN` is copied.
        assert_eq!(body.pieces().filter(|(_, is_shared)| *is_shared).count(), 3);
        body.clear();
        assert_eq!((body.len(), body.pieces().count()), (0, 0));
    }
}
