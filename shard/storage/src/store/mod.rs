//! The store: one memtable for each shard above one redb file for the node.
//!
//! Applying a command to redb costs tens of microseconds and a sync. Applying it to a memtable
//! costs well under one microsecond and no sync, because the journal already has the command. So
//! commands go into memtables, and from time to time a *checkpoint* merges frozen memtables of many
//! shards into redb, in key order and in one durable commit, which also records the applied index
//! of each shard. Values that were overwritten in between never reach the disk. After a restart the
//! journal replays the rest.
//!
//! ```text
//! lane: Shard::apply ─> active memtable          readers: View = memtables, then snapshot
//!       Shard::freeze ─> frozen memtable ─┐
//! checkpoint thread: merge ─> commit ─> publish snapshot ─> drop frozen memtable ─> notify lane
//! ```
//!
//! Invariants:
//!
//! * Rows, applied index, version, extents and meta of a shard change in one commit.
//! * A frozen memtable is dropped only after a snapshot that includes its commit is published; a
//!   reader loads the memtables first and the snapshot second. So no reader misses a row.
//! * Readers never see half a command. Point reads see the newest state; a page of a scan sees one
//!   pinned version.
//! * All data from redb is verified: each row has a checksum over key and value.
//! * The journal is compacted only after the checkpoint was reported as durable in redb.
//!
//! To transfer a shard, all its rows are read as an [`Export`] and written as an [`Import`], which
//! replaces the old rows in one commit. Damage of one shard does not affect others; after a disk
//! failure the store retries until the disk recovers.
//!
//! What is absent: the log, leadership, the meaning of terms (labels here), and clocks: callers
//! pass in the time. `docs/internals/formats/store.md` describes the bytes on disk.
//!
//! * `core`: the state that all shards share.
//! * `shard`, `stack`, `view`, `cursor`, `keys_cursor`, `row`: one shard for its writer and its
//!   readers.
//! * `pinned_rows`, `transfer_cursor`: all rows of a shard at one version, for a backup.
//! * `gaps`, `gap_finder`: ranges of deleted keys that scans jump over.
//! * `key_counts`: how many of the rows in redb are keys, and not pages of collections.
//! * `memtable`: rows in memory.
//! * `file`: the redb file and its published snapshot.
//! * `checkpoint`: from frozen memtables into redb.
//! * `levels`: merging the LSM levels that checkpoints of large shards add.
//! * `maintenance`: damage, reopening, and reclaiming space.
//! * `transfer`: all rows of a shard to and from other nodes.
//! * `gift`: all rows of a shard to another shard of this store, without copying them.
//! * `awaited`: the gifts and adoptions that interrupt other work.
//! * `panics`: catches panics of redb, bypassing the program's panic hook.
//! * `read_pool`: threads for reads that may wait for the disk.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use self::core::StoreCore;
use self::file::RedbFile;
use self::file::location::{self, UnreplaceableFile};
use self::file::record::is_gift;
use self::key_counts::KeyCounts;
use self::memtable::merged::MergedMemtables;
use self::stack::ShardShared;

use crate::GroupId;
use crate::range::KeyRange;

mod awaited;
mod checkpoint;
mod core;
mod cursor;
mod error;
mod file;
mod gap_finder;
mod gaps;
mod gift;
mod key_counts;
mod keys_cursor;
mod levels;
mod maintenance;
mod memtable;
mod metrics;
mod options;
mod panics;
mod pinned_rows;
mod read_pool;
mod row;
mod shard;
mod stack;
mod transfer;
mod transfer_cursor;
mod view;

pub use checkpoint::CheckpointReport;
pub use checkpoint::completion::{CheckpointCompletion, Checkpointed};
pub use checkpoint::handle::{CheckpointHandle, Checkpointer};
pub use checkpoint::inline::{CheckpointWork, NextTurn};
pub use checkpoint::progress::CheckpointProgress;
pub use error::StoreError;
pub use file::backend::OpenBackend;
pub use file::catalog::DamagedShard;
pub use file::database::FORMAT_VERSION;
pub use file::location::{Space, StoreFile};
pub use file::page_checksums::Pages;
pub use file::record::{Extent, ShardState, TableId};
pub use gift::Adoption;
pub use metrics::StoreMetrics;
pub use options::StoreOptions;
pub use pinned_rows::{PinnedChunk, PinnedRows, RowsSum};
pub use read_pool::ReadPool;
pub use row::{Lookup, Row, RowChange};
pub use shard::{Frozen, KeysGauge, Shard, ShardReader};
pub use transfer::check::{
    RowsCheck, changes_of, collection_in, push_row, row_of, rows_of, stored_form,
};
pub use transfer::export::Export;
pub use transfer::import::{Import, ImportDone, ImportEnd};
pub use view::{Page, PageOptions, View};

/// The store of one node. Clones are handles to the same store; dropping the last one closes the
/// file.
#[derive(Clone)]
pub struct Store {
    shared: Arc<StoreShared>,
}

struct StoreShared {
    core: Arc<StoreCore>,
    damaged: Vec<DamagedShard>,
    /// The shared state of each shard's newest handles.
    shards: Mutex<HashMap<GroupId, Weak<ShardShared>>>,
}

impl Store {
    /// Opens the store in `dir` and returns the shards in it, ordered by group. A missing store is
    /// created, unless [`StoreOptions::must_exist`] is set.
    ///
    /// A shard whose record is damaged is not returned here: see [`Store::damaged`]. Neither are
    /// gifts: see [`Store::gifts`].
    ///
    /// # Errors
    ///
    /// [`StoreError::InUse`] if another process has the store open, [`StoreError::Format`] if the
    /// file has another format, [`StoreError::Unreadable`] if it is damaged as a whole,
    /// [`StoreError::File`] or [`StoreError::Database`] if the disk fails.
    pub fn open(
        dir: &Path,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(Store, Vec<ShardState>), StoreError> {
        Ok(Store::assemble(RedbFile::open(dir, options, metrics)?))
    }

    /// Moves the file in `dir` aside after [`StoreError::Unreadable`], and opens an empty store.
    /// The old file is renamed to `store.redb.damaged-1`, or the next free number, and never read
    /// again.
    ///
    /// # Errors
    ///
    /// As [`Store::open`].
    pub fn open_fresh(
        dir: &Path,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<Store, StoreError> {
        if let Some(aside) = location::set_aside(dir)? {
            tracing::error!(file = %aside.display(), "the damaged store file was renamed");
        }
        let options = StoreOptions { must_exist: false, ..options };
        Ok(Store::open(dir, options, metrics)?.0)
    }

    /// Opens a store in the file that `open_backend` opens. The backend is responsible for creating
    /// and syncing directories. A file that no longer accepts commits is not replaced, unlike with
    /// [`Store::open_file`].
    ///
    /// # Errors
    ///
    /// As [`Store::open`].
    pub fn open_with_backend(
        open_backend: OpenBackend,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(Store, Vec<ShardState>), StoreError> {
        Store::open_file(Box::new(UnreplaceableFile(open_backend)), options, metrics)
    }

    /// Opens a store in any kind of file, such as one on a simulated disk.
    ///
    /// # Errors
    ///
    /// As [`Store::open`].
    pub fn open_file(
        file: Box<dyn StoreFile>,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(Store, Vec<ShardState>), StoreError> {
        Ok(Store::assemble(RedbFile::open_file(file, options, metrics)?))
    }

    fn assemble((redb, mut damaged): (RedbFile, Vec<DamagedShard>)) -> (Store, Vec<ShardState>) {
        let mut states = redb.states();
        states.retain(|state| !is_gift(state.group));
        damaged.retain(|shard| !is_gift(shard.group));
        let core = Arc::new(StoreCore::new(redb));
        let shared = StoreShared { core, damaged, shards: Mutex::default() };
        (Store { shared: Arc::new(shared) }, states)
    }

    /// Shards whose records could not be read when the store was opened. Their tables are kept
    /// until an import has replaced them.
    pub fn damaged(&self) -> &[DamagedShard] {
        &self.shared.damaged
    }

    /// Creates a shard without rows. The first checkpoint writes it to disk; until then
    /// [`Shard::meta`] returns `meta`.
    ///
    /// If the record of the group is damaged, its rows exist but cannot be read: a lookup of a key
    /// that is not in its memtables returns [`StoreError::Corrupt`], and its memtables are never
    /// merged. An import replaces the damaged shard; [`Store::abandon`] discards its rows.
    ///
    /// If the group was removed, wait for [`CheckpointCompletion::removed`] first; otherwise rows
    /// would be lost silently.
    ///
    /// # Panics
    ///
    /// If the store contains the group already: its old rows would be visible.
    pub fn create_shard(&self, group: GroupId, range: KeyRange, meta: Bytes) -> Shard {
        let known = self.redb().snapshot().state(group).is_some();
        assert!(!known, "shard {group} exists: open it");
        self.attach(range, &ShardState::empty(group, meta))
    }

    /// Opens a shard that [`Store::open`] returned. `range`: the keys that the shard owns, as
    /// recorded in the meta by the layer above. At most one [`Shard`] per group at a time.
    ///
    /// # Panics
    ///
    /// If the store does not contain the shard in this state.
    pub fn open_shard(&self, state: &ShardState, range: KeyRange) -> Shard {
        // Compare only applied index and version: levels may have been merged since, which changes
        // the record but no row.
        let is_same = |known: &Arc<ShardState>| {
            (known.applied, known.version) == (state.applied, state.version)
        };
        let known = self.redb().snapshot().state(state.group).is_some_and(is_same);
        assert!(known, "shard {} is not in the store in this state", state.group);
        self.attach(range, state)
    }

    /// Closes and reopens the file after a disk error. Older views return [`StoreError::Reopened`]
    /// from then on. The checkpointer does this by itself; readers that get an error may request
    /// it.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened. The store stays closed; this may be called again.
    pub fn reopen(&self) -> Result<(), StoreError> {
        self.redb().reopen()
    }

    /// Closes the file now, so that it can be opened again although readers remain. Their reads
    /// from the disk fail from then on; the memtables that they hold are freed when they are
    /// dropped. The [`Checkpointer`] must have ended.
    pub fn close(&self) {
        self.redb().close_all();
        self.release_merged_memtables();
    }

    /// Bytes of the keys and stored values of all rows in redb. Shared rows count once.
    pub fn live_bytes(&self) -> u64 {
        self.redb().snapshot().live_bytes()
    }

    /// Bytes of new rows that fit into the file without taking more disk space, because it once
    /// held more rows. Unless the file records its peak ([`Shard::record_peak`]), the peak from
    /// before it was opened is estimated as half its size: checkpoints make a file take up to twice
    /// the size of its rows.
    pub fn reusable_bytes(&self) -> u64 {
        if self.is_file_shared() {
            return 0;
        }
        let redb = self.redb();
        let peak = redb.file_io.live_bytes_max();
        // Cap the peak at the file's size: space that was truncated from its end already counts as
        // free disk space.
        let within = |Space { taken, .. }| peak.clamp(taken / 2, taken);
        redb.file.space().map_or(peak, within).saturating_sub(self.live_bytes())
    }

    /// Memory of the memtables that are not in redb yet, minus the disk space that a running
    /// checkpoint has already taken for them.
    pub fn unwritten_bytes(&self) -> u64 {
        let unmerged = u64::try_from(self.metrics().memtables.unmerged_bytes.get()).unwrap_or(0);
        let Some((before, memory)) = *self.redb().writing.lock() else { return unmerged };
        let grown = self.redb().file.space().map_or(0, |space| space.taken.saturating_sub(before));
        unmerged.saturating_sub(grown.min(memory))
    }

    /// The path of the store's file, if another program has deleted or replaced it. The store goes
    /// on working, but its rows end with it.
    #[doc(hidden)]
    pub fn lost_file(&self) -> Option<PathBuf> {
        self.redb().file.lost_file()
    }

    /// Length of the redb file.
    pub fn file_bytes(&self) -> u64 {
        self.redb().file_bytes()
    }

    /// The store's metrics.
    pub fn metrics(&self) -> &StoreMetrics {
        self.redb().metrics()
    }

    /// Generation of the newest rows of `group`: see [`Shard::generation`].
    pub fn generation(&self, group: GroupId) -> u64 {
        self.redb().snapshot().generation(group)
    }

    /// Frees the merged memtables that are kept for reads, when memory is needed.
    pub fn release_merged_memtables(&self) {
        self.merged().clear();
    }

    pub(crate) fn key_counts(&self) -> &KeyCounts {
        self.shared.core.key_counts()
    }

    pub(crate) fn merged(&self) -> &MergedMemtables {
        self.shared.core.merged()
    }

    /// Creates a shard in this `state`, and registers it as the group's newest.
    pub(crate) fn attach(&self, range: KeyRange, state: &ShardState) -> Shard {
        let shard = Shard::new(self.shared.core.clone(), range, state);
        self.shared.shards.lock().insert(state.group, Arc::downgrade(shard.shared()));
        shard
    }

    /// Forgets the handles of a removed shard. A later shard of the same group gets new handles.
    pub(crate) fn unregister(&self, group: GroupId) {
        self.shared.shards.lock().remove(&group);
        self.key_counts().forget(group);
    }

    pub(crate) fn registered(&self, group: GroupId) -> Option<Arc<ShardShared>> {
        self.shared.shards.lock().get(&group)?.upgrade()
    }

    pub(crate) fn redb(&self) -> &RedbFile {
        self.shared.core.redb()
    }
}
