//! Restores a backup into a data directory: the first node of a new cluster, which other nodes can
//! join.
//!
//! Until the whole backup is read, a marker file flags the directory as incomplete, and no node
//! starts on it. No rename is needed, so the directory can be a mount point.

use super::new_directory::NewDirectory;
use super::store_order::SPOOLS;
use super::{BackupError, BackupInfo};
use crate::backup::file::folder::open_whole;
use crate::backup::file::layers::{Input, Layers};
use crate::backup::file::legacy_keys::LegacyKeyRenamer;
use crate::backup::file::write::Progress;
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
    /// The first key of each shard but the first; `None` keeps the backup's shards. With different
    /// shards, a retry of a session write from before the backup is refused.
    pub split_keys: Option<Vec<Bytes>>,
    /// The name of the new cluster; `None`: that of the backup.
    pub cluster_name: Option<String>,
}

impl RestoreOptions {
    /// Uses different shards than the backup: `keys` has the first key of each shard but the first.
    #[must_use]
    pub fn split_at(self, keys: Vec<Bytes>) -> RestoreOptions {
        RestoreOptions { split_keys: Some(keys), ..self }
    }

    /// Sets the name of the new cluster.
    #[must_use]
    pub fn cluster_name(self, name: String) -> RestoreOptions {
        RestoreOptions { cluster_name: Some(name), ..self }
    }
}

/// Restores a full backup into `directory`, as the data directory of a new single-node cluster.
/// Start that node, then let others join. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the backup is incomplete or damaged, the directory exists and is not empty,
/// or the disk fails. The directory is then left as it was.
pub fn restore(
    input: impl Read + 'static,
    directory: &Path,
    options: &RestoreOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    check_new(directory)?;
    restore_layers(Layers::open(vec![Input::stream(input)])?, directory, options, on_progress)
}

/// As [`restore`], from a file, or from the newest backup in a folder. An incremental backup needs
/// its base backups in the same folder.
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

/// Checks that a restore may use `directory`: it must be missing, empty, or hold only the leftovers
/// of an interrupted restore.
pub(super) fn check_new(directory: &Path) -> Result<(), BackupError> {
    if super::is_url(directory) {
        return Err(BackupError::Target(
            "a data directory cannot be a URL: name a local folder".to_owned(),
        ));
    }
    if !directory.exists() {
        return Ok(());
    }
    let names = names(directory)?;
    let is_interrupted = names.iter().any(|name| name.as_os_str() == RESTORING_FILE)
        && names.iter().all(|name| WRITTEN.iter().any(|written| name == written));
    // A restore creates the lock file before its marker file, so a lone lock file counts as empty.
    let is_empty = names.iter().all(|name| name == LOCK_FILE);
    match is_empty || is_interrupted {
        true => Ok(()),
        false => Err(BackupError::NotEmpty.at(directory)),
    }
}

/// Lists the directory's entries, except `lost+found`.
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
    RealFs.create_dir_all(directory).map_err(failed)?;
    // Another restore may be writing to this directory.
    if matches!(RealFs.try_lock(directory), Err(LockError::Held { .. })) {
        return Err(BackupError::Busy.at(directory));
    }
    let restored = clear(directory)
        .and_then(|()| std::fs::File::create(directory.join(RESTORING_FILE))?.sync_all())
        .and_then(|()| RealFs.sync_name(&directory.join(RESTORING_FILE)))
        .map_err(BackupError::from)
        .and_then(|()| fill(layers, directory, options, on_progress));
    if restored.is_err() {
        // If the cleanup fails too, the marker file remains, so no node starts on the directory.
        let cleared = clear(directory);
        if is_new && cleared.is_ok() {
            let _ = std::fs::remove_dir(directory);
        }
    }
    restored
}

/// Deletes the files that a restore has written, the marker file last.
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
    let mut target = NewDirectory::create(path, layers.begin(), options)?;
    if let Err(error) = copy_content(&mut layers, &mut target, path, on_progress) {
        target.abandon();
        return Err(error);
    }
    target.finish()?;
    Ok(layers.info())
}

fn copy_content(
    layers: &mut Layers,
    target: &mut NewDirectory,
    path: &Path,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<(), BackupError> {
    let users = layers.begin().users.clone();
    // Record that the directory has a user list: from now on a missing list counts as data loss.
    lists::create_user_list(path)?;
    if let Some(users) = users {
        let damaged = |error: DecodeError| BackupError::Damaged(format!("the users: {}", error.0));
        let list = UserList::decode(&mut Reader::new(users)).map_err(damaged)?;
        lists::save_users(path, &list)?;
    }
    let mut progress = layers.progress();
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
    Ok(())
}
