//! Commands that break or overload a cluster of real processes and check its promises.
//!
//! * Nodes: [`failover`] kills the busiest leader, [`crash`] kills all nodes at once, [`restart`] and
//!   [`upgrade`] roll through the nodes, [`absence`] keeps one away for long.
//! * Members: [`elastic`] lets nodes join, loses one for good, and drains another.
//! * [`shards`] measures what clients notice while shards split, merge and move.
//! * [`backups`] backs up a cluster under load, and restores it.
//! * Load: [`overload`] offers more than the capacity, [`endurance`] overwrites for minutes, [`edges`]
//!   sends large values and does not read replies.
//! * [`increments`] checks that each increment counts once while leaders and networks fail.
//! * [`transfers`] checks transactions over several shards, with faults or without.
//! * [`chaos`] combines all faults by a schedule from a seed and checks the recorded history.
//!
//! Each command has a `run` that returns true if all promises held. What they share, from the start of the cluster to
//! the verdict, is in [`runner`]; `steps` is the table of what clients noticed during each step of an operator.

pub mod absence;
pub mod backups;
pub mod chaos;
pub mod crash;
pub mod edges;
pub mod elastic;
pub mod endurance;
pub mod failover;
pub mod increments;
pub mod overload;
pub mod restart;
pub mod runner;
pub mod shards;
mod steps;
pub mod transfers;
pub mod upgrade;
