//! Makes a machine's rows fit together again. They may lie in several shards, of which a forced recovery sets back only some.
//!
//! Invariant: the head only advances here, and only to a stored record or an intact snapshot. Giving up commands is left to
//! `salvage`, which the program must ask for.

use super::chunks::download;
use super::format::{Manifest, Position, Record, StoredSnapshot};
use super::log::{Log, NO_HEAD};
use crate::batch::WriteBatch;
use crate::entry::Expect;
use crate::error::Error;
use bytes::Bytes;
use std::time::{Duration, Instant};

const POLL_PAUSE: Duration = Duration::from_millis(25);

/// Returns the head, after advancing it if other rows are ahead of it.
pub(super) async fn mended_head(log: &Log) -> Result<Position, Error> {
    let (head, snapshot, newest) = tokio::try_join!(log.head(), published(log), newest_key(log))?;
    let is_behind = |head: Position| {
        newest.as_ref().is_some_and(|key| *key < log.layout.record(head.index))
            || snapshot.is_some_and(|it| supersedes(it.position, head))
    };
    if !is_behind(head) {
        return Ok(head);
    }
    // Usually another copy has just appended.
    loop {
        let head = log.head().await?;
        if !is_behind(head) {
            return Ok(head);
        }
        if advance(log, Some(head)).await? {
            return log.head().await;
        }
    }
}

/// Writes a missing head, if a record or the snapshot is left.
pub(super) async fn restore_head(log: &Log) -> Result<(), Error> {
    advance(log, None).await.map(drop)
}

/// True if the keyspace has a manifest or a record.
pub(super) async fn has_remains(log: &Log) -> Result<bool, Error> {
    Ok(published(log).await?.is_some() || newest_record(log).await?.is_some())
}

/// Replaces `head` by the furthest position that the rows have. False if the head has changed meanwhile.
async fn advance(log: &Log, head: Option<Position>) -> Result<bool, Error> {
    let mut end = head.into_iter().chain(newest_record(log).await?).max_by_key(|it| it.index);
    if let Some(snapshot) = published(log).await?
        && end.is_none_or(|end| supersedes(snapshot.position, end))
        && !is_complete(log, head).await?
        && download(log, snapshot).await?.is_some()
    {
        end = Some(snapshot.position);
    }
    let Some(end) = end.filter(|end| Some(*end) != head) else { return Ok(true) };
    let (old, mut batch) = (head.map(|head| head.encode()), WriteBatch::new());
    batch.require(log.layout.head(), old.as_deref().map_or(Expect::Absent, Expect::Value));
    mark_rewound(log, batch.put(log.layout.head(), end.encode()));
    let is_written = log.write_if_met(batch).await?;
    if is_written {
        let (name, index) = (&*log.name, end.index);
        tracing::warn!(
            name,
            index,
            "the log of a state machine was set back, and goes on after this command"
        );
    }
    Ok(is_written)
}

/// A log that has all its records needs no snapshot, and stays: copies of 0.2.2 may have continued it since the recovery.
async fn is_complete(log: &Log, head: Option<Position>) -> Result<bool, Error> {
    Ok(head.is_some_and(|it| it.index > 0) && log.continues(Position::default()).await?)
}

fn supersedes(snapshot: Position, head: Position) -> bool {
    snapshot.index >= head.index && snapshot.id != head.id
}

/// Notes that an index of this log may once have stood for another command. States that know only their index then start from a
/// snapshot, so one is requested. The request also makes running copies read the head.
pub(super) fn mark_rewound(log: &Log, batch: &mut WriteBatch) {
    batch.put(log.layout.rewound(), "").put(log.layout.request(), "");
}

/// Asks the running copies for a new snapshot, and waits while one of them is writing it. They get `grace` to begin.
pub(super) async fn request_snapshot(log: &Log, grace: Duration) -> Result<(), Error> {
    log.get(log.layout.head()).await?.ok_or_else(|| log.error(NO_HEAD))?;
    log.engine.put(log.layout.request(), "").await?;
    let asked = Instant::now();
    while log.is_snapshot_requested().await?
        && (asked.elapsed() < grace || log.engine.leader(log.layout.trimmer()).await?.is_some())
    {
        log.pause(POLL_PAUSE).await;
        if asked.elapsed() > log.engine.request_timeout() + grace {
            return Err(Error::Timeout { maybe_committed: false });
        }
    }
    Ok(())
}

/// A foreign manifest counts as none: it must not stop the copies that need no snapshot.
async fn published(log: &Log) -> Result<Option<StoredSnapshot>, Error> {
    match log.manifest().await {
        Err(Error::StateMachine { .. }) => Ok(None),
        manifest => manifest.map(|Manifest { snapshot, .. }| snapshot),
    }
}

async fn newest_key(log: &Log) -> Result<Option<Bytes>, Error> {
    let scan = log.scan(log.layout.records(0, u64::MAX)).keys_only().limit(1);
    Ok(scan.into_vec().await?.pop().map(|row| row.key))
}

async fn newest_record(log: &Log) -> Result<Option<Position>, Error> {
    let Some(key) = newest_key(log).await? else { return Ok(None) };
    let end = log.get(key.clone()).await?.and_then(Record::decode).map(|record| record.end);
    Ok(end.filter(|end| log.layout.record(end.index) == key))
}
