//! The space that the store takes, can reuse, and is about to need.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::RedbFile;
use crate::store::database::location::Space;
use crate::store::record::{ShardState, is_gift};

impl RedbFile {
    /// See [`Store::live_bytes`](crate::store::Store::live_bytes).
    pub(crate) fn live_bytes(&self) -> u64 {
        self.snapshot().redb_live_bytes() + self.files.uses().sizes().live_bytes
    }

    /// See [`Store::reusable_bytes`](crate::store::Store::reusable_bytes).
    pub(crate) fn reusable_bytes(&self) -> u64 {
        if self.is_shared.load(Ordering::Relaxed) {
            return 0;
        }
        let peak = self.file_io.live_bytes_max();
        // Cap the peak at the file's size: space that was truncated from its end already counts as free disk space.
        let within = |Space { taken, .. }| peak.clamp(taken / 2, taken);
        self.file.space().map_or(peak, within).saturating_sub(self.snapshot().redb_live_bytes())
    }

    /// See [`Store::unwritten_bytes`](crate::store::Store::unwritten_bytes).
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        let unmerged = u64::try_from(self.metrics.memtables.unmerged_bytes.get()).unwrap_or(0);
        let Some((before, memory)) = *self.writing.lock() else { return unmerged };
        let grown = self.growth_mark().map_or(0, |now| now.saturating_sub(before));
        unmerged.saturating_sub(grown.min(memory))
    }

    /// A number that rises by the disk space that a checkpoint takes.
    pub(crate) fn growth_mark(&self) -> Option<u64> {
        Some(self.file.space()?.taken + self.metrics.files.written_bytes_total.get())
    }

    /// Updates the metrics of the store's size.
    pub(crate) fn show_sizes(&self) {
        let snapshot = self.snapshot();
        self.file_io.note_live_bytes(snapshot.redb_live_bytes());
        let above = |state: &Arc<ShardState>| state.above.as_ref().map_or(0, Vec::len);
        let shards = snapshot.states().filter(|state| !is_gift(state.group));
        self.metrics.levels.above_max.set(shards.map(above).max().unwrap_or(0) as i64);
        self.metrics.levels.above_bytes.set(snapshot.bytes_above() as i64);
        self.metrics.live_bytes.set(self.live_bytes() as i64);
        self.metrics.redb_file_bytes.set(self.file_bytes() as i64);
        self.show_file_sizes(snapshot.redb_live_bytes());
    }
}
