//! The end of a transaction: its shards get their rows or unlock, and the anchor forgets it.
//!
//! Invariants:
//!
//! * Every step may be repeated, by any router.
//! * Nothing here has to succeed: a leader reports a transaction for as long as it is unfinished there.

use super::Shards;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metrics::TransactionEnd;
use crate::route::pending::Pending;
use flotilla_shard::{
    Answer, Decision, KeyRange, NewRow, Operation, Origin, Overdue, Transaction,
    TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest time for one of these steps.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the steps that end locks are sent to shards whose borders move.
const ATTEMPTS_MAX: u32 = 8;

impl RouterCore {
    /// Sends a step under `name`; `None`: under a new one.
    pub(super) fn start_step(
        self: &Arc<Self>,
        name: Option<Origin>,
        (range, step): (KeyRange, TransactionStep),
        deadline: Instant,
    ) -> Pending {
        let operation = Operation::Write(Write::Transaction { range, step: Box::new(step) });
        let mut pending = Pending::step(self.clone(), operation, name, deadline);
        pending.advance();
        pending
    }

    fn start_end(self: &Arc<Self>, shard: KeyRange, step: TransactionStep) -> Pending {
        let deadline = self.environment.now() + STEP_TIMEOUT;
        self.start_step(Some(Origin::default()), (shard, step), deadline)
    }

    /// Ends the locks in `shards`, and in those that get rows. What the anchor has `decided` has ended its own locks.
    /// The steps are sent before this returns, so that the next transaction on these keys finds them free.
    pub(super) fn release(
        self: &Arc<Self>,
        transaction: Transaction,
        shards: Shards,
        decided: Option<Decision>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (core, mut started) =
            (self.clone(), self.start_releases(&transaction, &shards, decided.as_ref()));
        async move {
            for attempt in 1.. {
                let Some(releases) = started else { return };
                let results = join_all(releases).await;
                if results.iter().all(is_done) {
                    break;
                }
                if attempt == ATTEMPTS_MAX || !results.iter().any(has_other_borders) {
                    return;
                }
                started = core.start_releases(&transaction, &shards, decided.as_ref());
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

    /// One step for each shard of the present map, with all rows of its range; `None` if the map lacks one.
    fn start_releases(
        self: &Arc<Self>,
        transaction: &Transaction,
        shards: &Shards,
        decided: Option<&Decision>,
    ) -> Option<Vec<Pending>> {
        let (map, mut parts) = (self.map.load(), BTreeMap::new());
        for part in shards.iter().flat_map(|shard| map.split(shard)) {
            let range = &map.lookup(&part.start)?.range;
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
            self.start_end(
                range.clone(),
                TransactionStep::Release { name: transaction.name, decision },
            )
        };
        Some(parts.into_values().map(release).collect())
    }

    /// Aborts a transaction unless it has committed, and ends it in `shards` accordingly.
    pub(super) fn resolve(
        self: &Arc<Self>,
        transaction: Transaction,
        shards: Shards,
    ) -> impl Future<Output = ()> + Send + 'static {
        let anchor = KeyRange::only(&transaction.anchor);
        let asked = self.start_end(anchor, TransactionStep::Resolve { name: transaction.name });
        let core = self.clone();
        async move {
            let Ok(Answer::Written(WriteOutcome::Transaction(outcome))) = asked.await else {
                return;
            };
            let owed = match outcome {
                TransactionOutcome::Owed(decision) => *decision,
                _ => Decision::default(),
            };
            core.release(transaction, shards, Some(owed)).await;
        }
    }

    /// Has anchors forget what is delivered, and resolves the transactions that leaders on this node have reported.
    pub(crate) fn sweep_transactions(self: &Arc<Self>, now: Instant) {
        self.transactions.latches.sweep(now);
        let delivered = std::mem::take(&mut *self.transactions.delivered.lock());
        for (anchor, ids) in delivered.into_values() {
            let forgotten = self.start_end(anchor, TransactionStep::Forget(ids));
            self.spawn(async move { drop(forgotten.await) });
        }
        for Overdue { shard, transaction } in self.lanes.take_overdue() {
            let report = (transaction.id(), shard.start.clone());
            if !self.transactions.resolving.lock().insert(report.clone()) {
                continue;
            }
            self.metrics.transaction_ended(TransactionEnd::Overdue);
            let resolved = self.resolve(transaction, vec![shard]);
            let core = self.clone();
            self.spawn(async move {
                resolved.await;
                core.transactions.resolving.lock().remove(&report);
            });
        }
    }
}

fn is_done(result: &Result<Answer, RouteError>) -> bool {
    matches!(result, Ok(Answer::Written(WriteOutcome::Transaction(TransactionOutcome::Done))))
}

/// True if the step was for a range that is no shard's, which the map has learned by now.
fn has_other_borders(result: &Result<Answer, RouteError>) -> bool {
    let conflict = Answer::Written(WriteOutcome::Transaction(TransactionOutcome::Conflict));
    matches!(result, Err(RouteError::CrossShard)) || *result == Ok(conflict)
}
