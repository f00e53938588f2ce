//! Commands that break or overload a cluster of real processes and check its guarantees.
//!
//! * Nodes: [`failover`] kills the busiest leader, [`crash`] kills all nodes at once, [`restart`]
//!   and [`upgrade`] do a rolling restart and a rolling upgrade, [`absence`] keeps a node down for
//!   a long time.
//! * Members: [`elastic`] lets nodes join, loses one permanently, and drains another.
//! * [`shards`] measures the effect of splits, merges and moves on clients.
//! * [`backups`] backs up a cluster under load, and restores it.
//! * Load: [`overload`] offers more than the capacity, [`endurance`] overwrites for minutes,
//!   [`edges`] sends large values and does not read replies.
//! * [`increments`] checks that each increment counts once while leaders and networks fail.
//! * [`transfers`] checks transactions over several shards, with faults or without.
//! * `machines` checks the state machines, procedures and locks of programs that embed the engine.
//! * [`chaos`] combines all faults in a seeded schedule and checks the recorded history.
//! * `soak` runs for hours, and also checks that nothing grows.
//!
//! Each command has a `run` that returns true if all guarantees held. The shared code, from
//! starting the cluster to the verdict, is in [`runner`]. `steps` prints the table of what clients
//! observed during each operator step.

pub mod absence;
pub mod backups;
pub mod chaos;
pub mod crash;
pub mod edges;
pub mod elastic;
pub mod endurance;
pub mod failover;
pub mod increments;
#[doc(hidden)]
pub mod machines;
pub mod overload;
pub mod restart;
pub mod runner;
pub mod shards;
#[doc(hidden)]
pub mod soak;
mod steps;
pub mod transfers;
pub mod upgrade;
