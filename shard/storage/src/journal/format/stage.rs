//! Assembles a batch: collects records, then lays out the bytes.
//!
//! All buffers are reused for the next batch.

use std::ops::Range;

use super::batch::{
    DIRECTORY_ENTRY_BYTES, DirectoryEntry, FLAG_CONTINUES, HEADER_BYTES, Header, Kind, batch_bytes,
};
use super::body::Body;
use crate::GroupId;
use crate::journal::BLOCK_BYTES;

/// A record to stage, without its payload.
#[derive(Clone, Copy, Debug)]
pub(in crate::journal) struct NewRecord {
    pub group: GroupId,
    pub kind: Kind,
    pub flags: u8,
    pub previous: u64,
    /// For a copy, the `order` of the original record; `None` for an original.
    pub order: Option<u64>,
    pub first: u64,
    pub count: u16,
}

/// Capacity of the batch buffer that is kept between batches; any excess is released.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

/// Collects the records of the next batch.
#[derive(Default)]
pub(in crate::journal) struct Stage {
    records: Vec<DirectoryEntry>,
    directory: Vec<u8>,
    body: Body,
    buffer: Vec<u8>,
    /// Parts of the buffer between shared payloads.
    cuts: Vec<BufferPart>,
}

/// A part of the buffer, and the shared payload after it.
struct BufferPart {
    buffered: Range<usize>,
    /// Number of the shared piece in the body, and the byte range to write from it; `None` for the
    /// last part.
    shared: Option<(usize, Range<usize>)>,
}

impl Stage {
    /// Directory entries of the records staged so far.
    pub(in crate::journal) fn records(&self) -> &[DirectoryEntry] {
        &self.records
    }

    /// Encoded length of the staged batch, in bytes.
    pub(in crate::journal) fn bytes(&self) -> u64 {
        batch_bytes(self.records.len(), self.body.len()) as u64
    }

    /// Length of the batch with one more record of `payload_bytes`.
    pub(in crate::journal) fn bytes_with(&self, payload_bytes: usize) -> u64 {
        batch_bytes(self.records.len() + 1, self.body.len() + payload_bytes) as u64
    }

    /// Stages a record with `sequence`, whose payload `encode` appends.
    pub(in crate::journal) fn push(
        &mut self,
        record: &NewRecord,
        sequence: u64,
        encode: impl FnOnce(&mut Body),
    ) {
        let (start, mark) = (self.body.len(), self.body.mark());
        encode(&mut self.body);
        let entry = DirectoryEntry {
            group: record.group,
            previous: record.previous,
            order: record.order.unwrap_or(sequence),
            first: record.first,
            offset: start as u32,
            length: (self.body.len() - start) as u32,
            crc: self.body.crc_from(mark),
            count: record.count,
            kind: record.kind,
            flags: record.flags,
        };
        entry.encode(&mut self.directory);
        self.records.push(entry);
    }

    /// Lays out the batch for [`Stage::parts`]. The caller fills in `header` except for sizes,
    /// flags and CRCs, which this sets.
    pub(in crate::journal) fn assemble(&mut self, header: &mut Header, continues: bool) {
        let (count, body) = (self.records.len(), self.body.len());
        let length = batch_bytes(count, body);
        header.length = u32::try_from(length).expect("batches are smaller than segments");
        header.record_count = count as u32;
        header.flags = if continues { FLAG_CONTINUES } else { 0 };
        header.directory_crc = crc32c::crc32c(&self.directory);
        debug_assert_eq!(self.directory.len(), count * DIRECTORY_ENTRY_BYTES);

        let (buffer, cuts) = (&mut self.buffer, &mut self.cuts);
        buffer.clear();
        cuts.clear();
        buffer.resize(HEADER_BYTES, 0);
        buffer.extend_from_slice(&self.directory);
        let (mut cut, mut shared_bytes) = (0, 0);
        for (number, (piece, is_shared)) in self.body.pieces().enumerate() {
            let blocks = match is_shared {
                true => whole_blocks(buffer.len() + shared_bytes, piece.len()),
                false => 0..0,
            };
            if blocks.is_empty() {
                buffer.extend_from_slice(piece);
                continue;
            }
            buffer.extend_from_slice(&piece[..blocks.start]);
            let buffered = cut..buffer.len();
            cut = buffer.len();
            shared_bytes += blocks.len();
            buffer.extend_from_slice(&piece[blocks.end..]);
            cuts.push(BufferPart { buffered, shared: Some((number, blocks)) });
        }
        buffer.resize(header.body_end() - shared_bytes, 0);
        buffer.extend_from_slice(&self.directory);
        buffer.resize(length - shared_bytes, 0);
        cuts.push(BufferPart { buffered: cut..buffer.len(), shared: None });
        header.encode(buffer);
    }

    /// The bytes of the assembled batch, in order. All parts begin and end at block boundaries:
    /// otherwise the kernel would first have to read the rest of a block from the disk.
    pub(in crate::journal) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut pieces = self.body.pieces().map(|(piece, _)| piece).enumerate();
        self.cuts.iter().flat_map(move |cut| {
            let shared = cut.shared.as_ref().map(|(number, bytes)| {
                let piece = pieces.find(|(at, _)| at == number).expect("pieces come in order").1;
                &piece[bytes.clone()]
            });
            [Some(&self.buffer[cut.buffered.clone()]), shared].into_iter().flatten()
        })
    }

    /// Discards the staged batch and keeps the buffers for reuse.
    pub(in crate::journal) fn clear(&mut self) {
        self.records.clear();
        self.directory.clear();
        self.body.clear();
        self.cuts.clear();
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
    }
}

/// The part of `length` bytes from `position` on that fills whole blocks.
fn whole_blocks(position: usize, length: usize) -> Range<usize> {
    let start = position.next_multiple_of(BLOCK_BYTES) - position;
    let blocks = length.saturating_sub(start) / BLOCK_BYTES;
    start..start + blocks * BLOCK_BYTES
}
