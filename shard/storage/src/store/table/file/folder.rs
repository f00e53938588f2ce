//! The folder with the table files of one store.
//!
//! Whoever may need a file holds its [`TableFile`]: the records of a snapshot, a reader, a merge, an import. A file that
//! nothing holds is *unused*. It may still be needed while a commit is in doubt or a record is damaged, so the folder
//! removes it only when the catalogue says so.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use flotilla_mutation::all::{Mutation, planted};
use parking_lot::Mutex;
use prometheus::IntCounter;

use super::cache::BlockCache;
use super::damage::unopened;
use super::descriptor::Descriptor;
use super::failed_reads::FailedReads;
use super::layout::Seal;
use super::reader::{ReadError, TableFile};
use crate::fs::{File, FileSystem};
use crate::store::error::StoreError;
use crate::store::metrics::StoreMetrics;
use crate::store::table::TableId;
use crate::store::table::metrics::FileMetrics;
use crate::store::table_place::TablePlace;

const FOLDER_PREFIX: &str = "tables-";
/// Files that one call removes, since each may take some milliseconds.
const REMOVED_AT_ONCE: usize = 32;
/// Files whose names one call of [`TableFolder::lost_file`] checks.
const WATCHED_AT_ONCE: usize = 16;

/// The table files of a store.
pub(crate) struct TableFolder {
    /// `None` if the store's location has room for one file only.
    place: Option<TablePlace>,
    /// Part of the folder's name, so that a new store never takes the files of its predecessor for its own leftovers.
    pub(crate) store_id: u64,
    path: PathBuf,
    next_id: AtomicU64,
    files: Mutex<Files>,
    /// This process has made the name of the folder durable.
    is_created: AtomicBool,
    has_unsynced_names: AtomicBool,
    is_closed: AtomicBool,
    pub(crate) failed_reads: FailedReads,
    pub(super) cache: BlockCache,
    pub(super) metrics: FileMetrics,
    pub(super) corruptions_total: IntCounter,
}

/// A [`TableFile`] takes the lock of this when it is dropped, so none may be dropped under the lock.
#[derive(Default)]
struct Files {
    held: BTreeMap<TableId, Weak<TableFile>>,
    unused: BTreeSet<TableId>,
    /// The id at which the next check for lost files begins.
    watched: u64,
}

impl TableFolder {
    /// Lists the folder of the store `store_id`, or chooses an id for a store that has none. Changes nothing.
    pub(crate) fn new(
        place: Option<TablePlace>,
        store_id: Option<u64>,
        cache_bytes: usize,
        metrics: &StoreMetrics,
    ) -> Result<Arc<TableFolder>, StoreError> {
        let list = |path: &PathBuf| match place.as_ref().map(|place| place.fs.list(path)) {
            Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
                Err(StoreError::File { path: path.clone(), source: Arc::new(error) })
            }
            names => Ok(names.and_then(Result::ok).unwrap_or_default()),
        };
        let (dir, seed) = place.as_ref().map(|it| (it.dir.clone(), it.seed)).unwrap_or_default();
        let name = |id: u64| format!("{FOLDER_PREFIX}{id:016x}");
        // This user may be allowed to enter the directory, but not to list it.
        let siblings = list(&dir).unwrap_or_default();
        let new_id =
            || (0..).map(|step| seed.wrapping_add(step)).find(|id| !siblings.contains(&name(*id)));
        let store_id = store_id.or_else(new_id).expect("some name is free");
        for other in
            siblings.iter().filter(|it| it.starts_with(FOLDER_PREFIX) && **it != name(store_id))
        {
            tracing::warn!(
                folder = %dir.join(other).display(),
                "these table files belong to another store file, and are not used; delete the folder once that store is not needed"
            );
        }
        let path = dir.join(name(store_id));
        let unused: BTreeSet<_> =
            list(&path)?.iter().filter_map(|it| TableId::from_file_name(it)).collect();
        Ok(Arc::new(TableFolder {
            place,
            store_id,
            path,
            next_id: AtomicU64::new(unused.last().map_or(TableId::FIRST_FILE.0, |last| last.0 + 1)),
            files: Mutex::new(Files { unused, ..Files::default() }),
            is_created: AtomicBool::new(false),
            has_unsynced_names: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            failed_reads: FailedReads::default(),
            cache: BlockCache::new(cache_bytes),
            metrics: metrics.files.clone(),
            corruptions_total: metrics.corruptions_total.clone(),
        }))
    }

    pub(crate) fn place(&self) -> Option<&TablePlace> {
        self.place.as_ref()
    }

    /// False if the file of a record is certainly missing or has another length. No later file gets its id in either case.
    pub(crate) fn claim(&self, id: TableId, seal: Seal) -> bool {
        self.next_id.fetch_max(id.0.saturating_add(1), SeqCst);
        match self.fs().and_then(|fs| fs.open_to_read(&self.path_of(id))?.len()) {
            Ok(len) => len == seal.file_bytes,
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    /// Gives a missing or cut file its length, so that the lost part fails its checksums.
    pub(crate) fn pad(&self, id: TableId, seal: Seal) -> Result<(), StoreError> {
        let file = match self.is_gone(id) {
            true => self.create(id),
            false => self.writable_fs().and_then(|fs| fs.open(&self.path_of(id))),
        };
        file.and_then(|file| file.set_len(seal.file_bytes)).map_err(|it| self.file_error(id, it))
    }

    /// All files, held or not.
    pub(crate) fn ids(&self) -> BTreeSet<TableId> {
        let files = self.files.lock();
        files.held.keys().chain(&files.unused).copied().collect()
    }

    /// The id of the next file, which is above all so far.
    pub(crate) fn next_id(&self) -> TableId {
        TableId(self.next_id.load(SeqCst))
    }

    pub(super) fn new_id(&self) -> TableId {
        TableId(self.next_id.fetch_add(1, SeqCst))
    }

    /// Keeps a file from being removed.
    pub(crate) fn hold(self: &Arc<Self>, id: TableId, seal: Seal) -> Arc<TableFile> {
        let mut files = self.files.lock();
        if let Some(file) = files.held.get(&id).and_then(Weak::upgrade) {
            return file;
        }
        let file = Arc::new(TableFile::new(self.clone(), id, seal));
        files.held.insert(id, Arc::downgrade(&file));
        files.unused.remove(&id);
        drop(files);
        if Descriptor::is_available(self.open_max()) {
            // An open file can still be backed up after another program has deleted it. Errors are left to its readers.
            let _ = self.open(&file);
        }
        file
    }

    /// The file `id`, if something holds it.
    pub(crate) fn held(&self, id: TableId) -> Option<Arc<TableFile>> {
        self.files.lock().held.get(&id)?.upgrade()
    }

    /// Holds a file that was just written.
    pub(super) fn add(self: &Arc<Self>, id: TableId, seal: Seal) -> Arc<TableFile> {
        self.has_unsynced_names.store(true, SeqCst);
        self.hold(id, seal)
    }

    pub(super) fn release(&self, id: TableId) {
        let mut files = self.files.lock();
        // A reopened catalogue may have taken a new hold since the last one ended.
        if files.held.get(&id).is_some_and(|file| file.strong_count() == 0) {
            files.held.remove(&id);
            files.unused.insert(id);
        }
    }

    /// Makes the names of all complete files durable. After an error they must be written anew.
    pub(crate) fn sync_names(&self) -> Result<(), StoreError> {
        if !self.has_unsynced_names.swap(false, SeqCst)
            || planted(Mutation::CommitUnsyncedTableName)
        {
            return Ok(());
        }
        let synced = self.fs().and_then(|fs| fs.sync_dir(&self.path));
        synced
            .map_err(|error| StoreError::File { path: self.path.clone(), source: Arc::new(error) })
    }

    pub(crate) fn has_unused(&self) -> bool {
        !self.files.lock().unused.is_empty()
    }

    /// Removes some of the unused files that `may_go`. Returns true if more may follow at once.
    pub(crate) fn remove_unused(&self, may_go: impl Fn(TableId) -> bool) -> bool {
        let unused: Vec<TableId> = self.files.lock().unused.iter().copied().collect();
        unused
            .into_iter()
            .filter(|id| may_go(*id) && self.remove(*id))
            .take(REMOVED_AT_ONCE)
            .count()
            == REMOVED_AT_ONCE
    }

    /// Removes a file; false if that has to be tried again. A crash may undo it, which leaves an unused file.
    pub(super) fn remove(&self, id: TableId) -> bool {
        match self.writable_fs().and_then(|fs| fs.remove(&self.path_of(id))) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::debug!(file = %self.path_of(id).display(), %error, "an unused table file cannot be removed yet");
                self.files.lock().unused.insert(id);
                false
            }
            _ => {
                self.files.lock().unused.remove(&id);
                true
            }
        }
    }

    /// The path of a needed file that another program has deleted. Calls take turns through all files.
    pub(crate) fn lost_file(&self) -> Option<PathBuf> {
        let watched: Vec<Arc<TableFile>> = {
            let files = self.files.lock();
            let from = TableId(files.watched);
            let round = files.held.range(from..).chain(files.held.range(..from));
            round.filter_map(|(_, file)| file.upgrade()).take(WATCHED_AT_ONCE).collect()
        };
        let lost = watched.iter().find(|file| self.is_gone(file.id)).map(|file| file.id);
        self.files.lock().watched = lost.unwrap_or(watched.last()?.id).0;
        lost.map(|id| self.path_of(id))
    }

    /// True if the folder certainly has no such file now.
    pub(crate) fn is_gone(&self, id: TableId) -> bool {
        let opened = self.fs().and_then(|fs| fs.open_to_read(&self.path_of(id)));
        opened.is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    pub(crate) fn resize_cache(&self, bytes: u64) {
        self.cache.resize(bytes);
    }

    /// Ends or resumes all reading: once the store is closed, another one may change the folder.
    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.is_closed.store(is_closed, SeqCst);
        if is_closed {
            let held: Vec<_> = self.files.lock().held.values().filter_map(Weak::upgrade).collect();
            held.iter().for_each(|file| file.descriptor.close());
            self.cache.clear();
        }
    }

    pub(super) fn create(&self, id: TableId) -> io::Result<Arc<dyn File>> {
        let fs = self.writable_fs()?;
        if !self.is_created.load(SeqCst) {
            // An earlier process may have created the folder, and died before it synced the name.
            fs.create_dir_all(&self.path).and_then(|()| fs.sync_name(&self.path))?;
            self.is_created.store(true, SeqCst);
        }
        // If the folder was deleted, the next attempt creates it again.
        fs.create(&self.path_of(id)).inspect_err(|_| self.is_created.store(false, SeqCst))
    }

    pub(super) fn open(&self, file: &TableFile) -> Result<Arc<dyn File>, ReadError> {
        if self.is_closed.load(SeqCst) {
            return Err(ReadError::Closed);
        }
        if let Some(open) = file.descriptor.get() {
            return Ok(open);
        }
        let open = self.open_anew(file.id).map_err(unopened)?;
        file.descriptor.keep(&open, self.open_max());
        Ok(open)
    }

    pub(super) fn open_anew(&self, id: TableId) -> io::Result<Arc<dyn File>> {
        let open = self.fs()?.open_to_read(&self.path_of(id))?;
        open.disable_read_ahead();
        Ok(open)
    }

    pub(super) fn file_error(&self, id: TableId, error: io::Error) -> StoreError {
        StoreError::File { path: self.path_of(id), source: Arc::new(error) }
    }

    pub(crate) fn path_of(&self, id: TableId) -> PathBuf {
        self.path.join(id.name())
    }

    fn open_max(&self) -> u64 {
        self.place().map_or(0, |place| place.open_files_max)
    }

    fn fs(&self) -> io::Result<&dyn FileSystem> {
        Ok(&*self.place().ok_or(ErrorKind::Unsupported)?.fs)
    }

    fn writable_fs(&self) -> io::Result<&dyn FileSystem> {
        Ok(&*self
            .place()
            .filter(|place| !place.is_read_only)
            .ok_or(ErrorKind::ReadOnlyFilesystem)?
            .fs)
    }
}
