//! The layer between redb and the disk: counts written bytes, sorts writes by file offset and syncs
//! them in small pieces, and closes the file reliably.
//!
//! redb consumes a backend and closes it with the database. Since the store reopens the file after
//! a failed commit, it holds a function that opens a backend rather than the backend itself.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};
use prometheus::IntCounter;
use redb::{BackendError, StorageBackend};

use crate::store::metrics::StoreMetrics;

pub use crate::fs::OpenBackend;

/// State shared by all backends that a store opens one after another.
#[derive(Debug)]
pub(crate) struct FileIo {
    written_bytes: AtomicU64,
    file_bytes: AtomicU64,
    /// Highest known number of live bytes in this file.
    live_bytes_max: AtomicU64,
    refuses_writes: AtomicBool,
    /// The current backend, until it is closed.
    opened: Mutex<Option<Arc<Opened>>>,
    damage: Damage,
}

/// A backend that is closed exactly once.
pub(super) struct Opened {
    backend: Box<dyn StorageBackend>,
    is_closed: AtomicBool,
    /// Another file has replaced this backend's file, whose length is therefore no longer the
    /// length of the store's file.
    is_detached: AtomicBool,
    /// Held while data is written to the file, so that older data never overwrites newer data, and
    /// nothing is written after closing, when the file may have been opened again.
    writing: Mutex<()>,
}

impl Opened {
    pub(super) fn close(&self) -> io::Result<()> {
        if self.is_closed.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let _writing = self.writing.lock();
        self.backend.close()
    }

    fn check(&self) -> io::Result<()> {
        match self.is_closed.load(Ordering::Acquire) {
            true => Err(io::Error::other("this opening of the file is closed")),
            false => Ok(()),
        }
    }
}

impl fmt::Debug for Opened {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backend.fmt(formatter)
    }
}

/// Pages whose content does not match their checksum.
#[derive(Debug)]
struct Damage {
    /// Currently damaged pages, each with the checksum of its content.
    pages: Mutex<HashMap<u64, u32>>,
    /// True if `pages` is not empty, so that reads without damage cost one atomic load.
    are_any: AtomicBool,
    total: IntCounter,
    /// Value of `total` when the file was last opened.
    opened_at: AtomicU64,
}

impl FileIo {
    pub(crate) fn new(metrics: &StoreMetrics) -> FileIo {
        let total = metrics.damaged_pages_total.clone();
        let (pages, are_any, opened_at) = Default::default();
        let damage = Damage { pages, are_any, total, opened_at };
        let (written_bytes, file_bytes, live_bytes_max, refuses_writes) = Default::default();
        let opened = Mutex::default();
        FileIo { written_bytes, file_bytes, live_bytes_max, refuses_writes, opened, damage }
    }

    /// Refuses all writes to the file, or allows them again. Refusing keeps redb from making all
    /// commits durable when it closes a writable file.
    pub(crate) fn refuse_writes(&self, refuse: bool) {
        self.refuses_writes.store(refuse, Ordering::Release);
    }

    /// Closes the backend if redb did not. After a panic while closing, open read transactions
    /// would otherwise keep the backend alive, and with it the lock on the file.
    pub(crate) fn close(&self) -> io::Result<()> {
        self.opened.lock().take().map_or(Ok(()), |opened| opened.close())
    }

    /// Takes the backend of a file that was replaced, so that the next opening does not close it.
    pub(super) fn detach(&self) -> Option<Arc<Opened>> {
        self.opened
            .lock()
            .take()
            .inspect(|opened| opened.is_detached.store(true, Ordering::Relaxed))
    }

    /// Records that `page` has the wrong checksum `found`. Returns true if the damage is new, and
    /// false if the same wrong content was seen before.
    pub(crate) fn note_damage(&self, page: u64, found: u32) -> bool {
        let mut pages = self.damage.pages.lock();
        let is_new = pages.insert(page, found) != Some(found);
        self.damage.are_any.store(true, Ordering::Release);
        drop(pages);
        if is_new {
            self.damage.total.inc();
        }
        is_new
    }

    /// Records that a page is intact or was rewritten. Later damage of that page counts as new.
    pub(crate) fn note_sound(&self, page: u64) {
        if self.has_damaged_pages() {
            let mut pages = self.damage.pages.lock();
            pages.remove(&page);
            self.damage.are_any.store(!pages.is_empty(), Ordering::Release);
        }
    }

    /// True if some page is known to be damaged now.
    pub(crate) fn has_damaged_pages(&self) -> bool {
        self.damage.are_any.load(Ordering::Acquire)
    }

    /// Number of times that new damage of a page was found.
    pub(crate) fn damaged_pages(&self) -> u64 {
        self.damage.total.get()
    }

    /// Records that the file was opened: either the pages leading to its tables are intact, or no
    /// commit is allowed. Damage found from now on may be in redb's cache.
    pub(crate) fn opened(&self) {
        self.damage.opened_at.store(self.damaged_pages(), Ordering::Release);
    }

    /// False if damaged pages were found since the file was opened. They may be in redb's cache,
    /// and a commit would write them with valid checksums. The file must be reopened.
    pub(crate) fn is_cache_sound(&self) -> bool {
        self.damage.opened_at.load(Ordering::Acquire) == self.damaged_pages()
    }

    /// Updates the highest number of live bytes.
    pub(crate) fn note_live_bytes(&self, live_bytes: u64) {
        self.live_bytes_max.fetch_max(live_bytes, Ordering::Relaxed);
    }

    /// Highest number of live bytes since the file was opened or replaced.
    pub(crate) fn live_bytes_max(&self) -> u64 {
        self.live_bytes_max.load(Ordering::Relaxed)
    }

    /// Resets the peak of live bytes and the damaged pages, after a new file has replaced the old
    /// one.
    pub(crate) fn replaced(&self) {
        self.live_bytes_max.store(0, Ordering::Relaxed);
        let mut pages = self.damage.pages.lock();
        pages.clear();
        self.damage.are_any.store(false, Ordering::Release);
    }

    /// Bytes written since the store was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Length of the file, as last set or read.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }
}

/// Number of written bytes after which the backend calls fsync, even if redb does not request it.
/// The journal's fsyncs, and with them all client writes, wait for whatever the disk is writing;
/// behind the tens of megabytes of a checkpoint, that wait was a fifth of a second. Half a MiB was
/// too little: large checkpoints took so long that writes had to wait for memory.
const UNSYNCED_BYTES_MAX: usize = 2 << 20;

/// Maximum bytes buffered in memory until the next sync; enough for most of a typical commit.
const HELD_BYTES_MAX: usize = 32 << 20;

/// Maximum size of a single write. Adjacent pages are coalesced up to this size.
const RUN_BYTES_MAX: usize = 256 << 10;

/// A backend that counts written bytes, sorts writes by file offset, and syncs them in small
/// pieces.
///
/// redb writes its pages in arbitrary order. They are buffered here until redb requests a sync: if
/// they were written as they come and synced in pieces, each page would be a separate disk request.
pub(crate) struct MeteredBackend {
    opened: Arc<Opened>,
    file_io: Arc<FileIo>,
    held: RwLock<Held>,
    held_bytes_max: usize,
    /// Why a write or sync failed. Kept because the operating system reports the failure only once,
    /// and may drop the data that it could not write.
    failed: OnceLock<io::ErrorKind>,
}

/// Buffered writes that wait for the next sync, by offset. Pieces do not overlap.
#[derive(Default)]
struct Held {
    pieces: BTreeMap<u64, Arc<[u8]>>,
    bytes: usize,
}

impl Held {
    /// The pieces that overlap `bytes` from `offset` on.
    fn overlapping(&self, offset: u64, bytes: usize) -> impl Iterator<Item = (u64, &Arc<[u8]>)> {
        let before = self.pieces.range(..offset).next_back();
        let before = before.filter(move |(at, piece)| **at + piece.len() as u64 > offset);
        let inside = self.pieces.range(offset..offset + bytes as u64);
        before.into_iter().chain(inside).map(|(at, piece)| (*at, piece))
    }

    /// The first run of contiguous pieces, and its offset; `None` if no more than `bytes_max` are
    /// buffered.
    fn first_run(&self, bytes_max: usize) -> Option<(u64, Vec<Arc<[u8]>>)> {
        if self.bytes <= bytes_max {
            return None;
        }
        let start = *self.pieces.first_key_value()?.0;
        let (mut run, mut end) = (Vec::new(), start);
        for (at, piece) in &self.pieces {
            if *at != end || end - start >= RUN_BYTES_MAX as u64 {
                break;
            }
            end += piece.len() as u64;
            run.push(piece.clone());
        }
        Some((start, run))
    }

    /// Drops the buffered data from offset `len` on, because the file is being truncated.
    fn cut(&mut self, len: u64) {
        while let Some((at, piece)) = self.pieces.last_key_value() {
            let (at, piece) = (*at, piece.clone());
            if at + piece.len() as u64 <= len {
                return;
            }
            self.remove(at);
            if at < len {
                let kept: Arc<[u8]> = piece[..(len - at) as usize].into();
                self.bytes += kept.len();
                self.pieces.insert(at, kept);
            }
        }
    }

    fn remove(&mut self, at: u64) {
        if let Some(piece) = self.pieces.remove(&at) {
            self.bytes -= piece.len();
        }
    }
}

impl MeteredBackend {
    pub(crate) fn new(backend: Box<dyn StorageBackend>, file_io: Arc<FileIo>) -> MeteredBackend {
        let (is_closed, is_detached, writing) = Default::default();
        let opened = Arc::new(Opened { backend, is_closed, is_detached, writing });
        let before = file_io.opened.lock().replace(opened.clone());
        if let Some(Err(error)) = before.map(|before| before.close()) {
            tracing::warn!(%error, "closing the store file failed");
        }
        let (held, failed) = Default::default();
        MeteredBackend { opened, file_io, held, held_bytes_max: HELD_BYTES_MAX, failed }
    }

    /// Buffers no more than the store caches, since a small cache means that memory is short.
    pub(crate) fn for_cache(mut self, cache_bytes: usize) -> MeteredBackend {
        self.held_bytes_max = cache_bytes.clamp(2 * UNSYNCED_BYTES_MAX, HELD_BYTES_MAX);
        self
    }

    /// Fails if the file is closed, writes are refused, or an earlier write or sync failed. After a
    /// failed sync nothing counts as durable, even if later syncs succeed. The backend enforces
    /// that because redb ignores the errors of some of its writes.
    fn check(&self) -> io::Result<()> {
        self.opened.check()?;
        if self.file_io.refuses_writes.load(Ordering::Acquire) {
            return Err(io::Error::other("writes that are not durable are being discarded"));
        }
        match self.failed.get() {
            Some(kind) => {
                Err(io::Error::new(*kind, "an earlier write or sync of this file has failed"))
            }
            None => Ok(()),
        }
    }

    /// Writes buffered data in offset order until at most `bytes_max` are left, and syncs it in
    /// pieces. The caller holds the lock [`Opened::writing`].
    fn write_held(&self, bytes_max: usize, _writing: &MutexGuard<'_, ()>) -> io::Result<()> {
        let mut unsynced = 0;
        let mut joined = Vec::new();
        loop {
            let Some((start, run)) = self.held.read().first_run(bytes_max) else { return Ok(()) };
            joined.clear();
            run.iter().for_each(|piece| joined.extend_from_slice(piece));
            self.opened.check()?;
            self.opened.backend.write(start, &joined)?;
            // Readers find the data in the file from now on. Remove it from the buffer, except for
            // pieces that were overwritten meanwhile.
            let mut held = self.held.write();
            let mut at = start;
            for piece in run {
                if held.pieces.get(&at).is_some_and(|now| Arc::ptr_eq(now, &piece)) {
                    held.remove(at);
                }
                at += piece.len() as u64;
            }
            let has_more = !held.pieces.is_empty();
            drop(held);
            unsynced += joined.len();
            if unsynced >= UNSYNCED_BYTES_MAX && has_more {
                self.opened.backend.sync_data()?;
                unsynced = 0;
            }
        }
    }

    fn note(&self, result: io::Result<()>) -> io::Result<()> {
        if let Err(error) = &result {
            self.failed.get_or_init(|| error.kind());
        }
        result
    }
}

impl fmt::Debug for MeteredBackend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.opened.fmt(formatter)
    }
}

impl StorageBackend for MeteredBackend {
    fn len(&self) -> io::Result<u64> {
        let len = self.opened.backend.len()?;
        if !self.opened.is_detached.load(Ordering::Relaxed) {
            self.file_io.file_bytes.store(len, Ordering::Relaxed);
        }
        Ok(len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let overlapping = |held: &Held| -> Vec<(u64, Arc<[u8]>)> {
            let pieces = held.overlapping(offset, out.len());
            pieces.map(|(at, piece)| (at, piece.clone())).collect()
        };
        let held = overlapping(&self.held.read());
        match &held[..] {
            [(at, piece)] if *at == offset && piece.len() == out.len() => {
                out.copy_from_slice(piece)
            }
            held => {
                self.opened.backend.read(offset, out)?;
                for (at, piece) in held {
                    let (from, to) = (offset.max(*at), *at + piece.len() as u64);
                    let to = to.min(offset + out.len() as u64);
                    let part = &piece[(from - at) as usize..(to - at) as usize];
                    out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
                }
            }
        }
        // Check again after reading: the file may have been reopened in the meantime, and written
        // at this offset.
        self.opened.check()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check()?;
        let _writing = self.opened.writing.lock();
        self.held.write().cut(len);
        self.opened.backend.set_len(len)?;
        self.file_io.file_bytes.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.check()?;
        let writing = self.opened.writing.lock();
        let written = self.write_held(0, &writing);
        self.note(written.and_then(|()| self.opened.backend.sync_data()))?;
        drop(writing);
        // A sync of another thread may have failed in the meantime.
        self.check()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check()?;
        self.file_io.written_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        let mut held = self.held.write();
        let is_apart = held
            .overlapping(offset, data.len())
            .all(|(at, piece)| at == offset && piece.len() == data.len());
        if is_apart {
            held.remove(offset);
            held.bytes += data.len();
            held.pieces.insert(offset, data.into());
        }
        let is_full = held.bytes > self.held_bytes_max;
        drop(held);
        if !is_apart {
            // This write partly overlaps buffered data, because redb has split or joined pages
            // since the last sync. Flush the buffer and write directly.
            let writing = self.opened.writing.lock();
            let written = self.write_held(0, &writing);
            return self.note(written.and_then(|()| self.opened.backend.write(offset, data)));
        }
        if is_full {
            // Flush only one piece, to keep the delay short: reading threads also write when redb's
            // cache is full.
            let writing = self.opened.writing.lock();
            return self.note(self.write_held(self.held_bytes_max - UNSYNCED_BYTES_MAX, &writing));
        }
        Ok(())
    }

    fn close(&self) -> io::Result<()> {
        self.opened.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.opened.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.opened.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.opened.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.opened.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.opened.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.opened.backend.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    /// Counts the bytes written before each sync, and records all writes. A sync of more than 3 MiB fails.
    #[derive(Clone, Debug)]
    struct Disk(Arc<Mutex<Vec<u64>>>, Arc<Mutex<Vec<(u64, usize)>>>);

    fn open() -> (Disk, MeteredBackend) {
        let disk = Disk(Arc::new(Mutex::new(vec![0])), Arc::default());
        let file_io = Arc::new(FileIo::new(&StoreMetrics::new()));
        (disk.clone(), MeteredBackend::new(Box::new(disk), file_io))
    }

    impl StorageBackend for Disk {
        fn len(&self) -> io::Result<u64> {
            Ok(0)
        }

        fn read(&self, _offset: u64, _out: &mut [u8]) -> io::Result<()> {
            Ok(())
        }

        fn set_len(&self, _len: u64) -> io::Result<()> {
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            let mut synced = self.0.lock();
            let is_too_much = synced.last().unwrap() > &(3 << 20);
            synced.push(0);
            if is_too_much { Err(io::Error::other("too much")) } else { Ok(()) }
        }

        fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            self.1.lock().push((offset, data.len()));
            *self.0.lock().last_mut().unwrap() += data.len() as u64;
            Ok(())
        }
    }

    #[test]
    fn the_disk_never_has_much_to_write_at_once() {
        let (disk, backend) = open();
        let page = vec![0; 256 << 10];
        (0..20).for_each(|at| backend.write(at * page.len() as u64, &page).unwrap());
        backend.sync_data().unwrap();
        assert_eq!(*disk.0.lock(), [2 << 20, 2 << 20, 1 << 20, 0]);
    }

    /// Simulates redb's unordered writes: every 131st page, wrapping around.
    #[test]
    fn pages_are_written_in_the_order_of_the_file_and_together() {
        let (disk, backend) = open();
        let page = vec![0; 4 << 10];
        (0..1000).for_each(|n| backend.write(n * 131 % 1000 * (4 << 10), &page).unwrap());
        backend.sync_data().unwrap();
        let mut end = 0;
        for (offset, bytes) in disk.1.lock().iter() {
            assert_eq!(*offset, end);
            end += *bytes as u64;
        }
        assert_eq!((end, disk.1.lock().len()), (1000 * (4 << 10), 16), "a quarter MiB at a time");
    }

    #[test]
    fn a_large_commit_is_written_while_it_grows() {
        let (disk, backend) = open();
        let page = vec![0; 256 << 10];
        (0..160).rev().for_each(|at| backend.write(at * page.len() as u64, &page).unwrap());
        let written = disk.0.lock().clone();
        assert!((8 << 20..=10 << 20).contains(&written.iter().sum::<u64>()), "{written:?}");
        backend.sync_data().unwrap();
        let written = disk.0.lock().clone();
        assert_eq!(written.iter().sum::<u64>(), 40 << 20);
    }

    /// redb ignores errors of some of its writes, so the next commit must fail.
    #[test]
    fn after_a_failed_sync_nothing_succeeds_any_more() {
        let (disk, backend) = open();
        backend.write(0, &vec![0; 4 << 20]).unwrap();
        assert!(backend.sync_data().is_err());
        assert!(backend.sync_data().is_err() && backend.write(0, b"more").is_err());
        assert_eq!(disk.0.lock().len(), 2, "the disk receives no further request");
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write { at: usize, len: usize, fill: u8 },
        Read { at: usize, len: usize },
        Resize(usize),
        Sync,
    }

    const FILE_BYTES: usize = 64;

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let place = || (0..FILE_BYTES, 1..FILE_BYTES / 4);
        let within = |at: usize, len: usize| len.min(FILE_BYTES - at);
        let step = prop_oneof![
            // Whole pages of two sizes, because redb splits and joins its pages.
            6 => (0..8usize, prop_oneof![Just(8usize), Just(16)], any::<u8>())
                .prop_map(move |(page, len, fill)| Step::Write { at: page * 8, len: within(page * 8, len), fill }),
            1 => (place(), any::<u8>())
                .prop_map(move |((at, len), fill)| Step::Write { at, len: within(at, len), fill }),
            6 => place().prop_map(move |(at, len)| Step::Read { at, len: within(at, len) }),
            1 => (0..=FILE_BYTES).prop_map(Step::Resize),
            1 => Just(Step::Sync),
        ];
        prop::collection::vec(step, 0..60)
    }

    proptest! {
        #[test]
        fn what_was_written_is_read_whether_it_is_held_or_not(steps in steps()) {
            let file = Arc::new(InMemoryBackend::new());
            let file_io = Arc::new(FileIo::new(&StoreMetrics::new()));
            let backend = MeteredBackend::new(Box::new(Shared(file.clone())), file_io);
            backend.set_len(FILE_BYTES as u64).unwrap();
            let mut model = vec![0; FILE_BYTES];
            for step in steps {
                match step {
                    Step::Write { at, len, fill } if at + len <= model.len() => {
                        let data: Vec<u8> = (0..len).map(|n| fill.wrapping_add(n as u8)).collect();
                        backend.write(at as u64, &data).unwrap();
                        model[at..at + len].copy_from_slice(&data);
                    }
                    Step::Read { at, len } if at + len <= model.len() => {
                        let mut found = vec![0; len];
                        backend.read(at as u64, &mut found).unwrap();
                        prop_assert_eq!(&found, &model[at..at + len]);
                    }
                    Step::Write { .. } | Step::Read { .. } => {}
                    Step::Resize(len) => {
                        backend.set_len(len as u64).unwrap();
                        model.resize(len, 0);
                    }
                    Step::Sync => backend.sync_data().unwrap(),
                }
            }
            backend.sync_data().unwrap();
            let mut found = vec![0; model.len()];
            file.read(0, &mut found).unwrap();
            prop_assert_eq!(found, model);
        }
    }

    #[derive(Debug)]
    struct Shared(Arc<InMemoryBackend>);

    impl StorageBackend for Shared {
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
            self.0.read(offset, out)
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            self.0.set_len(len)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            self.0.write(offset, data)
        }
    }
}
