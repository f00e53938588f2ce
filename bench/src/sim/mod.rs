//! Deterministic simulation of whole clusters from a seed.
//!
//! One thread, one event queue, virtual time: the product's replicas, journals, stores, snapshots
//! and routers run with simulated clocks, networks and disks, and crash in every way that a process
//! can. This module replaces only the shell around them: threads and sockets.
//!
//! * `options` derives all parameters from the seed; `random` is the only source of randomness.
//! * `world` processes one event after the other from the queue of `scene`; `phases` ends the
//!   faults and defines what must hold then; `lifecycle` restarts nodes.
//! * `node` assembles a running node; `lane`, `perform`, `jobs`, `journaling`, `tasks` and `mailbox` replace
//!   its threads; `clock`, `network` and `disk` its environment; `faults` injects faults.
//! * `checkpointing` checks that every node can write its store at the end.
//! * `planner` moves replicas to the places in `plans`, between nodes that come and go;
//!   `lifecycle_steps` starts and ends them.
//! * `operator` has nodes do the errands in `errand`: `backing_up`, `restoring` and `watching`.
//! * `worst_day` loses most nodes at the end, `harsh_day` in the middle of the faults.
//! * `combined` and `combining` have the options of lives that use all features at once. In these `filling` fills the disks that `room`
//!   monitors, and `lasting` writes keys that must outlive everything.
//! * `client` and `asking` are the clients, and `bank` their transactions; `watch`, `inspecting` and `overheard` report
//!   observations to the [`judges`].
//! * `upgrading` mixes two releases; `mutations` plants bugs to test the judges.
//! * `trace` makes two runs comparable; `report` is the output, `command` the command.
//!
//! What is absent: the rules. They are in [`judges`] and [`crate::judge::linearizable`].

mod asking;
mod backing_up;
mod bank;
mod checkpointing;
mod client;
mod clock;
mod combined;
mod combining;
mod command;
mod disk;
mod errand;
mod faults;
mod filling;
mod handing;
mod harsh_day;
mod inspecting;
mod jobs;
mod journaling;
pub mod judges;
mod lane;
mod lasting;
mod lifecycle;
mod lifecycle_steps;
mod lists;
mod mailbox;
mod mutations;
mod network;
mod node;
mod operator;
mod options;
mod overheard;
mod perform;
mod phases;
mod planner;
mod plans;
mod random;
mod report;
mod restoring;
mod room;
mod scene;
mod tasks;
mod trace;
mod upgrading;
mod watch;
mod watching;
mod world;
mod worst_day;

pub use command::{SimArgs, run};
pub use options::Options;
pub use phases::live;
pub use report::{Report, Sum};
pub use trace::Trace;
