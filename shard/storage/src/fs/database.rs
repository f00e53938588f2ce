//! Backend for redb: like its own file backend, but reads around bad sectors, and its errors name the file.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::naming;
use super::sectors::read_at;

/// Opens the store's file: once when the store is opened and once per reopening. The previous
/// backend is closed by then.
pub type OpenBackend = Box<dyn Fn() -> io::Result<Box<dyn StorageBackend>> + Send + Sync>;

/// An open file that redb locks, reads and writes.
#[derive(Debug)]
pub(crate) struct DatabaseFile {
    path: PathBuf,
    file: File,
    backend: FileBackend,
}

impl DatabaseFile {
    /// Wraps `file`. `path` is where it was opened, and appears in errors.
    pub(crate) fn new(file: File, path: &Path) -> io::Result<DatabaseFile> {
        let own = file.try_clone().map_err(naming(path))?;
        let backend = FileBackend::new(own).map_err(io::Error::other).map_err(naming(path))?;
        Ok(DatabaseFile { path: path.to_owned(), file, backend })
    }

    fn named<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.map_err(naming(&self.path))
    }
}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> io::Result<u64> {
        self.named(self.backend.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let read = read_at(&self.file, out, offset).and_then(|bytes| match bytes == out.len() {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        });
        self.named(read)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.named(self.backend.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.named(self.backend.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.named(self.backend.write(offset, data))
    }

    fn close(&self) -> io::Result<()> {
        self.named(self.backend.close())
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}
