//! Giving the space of deleted rows back while the store is in use.
//!
//! redb writes every change to free pages and returns space to the file system only from the end of
//! the file, so the file keeps the size of its largest content. After many deletions the content is
//! copied into a new file, which replaces the old one. redb could also move pages within the file,
//! but in one-phase commits: interrupted, they leave pages without their checksums
//! (`page_checksums`).
//!
//! Invariants:
//!
//! * The new file replaces the old one only if it is complete and synced, has the same records, and
//!   nothing was committed since the copy began. So both have the same rows, and a crash may leave either.
//! * Nothing is committed to the old file once the new one may have its name.
//! * A file with any known damage is not copied: a damaged page would get a valid checksum.
//! * Readers neither wait nor fail: the old file stays open for those that began in it (`replaced`).
//!
//! What is absent: when to try it (`checkpoint::compaction`), and how rows are copied (`rewrite_file`).

use std::sync::Arc;

use redb::Database;

use super::oversized::{FileSize, is_oversized};
use super::rewrite_file::{self, CopyError, Slices};
use crate::store::StoreOptions;
use crate::store::error::{StoreError, guarded};
use crate::store::file::read_snapshot::ReadSnapshot;
use crate::store::file::replaced::ReplacedFile;
use crate::store::file::{DatabaseHandle, RedbFile, catalog, create};

/// Bytes of rows in one commit of the copy. A checkpoint or a shutdown waits for no more than these.
const SLICE_BYTES_MAX: usize = 2 << 20;

/// The new file is only appended to, and its cache comes on top of the store's memory.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// A row takes up to this many times its bytes in pages.
const PAGES_PER_BYTE: u64 = 2;

/// How an attempt to compact the file has ended.
#[derive(Debug)]
pub(crate) enum Compacted {
    /// The new file is in use.
    Done,
    /// The copy gave way to other work, or could not be written. Nothing has changed.
    Postponed,
    /// Rows are damaged. Nothing has changed.
    Refused,
    /// The disk failed under the store's file, which must be reopened next.
    Failed(StoreError),
}

impl RedbFile {
    /// The size of the file, if it is sound and much larger than its content.
    pub(crate) fn oversized(&self) -> Option<FileSize> {
        let (length, bytes_min) = (self.file_bytes(), self.options.compact_file_bytes_min);
        if length <= bytes_min || !self.is_sound() {
            return None;
        }
        // The file grows by doubling, and takes no blocks before they are written.
        let taken_bytes = self.file.space().map_or(length, |space| space.taken.min(length));
        let live_bytes = self.snapshot().states().map(|state| state.bytes).sum();
        is_oversized(taken_bytes, live_bytes, bytes_min)
            .then_some(FileSize { taken_bytes, live_bytes })
    }

    /// True if a copy of a file of this size may begin now.
    pub(crate) fn may_compact(&self, size: FileSize) -> bool {
        self.may_copy(size.live_bytes * PAGES_PER_BYTE)
    }

    /// Pinned rows would keep the old file on the disk beside the new one, for as long as a backup takes.
    fn may_copy(&self, bytes: u64) -> bool {
        let needed = self.options.free_bytes_min.saturating_add(bytes);
        !self.is_pinned() && self.file.space().is_none_or(|space| space.free >= needed)
    }

    fn is_sound(&self) -> bool {
        self.health.damaged_pages() == 0 && !self.health.any_shard_damaged()
    }

    /// Copies the content into a new file that replaces this one, as long as `is_wanted`, which is asked before
    /// each slice. Tables that no record refers to are left out: no import may be under way.
    pub(crate) fn compact(&self, is_wanted: &dyn Fn() -> bool) -> Compacted {
        let snapshot = self.snapshot();
        let goes_on = || is_wanted() && self.may_copy(SLICE_BYTES_MAX as u64 * PAGES_PER_BYTE);
        if let Err(error) = self.write_copy(&snapshot, &goes_on) {
            return outcome_of(error);
        }
        let mut handle = self.handle.lock();
        let is_writable = handle.database.is_some() && handle.confirmed && !handle.has_failed;
        let is_unchanged = is_writable && Arc::ptr_eq(&snapshot, &self.snapshot());
        if !is_unchanged || !self.is_sound() || self.is_pinned() {
            create::discard_sibling(&*self.file);
            return if self.is_sound() { Compacted::Postponed } else { Compacted::Refused };
        }
        match self.swap(&mut handle, &snapshot) {
            Ok(()) => Compacted::Done,
            Err(error) => {
                // It is unknown which file has the name, and whether that is durable.
                (handle.confirmed, handle.has_failed) = (false, true);
                create::discard_sibling(&*self.file);
                Compacted::Failed(error)
            }
        }
    }

    /// Writes the new file beside this one; removes it after an error.
    fn write_copy(
        &self,
        snapshot: &ReadSnapshot,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), CopyError> {
        let cache_bytes = self.options.cache_bytes.min(CACHE_BYTES_MAX);
        let options = StoreOptions { cache_bytes, ..self.options };
        let slices = Slices { bytes_max: SLICE_BYTES_MAX, goes_on };
        let copied = create::write_sibling(&*self.file, options, |database, _| {
            let copied = rewrite_file::copy_all(snapshot, database, slices, &self.metrics);
            Ok(copied.and_then(|()| check_records(snapshot, database)))
        });
        let copied = copied.map_err(CopyError::WriteFailed)?;
        copied.inspect_err(|_| create::discard_sibling(&*self.file))
    }

    /// Gives the new file the store's name and opens it. `last`: the newest snapshot of the old one.
    fn swap(&self, handle: &mut DatabaseHandle, last: &ReadSnapshot) -> Result<(), StoreError> {
        create::put_in_place(&*self.file, false)?;
        let mut readers = std::mem::take(&mut *self.superseded.lock());
        readers.push(Arc::downgrade(&last.transaction));
        let replaced = |database| ReplacedFile::new(database, &self.file_io, readers);
        handle.replaced = handle.database.take().map(replaced);
        self.file_io.replaced();
        self.open_again(handle)?;
        self.show_sizes();
        Ok(())
    }

    /// Closes the replaced file once its last reader has ended, which returns its space. True while it is open.
    pub(crate) fn close_replaced(&self) -> bool {
        let mut handle = self.handle.lock();
        handle.replaced.take_if(|replaced| !replaced.has_readers());
        handle.replaced.is_some()
    }
}

/// Reads the records of the new file as a start would: after the swap there is no way back.
fn check_records(old: &ReadSnapshot, new: &Database) -> Result<(), CopyError> {
    let loaded =
        guarded("read the shards", || catalog::load(new)).map_err(CopyError::WriteFailed)?;
    let is_same = loaded.damaged.is_empty()
        && loaded.states.len() == old.states().count()
        && loaded.states.iter().all(|state| old.state(state.group) == Some(state));
    is_same.then_some(()).ok_or_else(|| CopyError::Lost("the copy has other records".to_owned()))
}

fn outcome_of(error: CopyError) -> Compacted {
    match error {
        CopyError::Interrupted => Compacted::Postponed,
        CopyError::WriteFailed(error) => {
            tracing::warn!(%error, "a compacted copy of the store's file could not be written");
            Compacted::Postponed
        }
        CopyError::Lost(what) => {
            tracing::warn!(what, "the store's file is damaged and was not compacted");
            Compacted::Refused
        }
        // redb refuses all reads after a page that could not be read.
        CopyError::ReadFailed(error) => Compacted::Failed(error),
    }
}
