//! Keeps a copy up to date.
//!
//! The rows are the truth, and the watch is a shortcut: after anything unexpected the copy reads the head and scans
//! the log. So no limit of watches matters, however far it is behind.

use super::chunks::download;
use super::format::{Fit, Position};
use super::log::{DIVERGED, Log};
use super::state::LocalState;
use super::{StateMachine, repair};
use crate::entry::KeyValue;
use crate::error::Error;
use crate::watch::Change;
use futures_core::Stream;
use futures_util::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;

/// The most rows that are applied together, and the size from which no further row is added to them.
const PAGE_ROWS_MAX: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;

/// The pause after an error that may pass.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause after an error that is logged.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// If no copy has begun a requested snapshot within this time, probably none is running.
const REQUEST_GRACE: Duration = Duration::from_secs(1);

/// Follows the log until that stops the copy.
pub(super) async fn run<S: StateMachine>(log: &Log, state: &Arc<LocalState<S>>) {
    loop {
        let ended = follow(log, state).await;
        state.activity.notify_one();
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
    let mut watch = log.engine.watch(log.layout.watched()).await?;
    catch_up(log, state).await?;
    // A request may have come while nothing was watched.
    state.snapshot_request.notify_one();
    let request = log.layout.request();
    while let Some(changes) = next_page(&mut watch, size_of_change).await {
        let (mut records, mut has_other_changes) = (Vec::new(), false);
        for change in changes {
            match change? {
                Change::Put(row) if row.key == request => {
                    state.snapshot_request.notify_one();
                    has_other_changes = true;
                }
                Change::Put(row) => match log.record_of(Ok(row)) {
                    Ok(record) => records.push(record),
                    Err(_) => has_other_changes = true,
                },
                Change::Delete(_) | Change::DeleteRange(_) => has_other_changes = true,
            }
        }
        // The changes of one commit arrive in key order, which is newest first.
        records.sort_unstable_by_key(|record| record.end.index);
        // A deletion is usually a trim, but may be that of the whole machine.
        if state.apply(records).await? != Fit::Continuation || has_other_changes {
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

/// Awaits `head`, which reads the head. Stops the copy if that shows that it has applied another log.
pub(super) async fn checked<S: StateMachine>(
    state: &LocalState<S>,
    head: impl Future<Output = Result<Position, Error>>,
) -> Result<Position, Error> {
    state.check_running()?;
    // In this order, because the copy may pass a head that was read earlier.
    let applied = state.applied();
    let head = head.await?;
    if head.index < applied.index || head.index == applied.index && !applied.may_be(head.id) {
        state.stop(state.error(DIVERGED.to_owned()));
    }
    state.check_running().map(|()| head)
}

/// Replaces a state by the snapshot if it knows only its index, and that index may belong to another log.
pub(super) async fn verify_stored_state<S: StateMachine>(
    log: &Log,
    state: &Arc<LocalState<S>>,
) -> Result<(), Error> {
    let Position { index, id, .. } = state.applied();
    if index == 0 || id != 0 {
        return Ok(());
    }
    checked(state, repair::mended_head(log)).await?;
    if log.get(log.layout.rewound()).await?.is_none() {
        return Ok(());
    }
    tracing::warn!(
        name = &*log.name,
        "a stored state may belong to an earlier log, and is rebuilt; implement `StateMachine::applied_id` to avoid that"
    );
    // Unless the rows lead to the head, this state may be the last one that does.
    if let Some(snapshot) = log.manifest().await?.snapshot
        && log.continues(snapshot.position).await?
        && restore(log, state, 0).await?
    {
        return Ok(());
    }
    let key = log.layout.rewound();
    Err(log.error(format!(
        "the stored state may belong to an earlier log; delete the row `{}` if no state of such a log is left, or else open \
         it again with the initial state",
        key.escape_ascii()
    )))
}

/// Brings the copy to the present head, if necessary with the help of another copy.
pub(super) async fn catch_up<S: StateMachine>(
    log: &Log,
    state: &Arc<LocalState<S>>,
) -> Result<(), Error> {
    if advance(log, state).await?.is_none() {
        return Ok(());
    }
    repair::request_snapshot(log, REQUEST_GRACE).await?;
    let Some(obstacle) = advance(log, state).await? else { return Ok(()) };
    Err(log.error(obstacle))
}

/// Brings the copy as far as the rows allow. Returns what keeps it from the present head, and what to do about that.
pub(super) async fn advance<S: StateMachine>(
    log: &Log,
    state: &Arc<LocalState<S>>,
) -> Result<Option<String>, Error> {
    let head = checked(state, repair::mended_head(log)).await?;
    state.complete_position(head);
    while state.applied().index < head.index {
        let foreign = replay(log, state, head.index).await?;
        let applied = state.applied().index;
        if applied < head.index && !restore(log, state, applied + 1).await? {
            return Ok(Some(foreign.unwrap_or_else(|| gap(applied + 1, head.index))));
        }
    }
    Ok(None)
}

fn gap(next: u64, last: u64) -> String {
    let last_resort = match next {
        1 => "delete its keyspace to start over".to_owned(),
        _ => format!("call `salvage` with this state to give up the commands {next} to {last}"),
    };
    format!(
        "neither the log nor an intact snapshot has command {next}; open it again while a copy that has this command is running, \
         or with a newer stored state; else restore a backup, or {last_resort}"
    )
}

/// Applies the stored records up to `last`, or up to a gap. Describes a foreign row, if it has passed over one.
async fn replay<S: StateMachine>(
    log: &Log,
    state: &Arc<LocalState<S>>,
    last: u64,
) -> Result<Option<String>, Error> {
    let mut scan = log.scan(log.layout.records(state.applied().index, last)).reverse();
    let mut foreign = None;
    while let Some(rows) = next_page(&mut scan, size_of_row).await {
        let mut records = Vec::new();
        for row in rows {
            match log.record_of(row) {
                Err(Error::StateMachine { why, .. }) => foreign = foreign.or(Some(why)),
                record => records.push(record?),
            }
        }
        match state.apply(records).await? {
            Fit::Continuation => {}
            // If the rows have the copy's position, they contradict each other, and a new copy would fare no better.
            Fit::Fork if !log.has(state.applied()).await? => return Err(log.error(DIVERGED)),
            Fit::Fork | Fit::Gap => break,
        }
    }
    Ok(foreign)
}

/// Restores the published snapshot. False if there is no intact one at `index_min` or later.
async fn restore<S: StateMachine>(
    log: &Log,
    state: &Arc<LocalState<S>>,
    index_min: u64,
) -> Result<bool, Error> {
    let mut failed = None;
    // Chunks are deleted only after their manifest was replaced.
    while let Some(snapshot) = log.manifest().await?.snapshot
        && snapshot.position.index >= index_min
        && failed != Some(snapshot)
    {
        if snapshot.version > S::SNAPSHOT_VERSION {
            return Err(log.outdated(
                "its snapshot was taken",
                snapshot.version,
                S::SNAPSHOT_VERSION,
            ));
        }
        match download(log, snapshot).await? {
            Some(spool) => return state.restore(snapshot, spool).await.map(|()| true),
            None => failed = Some(snapshot),
        }
    }
    Ok(false)
}
