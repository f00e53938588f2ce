//! Restores into a running cluster: into an empty cluster, or under an unused key prefix.
//!
//! The target keys are closed to clients until all rows are restored;
//! `router/src/backup/restore.rs` explains the steps. After an error the restored rows are removed
//! again.

use super::folder::{open_whole, read_all};
use super::layers::{Input, Layers};
use super::legacy_keys::LegacyKeyRenamer;
use super::write::Progress;
use super::{BackupError, BackupInfo};
use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::Row;
use flotilla_storage::pages;
use std::io::Read;
use std::path::Path;

/// Rows are passed on in pieces of this size, unless a row is larger.
const PIECE_BYTES: usize = 1 << 20;

/// A running cluster that a backup is restored into. Calls block, and each may be retried.
pub trait RestoreTarget {
    /// Tells the target which backup the next [`RestoreTarget::begin`] is for.
    #[doc(hidden)]
    fn announce(&mut self, _backup: &BackupInfo) {}

    /// Begins a restore: closes the keys with `prefix` to clients. No such key may exist yet.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if keys with the prefix exist, or the cluster cannot begin the restore.
    fn begin(&mut self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError>;

    /// Adds rows, in key order. The key of a large collection is followed by more rows, whose keys begin with it.
    /// Expiry times are those of wall clocks.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the rows could not be stored.
    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError>;

    /// Completes the restore and opens the keys to clients. Sessions that began before
    /// `sessions_ms`, in milliseconds since the Unix epoch, may have written before the backup.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the number of restored rows differs from `keys`, which includes all rows
    /// of collections.
    fn finish(
        &mut self,
        restore: u64,
        prefix: &Bytes,
        keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError>;

    /// Cancels the restore with the number `only`, or any restore if `None`. Its keys are removed,
    /// unless all were already restored.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the cluster cannot cancel the restore.
    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError>;
}

/// Restores a full backup from a stream, with `prefix` before all keys. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the backup is incomplete or damaged, the cluster already has keys with the
/// prefix, or it cannot store the rows. The cluster then has none of the backup's keys or, after
/// [`BackupError::Closed`], refuses requests for them.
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
    let info = BackupInfo::of(layers.begin());
    target.announce(&info);
    let restore = match target.begin(layers.begin().id, prefix)? {
        Begun::Closed(restore) => restore,
        Begun::Complete => return read_all(layers),
    };

    let error = match fill(target, restore, layers, prefix, on_progress) {
        Ok(info) => return Ok(info),
        Err(error) => error,
    };
    match target.cancel(Some(restore)) {
        // The restore had completed; only its last response was lost.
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
    // With a prefix the restored keys differ from the original keys, so retries of earlier session
    // writes cannot affect the restored keys.
    let mut sessions_ms = if prefix.is_empty() { layers.begin().created_ms } else { 0 };
    let (mut progress, mut piece, mut piece_bytes) = (layers.progress(), Vec::new(), 0);
    let mut rows = 0;
    while let Some(shard) = layers.next_shard()? {
        let (meta, clock) = shard.meta()?;
        if prefix.is_empty() {
            sessions_ms = sessions_ms.max(meta.sessions.latest_ms());
        }
        let mut renaming = LegacyKeyRenamer::default();
        while let Some((key, stored)) = renaming.next_row(|| layers.next_row())? {
            let row = clock.row(&key, &stored)?;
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
