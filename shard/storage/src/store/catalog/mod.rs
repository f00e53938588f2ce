//! The catalogue: the redb file of a node, its commits, and the read snapshot that all readers share.
//!
//! Reads use the published [`ReadSnapshot`]: one read transaction, the shards' records as of it,
//! and their opened tables. A commit publishes the next snapshot once it is durable.
//!
//! Invariants:
//!
//! * Every call into redb is guarded: its panics become errors.
//! * Commits are durable (two-phase, with quick repair) before the snapshot of their state is
//!   published. The only non-durable commits write rows that no record references, and publish
//!   nothing.
//! * A failed commit has an unknown outcome. The error does not reveal it: only reopening and
//!   reading the file does.
//! * After a failure nothing is written before a small commit has confirmed the state that was
//!   read.
//!
//! What is absent: memtables, and the content of a checkpoint (`checkpoint`).
//!
//! * `contents`, `create`: the properties and records in the file; how a new file appears.
//! * `table_files`: when table files are written and removed.
//! * `space`: what the store takes of the disk.
//! * `reopen`, `failures`, `rewrite_file`: after a failure the file is reopened, or what is intact is copied.
//! * `compact`, `file_copy`, `oversized`: shrink a file that is much larger than its content.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use redb::{Database, Durability, ReadTransaction, WriteTransaction};

use self::contents::{Catalog, DamagedShard};
use self::failures::FileFailures;
use self::file_copy::FileCopy;
use self::table_files::TableFiles;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::StoreOptions;
use crate::store::awaited::Awaited;
use crate::store::database;
use crate::store::database::backend::FileIo;
use crate::store::database::location::{DirectoryFile, StoreFile};
use crate::store::database::replaced::ReplacedFile;
use crate::store::error::{StoreError, guarded};
use crate::store::metrics::StoreMetrics;
use crate::store::record::{ShardState, is_gift};
use crate::store::snapshot::health::Health;
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::table::TableId;
use crate::store::table::filters::KnownTables;

pub(super) mod compact;
pub(super) mod contents;
mod create;
mod failures;
mod file_copy;
pub(super) mod oversized;
mod reopen;
mod rewrite_file;
mod space;
pub(super) mod table_files;

/// The open redb file.
pub(crate) struct RedbFile {
    pub(super) options: StoreOptions,
    pub(super) file: Box<dyn StoreFile>,
    pub(super) handle: Mutex<DatabaseHandle>,
    /// The new file while a compaction is in progress. Lock order: after `handle`.
    pub(super) copy: Mutex<Option<FileCopy>>,
    snapshot: RwLock<Arc<ReadSnapshot>>,
    /// The transactions of earlier snapshots that readers may still use.
    pub(super) superseded: Mutex<Vec<Weak<ReadTransaction>>>,
    /// Counts pins: each holder of pinned rows has a clone of this `Arc`.
    pins: Arc<()>,
    /// The checkpoint thread was asked to stop, and aborts work that can be done later.
    is_stopping: AtomicBool,
    pub(super) awaited: Awaited,
    /// The shard records that a pending import or removal (`None`) is about to commit. If the file
    /// has such a record after a failed commit, that commit took effect and the shard gets a new
    /// generation.
    pub(super) pending_records: Mutex<BTreeMap<GroupId, Option<Arc<ShardState>>>>,
    pub(super) health: Arc<Health>,
    pub(super) known: Arc<KnownTables>,
    pub(super) files: TableFiles,
    /// Large shards may get LSM levels: see [`levels`](crate::store::record::levels).
    uses_levels: AtomicBool,
    /// True if commits record the peak of live bytes that the file has held.
    records_peak: AtomicBool,
    /// The node refuses writes for lack of disk space.
    pub(super) is_disk_full: AtomicBool,
    /// The last merge step found no space for its file.
    pub(super) is_starved: AtomicBool,
    /// A snapshot of the file system holds blocks of the file.
    pub(super) is_shared: AtomicBool,
    /// While a checkpoint is being written: the [`RedbFile::growth_mark`] before it, and the
    /// memory of its memtables.
    pub(super) writing: Mutex<Option<(u64, u64)>>,
    pub(super) file_io: Arc<FileIo>,
    pub(super) metrics: StoreMetrics,
}

pub(crate) struct DatabaseHandle {
    /// The open database; `None` after a failed reopening, until a reopening succeeds.
    pub(super) database: Option<Database>,
    /// False while the file can be read but its state could not be confirmed by a commit.
    pub(super) confirmed: bool,
    /// A commit failed since the file was opened: redb may refuse all reads.
    pub(super) has_failed: bool,
    /// Counts the failures that damaged content of the file may have caused.
    pub(super) failures: FileFailures,
    /// The old file that the last compaction replaced, kept open until its readers have ended.
    pub(super) replaced: Option<ReplacedFile>,
}

impl RedbFile {
    /// Opens the store's file in `dir`. Creates and syncs the directory and the file if they do not
    /// exist.
    pub(crate) fn open(
        dir: &Path,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(RedbFile, Vec<DamagedShard>), StoreError> {
        RedbFile::open_file(Box::new(DirectoryFile::new(dir)?), options, metrics)
    }

    /// Opens the file; an empty file becomes an empty store.
    pub(crate) fn open_file(
        file: Box<dyn StoreFile>,
        options: StoreOptions,
        metrics: StoreMetrics,
    ) -> Result<(RedbFile, Vec<DamagedShard>), StoreError> {
        let file_io = Arc::new(FileIo::new(&metrics));
        let read = || {
            create::make_if_missing(&*file, options)?;
            let (database, _) = database::open(&*file, options, &file_io)?;
            guarded("open the store", || contents::initialize(&database, options.must_exist))?;
            let loaded = guarded("read the shards", || contents::load(&database))?;
            Ok((database, loaded))
        };
        // redb may panic while it closes a damaged file, as well as while it opens one.
        let opened = match guarded("open the store", read) {
            // On a full disk, open the file for reading only. The first checkpoint reopens it.
            Err(full) if full.is_disk_full() => {
                contents::load_unwritable(&*file, options, &file_io, false)
                    .map(|(database, loaded)| (database, loaded, false))
                    .map_err(|_| full)
            }
            opened => opened.map(|(database, loaded)| (database, loaded, true)),
        };
        let (database, mut loaded, confirmed) = opened.map_err(StoreError::of_whole_file)?;
        let files = TableFiles::open(&*file, &mut loaded, options, &metrics)?;
        let health = Arc::new(Health::new(file_io.clone()));
        for DamagedShard { group, error } in &loaded.damaged {
            health.mark_record_damaged(*group, 0, error, loaded.table_next);
        }
        // Mark the damage as reported: the caller receives the list of damaged shards as this
        // call's result.
        health.take_unreported();
        let Catalog { transaction, states, damaged, table_next, store_id } = loaded;
        let known = Arc::<KnownTables>::default();
        let peak = contents::read_peak(&transaction).inspect(|peak| file_io.note_live_bytes(*peak));
        let snapshot = ReadSnapshot::first(
            transaction,
            states,
            table_next,
            health.clone(),
            known.clone(),
            files.folder.clone(),
        );
        // Changes to shared rows are written as levels, which every release with gifts can read.
        let has_levels = snapshot
            .states()
            .any(|state| state.has_levels() || is_gift(state.group) || snapshot.shares_rows(state));
        let redb = RedbFile {
            options,
            file,
            handle: Mutex::new(DatabaseHandle {
                database: Some(database),
                confirmed,
                has_failed: false,
                failures: FileFailures::default(),
                replaced: None,
            }),
            snapshot: RwLock::new(Arc::new(snapshot)),
            copy: Mutex::default(),
            superseded: Mutex::default(),
            pins: Arc::default(),
            is_stopping: AtomicBool::new(false),
            awaited: Awaited::default(),
            pending_records: Mutex::default(),
            health,
            known,
            files,
            uses_levels: AtomicBool::new(has_levels || store_id.is_some()),
            records_peak: AtomicBool::new(peak.is_some()),
            is_disk_full: AtomicBool::new(false),
            is_starved: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            writing: Mutex::new(None),
            file_io,
            metrics,
        };
        // No other thread uses the store yet, so any new file beside the store's file is left from
        // an interrupted rewrite or compaction.
        redb.file.remove_sibling().map_err(|error| {
            StoreError::database("remove an incomplete file", redb::Error::Io(error))
        })?;
        redb.scrub_if_small();
        redb.show_sizes();
        Ok((redb, damaged))
    }

    /// Verifies all rows of a small file, and records damage in the shards' health.
    fn scrub_if_small(&self) {
        if self.file_bytes() > self.options.scrub_file_bytes_max {
            return;
        }
        for group in self.states().into_iter().map(|state| state.group) {
            match self.snapshot().scrub(group, &self.metrics) {
                Ok(0) => {}
                Ok(rows) => {
                    tracing::error!(group = group.0, rows, "rows of a shard are damaged");
                }
                Err(error) => {
                    tracing::error!(group = group.0, %error, "the rows of a shard cannot be verified");
                    // redb refuses all reads after a page that could not be read.
                    if error.is_io()
                        && let Err(error) = self.reopen()
                    {
                        tracing::error!(%error, "reopening the store failed");
                        return;
                    }
                }
            }
        }
    }

    /// The newest published snapshot. Drop it soon: see [`ReadSnapshot`].
    pub(crate) fn snapshot(&self) -> Arc<ReadSnapshot> {
        self.snapshot.read().clone()
    }

    /// The shards' records as of the newest snapshot, by group.
    pub(crate) fn states(&self) -> Vec<ShardState> {
        let mut states: Vec<_> =
            self.snapshot().states().map(|state| ShardState::clone(state)).collect();
        states.sort_by_key(|state| state.group);
        states
    }

    /// Bytes written to all files since the store was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.file_io.written_bytes() + self.metrics.files.written_bytes_total.get()
    }

    /// Length of the file.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.file_io.file_bytes()
    }

    pub(crate) fn metrics(&self) -> &StoreMetrics {
        &self.metrics
    }

    /// Lets checkpoints of large shards write levels, which earlier releases cannot read.
    pub(crate) fn use_levels(&self) {
        if !self.uses_levels.load(Ordering::Relaxed) {
            self.uses_levels.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn uses_levels(&self) -> bool {
        self.uses_levels.load(Ordering::Relaxed)
    }

    /// Makes commits record the peak of live bytes that the file has held.
    pub(crate) fn record_peak(&self) {
        self.records_peak.store(true, Ordering::Relaxed);
    }

    /// Returns a guard for a reader that keeps its snapshot for a long time. The file is not
    /// compacted while a guard exists.
    pub(crate) fn pin(&self) -> Arc<()> {
        self.pins.clone()
    }

    pub(crate) fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pins) > 1
    }

    pub(crate) fn set_stopping(&self, is_stopping: bool) {
        self.is_stopping.store(is_stopping, Ordering::Relaxed);
    }

    /// True if a shutdown waits for the checkpoint thread.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Closes the file, even if readers still use it.
    pub(crate) fn close_all(&self) {
        // redb may panic while it closes a damaged file.
        let mut handle = self.handle.lock();
        handle.replaced = None;
        self.discard_copy();
        self.close(&mut handle);
        self.files.folder.set_closed(true);
    }

    /// Aborts a compaction, if one is in progress, and removes its file.
    pub(crate) fn discard_copy(&self) {
        if let Some(copy) = self.copy.lock().take() {
            copy.abandon();
            create::discard_sibling(&*self.file);
        }
    }

    /// Tells a running compaction that these keys of `table` have changed. A commit must call this
    /// when it changes a table that a record already refers to.
    pub(crate) fn note_changes(&self, table: TableId, changes: impl Iterator<Item = KeyRange>) {
        if let Some(copy) = &mut *self.copy.lock() {
            copy.note_changes(table, changes);
        }
    }

    /// See [`KnownTables`].
    pub(crate) fn known(&self) -> &KnownTables {
        &self.known
    }

    pub(crate) fn health(&self) -> &Arc<Health> {
        &self.health
    }

    pub(crate) fn options(&self) -> StoreOptions {
        self.options
    }

    /// Runs `write` in one durable transaction on top of the snapshot passed to it, and publishes
    /// the next snapshot.
    ///
    /// # Errors
    ///
    /// Errors of `write`, in which case nothing is committed; [`StoreError::UnknownOutcome`] if the
    /// commit itself failed. After any error, call [`RedbFile::reopen`] next: redb refuses all work
    /// after an I/O error.
    pub(crate) fn commit(
        &self,
        write: impl FnOnce(&WriteTransaction, &ReadSnapshot) -> Result<Committed, StoreError>,
    ) -> Result<(), StoreError> {
        let mut handle = self.handle.lock();
        let result = self.commit_into(handle.writable()?, write);
        handle.has_failed |= result.is_err();
        self.note(&mut handle, &result);
        result
    }

    fn commit_into(
        &self,
        database: &Database,
        write: impl FnOnce(&WriteTransaction, &ReadSnapshot) -> Result<Committed, StoreError>,
    ) -> Result<(), StoreError> {
        let current = self.snapshot();
        let first_file = self.files.folder.next_id();
        let (transaction, committed) = guarded("write a checkpoint", || {
            self.check_cache()?;
            let transaction = database::begin_durable(database)?;
            // The panic is caught while the transaction exists. If unwinding dropped the
            // transaction, redb would scan the whole file at the next opening, which fails at a
            // damaged page.
            let committed = guarded("write a checkpoint", || {
                let committed = write(&transaction, &current)?;
                self.files.folder.sync_names()?;
                self.write_records(&transaction, &current, &committed)?;
                self.check_cache()?;
                Ok(committed)
            })?;
            Ok((transaction, committed))
        })
        .inspect_err(|_| {
            // No commit has named these files, and reopening the store on a full disk may need their space.
            while self.files.folder.remove_unused(|file| file >= first_file) {}
        })?;
        finish(transaction)?;

        let Committed { states, removed, replaced, table_next } = committed;
        let has_records = !states.is_empty() || !removed.is_empty();
        let mut shards: BTreeMap<GroupId, Arc<ShardState>> =
            current.states().map(|state| (state.group, state.clone())).collect();
        for group in &removed {
            shards.remove(group);
        }
        shards.extend(states.into_iter().map(|state| (state.group, state)));
        let transaction = guarded("begin reading", || database::begin_read(database))
            .map_err(|error| StoreError::UnknownOutcome { source: Arc::new(error) })?;
        let mut generations = current.generations.clone();
        for group in &replaced {
            *Arc::make_mut(&mut generations).entry(*group).or_default() += 1;
        }
        self.publish(current.next(transaction, shards.into_values(), table_next, generations));
        if has_records {
            self.known.retain(|| self.snapshot().table_uses());
        }
        removed.into_iter().chain(replaced).for_each(|group| self.health.forget(group));
        self.show_sizes();
        Ok(())
    }

    /// Refuses to write data derived from damaged pages: see [`FileIo::is_cache_sound`].
    fn check_cache(&self) -> Result<(), StoreError> {
        if self.file_io.is_cache_sound() { Ok(()) } else { Err(StoreError::Reopened) }
    }

    /// Writes the checksum over all shard records, if the commit changes any of them.
    fn write_records(
        &self,
        transaction: &WriteTransaction,
        current: &ReadSnapshot,
        committed: &Committed,
    ) -> Result<(), StoreError> {
        if committed.states.is_empty() && committed.removed.is_empty() {
            return Ok(());
        }
        let has_levels = committed.states.iter().any(|state| state.has_levels());
        contents::write_format(transaction, has_levels, self.files.store_id())?;
        // The peak is that of the previous commits. This suffices, because a commit that shrinks
        // the content always comes after the peak.
        if self.records_peak.load(Ordering::Relaxed) {
            contents::write_peak(transaction, self.file_io.live_bytes_max())?;
        }
        if self.health.any_record_damaged() {
            return contents::write_records(transaction, None);
        }
        let written = committed.states.iter().map(|state| state.group);
        let replaced: BTreeSet<GroupId> =
            written.chain(committed.removed.iter().copied()).collect();
        let kept = current.states().filter(|state| !replaced.contains(&state.group));
        let records = kept.chain(&committed.states).map(|state| &**state);
        contents::write_records(transaction, Some(contents::records_checksum(records)))
    }

    /// Runs `write` in a transaction that becomes durable only with the next durable commit, and
    /// publishes no snapshot. For rows that no record references yet.
    ///
    /// # Errors
    ///
    /// As [`RedbFile::commit`]; all such transactions since the last durable commit are lost then.
    pub(crate) fn commit_unreferenced(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut handle = self.handle.lock();
        let result = self.commit_unreferenced_into(handle.writable()?, write);
        if result.is_err() {
            handle.has_failed = true;
            self.note(&mut handle, &result);
        }
        result
    }

    /// As [`RedbFile::commit_unreferenced`], for work that has a fallback: a failure does not count
    /// towards a rewrite of the file.
    ///
    /// # Errors
    ///
    /// As [`RedbFile::commit_unreferenced`].
    pub(crate) fn try_commit_unreferenced(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut handle = self.handle.lock();
        let result = self.commit_unreferenced_into(handle.writable()?, write);
        handle.has_failed |= result.is_err();
        result
    }

    /// Discards all commits that are not durable yet. Reopen the file next.
    pub(crate) fn discard_unreferenced(&self) {
        self.file_io.refuse_writes(true);
    }

    /// Reserves numbers for `count` tables durably and returns the first. Success or failure does
    /// not count towards a rewrite of the file.
    ///
    /// # Errors
    ///
    /// As [`RedbFile::commit`].
    pub(crate) fn reserve_tables(&self, count: u64) -> Result<TableId, StoreError> {
        let mut first = TableId(0);
        let mut handle = self.handle.lock();
        let result = self.commit_into(handle.writable()?, |transaction, current| {
            first = TableId(current.table_next);
            let table_next = current.table_next + count;
            contents::write_table_next(transaction, table_next)?;
            Ok(Committed { table_next, ..Committed::default() })
        });
        handle.has_failed |= result.is_err();
        result.map(|()| first)
    }

    /// Records the result of a commit in the failure counts that decide whether the file is
    /// rewritten.
    fn note(&self, handle: &mut DatabaseHandle, result: &Result<(), StoreError>) {
        match result.is_err() && !self.file_io.is_cache_sound() {
            // The commit failed because of newly found damage. The next commit takes that damage
            // into account and is not refused again, unless the disk returns different data on each
            // read.
            true => handle.failures.note_damage(),
            false => handle.failures.note(result),
        }
    }

    fn commit_unreferenced_into(
        &self,
        database: &Database,
        write: impl FnOnce(&WriteTransaction) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let transaction = guarded("write rows", || {
            let mut transaction = database::begin_write(database)?;
            transaction
                .set_durability(Durability::None)
                .expect("without savepoints every durability is allowed");
            // Catch panics while the transaction still exists, as in `commit_into`.
            guarded("write rows", || write(&transaction).and_then(|()| self.check_cache()))?;
            Ok(transaction)
        })?;
        finish(transaction)
    }

    /// Makes an empty durable commit. It makes rows durable that no record references yet, and lets
    /// redb reuse the pages that the previous commit replaced, unless a snapshot from before that
    /// commit still exists.
    ///
    /// # Errors
    ///
    /// As [`RedbFile::commit`].
    pub(crate) fn commit_unchanged(&self) -> Result<(), StoreError> {
        self.commit(|_, current| Ok(Committed::unchanged(current)))
    }

    pub(super) fn publish(&self, snapshot: ReadSnapshot) {
        self.files.follow(&self.snapshot(), &snapshot);
        // The old snapshot may hold the last reference to its transaction: it is dropped outside of
        // the lock.
        let old = std::mem::replace(&mut *self.snapshot.write(), Arc::new(snapshot));
        let mut superseded = self.superseded.lock();
        superseded.retain(|transaction| transaction.strong_count() > 0);
        superseded.push(Arc::downgrade(&old.transaction));
    }

    /// True if a commit failed and the file has not been reopened since. Readers wait for the
    /// reopening.
    pub(crate) fn has_failed(&self) -> bool {
        self.handle.lock().has_failed
    }

    /// Announces that a commit is about to replace all rows of `group` and to write `record`.
    /// `None`: the commit removes the shard.
    pub(crate) fn expect_record(&self, group: GroupId, record: Option<Arc<ShardState>>) {
        self.pending_records.lock().insert(group, record);
    }

    /// Withdraws the announcement of [`RedbFile::expect_record`], once its commit was published or
    /// will never happen.
    pub(crate) fn forget_expected(&self, group: GroupId) {
        self.pending_records.lock().remove(&group);
    }

    /// Resets the failures that count towards a rewrite of the file, because damage of single
    /// shards explains them.
    pub(crate) fn clear_failures(&self) {
        self.handle.lock().failures.clear();
    }
}

impl Drop for RedbFile {
    fn drop(&mut self) {
        self.close_all();
    }
}

impl DatabaseHandle {
    fn writable(&self) -> Result<&Database, StoreError> {
        let closed = |why: &str| StoreError::Closed { why: why.to_owned() };
        let database = self.database.as_ref().ok_or_else(|| closed("it could not be opened"))?;
        match self.confirmed {
            true => Ok(database),
            false => Err(closed("its state could not be confirmed")),
        }
    }
}

fn finish(transaction: WriteTransaction) -> Result<(), StoreError> {
    guarded("commit", || database::commit(transaction))
        .map_err(|error| StoreError::UnknownOutcome { source: Arc::new(error) })
}
