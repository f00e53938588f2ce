//! A node's data directory: its identity, its cluster, and exclusive use.
//!
//! The file `node` contains the node's id, the directory's incarnation, the number of starts, and
//! the cluster's bootstrap record. It is small and replaced atomically: write a new file, fsync,
//! rename, fsync the directory. Once the directory is marked with a newer data format, the file
//! also names the formats that the directory may contain, and a release that cannot read them
//! refuses it. On a full disk the journal frees space for `node`, because data can only be deleted
//! after a start.
//!
//! The empty file `upgrade-held` marks a node that an operator holds at its current format, and
//! `upgrade-at-once` a node whose cluster is new. Older releases ignore both, as well as the files
//! `lineage` and `shared-sessions-until`.
//!
//! Invariants:
//!
//! * Only one process uses a directory: it is locked while the value exists.
//! * The incarnation never changes. A directory that was lost and created again has another one, and its
//!   peers refuse it, because it has lost its votes.
//! * Groups start only after their first records are in the journal. This is recorded here, so that a
//!   journal that is missing later is detected, not replaced.
//!
//! What is absent: the content of journal and store.

use super::node_file::{FILE, NodeRecord, decode, encode};
use crate::checksummed_file;
use crate::error::Error;
use crate::identity::start_history::{self, StartHistory};
use crate::identity::takeover;
use crate::open_files::unless_exhausted;
use bytes::Bytes;
use flotilla_router::cluster::bootstrap::{
    BootstrapRecord, BootstrapState, BootstrapStore, StoreError,
};
use flotilla_router::cluster::upgrade::Marks;
use flotilla_shard::{FORMAT_FOUNDED, FORMAT_OLDEST, Format, NodeId};
use flotilla_storage::fs::{
    DirectoryLock, FileSystem, LockError, RealFs, read_exact_at, replace_file,
};
use flotilla_storage::journal;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The journal's folder in a data directory.
pub const JOURNAL: &str = "journal";
/// The store's folder in a data directory.
pub(crate) const STORE: &str = "store";

const HELD_FILE: &str = "upgrade-held";
/// Marks a new directory, which is upgraded to the newest data format without the usual delay.
/// Removed at its first upgrade.
const NEW_FILE: &str = "upgrade-at-once";
/// Stores the time until which users may have shared sessions, as decimal milliseconds since the
/// Unix epoch.
const SHARED_SESSIONS_FILE: &str = "shared-sessions-until";

/// The copy of the directory from which an encrypted backup is made while the node is stopped.
pub(crate) const BACKUP_COPY: &str = "backup.copy";

/// Marks a working copy of a directory. Only folders with this file are ever deleted as copies.
pub(crate) const COPY_MARK: &str = "copy-that-can-be-deleted";

/// Marks a directory that a restore is still filling.
pub(crate) const RESTORING_FILE: &str = "restoring";

/// The first file that was found deleted or replaced. It stays set until the node stops.
pub(crate) type LostFile = Arc<OnceLock<PathBuf>>;

/// An open data directory. Dropping it releases the lock.
pub(crate) struct Directory {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    record: NodeRecord,
    start_history: StartHistory,
    /// True if `NEW_FILE` marks the directory: no older release has used it, so it may be upgraded
    /// at once.
    is_new: bool,
    lost: LostFile,
    _lock: DirectoryLock,
}

impl Directory {
    /// Opens or creates the directory of `node` and counts this start. Blocks while another engine that
    /// uses it is stopping.
    pub(crate) fn open(path: &Path, node: NodeId) -> Result<Directory, Error> {
        if path.join(RESTORING_FILE).exists() {
            let problem = "it has only a part of a backup, whose restore was interrupted: restore the backup again";
            return Err(Error::Directory {
                directory: path.to_owned(),
                problem: problem.to_owned(),
            });
        }
        Directory::open_incomplete(path, node).inspect(|_| remove_backup_copy(path))
    }

    /// Like `open`, but also accepts a directory that a restore is still filling.
    pub(crate) fn open_incomplete(path: &Path, node: NodeId) -> Result<Directory, Error> {
        Directory::open_on(Arc::new(RealFs), path, node)
    }

    fn open_on(fs: Arc<dyn FileSystem>, path: &Path, node: NodeId) -> Result<Directory, Error> {
        fs.create_dir_all(path).map_err(|error| storage(path, "cannot be created", &error))?;
        let lock = takeover::lock(&*fs, path).map_err(|error| match error {
            LockError::Held { .. } => Error::DirectoryInUse { directory: path.to_owned() },
            other => storage(path, "cannot be locked", &other),
        })?;
        let file = path.join(FILE);
        let mut record = match read(&*fs, &file) {
            Ok(bytes) => decode(Bytes::from(bytes)).map_err(|problem| Error::Directory {
                directory: path.to_owned(),
                problem: format!(
                    "its file `{FILE}` cannot be understood ({problem}); restore it from a backup, \
                     or use the release that wrote it"
                ),
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                refuse_orphans(&*fs, path)?;
                create_empty(&*fs, &path.join(NEW_FILE))?;
                let incarnation = rand::random::<u64>().max(1);
                NodeRecord {
                    node,
                    incarnation,
                    boot: 0,
                    bootstrapped: false,
                    bootstrap: BootstrapState::Blank,
                    marks: Marks::default(),
                }
            }
            Err(error) => return Err(storage(&file, "cannot be read", &error)),
        };
        if record.node != node {
            return Err(Error::Directory {
                directory: path.to_owned(),
                problem: format!(
                    "it belongs to node {}, not to node {node}; give each node its own directory",
                    record.node
                ),
            });
        }
        let names = fs.list(path).map_err(|error| storage(path, "cannot be listed", &error))?;
        record.marks.is_held = names.iter().any(|name| name == HELD_FILE);
        record.boot += 1;
        let is_new = names.iter().any(|name| name == NEW_FILE);
        let start_history = next_start(&*fs, path, record.boot)?;
        let directory = Directory {
            fs,
            path: path.to_owned(),
            record,
            start_history,
            is_new,
            lost: LostFile::default(),
            _lock: lock,
        };
        directory.save_first()?;
        Ok(directory)
    }

    /// Initializes the empty directory at `path` for `node`, which has joined the cluster of
    /// `record`.
    pub(crate) fn join(
        path: &Path,
        node: NodeId,
        incarnation: u64,
        record: BootstrapRecord,
    ) -> Result<(), Error> {
        let fs = Arc::new(RealFs);
        let lock = takeover::lock(&*fs, path)
            .map_err(|error| storage(path, "cannot be locked", &error))?;
        let marks = Marks { marked: FORMAT_FOUNDED, risen: FORMAT_FOUNDED, is_held: false };
        let record = NodeRecord {
            node,
            incarnation,
            boot: 0,
            bootstrapped: false,
            bootstrap: BootstrapState::Committed(record),
            marks,
        };
        let (path, start_history) = (path.to_owned(), StartHistory::default());
        let directory = Directory {
            fs,
            path,
            record,
            start_history,
            is_new: true,
            lost: LostFile::default(),
            _lock: lock,
        };
        directory.save_first()
    }

    /// Empties a directory whose bootstrap state is still blank, so that it can join a cluster
    /// instead.
    pub(crate) fn discard(self) -> Result<(), Error> {
        if self.record.bootstrap != BootstrapState::Blank {
            let problem = "it has agreed to found a cluster, which may exist by now: start it with the founders and \
                           the address of that time, or use an empty directory";
            return Err(Error::Directory { directory: self.path, problem: problem.to_owned() });
        }
        // Remove the file `node` last, so that after a crash the next start sees the same state and
        // discards the directory again.
        for name in [NEW_FILE, FILE] {
            let file = self.path.join(name);
            match self.fs.remove(&file).and_then(|()| self.fs.sync_dir(&self.path)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(storage(&file, "cannot be removed", &error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The node to which the directory at `path` belongs, and its cluster; `None` if it belongs to none yet.
    pub(crate) fn identity(path: &Path) -> Result<Option<(NodeId, BootstrapState)>, Error> {
        Ok(peek(path)?.map(|record| (record.node, record.bootstrap)))
    }

    /// The incarnation of the directory at `path`, and its cluster; `None` if it belongs to none yet.
    pub(crate) fn membership(path: &Path) -> Result<Option<(u64, BootstrapRecord)>, Error> {
        Ok(peek(path)?.and_then(|record| match record.bootstrap {
            BootstrapState::Committed(cluster) => Some((record.incarnation, cluster)),
            BootstrapState::Blank | BootstrapState::Prepared(_) => None,
        }))
    }

    /// The format with which the directory at `path` is marked; `None` if it is new.
    pub(crate) fn marked(path: &Path) -> Result<Option<Format>, Error> {
        Ok(peek(path)?.map(|record| record.marks.marked))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn lost_file(&self) -> LostFile {
        self.lost.clone()
    }

    /// A random number that was chosen when the directory was created.
    pub(crate) fn incarnation(&self) -> u64 {
        self.record.incarnation
    }

    /// The number of process starts with this directory, including the current start.
    pub(crate) fn boot(&self) -> u64 {
        self.record.boot
    }

    /// The history of process starts with this directory, including the current start.
    pub(crate) fn start_history(&self) -> &StartHistory {
        &self.start_history
    }

    /// True once the first records of the node's groups are in the journal.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.record.bootstrapped
    }

    /// Records that the first records of the node's groups are in the journal.
    pub(crate) fn set_bootstrapped(&mut self) -> Result<(), Error> {
        debug_assert!(
            matches!(self.record.bootstrap, BootstrapState::Committed(_)),
            "groups are created only for a cluster that was agreed on"
        );
        self.record.bootstrapped = true;
        self.save()
    }

    /// The state of the cluster's bootstrap.
    pub(crate) fn bootstrap(&self) -> &BootstrapState {
        &self.record.bootstrap
    }

    /// True from the directory's creation until its first format upgrade. There is no older release
    /// to roll back to, so the upgrade need not wait.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    /// The time until which users of this cluster may have shared their sessions, in milliseconds
    /// since the Unix epoch; 0: never.
    pub(crate) fn shared_sessions_until_ms(&self) -> Result<u64, Error> {
        let bytes = unless_exhausted(read(&*self.fs, &self.path.join(SHARED_SESSIONS_FILE)))?;
        Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).parse().unwrap_or(0))
    }

    /// Durably stores the time that `shared_sessions_until_ms` returns.
    pub(crate) fn set_shared_sessions_until(&self, ms: u64) -> Result<(), Error> {
        replace_file(&*self.fs, &self.path.join(SHARED_SESSIONS_FILE), ms.to_string().as_bytes())
            .map_err(|error| {
                storage(&self.path.join(SHARED_SESSIONS_FILE), "cannot be written", &error)
            })
    }

    /// The formats that the directory may contain.
    pub(crate) fn marks(&self) -> Marks {
        self.record.marks
    }

    /// Durably stores the format marks. After an error it is unknown which marks are on disk, so
    /// the caller must store the previous marks again.
    pub(crate) fn set_marks(&mut self, marks: Marks) -> Result<(), Error> {
        let held = self.path.join(HELD_FILE);
        let written = match marks.is_held {
            true => match self.fs.create(&held) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
                created => created.and_then(|file| file.sync_data()),
            },
            false => match self.fs.remove(&held) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed,
            },
        };
        written.map_err(|error| storage(&held, "cannot be written or removed", &error))?;
        if marks.risen > FORMAT_OLDEST && self.is_new {
            self.is_new = false;
            // If the removal fails, the leftover file has no effect.
            let _ = self.fs.remove(&self.path.join(NEW_FILE));
        }
        let before = std::mem::replace(&mut self.record.marks, marks);
        // This also syncs the directory.
        let saved = self.save();
        if saved.is_err() {
            self.record.marks = before;
        }
        saved
    }

    /// Writes the file `node` before the journal is open, and makes the directory's own name
    /// durable. On a full disk the journal frees space for the file.
    fn save_first(&self) -> Result<(), Error> {
        let save = || self.replace().and_then(|()| self.fs.sync_name(&self.path));
        let saved = match save() {
            Err(error) if is_full(&error) => {
                journal::make_room(&*self.fs, &self.path.join(JOURNAL))
                    .map_err(|error| Error::Storage(error.to_string()))?;
                save()
            }
            saved => saved,
        };
        saved.map_err(|error| self.unsaved(&error))
    }

    fn save(&self) -> Result<(), Error> {
        self.replace().map_err(|error| self.unsaved(&error))
    }

    fn unsaved(&self, error: &io::Error) -> Error {
        storage(&self.path.join(FILE), "cannot be written", error)
    }

    fn replace(&self) -> io::Result<()> {
        replace_file(&*self.fs, &self.path.join(FILE), &encode(&self.record))
    }
}

/// True for a working copy. A symlink never counts as one: its owner could otherwise make root
/// delete any folder.
pub(crate) fn is_copy(path: &Path) -> bool {
    !path.is_symlink() && path.join(COPY_MARK).exists()
}

/// Deletes the working copy that a killed backup has left, unless it is locked and so still being
/// read.
fn remove_backup_copy(path: &Path) {
    let copy = path.join(BACKUP_COPY);
    if is_copy(&copy)
        && !matches!(RealFs.try_lock(&copy), Err(LockError::Held { .. }))
        && let Err(error) = std::fs::remove_dir_all(&copy)
    {
        tracing::warn!(directory = %copy.display(), %error, "an interrupted backup has left a copy of all data: delete it");
    }
}

/// Reads the file `node` without locking the directory; `None` if the file is missing or damaged.
fn peek(path: &Path) -> Result<Option<NodeRecord>, Error> {
    // The disk may be read-only.
    match std::fs::read(path.join(FILE)) {
        // A damaged file is refused when the directory is opened.
        Ok(bytes) => Ok(decode(Bytes::from(bytes)).ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(storage(&path.join(FILE), "cannot be read", &error)),
    }
}

/// Records this start in the start history file. A failure does not stop the node: its next start
/// then looks as if an earlier release had run in between.
fn next_start(fs: &dyn FileSystem, path: &Path, boot: u64) -> Result<StartHistory, Error> {
    let known = match unless_exhausted(read(fs, &path.join(start_history::FILE)))? {
        Ok(bytes) => checksummed_file::open(Bytes::from(bytes), StartHistory::decode),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(StartHistory::default()),
        Err(error) => Err(error),
    };
    let mut known = known.unwrap_or_else(|error| {
        tracing::warn!(%error, "the file `{}` is damaged: the starts of this directory are unknown", start_history::FILE);
        StartHistory::default()
    });
    known.begin(boot);
    let bytes = checksummed_file::seal(|out| known.encode(out));
    if let Err(error) = replace_file(fs, &path.join(start_history::FILE), &bytes) {
        tracing::warn!(%error, "the file `{}` cannot be written", start_history::FILE);
    }
    Ok(known)
}

impl BootstrapStore for Directory {
    fn load(&self) -> Result<BootstrapState, StoreError> {
        Ok(self.record.bootstrap.clone())
    }

    fn save_prepared(&mut self, bootstrap: &BootstrapRecord) -> Result<(), StoreError> {
        self.record.bootstrap = BootstrapState::Prepared(bootstrap.clone());
        Ok(self.save()?)
    }

    fn save_committed(&mut self, bootstrap: &BootstrapRecord) -> Result<(), StoreError> {
        self.record.bootstrap = BootstrapState::Committed(bootstrap.clone());
        Ok(self.save()?)
    }
}

/// Creates an empty file, unless it exists.
fn create_empty(fs: &dyn FileSystem, path: &Path) -> Result<(), Error> {
    match fs.create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(storage(path, "cannot be created", &error))
        }
        _ => Ok(()),
    }
}

/// Refuses a journal or store without the file that names its owner.
fn refuse_orphans(fs: &dyn FileSystem, path: &Path) -> Result<(), Error> {
    let names = fs.list(path).map_err(|error| storage(path, "cannot be listed", &error))?;
    for name in [JOURNAL, STORE] {
        if names.iter().any(|found| found == name) {
            return Err(Error::Directory {
                directory: path.to_owned(),
                problem: format!(
                    "it holds `{name}` but not the file `{FILE}` that says whose it is; restore \
                     that file, or use an empty directory"
                ),
            });
        }
    }
    Ok(())
}

fn read(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<u8>> {
    let file = fs.open(path)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    read_exact_at(&*file, &mut bytes, 0)?;
    Ok(bytes)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn storage(path: &Path, what: &str, error: &dyn std::error::Error) -> Error {
    Error::Storage(format!("{} {what}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::node_file::MAGIC;
    use flotilla_shard::{FORMAT_10, FORMAT_NEWEST};
    use flotilla_storage::sim::SimFs;

    #[test]
    fn an_identity_survives_and_belongs_to_one_node() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = Directory::open(dir.path(), NodeId(1)).expect("a fresh directory");
        let incarnation = first.incarnation();
        assert_eq!(first.boot(), 1);
        assert!(matches!(
            Directory::open(dir.path(), NodeId(1)),
            Err(Error::DirectoryInUse { .. })
        ));
        drop(first);
        let second = Directory::open(dir.path(), NodeId(1)).expect("the same node again");
        assert_eq!((second.incarnation(), second.boot()), (incarnation, 2));
        drop(second);
        let foreign = Directory::open(dir.path(), NodeId(2)).err().expect("another node's");
        assert!(foreign.to_string().contains("belongs to node 1"), "{foreign}");
    }

    /// The journal has reserved the rest of the disk, and is opened after the identity was written.
    #[test]
    fn a_node_starts_again_and_again_on_a_full_disk() {
        use flotilla_storage::journal::{Journal, JournalOptions, Recovery};
        let (sim, path) = (SimFs::new(1), Path::new("/node-1"));
        let options = JournalOptions { segment_bytes: 1 << 20, ..JournalOptions::default() };
        let start = || -> (Directory, Journal, Recovery) {
            let fs = Arc::new(sim.clone());
            let directory = Directory::open_on(fs.clone(), path, NodeId(1)).expect("it starts");
            let dir = path.join(JOURNAL);
            let (mut journal, recovery) =
                Journal::open(fs, dir, options.clone()).expect("the journal opens");
            journal.tend_reserve().expect("a full disk is no error");
            (directory, journal, recovery)
        };
        let (directory, journal, _) = start();
        let incarnation = directory.incarnation();
        drop((directory, journal));
        for copies_on_write in [false, true] {
            sim.set_copies_on_write(copies_on_write);
            sim.set_capacity_bytes(Some(sim.used_bytes()));
            for _ in 0..5 {
                sim.crash();
                let (directory, _journal, recovery) = start();
                assert_eq!(directory.incarnation(), incarnation);
                assert!(recovery.corrupt.is_empty());
            }
        }
        assert_eq!(start().0.boot(), 12);
    }

    #[test]
    fn marks_last_and_what_is_not_marked_has_the_bytes_of_the_first_release() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut directory = Directory::open(dir.path(), NodeId(1)).expect("a fresh directory");
        let version = |directory: &Directory| encode(&directory.record)[4 + MAGIC.len()];
        assert_eq!(version(&directory), 1);
        let held = Marks { is_held: true, ..Marks::default() };
        let marked = Marks { marked: FORMAT_10, ..held };
        for (marks, written) in [(held, 1), (marked, 2), (Marks { is_held: false, ..marked }, 2)] {
            directory.set_marks(marks).expect("there is room");
            drop(directory);
            directory = Directory::open(dir.path(), NodeId(1)).expect("the same node again");
            assert_eq!(directory.marks(), marks);
            assert_eq!(version(&directory), written);
        }
        directory.set_marks(Marks::default()).expect("there is room");
        assert_eq!(version(&directory), 1, "the previous release can open it again");
    }

    /// A node of the second release may have stopped right after joining.
    #[test]
    fn a_joined_directory_opens_and_one_of_a_format_between_the_releases_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut directory = Directory::open(dir.path(), NodeId(1)).expect("a fresh directory");
        let mut store = |risen| {
            directory.set_marks(Marks { marked: risen, risen, is_held: false }).expect("room");
            decode(Bytes::from(encode(&directory.record)))
        };
        for risen in [FORMAT_OLDEST, FORMAT_FOUNDED, FORMAT_10, FORMAT_NEWEST] {
            assert_eq!(store(risen).expect("a release writes it").marks.risen, risen);
        }
        assert!(store(3).is_err());
    }

    #[test]
    fn damage_and_orphans_are_refused_with_words() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        drop(Directory::open(dir.path(), NodeId(1)).expect("a fresh directory"));
        let file = dir.path().join(FILE);
        let good = std::fs::read(&file).expect("the file was written");
        for position in 0..good.len() {
            let mut bad = good.clone();
            bad[position] ^= 0x40;
            std::fs::write(&file, &bad).expect("the file can be replaced");
            assert!(Directory::open(dir.path(), NodeId(1)).is_err(), "byte {position}");
        }
        std::fs::remove_file(&file).expect("the file is there");
        std::fs::create_dir(dir.path().join(JOURNAL)).expect("a journal");
        let orphan = Directory::open(dir.path(), NodeId(1)).err().expect("an orphaned journal");
        assert!(orphan.to_string().contains("restore that file"), "{orphan}");
    }
}
