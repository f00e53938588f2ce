//! Deterministic simulation of whole clusters from a seed.
//!
//! The product's replicas, journals, stores, snapshots and routers run on one thread, in virtual
//! time, with simulated clocks, networks and disks, and crash in every way that a process can. This
//! module replaces only their threads and sockets. Identifiers and reports call one run of a seed a
//! *life*.
//!
//! | folder | contents |
//! | --- | --- |
//! | `options` | the parameters of a run, all derived from the seed |
//! | `world` | the event loop, the network, faults, the phases of a run and its report |
//! | `world/operator` | backups, restores, splits, merges, and recovery from quorum loss |
//! | `world/damage` | lives in which table files are damaged or unreadable, with judges of their own |
//! | `node` | one node: the product's parts, with queues and scheduled steps in place of threads |
//! | `clients` | the operations that clients send, and how they interpret responses |
//! | `observers` | turn what the product does into observations for the judges |
//! | [`judges`] | the rules, besides linearizability ([`crate::judge::linearizable`]) |
//! | `mutations` | planted bugs, which test that the judges notice them |
//!
//! All of these share `state` (the event queue and counters), `clock`, `random` (the only source of randomness) and
//! `trace` (a hash that makes two runs comparable). `command` is the command line, and [`regressions`] has scripted
//! runs for single bugs. `restored_backups` compares each way to restore a backup with its source.
//! In the runs of `disputes`, one replica has a wrong value. In those of `slow_snapshots`, a snapshot's last message is late.

mod clients;
mod clock;
mod command;
#[doc(hidden)]
pub mod disputes;
pub mod judges;
mod mutations;
mod node;
mod observers;
mod options;
mod random;
pub mod regressions;
#[doc(hidden)]
pub mod restored_backups;
#[doc(hidden)]
pub mod slow_snapshots;
mod state;
mod trace;
mod world;

pub use command::{SimArgs, run};
pub use options::Options;
pub use trace::Trace;
#[doc(hidden)]
pub use world::damage;
pub use world::forgotten_merges;
#[doc(hidden)]
pub use world::lent_space;
pub use world::phases::live;
pub use world::report::{Report, Sum};
