//! Groups in danger of having no leader that commits, although a quorum is alive: slow disks, and
//! connections that lose entries.

use std::time::Duration;

use flotilla_shard::raft::Event;

use super::trio::{TIMEOUT, Trio};
use crate::sim::judges::{Rule, Violation};

/// Advances the clocks of all three replicas, and makes the leader send heartbeats.
fn beat(trio: &mut Trio, leader: usize) {
    let interval = Duration::from_millis(100);
    (1..=3).filter(|id| *id != leader).for_each(|id| trio.wait(id, interval));
    trio.heartbeat(leader);
}

/// Votes always arrive after the candidate's election timeout.
///
/// # Errors
///
/// If the candidate is never elected.
pub fn votes_arrive_late() -> Result<(), Violation> {
    let mut trio = Trio::with_pre_votes();
    for _ in 0..10 {
        trio.step(2, Event::Campaign);
        // The earlier request: a vote in the term in which 2 is a candidate.
        trio.deliver(&[(3, 2)]);
        trio.deliver(&[(2, 3)]);
        trio.wait(2, TIMEOUT);
        trio.wait(3, TIMEOUT);
        if trio.leads(2) {
            return Ok(());
        }
    }
    let text = "2 is not leader after ten elections in which 3 voted for it";
    Err(Violation::new(Rule::Liveness, text))
}

/// The disks of replica 1, the leader, and of replica 3 are slow.
///
/// # Errors
///
/// If replica 1 transfers leadership to replica 2, which needs the vote of a replica with a slow
/// disk.
pub fn most_disks_are_slow() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    for id in [3, 1] {
        trio.step(id, Event::SlowDisk(true));
        trio.step(id, Event::Reluctant(true));
        beat(&mut trio, 1);
        trio.deliver_all();
    }
    for _ in 0..20 {
        beat(&mut trio, 1);
        trio.deliver_all();
        if !trio.leads(1) {
            let text = "1 hands over to 2 although the disks of the two voters beside it are slow";
            return Err(Violation::new(Rule::Liveness, text));
        }
    }
    Ok(())
}

/// Replica 1 is gone. Only replica 2 has the last committed entry, but it is told not to lead.
///
/// # Errors
///
/// If neither replica 2 nor replica 3 is ever elected.
pub fn one_log_can_win() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 1);
    trio.propose(1);
    trio.lose(1, 3);
    trio.deliver(&[(1, 2), (2, 1)]);
    trio.step(2, Event::MayLead(false));
    for _ in 0..40 {
        for id in [2, 3] {
            trio.wait(id, TIMEOUT / 2);
            trio.step(id, Event::Tick);
            trio.deliver(&[(2, 3), (3, 2)]);
        }
        if trio.leads(2) || trio.leads(3) {
            return Ok(());
        }
    }
    let text = "2 and 3 have no leader for twenty timeouts, although 2 has all entries";
    Err(Violation::new(Rule::Liveness, text))
}

/// Replicas 2 and 3 answer the heartbeats of the leader, replica 1, but receive none of its
/// entries.
///
/// # Errors
///
/// If replica 1 remains leader forever.
pub fn no_entry_arrives() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    trio.propose(1);
    for _ in 0..600 {
        beat(&mut trio, 1);
        trio.deliver_but_appends(1, 2);
        trio.deliver_but_appends(1, 3);
        trio.deliver(&[(2, 1), (3, 1)]);
        if !trio.leads(1) {
            return Ok(());
        }
    }
    let text = "1 leads for a minute although none of its entries arrives anywhere";
    Err(Violation::new(Rule::Liveness, text))
}
