//! Read-ahead for scans of a table file.
//!
//! That of the operating system is off for these files: in a partly cached file it takes lookups for the start of a scan, and
//! it never helps a scan in reverse.

use std::ops::Range;

use super::layout::Address;

/// A scan asks for this multiple of what it has read, so that a short one wastes little.
const GROWTH: u64 = 8;
const WINDOW_BYTES_MAX: u64 = 512 << 10;

/// The progress of one scan, in stored bytes.
#[derive(Default)]
pub(super) struct ReadAhead {
    read_bytes: u64,
    /// The next window is due when half of the last one is read.
    due_at_bytes: u64,
}

impl ReadAhead {
    /// Counts the block that the scan is about to read, and returns the bytes to prefetch now.
    pub(super) fn window(&mut self, block: Address, reverse: bool) -> Option<Range<u64>> {
        self.read_bytes += u64::from(block.stored_bytes);
        if self.read_bytes <= self.due_at_bytes {
            return None;
        }
        let len = (self.read_bytes * GROWTH).min(WINDOW_BYTES_MAX);
        self.due_at_bytes = self.read_bytes + len / 2;
        let end =
            block.offset.saturating_add(if reverse { block.stored_bytes.into() } else { len });
        Some(end.saturating_sub(len)..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_windows_cover_every_block_before_it_is_read() {
        for reverse in [false, true] {
            let (mut ahead, mut windows) = (ReadAhead::default(), Vec::new());
            for number in 0..1000 {
                let offset = 5000 * if reverse { 999 - number } else { number };
                let block = Address { offset, stored_bytes: 5000, plain_bytes: 8192, checksum: 0 };
                windows.extend(ahead.window(block, reverse));
                let last = windows.last().unwrap();
                assert!(last.start <= offset && offset + 5000 <= last.end);
            }
            assert_eq!(windows[0].end - windows[0].start, 40_000);
            assert!(windows.len() < 25, "{windows:?}");
        }
    }
}
