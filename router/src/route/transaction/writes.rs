//! Runs a write or a program over the rows that a transaction has locked, with the code that shards run.
//!
//! Invariants:
//!
//! * A result counts only if all that was read for it was locked, and the anchor has confirmed that the locks held.
//! * A write that may be repeated is decided by the anchor also if it fails or changes nothing: its first reply counts.
//! * What a program stores is known only when it has run. If a full disk refuses its locks, it runs with locks that need no
//!   room, and is refused only if it has stored something.
//!
//! What is absent: when a write becomes a transaction ([`Pending`](crate::Pending)).

use super::coordinator::{Coordinator, TRANSACTION_BYTES_MAX, check_size};
use super::footprint::Footprint;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::calls::{CallEnd, RunCalls};
use flotilla_shard::machine::{LockedRows, Overlay, UnlockedReads};
use flotilla_shard::{
    Answer, BatchChange, Call, CommandFailure, FORMAT_19, Guard, NewRow, Origin, Permit, Step,
    StepOutcome, TransactionOutcome, Write, WriteOutcome,
};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// Longer replies are not kept for repetitions, which then end as "maybe committed".
const KEPT_REPLY_BYTES_MAX: u64 = 1 << 20;

/// What makes a write idempotent.
#[derive(Clone, Copy)]
pub(crate) struct WriteId {
    /// Its session and sequence number.
    pub(crate) origin: Origin,
    /// False if `origin` was not used before, and will not be used again.
    pub(crate) may_repeat: bool,
}

/// What a write would do.
struct TrialRun {
    outcome: WriteOutcome,
    rows: Vec<NewRow>,
    unlocked: UnlockedReads,
    /// A program was ended at one of its limits.
    is_cut_off: bool,
    /// The rows of a program may need more room than they free.
    stores: bool,
}

impl Router {
    /// Programs whose keys lie in several shards are run on this node, by `interpreter`.
    pub fn run_calls_with(&self, interpreter: Arc<dyn RunCalls>) {
        self.core.transactions.interpreter.store(Some(Arc::new(interpreter)));
    }
}

/// True if this node can run a program as a transaction.
pub(crate) fn can_run_calls(core: &RouterCore) -> bool {
    core.cluster.has_format(FORMAT_19) && core.transactions.interpreter.load().is_some()
}

/// True if `call` holds code of a client. Only the interpreter can read it.
pub(crate) fn has_script(core: &RouterCore, call: &Call) -> bool {
    core.transactions.interpreter.load().as_ref().is_some_and(|it| it.has_script(call))
}

/// Runs `write` as a transaction, in a task of its own: it holds locks, so it must not depend on being polled.
pub(crate) fn transact(
    core: &Arc<RouterCore>,
    mut write: Write,
    id: WriteId,
    deadline: Instant,
    mut permit: Permit,
) -> oneshot::Receiver<Result<Answer, RouteError>> {
    let (sender, result) = oneshot::channel();
    let owned = core.clone();
    core.spawn(async move {
        let stores = !write.is_delete_only();
        let footprint = Footprint::of(&mut write);
        let mut coordinator = Coordinator::new(owned.clone(), footprint, stores, deadline);
        let mut done = write_locked(&owned, &mut coordinator, &write, id).await;
        if matches!((&done, &write), (Err(RouteError::DiskFull), Write::Call(_))) {
            coordinator.stores = false;
            done = write_locked(&owned, &mut coordinator, &write, id).await;
        }
        drop(coordinator);
        if done.is_err() {
            permit.note_unserved();
        }
        drop(permit);
        // The caller may be gone.
        let _ = sender.send(done.map(Answer::Written));
    });
    result
}

async fn write_locked(
    core: &RouterCore,
    coordinator: &mut Coordinator,
    write: &Write,
    WriteId { origin: name, may_repeat }: WriteId,
) -> Result<WriteOutcome, RouteError> {
    check_size(write.payload_bytes() as usize, TRANSACTION_BYTES_MAX)?;
    loop {
        coordinator.lock().await?;
        let Some(TrialRun { outcome, rows, is_cut_off, stores, .. }) =
            run_locked(core, coordinator, write).await?
        else {
            continue;
        };
        if stores && !coordinator.stores {
            return Err(RouteError::DiskFull);
        }
        // It may have outlived its locks, and would do so again.
        if is_cut_off && !may_repeat {
            return Ok(outcome);
        }
        let name = if rows.is_empty() && !may_repeat { Origin::default() } else { name };
        let kept = match name.session != 0 && outcome.payload_bytes() <= KEPT_REPLY_BYTES_MAX {
            true => outcome.clone(),
            false => WriteOutcome::Failed(CommandFailure::Acknowledged),
        };
        match coordinator.commit_as(Some(name), rows, kept).await? {
            Some(WriteOutcome::Transaction(TransactionOutcome::Committed)) => {
                return Ok(outcome);
            }
            Some(earlier) => return Ok(earlier),
            None => {}
        }
    }
}

/// Runs the write until it has read only what is locked. `None`: the transaction has ended meanwhile.
async fn run_locked(
    core: &RouterCore,
    coordinator: &mut Coordinator,
    write: &Write,
) -> Result<Option<TrialRun>, RouteError> {
    while let Some(rows) = coordinator.rows().cloned() {
        let guards_hold = coordinator.guards_hold();
        let ran = match write {
            Write::Call(call) => run_call(core, call, guards_hold, rows).await?,
            write => run_write(write, guards_hold, rows),
        };
        if ran.unlocked == UnlockedReads::default() {
            return Ok(Some(ran));
        }
        let UnlockedReads { keys: reads, ranges } = ran.unlocked;
        let more = Footprint { reads, ranges: ranges.clone(), ..Footprint::default() };
        if coordinator.extend(more).await? {
            for range in ranges {
                coordinator.list(range).await?;
            }
        }
    }
    Ok(None)
}

async fn run_call(
    core: &RouterCore,
    call: &Call,
    guards_hold: bool,
    rows: Arc<LockedRows>,
) -> Result<TrialRun, RouteError> {
    let no_result = || RouteError::Storage("this node cannot run the script".to_owned());
    let interpreter =
        Arc::clone(&*core.transactions.interpreter.load_full().ok_or_else(no_result)?);
    let mut call = call.clone();
    if !guards_hold {
        // The interpreter has the reply for that.
        let key = rows.rows.keys().next().cloned().unwrap_or_default();
        call.guards.push(Guard { key, version: Guard::NEVER });
    }
    let (sender, ran) = oneshot::channel();
    interpreter.clone().spawn(Box::new(move || {
        let mut trial = Overlay::over_locked(rows, TRANSACTION_BYTES_MAX);
        let end = interpreter.run(&call, &mut trial, None);
        if let CallEnd::Done(_) = end {
            trial.keep();
        }
        let _ = sender.send((end, trial.stores(), trial.into_rows()));
    }));
    let (end, stores, (rows, unlocked)) = ran.await.map_err(|_| no_result())?;
    let stores = stores && rows.iter().any(|row| row.value.is_some());
    let is_cut_off = matches!(end, CallEnd::Failed(_));
    match end {
        CallEnd::Done(reply) | CallEnd::Read(reply) | CallEnd::Failed(reply) => Ok(TrialRun {
            outcome: WriteOutcome::Called { reply },
            rows,
            unlocked,
            is_cut_off,
            stores,
        }),
        // It lacks a page of a collection, and is run again with it.
        CallEnd::Unread(_) if unlocked != UnlockedReads::default() => Ok(TrialRun {
            outcome: WriteOutcome::Called { reply: Bytes::new() },
            rows,
            unlocked,
            is_cut_off,
            stores,
        }),
        CallEnd::Unread(error) => Err(RouteError::Storage(error)),
        // A trial over locked rows has all keys, and its own limit on time.
        _ => Err(no_result()),
    }
}

fn run_write(write: &Write, guards_hold: bool, rows: Arc<LockedRows>) -> TrialRun {
    let ran = |outcome, (rows, unlocked)| TrialRun {
        outcome,
        rows,
        unlocked,
        is_cut_off: false,
        stores: false,
    };
    if !guards_hold {
        let outcome = WriteOutcome::Atomic { version: rows.version - 1, outcomes: None };
        return ran(outcome, Default::default());
    }
    // The size is checked at the commit, which knows it.
    let mut trial = Overlay::over_locked(rows, usize::MAX);
    let goes_on_after_failures = matches!(write, Write::Atomic { .. });
    let write = without_ranges(write.clone(), &trial);
    let Ok(StepOutcome::Written(outcome)) = trial.execute(Step::Write(write)) else {
        unreachable!("locked rows are all there, and can be read")
    };
    if let Some(failure) = limit_of_steps(&outcome).filter(|_| goes_on_after_failures) {
        return ran(WriteOutcome::Failed(failure), trial.into_rows());
    }
    trial.keep();
    ran(outcome, trial.into_rows())
}

/// The failure of a step that says nothing about its request, as when a collection cannot be moved to another shard. The
/// later steps count on that one, so none may take effect.
fn limit_of_steps(outcome: &WriteOutcome) -> Option<CommandFailure> {
    let WriteOutcome::Atomic { outcomes: Some(outcomes), .. } = outcome else { return None };
    outcomes.iter().find_map(|outcome| match outcome {
        StepOutcome::Written(WriteOutcome::Failed(
            failure @ (CommandFailure::TooLarge | CommandFailure::RowDamaged),
        )) => Some(*failure),
        _ => None,
    })
}

/// `write` with steps that delete keys in place of those that delete their ranges.
fn without_ranges(mut write: Write, trial: &Overlay) -> Write {
    let Write::Steps { steps, .. } = &mut write else { return write };
    for at in 0..steps.len() {
        let Write::DeleteRange { range } = &steps[at] else { continue };
        let mut changes = Vec::new();
        let mut delete = |key: &Bytes| {
            changes.extend(range.contains(key).then(|| BatchChange::Delete { key: key.clone() }));
            true
        };
        steps[..at].iter().for_each(|earlier| earlier.for_each_key(|key| _ = delete(key)));
        trial.keys(range, &mut delete).expect("locked keys are all there");
        steps[at] = Write::Batch { changes, if_all_absent: false };
    }
    write
}
