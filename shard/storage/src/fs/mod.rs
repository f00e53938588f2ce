//! File system interface of journal and store.
//!
//! [`RealFs`] is the operating system's file system; [`crate::sim::SimFs`] keeps files in memory
//! and loses, tears and damages them at random, from a seed. The same rules apply to both:
//!
//! * Bytes are durable after [`File::sync_data`] returned `Ok`, names after
//!   [`FileSystem::sync_dir`] did so for their directory. Nothing else makes anything durable.
//! * A failed sync leaves the file in an unknown state. Repeating the sync proves nothing: the
//!   kernel may have dropped the dirty pages and forgotten the error.
//! * A path has one owner at a time; [`FileSystem::try_lock`] protects a directory from a second
//!   process.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `real`, `lock` | the operating system's files; locking directories |
//! | `sectors` | reading around bad sectors |
//! | `disk_wait` | how long a thread has waited for reads |
//! | `watched` | open files that another program has deleted or replaced |
//! | `write_behind` | large output files that must not reach the disk in one burst |
//! | `database`, `overlay` | redb's access to a file; changes that stay in memory |
//!
//! What is absent: caching, retries, formats.

mod database;
mod disk_wait;
mod durable;
mod lock;
mod overlay;
mod real;
mod sectors;
mod watched;
mod write_behind;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub(crate) use database::DatabaseFile;
pub use database::OpenBackend;
#[doc(hidden)]
pub use disk_wait::DiskWait;
#[doc(hidden)]
pub use durable::{rename_durably, replace_file};
pub use lock::{DirectoryLock, LOCK_FILE, LockError};
pub(crate) use overlay::Overlay;
pub use overlay::read_only;
#[doc(hidden)]
pub use real::lock_to_read;
pub use real::{RealFs, free_bytes};
pub(crate) use sectors::open_with_durable_header;
#[doc(hidden)]
pub use watched::{WatchedFolder, is_displaced};
#[doc(hidden)]
pub use write_behind::WriteBehind;

/// A file system, real or simulated.
pub trait FileSystem: Send + Sync + 'static {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] when the file does not exist.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file that is only read, which needs no permission to write it.
    ///
    /// # Errors
    ///
    /// As [`FileSystem::open`].
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path)
    }

    /// Creates an empty file. Its name is durable only after [`FileSystem::sync_dir`].
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::AlreadyExists`] when the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Names (not paths) of the files and directories in `dir`, sorted.
    ///
    /// # Errors
    ///
    /// Errors of reading the directory. Names that are not UTF-8 are omitted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Renames a file, replacing any file with the new name. Atomic; durable after
    /// [`FileSystem::sync_dir`].
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] when `from` does not exist.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. It may reappear after a crash until [`FileSystem::sync_dir`] has returned.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] when the file does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in `dir` durable: creations, renames and removals so far.
    ///
    /// # Errors
    ///
    /// Errors of the disk. After an error it is unknown which directory entries are durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes the name of a file or directory durable, like [`FileSystem::sync_dir`] on its parent.
    /// Also works if this user may enter the parent but not read it.
    ///
    /// # Errors
    ///
    /// As for [`FileSystem::sync_dir`].
    fn sync_name(&self, path: &Path) -> io::Result<()> {
        self.sync_dir(parent_of(path))
    }

    /// Creates a directory and its parents, and makes their names durable.
    ///
    /// # Errors
    ///
    /// Errors of the file system. Existing directories are not an error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Takes the exclusive lock of a directory, held until the value is dropped or the process
    /// ends.
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] when another process or engine holds the lock.
    fn try_lock(&self, dir: &Path) -> Result<DirectoryLock, LockError>;
}

/// An open file. Every read and write takes an explicit offset: there is no cursor, so readers can
/// share one handle.
pub trait File: Send + Sync {
    /// Fills `buffer` from `offset` and returns the number of bytes read, which is smaller only at
    /// the end of the file.
    ///
    /// # Errors
    ///
    /// Errors of the disk.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// A hint that reads through this handle should fetch no more than they ask for.
    #[doc(hidden)]
    fn disable_read_ahead(&self) {}

    /// A hint that these bytes will be read soon. Does not wait for them.
    #[doc(hidden)]
    fn prefetch(&self, _offset: u64, _len: u64) {}

    /// Writes all of `bytes` at `offset`, growing the file where needed.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] when there is no space; some bytes may have been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes written data and the length durable.
    ///
    /// # Errors
    ///
    /// After an error the content of everything written since the last successful sync is unknown,
    /// now and after a restart.
    fn sync_data(&self) -> io::Result<()>;

    /// Extends the file to at least `len` bytes and allocates space for all of them, so that writes
    /// below `len` do not run out of space. Bytes that were never written read as zero.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] when there is not enough space.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Length in bytes.
    ///
    /// # Errors
    ///
    /// Errors of the file system.
    fn len(&self) -> io::Result<u64>;

    /// True if the file is empty.
    ///
    /// # Errors
    ///
    /// As for [`File::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates or extends the file; new bytes read as zero.
    ///
    /// # Errors
    ///
    /// Errors of the file system.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// Returns a function that prefixes an IO error's message with `path`; IO errors otherwise name no
/// file.
pub(crate) fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The parent directory of `path`.
fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        // The root is its own parent.
        None => path,
    }
}

/// Fills `buffer` from `offset`, or fails.
///
/// # Errors
///
/// [`io::ErrorKind::UnexpectedEof`] when the file ends before `buffer` is full.
pub fn read_exact_at(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    if file.read_at(buffer, offset)? == buffer.len() {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
