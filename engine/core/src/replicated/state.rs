//! The state of one copy, its position in the log, and the callers that wait for outputs.
//!
//! Invariants:
//!
//! * The position changes only under the state's write lock, after the outputs up to it were sent.
//! * A change that fails stops the copy before that lock is released, so nobody sees a half-changed state.
//!
//! What is absent: the engine. Work on the pool cannot be cancelled, and must not keep the engine alive.

use super::StateMachine;
use super::format::{Position, Record};
use super::log::{DIVERGED, spool_error};
use crate::background::on_pool;
use crate::error::Error;
use crate::typed::Value;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{BufReader, BufWriter, Seek, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tempfile::SpooledTempFile;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, oneshot, watch};

/// For each command of a record, the caller that waits for its output, if any.
type Waiters<O> = Vec<Option<oneshot::Sender<O>>>;

pub(super) struct LocalState<S: StateMachine> {
    name: String,
    state: Arc<RwLock<S>>,
    progress: watch::Sender<Progress>,
    /// By the id of their record, because it may be applied before its append returns the index.
    waiters: Mutex<HashMap<u64, Waiters<S::Output>>>,
}

struct Progress {
    applied: Position,
    /// Why the copy has stopped for good.
    stopped: Option<Error>,
}

impl<S: StateMachine> LocalState<S> {
    pub(super) fn new(name: &str, state: S) -> Self {
        let applied = Position { index: state.applied(), ..Position::default() };
        LocalState {
            name: name.to_owned(),
            state: Arc::new(RwLock::new(state)),
            progress: watch::Sender::new(Progress { applied, stopped: None }),
            waiters: Mutex::default(),
        }
    }

    pub(super) fn applied(&self) -> Position {
        self.progress.borrow().applied
    }

    pub(super) fn check_running(&self) -> Result<(), Error> {
        self.progress.borrow().stopped.clone().map_or(Ok(()), Err)
    }

    /// Stops the copy. The first reason is kept.
    pub(super) fn stop(&self, error: Error) {
        if error != Error::Shutdown && self.check_running().is_ok() {
            tracing::error!(%error, "a copy of a state machine has stopped");
        }
        self.progress.send_modify(|progress| _ = progress.stopped.get_or_insert(error));
    }

    /// Stops the copy, and waits for the program's code that is running.
    pub(super) async fn close(&self) {
        self.stop(Error::Shutdown);
        drop(self.state.write().await);
    }

    /// Waits until the applied position `is_reached`, or the copy stops.
    pub(super) async fn wait_for(
        &self,
        is_reached: impl Fn(Position) -> bool,
    ) -> Result<(), Error> {
        let mut progress = self.progress.subscribe();
        loop {
            self.check_running()?;
            if is_reached(self.applied()) {
                return Ok(());
            }
            progress.changed().await.map_err(|_| Error::Shutdown)?;
        }
    }

    pub(super) async fn read(&self) -> Result<OwnedRwLockReadGuard<S>, Error> {
        let state = self.state.clone().read_owned().await;
        self.check_running()?;
        Ok(state)
    }

    /// Registers the callers of the record `id`, and forgets records whose callers have all left.
    pub(super) fn add_waiters(&self, id: u64, waiters: Waiters<S::Output>) {
        let mut all = self.waiters.lock();
        all.insert(id, waiters);
        all.retain(|_, waiters| waiters.iter().flatten().any(|waiter| !waiter.is_closed()));
    }

    /// Applies what is new in `records`, which are in log order. False if a gap keeps it from applying all.
    pub(super) async fn apply(self: &Arc<Self>, records: Vec<Record>) -> Result<bool, Error> {
        let last = records.last().map_or(0, |record| record.end.index);
        if last > self.applied().index {
            self.change(move |own, state| own.apply_records(state, records)).await?;
        }
        Ok(last <= self.applied().index)
    }

    fn apply_records(&self, state: &mut S, records: Vec<Record>) -> Result<Position, Error> {
        let mut applied = self.applied();
        for record in records {
            if record.end.index <= applied.index {
                continue;
            }
            // A state that the program has stored may end within a record.
            let Some(known) = applied.index.checked_sub(record.previous_index()) else { break };
            if !applied.may_be(record.previous_id) {
                return Err(self.error(DIVERGED.to_owned()));
            }
            let mut waiters = self.waiters.lock().remove(&record.end.id).unwrap_or_default();
            for (place, bytes) in record.commands.iter().enumerate().skip(known as usize) {
                self.check_running()?;
                let index = record.previous_index() + 1 + place as u64;
                let command = <S::Command as Value>::decode(bytes).map_err(|why| {
                    self.error(format!("this program cannot decode command {index}: {why}"))
                })?;
                let output = state.apply(index, command);
                if let Some(waiter) = waiters.get_mut(place).and_then(Option::take) {
                    // The caller may have left.
                    let _ = waiter.send(output);
                }
            }
            applied = record.end;
        }
        Ok(applied)
    }

    /// Replaces the state by the snapshot in `spool`, which was taken at `position`.
    pub(super) async fn restore(
        self: &Arc<Self>,
        position: Position,
        mut spool: SpooledTempFile,
    ) -> Result<(), Error> {
        let index = position.index;
        self.change(move |own, state| {
            match spool.rewind().and_then(|()| state.restore(index, &mut BufReader::new(spool))) {
                Ok(()) => Ok(position),
                Err(error) => Err(own.error(format!("cannot restore snapshot {index}: {error}"))),
            }
        })
        .await
    }

    /// Writes the state to `spool`. Returns the state's position, and the spool at its start.
    pub(super) async fn snapshot(
        &self,
        mut spool: SpooledTempFile,
    ) -> Result<(Position, SpooledTempFile), Error> {
        let state = self.read().await?;
        let position = self.applied();
        on_pool(move || {
            let mut buffered = BufWriter::new(&mut spool);
            state.snapshot(&mut buffered).and_then(|()| buffered.flush()).map_err(spool_error)?;
            drop(buffered);
            spool.rewind().map_err(spool_error)?;
            Ok((position, spool))
        })
        .await
    }

    /// Runs `change` on the pool. It returns the state's new position.
    async fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&Self, &mut S) -> Result<Position, Error> + Send + 'static,
    ) -> Result<(), Error> {
        let mut state = self.state.clone().write_owned().await;
        let own = self.clone();
        on_pool(move || {
            own.check_running()?;
            match catch_unwind(AssertUnwindSafe(|| change(&own, &mut state))) {
                Ok(Ok(applied)) => own.progress.send_modify(|progress| progress.applied = applied),
                Ok(Err(error)) => own.stop(error),
                Err(panic) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str);
                    let text =
                        text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
                    own.stop(own.error(format!("its code panicked: {text}")));
                }
            }
            own.check_running()
        })
        .await
    }

    fn error(&self, why: String) -> Error {
        Error::StateMachine { name: self.name.clone(), why }
    }
}
