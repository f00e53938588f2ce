//! Checksums over the pages of the file, so that damage on the disk is noticed when a page is read.
//!
//! redb has checksums of its own but verifies them only during a repair. With a damaged list of
//! free pages it would free pages that are in use, or panic during a panic, which aborts the
//! process. So the file is laid out in groups: one page of checksums, then the pages that they
//! cover.
//!
//! ```text
//! checksums of 0..1024 │ page 0 │ … │ page 1023 │ checksums of 1024..2048 │ page 1024 │ …
//! ```
//!
//! Invariants:
//!
//! * Checksums are durable before a commit refers to their pages. redb never writes to a page in
//!   use, so after a crash every page that a commit refers to has the right checksum.
//! * Page 0 has no checksum: redb writes it in place, and verifies it.
//! * In a commit a damaged page is an error. Readers of rows receive its content: rows have
//!   checksums of their own, and one damaged row must not hide its neighbours.
//!
//! What is absent: the content of pages, and the reaction to damage (`rewrite_file`, `scrub`).

use std::cell::Cell;
use std::fmt;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::RwLock;
use redb::{BackendError, StorageBackend};

use super::backend::FileIo;
use crate::store::metrics::StoreMetrics;
use crate::store::panics::shield_hook;

const PAGE_BYTES: u64 = 4096;
const CHECKSUM_BYTES: u64 = 4;
/// Number of pages whose checksums fill one page.
const GROUP_PAGES: u64 = PAGE_BYTES / CHECKSUM_BYTES;

thread_local! {
    static REFUSES_DAMAGE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `commit` in a mode in which reading a damaged page on this thread is an error, because the
/// data that a commit writes depends on the pages that it reads.
pub(crate) fn refusing_damage<T>(commit: impl FnOnce() -> T) -> T {
    /// Restores the previous mode, because calls nest.
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            REFUSES_DAMAGE.set(self.0);
        }
    }
    let _restore = Restore(REFUSES_DAMAGE.replace(true));
    commit()
}

/// A backend that verifies the checksum of every page: redb's view of the store's file.
pub struct Pages {
    backend: Box<dyn StorageBackend>,
    groups: RwLock<Vec<Option<ChecksumGroup>>>,
    file_io: Arc<FileIo>,
    access: Access,
}

/// Allowed use of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads and commits.
    Full,
    /// Reads only: redb's list of free pages is damaged.
    ReadOnly,
}

/// The checksums of a group as they are in the file.
struct ChecksumGroup {
    checksums: Box<[u8; PAGE_BYTES as usize]>,
    is_unwritten: bool,
}

impl Pages {
    /// Wraps the backend of a store's file, for tools that open it with redb alone.
    pub fn of_file(backend: Box<dyn StorageBackend>) -> Pages {
        Pages::new(backend, Arc::new(FileIo::new(&StoreMetrics::new())), Access::Full)
    }

    pub(crate) fn new(
        backend: Box<dyn StorageBackend>,
        file_io: Arc<FileIo>,
        access: Access,
    ) -> Pages {
        Pages { backend, groups: RwLock::default(), file_io, access }
    }

    /// Runs `f` with the checksums of the group that contains `page`, reading them first if
    /// necessary.
    fn with_group<T>(&self, page: u64, f: impl FnOnce(&mut ChecksumGroup) -> T) -> io::Result<T> {
        let number = page / GROUP_PAGES;
        let position = number as usize;
        loop {
            if let Some(Some(group)) = self.groups.write().get_mut(position) {
                return Ok(f(group));
            }
            let mut checksums = Box::new([0; PAGE_BYTES as usize]);
            self.backend.read(group_offset(number), &mut checksums[..])?;
            let mut groups = self.groups.write();
            if groups.len() <= position {
                groups.resize_with(position + 1, || None);
            }
            // Do not overwrite: another thread may have read the checksums first, and changed them
            // since.
            groups[position].get_or_insert(ChecksumGroup { checksums, is_unwritten: false });
        }
    }

    fn checksum_of(&self, page: u64) -> io::Result<u32> {
        if let Some(Some(group)) = self.groups.read().get((page / GROUP_PAGES) as usize) {
            return Ok(group.get(page));
        }
        self.with_group(page, |group| group.get(page))
    }

    /// Verifies the pages in `data`, which begins at `offset`.
    fn check(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        for (page, content) in checksummed(offset, data) {
            let known = self.checksum_of(page)?;
            let found = checksum(page, content);
            match known == found {
                true => self.file_io.note_sound(page),
                false => self.note_damage(page, found)?,
            }
        }
        Ok(())
    }

    /// Records a damaged page with its actual checksum `found`. Returns an error if called within a
    /// commit.
    fn note_damage(&self, page: u64, found: u32) -> io::Result<()> {
        if self.file_io.note_damage(page, found) {
            // redb may panic when it reads the page.
            shield_hook();
            tracing::error!(page, "a page of the store's file is damaged");
        }
        match REFUSES_DAMAGE.get() {
            true => Err(invalid(format!("page {page} of the store's file is damaged"))),
            false => Ok(()),
        }
    }

    fn read_unchecked(&self, offset: u64, mut out: &mut [u8]) -> io::Result<()> {
        for (place, len) in pieces(offset, out.len()) {
            let (piece, rest) = out.split_at_mut(len);
            self.backend.read(place, piece)?;
            out = rest;
        }
        Ok(())
    }

    /// Refuses writes to a read-only file, except for the first page, which redb writes when it
    /// opens a file.
    fn check_writable(&self, offset: u64) -> io::Result<()> {
        if self.access == Access::ReadOnly && (offset > 0 || REFUSES_DAMAGE.get()) {
            return Err(invalid("redb's list of free pages is damaged".to_owned()));
        }
        Ok(())
    }

    /// Writes the changed checksums. If that fails, redb refuses all work until the file is
    /// reopened, so that no commit can miss one of them.
    fn write_checksums(&self) -> io::Result<()> {
        let mut changed = Vec::new();
        for (number, group) in self.groups.write().iter_mut().enumerate() {
            if let Some(group) = group
                && std::mem::take(&mut group.is_unwritten)
            {
                changed.push((number as u64, group.checksums.clone()));
            }
        }
        // The lock is free by now, so that readers do not wait for the disk.
        changed.iter().try_for_each(|(number, checksums)| {
            self.backend.write(group_offset(*number), &checksums[..])
        })
    }
}

impl ChecksumGroup {
    fn get(&self, page: u64) -> u32 {
        let at = ((page % GROUP_PAGES) * CHECKSUM_BYTES) as usize;
        u32::from_le_bytes(
            self.checksums[at..at + CHECKSUM_BYTES as usize].try_into().expect("four bytes"),
        )
    }

    fn set(&mut self, page: u64, checksum: u32) {
        let at = ((page % GROUP_PAGES) * CHECKSUM_BYTES) as usize;
        self.checksums[at..at + CHECKSUM_BYTES as usize].copy_from_slice(&checksum.to_le_bytes());
        self.is_unwritten = true;
    }
}

/// The checksum of a page. It covers the page's number, so that a page at the wrong place is
/// noticed.
fn checksum(page: u64, content: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&page.to_le_bytes()), content)
}

/// The pages in `data` that have checksums.
fn checksummed(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let first = offset / PAGE_BYTES;
    let whole = offset.is_multiple_of(PAGE_BYTES) && (data.len() as u64).is_multiple_of(PAGE_BYTES);
    assert!(whole || first == 0, "redb reads and writes whole pages, except for the first one");
    let pages = (first..).zip(data.chunks(PAGE_BYTES as usize));
    pages.filter(|(page, _)| *page != 0)
}

/// Offset of a group in the file.
fn group_offset(group: u64) -> u64 {
    group * (GROUP_PAGES + 1) * PAGE_BYTES
}

/// Translates an offset as redb sees it to the offset in the file, which also has pages of
/// checksums.
fn place(offset: u64) -> u64 {
    offset + (offset / (GROUP_PAGES * PAGE_BYTES) + 1) * PAGE_BYTES
}

/// Splits `len` bytes from `offset` at group borders; yields file offset and length of each part.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize)> {
    let (mut at, end) = (offset, offset + len as u64);
    std::iter::from_fn(move || {
        let group_end = (at / (GROUP_PAGES * PAGE_BYTES) + 1) * GROUP_PAGES * PAGE_BYTES;
        let piece = (place(at), (group_end.min(end) - at) as usize);
        at += piece.1 as u64;
        (piece.1 > 0).then_some(piece)
    })
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl fmt::Debug for Pages {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backend.fmt(formatter)
    }
}

impl StorageBackend for Pages {
    fn len(&self) -> io::Result<u64> {
        let pages = self.backend.len()? / PAGE_BYTES;
        let in_last = (pages % (GROUP_PAGES + 1)).saturating_sub(1);
        Ok((pages / (GROUP_PAGES + 1) * GROUP_PAGES + in_last) * PAGE_BYTES)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match self.read_unchecked(offset, out) {
            // redb reads beyond the end of the file only if a damaged page points there.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && offset > 0 => {
                out.fill(0);
                self.note_damage(offset / PAGE_BYTES, 0)
            }
            read => read.and_then(|()| self.check(offset, out)),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable(len)?;
        let pages = len.div_ceil(PAGE_BYTES);
        let groups = pages.div_ceil(GROUP_PAGES);
        self.backend.set_len((pages + groups) * PAGE_BYTES)?;
        // Truncated pages are zero if the file grows again.
        self.groups.write().truncate(groups as usize);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.write_checksums()?;
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_writable(offset)?;
        let mut rest = data;
        for (place, len) in pieces(offset, rest.len()) {
            let (piece, behind) = rest.split_at(len);
            self.backend.write(place, piece)?;
            rest = behind;
        }
        for (page, content) in checksummed(offset, data) {
            let checksum = checksum(page, content);
            self.with_group(page, |group| group.set(page, checksum))?;
            self.file_io.note_sound(page);
        }
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        // Checksums that were not written since the last sync belong to pages that no commit refers
        // to.
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::FileBackend;

    use super::*;

    const GROUP_BYTES: u64 = GROUP_PAGES * PAGE_BYTES;

    fn open(file: &std::fs::File, access: Access) -> Pages {
        let backend = FileBackend::new(file.try_clone().unwrap()).unwrap();
        Pages::new(Box::new(backend), Arc::new(FileIo::new(&StoreMetrics::new())), access)
    }

    fn damaged(pages: &Pages) -> u64 {
        pages.file_io.damaged_pages()
    }

    fn read(pages: &Pages, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut out = vec![0; len as usize];
        pages.read(offset, &mut out).map(|()| out)
    }

    #[test]
    fn pages_of_several_groups_are_read_back_and_verified() {
        let file = tempfile::tempfile().unwrap();
        let pages = open(&file, Access::Full);
        assert_eq!(pages.len().unwrap(), 0);
        for len in [1, 1023, 1024, 1025, 2048, 2049, 5000].map(|len| len * PAGE_BYTES) {
            pages.set_len(len).unwrap();
            assert_eq!(pages.len().unwrap(), len);
        }
        // Write across two group borders, and write the first page, of which redb writes only the
        // beginning.
        let written: Vec<u8> = (0..GROUP_BYTES + 4 * PAGE_BYTES).map(|at| (at / 7) as u8).collect();
        let offset = GROUP_BYTES - 2 * PAGE_BYTES;
        pages.write(offset, &written).unwrap();
        pages.write(0, b"redb").unwrap();
        pages.sync_data().unwrap();
        pages.close().unwrap();

        let pages = open(&file, Access::Full);
        assert_eq!(read(&pages, offset, written.len() as u64).unwrap(), written);
        assert_eq!(read(&pages, 0, 4).unwrap(), b"redb");
        assert_eq!(damaged(&pages), 0);
    }

    #[test]
    fn a_damaged_page_is_given_to_readers_and_refused_to_commits_until_it_is_written_again() {
        let file = tempfile::tempfile().unwrap();
        let pages = open(&file, Access::Full);
        pages.set_len(8 * PAGE_BYTES).unwrap();
        let content = [7; 2 * PAGE_BYTES as usize];
        pages.write(PAGE_BYTES, &content).unwrap();
        pages.sync_data().unwrap();
        pages.backend.write(place(PAGE_BYTES) + 9, &[8]).unwrap();
        for _ in 0..3 {
            assert_eq!(read(&pages, PAGE_BYTES, PAGE_BYTES).unwrap()[9], 8);
            let error = refusing_damage(|| read(&pages, PAGE_BYTES, PAGE_BYTES)).unwrap_err();
            assert!(error.to_string().contains("page 1 of"), "{error}");
            assert_eq!(damaged(&pages), 1, "counted once");
        }
        refusing_damage(|| read(&pages, 2 * PAGE_BYTES, PAGE_BYTES)).unwrap();
        let after_nested_call = refusing_damage(|| {
            refusing_damage(|| ());
            read(&pages, PAGE_BYTES, PAGE_BYTES)
        });
        assert!(after_nested_call.is_err());
        // The right content at the wrong place is damage, too.
        let first = read(&pages, 2 * PAGE_BYTES, PAGE_BYTES).unwrap();
        pages.backend.write(place(3 * PAGE_BYTES), &first).unwrap();
        assert!(refusing_damage(|| read(&pages, 3 * PAGE_BYTES, PAGE_BYTES)).is_err());

        pages.write(PAGE_BYTES, &content).unwrap();
        assert!(refusing_damage(|| read(&pages, PAGE_BYTES, PAGE_BYTES)).is_ok());
        // A reference beyond the end of the file is damage, not a disk failure.
        assert_eq!(read(&pages, 100 * PAGE_BYTES, PAGE_BYTES).unwrap(), vec![0; 4096]);
        assert_eq!(damaged(&pages), 3);
    }

    #[test]
    fn a_file_for_reading_takes_nothing_but_its_header() {
        let file = tempfile::tempfile().unwrap();
        open(&file, Access::Full).set_len(8 * PAGE_BYTES).unwrap();
        let pages = open(&file, Access::ReadOnly);
        pages.write(0, b"redb").unwrap();
        assert!(refusing_damage(|| pages.write(0, b"redb")).is_err());
        assert!(pages.write(PAGE_BYTES, &[0; PAGE_BYTES as usize]).is_err());
        assert!(pages.set_len(9 * PAGE_BYTES).is_err());
    }
}
