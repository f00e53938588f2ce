//! Sends a large output file, such as a backup, to the disk while it is written.
//!
//! Linux would cache gigabytes of it, and write them at once at the final fsync. The journals on that disk would wait
//! for seconds. Syncing in pieces, as the store does, is no remedy: a mounted object store uploads the whole file at
//! each fsync.

use super::sectors::{Advice, advise};
use std::fs::File;
use std::io::{self, Write};

/// A slow disk writes this much in a tenth of a second.
const PIECE_BYTES: usize = 4 << 20;

/// A writer that starts the writeback of its file after every few MiB, on Linux. The caller must still sync the file.
#[derive(Debug)]
pub struct WriteBehind<'a> {
    file: &'a File,
    /// Bytes written since the last writeback was started.
    dirty_bytes: usize,
}

impl<'a> WriteBehind<'a> {
    /// Writes from the current position of `file`.
    pub fn new(file: &'a File) -> WriteBehind<'a> {
        WriteBehind { file, dirty_bytes: 0 }
    }
}

impl Write for WriteBehind<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(&bytes[..bytes.len().min(PIECE_BYTES)])?;
        self.dirty_bytes += written;
        if self.dirty_bytes >= PIECE_BYTES {
            // For the whole file, this starts writing the dirty pages, and drops the clean ones from the cache.
            advise(self.file, 0, 0, Advice::WriteBack);
            self.dirty_bytes = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
