//! The path of the store's file: opening it, and replacing it by a new one.
//!
//! Invariants:
//!
//! * After a crash at any point the store's file name refers to the old file or to the new file,
//!   and that file is complete.
//! * The directory entry of the file is durable when [`StoreFile::open`] returns.
//! * A replaced file that contains data missing from the new file is kept under another name.
//! * A file that another program has deleted or replaced stays in use, and what has its name now is
//!   left alone.
//!
//! What is absent: the content of the file, and when to replace it (`rewrite_file`).

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use redb::StorageBackend;

use super::backend::OpenBackend;
use crate::fs::{
    DatabaseFile, FileSystem, RealFs, free_bytes, is_displaced, naming, open_with_durable_header,
};
use crate::platform::allocated_bytes;
use crate::store::error::StoreError;
use crate::store::table_place::TablePlace;

/// The redb file inside the store's directory.
const FILE_NAME: &str = "store.redb";
/// Suffix of a new file until it is complete and replaces the store's file.
const BESIDE: &str = ".new";

/// Disk space of the store's file, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Space allocated to the file.
    pub taken: u64,
    /// Free space on the file's disk; `u64::MAX` if the disk does not report it.
    pub free: u64,
}

/// The store's file, on a real or a simulated disk.
pub trait StoreFile: Send + Sync {
    /// True if the file is missing or empty and can be replaced: a new store is then written beside
    /// it. Always false if the location allows no second file: an empty file is then initialized in
    /// place.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn is_missing(&self) -> io::Result<bool>;

    /// Opens the file and makes its directory entry durable. Called when the store is opened and on
    /// every reopening; the previous backend is closed by then, unless its file was replaced.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn open(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Opens the file while the disk refuses writes; the store does not write to the returned
    /// backend. It must read from the disk, not from caches left by a failed sync: the journal is
    /// compacted up to the applied index that an opened store reports.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn open_to_read(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.open()
    }

    /// Disk space of the file; `None`: unknown.
    fn space(&self) -> Option<Space> {
        None
    }

    /// The path of the open file, if another program has deleted or replaced it.
    #[doc(hidden)]
    fn lost_file(&self) -> Option<PathBuf> {
        None
    }

    /// Where table files may lie; `None` if all rows must stay in this file.
    #[doc(hidden)]
    fn table_place(&self) -> Option<TablePlace> {
        None
    }

    /// Creates an empty file beside the store's file, after removing any left over from before.
    ///
    /// # Errors
    ///
    /// If the disk fails, or the location allows no second file.
    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Replaces the store's file with the new file beside it, which must be closed. A backend of
    /// the old file may still be open, and continues to read the old content. The next
    /// [`open`](StoreFile::open) makes the replacement durable. `keep`: the old file is kept under
    /// another name.
    ///
    /// # Errors
    ///
    /// If the disk fails. The old or the new file is in place then.
    fn replace(&self, keep: bool) -> io::Result<()>;

    /// Removes the new file beside the store's file, if there is one.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn remove_sibling(&self) -> io::Result<()>;
}

/// A file that can be opened but never replaced.
pub(crate) struct UnreplaceableFile(pub(crate) OpenBackend, pub(crate) Option<TablePlace>);

impl UnreplaceableFile {
    /// The store in `dir`, whose changes stay in memory.
    pub(crate) fn read_only(dir: &Path) -> UnreplaceableFile {
        let place = TablePlace { is_read_only: true, ..TablePlace::real(dir) };
        UnreplaceableFile(crate::fs::read_only(dir.join(FILE_NAME)), Some(place))
    }
}

impl StoreFile for UnreplaceableFile {
    fn is_missing(&self) -> io::Result<bool> {
        Ok(false)
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        (self.0)()
    }

    fn table_place(&self) -> Option<TablePlace> {
        self.1.clone()
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "this file cannot be replaced"))
    }

    fn replace(&self, _keep: bool) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "there is no new file to replace it with"))
    }

    fn remove_sibling(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The store's file in a directory.
pub(crate) struct DirectoryFile {
    dir: PathBuf,
    /// The file in use. This handle keeps a deleted file alive while the store reopens it. The store
    /// replaces its file under this lock, so that never looks like a loss.
    current: Mutex<Option<File>>,
}

impl DirectoryFile {
    /// Creates the directory if there is none.
    pub(crate) fn new(dir: &Path) -> Result<DirectoryFile, StoreError> {
        fs::create_dir_all(dir).map_err(file_error(dir))?;
        Ok(DirectoryFile { dir: dir.to_owned(), current: Mutex::default() })
    }

    /// Path of the store's file with symbolic links resolved, so that replacing the file does not
    /// overwrite a link.
    fn path(&self) -> io::Result<PathBuf> {
        let path = self.dir.join(FILE_NAME);
        match fs::canonicalize(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path),
            found => found.map_err(naming(&path)),
        }
    }

    /// Opens the file in use again if its name no longer leads to it.
    fn open_lost(&self) -> io::Result<Option<Box<dyn StorageBackend>>> {
        let path = self.dir.join(FILE_NAME);
        match self.current.lock().as_ref().filter(|file| is_displaced(file, &path)) {
            Some(file) => Ok(Some(Box::new(DatabaseFile::new(file.try_clone()?, &path)?))),
            None => Ok(None),
        }
    }

    fn beside(&self) -> io::Result<PathBuf> {
        if let Some(path) = self.lost_file() {
            return Err(naming(&path)(io::Error::other("it was deleted or replaced")));
        }
        Ok(with_added(&self.path()?, BESIDE))
    }
}

impl StoreFile for DirectoryFile {
    fn is_missing(&self) -> io::Result<bool> {
        // A symbolic link shows where the operator wants the file, so a link never counts as
        // missing and is never replaced.
        let path = self.dir.join(FILE_NAME);
        match fs::symlink_metadata(&path).map_err(naming(&path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            found => found.map(|found| found.is_file() && found.len() == 0),
        }
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        if let Some(lost) = self.open_lost()? {
            return Ok(lost);
        }
        let mut options = OpenOptions::new();
        let path = self.dir.join(FILE_NAME);
        let file = options.read(true).write(true).open(&path).map_err(naming(&path))?;
        // A clone of the handle would keep the locks of redb.
        *self.current.lock() = Some(options.open(&path).map_err(naming(&path))?);
        file.sync_all().map_err(naming(&path))?;
        // Without its directory entry the whole file is lost. Syncing the entry is cheap enough for
        // every opening.
        for name in [&self.path()?, &self.dir.join(FILE_NAME), &self.dir] {
            RealFs.sync_name(name).map_err(naming(name))?;
        }
        Ok(Box::new(DatabaseFile::new(file, &path)?))
    }

    fn open_to_read(&self) -> io::Result<Box<dyn StorageBackend>> {
        if let Some(lost) = self.open_lost()? {
            return Ok(lost);
        }
        // A file system may become read-only after errors, and syncs fail on a full or broken disk.
        let path = self.dir.join(FILE_NAME);
        // Only the header can differ from the disk, because a commit syncs all other pages before the header refers to them.
        let file = open_with_durable_header(&path).map_err(naming(&path))?;
        Ok(Box::new(DatabaseFile::new(file, &path)?))
    }

    fn lost_file(&self) -> Option<PathBuf> {
        let path = self.dir.join(FILE_NAME);
        is_displaced(self.current.lock().as_ref()?, &path).then_some(path)
    }

    fn table_place(&self) -> Option<TablePlace> {
        Some(TablePlace {
            is_linked: self.dir.join(FILE_NAME).is_symlink(),
            ..TablePlace::real(&self.dir)
        })
    }

    fn space(&self) -> Option<Space> {
        let path = self.dir.join(FILE_NAME);
        let taken = allocated_bytes(&fs::metadata(&path).ok()?);
        Some(Space { taken, free: free_bytes(&path).unwrap_or(u64::MAX) })
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.remove_sibling()?;
        let beside = self.beside()?;
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).open(&beside);
        Ok(Box::new(DatabaseFile::new(file.map_err(naming(&beside))?, &beside)?))
    }

    fn replace(&self, keep: bool) -> io::Result<()> {
        let path = self.path()?;
        let beside = self.beside()?;
        let new = File::options().read(true).write(true).open(&beside).map_err(naming(&beside))?;
        new.sync_all().map_err(naming(&beside))?;
        if keep && path.try_exists().map_err(naming(&path))? {
            // Use a hard link instead of a rename, so that the store's file name always refers to a
            // file.
            let aside = free_name(&path)?;
            fs::hard_link(&path, &aside).map_err(naming(&aside))?;
            tracing::error!(file = %aside.display(), "the damaged store file was kept under another name");
        }
        let mut current = self.current.lock();
        fs::rename(beside, &path).map_err(naming(&path))?;
        *current = Some(new);
        drop(current);
        RealFs.sync_name(&path).map_err(naming(&path))
    }

    fn remove_sibling(&self) -> io::Result<()> {
        let beside = self.beside()?;
        match fs::remove_file(&beside) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(naming(&beside)(error)),
            _ => Ok(()),
        }
    }
}

/// Renames the store's file in `dir` to an unused name. Does nothing if there is no such file.
pub(crate) fn set_aside(dir: &Path) -> Result<Option<PathBuf>, StoreError> {
    let path = dir.join(FILE_NAME);
    if !path.try_exists().map_err(file_error(&path))? {
        return Ok(None);
    }
    let aside = free_name(&path).map_err(file_error(dir))?;
    fs::rename(&path, &aside).map_err(file_error(&aside))?;
    RealFs.sync_name(&aside).map_err(file_error(dir))?;
    Ok(Some(aside))
}

fn with_added(path: &Path, added: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(added);
    name.into()
}

/// An unused name for the damaged file at `path`.
fn free_name(path: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let aside = with_added(path, &format!(".damaged-{number}"));
        if !aside.try_exists()? {
            return Ok(aside);
        }
        number += 1;
    }
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::File { path, source: Arc::new(source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(dir: &Path, name: &str) -> Option<Vec<u8>> {
        fs::read(dir.join(name)).ok()
    }

    #[test]
    fn another_file_takes_the_place_and_the_old_one_is_kept_if_wanted() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        let place = DirectoryFile::new(dir).unwrap();
        assert!(place.is_missing().unwrap() && place.open().is_err());
        place.create_sibling().unwrap();
        place.replace(false).unwrap();
        for (old, new, keep) in [(b"1", b"2", true), (b"2", b"3", false), (b"3", b"4", true)] {
            place.open().unwrap().write(0, old).unwrap();
            place.create_sibling().unwrap().write(0, new).unwrap();
            assert_eq!(content(dir, FILE_NAME).unwrap(), old, "replaced too early");
            place.replace(keep).unwrap();
            assert_eq!(place.lost_file(), None, "a compaction is no loss");
            assert_eq!(content(dir, FILE_NAME).unwrap(), new);
            assert_eq!(content(dir, "store.redb.new"), None);
        }
        assert_eq!(content(dir, "store.redb.damaged-1").unwrap(), b"1");
        assert_eq!(content(dir, "store.redb.damaged-2").unwrap(), b"3");
        assert_eq!(content(dir, "store.redb.damaged-3"), None);
    }

    #[cfg(unix)]
    #[test]
    fn the_target_of_a_symbolic_link_is_replaced_and_not_the_link() {
        let other = tempfile::tempdir().unwrap();
        let linked = |name: &str| {
            let (directory, target) = (tempfile::tempdir().unwrap(), other.path().join(name));
            fs::write(&target, b"1").unwrap();
            std::os::unix::fs::symlink(&target, directory.path().join(FILE_NAME)).unwrap();
            (DirectoryFile::new(directory.path()).unwrap(), directory, target)
        };
        // Two stores with link targets in one directory are replaced at the same time, and neither
        // takes the other's new file.
        let places = [linked("store.1"), linked("store.2")];
        let written = ["2", "3"];
        for ((place, ..), content) in places.iter().zip(written) {
            place.create_sibling().unwrap().write(0, content.as_bytes()).unwrap();
        }
        for ((place, directory, target), content) in places.iter().zip(written) {
            place.replace(true).unwrap();
            assert_eq!(fs::read(target).unwrap(), content.as_bytes());
            assert_eq!(fs::read(with_added(target, ".damaged-1")).unwrap(), b"1");
            let link = fs::symlink_metadata(directory.path().join(FILE_NAME)).unwrap();
            assert!(link.is_symlink());
            place.open().unwrap();
        }
    }

    #[test]
    fn an_incomplete_new_file_is_removed_before_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        let place = DirectoryFile::new(dir).unwrap();
        place.create_sibling().unwrap().write(0, b"half").unwrap();
        assert_eq!(place.create_sibling().unwrap().len().unwrap(), 0);
        for _ in 0..2 {
            place.remove_sibling().unwrap();
            assert_eq!(content(dir, "store.redb.new"), None);
        }
        assert!(place.replace(true).is_err(), "there is no new file");
    }
}
