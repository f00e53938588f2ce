//! Writes a new backup to a file, on a disk or in a bucket.
//!
//! On a disk the file is written under a name that ends in `.partial`, and renamed when it is complete and
//! durable. The next attempt reuses the partial file of an interrupted one, so it need not read the
//! same rows from the cluster again.

use super::destination::{Destination, is_same_cluster_and_shards};
use super::encryption::Encrypted;
use super::folder::{BackupFile, note_of, open};
use super::layers::{Input, Layers};
use super::source::Source;
use super::write::{BaseBackup, Progress, write};
use super::{BackupError, BackupInfo};
use crate::backup::storage::bucket::BucketFolder;
use crate::backup::storage::local;
use crate::backup::storage::upload::Upload;
use flotilla_storage::fs::{WriteBehind, rename_durably};
use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

const WRITE_BYTES: usize = 1 << 20;

/// How to make a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Write all keys, even if the folder has a backup on which the new backup could be based.
    pub is_full: bool,
    /// Replace a file of the same name.
    pub is_replacing: bool,
    /// Encrypt the backup with the secret last passed to [`use_secret`](super::use_secret).
    pub is_encrypted: bool,
}

impl BackupOptions {
    /// Forces a full backup instead of an incremental one.
    #[must_use]
    pub fn full(self, is_full: bool) -> BackupOptions {
        BackupOptions { is_full, ..self }
    }

    /// Encrypts the backup with the secret last passed to [`use_secret`](super::use_secret).
    #[must_use]
    pub fn encrypted(self, is_encrypted: bool) -> BackupOptions {
        BackupOptions { is_encrypted, ..self }
    }

    /// Replaces a file of the same name.
    #[must_use]
    pub fn replacing(self, is_replacing: bool) -> BackupOptions {
        BackupOptions { is_replacing, ..self }
    }
}

/// Writes a backup to the file `target`, or as a new file into the folder `target`. In a folder the
/// backup is incremental if possible. A path that ends in a slash is a folder, and so is a URL that does not end
/// in `.backup`. Blocks.
///
/// `on_progress` is called repeatedly, and may sleep to throttle the backup.
///
/// # Errors
///
/// [`BackupError`]; `target` is then unchanged. The rows that a full backup has read so far are
/// kept beside it for the next attempt, except after an IO error or in a bucket.
pub fn create(
    source: &mut dyn Source,
    target: &Path,
    options: BackupOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupFile, BackupError> {
    let place = Destination::of(target, source, options)?;
    let mut job = Job { source, place, options, on_progress };
    let written = match job.write() {
        Err(error) if job.place.is_error_of_base(&error) => {
            if job.source.is_read_once() {
                return Err(BackupError::BadBase(Box::new(error)));
            }
            (job.place.base, job.place.bad_base) = (None, Some(error));
            job.write()
        }
        Err(BackupError::HeavyBase) if !job.source.is_read_once() => {
            job.place.base = None;
            job.write()
        }
        written => written,
    };
    match written {
        Ok(file) => Ok(BackupFile { replaced: job.place.bad_base, ..file }),
        Err(error @ BackupError::Io(_)) => Err(error.at(&job.place.path)),
        Err(error) => Err(error),
    }
}

/// A backup that is to be written.
struct Job<'a> {
    source: &'a mut dyn Source,
    place: Destination,
    options: BackupOptions,
    on_progress: &'a mut dyn FnMut(&Progress),
}

impl Job<'_> {
    fn write(&mut self) -> Result<BackupFile, BackupError> {
        let layers = self.place.base.as_ref().map(|base| base.open()).transpose()?;
        let base = layers.map(|layers| BaseBackup { layers, is_base: true });
        match self.place.bucket.clone() {
            Some(folder) => self.write_to_bucket(folder, base),
            None => self.write_to_disk(base),
        }
    }

    fn write_to_bucket(
        &mut self,
        folder: BucketFolder,
        base: Option<BaseBackup>,
    ) -> Result<BackupFile, BackupError> {
        let mut upload = Upload::new(folder);
        let info = self.write_content(base, &mut upload)?;
        let name = self.place.path.file_name().unwrap_or_default().to_string_lossy();
        let stored = upload.commit(&name, note_of(&info), || self.place.check_base())?;
        self.place.namesakes.iter().try_for_each(|old| old.delete())?;
        Ok(BackupFile::new(stored, Ok(info)))
    }

    fn write_to_disk(&mut self, base: Option<BaseBackup>) -> Result<BackupFile, BackupError> {
        let partial = with_suffix(&self.place.unfinished, ".partial");
        let interrupted = with_suffix(&self.place.unfinished, ".interrupted");
        let file = claim(&partial, &interrupted).map_err(|error| error.at(&partial))?;
        let (is_full, older) =
            (base.is_none(), base.or_else(|| open_interrupted(&interrupted, self.source)));
        let mut out = BufWriter::with_capacity(WRITE_BYTES, WriteBehind::new(&file));
        let written = self.write_content(older, &mut out).and_then(|info| {
            out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
            self.place.check_base()?;
            local::note::write(&partial, &note_of(&info));
            rename_durably(&file, &partial, &self.place.path)?;
            Ok(info)
        });
        let is_io = matches!(written, Err(BackupError::Io(_)));
        if written.is_err() && (is_io || !is_full) {
            // Do not keep the partial file after an IO error, as the disk may be full, nor for an
            // incremental backup, which is cheap to repeat.
            let _ = std::fs::remove_file(&partial);
        }
        if written.is_ok() || is_io {
            let _ = std::fs::remove_file(&interrupted);
        }
        written.map(|info| BackupFile::new(local::file(self.place.path.clone()), Ok(info)))
    }

    fn write_content(
        &mut self,
        older: Option<BaseBackup>,
        out: &mut dyn Write,
    ) -> Result<BackupInfo, BackupError> {
        if !self.options.is_encrypted {
            return write(self.source, self.place.created, older, out, self.on_progress);
        }
        let mut encrypted = Encrypted::new(out)?;
        let info = write(self.source, self.place.created, older, &mut encrypted, self.on_progress)?;
        encrypted.finish()?;
        Ok(info)
    }
}

/// Opens the partial file of an interrupted attempt, if it is of the same cluster and shards.
fn open_interrupted(interrupted: &Path, source: &dyn Source) -> Option<BaseBackup> {
    let input = open(interrupted).ok()?;
    let layers = Layers::open_unfinished(Input::file(interrupted, input)).ok()?;
    is_same_cluster_and_shards(&layers, source).then_some(BaseBackup { layers, is_base: false })
}

/// Creates the file `partial`, and locks it against other processes. A file left there by the last
/// attempt is renamed to `interrupted`, unless the existing `interrupted` is at least as large.
fn claim(partial: &Path, interrupted: &Path) -> Result<File, BackupError> {
    match File::options().read(true).write(true).open(partial) {
        Ok(left) => {
            if matches!(left.try_lock(), Err(TryLockError::WouldBlock)) {
                return Err(BackupError::Busy);
            }
            let bytes = |path: &Path| path.metadata().map_or(0, |found| found.len());
            match bytes(partial) > bytes(interrupted) {
                true => std::fs::rename(partial, interrupted)?,
                false => std::fs::remove_file(partial)?,
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt;
        // Owner only: the file contains all data.
        options.mode(0o600);
    }
    let created = options.open(partial);
    let file = created.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => BackupError::Busy,
        _ => error.into(),
    })?;
    // Where file locks are unsupported, as on some network disks, two concurrent backups are
    // detected only if they begin at the same time.
    let _ = file.try_lock();
    Ok(file)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}
