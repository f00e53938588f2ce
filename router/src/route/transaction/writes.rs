//! Runs a write or a call over the rows that a transaction has locked, with the same code that
//! shards run.
//!
//! Invariants:
//!
//! * A result counts only if everything read for it was locked, and the anchor shard has confirmed
//!   that the locks held.
//! * A write that may be retried is decided by the anchor shard even if it fails or changes
//!   nothing, because its first reply is the one that counts.
//! * What a call stores is known only after it has run. If a full disk refuses its locks, it runs
//!   with locks that need no free space, and is refused only if it has stored something.
//!
//! What is absent: when a write becomes a transaction ([`Pending`](crate::Pending)).

use super::coordinator::group::Member;
use super::coordinator::{Coordinator, TRANSACTION_BYTES_MAX, check_size};
use super::copies::Copies;
use super::footprint::Footprint;
use super::long_call::LongCall;
use super::{history, unlocked};
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::calls::{CallEnd, RunCalls, allowance, procedure};
use flotilla_shard::machine::{BorrowedPages, LockedRows, Overlay, UnlockedReads};
use flotilla_shard::{
    Answer, BatchChange, Call, CommandFailure, FORMAT_19, Guard, NewRow, Origin, Permit, Step,
    StepOutcome, TransactionOutcome, Write, WriteOutcome,
};
use futures_util::future::{Either, select};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Longer replies are not kept for deduplication. A retry of such a write ends as "maybe
/// committed".
const KEPT_REPLY_BYTES_MAX: u64 = 1 << 20;

/// A procedure cannot be interrupted. Its transaction gives it up after this time, when the locks have lapsed anyway.
const PROCEDURE_MAX: Duration = Duration::from_secs(10);

/// The request id that makes a write idempotent.
#[derive(Clone, Copy)]
pub(crate) struct WriteId {
    /// The write's session and sequence number.
    pub(crate) origin: Origin,
    /// False if `origin` was not used before, and will not be used again.
    pub(crate) may_repeat: bool,
}

/// The result of running a write over locked rows, before the commit.
pub(super) struct OverlayRun {
    pub(super) outcome: WriteOutcome,
    pub(super) rows: Vec<NewRow>,
    pub(super) unlocked: UnlockedReads,
    /// The provisional collection ids that heads among the rows may have.
    pub(super) borrowed: BTreeMap<u128, BorrowedPages>,
    /// True if a call was aborted at one of its limits.
    is_cut_off: bool,
    /// True if the rows written by a call may need more space than they free.
    stores: bool,
    /// True if the reply must be recorded even without rows, because a duplicate might write.
    needs_record: bool,
}

impl Router {
    /// Registers the `interpreter` with which this node runs calls whose keys lie in several
    /// shards.
    pub fn run_calls_with(&self, interpreter: Arc<dyn RunCalls>) {
        self.core.transactions.interpreter.store(Some(Arc::new(interpreter)));
    }
}

/// True if this node can run a call as a transaction.
pub(crate) fn can_run_calls(core: &RouterCore) -> bool {
    core.cluster.has_format(FORMAT_19) && core.transactions.interpreter.load().is_some()
}

/// True if `call` contains a client's script. Only the interpreter can decode a call.
pub(crate) fn has_script(core: &RouterCore, call: &Call) -> bool {
    core.transactions.interpreter.load().as_ref().is_some_and(|it| it.has_script(call))
}

/// Runs `write` as a transaction, in a task of its own: it holds locks, so it must not depend on being polled.
pub(crate) fn transact(
    core: &Arc<RouterCore>,
    write: Write,
    id: WriteId,
    has_lasting_guards: bool,
    turn: ReplyTurn,
    deadline: Instant,
    mut permit: Permit,
) -> oneshot::Receiver<Result<Answer, RouteError>> {
    let (sender, result) = oneshot::channel();
    let owned = core.clone();
    core.spawn(async move {
        let done = carry_out(&owned, write, id, has_lasting_guards, &turn, deadline).await;
        if done.is_err() {
            permit.note_unserved();
        }
        drop(permit);
        // The caller may be gone.
        let _ = sender.send(done.map(Answer::Written));
    });
    result
}

/// Carries `write` out by the cheapest means that suffices: without locks, in a group, or in a transaction of its own.
async fn carry_out(
    core: &Arc<RouterCore>,
    mut write: Write,
    id: WriteId,
    has_lasting_guards: bool,
    turn: &ReplyTurn,
    deadline: Instant,
) -> Result<WriteOutcome, RouteError> {
    let mut footprint = Footprint::of(&mut write);
    let (sharing, write) = (footprint.share_reads_of(&write, has_lasting_guards), Arc::new(write));
    // Only the anchor shard knows whether an earlier attempt has taken effect.
    let is_first = !id.may_repeat;
    if is_first
        && footprint.guards.is_empty()
        && history::is_likely_read(core, &write)
        && let Some(outcome) =
            Box::pin(unlocked::run(core, &write, footprint.reads.clone(), deadline)).await
    {
        return Ok(outcome);
    }
    let member =
        is_first.then(|| Member::new(core, &write, &footprint, sharing, deadline)).flatten();
    let mut coordinator =
        Coordinator::new(core.clone(), footprint, sharing, !write.is_delete_only(), deadline);
    coordinator.rechecks_guards = true;
    if let Some(member) = member
        && let Some(outcome) = coordinator.commit_in_group(member).await?
    {
        return Ok(outcome);
    }
    match write_locked(core, &mut coordinator, &write, id, turn).await {
        Err(RouteError::DiskFull) if matches!(*write, Write::Call(_)) => {
            coordinator.stores = false;
            write_locked(core, &mut coordinator, &write, id, turn).await
        }
        done => done,
    }
}

async fn write_locked(
    core: &Arc<RouterCore>,
    coordinator: &mut Coordinator,
    write: &Write,
    WriteId { origin: name, may_repeat }: WriteId,
    turn: &ReplyTurn,
) -> Result<WriteOutcome, RouteError> {
    check_size(write.payload_bytes() as usize, TRANSACTION_BYTES_MAX)?;
    let seed = if matches!(write, Write::Call(_)) { core.environment.random() } else { 0 };
    let mut copies = Copies::new(core.clone(), coordinator);
    let long = match write {
        Write::Call(call) => LongCall::new(core, call, turn, coordinator.deadline()),
        _ => None,
    };
    loop {
        coordinator.lock().await?;
        let Some(OverlayRun { outcome, rows, borrowed, is_cut_off, stores, needs_record, .. }) =
            run_locked(core, coordinator, write, long.as_ref(), seed, copies.borrows_above())
                .await?
        else {
            continue;
        };
        history::note_run(core, write, &rows);
        if stores && !coordinator.stores {
            return Err(RouteError::DiskFull);
        }
        // Return without committing: the aborted call may have outlived its locks, and a retry
        // would do so again.
        if is_cut_off && !may_repeat {
            return Ok(outcome);
        }
        let Some(rows) = copies.complete(coordinator, rows, borrowed).await? else { continue };
        let name =
            if rows.is_empty() && !may_repeat && !needs_record { Origin::default() } else { name };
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

/// Runs the write, locking more keys as needed, until it has read only locked keys. `None` if the
/// transaction aborted meanwhile. `seed` determines the random choices of a call.
async fn run_locked(
    core: &RouterCore,
    coordinator: &mut Coordinator,
    write: &Write,
    long: Option<&LongCall<'_>>,
    seed: u64,
    borrows_above: u64,
) -> Result<Option<OverlayRun>, RouteError> {
    while let Some(rows) = coordinator.rows().cloned() {
        let ran = match write {
            Write::Call(call) => {
                run_call(core, coordinator, call, long, rows, seed, borrows_above).await?
            }
            write => Some(run_write(write, coordinator.guards_hold(), rows, borrows_above)),
        };
        let Some(ran) = ran else { break };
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

/// Runs a call once. `None` if the transaction was aborted for lack of memory.
async fn run_call(
    core: &RouterCore,
    coordinator: &mut Coordinator,
    call: &Call,
    long: Option<&LongCall<'_>>,
    rows: Arc<LockedRows>,
    seed: u64,
    borrows_above: u64,
) -> Result<Option<OverlayRun>, RouteError> {
    let no_result = || RouteError::Storage("this node cannot run the script".to_owned());
    let interpreter =
        Arc::clone(&*core.transactions.interpreter.load_full().ok_or_else(no_result)?);
    let call = guarded(call, coordinator.guards_hold(), &rows);
    let left = coordinator.deadline().saturating_duration_since(core.environment.now());
    let timer = procedure::parse(&call).map(|_| core.environment.after(left.min(PROCEDURE_MAX)));
    let (sender, ran) = oneshot::channel();
    let granted = long.map(|long| long.allowance.clone());
    interpreter.clone().spawn(Box::new(move || {
        let locked_bytes = rows.rows.values().flatten().map(|row| row.value.len()).sum();
        let mut overlay = Overlay::over_locked(rows, TRANSACTION_BYTES_MAX)
            .with_seed(seed)
            .borrowing_above(borrows_above);
        let end = allowance::within(granted, || {
            // After a refusal the call ends at its first check.
            allowance::allows_work(locked_bytes);
            interpreter.run(&call, &mut overlay, None)
        });
        if let CallEnd::Done(_) = end {
            overlay.keep();
        }
        let flags = (overlay.stores(), overlay.meets_unlogged());
        let _ = sender.send((end, flags, overlay.take_borrowed(), overlay.into_rows()));
    }));
    let ran = match (long, timer) {
        (Some(long), _) => long.await_run(coordinator, ran).await?,
        (None, None) => ran.await.ok(),
        (None, Some(timer)) => match select(ran, timer).await {
            Either::Left((ran, _)) => ran.ok(),
            Either::Right(_) => return Err(RouteError::Timeout { maybe_committed: false }),
        },
    };
    let (end, (stores, needs_record), borrowed, (rows, mut unlocked)) =
        ran.ok_or_else(no_result)?;
    if let Some(long) = long {
        if long.allowance.is_cancelled() && matches!(end, CallEnd::Failed(_)) {
            // The time is up, so the error counts although pages are missing.
            unlocked = UnlockedReads::default();
        } else if long.lacks_memory(&end) {
            let has_large_reply = end.is_large();
            drop((end, rows, unlocked, borrowed));
            return long.await_memory(coordinator, has_large_reply).await.map(|()| None);
        }
    }
    let stores = stores && rows.iter().any(|row| row.value.is_some());
    let is_cut_off = matches!(end, CallEnd::Failed(_));
    let reply = match end {
        CallEnd::Done(reply) | CallEnd::Read(reply) | CallEnd::Failed(reply) => reply,
        // The call needs a key or a collection page that is not locked yet, and is run again with it.
        CallEnd::Unread(_) if unlocked != UnlockedReads::default() => Bytes::new(),
        CallEnd::Unread(error) => return Err(RouteError::Storage(error)),
        CallEnd::TooLong => return Err(core.busy()),
        // Other results should not occur: an overlay over locked rows has all keys.
        _ => return Err(no_result()),
    };
    let outcome = WriteOutcome::Called { reply };
    Ok(Some(OverlayRun { outcome, rows, unlocked, borrowed, is_cut_off, stores, needs_record }))
}

/// A copy of `call`. Unless `guards_hold`, it has a guard that fails, so that the interpreter gives its reply for that.
pub(super) fn guarded(call: &Call, guards_hold: bool, rows: &LockedRows) -> Call {
    let mut call = call.clone();
    if !guards_hold {
        let key = rows.rows.keys().next().cloned().unwrap_or_default();
        call.guards.push(Guard { key, version: Guard::NEVER });
    }
    call
}

pub(super) fn run_write(
    write: &Write,
    guards_hold: bool,
    rows: Arc<LockedRows>,
    borrows_above: u64,
) -> OverlayRun {
    let ran = |outcome, (rows, unlocked)| OverlayRun {
        outcome,
        rows,
        unlocked,
        borrowed: BTreeMap::new(),
        is_cut_off: false,
        stores: false,
        needs_record: false,
    };
    if !guards_hold {
        let outcome = WriteOutcome::Atomic { version: rows.version - 1, outcomes: None };
        return ran(outcome, Default::default());
    }
    // No size limit here: the commit checks the actual size.
    let mut overlay = Overlay::over_locked(rows, usize::MAX).borrowing_above(borrows_above);
    let goes_on_after_failures = matches!(write, Write::Atomic { .. });
    let write = without_ranges(write.clone(), &overlay);
    let Ok(StepOutcome::Written(outcome)) = overlay.execute(Step::Write(write)) else {
        unreachable!("locked rows are all there, and can be read")
    };
    if let Some(failure) = batch_aborting_failure(&outcome).filter(|_| goes_on_after_failures) {
        return ran(WriteOutcome::Failed(failure), overlay.into_rows());
    }
    overlay.keep();
    let borrowed = overlay.take_borrowed();
    OverlayRun { borrowed, ..ran(outcome, overlay.into_rows()) }
}

/// Finds a step that failed for a reason unrelated to its own request, such as a collection that
/// cannot be moved to another shard. Later steps rely on that step, so no step may take effect.
fn batch_aborting_failure(outcome: &WriteOutcome) -> Option<CommandFailure> {
    let WriteOutcome::Atomic { outcomes: Some(outcomes), .. } = outcome else { return None };
    outcomes.iter().find_map(|outcome| match outcome {
        StepOutcome::Written(WriteOutcome::Failed(
            failure @ (CommandFailure::TooLarge | CommandFailure::RowDamaged),
        )) => Some(*failure),
        _ => None,
    })
}

/// Rewrites `write` so that its range deletions become deletions of the individual keys.
fn without_ranges(mut write: Write, overlay: &Overlay) -> Write {
    let Write::Steps { steps, .. } = &mut write else { return write };
    for at in 0..steps.len() {
        let Write::DeleteRange { range } = &steps[at] else { continue };
        let mut changes = Vec::new();
        let mut delete = |key: &Bytes| {
            changes.extend(range.contains(key).then(|| BatchChange::Delete { key: key.clone() }));
            true
        };
        steps[..at].iter().for_each(|earlier| earlier.for_each_key(|key| _ = delete(key)));
        overlay.keys(range, &mut delete).expect("locked keys are all there");
        steps[at] = Write::Batch { changes, if_all_absent: false };
    }
    write
}
