//! The state that all shards of a store share: the redb file, its key counts, and the cache of
//! memtables that are already merged.

use super::catalog::RedbFile;
use super::key_counts::KeyCounts;
use super::memtable::merged::MergedMemtables;
use super::metrics::StoreMetrics;

/// The lower layer of a [`Store`](super::Store), which has no references to shards.
pub(crate) struct StoreCore {
    redb: RedbFile,
    merged: MergedMemtables,
    key_counts: KeyCounts,
}

impl StoreCore {
    pub(crate) fn new(redb: RedbFile) -> StoreCore {
        let merged = MergedMemtables::new(redb.options().merged_bytes_max);
        StoreCore { redb, merged, key_counts: KeyCounts::default() }
    }

    pub(crate) fn redb(&self) -> &RedbFile {
        &self.redb
    }

    pub(crate) fn key_counts(&self) -> &KeyCounts {
        &self.key_counts
    }

    pub(crate) fn merged(&self) -> &MergedMemtables {
        &self.merged
    }

    pub(crate) fn metrics(&self) -> &StoreMetrics {
        self.redb.metrics()
    }
}
