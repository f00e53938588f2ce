//! The last way out for a machine whose log has a gap that no snapshot covers.
//!
//! Invariant: the snapshot is published before any record is deleted, so an interrupted salvage can be repeated.

use super::format::{Position, new_id};
use super::log::Log;
use super::state::LocalState;
use super::{StateMachine, StopOnDrop, follow, identity, repair, trim};
use crate::batch::WriteBatch;
use crate::engine::Engine;
use crate::entry::Expect;
use crate::error::Error;
use crate::lock::Lock;
use std::sync::Arc;
use std::time::Duration;

/// The time that running copies get to begin a snapshot, before their commands are given up.
const REQUEST_GRACE: Duration = Duration::from_secs(5);

impl Engine {
    /// Lets the [`StateMachine`] `name` go on from the last command that `state` can reach, and **deletes all later commands**.
    /// Returns their number. Use it when the error of [`Engine::replicated`] tells you to, and open the machine afterwards.
    ///
    /// `state` is the initial state, or the newest that the program has stored. Nothing is deleted if it reaches the end of the
    /// log, or if a running copy appends or begins a snapshot within five seconds. Copies of release 0.2.2 take none on request.
    ///
    /// # Errors
    ///
    /// As [`Engine::replicated`], and [`Error::StateMachine`] if not even one command can be kept. The call can be repeated.
    pub async fn salvage<S: StateMachine>(&self, name: &str, state: S) -> Result<u64, Error> {
        let log = Log::new(self, name)?;
        if log.get(log.layout.head()).await?.is_none() && !repair::has_remains(&log).await? {
            return Err(log.error("it has neither a log nor a snapshot; check the name"));
        }
        let copy = StopOnDrop(Arc::new(LocalState::new(name, state, self.machine_metrics())));
        let state = &copy.0;
        identity::establish(&log).await?;
        follow::verify_stored_state(&log, state).await?;
        let head = repair::mended_head(&log).await?;
        if follow::advance(&log, state).await?.is_some() {
            repair::request_snapshot(&log, REQUEST_GRACE).await?;
        }
        let lock = self.lock(log.layout.trimmer(), trim::LOCK_TTL).await?;
        let is_stuck = follow::advance(&log, state).await?.is_some();
        if is_stuck && state.applied().index == 0 {
            return Err(log.error(
                "no command can be salvaged; restore a backup, or delete its keyspace to start over",
            ));
        }
        let (mut position, spool) = state.snapshot(log.spool()).await?;
        if is_stuck && position.id == 0 {
            position.id = new_id();
        }
        let end = trim::publish::<S>(&log, &lock, position, spool).await?.position;
        let lost = if is_stuck { cut(&log, &lock, head, end).await? } else { 0 };
        lock.release().await.map(|_| lost)
    }
}

/// Replaces `head` by `end`, and returns the number of commands that have followed it.
async fn cut(log: &Log, lock: &Lock, head: Position, end: Position) -> Result<u64, Error> {
    let is_in_use = || {
        log.error("a copy is still appending; open the machine when that has taken a snapshot, or close it first")
    };
    if log.head().await? != head {
        return Err(is_in_use());
    }
    // The records go first, or the next copy would advance the head to them.
    log.delete(lock, log.layout.records(end.index, head.index)).await?;
    let mut batch = WriteBatch::new();
    batch.fence(lock).require(log.layout.head(), Expect::Value(&head.encode()));
    repair::mark_rewound(log, batch.put(log.layout.head(), end.encode()));
    if !log.write_if_met(batch).await? {
        return Err(is_in_use());
    }
    let lost = head.index.saturating_sub(end.index);
    tracing::warn!(name = &*log.name, kept = end.index, lost, "a state machine was salvaged");
    Ok(lost)
}
