//! The catalogue's rules for table files: when a store begins to write them, which shards get them, and when one is removed.
//!
//! Invariants:
//!
//! * Version 4 and the store's id are committed before the first file is created.
//! * The content and the name of a file are durable before the commit that refers to it.
//! * A file is removed only if nothing holds it, no commit is in doubt, and no damaged record may refer to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use flotilla_mutation::all::{Mutation, planted};
use parking_lot::{Mutex, MutexGuard};
use redb::WriteTransaction;

use super::RedbFile;
use super::contents::{self, Catalog, DamagedShard};
use crate::store::StoreOptions;
use crate::store::database::FORMAT_WITH_LEVELS;
use crate::store::database::location::{Space, StoreFile};
use crate::store::error::StoreError;
use crate::store::metrics::StoreMetrics;
use crate::store::record::file_uses::FileUses;
use crate::store::record::{Extent, ShardState, is_gift};
use crate::store::snapshot::{Committed, ReadSnapshot};
use crate::store::table::file::folder::TableFolder;
use crate::store::table::file::layout::Seal;
use crate::store::table::file::reader::TableFile;
use crate::store::table::file::writer::FileWriter;
use crate::store::table::filters::Filter;
use crate::store::table::summary::Summary;
use crate::store::table::{Appender, TableId, bloom, row_tables};

/// Bounds of the rows in one file, before compression.
const FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 32 << 20;
/// The disk's reserve holds so many files: one that a merge has read in part for each level, and its output.
const FILES_IN_RESERVE: u64 = 8;

/// The catalogue's state of table files.
pub(crate) struct TableFiles {
    pub(crate) folder: Arc<TableFolder>,
    /// No earlier release will open the store again.
    is_allowed: AtomicBool,
    /// New files record the earliest expiry of each section.
    pub(crate) records_expiries: AtomicBool,
    /// The store's id is committed.
    is_switched: AtomicBool,
    /// Why the last attempt to convert tables has not begun, with the remedy.
    pub(crate) obstacle: Mutex<Option<String>>,
    /// False for a short-lived copy, whose disk has better uses than a conversion.
    pub(crate) converts: AtomicBool,
    /// Files that records referred to when the store was opened, but that were not there, or cut.
    pub(crate) missing: BTreeMap<(crate::GroupId, TableId), Seal>,
    /// The files that stay while any record is damaged.
    preserved: Mutex<BTreeSet<TableId>>,
    uses: Mutex<FileUses>,
}

/// Where a new table is written.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'t> {
    Redb(&'t WriteTransaction, TableId),
    File,
}

/// A table that no record refers to yet.
pub(crate) struct NewTable {
    pub(crate) extent: Extent,
    _hold: Option<Arc<TableFile>>,
}

impl TableFiles {
    /// Finds the files of a catalogue that was just read. Records whose files are missing become damaged.
    pub(super) fn open(
        file: &dyn StoreFile,
        loaded: &mut Catalog,
        options: StoreOptions,
        metrics: &StoreMetrics,
    ) -> Result<TableFiles, StoreError> {
        let place = file.table_place();
        if place.is_none() && loaded.store_id.is_some() {
            let found =
                "4, whose table files are found only if the store is opened by its directory"
                    .to_owned();
            return Err(StoreError::Format { found, supported: FORMAT_WITH_LEVELS });
        }
        let folder = TableFolder::new(place, loaded.store_id, options.cache_bytes, metrics)?;
        let sealed = loaded.states.iter().flat_map(|state| {
            state.extents.iter().filter_map(|it| Some(((state.group, it.table), it.seal?)))
        });
        let files = TableFiles {
            missing: sealed.filter(|((_, file), seal)| !folder.claim(*file, *seal)).collect(),
            folder,
            is_allowed: AtomicBool::new(false),
            records_expiries: AtomicBool::new(false),
            is_switched: AtomicBool::new(loaded.store_id.is_some()),
            obstacle: Mutex::default(),
            preserved: Mutex::default(),
            converts: AtomicBool::new(true),
            uses: Mutex::default(),
        };
        files.note_damage(loaded, &BTreeSet::new());
        loaded.states.iter().for_each(|state| files.uses().add(state));
        Ok(files)
    }

    /// Moves the records with missing files to the damaged ones. Preserves what the damaged records may need,
    /// unless they are among those `known` to be damaged.
    pub(super) fn note_damage(&self, loaded: &mut Catalog, known: &BTreeSet<crate::GroupId>) {
        let is_new = |shard: &DamagedShard| !known.contains(&shard.group);
        // An unreadable record may share any file.
        let may_share_all = loaded.damaged.iter().any(is_new);
        let mut preserved = self.preserved.lock();
        loaded.states.retain(|state| {
            let Some(extent) = state.extents.iter().find(|it| self.missing.contains_key(&(state.group, it.table)))
            else {
                return true;
            };
            preserved.extend(state.extents.iter().map(|extent| extent.table));
            let what = format!(
                "{} is missing, or has a wrong length (put it back if you can; `flotilla recover --partial` saves the other rows)",
                self.folder.path_of(extent.table).display()
            );
            let error =
                StoreError::Corrupt { group: state.group, table: extent.table.name(), what };
            loaded.damaged.push(DamagedShard { group: state.group, error });
            false
        });
        if loaded.damaged.iter().any(is_new) {
            // If the catalogue is an old copy, the files that it does not know have the newer rows.
            let mut files = self.folder.ids();
            let sound =
                loaded.states.iter().flat_map(|state| &state.extents).filter(|_| !may_share_all);
            for extent in sound {
                files.remove(&extent.table);
            }
            preserved.extend(files);
        }
    }

    /// The id that every catalogue of this store must carry; `None` before the switch to files.
    pub(crate) fn store_id(&self) -> Option<u64> {
        self.is_switched.load(Relaxed).then_some(self.folder.store_id)
    }

    /// The uses of files as of the newest snapshot.
    pub(crate) fn uses(&self) -> MutexGuard<'_, FileUses> {
        self.uses.lock()
    }

    /// Updates the uses of files for the records that differ between two snapshots.
    pub(super) fn follow(&self, old: &ReadSnapshot, new: &ReadSnapshot) {
        let mut uses = self.uses();
        old.states().filter(|state| !new.has(state)).for_each(|state| uses.remove(state));
        new.states().filter(|state| !old.has(state)).for_each(|state| uses.add(state));
    }
}

impl RedbFile {
    /// Lets large shards have table files, which earlier releases cannot read.
    pub(crate) fn allow_files(&self) {
        self.use_levels();
        self.files.is_allowed.store(true, Relaxed);
    }

    /// Commits version 4 if that is allowed and possible. Call this when there is a large shard.
    ///
    /// # Errors
    ///
    /// As [`RedbFile::commit`].
    pub(crate) fn switch_to_files(&self) -> Result<(), StoreError> {
        let files = &self.files;
        let is_allowed = files.is_allowed.load(Relaxed) && files.converts.load(Relaxed)
            || planted(Mutation::TableFilesBeforeUpgrade);
        let Some(place) = files.folder.place().filter(|_| is_allowed && files.store_id().is_none())
        else {
            return Ok(());
        };
        // redb returns the space of converted rows only when it is compacted at the end.
        let needed = self.unconverted_bytes().saturating_add(self.conversion_reserve());
        let obstacle = if place.is_linked {
            "store.redb is a link: stop the node, and link the whole folder `store` instead"
                .to_owned()
        } else if self.file.space().is_some_and(|space| space.free < needed) {
            format!(
                "the conversion begins by itself once {} MiB of disk are free",
                needed.div_ceil(1 << 20)
            )
        } else {
            self.commit(|transaction, current| {
                contents::write_format(transaction, true, Some(files.folder.store_id))?;
                Ok(Committed::unchanged(current))
            })?;
            files.is_switched.store(true, Relaxed);
            *files.obstacle.lock() = None;
            tracing::info!("large shards are stored in table files from now on");
            return Ok(());
        };
        if files.obstacle.lock().replace(obstacle.clone()).is_none() {
            tracing::warn!(
                "large shards stay in the redb file, which is larger and slower than table files; {obstacle}"
            );
        }
        Ok(())
    }

    /// The free space that converting tables to files must leave.
    pub(crate) fn conversion_reserve(&self) -> u64 {
        self.options.free_bytes_min.saturating_mul(2)
    }

    /// True if the new tables of large shards are files. They go into redb while a full disk has more room there, and once
    /// the directory was deleted or replaced.
    pub(crate) fn writes_files(&self) -> bool {
        let needed = || self.options.free_bytes_min.saturating_add(self.unwritten_bytes());
        let fits_redb_only = |Space { free, .. }| free < needed() && free < self.reusable_bytes();
        self.files.store_id().is_some()
            && self.file.lost_file().is_none()
            && !self.file.space().is_some_and(fits_redb_only)
    }

    /// True if the tables of a shard belong in files. Small shards share the fsyncs of redb instead.
    pub(crate) fn is_large(&self, state: &ShardState) -> bool {
        state.bytes > self.options.piece_bytes || state.has_files()
    }

    /// The records of large shards that have tables in redb.
    pub(crate) fn unconverted<'s>(
        &self,
        snapshot: &'s ReadSnapshot,
    ) -> impl Iterator<Item = &'s Arc<ShardState>> {
        snapshot.states_in_redb().filter(|state| !is_gift(state.group) && self.is_large(state))
    }

    pub(crate) fn unconverted_bytes(&self) -> u64 {
        let bytes = |state: &Arc<ShardState>| {
            state.extents_in_redb().map(|it| state.bytes_of(it)).sum::<u64>()
        };
        self.unconverted(&self.snapshot()).map(bytes).sum()
    }

    /// The target size of a new table.
    pub(crate) fn table_bytes(&self, to: Destination<'_>) -> u64 {
        let StoreOptions { piece_bytes, free_bytes_min, .. } = self.options;
        match to {
            Destination::Redb(..) => piece_bytes,
            // No node has such small tables: a test or a simulation wants many of them.
            Destination::File if piece_bytes < FILE_BYTES_MIN => piece_bytes,
            Destination::File if free_bytes_min == 0 => FILE_BYTES_MAX,
            Destination::File => {
                (free_bytes_min / FILES_IN_RESERVE).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX)
            }
        }
    }

    /// The size by which merges judge whether an extent is small.
    pub(crate) fn usual_table_bytes(&self) -> u64 {
        let of_files =
            self.files.store_id().map_or(u64::MAX, |_| self.table_bytes(Destination::File));
        self.options.piece_bytes.min(of_files)
    }

    pub(crate) fn begin_file(&self) -> FileWriter {
        let writer = FileWriter::new(&self.files.folder, self.table_bytes(Destination::File));
        if self.files.records_expiries.load(Relaxed) { writer.with_expiries() } else { writer }
    }

    /// Writes the entries that `fill` appends as one table; `None` if there are none. `fill` returns a summary unless the
    /// table is for the base.
    pub(crate) fn write_table(
        &self,
        to: Destination<'_>,
        fill: impl FnOnce(&mut Appender<'_>) -> Result<Option<Summary>, StoreError>,
    ) -> Result<Option<NewTable>, StoreError> {
        let run = |mut appender: Appender<'_>| {
            let summary = fill(&mut appender)?;
            Ok(appender.finish().map(|(clip, totals)| (clip, Some(totals), summary)))
        };
        let Destination::Redb(transaction, table) = to else {
            let mut writer = self.begin_file();
            let written = run(Appender::new(&mut |key, stored| writer.push(key, stored)))?;
            let Some((clip, totals, summary)) = written else { return Ok(None) };
            let file = writer.finish(&summary.unwrap_or_default())?;
            let extent = Extent { table: file.id, clip, totals, seal: Some(file.seal) };
            return Ok(Some(NewTable { extent, _hold: Some(file) }));
        };
        let mut hashes = Vec::new();
        let written = row_tables::append(transaction, table, |rows| {
            run(Appender::new(&mut |key, stored| {
                hashes.push(bloom::hash(key));
                rows.push(key, stored)
            }))
        })?;
        let Some((clip, totals, summary)) = written else {
            return row_tables::delete(transaction, table).map(|()| None);
        };
        if let Some(summary) = summary {
            self.known.add_filter(table, Filter::new(&hashes), summary.hidden);
        }
        Ok(Some(NewTable { extent: Extent { table, clip, totals, seal: None }, _hold: None }))
    }

    /// Removes some of the files that are certainly not needed. Returns true if more may follow at once.
    pub(crate) fn remove_unused_files(&self) -> bool {
        // With this lock no commit is under way, so the newest snapshot holds all files that the catalogue names.
        let handle = self.handle.lock();
        let is_certain = handle.writable().is_ok() && !handle.has_failed
            || planted(Mutation::RemoveFilesInDoubt);
        if !is_certain || !self.files.folder.has_unused() || self.file.lost_file().is_some() {
            return false;
        }
        self.files.folder.remove_unused(|file| {
            !self.is_file_preserved(file) || planted(Mutation::RemoveFilesOfDamagedRecord)
        })
    }

    /// True if a damaged record may need `file`, so that merging it frees nothing.
    pub(crate) fn is_file_preserved(&self, file: TableId) -> bool {
        self.health.any_record_damaged() && self.files.preserved.lock().contains(&file)
    }

    /// Updates the metrics of table files, and gives their blocks the part of the cache that redb cannot fill.
    pub(super) fn show_file_sizes(&self, redb_live_bytes: u64) {
        let (sizes, metrics) = (self.files.uses().sizes(), &self.metrics.files);
        metrics.count.set(sizes.files as i64);
        metrics.file_bytes.set(sizes.file_bytes as i64);
        metrics.row_bytes.set(sizes.row_bytes as i64);
        metrics.unconverted_bytes.set(self.unconverted_bytes() as i64);
        // The pages of a row take up to twice its size. redb's cache cannot shrink while its file is open, so the last quarter
        // may be used twice.
        let of_redb = (2 * redb_live_bytes).min(self.options.cache_bytes as u64 / 4 * 3);
        self.files.folder.resize_cache(self.options.cache_bytes as u64 - of_redb);
    }
}
