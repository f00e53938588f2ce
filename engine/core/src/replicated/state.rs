//! The state of one copy, its position in the log, and the callers that wait for outputs.
//!
//! Invariants:
//!
//! * The position changes only under the state's write lock, after the outputs up to it were sent.
//! * A change that fails stops the copy before that lock is released, so nobody sees a half-changed state.
//! * A query waits for one slice of commands at most, and for no snapshot.
//! * A snapshot waits for all slices of a record.
//!
//! What is absent: the engine. Work on the pool cannot be cancelled, and must not keep the engine alive.

use super::StateMachine;
use super::format::{Fit, Position, Record, StoredSnapshot};
use super::log::spool_error;
use crate::background::ProgramRuntime;
use crate::error::Error;
use crate::metrics::machines::{CopyHealth, MachineMetrics};
use crate::typed::Value;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{BufReader, BufWriter, Seek, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::SpooledTempFile;

use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedRwLockReadGuard, RwLock, oneshot, watch};

/// Waiting queries get their turn when commands have been applied for this long.
const SLICE: Duration = Duration::from_millis(5);

/// For each command of a record, the caller that waits for its output, if any.
type Waiters<O> = Vec<Option<oneshot::Sender<O>>>;

pub(super) struct LocalState<S: StateMachine> {
    name: String,
    state: Arc<RwLock<S>>,
    /// Taken before `state` by all but queries. A change that waited for `state` behind a snapshot would keep queries out.
    turn: AsyncMutex<()>,
    /// The runtime that opened the copy, on which the program's code spawns its tasks.
    runtime: ProgramRuntime,
    progress: watch::Sender<Progress>,
    /// By the id of their record, because it may be applied before its append returns the index.
    waiters: Mutex<HashMap<u64, Waiters<S::Output>>>,
    /// Held while this copy trims.
    pub(super) trim: AsyncMutex<()>,
    /// Notified if another copy may have asked for a snapshot.
    pub(super) snapshot_request: Notify,
    /// Notified if the copy may be behind its log.
    pub(super) activity: Notify,
    pub(super) health: Arc<Mutex<CopyHealth>>,
    pub(super) metrics: MachineMetrics,
}

struct Progress {
    applied: Position,
    /// Why the copy has stopped for good.
    stopped: Option<Error>,
}

impl<S: StateMachine> LocalState<S> {
    pub(super) fn new(name: &str, state: S, metrics: &MachineMetrics) -> Self {
        let index = state.applied();
        let applied = Position {
            index,
            id: if index == 0 { 0 } else { masked::<S>(state.applied_id()) },
            bytes: 0,
        };
        LocalState {
            name: name.to_owned(),
            state: Arc::new(RwLock::new(state)),
            turn: AsyncMutex::default(),
            runtime: ProgramRuntime::current(),
            progress: watch::Sender::new(Progress { applied, stopped: None }),
            waiters: Mutex::default(),
            trim: AsyncMutex::default(),
            snapshot_request: Notify::new(),
            activity: Notify::new(),
            health: metrics.add_copy(),
            metrics: metrics.clone(),
        }
    }

    pub(super) fn applied(&self) -> Position {
        self.progress.borrow().applied
    }

    /// Lets a stored state that is at `head` learn the rest of its position.
    pub(super) fn complete_position(&self, head: Position) {
        if self.applied().index == head.index {
            self.progress.send_modify(|progress| progress.applied = head);
        }
    }

    pub(super) fn check_running(&self) -> Result<(), Error> {
        self.progress.borrow().stopped.clone().map_or(Ok(()), Err)
    }

    /// Stops the copy. The first reason is kept.
    pub(super) fn stop(&self, error: Error) {
        let mut health = self.health.lock();
        if !std::mem::replace(&mut health.has_ended, true) && error != Error::Shutdown {
            health.has_failed = true;
            self.metrics.stops_total.inc();
            tracing::error!(%error, "a copy of a state machine has stopped");
        }
        self.progress.send_modify(|progress| _ = progress.stopped.get_or_insert(error));
    }

    /// Stops the copy, and waits for the program's code and the trim that are running.
    pub(super) async fn close(&self) {
        self.stop(Error::Shutdown);
        drop(self.trim.lock().await);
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

    /// Applies what is new in `records`, which are in log order, up to the first that does not fit.
    pub(super) async fn apply(self: &Arc<Self>, records: Vec<Record>) -> Result<Fit, Error> {
        self.activity.notify_one();
        let (records, _turn) = (Arc::new(records), self.turn.lock().await);
        while let Some(next) = next_record(&records, self.applied()) {
            let fit = next.fit(self.applied());
            if fit != Fit::Continuation {
                return Ok(fit);
            }
            let records = records.clone();
            self.change(move |own, state| own.apply_slice(state, &records)).await?;
        }
        Ok(Fit::Continuation)
    }

    fn apply_slice(&self, state: &mut S, records: &[Record]) -> Result<Position, Error> {
        let (mut applied, begun) = (self.applied(), Instant::now());
        while let Some(record) = next_record(records, applied)
            && record.fit(applied) == Fit::Continuation
        {
            let (id, known) = (record.end.id, (applied.index - record.previous_index()) as usize);
            for (place, bytes) in record.commands.iter().enumerate().skip(known) {
                let index = applied.index + 1;
                applied = if index == record.end.index {
                    record.end
                } else {
                    Position { index, id, ..applied }
                };
                let output = self.apply_command(state, applied, bytes)?;
                let waiter =
                    self.waiters.lock().get_mut(&id).and_then(|all| all.get_mut(place)?.take());
                if let Some(waiter) = waiter {
                    // The caller may have left.
                    let _ = waiter.send(output);
                }
                if begun.elapsed() >= SLICE || self.check_running().is_err() {
                    return Ok(applied);
                }
            }
        }
        Ok(applied)
    }

    fn apply_command(
        &self,
        state: &mut S,
        Position { index, id, .. }: Position,
        bytes: &[u8],
    ) -> Result<S::Output, Error> {
        let command = caught(|| <S::Command as Value>::decode(bytes)).flatten().map_err(|why| {
            self.error(format!(
                "this program cannot decode command {index}: {why}; run the program that sent it, or let `decode` turn these \
                 bytes into a command without effect, in all copies"
            ))
        })?;
        let apply = || {
            state.set_applied_id(masked::<S>(id));
            state.apply(index, command)
        };
        caught(apply).map_err(|why| {
            self.error(format!(
                "{why}; correct `apply` for command {index}, which every copy must apply, and open the machine again"
            ))
        })
    }

    /// Replaces the state by `snapshot`, whose bytes are in `spool`.
    pub(super) async fn restore(
        self: &Arc<Self>,
        snapshot: StoredSnapshot,
        mut spool: SpooledTempFile,
    ) -> Result<(), Error> {
        let StoredSnapshot { position: position @ Position { index, id, .. }, version, .. } =
            snapshot;
        let _turn = self.turn.lock().await;
        self.change(move |own, state| {
            let restore = || {
                spool.rewind()?;
                let from = &mut BufReader::new(spool);
                state.set_applied_id(masked::<S>(id));
                if version < S::SNAPSHOT_VERSION { state.restore_older(version, index, from) } else { state.restore(index, from) }
            };
            let restored = caught(restore).and_then(|it| it.map_err(|error| error.to_string()));
            restored.map(|()| position).map_err(|why| {
                own.error(format!(
                    "cannot restore snapshot {index}, which is intact as version {version} wrote it: {why}; correct `restore`, \
                     and open the machine again"
                ))
            })
        })
        .await
    }

    /// Writes the state to `spool`. Returns the state's position, and the spool at its start.
    pub(super) async fn snapshot(
        &self,
        mut spool: SpooledTempFile,
    ) -> Result<(Position, SpooledTempFile), Error> {
        let _turn = self.turn.lock().await;
        let state = self.read().await?;
        let position = self.applied();
        self.runtime
            .on_pool(move || {
                let mut buffered = BufWriter::new(&mut spool);
                let failed = |error| Error::Storage(format!("`snapshot` has failed: {error}"));
                state.snapshot(&mut buffered).map_err(failed)?;
                buffered.flush().map_err(spool_error)?;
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
        self.runtime
            .on_pool(move || {
                own.check_running()?;
                match caught(|| change(&own, &mut state)) {
                    Ok(Ok(applied)) => {
                        own.progress.send_modify(|progress| progress.applied = applied)
                    }
                    Ok(Err(error)) => own.stop(error),
                    Err(why) => {
                        own.stop(own.error(format!("{why}; correct the `Drop` of its output")))
                    }
                }
                own.check_running()
            })
            .await
    }

    pub(super) fn error(&self, why: String) -> Error {
        Error::StateMachine { name: self.name.clone(), why }
    }
}

/// Converts between the id of a record and the id that the program stores. A state that another version has stored then fits no
/// log: that version may have overlooked a part of the commands.
fn masked<S: StateMachine>(id: u64) -> u64 {
    if id == 0 { 0 } else { id ^ u64::from(S::SNAPSHOT_VERSION) }
}

/// The first of `records` that ends after `applied`.
fn next_record(records: &[Record], applied: Position) -> Option<&Record> {
    records.get(records.partition_point(|record| record.end.index <= applied.index))
}

/// Runs code of the program, and describes its panic.
fn caught<T>(code: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        format!("its code panicked: {text}")
    })
}
