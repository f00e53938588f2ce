//! Finds space for opening a journal on a full disk.
//!
//! A segment keeps its full length while it is in use, but is never written again once the journal
//! has been reopened. The space after its last batch is unused.
//!
//! Invariants:
//!
//! * Space is released only where recovery could not find a batch. Torn batches are kept, too: each
//!   proves what was synced before it.
//! * The reserve file is released last: while it exists, no other program can take its space.

use std::path::Path;

use super::files::scan_all;
use crate::fs::FileSystem;
use crate::journal::error::JournalError;
use crate::journal::segments::file::segment_name;
use crate::journal::segments::reserve::Reserve;

/// If truncating segments frees less than this, the next attempt to open would fail as well, so the
/// reserve is released too.
const GAIN_MIN_BYTES: u64 = 64 << 10;

/// Releases unused space of the closed journal in `dir`, so that a node can start on a full disk:
/// truncates the unused ends of the segments and, if that frees almost nothing, deletes the reserve
/// file. Does nothing if there is no journal.
///
/// # Errors
///
/// Errors of the disk, or [`JournalError::Version`].
pub fn make_room(fs: &dyn FileSystem, dir: &Path) -> Result<(), JournalError> {
    match fs.list(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        listed => listed.map_err(|error| JournalError::io("listing", dir, &error))?,
    };
    let (files, scanned, unread) = scan_all(fs, dir)?;
    let mut gained = 0;
    // Truncate nothing if a block is unreadable: it may hold a batch.
    if unread.is_empty() {
        for ((number, file), segment) in files.iter().zip(&scanned) {
            let failed =
                |error| JournalError::io("cutting", dir.join(segment_name(*number)), &error);
            let ends = segment.batches.iter().map(|batch| &batch.header);
            let end = ends.map(|header| u64::from(header.offset) + u64::from(header.length)).max();
            let (end, length) = (end.unwrap_or(0), file.len().map_err(failed)?);
            if end < length {
                file.set_len(end).map_err(failed)?;
                gained += length - end;
            }
        }
    }
    let releases_reserve = gained < GAIN_MIN_BYTES;
    if releases_reserve {
        // Asking for a reserve of size 0 deletes the existing reserve file.
        Reserve::find(fs, dir, 0)?;
    }
    tracing::warn!(
        dir = %dir.display(), gained, releases_reserve,
        "the disk is full: the journal releases space that it does not use"
    );
    Ok(())
}
