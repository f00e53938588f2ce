//! Lists the backup files of a folder, and finds the chain of bases of an incremental backup.
//!
//! A folder has one file for each backup. Only complete ones have names that end in `.backup`.
//!
//! A pipe or device can stand for a file with a full backup. It is opened and read once.

use super::encryption::{decrypted, is_encrypted, unauthenticated};
use super::file_kind::FileKind;
use super::format::{Decoder, unread};
use super::layers::{Input, Layers};
use super::legacy_keys::LegacyKeyRenamer;
use super::{BackupError, BackupInfo};
use crate::backup::storage::{Location, SUFFIX, StoredFile, is_compressed, local};
use crate::entry::Entry;
use crate::splits::escape_key;
use bytes::Bytes;
use flotilla_shard::Kind;
use flotilla_storage::pages::into_unaliased;
use flotilla_storage::store::Row;
use std::collections::HashSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// How much is fetched from a bucket at a time. A chain has one full backup, and up to thirty of changes.
const FULL_RANGE_BYTES: u64 = 4 << 20;
const RANGE_BYTES: u64 = 512 << 10;

/// Wraps the reader of a possibly encrypted file in a reader that yields the plaintext.
type Decrypt = fn(Box<dyn Read>) -> std::io::Result<Box<dyn Read>>;

/// A file with a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct BackupFile {
    /// The file's path or URL.
    pub path: PathBuf,
    /// The file's size.
    pub file_bytes: u64,
    /// Summary of the backup, or the reason why it cannot be used.
    pub info: Result<BackupInfo, BackupError>,
    /// Set if a new backup was written in full because its intended base is damaged: the base's
    /// error.
    pub replaced: Option<BackupError>,
    pub(crate) stored: Arc<dyn StoredFile>,
}

impl BackupFile {
    pub(super) fn new(
        stored: Arc<dyn StoredFile>,
        info: Result<BackupInfo, BackupError>,
    ) -> BackupFile {
        BackupFile {
            path: stored.path().to_owned(),
            file_bytes: stored.bytes(),
            info,
            replaced: None,
            stored,
        }
    }

    fn read(stored: Arc<dyn StoredFile>, decrypt: Decrypt) -> BackupFile {
        // That a compressed file does not look encrypted would be the wrong complaint.
        let decrypt = if is_compressed(stored.path()) { unauthenticated } else { decrypt };
        let begin =
            reader_of(&*stored, RANGE_BYTES).and_then(|input| decrypt(input).map_err(unread));
        let begin = begin.and_then(|input| Decoder::new(input).begin());
        let noted_keys =
            |id: u64| stored.note()?.strip_prefix(&format!("{id:016x} "))?.parse().ok();
        let info = begin
            .map(|it| BackupInfo { keys: noted_keys(it.id).unwrap_or(0), ..BackupInfo::of(&it) });
        BackupFile::new(stored, info)
    }

    /// The time of the backup, which for an unreadable file is that in its name.
    pub(super) fn created(&self) -> Option<SystemTime> {
        let named = || {
            let (day, time) =
                self.path.file_name()?.to_str()?.split_once(SUFFIX)?.0.split_once('T')?;
            humantime::parse_rfc3339(&format!("{day}T{}", time.replace('-', ":"))).ok()
        };
        self.info.as_ref().ok().map(|info| info.created).or_else(named)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.stored.open(RANGE_BYTES).and_then(is_encrypted).unwrap_or(false)
    }

    pub(super) fn id(&self) -> Option<u64> {
        self.info.as_ref().ok().map(|info| info.id)
    }

    /// False if the header is unreadable, and for a partial backup, which lacks shards. That is never used as a base, and is
    /// restored only if its file is named.
    pub(super) fn has_all_shards(&self) -> bool {
        self.info.as_ref().is_ok_and(|info| info.missing.is_empty())
    }

    pub(super) fn base(&self) -> Option<u64> {
        self.info.as_ref().ok().and_then(|info| info.base)
    }
}

/// The name that a backup of this time gets in a folder.
pub(super) fn generated_name(created: SystemTime) -> String {
    humantime::format_rfc3339_millis(created).to_string().replace(':', "-") + SUFFIX
}

/// What is noted beside a file, since only its end tells the number of keys.
pub(super) fn note_of(info: &BackupInfo) -> String {
    format!("{:016x} {}", info.id, info.keys)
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
    let location = Location::of(path)?;
    match location.is_folder() {
        true => list_folder(&location, decrypt),
        false => Ok(vec![BackupFile::read(location.file()?, decrypt)]),
    }
}

/// The backups in the folder `location`, or beside that file, from the oldest to the newest.
pub(super) fn list_folder(
    location: &Location,
    decrypt: Decrypt,
) -> Result<Vec<BackupFile>, BackupError> {
    let mut found = Vec::new();
    for stored in location.files_of_folder()? {
        match BackupFile::read(stored, decrypt) {
            BackupFile { info: Err(error), path, .. } if error.is_outage() => {
                return Err(error.at(&path));
            }
            file => found.push(file),
        }
    }
    found.sort_by_cached_key(|file| (file.created(), file.path.clone()));
    Ok(found)
}

/// Verifies the backup in a file, or all backups in a folder: reads each with its bases to the end,
/// and checks every row. Blocks. A base is checked as part of the backup that builds on it, so its
/// own key count may stay 0.
///
/// # Errors
///
/// [`BackupError`] if there is no such file, or the folder has no backups. What is wrong with a backup is in its
/// [`BackupFile::info`].
pub fn verify(path: &Path) -> Result<Vec<BackupFile>, BackupError> {
    if is_stream(path) {
        let info = open_whole(path).and_then(read_all);
        return Ok(vec![BackupFile::new(local::file(path.to_owned()), info)]);
    }
    let mut found = list(path)?;
    if found.is_empty() {
        return Err(no_backups(path));
    }
    let (location, mut verified) = (Location::of(path)?, HashSet::new());
    // A copy has the id of its original, and in a bucket two writers may choose one name.
    let identity = |file: &BackupFile| (file.id(), file.path.clone());
    for at in (0..found.len()).rev() {
        if found[at].info.is_err() || verified.contains(&identity(&found[at])) {
            continue;
        }
        let chain = Chain::of_file(&location, found[at].stored.clone());
        let read = chain.and_then(|chain| Ok((read_all(chain.open()?)?, chain)));
        match read {
            Ok((info, chain)) => {
                verified.extend(chain.files.iter().map(identity));
                found[at].info = Ok(info);
            }
            Err(error) if error.is_outage() => return Err(error),
            // Retention has deleted it meanwhile.
            Err(_)
                if at + 1 < found.len()
                    && found[at].stored.exists().is_ok_and(|exists| !exists) =>
            {
                drop(found.remove(at))
            }
            Err(error) => found[at].info = Err(error),
        }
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
        let location = Location::of(path)?;
        if !location.is_folder() {
            return Chain::of_file(&location, location.file()?);
        }
        let mut found = list_folder(&location, unauthenticated)?;
        let clusters = found.iter().filter_map(|file| Some(file.info.as_ref().ok()?.cluster_id));
        if clusters.collect::<HashSet<_>>().len() > 1 {
            return Err(BackupError::Clusters.at(path));
        }
        let usable = found.iter().rposition(BackupFile::has_all_shards);
        let later = found.split_off(usable.map_or(0, |at| at + 1));
        let is_empty = later.is_empty();
        let unreadable =
            later.into_iter().rev().find_map(|file| Some(file.info.err()?.at(&file.path)));
        match (found.pop(), unreadable) {
            (Some(newest), None) => Chain::among(newest, found),
            (Some(older), Some(error)) => {
                Err(BackupError::UnreadableNewest { error: Box::new(error), older: older.path })
            }
            (None, Some(error)) => Err(error),
            (None, None) if is_empty => Err(no_backups(path)),
            (None, None) => Err(BackupError::Partial.at(path)),
        }
    }

    fn of_file(location: &Location, stored: Arc<dyn StoredFile>) -> Result<Chain, BackupError> {
        let file = BackupFile::read(stored, unauthenticated);
        let others = file.base().map(|_| list_folder(location, unauthenticated)).transpose()?;
        Chain::among(file, others.unwrap_or_default())
    }

    /// The chain of `newest`, whose bases are among `others`.
    pub(super) fn among(
        newest: BackupFile,
        mut others: Vec<BackupFile>,
    ) -> Result<Chain, BackupError> {
        let mut files = vec![newest];
        while let Some(base) = files.last().and_then(BackupFile::base) {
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
            let range_bytes = if file.base().is_none() { FULL_RANGE_BYTES } else { RANGE_BYTES };
            Ok(Input::file(&file.path, reader_of(&*file.stored, range_bytes)?))
        };
        let mut layers = Layers::open(self.files.iter().map(input).collect::<Result<_, _>>()?)?;
        layers.keys_estimate = self.files[0].info.as_ref().map_or(0, |info| info.keys);
        Ok(layers)
    }
}

/// Opens a local file, pipe or device.
pub(crate) fn open(path: &Path) -> Result<Box<dyn Read>, BackupError> {
    reader_of(&*local::file(path.to_owned()), RANGE_BYTES)
}

fn reader_of(file: &dyn StoredFile, range_bytes: u64) -> Result<Box<dyn Read>, BackupError> {
    file.open(range_bytes).map_err(|error| BackupError::from(error).at(file.path()))
}
