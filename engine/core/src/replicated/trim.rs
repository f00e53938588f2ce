//! Stores snapshots, and deletes the records and chunks that they replace.
//!
//! Any copy may trim, under the machine's lock. It may be paused or killed at any step.
//!
//! Invariants:
//!
//! * Every write and deletion of a trim is fenced by the lock, and each attempt takes a new lock.
//! * An intact snapshot of this log is replaced only by one with a higher index, and its chunks never change.
//! * No snapshot includes a command of a program with a higher version than that which took it.
//! * Chunks of at most two snapshots exist: an attempt first deletes what earlier ones have left.

use super::StateMachine;
use super::chunks::{delete_chunks_except, download, upload};
use super::format::{Manifest, Position, StoredSnapshot};
use super::log::Log;
use super::state::LocalState;
use crate::batch::WriteBatch;
use crate::error::Error;
use crate::lock::Lock;
use std::time::Duration;
use tempfile::SpooledTempFile;
use tokio::sync::oneshot;

/// A trimmer that dies keeps the others from trimming for this long.
pub(super) const LOCK_TTL: Duration = Duration::from_secs(10);

/// A copy stops if it takes longer for a snapshot. It would otherwise keep the lock, and the log would grow without end.
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// The pause after an attempt that failed, or found the lock taken, doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Trims the log whenever that is due or requested, until the copy stops. Drops `first_attempt` when that is over.
pub(super) async fn run<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
    first_attempt: oneshot::Sender<()>,
) {
    let (mut first_attempt, mut pause) = (Some(first_attempt), PAUSE_MIN);
    while state.check_running().is_ok() {
        let attempt = trim_if_due(log, state).await;
        first_attempt.take();
        match attempt {
            Ok(Some(due)) => {
                tokio::select! {
                    _ = state.wait_for(move |applied| applied.bytes >= due) => {}
                    () = state.snapshot_request.notified() => {}
                }
                pause = PAUSE_MIN;
                continue;
            }
            Ok(None) => {}
            Err(Error::Shutdown) => return,
            Err(error) => {
                state.metrics.trim_failures_total.inc();
                tracing::warn!(name = &*log.name, %error, "cannot trim the log of a state machine")
            }
        }
        let _ = tokio::time::timeout(pause, state.snapshot_request.notified()).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// The [`Position::bytes`] at which the next snapshot is due. Large states wait longer, so that snapshots write no
/// more than the log does.
fn due_after<S: StateMachine>(published: Option<StoredSnapshot>) -> u64 {
    let StoredSnapshot { position, size, .. } = published.unwrap_or_default();
    position.bytes.saturating_add(S::SNAPSHOT_AFTER_BYTES.max(size).max(1))
}

/// Returns when the next trim is due; `None` if another copy is trimming.
async fn trim_if_due<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
) -> Result<Option<u64>, Error> {
    let is_due = |manifest: Manifest| state.applied().bytes >= due_after::<S>(manifest.snapshot);
    let (manifest, is_requested) = tokio::try_join!(log.manifest(), log.is_snapshot_requested())?;
    // A program that never takes snapshots may have stubs for them.
    let is_requested = is_requested && S::SNAPSHOT_AFTER_BYTES < u64::MAX;
    if !is_requested && !is_due(manifest) {
        return Ok(Some(due_after::<S>(manifest.snapshot)));
    }
    check_version::<S>(log, manifest)?;
    if is_requested {
        // Only a copy that is past the missing commands can help.
        let head = log.head().await?;
        state.wait_for(move |applied| applied.index >= head.index).await?;
    }
    let _running = state.trim.lock().await;
    state.check_running()?;
    let Some(lock) = log.engine.try_lock(log.layout.trimmer(), LOCK_TTL).await? else {
        return Ok(None);
    };
    let mut manifest = log.manifest().await?;
    if is_due(manifest) || is_requested && log.is_snapshot_requested().await? {
        // What a dead trimmer has left may take the space that the spool needs.
        delete_chunks_except(log, &lock, manifest.snapshot.unwrap_or_default().position.index)
            .await?;
        let (position, spool) = take_snapshot(log, state).await?;
        manifest.snapshot = Some(publish::<S>(log, &lock, position, spool).await?);
        if is_requested {
            let mut batch = WriteBatch::new();
            batch.fence(&lock).delete(log.layout.request());
            log.engine.write(batch).await?;
        }
    }
    lock.release().await?;
    Ok(Some(due_after::<S>(manifest.snapshot)))
}

async fn take_snapshot<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
) -> Result<(Position, SpooledTempFile), Error> {
    let taken = tokio::time::timeout(SNAPSHOT_TIME_MAX, state.snapshot(log.spool())).await;
    let hangs =
        |_| log.error("`snapshot` or `apply` has not returned for 30 minutes; restart the program");
    let (position, spool) =
        taken.map_err(hangs).inspect_err(|error| state.stop(error.clone()))??;
    // A copy that has not yet noticed a restored backup must not pass its state on.
    if !log.has(position).await? {
        return Err(log.error(format!(
            "the record of command {} was trimmed or replaced meanwhile",
            position.index
        )));
    }
    Ok((position, spool))
}

/// Publishes the snapshot in `spool`, unless an intact one is as new. Returns the one that is published afterwards.
pub(super) async fn publish<S: StateMachine>(
    log: &Log,
    lock: &Lock,
    position: Position,
    spool: SpooledTempFile,
) -> Result<StoredSnapshot, Error> {
    // Read after the snapshot was taken: a newer program raises the version before its first command.
    let old = log.manifest().await?;
    check_version::<S>(log, old)?;
    let previous = old.snapshot.unwrap_or_default().position.index;
    if let Some(snapshot) = old.snapshot
        && previous >= position.index
        && (snapshot.position.id == position.id || log.continues(snapshot.position).await?)
        && download(log, snapshot).await?.is_some()
    {
        return Ok(snapshot);
    }
    let uploaded = upload(log, lock, position, S::SNAPSHOT_VERSION, spool).await;
    if uploaded.is_err() {
        // The chunks may be what has filled the disk. If this fails too, the next attempt deletes them.
        let _ = delete_chunks_except(log, lock, previous).await;
    }
    let snapshot = uploaded?;
    // A manifest would bring back a machine whose other shards were deleted meanwhile.
    log.head().await?;
    let mut batch = log.manifest_swap(
        old,
        Manifest { snapshot: Some(snapshot), newest_version: S::SNAPSHOT_VERSION },
    );
    batch.fence(lock);
    log.engine.write(batch).await?;
    log.engine.machine_metrics().trims_total.inc();
    delete_chunks_except(log, lock, position.index).await?;
    // Later records stay, so that copies that lag a little need no snapshot.
    log.delete(lock, log.layout.records(0, previous.min(position.index))).await?;
    Ok(snapshot)
}

/// Keeps programs of lower versions from publishing snapshots. They may overlook a part of this program's commands.
pub(super) async fn raise_version<S: StateMachine>(log: &Log) -> Result<(), Error> {
    if S::SNAPSHOT_VERSION == 0 {
        return Ok(());
    }
    loop {
        let old = log.manifest().await?;
        let new = Manifest { newest_version: S::SNAPSHOT_VERSION, ..old };
        let mut batch = log.manifest_swap(old, new);
        // A trimmer of 0.2.2 compares nothing but its lock before it writes the manifest.
        batch.delete(log.layout.trimmer());
        if old.newest_version >= S::SNAPSHOT_VERSION || log.write_if_met(batch).await? {
            return Ok(());
        }
    }
}

fn check_version<S: StateMachine>(log: &Log, manifest: Manifest) -> Result<(), Error> {
    if manifest.newest_version <= S::SNAPSHOT_VERSION {
        return Ok(());
    }
    Err(log.outdated("it was changed", manifest.newest_version, S::SNAPSHOT_VERSION))
}
