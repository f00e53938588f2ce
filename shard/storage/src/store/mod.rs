//! The store: one memtable for each shard above its tables, and one redb file as their catalogue.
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
//! Small shards have their rows in redb. Large ones are LSM levels of immutable files, and redb has only their records.
//! Either way a commit of redb is the only commit point.
//!
//! | folder | subject |
//! | --- | --- |
//! | `memtable` | rows in memory |
//! | `table` | rows on disk: trees in redb and compressed files, behind one interface |
//! | `record` | a shard's applied index, and the parts of tables that form its levels |
//! | `snapshot` | all records and their rows as of one commit |
//! | `database`, `catalog` | the redb file; its commits, their failures, and which files are needed |
//! | `read` | lookups and scans through memtables and snapshot |
//! | `checkpoint`, `merge` | flushing memtables into tables; merging levels |
//! | `transfer` | all rows of a shard to and from other nodes |
//! | `trees` | upkeep that only tables in redb need |
//!
//! Beside them, `shard` and `stack` are one shard for its writer, `row` is the stored form of a row, `gift` passes tables
//! to another shard, `bad_blocks` probes unreadable blocks, `loss` gives them up, `clips` cuts ranges out of extents, and
//! `key_counts` tells keys from pages of collections.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use self::catalog::RedbFile;
use self::core::StoreCore;
use self::database::location::{self, UnreplaceableFile};
use self::key_counts::KeyCounts;
use self::memtable::merged::MergedMemtables;
use self::record::is_gift;
use self::stack::ShardShared;

use crate::GroupId;
use crate::range::KeyRange;

mod awaited;
mod bad_blocks;
mod catalog;
mod checkpoint;
mod clips;
mod core;
mod database;
mod error;
mod gift;
mod key_counts;
mod loss;
mod memtable;
mod merge;
mod metrics;
mod options;
mod panics;
mod read;
mod record;
mod row;
mod shard;
mod snapshot;
mod stack;
mod table;
mod table_place;
mod transfer;
mod trees;

#[doc(hidden)]
pub use bad_blocks::BlockProber;
pub use catalog::contents::DamagedShard;
pub use checkpoint::CheckpointReport;
pub use checkpoint::completion::{CheckpointCompletion, Checkpointed};
pub use checkpoint::handle::{CheckpointHandle, Checkpointer};
pub use checkpoint::inline::{CheckpointWork, NextTurn};
pub use checkpoint::progress::CheckpointProgress;
pub use database::FORMAT_VERSION;
pub use database::backend::OpenBackend;
pub use database::location::{Space, StoreFile};
pub use database::page_checksums::Pages;
pub use error::StoreError;
pub use gift::Adoption;
#[doc(hidden)]
pub use loss::{BlockLoss, LostBlock, OlderRows};
pub use metrics::StoreMetrics;
pub use options::StoreOptions;
#[doc(hidden)]
pub use read::expiry_search::{ExpirySearch, SearchReport};
pub use read::pinned_rows::{PinnedChunk, PinnedRows, RowsSum};
pub use read::read_pool::ReadPool;
#[doc(hidden)]
pub use read::read_pool::{Prefetch, ReadHandle};
pub use read::view::{Page, PageOptions, View};
pub use record::{Extent, ShardState};
pub use row::{Lookup, Row, RowChange};
pub use shard::{Frozen, KeysGauge, Shard, ShardReader};
pub use table::TableId;
#[doc(hidden)]
pub use table::file::lone::LoneTable;
#[doc(hidden)]
pub use table_place::TablePlace;
pub use transfer::check::{
    RowsCheck, changes_of, collection_in, push_row, row_of, rows_of, stored_form,
};
pub use transfer::export::Export;
pub use transfer::import::{Import, ImportDone, ImportEnd};

/// The store of one node. Clones are handles to the same store; dropping the last one closes the
/// file.
#[derive(Clone)]
pub struct Store {
    shared: Arc<StoreShared>,
}

/// A handle that does not keep its store open.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct WeakStore(Weak<StoreShared>);

impl WeakStore {
    /// A weak handle to `store`.
    pub fn of(store: &Store) -> WeakStore {
        WeakStore(Arc::downgrade(&store.shared))
    }

    /// The store, unless all its handles were dropped.
    pub fn upgrade(&self) -> Option<Store> {
        self.0.upgrade().map(|shared| Store { shared })
    }
}

struct StoreShared {
    core: Arc<StoreCore>,
    damaged: Vec<DamagedShard>,
    /// The shared state of each shard's newest handles.
    shards: Mutex<HashMap<GroupId, Weak<ShardShared>>>,
    merge_threads: AtomicUsize,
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
    /// [`Store::open_file`], and there are no table files: see [`Store::open_read_only`].
    ///
    /// # Errors
    ///
    /// As [`Store::open`].
    pub fn open_with_backend(
        open_backend: OpenBackend,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(Store, Vec<ShardState>), StoreError> {
        Store::open_file(Box::new(UnreplaceableFile(open_backend, None)), options, metrics)
    }

    /// Opens the store in `dir` without changing a byte there. Commits seem to succeed, and stay in memory.
    ///
    /// # Errors
    ///
    /// As [`Store::open`].
    #[doc(hidden)]
    pub fn open_read_only(
        dir: &Path,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(Store, Vec<ShardState>), StoreError> {
        Store::open_file(Box::new(UnreplaceableFile::read_only(dir)), options, metrics)
    }

    /// Lets the store keep large shards in table files. Earlier releases cannot read it from then on: call this only once a
    /// downgrade is no longer possible.
    #[doc(hidden)]
    pub fn use_table_files(&self) {
        self.redb().allow_files();
    }

    /// Lets new table files record the earliest expiry of each section, which belongs to format 22.
    #[doc(hidden)]
    pub fn record_expiries(&self) {
        self.redb().files.records_expiries.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Reads every block of the table files of `group`.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] for the first damage; others if the disk fails.
    #[doc(hidden)]
    pub fn check_table_files(&self, group: GroupId) -> Result<(), StoreError> {
        self.redb()
            .snapshot()
            .shard(group, self.metrics())?
            .map_or(Ok(()), |rows| rows.check_files())
    }

    /// Fills the missing and cut table files of the shards that are `wanted` with zeros. When the store is opened again,
    /// these shards have bad blocks instead of damaged records. Only for a copy of a store. Returns true if there were any.
    ///
    /// # Errors
    ///
    /// If a file cannot be written.
    #[doc(hidden)]
    pub fn pad_missing_files(&self, wanted: impl Fn(GroupId) -> bool) -> Result<bool, StoreError> {
        let files = &self.redb().files;
        let missing = || files.missing.iter().filter(|((group, _), _)| wanted(*group));
        missing().try_for_each(|((_, file), seal)| files.folder.pad(*file, *seal))?;
        Ok(missing().next().is_some())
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
        let shared = StoreShared {
            core,
            damaged,
            shards: Mutex::default(),
            merge_threads: AtomicUsize::new(1),
        };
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

    /// Bytes of the keys and stored values of all rows on disk, before compression. Shared rows count once.
    pub fn live_bytes(&self) -> u64 {
        self.redb().live_bytes()
    }

    /// The part of [`Store::live_bytes`] that is not in table files.
    #[doc(hidden)]
    pub fn redb_live_bytes(&self) -> u64 {
        self.redb().snapshot().redb_live_bytes()
    }

    /// Bytes of new rows that fit into the file without taking more disk space, because it once
    /// held more rows. Unless the file records its peak ([`Shard::record_peak`]), the peak from
    /// before it was opened is estimated as half its size: checkpoints make a file take up to twice
    /// the size of its rows.
    pub fn reusable_bytes(&self) -> u64 {
        self.redb().reusable_bytes()
    }

    /// Memory of the memtables that are not in redb yet, minus the disk space that a running
    /// checkpoint has already taken for them.
    pub fn unwritten_bytes(&self) -> u64 {
        self.redb().unwritten_bytes()
    }

    /// The path of a file of the store, if another program has deleted or replaced it. The store goes
    /// on working, but its rows end with it.
    #[doc(hidden)]
    pub fn lost_file(&self) -> Option<PathBuf> {
        self.redb().file.lost_file().or_else(|| self.redb().files.folder.lost_file())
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
