//! Detects unreadable blocks that may belong to the end of the log.
//!
//! An unreadable block counts as ordinary corruption if a later batch proves that data existed
//! there. At the end of the log there is no such proof: acknowledged entries and votes would seem
//! never to have been written.
//!
//! What is absent: the handling of an unreadable end. `recovery` refuses to open the journal,
//! unless the options accept the loss.

use std::collections::BTreeMap;

use super::scan::ScannedSegment;
use super::select::Selected;
use crate::journal::format::batch::Header;

/// Unreadable blocks of all segments.
#[derive(Default)]
pub(super) struct Unread {
    /// Offsets of the unreadable blocks, by segment number.
    blocks: BTreeMap<u64, Vec<u64>>,
    /// Headers of the batches that contain an unreadable block.
    batches: Vec<Header>,
}

impl Unread {
    /// Records the unreadable `blocks` of segment `number`. `found` is the result of scanning that
    /// segment.
    pub(super) fn note(&mut self, number: u64, blocks: Vec<u64>, found: &ScannedSegment) {
        if blocks.is_empty() {
            return;
        }
        let is_hit = |header: &Header| {
            let batch = u64::from(header.offset)..u64::from(header.offset + header.length);
            blocks.iter().any(|block| batch.contains(block))
        };
        let headers = found.batches.iter().map(|batch| batch.header);
        self.batches.extend(headers.filter(is_hit));
        self.blocks.insert(number, blocks);
    }

    /// True if all blocks were readable.
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns segment and offset of an unreadable block that lies after the selected end of the
    /// log and may be part of the log.
    pub(super) fn hides_end(&self, selected: &Selected) -> Option<(u64, u64)> {
        let cut = self.batches.iter().find(|header| header.sequence > selected.last_batch);
        let cut = cut.map(|header| (header.segment, u64::from(header.offset)));
        // The next batch would begin at the end of the last batch, or at offset 0 of a later
        // segment.
        let (last, end) = selected
            .reached
            .map_or((0, 0), |header| (header.segment, u64::from(header.offset + header.length)));
        let is_next = |(segment, offset): (u64, u64)| match segment == last {
            true => offset == end,
            false => segment > last && offset == 0,
        };
        let blocks = self.blocks.iter();
        let mut places =
            blocks.flat_map(|(segment, blocks)| blocks.iter().map(|block| (*segment, *block)));
        cut.or_else(|| places.find(|place| is_next(*place)))
    }
}
