//! Keeps a copy up to date.
//!
//! The rows are the truth, and the watch is a shortcut: after anything unexpected the copy reads the head and scans
//! the log. So no limit of watches matters, however far it is behind.

use super::StateMachine;
use super::format::Manifest;
use super::log::{DIVERGED, Log, spool_error};
use super::state::LocalState;
use crate::background::on_pool;
use crate::entry::KeyValue;
use crate::error::Error;
use crate::watch::Change;
use futures_core::Stream;
use futures_util::{FutureExt, StreamExt};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;
use tempfile::SpooledTempFile;

/// The most rows that are applied together, and the size from which no further row is added to them.
const PAGE_ROWS_MAX: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;

/// The pause after an error that may pass.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause after an error that is logged.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// Follows the log until the copy stops.
pub(super) async fn run<S: StateMachine>(log: &Log, state: &Arc<LocalState<S>>) {
    loop {
        let ended = tokio::select! {
            ended = follow(log, state) => ended,
            _ = state.wait_for(|_| false) => return,
        };
        match ended {
            Ok(()) | Err(Error::FellBehind) => {}
            Err(error @ (Error::StateMachine { .. } | Error::Shutdown)) => {
                return state.stop(error);
            }
            Err(error @ (Error::Storage(_) | Error::Corrupt(_))) => {
                // The node reports an unavailable shard, but not, for example, a full spool.
                tracing::warn!(name = &*log.name, %error, "a state machine cannot follow its log");
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

/// Follows the log for as long as one watch lasts.
async fn follow<S: StateMachine>(log: &Log, state: &Arc<LocalState<S>>) -> Result<(), Error> {
    // The head is not watched, because calls that write the same watched key cannot share a commit.
    let mut watch = log.engine.watch(log.layout.records(0, u64::MAX)).await?;
    catch_up(log, state).await?;
    while let Some(changes) = next_page(&mut watch, size_of_change).await {
        let (mut records, mut has_deletions) = (Vec::new(), false);
        for change in changes {
            match change? {
                Change::Put(row) => records.push(log.record_of(Ok(row))?),
                Change::Delete(_) | Change::DeleteRange(_) => has_deletions = true,
            }
        }
        // The changes of one commit arrive in key order, which is newest first.
        records.sort_unstable_by_key(|record| record.end.index);
        // A deletion is usually a trim, but may be that of the whole machine.
        if !state.apply(records).await? || has_deletions {
            catch_up(log, state).await?;
        }
    }
    Ok(())
}

fn size_of_row(row: &KeyValue) -> usize {
    row.value.len()
}

fn size_of_change(change: &Change) -> usize {
    if let Change::Put(row) = change { size_of_row(row) } else { 0 }
}

/// Waits for an item of `stream`, and returns it with those that follow without a wait.
async fn next_page<T>(
    stream: &mut (impl Stream<Item = Result<T, Error>> + Unpin),
    size: fn(&T) -> usize,
) -> Option<Vec<Result<T, Error>>> {
    let first = stream.next().await?;
    let mut bytes = first.as_ref().map_or(0, size);
    let mut page = vec![first];
    while page.len() < PAGE_ROWS_MAX
        && bytes < PAGE_BYTES
        && let Some(Some(item)) = stream.next().now_or_never()
    {
        bytes += item.as_ref().map_or(0, size);
        page.push(item);
    }
    Some(page)
}

/// Reads the last index of the log. Stops the copy if the head shows that it has applied another log.
pub(super) async fn checked_head<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
) -> Result<u64, Error> {
    state.check_running()?;
    // In this order, because the copy may pass a head that was read earlier.
    let applied = state.applied();
    let head = log.head().await?;
    if head.index < applied.index || head.index == applied.index && !applied.may_be(head.id) {
        state.stop(log.error(DIVERGED));
    }
    state.check_running().map(|()| head.index)
}

/// Brings the copy to the present head.
pub(super) async fn catch_up<S: StateMachine>(
    log: &Log,
    state: &Arc<LocalState<S>>,
) -> Result<(), Error> {
    let head = checked_head(log, state).await?;
    while state.applied().index < head {
        let mut scan = log.scan(log.layout.records(state.applied().index, head)).reverse();
        while let Some(rows) = next_page(&mut scan, size_of_row).await {
            let records =
                rows.into_iter().map(|row| log.record_of(row)).collect::<Result<_, _>>()?;
            if !state.apply(records).await? {
                break;
            }
        }
        if state.applied().index < head {
            restore(log, state).await?;
        }
    }
    Ok(())
}

/// Restores the published snapshot, because the copy's next record is gone.
async fn restore<S: StateMachine>(log: &Log, state: &Arc<LocalState<S>>) -> Result<(), Error> {
    let mut failed = None;
    loop {
        let manifest = log.manifest().await?;
        let next = state.applied().index + 1;
        // Chunks are deleted only after their manifest was replaced.
        if manifest.position.index < next || failed == Some(manifest) {
            let why = format!(
                "neither the log nor an intact snapshot has command {next}; restore a backup"
            );
            return Err(log.error(why));
        }
        match download(log, manifest).await? {
            Some(spool) => return state.restore(manifest.position, spool).await,
            None => failed = Some(manifest),
        }
    }
}

/// Reads a snapshot; `None` if a chunk is missing or the checksum differs.
async fn download(log: &Log, manifest: Manifest) -> Result<Option<SpooledTempFile>, Error> {
    let (mut spool, mut size, mut checksum) = (log.spool(), 0, 0);
    while size < manifest.size {
        let chunk = log.get(log.layout.chunk(manifest.position.index, size)).await?;
        let Some(chunk) = chunk.filter(|chunk| !chunk.is_empty()) else { return Ok(None) };
        size += chunk.len() as u64;
        (spool, checksum) = on_pool(move || {
            spool.write_all(&chunk).map_err(spool_error)?;
            Ok((spool, crc32c::crc32c_append(checksum, &chunk)))
        })
        .await?;
    }
    Ok(((size, checksum) == (manifest.size, manifest.checksum)).then_some(spool))
}
