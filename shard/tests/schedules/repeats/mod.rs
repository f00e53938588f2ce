//! Clients retry their requests with the same request id while members change, disks fail and
//! leaders change.
//!
//! Each request takes effect once, its reply is truthful, and a client reads its own writes. Two
//! counters show it: `n` grows by one with each increment, and `m` with each script that found `n`
//! even. In the end all replicas have the same rows, and both counters match the replies. Backups
//! taken meanwhile contain what was acknowledged before them.
//!
//! * `clients` and `scripts` send requests and check the replies, `backups` takes backups, and
//!   `faults` injects faults; `life` combines them into one run.

mod backups;
mod clients;
mod faults;
mod life;
mod scripts;

use super::try_seeds;
use life::SimulatedRun;

#[test]
fn requests_take_effect_once_whatever_happens_to_three_voters() {
    try_seeds(|seed| SimulatedRun::new(seed, 6).live(false));
}

#[test]
fn requests_take_effect_once_while_members_change() {
    try_seeds(|seed| SimulatedRun::new(seed, 6).live(true));
}

/// Lanes send heartbeats for quiescent replicas, and time passes in jumps.
#[test]
fn requests_take_effect_once_in_a_quiet_group() {
    try_seeds(|seed| SimulatedRun::new(seed, 3).live_quietly());
}
