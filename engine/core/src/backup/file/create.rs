//! Writes a new backup to a file.
//!
//! The file is written under a name that ends in `.partial`, and renamed when it is complete and
//! durable. The next attempt reuses the partial file of an interrupted one, so it need not read the
//! same rows from the cluster again.

use super::encryption::{Encrypted, is_encrypted};
use super::folder::{BackupFile, Chain, EXTENSION, list_unauthenticated, open};
use super::layers::{Input, Layers};
use super::source::Source;
use super::write::{BaseBackup, Progress, write};
use super::{BackupError, BackupInfo};
use flotilla_storage::fs::{FileSystem, RealFs, WriteBehind, rename_durably};
use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::io::{BufWriter, ErrorKind, Seek};
use std::path::{Path, PathBuf, is_separator};
use std::time::{Duration, SystemTime};

/// After this many incremental backups in a folder the next one is full, because a restore reads
/// the whole chain.
const CHANGES_MAX: usize = 30;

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
/// backup is incremental if possible. A path that ends in a slash is a folder. Blocks.
///
/// `on_progress` is called repeatedly, and may sleep to throttle the backup.
///
/// # Errors
///
/// [`BackupError`]; `target` is then unchanged. The rows that a full backup has read so far are
/// kept beside it for the next attempt, except after an IO error.
pub fn create(
    source: &mut dyn Source,
    target: &Path,
    options: BackupOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupFile, BackupError> {
    let place = Destination::of(target, source, options)?;
    let partial = with_suffix(&place.unfinished, ".partial");
    let interrupted = with_suffix(&place.unfinished, ".interrupted");
    let file = claim(&partial, &interrupted).map_err(|error| error.at(&partial))?;
    let mut is_full = place.base.is_none();
    let mut written = match &place.base {
        Some(base) => base.open().and_then(|layers| {
            let older = Some(BaseBackup { layers, is_base: true });
            write_file(source, place.created, options, older, &file, on_progress)
        }),
        None => {
            let older = open_interrupted(&interrupted, source);
            write_file(source, place.created, options, older, &file, on_progress)
        }
    };
    let mut replaced = None;
    if let Err(BackupError::File { .. }) = &written
        && !is_full
    {
        // The older backup is damaged: write a full backup without it.
        replaced = written.err();
        is_full = true;
        written = write_file(source, place.created, options, None, &file, on_progress);
    }
    let written = written.and_then(|info| {
        rename_durably(&file, &partial, &place.path)?;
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
    match written {
        Ok(info) => {
            let file_bytes = file.metadata().map_or(0, |found| found.len());
            Ok(BackupFile { path: place.path, file_bytes, info: Ok(info), replaced })
        }
        Err(error @ BackupError::Io(_)) => Err(error.at(&place.path)),
        Err(error) => Err(error),
    }
}

/// Writes the whole file from its beginning.
fn write_file(
    source: &mut dyn Source,
    created: SystemTime,
    options: BackupOptions,
    older: Option<BaseBackup>,
    file: &File,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    file.set_len(0)?;
    let mut file = file;
    file.rewind()?;
    let mut out = BufWriter::with_capacity(WRITE_BYTES, WriteBehind::new(file));
    let info = match options.is_encrypted {
        true => {
            let mut encrypted = Encrypted::new(&mut out)?;
            let info = write(source, created, older, &mut encrypted, on_progress)?;
            encrypted.finish()?;
            info
        }
        false => write(source, created, older, &mut out, on_progress)?,
    };
    out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
    Ok(info)
}

/// The path of a new backup, and the base backup if it is incremental.
struct Destination {
    path: PathBuf,
    /// The backup's timestamp. In a folder it is later than that of every other backup, even if a
    /// clock was set back, because a restore picks the newest.
    created: SystemTime,
    /// The path of the incomplete file, without its suffix.
    unfinished: PathBuf,
    base: Option<Chain>,
}

impl Destination {
    fn of(
        target: &Path,
        source: &dyn Source,
        options: BackupOptions,
    ) -> Result<Destination, BackupError> {
        let is_folder = target.to_string_lossy().ends_with(is_separator) || target.is_dir();
        if !is_folder {
            if target.exists() && !options.is_replacing {
                return Err(BackupError::Exists.at(target));
            }
            let (path, created) = (target.to_owned(), source.created());
            return Ok(Destination { unfinished: path.clone(), path, created, base: None });
        }
        RealFs.create_dir_all(target).map_err(|error| BackupError::from(error).at(target))?;
        let others = list_unauthenticated(target)?;
        let is_locked = |other: &BackupFile| matches!(&other.info, Err(BackupError::Locked(_)));
        if let Some(locked) = others.iter().find(|other| is_locked(other)) {
            // Do not add a backup that can be read without the secret of the folder's other
            // backups.
            let text = "it is encrypted, and the new backup is not, or with another secret: give the same --secret-file, or use another folder";
            return Err(BackupError::Locked(text.to_owned()).at(&locked.path));
        }
        let others = others.into_iter().filter_map(|other| Some(other.info.ok()?.created));
        let later = others.max().map(|newest| newest + Duration::from_millis(1));
        let created = later.map_or(source.created(), |later| later.max(source.created()));
        let time = humantime::format_rfc3339_millis(created).to_string().replace(':', "-");
        let path = target.join(format!("{time}.{EXTENSION}"));
        if path.exists() {
            return Err(BackupError::Exists.at(&path));
        }
        let is_full = options.is_full || !source.missing().is_empty();
        let base = if is_full { None } else { base(target, source, options)? };
        Ok(Destination { path, created, unfinished: target.join("unfinished"), base })
    }
}

/// The newest backup in the folder, if it can be the base of the new backup.
fn base(
    folder: &Path,
    source: &dyn Source,
    options: BackupOptions,
) -> Result<Option<Chain>, BackupError> {
    let Some(newest) = list_unauthenticated(folder)?.into_iter().rfind(BackupFile::may_be_whole)
    else {
        return Ok(None);
    };
    let Ok(chain) = Chain::of(&newest.path) else { return Ok(None) };
    for file in &chain.files {
        if is_encrypted(&file.path)? != options.is_encrypted {
            // Do not mix encrypted and plain files in a chain: a plain base would leave most keys
            // readable.
            return Ok(None);
        }
    }
    let Ok(layers) = chain.open() else { return Ok(None) };
    let (changes, full) = chain.files.split_at(chain.files.len() - 1);
    let bytes = |files: &[BackupFile]| files.iter().map(|file| file.file_bytes).sum::<u64>();
    let is_short = changes.len() < CHANGES_MAX && bytes(changes) <= bytes(full);
    Ok((is_short && is_same_cluster_and_shards(&layers, source)).then_some(chain))
}

/// True if the backup in `layers` has the same cluster and the same shards as `source`.
fn is_same_cluster_and_shards(layers: &Layers, source: &dyn Source) -> bool {
    let begin = layers.begin();
    let ranges = source.shards().iter().map(|shard| &shard.range);
    begin.cluster_id == source.cluster_id() && begin.shards.iter().eq(ranges)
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
