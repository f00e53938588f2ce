//! Executes the planner's orders for shards that this node leads: leadership transfers, splits and
//! merges.
//!
//! Invariants:
//!
//! * A node executes at most one order of each kind at a time, and one per shard. The planner
//!   resends the others.
//! * An order that fails is declined for a while, so that the planner turns to other shards.
//! * A shard with a single key declines to split until it has more keys. Its leader checks that
//!   periodically by itself.

use super::placement_state::PlacementState;
use super::split_key::{Objection, dividing_key};
use crate::background::wait;
use crate::node::calls::Reports;
use bytes::Bytes;
use flotilla_router::cluster::handover::{HandoverError, SplitAt};
use flotilla_router::cluster::planner::Meter;
use flotilla_router::cluster::planner::{Order, OrderKind};
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Attempts of a leadership transfer, `TRANSFER_INTERVAL` apart. An attempt succeeds only if the
/// target replica has the whole log at that moment.
const TRANSFER_TRIES: u32 = 20;
const TRANSFER_INTERVAL: Duration = Duration::from_millis(100);

/// A split or merge that takes longer than this continues, but no longer keeps the node from
/// starting another.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for checking whether a shard still has a single key. Such a shard answers at once.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// After a split was declined for contention, so many samples in a row must be free of it.
const CLEAN_SAMPLES: u8 = 3;

/// The kinds of orders. One order of each kind can run at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OrderClass {
    Transfer,
    Split,
    Merge,
}

/// How an order has failed.
#[derive(Clone, Copy, Debug)]
enum OrderFailure {
    /// The target replica did not take over the leadership.
    NotTaken,
    /// No split key divides the shard's load.
    Indivisible,
    /// A split would cut contended transactions, or would have of late. This many further samples must be clean.
    Contended(u8),
    /// The shard is too large, and has a single key.
    SingleKey,
    /// The split or merge was refused, or failed.
    Refused,
    /// Rows were copied, and then the split or merge has ended early.
    Stopped,
}

/// The orders in progress. Dropping this aborts the tasks that wait for them.
pub(super) struct PlanExecutor {
    placement_state: PlacementState,
    running: Vec<(Order, JoinHandle<Result<bool, OrderFailure>>)>,
    /// The running check of a shard that had a single key. Its result is true if the shard still
    /// has only one.
    recount: Option<(GroupId, JoinHandle<bool>)>,
    /// The number of clean samples that each shard needs before it splits by load, if more than one.
    clean_samples_due: BTreeMap<GroupId, u8>,
}

impl PlanExecutor {
    pub(super) fn new(placement_state: PlacementState) -> PlanExecutor {
        PlanExecutor {
            placement_state,
            running: Vec::new(),
            recount: None,
            clean_samples_due: BTreeMap::new(),
        }
    }

    /// Records the results of finished orders, and starts the orders that were received.
    pub(super) fn turn(&mut self, meter: &mut Meter) {
        for (order, task) in self.running.extract_if(.., |(_, task)| task.is_finished()) {
            match wait(task) {
                Ok(Ok(true)) => meter.handover_completed(order.group),
                Ok(Ok(false)) => {}
                Ok(Err(failure)) => {
                    if let OrderFailure::Contended(due) = failure {
                        self.clean_samples_due.insert(order.group, due);
                        self.clean_samples_due.retain(|_, due| *due > 1);
                    }
                    failure.note(meter, order.group);
                }
                Err(error) if error.is_panic() => {
                    self.placement_state.lanes.halt("an order panicked")
                }
                // The task was cancelled because the node is stopping.
                Err(_) => {}
            }
        }
        self.recount(meter);
        for order in self.placement_state.changes.router.cluster().survey().take_orders() {
            let competes = |(other, _): &(Order, _)| {
                other.group == order.group
                    || OrderClass::of(other.duty) == OrderClass::of(order.duty)
            };
            let is_wanted = meter.declined(order.group).is_some_and(|it| !it.includes(order.duty));
            if is_wanted && !self.running.iter().any(competes) && self.is_current(order) {
                let due = self.clean_samples_due.get(&order.group).copied().unwrap_or(1);
                let execution = execute(self.placement_state.clone(), order, due);
                self.running
                    .push((order, self.placement_state.lanes.handles()[0].spawn(execution)));
            }
        }
        debug_assert!(self.running.len() <= 3, "one transfer, one split and one merge at a time");
    }

    /// Rechecks the shards that had a single key, one at a time.
    fn recount(&mut self, meter: &mut Meter) {
        if let Some((group, task)) = self.recount.take_if(|(_, task)| task.is_finished()) {
            meter.note_single_key(Instant::now(), group, wait(task).unwrap_or(true));
        }
        if self.recount.is_none()
            && let Some(group) = meter.to_recount(Instant::now()).next()
        {
            let router = self.placement_state.changes.router.clone();
            let deadline = Instant::now() + RECOUNT_TIMEOUT;
            // An error counts as "can split": the planner then orders a split again, which reports
            // the problem.
            let look = async move { router.has_middle(group, deadline).await == Ok(false) };
            self.recount = Some((group, self.placement_state.lanes.handles()[0].spawn(look)));
        }
    }

    /// True if this node leads the order's shard, and the shard still has the range for which the
    /// order was given.
    fn is_current(&self, order: Order) -> bool {
        let mut led = self.placement_state.lanes.readings().into_iter();
        led.any(|shard| (shard.group, shard.version) == (order.group, order.version))
    }
}

impl Drop for PlanExecutor {
    fn drop(&mut self) {
        self.running.iter().for_each(|(_, task)| task.abort());
        self.recount.iter().for_each(|(_, task)| task.abort());
    }
}

impl OrderClass {
    fn of(duty: OrderKind) -> OrderClass {
        match duty {
            OrderKind::Transfer(_) => OrderClass::Transfer,
            OrderKind::SplitBySize | OrderKind::SplitByLoad => OrderClass::Split,
            OrderKind::Merge(_) => OrderClass::Merge,
        }
    }
}

impl OrderFailure {
    fn note(self, meter: &mut Meter, group: GroupId) {
        let now = Instant::now();
        match self {
            OrderFailure::NotTaken => meter.decline(now, group, |it| it.transfer = true),
            OrderFailure::Indivisible | OrderFailure::Contended(_) => {
                meter.decline(now, group, |it| it.split_by_load = true)
            }
            OrderFailure::SingleKey => meter.note_single_key(now, group, true),
            OrderFailure::Refused => meter.decline(now, group, |it| it.handover = true),
            OrderFailure::Stopped => meter.handover_stopped(now, group),
        }
    }
}

/// Executes an order. Returns true if the shard has split or merged.
async fn execute(
    placement_state: PlacementState,
    Order { group, version, duty }: Order,
    clean_samples_due: u8,
) -> Result<bool, OrderFailure> {
    let (router, deadline) = (&placement_state.changes.router, Instant::now() + HANDOVER_TIMEOUT);
    let handed = match duty {
        OrderKind::Transfer(to) => {
            return transfer(&placement_state, group, to).await.map(|()| false);
        }
        OrderKind::SplitBySize => router.split_large(group, version, deadline).await.map(drop),
        OrderKind::SplitByLoad => {
            let found = dividing_key(&placement_state.lanes, group).await;
            if let Err(Objection::Contended(key)) = &found {
                router.note_declined_split(group, key.clone());
            }
            let key = judge_sample(found, clean_samples_due)?;
            router.split(group, SplitAt::Key(key), deadline).await.map(drop)
        }
        OrderKind::Merge(taker) => router.merge(group, taker, deadline).await,
    };
    match handed {
        Ok(()) => tracing::info!(group = group.0, ?duty, "a step of the plan is complete"),
        // The plan was outdated; the next shard reports correct it.
        Err(HandoverError::Busy(_) | HandoverError::Apart(..)) => return Ok(false),
        Err(HandoverError::TooSmall(_)) => {
            let text = format!("finds that shard {} cannot split: it has a single key", group.0);
            placement_state.lanes.diagnosis().events.announce(EventKind::Split, Some(group), text);
            return Err(OrderFailure::SingleKey);
        }
        Err(error) => {
            let kind =
                if let OrderKind::Merge(_) = duty { EventKind::Merge } else { EventKind::Split };
            let text = format!("puts off a step of the plan: {error}");
            placement_state.lanes.diagnosis().events.announce(kind, Some(group), text);
            let has_stopped = matches!(error, HandoverError::Stopped(_));
            return Err(if has_stopped { OrderFailure::Stopped } else { OrderFailure::Refused });
        }
    }
    Ok(true)
}

/// The key at which a shard splits, unless it needs further clean samples after this one.
fn judge_sample(
    found: Result<Bytes, Objection>,
    clean_samples_due: u8,
) -> Result<Bytes, OrderFailure> {
    match found {
        Ok(_) if clean_samples_due > 1 => Err(OrderFailure::Contended(clean_samples_due - 1)),
        Ok(key) => Ok(key),
        Err(Objection::Indivisible) => Err(OrderFailure::Indivisible),
        Err(Objection::Contended(_)) => Err(OrderFailure::Contended(CLEAN_SAMPLES)),
    }
}

async fn transfer(
    placement_state: &PlacementState,
    group: GroupId,
    to: NodeId,
) -> Result<(), OrderFailure> {
    // A node that cannot run the shard's calls would only hand it on.
    let mut reports = Reports::default();
    reports.ask(&placement_state.changes.router).await;
    if !reports.narrow(group, vec![placement_state.changes.me, to]).contains(&to) {
        return Err(OrderFailure::NotTaken);
    }
    for _ in 0..TRANSFER_TRIES {
        placement_state.lanes.transfer_if_ready(group, to);
        tokio::time::sleep(TRANSFER_INTERVAL).await;
        if placement_state.lanes.leader(group) != Some(placement_state.changes.me) {
            tracing::info!(group = group.0, %to, "a busy shard was transferred to a node with less load");
            return Ok(());
        }
    }
    Err(OrderFailure::NotTaken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_contention_only_the_third_clean_sample_in_a_row_splits() {
        let mut due = 1;
        let split_at =
            [false, true, true, false, true, true, true].into_iter().position(|is_clean| {
                let found = if is_clean {
                    Ok("m".into())
                } else {
                    Err(Objection::Contended("total".into()))
                };
                let verdict = judge_sample(found, due);
                if let Err(OrderFailure::Contended(left)) = verdict {
                    due = left;
                }
                verdict.is_ok()
            });
        assert_eq!(split_at, Some(6));
    }
}
