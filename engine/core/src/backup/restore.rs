//! A data directory from a backup: the first node of a new cluster, which others can join.
//!
//! Until the backup was read to its end, a file marks the directory as incomplete: no node starts on it. So it can
//! be a mount point.

use super::new_directory::NewDirectory;
use super::store_order::SPOOLS;
use super::{BackupError, BackupInfo};
use crate::backup_file::create::sync_folder;
use crate::backup_file::folder::open_whole;
use crate::backup_file::layers::{Input, Layers};
use crate::backup_file::legacy_keys::LegacyKeyRenamer;
use crate::backup_file::write::Progress;
use crate::data::directory::RESTORING_FILE;
use crate::data::directory::{JOURNAL, STORE};
use crate::data::lists;
use crate::splits::check_splits;
use bytes::Bytes;
use flotilla_router::cluster::users::UserList;
use flotilla_shard::{DecodeError, Reader};
use flotilla_storage::fs::{FileSystem, LOCK_FILE, LockError, RealFs};
use flotilla_storage::pages;
use std::ffi::OsString;
use std::io::Read;
use std::path::Path;

/// How to restore a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The first keys of all shards but the first; `None`: the shards of the backup. With other shards, a named
    /// write from before the backup is refused when it is repeated.
    pub split_keys: Option<Vec<Bytes>>,
    /// The name of the new cluster; `None`: that of the backup.
    pub cluster_name: Option<String>,
}

impl RestoreOptions {
    /// Other shards than those of the backup: `keys` are the first ones of all shards but the first.
    #[must_use]
    pub fn split_at(self, keys: Vec<Bytes>) -> RestoreOptions {
        RestoreOptions { split_keys: Some(keys), ..self }
    }

    /// Another name for the new cluster.
    #[must_use]
    pub fn cluster_name(self, name: String) -> RestoreOptions {
        RestoreOptions { cluster_name: Some(name), ..self }
    }
}

/// Creates `directory` with the data of a full backup: that of a single node, whose cluster is a new one. Start
/// it, and let others join. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the backup is not whole, the directory exists and is not empty, or the disk fails.
/// Then the directory is as before.
pub fn restore(
    input: impl Read + 'static,
    directory: &Path,
    options: &RestoreOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    check_new(directory)?;
    restore_layers(Layers::open(vec![Input::stream(input)])?, directory, options, on_progress)
}

/// As [`restore`], from a file, or from the newest backup in a folder. A backup of changes needs those that it is
/// based on in the same folder.
///
/// # Errors
///
/// As [`restore`].
pub fn restore_from(
    backup: &Path,
    directory: &Path,
    options: &RestoreOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    check_new(directory)?;
    restore_layers(open_whole(backup)?, directory, options, on_progress)
}

/// Everything that a restore writes into a directory. Nothing else is ever deleted.
const WRITTEN: [&str; 13] = [
    LOCK_FILE,
    "node",
    "node.new",
    "lineage",
    "lineage.new",
    "upgrade-at-once",
    "users",
    "users.new",
    JOURNAL,
    STORE,
    SPOOLS[0],
    SPOOLS[1],
    RESTORING_FILE,
];

/// What is left of an interrupted restore may be replaced, if there is nothing else beside it.
pub(super) fn check_new(directory: &Path) -> Result<(), BackupError> {
    if !directory.exists() {
        return Ok(());
    }
    let names = names(directory)?;
    let is_interrupted = names.iter().any(|name| name.as_os_str() == RESTORING_FILE)
        && names.iter().all(|name| WRITTEN.iter().any(|written| name == written));
    // A restore takes the lock before it writes its mark.
    let is_empty = names.iter().all(|name| name == LOCK_FILE);
    match is_empty || is_interrupted {
        true => Ok(()),
        false => Err(BackupError::NotEmpty.at(directory)),
    }
}

/// What is in the directory, except what file systems have in their roots.
fn names(directory: &Path) -> Result<Vec<OsString>, BackupError> {
    let names = directory.read_dir().and_then(|entries| {
        entries.map(|entry| entry.map(|entry| entry.file_name())).collect::<Result<Vec<_>, _>>()
    });
    let mut names = names.map_err(|error| BackupError::from(error).at(directory))?;
    names.retain(|name| name != "lost+found");
    Ok(names)
}

fn restore_layers(
    layers: Layers,
    directory: &Path,
    options: &RestoreOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    let split_keys = options.split_keys.as_deref().unwrap_or_default();
    check_splits(split_keys).map_err(|error| BackupError::Refused(error.to_string()))?;
    let failed = |error: std::io::Error| BackupError::from(error).at(directory);
    let is_new = !directory.exists();
    std::fs::create_dir_all(directory).map_err(failed)?;
    // Another restore may write there.
    if matches!(RealFs.try_lock(directory), Err(LockError::Held { .. })) {
        return Err(BackupError::Busy.at(directory));
    }
    let restored = clear(directory)
        .and_then(|()| std::fs::File::create(directory.join(RESTORING_FILE))?.sync_all())
        .and_then(|()| sync_folder(&directory.join(RESTORING_FILE)))
        .map_err(BackupError::from)
        .and_then(|()| fill(layers, directory, options, on_progress));
    if restored.is_err() {
        // If this fails too, the mark is still there.
        let cleared = clear(directory);
        if is_new && cleared.is_ok() {
            let _ = std::fs::remove_dir(directory);
        }
    }
    restored
}

/// Deletes what a restore has written; the mark at last.
fn clear(directory: &Path) -> std::io::Result<()> {
    let mut names = names(directory).map_err(|error| std::io::Error::other(error.to_string()))?;
    names.retain(|name| WRITTEN.iter().any(|written| name == written));
    let (mark, others): (Vec<_>, Vec<_>) = names.iter().partition(|name| *name == RESTORING_FILE);
    for name in others.into_iter().chain(mark) {
        let path = directory.join(name);
        if path.is_dir() { std::fs::remove_dir_all(path)? } else { std::fs::remove_file(path)? }
    }
    Ok(())
}

fn fill(
    mut layers: Layers,
    path: &Path,
    options: &RestoreOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    let users = layers.begin().users.clone();
    let mut target = NewDirectory::create(path, layers.begin(), options)?;
    // From now on a missing list is a loss.
    lists::found_users(path)?;
    if let Some(users) = users {
        let damaged = |error: DecodeError| BackupError::Damaged(format!("the users: {}", error.0));
        let list = UserList::decode(&mut Reader::new(users)).map_err(damaged)?;
        lists::save_users(path, &list)?;
    }
    let mut progress = Progress::default();
    while let Some(shard) = layers.next_shard()? {
        target.begin_source(&shard)?;
        let mut renaming = LegacyKeyRenamer::default();
        while let Some((key, stored)) = renaming.next_row(|| layers.next_row())? {
            progress.keys += u64::from(!pages::is_name(&key));
            progress.bytes_read += (key.len() + stored.len()) as u64;
            if target.add(&key, &stored)? {
                on_progress(&progress);
            }
        }
        target.end_source(&shard.range)?;
    }
    target.finish()?;
    Ok(layers.info())
}
