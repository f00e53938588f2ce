//! Requests that are addressed to the leader of a group, whichever keys the group has. All of them are idempotent.

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::pending::Pending;
use flotilla_shard::{
    Answer, Descriptor, GroupId, HandoverAnswer, HandoverOutcome, HandoverQuery, HandoverState,
    HandoverStep, HandoverSummary, META_GROUP, Operation, Write, WriteOutcome,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Timeout for one request. After it the caller reads the current state again.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The deadline of a request that begins now.
pub(crate) fn step_deadline(core: &RouterCore) -> Instant {
    core.environment.now() + STEP_TIMEOUT
}

/// Sleeps for `pause`. Fails if the node is stopping.
pub(crate) async fn pause(core: &RouterCore, pause: Duration) -> Result<(), RouteError> {
    let has_paused = core.environment.after(pause).await.is_ok();
    let goes_on = has_paused
        && !core.is_stopping.load(Ordering::Acquire)
        && !core.closed.load(Ordering::Acquire);
    if goes_on { Ok(()) } else { Err(RouteError::Shutdown) }
}

/// A descriptor with which requests can be sent to the shard `group`.
pub(crate) fn descriptor_of(core: &RouterCore, group: GroupId) -> Option<Descriptor> {
    let known = core.cluster.descriptor_of(group).or_else(|| {
        core.refresh();
        let map = core.map.load();
        let mapped = map.pieces().iter().filter(|piece| piece.descriptor.group == group);
        mapped.map(|piece| Descriptor::clone(&piece.descriptor)).max_by_key(|it| it.epoch)
    });
    known.filter(|_| group != META_GROUP && !core.cluster.has_ended(group))
}

/// As [`descriptor_of`], but also for the meta group.
pub(crate) fn known_descriptor(core: &RouterCore, group: GroupId) -> Option<Descriptor> {
    match group {
        META_GROUP => core.cluster.meta().map(|it| Descriptor::clone(&it)),
        _ => descriptor_of(core, group),
    }
}

/// True if a newer shard is known to own keys of `shard`, which an interrupted forced recovery has
/// not yet removed from `shard`. Handover steps would raise its range version above that of the
/// newer shard.
pub(super) fn is_superseded(core: &RouterCore, shard: &Descriptor) -> bool {
    let map = core.map.load();
    let mut owners =
        map.split(&shard.range).into_iter().filter_map(|part| map.lookup_bound(&part.start));
    owners.any(|piece| piece.descriptor.group != shard.group)
}

pub(super) async fn query(
    core: &Arc<RouterCore>,
    shard: &Descriptor,
    query: HandoverQuery,
    deadline: Instant,
) -> Result<HandoverAnswer, RouteError> {
    match Pending::to_shard(core.clone(), shard, Operation::Handover(query), deadline).await? {
        Answer::Handover(answer) => Ok(answer),
        other => unreachable!("{other:?} does not answer the query"),
    }
}

/// Asks the shard's leader for its handover state, and updates the shard map from the response.
pub(crate) async fn state_of(
    core: &Arc<RouterCore>,
    shard: &Descriptor,
    deadline: Instant,
) -> Result<HandoverState, RouteError> {
    let HandoverAnswer::State(state) = query(core, shard, HandoverQuery::State, deadline).await?
    else {
        unreachable!("the router has checked the type")
    };
    core.learn(vec![state.report.descriptor.clone()]);
    core.cluster.receive_shards(vec![state.report.clone()]);
    Ok(*state)
}

/// Asks the shard's leader for its summary. With `checkpoints`, its replicas begin a checkpoint.
pub(super) async fn summary_of(
    core: &Arc<RouterCore>,
    shard: &Descriptor,
    checkpoints: bool,
) -> Result<HandoverSummary, RouteError> {
    match query(core, shard, HandoverQuery::Summary { checkpoints }, step_deadline(core)).await? {
        HandoverAnswer::Summary(summary) => Ok(*summary),
        _ => unreachable!("the router has checked the type"),
    }
}

pub(crate) async fn step(
    core: &Arc<RouterCore>,
    shard: &Descriptor,
    step: HandoverStep,
    deadline: Instant,
) -> Result<HandoverOutcome, RouteError> {
    let write = Operation::Write(Write::Handover(Box::new(step)));
    match Pending::to_shard(core.clone(), shard, write, deadline).await? {
        Answer::Written(WriteOutcome::Handover(outcome)) => Ok(outcome),
        other => Err(RouteError::Storage(format!("shard {} has answered {other:?}", shard.group))),
    }
}
