//! Tests of the public interface: encodings, state machine, replicas, lanes.

mod codec;
mod common;
mod golden;
mod lanes;
mod machine;
mod replica;
mod schedules;
mod sessions_model;
mod snapshots;
