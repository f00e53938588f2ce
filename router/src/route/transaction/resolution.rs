//! Completes a decided transaction: the participant shards get their rows or just unlock, and the
//! anchor shard forgets the transaction.
//!
//! Invariants:
//!
//! * Every step is idempotent, and any router may send it.
//! * No step has to succeed: a leader keeps reporting a transaction for as long as it is unfinished
//!   in its shard.

use super::Shards;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metrics::TransactionEnd;
use crate::route::pending::Pending;
use flotilla_shard::replica::OverdueTransaction;
use flotilla_shard::{
    Answer, Decision, KeyRange, NewRow, Operation, Origin, Transaction, TransactionOutcome,
    TransactionStep, Write, WriteOutcome,
};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Timeout of one step that resolves, releases or forgets a transaction.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum attempts to release locks while shard boundaries keep moving.
const ATTEMPTS_MAX: u32 = 8;

/// Sends a transaction step under the request id `name`, or under a new id if `None`.
pub(super) fn start_step(
    core: &Arc<RouterCore>,
    name: Option<Origin>,
    range: KeyRange,
    step: TransactionStep,
    deadline: Instant,
) -> Pending {
    let operation = Operation::Write(Write::Transaction { range, step: Box::new(step) });
    let mut pending = Pending::step(core.clone(), operation, name, deadline);
    pending.advance();
    pending
}

fn start_end(core: &Arc<RouterCore>, shard: KeyRange, step: TransactionStep) -> Pending {
    let deadline = core.environment.now() + STEP_TIMEOUT;
    start_step(core, Some(Origin::default()), shard, step, deadline)
}

/// Releases the locks in `shards` and in the shards that get rows. If the transaction is `decided`,
/// the anchor shard has already released its own locks. The steps are sent before this returns, so
/// that the next transaction on these keys finds them free.
pub(super) fn release(
    core: &Arc<RouterCore>,
    transaction: Transaction,
    shards: Shards,
    decided: Option<Decision>,
) -> impl Future<Output = ()> + Send + 'static {
    let (core, mut started) =
        (core.clone(), start_releases(core, &transaction, &shards, decided.as_ref()));
    async move {
        for attempt in 1.. {
            let Some(releases) = started else { return };
            let results = join_all(releases).await;
            if results.iter().all(is_done) {
                break;
            }
            if attempt == ATTEMPTS_MAX || !results.iter().any(has_stale_range) {
                return;
            }
            started = start_releases(&core, &transaction, &shards, decided.as_ref());
        }
        let (map, owes) = (core.map.load(), decided.is_some_and(|it| !it.rows.is_empty()));
        if let Some(anchor) = map.lookup(&transaction.anchor).filter(|_| owes) {
            let mut delivered = core.transactions.delivered.lock();
            let first = || (KeyRange::only(&transaction.anchor), Vec::new());
            delivered
                .entry(anchor.range.start.clone())
                .or_insert_with(first)
                .1
                .push(transaction.id());
        }
    }
}

/// Sends one `Release` step to each participant in the current map, with all rows of its range.
/// `None` if the map does not cover some key.
fn start_releases(
    core: &Arc<RouterCore>,
    transaction: &Transaction,
    shards: &Shards,
    decided: Option<&Decision>,
) -> Option<Vec<Pending>> {
    let (map, mut parts) = (core.map.load(), BTreeMap::new());
    for part in shards.iter().flat_map(|shard| map.split(shard)) {
        let range = &map.lookup_bound(&part.start)?.range;
        if decided.is_none() || !range.contains(&transaction.anchor) {
            parts.insert(&range.start, (range, Vec::new()));
        }
    }
    for row in decided.iter().flat_map(|it| &it.rows) {
        let range = &map.lookup(&row.key)?.range;
        parts.entry(&range.start).or_insert((range, Vec::new())).1.push(row.clone());
    }
    let release = |(range, rows): (&KeyRange, Vec<NewRow>)| {
        let decision = Decision { version: decided.map_or(0, |it| it.version), rows };
        start_end(
            core,
            range.clone(),
            TransactionStep::Release { name: transaction.name, decision },
        )
    };
    Some(parts.into_values().map(release).collect())
}

/// Asks the anchor shard to abort a transaction unless it has committed, and then releases it in
/// `shards` accordingly.
pub(super) fn resolve(
    core: &Arc<RouterCore>,
    transaction: Transaction,
    shards: Shards,
) -> impl Future<Output = ()> + Send + 'static {
    let anchor = KeyRange::only(&transaction.anchor);
    let asked = start_end(core, anchor, TransactionStep::Resolve { name: transaction.name });
    let core = core.clone();
    async move {
        let Ok(Answer::Written(WriteOutcome::Transaction(outcome))) = asked.await else {
            return;
        };
        let owed = match outcome {
            TransactionOutcome::Owed(decision) => *decision,
            _ => Decision::default(),
        };
        release(&core, transaction, shards, Some(owed)).await;
    }
}

/// Tells anchor shards to forget fully delivered transactions, and resolves the overdue
/// transactions that local leaders have reported.
pub(crate) fn sweep_transactions(core: &Arc<RouterCore>, now: Instant) {
    core.transactions.latches.sweep(now);
    let delivered = std::mem::take(&mut *core.transactions.delivered.lock());
    for (anchor, ids) in delivered.into_values() {
        let forgotten = start_end(core, anchor, TransactionStep::Forget(ids));
        core.spawn(async move { drop(forgotten.await) });
    }
    for OverdueTransaction { shard, transaction } in core.lanes.take_overdue() {
        let report = (transaction.id(), shard.start.clone());
        if !core.transactions.resolving.lock().insert(report.clone()) {
            continue;
        }
        core.metrics.transaction_ended(TransactionEnd::Overdue);
        let resolved = resolve(core, transaction, vec![shard]);
        let owned = core.clone();
        core.spawn(async move {
            resolved.await;
            owned.transactions.resolving.lock().remove(&report);
        });
    }
}

fn is_done(result: &Result<Answer, RouteError>) -> bool {
    matches!(result, Ok(Answer::Written(WriteOutcome::Transaction(TransactionOutcome::Done))))
}

/// True if the step failed because its range no longer matches a shard. The map has learned the new
/// boundaries by now.
fn has_stale_range(result: &Result<Answer, RouteError>) -> bool {
    let conflict = Answer::Written(WriteOutcome::Transaction(TransactionOutcome::Conflict));
    matches!(result, Err(RouteError::CrossShard)) || *result == Ok(conflict)
}
