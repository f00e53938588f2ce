//! The router's handle to the rows that one replica has pinned: reading, renewing and releasing them.
//!
//! Requests go to that replica, whether or not it still leads. Renewals and releases await no reply: a replica drops a pin
//! only after several renewals are missing.
//!
//! What is absent: how the pins of several shards come to show one moment (`marks`).

use super::ReadPointError;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metrics::Outcome;
use crate::route::attempt::{self, Attempt, Destination, ReplyReceiver, RequestParams};
use crate::route::target::{self, RetryState, Target};
use crate::router::Router;
use flotilla_shard::raft::Index;
use flotilla_shard::{
    Answer, Consistency, CutAnswer, Epoch, GroupId, KeyRange, NodeId, Operation, Origin,
    ReadPointStep, Refusal, ShardMoment,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often all pins are renewed. A replica keeps them for a minute.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// The timeout of renewals and releases.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);

/// The replica that has a pin, and the applied index of its rows.
#[derive(Clone, Copy)]
struct Holder {
    node: NodeId,
    group: GroupId,
    applied: Index,
}

/// The pins that a router renews.
#[derive(Default)]
pub(super) struct OpenPins {
    /// By the numbers of the pins.
    holders: Mutex<BTreeMap<u64, Holder>>,
    renewed_at: Mutex<Option<Instant>>,
}

/// The pin of a range in one shard, from before it is requested. Dropping it releases the rows.
pub(super) struct ShardPin {
    core: Arc<RouterCore>,
    number: u64,
    pub(super) range: KeyRange,
    /// `None` until a replica has answered.
    holder: Option<Holder>,
}

impl ShardPin {
    pub(super) fn new(router: &Router, range: KeyRange) -> ShardPin {
        let core = router.core.clone();
        ShardPin { number: core.environment.random(), core, range, holder: None }
    }

    pub(super) fn operation(&self, step: ReadPointStep) -> Operation {
        step.into_operation(self.number, self.range.clone())
    }

    /// Records which replica has answered the request for this pin.
    pub(super) fn note_holder(&mut self, moment: &ShardMoment) {
        let holder = Holder { node: moment.node, group: moment.group, applied: moment.applied };
        self.holder = Some(holder);
        self.core.read_points.open.holders.lock().insert(self.number, holder);
        self.core.metrics.read_pins.inc();
    }

    /// Reads in `range`, by the step that `step` builds for the pin's applied index.
    pub(super) async fn read(
        &self,
        range: KeyRange,
        step: impl FnOnce(Index) -> ReadPointStep,
        deadline: Instant,
    ) -> Result<Answer, ReadPointError> {
        let (core, holder) = (&self.core, self.holder.ok_or(ReadPointError::Over)?);
        let operation = step(holder.applied).into_operation(self.number, range);
        let begun = core.environment.now();
        let result = ask(core, holder, &operation, deadline).await;
        let took = core.environment.now().saturating_duration_since(begun);
        core.metrics.ended(operation.kind(), Outcome::of(&result), Some(took));
        match result? {
            Answer::Cut(_) => Err(ReadPointError::Over),
            answer => Ok(answer),
        }
    }
}

impl Drop for ShardPin {
    fn drop(&mut self) {
        let (core, applied) = (&self.core, self.holder.map(|holder| holder.applied));
        let release = self.operation(ReadPointStep::Release { applied });
        let deadline = core.environment.now() + NOTICE_TIMEOUT;
        let (node, group) = if let Some(holder) = self.holder {
            core.read_points.open.holders.lock().remove(&self.number);
            core.metrics.read_pins.dec();
            (holder.node, holder.group)
        } else {
            // The request was cancelled or its answer was lost, so the leader may have a pin.
            let terms = terms(core, &release, deadline);
            match target::choose_target(core, &release, &terms, &mut RetryState::default()) {
                Target::Replica(leader) => (leader.node, leader.group),
                Target::NoneNow(_) | Target::Never(_) => return,
            }
        };
        drop(send(core, node, group, release, deadline));
    }
}

/// Renews all pins of the router if that is due, with one request for each replica.
pub(super) fn renew_all(core: &RouterCore, now: Instant) {
    let open = &core.read_points.open;
    let mut renewed_at = open.renewed_at.lock();
    if renewed_at.is_some_and(|at| now < at + RENEWAL_INTERVAL) {
        return;
    }
    *renewed_at = Some(now);
    let mut replicas: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (number, holder) in open.holders.lock().iter() {
        replicas.entry((holder.node, holder.group)).or_default().push((holder.applied, *number));
    }
    for ((node, group), pins) in replicas {
        let keep = ReadPointStep::Keep(pins).into_operation(0, KeyRange::empty());
        drop(send(core, node, group, keep, now + NOTICE_TIMEOUT));
    }
}

/// Sends a read to the holder of a pin, and retries until the deadline.
async fn ask(
    core: &RouterCore,
    holder: Holder,
    operation: &Operation,
    deadline: Instant,
) -> Result<Answer, RouteError> {
    let mut pause = core.options.backoff_min;
    loop {
        if core.refuses_new() || core.closed.load(Ordering::Acquire) {
            return Err(core.refusal());
        }
        match send(core, holder.node, holder.group, operation.clone(), deadline).await {
            Ok(Ok(answer)) if operation.is_answered_by(&answer) => return Ok(answer),
            Ok(Err(
                Refusal::GroupNotFound | Refusal::Suspect | Refusal::Damaged | Refusal::Shutdown,
            )) => return Ok(Answer::Cut(CutAnswer::Over)),
            Ok(Err(Refusal::Busy { .. }) | Ok(_)) | Err(_) => {}
            Ok(Err(refusal)) => RouteError::of_final(&refusal).map_or(Ok(()), Err)?,
        }
        if core.environment.now() + pause >= deadline {
            return Err(RouteError::Timeout { maybe_committed: false });
        }
        core.environment.after(pause).await.map_err(|_| RouteError::Shutdown)?;
        pause = (pause * 2).min(core.options.backoff_max);
    }
}

fn terms(core: &RouterCore, operation: &Operation, deadline: Instant) -> RequestParams {
    let now = core.environment.now();
    RequestParams {
        kind: operation.kind(),
        origin: Origin::default(),
        consistency: Consistency::Linearizable,
        entered: now,
        sent: now,
        deadline,
        is_meta: false,
    }
}

/// Sends one request to the replica of `group` on `node`. The reply's sender is dropped if that is not possible.
fn send(
    core: &RouterCore,
    node: NodeId,
    group: GroupId,
    operation: Operation,
    deadline: Instant,
) -> ReplyReceiver {
    let terms = terms(core, &operation, deadline);
    let permit = attempt::readmit(core, &operation, Some(group));
    // A replica serves its pins in any epoch.
    let to = Destination { node, group, epoch: Epoch::FIRST };
    let (prepared, reply) = attempt::prepare(core, operation, &terms, to, permit);
    match prepared {
        Attempt::Local(request) => core.lanes.submit(request),
        Attempt::InProcess { node, request } => core.submit_in_process(node, request),
        Attempt::Remote { node, id, message } => {
            if !core.transport.send(node, vec![message]).refused_requests.is_empty() {
                core.forwards.retract(id);
            }
        }
    }
    reply
}
