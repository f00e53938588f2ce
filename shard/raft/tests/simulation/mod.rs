//! Seeded random simulation of one group: the real core with a faulty network, faulty disks and
//! inaccurate clocks. The safety properties of the Raft paper are checked after every turn.
//!
//! Faults: messages are lost, repeated, delayed and reordered; links break in one or both
//! directions; replicas pause; disks are slow, stall, and lose unsynced writes in a crash (or keep
//! some of them unacknowledged); clocks show any time and run as fast or slow as permitted. At the
//! end all faults are repaired, and the group must become idle with everything that was
//! acknowledged on every replica.
//!
//! The seeds are fixed, so that every run is the same. `RAFT_SIMULATION_SEEDS=1000` runs more of
//! them, `RAFT_SIMULATION_SEED=7` one; a failure names its seed.

mod checks;
mod clock;
mod machine;
mod world;

use std::{env, panic};

use world::{Clocks, Counts, Faults, Setup, World};

const SEEDS: u64 = 80;

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("a number of seeds"))
}

fn run(voters: u64, faults: Faults) {
    let seeds = match number("RAFT_SIMULATION_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_SIMULATION_SEEDS").unwrap_or(SEEDS),
    };
    let mut counts = Counts::default();
    for seed in seeds {
        let outcome = panic::catch_unwind(|| {
            let clocks = Clocks::WithinBound;
            let mut world = World::new(Setup { seed, voters, clocks, faults });
            world.run();
            world.counts()
        });
        match outcome {
            Ok(more) => counts.add(&more),
            Err(cause) => {
                eprintln!("seed {seed} with {voters} voters failed");
                panic::resume_unwind(cause);
            }
        }
    }
    println!("{voters} voters: {counts:#?}");
    if number("RAFT_SIMULATION_SEED").is_none() && faults == Faults::All {
        counts.assert_meaningful();
    }
}

#[test]
fn three_voters() {
    run(3, Faults::All);
}

#[test]
#[ignore = "slow"]
fn five_voters() {
    run(5, Faults::All);
}

/// Isolated leaders serve no stale reads, however early the other replicas elect a new leader.
#[test]
fn isolated_leaders_of_three() {
    run(3, Faults::IsolatedLeaders);
}

#[test]
#[ignore = "slow"]
fn isolated_leaders_of_five() {
    run(5, Faults::IsolatedLeaders);
}

/// Replicas join and leave the group while faults are injected.
#[test]
fn members_change() {
    let seeds = match number("RAFT_SIMULATION_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_SIMULATION_SEEDS").unwrap_or(SEEDS / 2),
    };
    let (mut changes, mut counts) = (0, Counts::default());
    for seed in seeds {
        for voters in [1, 3] {
            let outcome = panic::catch_unwind(|| {
                let (clocks, faults) = (Clocks::WithinBound, Faults::Members);
                let mut world = World::new(Setup { seed, voters, clocks, faults });
                world.run();
                (world.members_changed, world.counts())
            });
            let (changed, more) = outcome.unwrap_or_else(|cause| {
                eprintln!("seed {seed} with {voters} voters at first failed");
                panic::resume_unwind(cause);
            });
            changes += changed;
            counts.add(&more);
        }
    }
    println!("{changes} configurations: {counts:#?}");
    let is_one = number("RAFT_SIMULATION_SEED").is_some();
    assert!(is_one || changes > 200, "only {changes} changes of members prove little");
}

/// Checks the simulation itself: a seed replays exactly, and another seed differs.
#[test]
fn a_seed_replays() {
    let trace = |seed| {
        let (clocks, faults) = (Clocks::WithinBound, Faults::All);
        let mut world = World::new(Setup { seed, voters: 3, clocks, faults });
        world.run();
        world.trace()
    };
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1), trace(2));
}

/// Validates the stale-read checker: clock drift beyond the bound of leases causes stale reads, and
/// it must detect them.
#[test]
fn clocks_beyond_their_bound_cause_stale_reads() {
    let mut stale = 0;
    for seed in 0..SEEDS {
        let (clocks, faults) = (Clocks::BeyondBound, Faults::IsolatedLeaders);
        let mut world = World::new(Setup { seed, voters: 3, clocks, faults });
        world.storm();
        stale += u64::from(world.stale_reads() > 0);
    }
    println!("stale reads with {stale} of {SEEDS} seeds");
    assert!(stale > 0, "no read was stale: the check for stale reads is unproven");
}
