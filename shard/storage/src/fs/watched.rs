//! Detects that another program has deleted or replaced open files. The operating system goes on reading, writing and
//! syncing such a file without an error, and frees it when it is closed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, MemfdFlags, Mode, OFlags, memfd_create, openat, renameat, unlinkat};
use rustix::io::Errno;

use super::real::RealFile;
use super::{DirectoryLock, File, FileSystem, LockError, RealFs, naming};

/// True if `path` certainly no longer leads to the open `file`. An error of the disk proves nothing.
pub fn is_displaced(file: &fs::File, path: &Path) -> bool {
    match (fs::metadata(path), file.metadata()) {
        (Ok(named), Ok(open)) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
        (Err(error), _) | (_, Err(error)) => matches!(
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
    folder: fs::File,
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
        let folder = RealFs.create_dir_all(path).and_then(|()| fs::File::open(path));
        let folder = folder.map_err(naming(path))?;
        Ok(WatchedFolder { path: path.to_owned(), folder, files: Mutex::default() })
    }

    /// The folder or one of its open files, if it was deleted or replaced.
    pub fn lost_file(&self) -> Option<PathBuf> {
        if is_displaced(&self.folder, &self.path) {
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

    fn open_with(&self, path: &Path, flags: OFlags) -> io::Result<Arc<dyn File>> {
        let (name, flags) = (self.name(path), flags | OFlags::RDWR | OFlags::CLOEXEC);
        let file = Arc::new(match openat(&self.folder, name, flags, Mode::from(0o666)) {
            Err(Errno::NOENT) if flags.contains(OFlags::CREATE) => {
                RealFile { file: memfd_create(name, MemfdFlags::CLOEXEC)?.into(), is_sparse: true }
            }
            opened => RealFile { file: opened?.into(), is_sparse: false },
        });
        self.files.lock().insert(path.to_owned(), Arc::downgrade(&file));
        Ok(file)
    }
}

impl FileSystem for WatchedFolder {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, OFlags::empty())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, OFlags::CREATE | OFlags::EXCL)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFs.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        match renameat(&self.folder, self.name(from), &self.folder, self.name(to)) {
            // The file stays usable, and is reported as lost under its new name.
            Err(Errno::NOENT) if files.get(from).is_some_and(|it| it.strong_count() > 0) => {}
            renamed => renamed?,
        }
        let file = files.remove(from).unwrap_or_default();
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let was_known = self.files.lock().remove(path).is_some();
        match unlinkat(&self.folder, self.name(path), AtFlags::empty()) {
            Err(Errno::NOENT) if was_known => Ok(()),
            removed => Ok(removed?),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if dir == self.path { self.folder.sync_all() } else { RealFs.sync_dir(dir) }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFs.create_dir_all(dir)
    }

    fn try_lock(&self, dir: &Path) -> Result<DirectoryLock, LockError> {
        RealFs.try_lock(dir)
    }
}
