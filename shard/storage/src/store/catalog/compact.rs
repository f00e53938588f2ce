//! Online compaction of the store's file: returns the space of deleted rows to the disk while the
//! store is in use.
//!
//! redb writes every change to free pages and returns space to the file system only from the end of
//! the file, so the file stays at its peak size. After many deletions the content is copied into a
//! new file, which replaces the old one. redb could also move pages within the file, but only in
//! one-phase commits, which leave pages without their checksums if they are interrupted
//! (`page_checksums`).
//!
//! Invariants:
//!
//! * The new file replaces the old one only if it is complete and synced, has the same records, and
//!   nothing was committed since its last step began. So both have the same rows, and a crash may
//!   leave either.
//! * Nothing is committed to the old file once the new file may have taken its name.
//! * A copy is discarded when the old file is reopened, which follows every failure.
//! * A file with any known damage is not copied: a damaged page would get a valid checksum.
//! * Readers neither wait nor fail: the old file stays open for readers that began in it
//!   (`replaced`).
//!
//! What is absent: when to compact (`checkpoint::compaction`), and how rows are copied
//! (`file_copy`).

use std::sync::Arc;

use super::file_copy::FileCopy;
use super::oversized::{FileSize, is_oversized};
use super::rewrite_file::CopyError;
use super::{DatabaseHandle, RedbFile, create};
use crate::store::database::replaced::ReplacedFile;
use crate::store::error::StoreError;
use crate::store::snapshot::ReadSnapshot;

/// Worst-case ratio of the page bytes that a row occupies to its own bytes.
const PAGES_PER_BYTE: u64 = 2;

/// Each commit writes redb's map of the whole length, holes included. So a file counts as taking 1/`LENGTH_SHARE` of its
/// length at least.
const LENGTH_SHARE: u64 = 4;

/// Outcome of one step of compacting the file.
#[derive(Debug)]
pub(crate) enum Compacted {
    /// Further steps have to follow.
    Partly,
    /// The new file is in use.
    Done,
    /// The copy could not be written or used, and is removed. Nothing has changed.
    Postponed,
    /// The file has damaged rows and is not compacted. Nothing has changed.
    Refused,
    /// The disk failed under the store's file, which must be reopened next.
    Failed(StoreError),
}

impl RedbFile {
    /// The size of the file, if it is undamaged and much larger than its content.
    pub(crate) fn oversized(&self) -> Option<FileSize> {
        let bytes_min = self.options.compact_file_bytes_min;
        if self.file_bytes() <= bytes_min || !self.is_sound() {
            return None;
        }
        Some(self.size()).filter(|size| is_oversized(size.taken_bytes, size.live_bytes, bytes_min))
    }

    fn size(&self) -> FileSize {
        // The file is sparse: it grows by doubling, and takes no blocks before they are written.
        let length = self.file_bytes();
        let taken_bytes = self
            .file
            .space()
            .map_or(length, |space| space.taken.clamp(length / LENGTH_SHARE, length));
        let live_bytes = self.snapshot().redb_live_bytes();
        FileSize { taken_bytes, live_bytes }
    }

    /// True if the disk has space for a copy of `bytes` of rows, besides its reserve. A small copy
    /// may use the reserve: free pages inside the file are of no use to the journal or to
    /// snapshots, and only a compaction returns them to the disk.
    pub(crate) fn has_space_for(&self, bytes: u64) -> bool {
        let reserve = self.options.free_bytes_min;
        let is_small = self.size().live_bytes * PAGES_PER_BYTE < reserve / 2;
        let needed = (bytes * PAGES_PER_BYTE).saturating_add(if is_small { 1 } else { reserve });
        self.file.space().is_none_or(|space| space.free >= needed)
    }

    fn is_sound(&self) -> bool {
        self.health.damaged_pages() == 0 && !self.health.any_shard_damaged()
    }

    /// True between the first and the last step of a compaction.
    pub(crate) fn is_compacting(&self) -> bool {
        self.copy.lock().is_some()
    }

    /// The reason why the compaction in progress should be abandoned, if there is one.
    pub(crate) fn compaction_obstacle(&self) -> Option<&'static str> {
        let copy = self.copy.lock();
        let copy = copy.as_ref()?;
        let size = self.size();
        let obstacles = [
            (self.is_stopping(), "the store is shutting down"),
            (!self.is_sound(), "the file is damaged"),
            (!self.has_space_for(copy.step_bytes()), "the disk is nearly full"),
            (size.is_refilled(), "new rows have taken the unused space"),
            (copy.is_wasteful(size.live_bytes), "too many rows have changed meanwhile"),
        ];
        obstacles.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
    }

    /// Runs the first or the next step of copying the file; after the last step the copy replaces
    /// this file. Tables that no record refers to are left out, so no import may be in progress.
    pub(crate) fn compact(&self) -> Compacted {
        // Hold the lock to the end, so that nothing is committed after the snapshot.
        let mut handle = self.handle.lock();
        let snapshot = self.snapshot();
        let is_writable = handle.database.is_some() && handle.confirmed && !handle.has_failed;
        let outcome = match is_writable.then(|| self.copy_step(&snapshot)) {
            Some(Ok(false)) => return Compacted::Partly,
            Some(Ok(true)) if !self.is_sound() => Compacted::Refused,
            Some(Ok(true)) => return self.use_copy(&mut handle, &snapshot),
            Some(Err(error)) => outcome_of(error),
            None => Compacted::Postponed,
        };
        self.discard_copy();
        create::discard_sibling(&*self.file);
        outcome
    }

    /// Runs one step of the copy. Returns true if the copy is now complete and closed.
    fn copy_step(&self, snapshot: &Arc<ReadSnapshot>) -> Result<bool, CopyError> {
        let mut slot = self.copy.lock();
        let copy = match slot.take() {
            Some(copy) => copy,
            None => FileCopy::begin(&*self.file, self.options).map_err(CopyError::WriteFailed)?,
        };
        let is_current = slot.insert(copy).step(snapshot)?;
        // Do not finish while rows are pinned: they would keep the old file on the disk beside the
        // new one, for as long as a backup takes.
        match slot.take_if(|_| is_current && !self.is_pinned()) {
            Some(copy) => copy.complete(snapshot, self.files.store_id()).map(|()| true),
            None => Ok(false),
        }
    }

    fn use_copy(&self, handle: &mut DatabaseHandle, last: &ReadSnapshot) -> Compacted {
        match self.swap(handle, last) {
            Ok(()) => Compacted::Done,
            Err(error) => {
                // After a failed swap it is unknown which file has the store's name, and whether
                // the rename is durable.
                (handle.confirmed, handle.has_failed) = (false, true);
                create::discard_sibling(&*self.file);
                Compacted::Failed(error)
            }
        }
    }

    /// Gives the new file the store's name and opens it. `last`: the newest snapshot of the old
    /// file.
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

    /// Closes the replaced file once its last reader has ended, which frees its space. Returns true
    /// while the file is still open.
    pub(crate) fn close_replaced(&self) -> bool {
        let mut handle = self.handle.lock();
        handle.replaced.take_if(|replaced| !replaced.has_readers());
        handle.replaced.is_some()
    }
}

fn outcome_of(error: CopyError) -> Compacted {
    match error {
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
