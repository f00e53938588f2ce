//! One attempt at a read point over several shards: marks them and the anchors of their locks, and confirms all marks.
//!
//! A router runs one attempt at a time for the same shards, in a task of its own, so that a caller that is not polled holds
//! no shard. The callers that arrive meanwhile share the next attempt.
//!
//! Invariants:
//!
//! * No `Confirm` is sent before all marks are answered.
//! * A caller never shares an attempt that began before its call, which could lack the caller's own writes.
//!
//! What is absent: retries (`take`).

use super::pin::ShardPin;
use super::rows::PinnedRanges;
use super::take::{AttemptError, by_shard, moment_in, other_anchors};
use crate::error::RouteError;
use crate::router::Router;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{Answer, CutAnswer, GroupId, KeyRange, OwedRow, ReadPointStep, ShardMoment};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The longest wait for confirmations. Later callers may not need an anchor that has failed just now.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(2);

type AttemptResult = Result<Arc<PinnedRanges>, AttemptError>;

/// What a caller needs of an attempt.
pub(super) struct AttemptRequest {
    pub(super) ranges: Vec<KeyRange>,
    /// When the caller made its first attempt.
    pub(super) born_ms: u64,
    /// How long the shards may be held.
    pub(super) mark_time: Duration,
    pub(super) deadline: Instant,
}

impl AttemptRequest {
    fn merge(mut self, other: AttemptRequest) -> AttemptRequest {
        self.ranges.extend(other.ranges);
        self.born_ms = self.born_ms.min(other.born_ms);
        self.mark_time = self.mark_time.max(other.mark_time);
        self.deadline = self.deadline.max(other.deadline);
        self
    }
}

struct Caller {
    /// `None` once an attempt has begun for this caller.
    request: Option<AttemptRequest>,
    deadline: Instant,
    reply: oneshot::Sender<AttemptResult>,
}

/// For each list of shards with a running attempt: its callers, and those that wait for the next one.
#[derive(Default)]
pub(super) struct SharedAttempts(Mutex<BTreeMap<Vec<GroupId>, Vec<Caller>>>);

impl SharedAttempts {
    /// Drops the callers whose deadline has passed, which wakes them.
    pub(super) fn expire(&self, now: Instant) {
        for callers in self.0.lock().values_mut() {
            callers.retain(|caller| now < caller.deadline);
        }
    }

    /// Begins an attempt for all waiting callers. Without any, `groups` leaves the table.
    fn begin(&self, groups: &[GroupId]) -> Option<AttemptRequest> {
        let mut table = self.0.lock();
        let requests = table.get_mut(groups)?.iter_mut().filter_map(|it| it.request.take());
        let request = requests.reduce(AttemptRequest::merge);
        if request.is_none() {
            table.remove(groups);
        }
        request
    }

    /// Takes out the callers of the attempt that has ended.
    fn finish(&self, groups: &[GroupId]) -> Vec<Caller> {
        let mut table = self.0.lock();
        let Some(callers) = table.get_mut(groups) else { return Vec::new() };
        callers
            .extract_if(.., |it| it.request.is_none() || planted(Mutation::JoinRunningAttempt))
            .collect()
    }
}

/// The task that runs the attempts for some shards.
struct AttemptTask {
    router: Router,
    /// `None` once the task has left the table.
    groups: Option<Vec<GroupId>>,
}

impl AttemptTask {
    async fn run(mut self) {
        let attempts = &self.router.core.read_points.attempts;
        while let Some(groups) = &self.groups
            && let Some(request) = attempts.begin(groups)
        {
            let result = attempt(&self.router, &request).await;
            for caller in attempts.finish(groups) {
                drop(caller.reply.send(result.clone()));
            }
        }
        self.groups = None;
    }
}

impl Drop for AttemptTask {
    /// Wakes the waiting callers if the node stops, and its runtime drops the task.
    fn drop(&mut self) {
        if let Some(groups) = &self.groups {
            self.router.core.read_points.attempts.0.lock().remove(groups);
        }
    }
}

/// Adds a caller to the next attempt for `groups`. The sender is dropped if that has not ended by the deadline.
pub(super) fn join(
    router: &Router,
    groups: Vec<GroupId>,
    request: AttemptRequest,
) -> oneshot::Receiver<AttemptResult> {
    let (reply, result) = oneshot::channel();
    let mut waiting = router.core.read_points.attempts.0.lock();
    let is_running = waiting.contains_key(&groups);
    let caller = Caller { deadline: request.deadline, request: Some(request), reply };
    waiting.entry(groups.clone()).or_default().push(caller);
    drop(waiting);
    if !is_running {
        router.core.spawn(AttemptTask { router: router.clone(), groups: Some(groups) }.run());
    }
    result
}

async fn attempt(router: &Router, request: &AttemptRequest) -> AttemptResult {
    let after = |time: Duration| request.deadline.min(router.core.environment.now() + time);
    let (until, mut marks) = (after(request.mark_time), MarkedShards::default());
    let parts = by_shard(&router.map(), &request.ranges);
    marks.add(router, parts, request.born_ms, until).await?;
    let (wanted, anchors) = (marks.pins.len(), other_anchors(&router.map(), &marks.moments));
    marks.add(router, anchors, request.born_ms, until).await?;
    // The further shards are not read, so their own locks do not matter.
    marks.moments[wanted..].iter_mut().for_each(|moment| moment.locks.clear());
    let mut owed = marks.confirm(router, after(CONFIRM_TIME_MAX)).await?;
    if planted(Mutation::IgnoreOwedRows) {
        owed.clear();
    }
    marks.pins.truncate(wanted);
    Ok(Arc::new(PinnedRanges::new(marks.pins, owed)))
}

/// The marks of an attempt. Dropping them lets their shards go on.
#[derive(Default)]
struct MarkedShards {
    pins: Vec<ShardPin>,
    /// The answer for each pin.
    moments: Vec<ShardMoment>,
}

impl MarkedShards {
    async fn add(
        &mut self,
        router: &Router,
        parts: Vec<KeyRange>,
        born_ms: u64,
        until: Instant,
    ) -> Result<(), AttemptError> {
        let pins: Vec<_> = parts.into_iter().map(|part| ShardPin::new(router, part)).collect();
        let steps = pins.iter().map(|pin| pin.operation(ReadPointStep::Mark { born_ms })).collect();
        // Await all answers even after a failure: a release could overtake a mark that waits, which would then hold its
        // shard until it lapses.
        let answers = join_all(router.start_all(steps, until)).await;
        let mut result = Ok(());
        for (mut pin, answer) in pins.into_iter().zip(answers) {
            match answer.map(moment_in) {
                Ok(Ok(moment)) => {
                    pin.note_holder(&moment);
                    self.pins.push(pin);
                    self.moments.push(moment);
                }
                Err(busy @ RouteError::Busy { .. }) => result = Err(AttemptError::Route(busy)),
                // Each caller finds out by its next `Prepare` whether the failure concerns its own keys.
                _ => result = result.and(Err(AttemptError::Void)),
            }
        }
        result
    }

    /// Confirms all marks, and returns the rows that were owed to their locks.
    async fn confirm(&self, router: &Router, until: Instant) -> Result<Vec<OwedRow>, AttemptError> {
        let mut by_anchor = vec![Vec::new(); self.moments.len()];
        for locks in self.moments.iter().flat_map(|moment| &moment.locks) {
            let anchor = self.moments.iter().position(|it| it.range.encloses(&locks.anchor));
            by_anchor[anchor.ok_or(AttemptError::Void)?].push(locks.clone());
        }
        let mut steps = Vec::new();
        for ((pin, moment), locks) in self.pins.iter().zip(&self.moments).zip(by_anchor) {
            steps.push(pin.operation(ReadPointStep::Confirm { applied: moment.applied, locks }));
        }
        let mut owed = Vec::new();
        let answers = join_all(router.start_all(steps, until)).await;
        for answer in answers {
            let Ok(Answer::Cut(CutAnswer::Owed(rows))) = answer else {
                return Err(AttemptError::Void);
            };
            owed.extend(rows);
        }
        Ok(owed)
    }
}
