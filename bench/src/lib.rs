//! Benchmarks, fault injection and consistency checks for Flotilla.
//!
//! The harness treats the store as its users do: through the Redis protocol and the admin port of real
//! processes, or through the public API of the embedded engine. It trusts only what its own clients
//! recorded: every acknowledgement is remembered and read back.
//!
//! * [`load`]: workloads, the stores that can be measured, and the driver that measures latencies.
//! * [`measure`]: CPU time, memory and disk that a load costs, and a description of the machine.
//! * [`report`]: results as files, tables and pages.
//! * [`benchmark`]: the commands that measure: one workload, a series, other stores, regressions.
//! * [`cluster`]: starts, kills and restarts server processes, with proxies between them.
//! * [`clients`]: clients that record every reply, for use under faults.
//! * [`faults`]: the commands that break a cluster under load and check its promises.
//! * [`alerts`]: the shipped alert rules and dashboards, with a real Prometheus.
//! * [`judge`]: histories, the linearizability checker and a simpler model for keys with one writer.
//! * [`sim`]: simulated lives of whole clusters, replayed from a seed.
//! * [`placement`]: the planner on a large cluster that exists only as numbers.
//! * [`spec_trace`]: traces of the Raft core as events of a TLA+ specification.
//!
//! Folders use each other in one direction: [`load`] knows no other folder, [`judge`] and [`report`]
//! build on it, [`measure`] on the results, then come [`cluster`] and [`clients`], and the commands last.
//!
//! What is absent: knowledge of Raft, journal or store, except in [`sim`] and [`spec_trace`], which run
//! the product's parts themselves. A harness that shared code with the product would share its mistakes:
//! the judges there share none.
#![forbid(unsafe_code)]

pub mod alerts;
pub mod benchmark;
pub mod clients;
pub mod cluster;
pub mod faults;
pub mod judge;
pub mod load;
pub mod measure;
pub mod placement;
pub mod report;
pub mod sim;
pub mod spec_trace;
