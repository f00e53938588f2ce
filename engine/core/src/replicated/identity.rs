//! Creates a machine's log, and finds out whether its name has had another one.
//!
//! A state that knows the id of its last record needs none of this. One that knows only its index cannot tell two logs
//! apart, and a deletion of all keys leaves no trace in any shard. So the meta group remembers the names that have been used,
//! and a log under a used name is marked as *rewound*.
//!
//! Invariant: a name is registered only after its head exists, so concurrent creators of a first log do not mark it.

use super::format::Position;
use super::log::Log;
use super::repair;
use crate::batch::WriteBatch;
use crate::entry::Expect;
use crate::error::Error;
use bytes::Bytes;
use flotilla_router::{RouteError, machine_names};
use flotilla_shard::{Answer, FORMAT_21, KeyRange, Operation};
use std::time::Duration;

/// A deletion of several shards may reach the head first. It gets this long to remove the other rows.
const DELETION_GRACE: Duration = Duration::from_secs(2);

/// The pause before the next attempt to register a name.
const REGISTRATION_PAUSE: Duration = Duration::from_secs(5);

/// Makes sure that the log has a head.
pub(super) async fn establish(log: &Log) -> Result<(), Error> {
    if log.get(log.layout.head()).await?.is_none() {
        create_if_empty(log).await?;
    }
    if log.get(log.layout.head()).await?.is_none() && repair::has_remains(log).await? {
        log.pause(DELETION_GRACE).await;
        repair::restore_head(log).await?;
        create_if_empty(log).await?;
    }
    if log.get(log.layout.head()).await?.and_then(Position::decode).is_some() {
        return Ok(());
    }
    Err(match repair::has_remains(log).await? {
        true => log.foreign(&log.layout.head()),
        false => log.error("its keyspace holds other rows; choose another name, or delete them"),
    })
}

async fn create_if_empty(log: &Log) -> Result<(), Error> {
    let layout = &log.layout;
    let was_used = is_registered(log).await?;
    let rows = log.scan(KeyRange::prefix(layout.0.clone())).keys_only().limit(5).into_vec().await?;
    for row in rows {
        if !is_leftover(log, row.key).await? {
            return Ok(());
        }
    }
    let mut batch = WriteBatch::new();
    // This ends the trim of a deleted log, whose snapshot would otherwise supersede the new one.
    batch.delete(layout.trimmer());
    batch.require(layout.head(), Expect::Absent).put(layout.head(), Position::default().encode());
    if was_used {
        repair::mark_rewound(log, &mut batch);
    }
    log.write_if_met(batch).await?;
    register(log).await.map(drop)
}

/// True for a row without commands or state, which may remain when a machine is deleted while its copies run.
async fn is_leftover(log: &Log, key: Bytes) -> Result<bool, Error> {
    let layout = &log.layout;
    if key == layout.trimmer() {
        return Ok(log.engine.leader(key).await.is_ok());
    }
    if key == layout.manifest() {
        return Ok(log.manifest().await.is_ok_and(|it| it.snapshot.is_none()));
    }
    Ok([layout.request(), layout.rewound()].contains(&key)
        && log.get(key).await?.is_none_or(|value| value.is_empty()))
}

/// Registers the name of a machine that an earlier release has created, or that came from a backup. Ends when that is done.
pub(super) async fn run(log: &Log) {
    while register(log).await != Ok(true) {
        tokio::time::sleep(REGISTRATION_PAUSE).await;
    }
}

/// False if that has to wait for an upgrade.
async fn register(log: &Log) -> Result<bool, Error> {
    Ok(is_registered(log).await?
        || ask(log, machine_names::registration(&log.name)).await?.is_some())
}

async fn is_registered(log: &Log) -> Result<bool, Error> {
    Ok(matches!(ask(log, machine_names::lookup(&log.name)).await?, Some(Answer::Value(Some(_)))))
}

/// Sends `operation` to the meta group. `None` if its leader runs release 0.2.2, which refuses this to clients.
async fn ask(log: &Log, operation: Operation) -> Result<Option<Answer>, Error> {
    let router = log.engine.router();
    match router.start_meta(operation, log.engine.deadline(None)).await {
        Err(RouteError::Storage(_)) if !router.cluster().has_format(FORMAT_21) => Ok(None),
        answer => Ok(Some(answer?)),
    }
}
