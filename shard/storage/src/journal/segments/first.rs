//! The first segment after the journal is opened. A journal never appends to a segment of an
//! earlier boot, so opening needs disk space.
//!
//! What is absent: finding space if there is neither free space nor a reserve (`recovery::room`).

use std::path::Path;

use super::file::{Segment, create};
use super::reserve::Reserve;
use crate::fs::FileSystem;
use crate::journal::{BLOCK_BYTES, JournalError, JournalOptions};

/// Minimum length of the first segment on a full disk, in blocks.
const SHORT_BLOCKS_MIN: u64 = 8;

/// The first segment of a boot.
pub(in crate::journal) struct FirstSegment {
    pub segment: Segment,
    /// The disk had no space for a whole new segment.
    pub starved: bool,
}

impl FirstSegment {
    /// Creates the first segment, from the reserve file if the disk is full.
    pub(in crate::journal) fn create(
        fs: &dyn FileSystem,
        dir: &Path,
        options: &JournalOptions,
        number: u64,
        reserve: &mut Reserve,
    ) -> Result<FirstSegment, JournalError> {
        match create(fs, dir, number, options.segment_bytes) {
            Err(full @ JournalError::Full { .. }) => {
                let segment = reserve.take(fs, dir, number, options.segment_bytes, full)?;
                Ok(FirstSegment { segment, starved: true })
            }
            created => Ok(FirstSegment { segment: created?, starved: false }),
        }
    }

    /// Creates a shorter first segment and leaves some free space, which copy-on-write file systems
    /// need for each write. If that space is not enough for the first write, the next start frees
    /// more.
    pub(in crate::journal) fn create_short(
        fs: &dyn FileSystem,
        dir: &Path,
        options: &JournalOptions,
        number: u64,
    ) -> Result<FirstSegment, JournalError> {
        let mut blocks = options.segment_bytes / BLOCK_BYTES as u64 / 2;
        loop {
            match create(fs, dir, number, blocks * BLOCK_BYTES as u64) {
                Err(JournalError::Full { .. }) if blocks > SHORT_BLOCKS_MIN => blocks /= 2,
                created => return Ok(FirstSegment { segment: created?, starved: true }),
            }
        }
    }
}
