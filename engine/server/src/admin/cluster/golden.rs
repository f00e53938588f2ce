//! Checks the RPCs between admin servers against `golden.json`, which has one response for each
//! topic name.
//!
//! Readers skip unknown fields, so the responses are not pinned as bytes. Instead each must survive
//! decoding and encoding unchanged. Add a new field to the file; never rename or remove one.

use super::Topic;
use crate::admin::health::NodeReport;
use crate::admin::telemetry::activity::Activity;
use crate::admin::telemetry::records::{NodeEvents, SlowRecords, StepsRecord};
use crate::admin::upgrade::UpgradeView;
use flotilla_shard::diagnosis::EventKind;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

fn golden() -> Value {
    serde_json::from_str(include_str!("golden.json")).unwrap()
}

fn written_again<T: Serialize + DeserializeOwned>(answer: &Value) -> Value {
    serde_json::to_value(T::deserialize(answer).unwrap()).unwrap()
}

#[test]
fn questions_keep_their_names_and_answers_their_fields() {
    let golden = golden();
    assert_eq!(golden.as_object().unwrap().len(), Topic::ALL.len());
    for (topic, name) in Topic::ALL {
        let answer = golden.get(name).unwrap_or_else(|| panic!("{name} has no golden answer"));
        let written = match topic {
            Topic::Status => written_again::<NodeReport>(answer),
            Topic::Upgrade => written_again::<UpgradeView>(answer),
            Topic::Activity => written_again::<Activity>(answer),
            Topic::Slow => written_again::<SlowRecords>(answer),
            Topic::Events => written_again::<NodeEvents>(answer),
        };
        assert_eq!(written, *answer, "{name}");
    }
}

#[test]
fn steps_and_events_keep_their_names() {
    let golden = golden();
    let steps = &golden["slow"]["requests"][0]["steps"];
    let read = serde_json::from_value::<StepsRecord>(steps.clone()).unwrap().steps();
    assert!(read.0.iter().all(|time| !time.is_zero()), "a step is missing: {steps}");
    assert_eq!(serde_json::to_value(StepsRecord::of(&read)).unwrap(), *steps);
    let events = golden["events"].as_array().unwrap().iter();
    let kinds: Vec<&str> = events.map(|event| event["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, EventKind::NAMES);
}
