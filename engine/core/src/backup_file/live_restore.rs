//! Restoring into a cluster that runs: into an empty one, or below a prefix of one that has keys.
//!
//! The keys are closed until all are there; `router/src/restore.rs` explains the steps. After an error
//! everything is removed again.

use super::folder::{open_whole, read_all};
use super::layers::{Input, Layers};
use super::legacy_keys::LegacyKeyRenamer;
use super::write::Progress;
use super::{BackupError, BackupInfo};
use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::Row;
use flotilla_shard::machine::ShardMeta;
use flotilla_storage::pages;
use flotilla_storage::store::row_of;
use std::io::Read;
use std::path::Path;

/// Rows are passed on in pieces of this size, unless a row is larger.
const PIECE_BYTES: usize = 1 << 20;

/// A running cluster, which takes the rows of a backup. Calls block. Each may be repeated.
pub trait RestoreTarget {
    /// Closes the keys with the prefix, if there are none.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if there are, or the cluster cannot do it.
    fn begin(&mut self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError>;

    /// Adds rows, in key order. The key of a large collection is followed by more rows, whose keys begin with it.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if they are not stored.
    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError>;

    /// Opens the keys. `sessions_ms`: earlier sessions may have written before the backup. Milliseconds since
    /// the Unix epoch.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if there are not as many rows as `keys`, which counts all rows of collections.
    fn finish(
        &mut self,
        restore: u64,
        prefix: &Bytes,
        keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError>;

    /// Ends the restore with the number `only`, or whatever restore there is, and removes its keys, unless all
    /// are there.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the cluster cannot do it.
    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError>;
}

/// Restores a full backup from a stream, with `prefix` before all keys. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the backup is not whole, the cluster has such keys, or cannot store them. Then it has none
/// of them, or, after [`BackupError::Closed`], refuses requests for them.
pub fn restore_stream_into(
    target: &mut dyn RestoreTarget,
    input: impl Read + 'static,
    prefix: &Bytes,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    load(target, Layers::open(vec![Input::stream(input)])?, prefix, on_progress)
}

/// As [`restore_stream_into`], from a file, or from the newest backup in a folder.
///
/// # Errors
///
/// As [`restore_stream_into`].
pub fn restore_into(
    target: &mut dyn RestoreTarget,
    backup: &Path,
    prefix: &Bytes,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    load(target, open_whole(backup)?, prefix, on_progress)
}

fn load(
    target: &mut dyn RestoreTarget,
    layers: Layers,
    prefix: &Bytes,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    let restore = match target.begin(layers.begin().id, prefix)? {
        Begun::Closed(restore) => restore,
        Begun::Complete => return read_all(layers),
    };
    let info = BackupInfo::of(layers.begin());
    let error = match fill(target, restore, layers, prefix, on_progress) {
        Ok(info) => return Ok(info),
        Err(error) => error,
    };
    match target.cancel(Some(restore)) {
        // Only the last response was missing.
        Ok(Cancelled::Opened) => Ok(info),
        Ok(_) => Err(error),
        Err(cancel) => {
            Err(BackupError::Closed { error: Box::new(error), cancel: Box::new(cancel) })
        }
    }
}

fn fill(
    target: &mut dyn RestoreTarget,
    restore: u64,
    mut layers: Layers,
    prefix: &Bytes,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<BackupInfo, BackupError> {
    // Other keys are written by other names.
    let mut sessions_ms = if prefix.is_empty() { layers.begin().created_ms } else { 0 };
    let (mut progress, mut piece, mut piece_bytes) = (Progress::default(), Vec::new(), 0);
    let mut rows = 0;
    while let Some(shard) = layers.next_shard()? {
        let meta = ShardMeta::decode(shard.record.clone());
        let meta = meta.map_err(|error| BackupError::Damaged(error.to_string()))?;
        if prefix.is_empty() {
            sessions_ms = sessions_ms.max(meta.sessions.latest_ms());
        }
        let mut renaming = LegacyKeyRenamer::default();
        while let Some((key, stored)) = renaming.next_row(|| layers.next_row())? {
            let row = row_of(&key, &stored).map_err(BackupError::Damaged)?;
            let is_page = pages::is_name(&key);
            rows += 1;
            progress.keys += u64::from(!is_page);
            progress.bytes_read += (key.len() + stored.len()) as u64;
            piece_bytes += prefix.len() + key.len() + stored.len();
            let key = if prefix.is_empty() { key } else { [&prefix[..], &key].concat().into() };
            if pages::is_name(&key) != is_page {
                let text = "with this prefix a key would be one that is reserved for collections";
                return Err(BackupError::Refused(text.to_owned()));
            }
            piece.push((key, row));
            if piece_bytes >= PIECE_BYTES {
                piece_bytes = 0;
                target.add(restore, std::mem::take(&mut piece))?;
                on_progress(&progress);
            }
        }
    }
    if !piece.is_empty() {
        target.add(restore, piece)?;
    }
    target.finish(restore, prefix, rows, sessions_ms)?;
    Ok(layers.info())
}
