//! The file system of the operating system.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::lock::LOCK_FILE;
use super::sectors::{Advice, advise, read_at};
use super::{DirectoryLock, File, FileSystem, LockError, parent_of};
use crate::platform;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

impl FileSystem for RealFs {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile { file, is_sparse: false }))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile { file: fs::File::open(path)?, is_sparse: false }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Arc::new(RealFile { file, is_sparse: false }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        platform::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        platform::sync_dir(dir)
    }

    fn sync_name(&self, path: &Path) -> io::Result<()> {
        match self.sync_dir(parent_of(path)) {
            // Syncing a directory requires permission to read it; syncing its whole file system
            // does not.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                platform::sync_file_system(path).unwrap_or(Err(error))
            }
            synced => synced,
        }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        // Every parent with a new name must be synced. Otherwise a crash loses the whole subtree,
        // including all synced data.
        let mut missing: Vec<PathBuf> = Vec::new();
        let mut current = Some(dir);
        while let Some(path) = current {
            if path.as_os_str().is_empty() || path.is_dir() {
                break;
            }
            missing.push(path.to_path_buf());
            current = path.parent();
        }
        for path in missing.iter().rev() {
            match fs::create_dir(path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            self.sync_name(path)?;
        }
        Ok(())
    }

    fn try_lock(&self, dir: &Path) -> Result<DirectoryLock, LockError> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(LOCK_FILE));
        lock(dir, file)
    }
}

/// Locks a directory that this process may be unable to write. Its node can run all the same: as
/// another user, or through another mount.
///
/// # Errors
///
/// As [`FileSystem::try_lock`].
pub fn lock_to_read(dir: &Path) -> Result<DirectoryLock, LockError> {
    // NFS locks only files that are open for writing, so that is tried first.
    RealFs.try_lock(dir).or_else(|error| match error {
        LockError::Io { .. } => lock(dir, fs::File::open(dir.join(LOCK_FILE))),
        LockError::Held { .. } => Err(error),
    })
}

fn lock(dir: &Path, file: io::Result<fs::File>) -> Result<DirectoryLock, LockError> {
    let io_error = |source| LockError::Io { dir: dir.to_path_buf(), source };
    let file = file.map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => Ok(DirectoryLock::new(LockedFile(file))),
        Err(fs::TryLockError::WouldBlock) => Err(LockError::Held { dir: dir.to_path_buf() }),
        Err(fs::TryLockError::Error(source)) => Err(io_error(source)),
    }
}

/// A file that is unlocked when dropped. Closing it would not suffice: a process that was just
/// forked shares the open file until it executes its own program.
struct LockedFile(fs::File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "the lock of a directory could not be released");
        }
    }
}

/// Free bytes on the file system of `path` that this process may use.
///
/// # Errors
///
/// When the operating system cannot determine the free space.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    Ok(platform::volume(path)?.free_bytes)
}

/// An open file of the operating system.
pub(super) struct RealFile {
    pub(super) file: fs::File,
    /// The file is in memory, where no space is allocated in advance.
    pub(super) is_sparse: bool,
}

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        read_at(&self.file, buffer, offset)
    }

    fn disable_read_ahead(&self) {
        advise(&self.file, 0, 0, Advice::Random);
    }

    fn prefetch(&self, offset: u64, len: u64) {
        // Linux cuts one request to the disk's limit for read-ahead, which is often this.
        const PIECE_BYTES: u64 = 128 << 10;
        for done in (0..len).step_by(PIECE_BYTES as usize) {
            advise(&self.file, offset + done, PIECE_BYTES.min(len - done), Advice::WillNeed);
        }
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        platform::write_all_at(&self.file, bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.file.metadata()?.len() >= len {
            return Ok(());
        }
        if self.is_sparse {
            return self.file.set_len(len);
        }
        platform::allocate(&self.file, len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::read_exact_at;

    #[test]
    fn files_do_what_the_trait_says() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("a/b");
        RealFs.create_dir_all(&dir).unwrap();
        RealFs.create_dir_all(&dir).unwrap();
        let file = RealFs.create(&dir.join("one")).unwrap();
        let again = RealFs.create(&dir.join("one")).map(|_| ()).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        file.allocate(10_000).unwrap();
        file.allocate(5_000).unwrap();
        assert_eq!(file.len().unwrap(), 10_000);
        file.write_all_at(b"hello", 4_000).unwrap();
        file.sync_data().unwrap();
        RealFs.rename(&dir.join("one"), &dir.join("two")).unwrap();
        RealFs.sync_dir(&dir).unwrap();
        assert_eq!(RealFs.list(&dir).unwrap(), ["two"]);
        let missing = RealFs.open(&dir.join("one")).map(|_| ()).unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);

        let file = RealFs.open(&dir.join("two")).unwrap();
        let mut bytes = [1; 7];
        read_exact_at(file.as_ref(), &mut bytes, 3_999).unwrap();
        assert_eq!(&bytes, b"\0hello\0");
        assert_eq!(file.read_at(&mut bytes, 9_998).unwrap(), 2);
        assert!(read_exact_at(file.as_ref(), &mut bytes, 9_998).is_err());
        file.set_len(0).unwrap();
        assert!(file.is_empty().unwrap());
        RealFs.remove(&dir.join("two")).unwrap();
        assert!(RealFs.list(&dir).unwrap().is_empty());
    }

    #[test]
    fn free_space_is_known_for_any_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert!(free_bytes(dir.path()).unwrap() > 0);
        assert!(free_bytes(&dir.path().join("missing")).is_err());
    }

    #[test]
    fn a_directory_is_locked_once() {
        let dir = tempfile::tempdir().unwrap();
        let lock = RealFs.try_lock(dir.path()).unwrap();
        let second = RealFs.try_lock(dir.path()).unwrap_err();
        assert!(matches!(second, LockError::Held { .. }));
        assert!(second.to_string().contains("in use by another process"));
        drop(lock);
        RealFs.try_lock(dir.path()).unwrap();
        let nowhere = RealFs.try_lock(&dir.path().join("missing"));
        assert!(matches!(nowhere, Err(LockError::Io { .. })));
    }

    /// A program that embeds a node may spawn child processes. Between fork and exec they share its
    /// open files, including the lock file.
    #[cfg(unix)]
    #[test]
    fn a_lock_is_released_although_a_forked_process_has_its_file_open() {
        let dir = tempfile::tempdir().unwrap();
        let file = fs::File::create(dir.path().join(LOCK_FILE)).unwrap();
        file.try_lock().unwrap();
        // As after a fork: two descriptors of one open file.
        let _inherited = file.try_clone().unwrap();
        drop(LockedFile(file));
        RealFs.try_lock(dir.path()).unwrap();
    }
}
