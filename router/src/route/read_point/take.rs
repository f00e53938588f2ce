//! Takes a read point for one caller: prepares its shards, and repeats void attempts until the deadline.
//!
//! Invariant: no shard is marked before all have just answered. So a shard without a quorum delays only the read points
//! that need it, and not the writes of other shards.
//!
//! What is absent: the attempt over several shards (`marks`).

use super::marks::{self, AttemptRequest};
use super::pin::ShardPin;
use super::rows::PinnedRanges;
use crate::error::RouteError;
use crate::route::map::RangeMap;
use crate::router::Router;
use flotilla_shard::{Answer, CutAnswer, KeyRange, ReadPointStep, ShardMoment};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Marks last this many times as long as their shards took to prepare.
const MARK_ROUND_TRIPS: u32 = 4;

/// Bounds for the time of the marks. It doubles after each void attempt.
const MARK_TIME_MIN: Duration = Duration::from_millis(20);
const MARK_TIME_MAX: Duration = Duration::from_secs(2);

/// Why an attempt has failed.
#[derive(Clone)]
pub(super) enum AttemptError {
    /// Another attempt may succeed at once.
    Void,
    Route(RouteError),
}

impl From<RouteError> for AttemptError {
    fn from(error: RouteError) -> AttemptError {
        match error {
            // A shard was split, and the map knows that by now.
            RouteError::CrossShard => AttemptError::Void,
            other => AttemptError::Route(other),
        }
    }
}

/// Pins `ranges`, which are disjoint and in key order.
pub(super) async fn take(
    router: &Router,
    ranges: &[KeyRange],
    deadline: Instant,
) -> Result<Arc<PinnedRanges>, RouteError> {
    let core = &router.core;
    let (born_ms, mut backoff) = (core.environment.wall_ms(), 1_u32);
    loop {
        match attempt(router, ranges, born_ms, backoff, deadline).await {
            Ok(rows) => return Ok(rows),
            Err(AttemptError::Route(error)) => return Err(error),
            Err(AttemptError::Void) => core.metrics.read_point_retries.inc(),
        }
        let pause = core.options.backoff_min.saturating_mul(backoff);
        let pause = core.jittered(pause.min(core.options.backoff_max));
        if core.environment.now() + pause >= deadline {
            return Err(RouteError::Timeout { maybe_committed: false });
        }
        core.environment.after(pause).await.map_err(|_| RouteError::Shutdown)?;
        backoff = backoff.saturating_mul(2);
    }
}

async fn attempt(
    router: &Router,
    ranges: &[KeyRange],
    born_ms: u64,
    backoff: u32,
    deadline: Instant,
) -> Result<Arc<PinnedRanges>, AttemptError> {
    let (begun, parts) = (router.core.environment.now(), by_shard(&router.map(), ranges));
    let moments = match &parts[..] {
        [] => return Ok(Arc::default()),
        [only] => {
            let mut pin = ShardPin::new(router, only.clone());
            let moment =
                moment_in(router.start(pin.operation(ReadPointStep::Open), deadline).await?)?;
            pin.note_holder(&moment);
            if moment.locks.is_empty() {
                return Ok(Arc::new(PinnedRanges::new(vec![pin], Vec::new())));
            }
            vec![moment]
        }
        _ => prepare(router, parts, deadline).await?,
    };
    let anchors = other_anchors(&router.map(), &moments);
    prepare(router, anchors, deadline).await?;
    let round_trip = router.core.environment.now().saturating_duration_since(begun);
    let mark_time = (round_trip * MARK_ROUND_TRIPS).max(MARK_TIME_MIN).saturating_mul(backoff);
    let (ranges, mark_time) = (ranges.to_vec(), mark_time.min(MARK_TIME_MAX));
    let groups = moments.iter().map(|moment| moment.group).collect();
    let result =
        marks::join(router, groups, AttemptRequest { ranges, born_ms, mark_time, deadline });
    result.await.unwrap_or(Err(AttemptError::Void))
}

async fn prepare(
    router: &Router,
    parts: Vec<KeyRange>,
    deadline: Instant,
) -> Result<Vec<ShardMoment>, AttemptError> {
    let steps = parts.into_iter().map(|part| ReadPointStep::Prepare.into_operation(0, part));
    let started = router.start_all(steps.collect(), deadline);
    try_join_all(started).await?.into_iter().map(moment_in).collect()
}

pub(super) fn moment_in(answer: Answer) -> Result<ShardMoment, AttemptError> {
    match answer {
        Answer::Cut(CutAnswer::Moment(moment)) => Ok(*moment),
        _ => Err(AttemptError::Void),
    }
}

/// For each shard that `ranges` touch, the smallest range that covers its share of them; in key order.
pub(crate) fn by_shard(map: &RangeMap, ranges: &[KeyRange]) -> Vec<KeyRange> {
    let mut parts: Vec<KeyRange> = Vec::new();
    for part in KeyRange::joined(ranges).iter().flat_map(|range| map.split(range)) {
        let shard = map.lookup_bound(&part.start);
        match parts.last_mut() {
            Some(last) if shard.is_some_and(|it| it.range.encloses(&last.start)) => {
                last.end = part.end;
            }
            _ => parts.push(part),
        }
    }
    parts
}

/// The anchors of the locks in `moments` that lie in none of their shards, as one range for each further shard.
pub(super) fn other_anchors(map: &RangeMap, moments: &[ShardMoment]) -> Vec<KeyRange> {
    let anchors = moments.iter().flat_map(|moment| &moment.locks).map(|locks| &locks.anchor);
    let others = anchors.filter(|anchor| !moments.iter().any(|it| it.range.encloses(anchor)));
    by_shard(map, &others.map(KeyRange::only).collect::<Vec<_>>())
}
