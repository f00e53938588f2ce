//! Random schedules of one group.
//!
//! `schedule` runs a group and its lanes in steps of a millisecond. All events of a replica in one
//! step are handled in one turn, in any order.
//!
//! One key is a counter. A read must see every write that was acknowledged before it was sent,
//! whichever replica serves it. When all faults have ended there is one leader, it accepts writes,
//! and all replicas apply them.
//!
//! Another key is absent. A transaction on it must fail if a value was put and deleted since the
//! key was watched, whichever replica leads by then; without such a value some succeed.
//!
//! In the other schedules each step completes one operation in flight, so that messages are
//! reordered and writes complete late. `repeats` has clients that retry their requests during
//! membership changes, and `expiry` has keys that expire.
//!
//! `SCHEDULE_SEEDS=1000` runs more seeds of each schedule, `SCHEDULE_SEED=7` runs one. A failure
//! reports its seed.
//!
//! * `schedule` is one simulated run: the network, the disks and the faults. `clients` and
//!   `transactions` send requests and check the replies.

mod clients;
mod expiry;
mod repeats;
mod schedule;
mod transactions;

use std::ops::Range;
use std::{env, panic};

use schedule::{Counts, Schedule};

const SEEDS: u64 = 8;

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("a number of seeds"))
}

fn seeds() -> Range<u64> {
    match number("SCHEDULE_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SCHEDULE_SEEDS").unwrap_or(SEEDS),
    }
}

/// Runs all seeds, then panics with the list of those that failed.
fn try_seeds(run: impl Fn(u64) + panic::RefUnwindSafe) {
    let failed: Vec<u64> =
        seeds().filter(|seed| panic::catch_unwind(|| run(*seed)).is_err()).collect();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

#[test]
fn no_schedule_makes_a_read_stale_or_a_group_leaderless() {
    let mut counts = Counts::default();
    for seed in seeds() {
        match panic::catch_unwind(|| Schedule::new(seed).live()) {
            Ok(more) => counts.add(&more),
            Err(cause) => {
                eprintln!("seed {seed} failed");
                panic::resume_unwind(cause);
            }
        }
    }
    println!("{counts:#?}");
    if number("SCHEDULE_SEED").is_none() {
        counts.assert_meaningful();
    }
}
