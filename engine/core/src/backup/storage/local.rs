//! Backups on a disk.
//!
//! A file's note is an extended attribute, so it follows a rename and goes with the file. Not every file system has them.

use super::{StoredFile, is_backup_name};
use flotilla_storage::fs::{FileSystem, RealFs};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const READ_BYTES: usize = 256 << 10;

#[derive(Debug)]
struct LocalFile(PathBuf);

/// The file, pipe or device at `path`.
pub(in crate::backup) fn file(path: PathBuf) -> Arc<dyn StoredFile> {
    Arc::new(LocalFile(path))
}

pub(super) fn files(folder: &Path) -> io::Result<Vec<Arc<dyn StoredFile>>> {
    let mut entries = folder.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| is_backup_name(&entry.file_name().to_string_lossy()));
    Ok(entries.iter().map(|entry| file(entry.path())).collect())
}

impl StoredFile for LocalFile {
    fn path(&self) -> &Path {
        &self.0
    }

    fn bytes(&self) -> u64 {
        self.0.metadata().map_or(0, |found| found.len())
    }

    fn note(&self) -> Option<String> {
        note::read(&self.0)
    }

    fn open(&self, _: u64) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(BufReader::with_capacity(READ_BYTES, File::open(&self.0)?)))
    }

    fn exists(&self) -> io::Result<bool> {
        self.0.try_exists()
    }

    fn delete(&self) -> io::Result<()> {
        match std::fs::remove_file(&self.0) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => RealFs.sync_name(&self.0),
        }
    }
}

#[cfg(target_os = "linux")]
pub(in crate::backup) mod note {
    use rustix::fs::{XattrFlags, getxattr, setxattr};
    use std::path::Path;

    const ATTRIBUTE: &str = "user.flotilla.keys";

    pub(in crate::backup) fn write(path: &Path, note: &str) {
        // The backup is whole without it.
        let _ = setxattr(path, ATTRIBUTE, note.as_bytes(), XattrFlags::empty());
    }

    pub(super) fn read(path: &Path) -> Option<String> {
        let mut note = [0; 64];
        let length = getxattr(path, ATTRIBUTE, &mut note[..]).ok()?;
        String::from_utf8(note[..length].to_vec()).ok()
    }
}

#[cfg(not(target_os = "linux"))]
pub(in crate::backup) mod note {
    use std::path::Path;

    pub(in crate::backup) fn write(_: &Path, _: &str) {}

    pub(super) fn read(_: &Path) -> Option<String> {
        None
    }
}
