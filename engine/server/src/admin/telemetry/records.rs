//! The events and slow requests of one node, as it sends them to other nodes.
//!
//! Fields may be added; readers skip unknown ones. Keys are text with `\xNN`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flotilla_engine::splits::escape_key;
use flotilla_shard::diagnosis::{Diagnosis, NodeEvent, SlowRequest, Step, Steps, WriteName};
use serde::{Deserialize, Serialize};

/// The events of a node, the oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct NodeEvents(pub(crate) Vec<EventRecord>);

/// See [`NodeEvent`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EventRecord {
    pub(crate) at_ms: u64,
    pub(crate) kind: String,
    pub(crate) shard: Option<u64>,
    pub(crate) text: String,
}

impl NodeEvents {
    pub(crate) fn of(diagnosis: &Diagnosis) -> NodeEvents {
        let record = |NodeEvent { at, kind, group, text }| EventRecord {
            at_ms: unix_ms(at),
            kind: kind.name().to_owned(),
            shard: group.map(|group| group.0),
            text,
        };
        NodeEvents(diagnosis.events.all().into_iter().map(record).collect())
    }
}

/// Keeps the last few of `events`. Node events have a separate quota, since one of them can cause
/// hundreds of shard events.
pub(crate) fn keep_latest<T>(events: &mut Vec<T>, shard: impl Fn(&T) -> Option<u64>) {
    const KEPT: [usize; 2] = [15, 35];
    let class = |event: &T| usize::from(shard(event).is_some());
    let mut left = [0, 0];
    events.iter().for_each(|event| left[class(event)] += 1);
    events.retain(|event| {
        left[class(event)] -= 1;
        left[class(event)] < KEPT[class(event)]
    });
}

/// A node's records of slow requests.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SlowRecords {
    /// The slow requests that the node has received.
    pub(crate) requests: Vec<SlowRecord>,
    /// The step times of slow writes in the shards that the node leads, by request id.
    pub(crate) writes: Vec<(WriteName, StepsRecord)>,
}

/// See [`SlowRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SlowRecord {
    pub(crate) at_ms: u64,
    pub(crate) operation: String,
    pub(crate) key: String,
    pub(crate) shard: Option<u64>,
    pub(crate) name: Option<WriteName>,
    pub(crate) outcome: String,
    pub(crate) retried: Option<String>,
    pub(crate) steps: StepsRecord,
}

impl SlowRecords {
    pub(crate) fn of(diagnosis: &Diagnosis) -> SlowRecords {
        let request = |request: SlowRequest| SlowRecord {
            at_ms: unix_ms(request.at),
            operation: request.operation.to_owned(),
            key: escape_key(&request.key),
            shard: request.group.map(|group| group.0),
            name: request.name,
            outcome: request.outcome.to_owned(),
            retried: request.retried.map(str::to_owned),
            steps: StepsRecord::of(&request.steps),
        };
        let requests = diagnosis.slow.requests().into_iter().map(request).collect();
        let writes = diagnosis.slow.writes().into_iter();
        SlowRecords {
            requests,
            writes: writes.map(|it| (it.name, StepsRecord::of(&it.steps))).collect(),
        }
    }
}

/// Microseconds by the names of the steps; those without time are left out.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StepsRecord(BTreeMap<String, u32>);

impl StepsRecord {
    pub(crate) fn of(steps: &Steps) -> StepsRecord {
        let us = |step: Step| u32::try_from(steps[step].as_micros()).unwrap_or(u32::MAX);
        let taken = Step::ALL.into_iter().filter(|step| us(*step) > 0);
        StepsRecord(taken.map(|step| (step.name().to_owned(), us(step))).collect())
    }

    pub(crate) fn steps(&self) -> Steps {
        let us = |step: Step| self.0.get(step.name()).copied().unwrap_or(0);
        Steps(Step::ALL.map(|step| Duration::from_micros(us(step).into())))
    }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn unix_ms(moment: SystemTime) -> u64 {
    moment.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
