//! Stores snapshots, and deletes the records and chunks that they replace.
//!
//! Any copy may trim, under the machine's lock. It may be paused or killed at any step.
//!
//! Invariants:
//!
//! * Every write and deletion is fenced by the lock, and each attempt takes a new lock.
//! * The manifest's index only rises, and its chunks are complete and never change.
//! * Chunks of at most two snapshots exist: an attempt first deletes what earlier ones have left.

use super::StateMachine;
use super::format::{Manifest, Position, Record};
use super::log::{Log, spool_error};
use super::state::LocalState;
use crate::background::on_pool;
use crate::batch::WriteBatch;
use crate::error::Error;
use crate::lock::Lock;
use bytes::Bytes;
use flotilla_shard::KeyRange;
use std::io::Read;
use std::time::Duration;
use tempfile::SpooledTempFile;

/// A trimmer that dies keeps the others from trimming for this long.
const LOCK_TTL: Duration = Duration::from_secs(10);

const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// The most rows that one batch deletes.
const DELETIONS_MAX: u64 = 512;

/// A copy stops if it takes longer for a snapshot. It would otherwise keep the lock, and the log would grow without end.
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// The pause after an attempt that failed, or found the lock taken, doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Trims the log whenever that is due, until the copy stops.
pub(super) async fn run<S: StateMachine>(log: &Log, state: &LocalState<S>) {
    let (mut due, mut pause) = (due_after::<S>(Manifest::default()), PAUSE_MIN);
    while state.wait_for(move |applied| applied.bytes >= due).await.is_ok() {
        match trim_if_due(log, state).await {
            Ok(Some(published)) => {
                (due, pause) = (due_after::<S>(published), PAUSE_MIN);
                continue;
            }
            Ok(None) => {}
            Err(Error::Shutdown) => return,
            Err(error) => {
                tracing::warn!(name = &*log.name, %error, "cannot trim the log of a state machine")
            }
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// The [`Position::bytes`] at which the next snapshot is due. Large states wait longer, so that snapshots write no
/// more than the log does.
fn due_after<S: StateMachine>(published: Manifest) -> u64 {
    published.position.bytes.saturating_add(S::SNAPSHOT_AFTER_BYTES.max(published.size).max(1))
}

/// Returns the manifest that is published afterwards; `None` if another copy is trimming.
async fn trim_if_due<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
) -> Result<Option<Manifest>, Error> {
    let is_due = |published: Manifest| state.applied().bytes >= due_after::<S>(published);
    let mut published = log.manifest().await?;
    if is_due(published) {
        let Some(lock) = log.engine.try_lock(log.layout.trimmer(), LOCK_TTL).await? else {
            return Ok(None);
        };
        published = log.manifest().await?;
        if is_due(published) {
            published = trim(log, state, &lock, published.position.index).await?;
        }
        lock.release().await?;
    }
    Ok(Some(published))
}

/// Replaces the snapshot at the index `previous`.
async fn trim<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
    lock: &Lock,
    previous: u64,
) -> Result<Manifest, Error> {
    delete_chunks_except(log, lock, previous).await?;
    let taken = tokio::time::timeout(SNAPSHOT_TIME_MAX, state.snapshot(log.spool())).await;
    let hangs =
        |_| log.error("`snapshot` or `apply` has not returned for 30 minutes; restart the program");
    let (position, spool) =
        taken.map_err(hangs).inspect_err(|error| state.stop(error.clone()))??;
    // A copy that has not yet noticed a restored backup must not pass its state on.
    let last = log.get(log.layout.record(position.index)).await?.and_then(Record::decode);
    if last.is_none_or(|record| record.end != position) {
        return Err(log.error(format!(
            "the record of command {} was trimmed or replaced meanwhile",
            position.index
        )));
    }
    let uploaded = upload(log, lock, position, spool).await;
    if uploaded.is_err() {
        // The chunks may be what has filled the disk. If this fails too, the next attempt deletes them.
        let _ = delete_chunks_except(log, lock, previous).await;
    }
    let manifest = uploaded?;
    put(log, lock, log.layout.manifest(), manifest.encode()).await?;
    delete_chunks_except(log, lock, position.index).await?;
    // Later records stay, so that copies that lag a little need no snapshot.
    delete(log, lock, log.layout.records(0, previous)).await?;
    Ok(manifest)
}

async fn upload(
    log: &Log,
    lock: &Lock,
    position: Position,
    mut spool: SpooledTempFile,
) -> Result<Manifest, Error> {
    let bytes_max = CHUNK_BYTES_MAX.min(log.engine.limits().value_bytes_max);
    let (mut size, mut checksum) = (0, 0);
    loop {
        let mut chunk = Vec::new();
        (checksum, spool, chunk) = on_pool(move || {
            (&mut spool).take(bytes_max).read_to_end(&mut chunk).map_err(spool_error)?;
            Ok((crc32c::crc32c_append(checksum, &chunk), spool, chunk))
        })
        .await?;
        if chunk.is_empty() {
            return Ok(Manifest { position, size, checksum });
        }
        let key = log.layout.chunk(position.index, size);
        size += chunk.len() as u64;
        put(log, lock, key, chunk).await?;
    }
}

async fn put(log: &Log, lock: &Lock, key: Bytes, value: Vec<u8>) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.fence(lock).put_bytes(key, value.into());
    log.engine.write(batch).await.map(drop)
}

/// Deletes all chunks but those of the snapshot at `index`.
async fn delete_chunks_except(log: &Log, lock: &Lock, index: u64) -> Result<(), Error> {
    delete(log, lock, log.layout.chunks(0, index)).await?;
    delete(log, lock, log.layout.chunks(index.saturating_add(1), u64::MAX)).await
}

/// Deletes the rows of `range` in fenced batches. A late deletion without a fence could hit a log that was created anew.
async fn delete(log: &Log, lock: &Lock, mut range: KeyRange) -> Result<(), Error> {
    loop {
        let rows = log.scan(range.clone()).keys_only().limit(DELETIONS_MAX).into_vec().await?;
        let Some(last) = rows.last() else { return Ok(()) };
        range.start = KeyRange::successor(&last.key);
        let mut batch = WriteBatch::new();
        batch.fence(lock);
        for row in rows {
            batch.delete(row.key);
        }
        log.engine.write(batch).await?;
    }
}
