//! Merging levels on a disk that is nearly full.
//!
//! A step needs space for its new table before it frees the old tables, and only merging frees the
//! space of deleted rows. So steps shrink with the available space, which is known only roughly,
//! and shrink again after each step that ran out of space.
//!
//! What is absent: which levels are merged (`plan`).

use std::sync::atomic::Ordering;

use crate::store::Store;

/// The disk counts as nearly full below this much free space. Levels are then merged once their
/// size reaches a fraction of the free space.
const SCARCE_BYTES: u64 = 256 << 20;

/// A merge step writes at most 1/`ROOM_SHARE` of the available space. Its pages may take twice as
/// much, and the pages that it frees can be reused only by the step after the next.
const ROOM_SHARE: u64 = 8;

/// The smallest merge step writes 1/`SMALLEST_SHARE` of the target size of a table.
const SMALLEST_SHARE: u64 = 32;

/// Limits the size of merge steps, based on which earlier steps ran out of space.
#[derive(Debug, Default)]
pub(crate) struct StepRoom {
    /// Maximum bytes of a step, set after a larger step ran out of space.
    bytes_max: Option<u64>,
    /// The free disk space at the time when even the smallest step ran out of space.
    starved_at: Option<u64>,
}

impl Store {
    /// Sets whether the node refuses writes because its disk is full. It then needs more free space
    /// than the reserve to accept writes again, and levels are merged until it has that.
    pub fn set_disk_full(&self, is_full: bool) {
        self.redb().is_disk_full.store(is_full, Ordering::Relaxed);
    }

    /// Sets whether the disk is nearly full while a snapshot of the file system holds blocks of the
    /// file. Writing to a free page then takes new space, so these pages do not count as room.
    #[doc(hidden)]
    pub fn set_file_shared(&self, is_shared: bool) {
        self.redb().is_shared.store(is_shared, Ordering::Relaxed);
    }

    /// True if the disk is below its reserve, and a merge of table files waits for space. The journal should release its own
    /// reserve then.
    #[doc(hidden)]
    pub fn lacks_merge_space(&self) -> bool {
        self.redb().is_starved.load(Ordering::Relaxed)
            && self.free_bytes().is_some_and(|free| free < self.redb().options().free_bytes_min)
    }

    /// The space that must be left after a flush, because merges write table files before they free any.
    #[doc(hidden)]
    pub fn merge_space_bytes(&self) -> u64 {
        self.redb().files.store_id().map_or(0, |_| self.redb().options().free_bytes_min / 2)
    }

    pub(crate) fn is_file_shared(&self) -> bool {
        self.redb().is_shared.load(Ordering::Relaxed)
    }

    /// Merging in a shared file only takes space: it must be urgent, and never uses the reserve.
    pub(crate) fn may_merge(&self, is_urgent: bool) -> bool {
        !self.is_file_shared() || is_urgent && !self.redb().is_disk_full.load(Ordering::Relaxed)
    }

    /// If the disk is nearly full, returns the free bytes that the size of levels is compared with.
    /// Returns 0 when the space is below the reserve (plus a margin while the node refuses writes),
    /// so that everything is merged: a small level may hide more than its samples show.
    pub(crate) fn scarce_bytes(&self) -> Option<u64> {
        let (free, reserve) = (self.free_bytes()?, self.redb().options().free_bytes_min);
        let margin = if self.redb().is_disk_full.load(Ordering::Relaxed) { reserve / 2 } else { 0 };
        let is_full = free.saturating_add(self.reusable_bytes()) < reserve.saturating_add(margin);
        if is_full { Some(0) } else { Some(free).filter(|free| *free < SCARCE_BYTES) }
    }

    fn free_bytes(&self) -> Option<u64> {
        self.redb().file.space().map(|space| space.free)
    }
}

impl StepRoom {
    /// Maximum bytes that the next merge step may write; `None` if space is no concern.
    pub(crate) fn step_bytes(&self, store: &Store) -> Option<u64> {
        let piece_bytes = store.redb().options().piece_bytes;
        let room = store.scarce_bytes().and(store.free_bytes());
        let fitting = room.map(|free| free.saturating_add(store.reusable_bytes()) / ROOM_SHARE);
        let bytes = fitting.into_iter().chain(self.bytes_max).min()?;
        Some(bytes.min(piece_bytes).max(smallest(store)))
    }

    /// Records that a step had enough space. The limit grows only slowly, since a failure costs a
    /// reopening of the file.
    pub(crate) fn fitted(&mut self, store: &Store) {
        let grown = self.bytes_max.map(|bytes| bytes + bytes.div_ceil(4));
        self.bytes_max = grown.filter(|bytes| *bytes < store.redb().options().piece_bytes);
        self.starved_at = None;
        store.redb().is_starved.store(false, Ordering::Relaxed);
    }

    /// Records that a step limited to `step_bytes` ran out of space. Returns true if a smaller step
    /// can be tried.
    pub(crate) fn failed(&mut self, store: &Store, step_bytes: Option<u64>) -> bool {
        let tried = step_bytes.unwrap_or(store.redb().options().piece_bytes);
        self.bytes_max = Some((tried / 2).max(smallest(store)));
        // A smaller step would free no file.
        let is_starved =
            tried <= smallest(store) || step_bytes.is_some() && store.redb().writes_files();
        self.starved_at = is_starved.then(|| store.free_bytes().unwrap_or(0));
        store.redb().is_starved.store(is_starved && store.redb().writes_files(), Ordering::Relaxed);
        !is_starved
    }

    /// True if even the smallest step ran out of space.
    pub(crate) fn is_starved(&self) -> bool {
        self.starved_at.is_some()
    }

    /// True if the merge plan should be checked although no checkpoint has changed the levels:
    /// other files fill and free the disk too.
    pub(crate) fn should_check_merges(&self, store: &Store) -> bool {
        match self.starved_at {
            // On a volume that reports no size, only an attempt can tell.
            Some(before) => {
                store.free_bytes().is_some_and(|free| free > before || free == u64::MAX)
            }
            None => store.scarce_bytes().is_some(),
        }
    }
}

fn smallest(store: &Store) -> u64 {
    store.redb().options().piece_bytes.div_ceil(SMALLEST_SHARE)
}
