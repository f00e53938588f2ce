//! A copy of a data directory that is deleted after use, so that the original is only read.

use super::BackupError;
use crate::backup::file::discarded_rows;
use crate::data::directory::{BACKUP_COPY, COPY_MARK as MARK, JOURNAL, STORE, is_copy};
use crate::data::losses;
use flotilla_storage::fs::{
    DirectoryLock, File, FileSystem, LOCK_FILE, LockError, RealFs, free_bytes, lock_to_read,
    read_exact_at,
};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Name prefix of the damaged store files that a node has moved aside.
const MOVED_ASIDE: &str = "store.redb.damaged";

/// The unit in which the page cache fails reads.
const SECTOR_BYTES: usize = 4096;

/// A temporary copy of a data directory, deleted on drop.
#[derive(Debug)]
pub(super) struct WorkingCopy {
    path: PathBuf,
}

impl WorkingCopy {
    /// Copies the directory of a stopped node to a new place beside `target`.
    pub(super) fn copy(directory: &Path, target: &Path) -> Result<WorkingCopy, BackupError> {
        if !directory.is_dir() {
            return Err(BackupError::Refused("it is not a directory".to_owned()).at(directory));
        }
        WorkingCopy::copy_to(directory, place(directory, target)?)
    }

    /// Copies the data directory into a subfolder of itself, so that its rows are written nowhere
    /// else. Deletes a copy that an interrupted attempt left beside `target`.
    pub(super) fn copy_within(directory: &Path, target: &Path) -> Result<WorkingCopy, BackupError> {
        let beside = place(directory, target)?;
        if is_copy(&beside) {
            remove_unused(&beside)?;
        }
        WorkingCopy::copy_to(directory, directory.join(BACKUP_COPY))
    }

    fn copy_to(directory: &Path, path: PathBuf) -> Result<WorkingCopy, BackupError> {
        let _original = lock(directory)?;
        let failed = |error: io::Error| BackupError::from(error).at(&path);
        // Remove the leftovers of an interrupted attempt: a marked copy, or an empty folder whose
        // marker file was not yet written or already deleted.
        if path.exists() && fs::remove_dir(&path).is_err() {
            if !is_copy(&path) {
                let text = "the data directory is copied to this path first, but something else is there: move it away";
                return Err(BackupError::Refused(text.to_owned()).at(&path));
            }
            remove_unused(&path)?;
        }
        // The backup or the recovered directory will lie in the same parent.
        path.parent().map_or(Ok(()), |parent| RealFs.create_dir_all(parent)).map_err(failed)?;
        create_private(&path).map_err(failed)?;
        let scratch = WorkingCopy { path };
        let failed = |error: io::Error| BackupError::from(error).at(&scratch.path);
        fs::write(scratch.path.join(MARK), []).map_err(failed)?;
        let _copy = lock(&scratch.path)?;
        let (needed, free) = (
            bytes_of(directory).map_err(|error| BackupError::from(error).at(directory))?,
            free_bytes(&scratch.path).unwrap_or(u64::MAX),
        );
        if free < needed {
            let text = format!(
                "the data directory is copied first, so that nothing is changed in it: that needs {} MiB, and {} MiB \
                 are free. Choose a place on another disk",
                needed.div_ceil(1 << 20),
                free >> 20
            );
            return Err(BackupError::Unstored(text).at(&scratch.path));
        }
        copy_files(directory, &scratch.path)
            .map_err(|error| BackupError::from(error).at(directory))?;
        Ok(scratch)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for WorkingCopy {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.path) {
            tracing::warn!(directory = %self.path.display(), %error, "the copy cannot be deleted");
        }
    }
}

/// Deletes a working copy, unless a process is reading the copy.
fn remove_unused(path: &Path) -> Result<(), BackupError> {
    let _unused = lock(path)?;
    remove(path).map_err(|error| BackupError::from(error).at(path))
}

/// Deletes a copy. The marker file goes last, so that the next attempt recognizes the leftovers of
/// an interruption.
fn remove(path: &Path) -> io::Result<()> {
    for entry in path.read_dir()? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != MARK {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(path)
}

/// The path of the copy. It must not lie in the original, which would grow without end.
fn place(directory: &Path, target: &Path) -> Result<PathBuf, BackupError> {
    let failed = |error: io::Error| BackupError::from(error).at(target);
    // Drop a trailing slash.
    let target: PathBuf = std::path::absolute(target).map_err(failed)?.components().collect();
    let mut name = target.file_name().map_or_else(OsString::new, OsString::from);
    name.push(".copy");
    let path = target.with_file_name(name);
    let existing = path.ancestors().skip(1).find_map(|folder| fs::canonicalize(folder).ok());
    let original = fs::canonicalize(directory).map_err(failed)?;
    if existing.is_some_and(|folder| is_within(&folder, &original)) {
        let text = "it lies in the data directory that is read: choose another place";
        return Err(BackupError::Refused(text.to_owned()).at(&target));
    }
    Ok(path)
}

/// True if `folder` is inside the data directory `original`, or inside the target of its journal or
/// store symlink.
fn is_within(folder: &Path, original: &Path) -> bool {
    let links = [JOURNAL, STORE].map(|name| fs::canonicalize(original.join(name)));
    folder.starts_with(original)
        || links.into_iter().flatten().any(|linked| folder.starts_with(linked))
}

/// Locks a directory without creating anything in it. Returns `None` if no node can be running in
/// the directory.
fn lock(directory: &Path) -> Result<Option<DirectoryLock>, BackupError> {
    if !directory.join(LOCK_FILE).exists() {
        return Ok(None);
    }
    match lock_to_read(directory) {
        Ok(lock) => Ok(Some(lock)),
        Err(LockError::Held { .. }) => {
            let text = "a process uses it, its node or a command like this one: stop that first";
            Err(BackupError::Refused(text.to_owned()).at(directory))
        }
        // The file system may have no locks.
        Err(LockError::Io { .. }) => Ok(None),
    }
}

fn create_private(path: &Path) -> io::Result<()> {
    // Owner only: the copy contains all data.
    flotilla_storage::platform::private_folder().recursive(true).create(path)
}

/// The files and folders of a data directory that need to be copied.
fn content(directory: &Path) -> io::Result<Vec<(OsString, fs::Metadata)>> {
    let mut found = Vec::new();
    for entry in directory.read_dir()? {
        let name = entry?.file_name();
        if name == LOCK_FILE
            || name == discarded_rows::FOLDER
            || name == BACKUP_COPY
            // Losses that the node has accepted must be reported again to whoever reads its rows.
            || name == losses::FILE
            || name.to_string_lossy().starts_with(MOVED_ASIDE)
        {
            continue;
        }
        // Folders may be links to other disks.
        let metadata = fs::metadata(directory.join(&name))?;
        if (metadata.is_file() || metadata.is_dir()) && name != "lost+found" {
            found.push((name, metadata));
        }
    }
    Ok(found)
}

fn bytes_of(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for (name, metadata) in content(directory)? {
        bytes += match metadata.is_dir() {
            true => bytes_of(&directory.join(name))?,
            false => metadata.len(),
        };
    }
    Ok(bytes)
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for (name, metadata) in content(from)? {
        let (from, to) = (from.join(&name), to.join(&name));
        if metadata.is_dir() {
            create_private(&to)?;
            copy_files(&from, &to)?;
            continue;
        }
        match fs::copy(&from, &to) {
            // Checksums find the zeros. In the journal they would look like its end.
            Err(_) if from.extension().is_some_and(|it| it == "table") => {
                let _ = fs::remove_file(&to);
                copy_readable(&*RealFs.open_to_read(&from)?, &*RealFs.create(&to)?)?;
            }
            copied => _ = copied?,
        }
        // The original may be write-protected.
        let mut permissions = fs::metadata(&to)?.permissions();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            permissions.set_mode(0o600);
        }
        #[cfg(not(unix))]
        permissions.set_readonly(false);
        fs::set_permissions(&to, permissions)?;
    }
    Ok(())
}

/// Copies a file, with zeros for the sectors that cannot be read.
fn copy_readable(from: &dyn File, to: &dyn File) -> io::Result<()> {
    let len = from.len()?;
    for offset in (0..len).step_by(SECTOR_BYTES) {
        let mut sector = vec![0; (len - offset).min(SECTOR_BYTES as u64) as usize];
        if (0..2).any(|_| read_exact_at(from, &mut sector, offset).is_ok()) {
            to.write_all_at(&sector, offset)?;
        }
    }
    to.set_len(len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_storage::fs::{FileSystem, RealFs};

    #[test]
    fn unreadable_sectors_become_zeros() {
        let (fs, from, to) =
            (flotilla_storage::sim::SimFs::new(1), Path::new("/a"), Path::new("/b"));
        let mut content = vec![7; 3 * SECTOR_BYTES + 5];
        fs.put(from, &content);
        fs.put(to, &[]);
        for lost in [SECTOR_BYTES..2 * SECTOR_BYTES, 3 * SECTOR_BYTES..content.len()] {
            fs.fail_reads(from, lost.start as u64).unwrap();
            content[lost].fill(0);
        }
        copy_readable(&*fs.open(from).unwrap(), &*fs.open(to).unwrap()).unwrap();
        assert!(fs.content(to).unwrap() == content);
    }

    #[test]
    fn only_its_own_copies_are_replaced_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (data, target) = (dir.path().join("data"), dir.path().join("new"));
        fs::create_dir_all(data.join("journal")).unwrap();
        fs::write(data.join("journal/1"), "bytes").unwrap();
        fs::write(data.join("store.redb.damaged-1"), "old").unwrap();
        fs::create_dir(dir.path().join("new.copy")).unwrap();
        fs::write(dir.path().join("new.copy/foreign"), "bytes").unwrap();
        let foreign = WorkingCopy::copy(&data, &target).unwrap_err();
        assert!(foreign.to_string().contains("move it away"), "{foreign}");
        fs::write(dir.path().join("new.copy").join(MARK), "").unwrap();
        let copy = WorkingCopy::copy(&data, &target).unwrap();
        assert_eq!(fs::read(copy.path().join("journal/1")).unwrap(), b"bytes");
        assert!(!copy.path().join("store.redb.damaged-1").exists());
        drop(copy);
        assert!(!dir.path().join("new.copy").exists());
        assert!(!data.join(LOCK_FILE).exists(), "the original was only read");
        let locked = {
            let _node = RealFs.try_lock(&data).unwrap();
            WorkingCopy::copy(&data, &target).unwrap_err()
        };
        assert!(locked.to_string().contains("stop that first"), "{locked}");
        std::os::unix::fs::symlink(&data, dir.path().join("link")).unwrap();
        for inside in ["data/new", "data/journal/a/b", "link/new", "data/"] {
            let refused = WorkingCopy::copy(&data, &dir.path().join(inside));
            let is_copy = inside == "data/";
            assert_eq!(refused.is_ok(), is_copy, "{inside}: {refused:?}");
        }
    }
}
