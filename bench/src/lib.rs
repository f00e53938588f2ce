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
//! * [`faults`]: the commands that break a cluster under load and check its guarantees.
//! * [`alerts`]: checks the shipped alert rules and dashboards with a real Prometheus.
//! * [`judge`]: histories, the linearizability checker and a simpler model for keys with one
//!   writer.
//! * [`sim`]: deterministic simulation of whole clusters, reproducible from a seed.
//! * [`placement`]: runs the planner on a numerical model of a large cluster.
//! * [`spec_trace`]: traces of the Raft core as events of a TLA+ specification.
//!
//! Dependencies between modules go in one direction: [`load`] uses no other module, [`judge`] and
//! [`report`] build on it, [`measure`] on the results, then come [`cluster`] and [`clients`], and
//! the commands last.
//!
//! What is absent: knowledge of Raft, journal or store, except in [`sim`] and [`spec_trace`], which
//! run the product's own components. A checker that shared code with the product would share its
//! bugs, so even the checkers in those modules share none.
#![forbid(unsafe_code)]

pub mod alerts;
pub mod benchmark;
pub mod clients;
pub mod cluster;
pub mod faults;
pub mod judge;
pub mod load;
pub mod measure;
pub mod report;
pub mod spec_trace;

pub use flotilla_sim::{placement, sim};
