//! The bodies of `/slow` and `/events`: the records of all nodes in the order of their wall clocks.

use std::collections::BTreeMap;

use flotilla_shard::diagnosis::{Step, Steps};
use serde::{Deserialize, Serialize};

use super::redaction::shown;
use crate::admin::access::guard::SeesKeys;
use crate::admin::cluster::{Gathered, SilentNode};
use crate::admin::telemetry::records::{EventRecord, NodeEvents, SlowRecord, SlowRecords};

/// The body of `/events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventsView {
    /// The events, oldest first.
    pub events: Vec<EventView>,
    /// The nodes whose events are missing.
    pub silent: Vec<SilentNode>,
}

/// Something that a node has done or noticed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventView {
    /// Milliseconds since the Unix epoch, by that node's clock.
    pub at_ms: u64,
    /// The node.
    pub node_id: u64,
    /// `leader`, `move`, `split`, `merge`, `snapshot`, `writes`, `disk`, `node` or `backup`.
    pub kind: String,
    /// The event's shard; `null` if the event concerns no single shard.
    pub shard: Option<u64>,
    /// A description of the event and its cause.
    pub text: String,
}

impl EventsView {
    pub(super) fn of(gathered: Gathered<NodeEvents>) -> EventsView {
        let nodes = gathered.answers.into_iter().map(|answer| (answer.node_id, answer.body));
        EventsView { events: merged(nodes), silent: gathered.silent }
    }
}

/// The events of these nodes, the oldest first.
pub(super) fn merged(nodes: impl Iterator<Item = (u64, NodeEvents)>) -> Vec<EventView> {
    let view = |node_id, EventRecord { at_ms, kind, shard, text }| EventView {
        at_ms,
        node_id,
        kind,
        shard,
        text: format!("node {node_id} {text}"),
    };
    let all = nodes.flat_map(|(node, events)| events.0.into_iter().map(move |it| view(node, it)));
    let mut events: Vec<EventView> = all.collect();
    events.sort_by_key(|event| event.at_ms);
    events
}

/// The body of `/slow`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlowView {
    /// The slow requests, oldest first.
    pub requests: Vec<SlowRequestView>,
    /// The nodes whose requests are missing.
    pub silent: Vec<SilentNode>,
}

/// A request that was slow.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlowRequestView {
    /// When the request ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The node that received the request.
    pub node_id: u64,
    /// The kind of request, as in the metric label `operation`.
    pub operation: String,
    /// The beginning of the request's first key, with `\xNN` escapes; or a digest, if the caller
    /// may not see keys.
    pub key: String,
    /// The shard of the request's last attempt.
    pub shard: Option<u64>,
    /// The result, as in the metric label `outcome`.
    pub outcome: String,
    /// The cause of the last retry, as in the metric label `cause`; `null` if there was no retry.
    pub retried: Option<String>,
    /// The request's total time, in milliseconds.
    pub ms: f64,
    /// The steps in which the slow request spent time, in order.
    pub steps: Vec<StepView>,
}

/// The time that a request spent in one step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StepView {
    /// `admission`, `retry`, `queue`, `append`, `sync`, `replicate`, `apply` or `reply`; or
    /// `leader` for the sum of all steps from `queue` on.
    pub step: String,
    /// Milliseconds.
    pub ms: f64,
}

impl StepView {
    pub(super) fn new(step: Step, seconds: f64) -> StepView {
        StepView { step: step.name().to_owned(), ms: (seconds * 1e6).round() / 1e3 }
    }
}

impl SlowView {
    pub(super) fn of(gathered: Gathered<SlowRecords>, sees: SeesKeys) -> SlowView {
        let writes = gathered.answers.iter().flat_map(|answer| &answer.body.writes);
        let at_leaders: BTreeMap<_, Steps> = writes.map(|(name, it)| (*name, it.steps())).collect();
        let view = |node_id, request: SlowRecord| {
            let received = request.steps.steps();
            let at_leader = request.name.and_then(|name| at_leaders.get(&name));
            let steps = at_leader.map_or(received, |steps| received.divided(steps));
            let taken = Step::ALL.into_iter().filter(|step| !steps[*step].is_zero());
            let SlowRecord { at_ms, operation, key, shard, outcome, retried, .. } = request;
            let (key, ms) = (shown(key, sees), steps.total().as_micros() as f64 / 1e3);
            let steps = taken.map(|step| StepView::new(step, steps[step].as_secs_f64())).collect();
            SlowRequestView { at_ms, node_id, operation, key, shard, outcome, retried, ms, steps }
        };
        let mut requests = Vec::new();
        for answer in gathered.answers {
            requests.extend(answer.body.requests.into_iter().map(|it| view(answer.node_id, it)));
        }
        requests.sort_by_key(|request| request.at_ms);
        SlowView { requests, silent: gathered.silent }
    }
}
