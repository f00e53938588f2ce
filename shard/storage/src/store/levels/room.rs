//! Merging levels on a disk that is nearly full.
//!
//! A step needs room for its new table before it frees the old ones, and only merging frees the space of deleted rows. So
//! steps become smaller with the room, which is known only roughly, and again after each one that has not fitted.
//!
//! What is absent: which levels are merged (`plan`).

use std::sync::atomic::Ordering;

use crate::store::Store;

/// With less free space on the disk, levels are merged once they have a part of it.
const SCARCE_BYTES: u64 = 256 << 20;

/// A step writes at most one part in this many of the room. Its pages may take twice as much, and those that it frees can
/// be used only by the step after the next.
const ROOM_SHARE: u64 = 8;

/// The smallest step writes one part in this many of a usual table.
const SMALLEST_SHARE: u64 = 32;

/// What earlier steps have shown about the room.
#[derive(Debug, Default)]
pub(crate) struct StepRoom {
    /// The most bytes of a step, since a larger one has not fitted.
    bytes_max: Option<u64>,
    /// The free space with which not even the smallest step has fitted.
    starved_at: Option<u64>,
}

impl Store {
    /// Sets whether the node refuses writes because its disk is full. It then needs more room than the reserve to accept them
    /// again, and levels are merged until it has that.
    pub fn set_disk_full(&self, is_full: bool) {
        self.redb().is_disk_full.store(is_full, Ordering::Relaxed);
    }

    /// If the disk is nearly full: the free bytes that levels are compared with. None count as free while the node is
    /// refusing writes, so that everything is merged: a small level may hide more than its samples say.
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
    /// The most bytes that the next step writes; `None` if space is no concern.
    pub(crate) fn step_bytes(&self, store: &Store) -> Option<u64> {
        let piece_bytes = store.redb().options().piece_bytes;
        let room = store.scarce_bytes().and(store.free_bytes());
        let fitting = room.map(|free| free.saturating_add(store.reusable_bytes()) / ROOM_SHARE);
        let bytes = fitting.into_iter().chain(self.bytes_max).min()?;
        Some(bytes.min(piece_bytes).max(smallest(store)))
    }

    /// A step has fitted. The next ones grow slowly, since a failure costs a reopening of the file.
    pub(crate) fn fitted(&mut self, store: &Store) {
        let grown = self.bytes_max.map(|bytes| bytes + bytes.div_ceil(4));
        self.bytes_max = grown.filter(|bytes| *bytes < store.redb().options().piece_bytes);
        self.starved_at = None;
    }

    /// A step that was allowed `step_bytes` has found no space. True if a smaller one can be tried.
    pub(crate) fn failed(&mut self, store: &Store, step_bytes: Option<u64>) -> bool {
        let tried = step_bytes.unwrap_or(store.redb().options().piece_bytes);
        self.bytes_max = Some((tried / 2).max(smallest(store)));
        let is_starved = tried <= smallest(store);
        self.starved_at = is_starved.then(|| store.free_bytes().unwrap_or(0));
        !is_starved
    }

    /// True if not even the smallest step has fitted.
    pub(crate) fn is_starved(&self) -> bool {
        self.starved_at.is_some()
    }

    /// True if levels should be looked at although no checkpoint has changed them: others fill and free the disk too.
    pub(crate) fn calls_for_a_look(&self, store: &Store) -> bool {
        match self.starved_at {
            Some(before) => store.free_bytes().is_some_and(|free| free > before),
            None => store.scarce_bytes().is_some(),
        }
    }
}

fn smallest(store: &Store) -> u64 {
    store.redb().options().piece_bytes.div_ceil(SMALLEST_SHARE)
}
