//! The parts of the harness that only compute. They are a crate of their own so that test builds can optimize them
//! without the benchmarks, charts and clients of `flotilla-bench`.
//!
//! * [`sim`]: deterministic simulation of whole clusters, reproducible from a seed.
//! * [`placement`]: runs the planner on a numerical model of a large cluster.
//! * [`judge`]: checks histories, of simulated clusters and of real ones.
//!
//! Programs use these modules through `flotilla-bench`, which re-exports them. The paths of this crate are not offered.

// Lints skip hidden items, so the crate is visible to the compiler and to the check of links.
#![cfg_attr(all(doc, not(check_links)), doc(hidden))]
#![forbid(unsafe_code)]

pub mod judge;
pub mod placement;
pub mod sim;
