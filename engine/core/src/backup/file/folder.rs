//! Lists the backup files of a folder, and finds the chain of bases of an incremental backup.
//!
//! A folder has one file for each backup. Only complete ones have names that end in `.backup`.
//!
//! A pipe or device can stand for a file with a full backup. It is opened and read once.

use super::encryption::{decrypted, unauthenticated};
use super::file_kind::FileKind;
use super::format::{Decoder, unread};
use super::layers::{Input, Layers};
use super::legacy_keys::LegacyKeyRenamer;
use super::{BackupError, BackupInfo};
use crate::entry::Entry;
use crate::splits::escape_key;
use bytes::Bytes;
use flotilla_shard::Kind;
use flotilla_storage::pages::into_unaliased;
use flotilla_storage::store::Row;
use std::collections::HashSet;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

/// The file extension of complete backups in a folder.
pub(crate) const EXTENSION: &str = "backup";

const READ_BYTES: usize = 256 << 10;

/// Wraps the reader of a possibly encrypted file in a reader that yields the plaintext.
type Decrypt = fn(Box<dyn Read>) -> std::io::Result<Box<dyn Read>>;

/// A file with a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct BackupFile {
    /// The file's path.
    pub path: PathBuf,
    /// The file's size.
    pub file_bytes: u64,
    /// Summary of the backup, or the reason why it cannot be used.
    pub info: Result<BackupInfo, BackupError>,
    /// Set if a new backup was written in full because its intended base is damaged: the base's
    /// error.
    pub replaced: Option<BackupError>,
}

impl BackupFile {
    fn read(path: &Path, decrypt: Decrypt) -> BackupFile {
        let file_bytes = path.metadata().map_or(0, |found| found.len());
        let begin = open(path).and_then(|input| decrypt(Box::new(input)).map_err(unread));
        let begin = begin.and_then(|input| Decoder::new(input).begin());
        let info = begin.map(|begin| BackupInfo::of(&begin));
        BackupFile { path: path.to_owned(), file_bytes, info, replaced: None }
    }

    fn id(&self) -> Option<u64> {
        self.info.as_ref().ok().map(|info| info.id)
    }

    /// False for a partial backup, which lacks shards. A partial backup is never used as a base,
    /// and is restored only if its file is named.
    pub(crate) fn may_be_whole(&self) -> bool {
        self.info.as_ref().is_ok_and(|info| info.missing.is_empty()) || self.info.is_err()
    }

    fn base(&self) -> Option<u64> {
        self.info.as_ref().ok().and_then(|info| info.base)
    }
}

/// Lists the backups in a folder, from the oldest to the newest, or the single backup in a file.
///
/// # Errors
///
/// [`BackupError::Io`] if there is no such file or folder.
pub fn list(path: &Path) -> Result<Vec<BackupFile>, BackupError> {
    list_by(path, decrypted)
}

/// Like `list`, but also reads the timestamps of plain files that `refuse_plain` rejects. If such a
/// file is the newest backup, opening it fails, instead of silently falling back to an older
/// backup.
pub(crate) fn list_unauthenticated(path: &Path) -> Result<Vec<BackupFile>, BackupError> {
    list_by(path, unauthenticated)
}

fn list_by(path: &Path, decrypt: Decrypt) -> Result<Vec<BackupFile>, BackupError> {
    let failed = |error: std::io::Error| BackupError::from(error).at(path);
    if !path.metadata().map_err(failed)?.is_dir() {
        return Ok(vec![BackupFile::read(path, decrypt)]);
    }
    let mut found = Vec::new();
    for entry in path.read_dir().map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            found.push(BackupFile::read(&path, decrypt));
        }
    }
    let created = |file: &BackupFile| file.info.as_ref().ok().map(|info| info.created);
    found.sort_by(|one, other| (created(one), &one.path).cmp(&(created(other), &other.path)));
    Ok(found)
}

/// Verifies the backup in a file, or all backups in a folder: reads each with its bases to the end,
/// and checks every row. Blocks. A base is checked as part of the backup that builds on it, so its
/// own key count stays 0.
///
/// # Errors
///
/// [`BackupError`] if there is no such file, or the folder has no backups. What is wrong with a backup is in its
/// [`BackupFile::info`].
pub fn verify(path: &Path) -> Result<Vec<BackupFile>, BackupError> {
    if is_stream(path) {
        let info = open_whole(path).and_then(read_all);
        let path = path.to_owned();
        return Ok(vec![BackupFile { path, file_bytes: 0, info, replaced: None }]);
    }
    let mut found = list(path)?;
    if found.is_empty() {
        return Err(no_backups(path));
    }
    let mut verified = HashSet::new();
    for at in (0..found.len()).rev() {
        if found[at].info.is_err() || found[at].id().is_some_and(|id| verified.contains(&id)) {
            continue;
        }
        let chain = Chain::of_file(&found[at].path);
        let read = chain.and_then(|chain| Ok((read_all(chain.open()?)?, chain)));
        found[at].info = read.map(|(info, chain)| {
            verified.extend(chain.files.iter().filter_map(BackupFile::id));
            info
        });
    }
    Ok(found)
}

/// Reads a full backup to its end, and checks every row. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the backup is incomplete or damaged.
pub fn verify_stream(input: impl Read + 'static) -> Result<BackupInfo, BackupError> {
    read_all(Layers::open(vec![Input::stream(input)])?)
}

/// Reads the backup in a file, or the newest in a folder, and passes each key with its value to
/// `on_row`. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the backup is incomplete or damaged; `on_row` may already have received some
/// keys. Also the errors of `on_row`, and [`BackupError::Refused`] at a Redis collection, which has
/// no single value: see [`read_rows`].
pub fn read_keys(
    path: &Path,
    on_row: &mut dyn FnMut(Bytes, Entry) -> std::io::Result<()>,
) -> Result<BackupInfo, BackupError> {
    read_values(open_whole(path)?, on_row)
}

/// As [`read_keys`], from a stream with a full backup.
///
/// # Errors
///
/// As [`read_keys`].
pub fn read_stream_keys(
    input: impl Read + 'static,
    on_row: &mut dyn FnMut(Bytes, Entry) -> std::io::Result<()>,
) -> Result<BackupInfo, BackupError> {
    read_values(Layers::open(vec![Input::stream(input)])?, on_row)
}

/// As [`read_keys`], but passes raw rows, including those of collections, in the form that
/// [`RestoreTarget::add`](crate::backup::RestoreTarget::add) takes.
///
/// # Errors
///
/// As [`read_keys`].
pub fn read_rows(
    path: &Path,
    on_row: &mut dyn FnMut(Bytes, Row) -> std::io::Result<()>,
) -> Result<BackupInfo, BackupError> {
    read_each(open_whole(path)?, |key, row| Ok(on_row(key, row)?))
}

/// As [`read_rows`], from a stream with a full backup.
///
/// # Errors
///
/// As [`read_keys`].
pub fn read_stream_rows(
    input: impl Read + 'static,
    on_row: &mut dyn FnMut(Bytes, Row) -> std::io::Result<()>,
) -> Result<BackupInfo, BackupError> {
    read_each(Layers::open(vec![Input::stream(input)])?, |key, row| Ok(on_row(key, row)?))
}

fn read_values(
    layers: Layers,
    on_row: &mut dyn FnMut(Bytes, Entry) -> std::io::Result<()>,
) -> Result<BackupInfo, BackupError> {
    read_each(layers, |key, row| match Kind::of(row.flags) {
        Kind::String => Ok(on_row(into_unaliased(key), flotilla_shard::Entry::from(row).into())?),
        kind => Err(BackupError::Refused(format!(
            "the key {} has the type {}, and no value: use `flotilla backup export`, or `read_rows`",
            escape_key(&key),
            kind.name()
        ))),
    })
}

fn read_each(
    mut layers: Layers,
    mut on_row: impl FnMut(Bytes, Row) -> Result<(), BackupError>,
) -> Result<BackupInfo, BackupError> {
    while let Some(shard) = layers.next_shard()? {
        let (_, clock) = shard.meta()?;
        let mut renaming = LegacyKeyRenamer::default();
        while let Some((key, stored)) = renaming.next_row(|| layers.next_row())? {
            let row = clock.row(&key, &stored)?;
            on_row(key, row)?;
        }
    }
    Ok(layers.info())
}

/// Reads a backup to its end, which verifies all rows.
pub(crate) fn read_all(mut layers: Layers) -> Result<BackupInfo, BackupError> {
    while layers.next_shard()?.is_some() {
        while layers.next_row()?.is_some() {}
    }
    Ok(layers.info())
}

/// Opens the backup in a file, pipe or device, or the newest backup in a folder.
pub(crate) fn open_whole(path: &Path) -> Result<Layers, BackupError> {
    match is_stream(path) {
        true => Layers::open(vec![Input::file(path, open(path)?)]),
        false => Chain::of(path)?.open(),
    }
}

/// True for a pipe or device, which can only be read once.
fn is_stream(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir())
}

fn no_backups(folder: &Path) -> BackupError {
    FileKind::of_folder(folder).map_or(BackupError::Empty, BackupError::Mistaken).at(folder)
}

/// A backup and its bases, from the newest to the full backup.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) files: Vec<BackupFile>,
}

impl Chain {
    /// The chain of the backup in a file, or of the newest backup in a folder.
    pub(crate) fn of(path: &Path) -> Result<Chain, BackupError> {
        if !path.is_dir() {
            return Chain::of_file(path);
        }
        let found = list_unauthenticated(path)?;
        let clusters = found.iter().filter_map(|file| Some(file.info.as_ref().ok()?.cluster_id));
        if clusters.collect::<HashSet<_>>().len() > 1 {
            return Err(BackupError::Clusters.at(path));
        }
        let is_empty = found.is_empty();
        match found.into_iter().rfind(BackupFile::may_be_whole) {
            Some(newest) => Chain::of_file(&newest.path),
            None if is_empty => Err(no_backups(path)),
            None => Err(BackupError::Partial.at(path)),
        }
    }

    fn of_file(path: &Path) -> Result<Chain, BackupError> {
        let mut files = vec![BackupFile::read(path, unauthenticated)];
        let mut others = Vec::new();
        while let Some(base) = files.last().and_then(BackupFile::base) {
            if files.len() == 1 {
                others = list_unauthenticated(
                    path.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new(".")),
                )?;
            }
            match others.iter().position(|other| other.id() == Some(base)) {
                Some(at) => files.push(others.swap_remove(at)),
                None => {
                    let path = &files.last().expect("it has a base").path;
                    return Err(BackupError::NoBase(base).at(path));
                }
            }
        }
        match files.pop() {
            Some(BackupFile { info: Err(error), path, .. }) => Err(error.at(&path)),
            full => {
                files.extend(full);
                Ok(Chain { files })
            }
        }
    }

    pub(crate) fn open(&self) -> Result<Layers, BackupError> {
        let input = |file: &BackupFile| -> Result<Input, BackupError> {
            Ok(Input::file(&file.path, open(&file.path)?))
        };
        Layers::open(self.files.iter().map(input).collect::<Result<_, _>>()?)
    }
}

pub(crate) fn open(path: &Path) -> Result<impl Read + use<>, BackupError> {
    match File::open(path) {
        Ok(file) => Ok(BufReader::with_capacity(READ_BYTES, file)),
        Err(error) => Err(BackupError::from(error).at(path)),
    }
}
