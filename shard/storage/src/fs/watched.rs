//! Detects that another program has deleted or replaced open files. The operating system goes on reading, writing and
//! syncing such a file without an error, and frees it when it is closed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::real::RealFile;
use super::{DirectoryLock, File, FileSystem, LockError, RealFs, naming};
use crate::platform::{Folder, is_same_file, unnamed_file};

/// True if `path` certainly no longer leads to the open `file`. An error of the disk proves nothing.
pub fn is_displaced(file: &fs::File, path: &Path) -> bool {
    match is_same_file(file, path) {
        Ok(is_same) => !is_same,
        Err(error) => matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle
        ),
    }
}

/// The files of one folder, for a journal that must outlive their loss: its node then has the last copy of the data,
/// and must not halt before a backup is made.
///
/// Files are opened, renamed and removed through a handle of the folder, so a folder that has taken its place is never
/// changed. In a deleted folder, new files exist only in memory. **The owner must poll [`WatchedFolder::lost_file`]**,
/// because no operation reports the loss.
pub struct WatchedFolder {
    path: PathBuf,
    folder: Folder,
    /// A file is needed for as long as it is open. Names change under this lock, so a rename never looks like a loss.
    files: Mutex<BTreeMap<PathBuf, Weak<RealFile>>>,
}

impl WatchedFolder {
    /// Opens the folder at `path`, and creates it if there is none.
    ///
    /// # Errors
    ///
    /// Errors of the file system.
    pub fn new(path: &Path) -> io::Result<WatchedFolder> {
        let folder = RealFs.create_dir_all(path).and_then(|()| Folder::open(path));
        let folder = folder.map_err(naming(path))?;
        Ok(WatchedFolder { path: path.to_owned(), folder, files: Mutex::default() })
    }

    /// The folder or one of its open files, if it was deleted or replaced.
    pub fn lost_file(&self) -> Option<PathBuf> {
        if is_displaced(&self.folder.handle, &self.path) {
            return Some(self.path.clone());
        }
        self.files.lock().iter().find_map(|(path, open)| {
            is_displaced(&open.upgrade()?.file, path).then(|| path.clone())
        })
    }

    fn name<'p>(&self, path: &'p Path) -> &'p OsStr {
        assert_eq!(path.parent(), Some(&*self.path), "a file of another folder");
        path.file_name().unwrap_or_default()
    }

    fn open_file(&self, path: &Path, is_new: bool) -> io::Result<Arc<dyn File>> {
        let file = Arc::new(match self.folder.open_file(self.name(path), is_new) {
            Err(error) if is_new && error.kind() == ErrorKind::NotFound => {
                RealFile { file: unnamed_file()?, is_sparse: true }
            }
            opened => RealFile { file: opened?, is_sparse: false },
        });
        self.files.lock().insert(path.to_owned(), Arc::downgrade(&file));
        Ok(file)
    }
}

impl FileSystem for WatchedFolder {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_file(path, false)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_file(path, true)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFs.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        match self.folder.rename(self.name(from), self.name(to)) {
            // The file stays usable, and is reported as lost under its new name.
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && files.get(from).is_some_and(|it| it.strong_count() > 0) => {}
            renamed => renamed?,
        }
        let file = files.remove(from).unwrap_or_default();
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let was_known = self.files.lock().remove(path).is_some();
        match self.folder.remove(self.name(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound && was_known => Ok(()),
            removed => removed,
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if dir == self.path { self.folder.sync() } else { RealFs.sync_dir(dir) }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFs.create_dir_all(dir)
    }

    fn try_lock(&self, dir: &Path) -> Result<DirectoryLock, LockError> {
        RealFs.try_lock(dir)
    }
}
