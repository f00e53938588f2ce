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

impl Engine {
    /// Lets the [`StateMachine`] `name` go on from the last command that `state` can reach, and **deletes all later commands**.
    /// Returns their number. Use it when the error of [`Engine::replicated`] tells you to, and open the machine afterwards.
    ///
    /// `state` is the initial state, or the newest that the program has stored. Nothing is deleted if it reaches the end of the
    /// log, or if a running copy provides a snapshot.
    ///
    /// # Errors
    ///
    /// As [`Engine::replicated`], and [`Error::StateMachine`] if not even one command can be kept. The call can be repeated.
    pub async fn salvage<S: StateMachine>(&self, name: &str, state: S) -> Result<u64, Error> {
        let log = Log::new(self, name)?;
        let copy = StopOnDrop(Arc::new(LocalState::new(name, state, self.machine_metrics())));
        let state = &copy.0;
        identity::establish(&log).await?;
        follow::verify_stored_state(&log, state).await?;
        if follow::advance(&log, state).await?.is_some() {
            repair::request_snapshot(&log).await?;
        }
        let lock = self.lock(log.layout.trimmer(), trim::LOCK_TTL).await?;
        let is_stuck = follow::advance(&log, state).await?.is_some();
        if is_stuck && state.applied().index == 0 {
            return Err(log.error(
                "no command can be salvaged; restore a backup, or delete its keyspace to begin anew",
            ));
        }
        let (mut position, spool) = state.snapshot(log.spool()).await?;
        if is_stuck && position.id == 0 {
            position.id = new_id();
        }
        let end = trim::publish::<S>(&log, &lock, position, spool).await?.position;
        let lost = if is_stuck { cut(&log, &lock, end).await? } else { 0 };
        lock.release().await.map(|_| lost)
    }
}

/// Makes `end` the head, and returns the number of commands that have followed it.
async fn cut(log: &Log, lock: &Lock, end: Position) -> Result<u64, Error> {
    let head = log.head().await?;
    // The records go first, or the next copy would advance the head to them.
    log.delete(lock, log.layout.records(end.index, head.index)).await?;
    let mut batch = WriteBatch::new();
    batch.fence(lock).require(log.layout.head(), Expect::Value(&head.encode()));
    repair::mark_rewound(log, batch.put(log.layout.head(), end.encode()));
    if !log.write_if_met(batch).await? {
        return Err(log.error(
            "a copy is still running; open the machine, or close that copy and salvage again",
        ));
    }
    let lost = head.index.saturating_sub(end.index);
    tracing::warn!(name = &*log.name, kept = end.index, lost, "a state machine was salvaged");
    Ok(lost)
}
