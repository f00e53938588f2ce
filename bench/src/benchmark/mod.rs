//! Commands that measure performance and compare results.
//!
//! * [`run`]: one workload against one store.
//! * [`scale`]: the same workload over numbers of shards and of clients, or of nodes.
//! * `size`: the costs of data that is larger than memory.
//! * `applications`: workloads with hot keys, scripts and pipelines, with and without borders.
//! * [`idle`]: the cost of idle shards.
//! * [`embedded`]: the embedded engine, compared with redb and fjall.
//! * [`peers`]: the same workloads against several stores in turn.
//! * [`compare`]: a regression check between two results or two builds.
//! * [`interrupt`]: ends a series of rounds early and keeps the results of the completed ones.
//!
//! What is absent: the measuring itself ([`crate::load`], [`crate::measure`]) and tables
//! ([`crate::report`]).

#[doc(hidden)]
pub mod applications;
pub mod compare;
pub mod embedded;
pub mod idle;
pub mod interrupt;
pub mod peers;
pub mod run;
pub mod scale;
#[doc(hidden)]
pub mod size;
