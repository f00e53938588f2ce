//! Saves the rows that a replica discards in a forced recovery, or because a majority contradicts them, as a
//! partial backup in the folder [`FOLDER`] of its data directory.
//!
//! Invariant: only the operator deletes these files, once they are complete.

use super::create::{BackupOptions, create};
use super::source::{CHUNK_BYTES, Source, SourceShard};
use super::{BackupError, PinnedChunk};
use crate::background::{Drivers, on_own_thread};
use bytes::Bytes;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_router::cluster::forced_recovery::{SetAsideOutcome, SetAsideWriter};
use flotilla_shard::forced_recovery::PinnedCopy;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{Descriptor, KeyRange};
use flotilla_storage::fs::free_bytes;
use flotilla_storage::fs::{FileSystem, RealFs};
use flotilla_storage::pages::draw;
use flotilla_storage::store::{RowsCheck, StoreError};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::oneshot;

/// The subfolder of the data directory for discarded rows.
pub(crate) const FOLDER: &str = "set-aside";

/// Writes a node's discarded rows to backup files.
#[derive(Clone)]
pub(crate) struct DiscardedRowsFolder {
    path: PathBuf,
    cluster_id: u64,
    cluster_name: String,
    /// The free space that a rebuild after a comparison must leave.
    reserve_bytes: u64,
    /// Serializes writes: a recovery that timed out may be retried while the first file is still
    /// being written.
    writing: Arc<Mutex<()>>,
}

impl DiscardedRowsFolder {
    pub(crate) fn writer(
        directory: &Path,
        record: &BootstrapRecord,
        reserve_bytes: u64,
    ) -> Arc<dyn SetAsideWriter> {
        let path = directory.join(FOLDER);
        let path = std::path::absolute(&path).unwrap_or(path);
        Arc::new(DiscardedRowsFolder {
            path,
            cluster_id: record.cluster_id as u64,
            cluster_name: record.cluster_name.clone(),
            reserve_bytes,
            writing: Arc::default(),
        })
    }

    fn write_file(&self, copy: PinnedCopy) -> SetAsideOutcome {
        let _writing = self.writing.lock();
        if copy.comparison.is_none() {
            return self.write_rows(copy);
        }
        // Each comparison has its own file name, so none continues an unfinished file.
        self.remove_unfinished();
        let bytes = copy.bytes_estimate;
        if let Some(refusal) = self.lack_of_room(bytes.saturating_mul(2), "them and a snapshot") {
            return refusal;
        }
        let outcome = self.write_rows(copy);
        self.remove_unfinished();
        match outcome {
            SetAsideOutcome::Written(_) => {
                self.lack_of_room(bytes, "a snapshot").unwrap_or(outcome)
            }
            _ => outcome,
        }
    }

    /// A refusal if the disk is known to have less than `bytes` free beyond its reserve.
    fn lack_of_room(&self, bytes: u64, purpose: &str) -> Option<SetAsideOutcome> {
        let needed = bytes.saturating_add(self.reserve_bytes);
        (free_bytes(self.path.parent()?).ok()? < needed).then(|| {
            let mib = needed.div_ceil(1 << 20);
            SetAsideOutcome::Failed(format!("its disk needs {mib} MiB free for {purpose}"))
        })
    }

    /// Deletes what interrupted writes have left. No replica has given up its rows for such a file.
    fn remove_unfinished(&self) {
        for entry in std::fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|it| it == "partial" || it == "interrupted") {
                let _ = std::fs::remove_file(path);
            }
        }
    }

    fn write_rows(&self, copy: PinnedCopy) -> SetAsideOutcome {
        let file = self.path.join(file_name(&copy));
        let written = SetAsideOutcome::Written(file.display().to_string());
        if file.exists() {
            return written;
        }
        let mut source = CopySource::new(copy, self);
        let mut write = || {
            if !source.has_rows()? {
                return Ok(SetAsideOutcome::Empty);
            }
            RealFs.create_dir_all(&self.path)?;
            create(&mut source, &file, BackupOptions::default(), &mut |_| {})?;
            tracing::warn!(file = %file.display(), "rows that this replica gives up are set aside");
            Ok::<_, BackupError>(written.clone())
        };
        match write() {
            Ok(outcome) => outcome,
            Err(error) if matches!(error.cause(), BackupError::Damaged(_)) => {
                SetAsideOutcome::Damaged
            }
            Err(error) => SetAsideOutcome::Failed(error.to_string()),
        }
    }
}

impl SetAsideWriter for DiscardedRowsFolder {
    fn write(&self, rows: PinnedCopy) -> oneshot::Receiver<SetAsideOutcome> {
        let (folder, (sender, outcome)) = (self.clone(), oneshot::channel());
        // The thread is detached. If it cannot be started, the sender is dropped.
        drop(on_own_thread("set-aside", Drivers::Timers, move || async move {
            drop(sender.send(folder.write_file(rows)));
        }));
        outcome
    }
}

/// The file name for a pinned copy. It is the same on a retry, and changes when the replica's key
/// ranges do, and with each comparison.
fn file_name(copy: &PinnedCopy) -> String {
    let Descriptor { group, epoch, .. } = &copy.descriptor;
    let numbers = [copy.replica.0, epoch.version].map(u64::to_be_bytes);
    let mut parts: Vec<&[u8]> = numbers.iter().map(|number| &number[..]).collect();
    let comparison = copy.comparison.map(u64::to_be_bytes);
    parts.extend(comparison.as_ref().map(|id| &id[..]));
    for (KeyRange { start, end }, _) in &copy.parts {
        parts.extend([&start[..], end.as_deref().unwrap_or_default()]);
    }
    format!("shard-{}-{:016x}.backup", group.0, draw(&parts) as u64)
}

/// A backup source whose shards are the key ranges of a pinned copy. The gaps between them are
/// reported as missing.
struct CopySource<'a> {
    copy: PinnedCopy,
    folder: &'a DiscardedRowsFolder,
    created: SystemTime,
    shards: Vec<SourceShard>,
    missing: Vec<KeyRange>,
}

impl<'a> CopySource<'a> {
    fn new(copy: PinnedCopy, folder: &'a DiscardedRowsFolder) -> CopySource<'a> {
        let present = || copy.parts.iter().map(|(range, _)| range);
        let missing = KeyRange::gaps_between(present());
        let mut ranges: Vec<KeyRange> = present().chain(&missing).cloned().collect();
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        let shard = |range| SourceShard { range, version: copy.version, keys_estimate: 0 };
        let shards = ranges.into_iter().map(shard).collect();
        CopySource { copy, folder, created: SystemTime::now(), shards, missing }
    }

    fn has_rows(&mut self) -> Result<bool, BackupError> {
        for at in 0..self.shards.len() {
            let chunk = self.chunk(at, None, 0)?;
            if !chunk.rows.is_empty() || chunk.last.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Source for CopySource<'_> {
    fn cluster_name(&self) -> &str {
        &self.folder.cluster_name
    }

    fn cluster_id(&self) -> u64 {
        self.folder.cluster_id
    }

    fn created(&self) -> SystemTime {
        self.created
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn missing(&self) -> &[KeyRange] {
        &self.missing
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        let range = self.shards[at].range.clone();
        let meta = ShardMeta::new(Descriptor { range, ..self.copy.descriptor.clone() });
        let PinnedCopy { format, expiring_until_ms, .. } = self.copy;
        let (stamp_ms, ahead_ms) =
            self.copy.parts.first().map_or((0, 0), |(_, rows)| rows.clock_ms());
        Ok(ShardMeta { format, expiring_until_ms, stamp_ms, ahead_ms, ..meta }.encode())
    }

    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError> {
        let part = self.copy.parts.iter().find(|(range, _)| *range == self.shards[at].range);
        let Some((_, rows)) = part else {
            let digest = RowsCheck::default().digest();
            return Ok(PinnedChunk { rows: Bytes::new(), older: 0, digest, last: None });
        };
        rows.chunk(after.as_deref(), since, CHUNK_BYTES as usize).map_err(|error| match error {
            StoreError::Corrupt { .. } => BackupError::Damaged(error.to_string()),
            error => BackupError::Refused(error.to_string()),
        })
    }
}
