//! The end of a transaction: its shards get their rows or unlock, and the anchor forgets it.
//!
//! Invariants:
//!
//! * Every step may be repeated, by any router.
//! * Nothing here has to succeed: a leader reports a transaction for as long as it is unfinished there.

use super::state::Shards;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metrics::TransactionEnd;
use crate::route::pending::Pending;
use bytes::Bytes;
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

    /// Ends the locks in `shards`, and in those that get rows of `owed`. The steps are sent before this returns, so that
    /// the next transaction on these keys finds them free.
    pub(super) fn release(
        self: &Arc<Self>,
        transaction: Transaction,
        shards: Shards,
        owed: Decision,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (map, Decision { version, rows }) = (self.map.load(), owed);
        let mut parts: BTreeMap<Bytes, (KeyRange, Vec<NewRow>)> =
            shards.into_iter().map(|(start, shard)| (start, (shard, Vec::new()))).collect();
        let owes = !rows.is_empty();
        for row in rows {
            // Without its rows no shard may unlock.
            let Some(piece) = map.lookup(&row.key) else {
                parts.clear();
                break;
            };
            let part = parts.entry(piece.range.start.clone());
            part.or_insert_with(|| (piece.range.clone(), Vec::new())).1.push(row);
        }
        let anchor = map.lookup(&transaction.anchor).map(|piece| piece.range.clone());
        let anchor = anchor.filter(|_| owes && !parts.is_empty());
        let release = |(shard, rows)| {
            let decision = Decision { version, rows };
            self.start_end(shard, TransactionStep::Release { name: transaction.name, decision })
        };
        let started = join_all(parts.into_values().map(release));
        let core = self.clone();
        async move {
            if let (true, Some(anchor)) = (started.await.iter().all(is_done), anchor) {
                let mut delivered = core.transactions.delivered.lock();
                let (_, ids) =
                    delivered.entry(anchor.start.clone()).or_insert((anchor, Vec::new()));
                ids.push(transaction.id());
            }
        }
    }

    /// Aborts a transaction unless it has committed, and ends it in `shards` accordingly.
    pub(super) fn resolve(
        self: &Arc<Self>,
        transaction: Transaction,
        mut shards: Shards,
    ) -> impl Future<Output = ()> + Send + 'static {
        let key = &transaction.anchor;
        shards.retain(|_, shard| !shard.contains(key));
        let anchor = KeyRange::new(key.clone(), Some(KeyRange::successor(key)));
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
            core.release(transaction, shards, owed).await;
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
            let resolved = self.resolve(transaction, Shards::from([(shard.start.clone(), shard)]));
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
