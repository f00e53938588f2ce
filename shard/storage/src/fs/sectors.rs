//! Reads around bad sectors.
//!
//! The operating system reads and caches many sectors as a unit. If one of them is bad, reads of
//! the whole unit fail until it is dropped from the cache. So after a failed read the cache is
//! dropped and the range is read page by page: only pages with a bad sector fail.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::Path;

use super::disk_wait::timed;
use crate::platform::{self, BAD_SECTOR};

/// Size of the page-by-page reads that follow a failed read.
const PAGE_BYTES: u64 = 4096;

/// Largest unit that the operating system caches.
const CACHED_BYTES_MAX: u64 = 2 << 20;

/// Fills `buffer` from `offset` and returns the number of bytes read, which is smaller only at the
/// end of the file.
///
/// # Errors
///
/// Errors of the disk for a sector within the requested range. A bad sector next to the range
/// causes no error.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let has_dropped = Cell::new(false);
    let read = |buffer: &mut [u8], offset| timed(buffer.len(), || fill(file, buffer, offset));
    let result = read_beside(buffer, offset, read, |start, len| {
        // Disable read-ahead, which would combine the bad sector with its neighbours again.
        advise(file, start, len, Advice::Random);
        advise(file, start, len, Advice::DontNeed);
        has_dropped.set(true);
    });
    if has_dropped.get() {
        advise(file, 0, 0, Advice::Normal);
    }
    result
}

/// Opens a database for reading, so that its header page is read as the disk has it. That page is written in place, and
/// after a failed fsync, by this process or an earlier one, the cached one may differ.
///
/// # Errors
///
/// Errors of the file system. Only Linux can drop a cached page, so elsewhere the disk must accept a write.
pub(crate) fn open_with_durable_header(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if cfg!(target_os = "linux") {
        // Sync first, because only clean pages are dropped. Ignore an error: a failed sync is the very
        // reason for dropping the pages.
        let _ = file.sync_data();
        advise(&file, 0, CACHED_BYTES_MAX, Advice::DontNeed);
    } else {
        let (writer, mut header) =
            (File::options().write(true).open(path)?, [0; PAGE_BYTES as usize]);
        let len = fill(&file, &mut header, 0)?;
        platform::write_all_at(&writer, &header[..len], 0)?;
        writer.sync_data()?;
    }
    Ok(file)
}

fn read_beside(
    buffer: &mut [u8],
    offset: u64,
    read: impl Fn(&mut [u8], u64) -> io::Result<usize>,
    drop_cached: impl Fn(u64, u64),
) -> io::Result<usize> {
    match read(buffer, offset) {
        Err(error) if error.raw_os_error() == Some(BAD_SECTOR) => {}
        result => return result,
    }
    let end = offset + buffer.len() as u64;
    let start = offset / CACHED_BYTES_MAX * CACHED_BYTES_MAX;
    drop_cached(start, end.next_multiple_of(CACHED_BYTES_MAX) - start);
    let mut done = 0;
    while done < buffer.len() {
        let at = offset + done as u64;
        let page_end = (at / PAGE_BYTES + 1) * PAGE_BYTES;
        let len = (page_end.min(end) - at) as usize;
        let count = read(&mut buffer[done..done + len], at)?;
        done += count;
        if count < len {
            break;
        }
    }
    Ok(done)
}

fn fill(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match platform::read_at(file, &mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Advises the operating system how to cache a part of a file; `len` 0: up to its end. Data that is
/// not on disk yet stays cached in any case.
#[cfg(target_os = "linux")]
pub(super) fn advise(file: &File, start: u64, len: u64, advice: Advice) {
    let is_needed = matches!(advice, Advice::DontNeed);
    let advice = match advice {
        Advice::Normal => rustix::fs::Advice::Normal,
        Advice::Random => rustix::fs::Advice::Random,
        Advice::WillNeed => rustix::fs::Advice::WillNeed,
        Advice::DontNeed | Advice::WriteBack => rustix::fs::Advice::DontNeed,
    };
    if let Err(error) = rustix::fs::fadvise(file, start, std::num::NonZero::new(len), advice)
        && is_needed
    {
        tracing::warn!(%error, "the operating system did not accept the request to drop cached pages");
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn advise(_file: &File, _start: u64, _len: u64, _advice: Advice) {}

/// Page cache advice, as for `fadvise`.
#[derive(Clone, Copy)]
pub(super) enum Advice {
    Normal,
    Random,
    WillNeed,
    DontNeed,
    /// `DontNeed` as a mere optimization, whose failure is not reported.
    WriteBack,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_contains_the_bad_sector_is_refused() {
        const BAD: u64 = 70_000;
        let bad_page = BAD / PAGE_BYTES * PAGE_BYTES..(BAD / PAGE_BYTES + 1) * PAGE_BYTES;
        // Mimics a kernel that caches the whole file as one unit: all reads fail until the cache is
        // dropped.
        let is_cached = Cell::new(true);
        let read = |buffer: &mut [u8], offset: u64| {
            let end = offset + buffer.len() as u64;
            let hits = offset < bad_page.end && bad_page.start < end;
            if is_cached.get() || hits {
                return Err(io::Error::from_raw_os_error(BAD_SECTOR));
            }
            let len = buffer.len().min(100_000u64.saturating_sub(offset) as usize);
            buffer[..len].iter_mut().zip(offset..).for_each(|(byte, at)| *byte = at as u8);
            Ok(len)
        };
        let drop_cached = |start: u64, len: u64| {
            assert!(start <= BAD && BAD < start + len);
            is_cached.set(false);
        };
        for (offset, len, expected) in
            [(10, 60_000, 60_000), (bad_page.end, 9_000, 9_000), (99_000, 5_000, 1_000)]
        {
            is_cached.set(true);
            let mut buffer = vec![0; len];
            let count = read_beside(&mut buffer, offset, read, drop_cached).unwrap();
            assert_eq!(count, expected);
            assert!(buffer[..count].iter().zip(offset..).all(|(byte, at)| *byte == at as u8));
        }
        let hit = read_beside(&mut [0; 9000], bad_page.start - 1, read, drop_cached).unwrap_err();
        assert_eq!(hit.raw_os_error(), Some(BAD_SECTOR));
    }

    #[test]
    fn a_file_is_read_again_after_its_pages_were_dropped() {
        let file = tempfile::tempfile().unwrap();
        platform::write_all_at(&file, &[7; 10_000], 0).unwrap();
        advise(&file, 0, CACHED_BYTES_MAX, Advice::DontNeed);
        let mut buffer = [0; 12_000];
        assert_eq!(read_at(&file, &mut buffer, 0).unwrap(), 10_000);
        assert!(buffer[..10_000].iter().all(|byte| *byte == 7));
    }
}
