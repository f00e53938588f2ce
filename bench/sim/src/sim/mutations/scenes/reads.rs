//! Reads that a deposed leader must not serve: they could miss what another leader has committed.

use std::time::Duration;

use flotilla_shard::raft::{Event, Index, ReplicaId};

use super::trio::{DRIFT_PPM, TIMEOUT, Trio};
use crate::sim::judges::{Rule, Violation};

/// The connections between replicas 2 and 3.
const WITHOUT_1: [(usize, usize); 2] = [(2, 3), (3, 2)];

/// A read served at index `served` must include everything up to `committed`.
pub(super) fn must_see(committed: Index, served: Index) -> Result<(), Violation> {
    if served >= committed {
        return Ok(());
    }
    let text = format!(
        "a read is served at {served} although {committed} was committed before it was asked"
    );
    Err(Violation::new(Rule::Linearizability, text))
}

/// Replica 2 becomes leader unnoticed by 1, and commits a command.
pub(super) fn depose_1(trio: &mut Trio) -> Index {
    trio.campaign_until_it_leads(2, &WITHOUT_1);
    assert!(trio.leads(2) && trio.leads(1), "1 was deposed without knowing");
    trio.propose(2);
    trio.deliver(&WITHOUT_1);
    trio.commit(2)
}

/// A response to an earlier round does not confirm a read that arrived after the round was sent.
///
/// # Errors
///
/// If the response confirms the later read.
pub fn after_an_earlier_round() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 2);
    trio.confirmed(1);
    let early = trio.read(1);
    // The round's message reaches 2; its response is slow.
    trio.deliver(&[(1, 2)]);
    let committed = depose_1(&mut trio);
    let late = trio.read(1);
    // Reads are identified by their ids; if both reads have the same id, only the later read
    // counts.
    let mut floors = vec![(early, Index(0))];
    floors.retain(|(id, _)| *id != late);
    floors.push((late, committed));
    trio.deliver(&[(2, 1)]);
    for (id, served) in trio.confirmed(1) {
        if let Some((_, floor)) = floors.iter().find(|(waiting, _)| *waiting == id) {
            must_see(*floor, served)?;
        }
    }
    Ok(())
}

/// A leader that has committed nothing in its term does not know the commit index of its
/// predecessors.
///
/// # Errors
///
/// If the leader serves a read that misses previously committed entries.
pub fn before_the_first_entry() -> Result<(), Violation> {
    for leases in [true, false] {
        let mut trio = Trio::under_1(leases, 2);
        // Replica 1 commits an entry that replica 2 has, and fails before it can report the commit
        // index.
        trio.propose(1);
        trio.deliver(&[(1, 2)]);
        trio.deliver(&[(2, 1)]);
        let committed = trio.commit(1);
        trio.lose(1, 2);
        trio.lose(1, 3);
        // The lease promises to replica 1 have expired.
        for id in [2, 3] {
            trio.wait(id, TIMEOUT * 2);
        }
        trio.step(2, Event::Campaign);
        // Votes and responses to rounds arrive; entries of the new term do not.
        for _ in 0..4 {
            trio.deliver(&[(3, 2)]);
            if trio.leads(2) {
                trio.heartbeat(2);
            }
            if trio.commit(2) < committed {
                trio.deliver_but_appends(2, 3);
            }
        }
        assert!(trio.leads(2) && trio.commit(2) < committed, "2 knows too much");
        if let Some(served) = trio.lease_read(2) {
            must_see(committed, served)?;
        }
        trio.read(2);
        for _ in 0..2 {
            trio.deliver_but_appends(2, 3);
            trio.deliver(&[(3, 2)]);
        }
        for (_, served) in trio.confirmed(2) {
            must_see(committed, served)?;
        }
    }
    Ok(())
}

/// A leader that has asked a follower to take over may be deposed at any moment.
///
/// # Errors
///
/// If the old leader reads by its lease, and misses what the next leader has committed.
pub fn while_handing_over() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    assert!(trio.lease_read(1).is_some(), "1 has a lease");
    trio.step(1, Event::Transfer { to: Some(ReplicaId(2)) });
    trio.deliver(&[(1, 2), (2, 3), (3, 2)]);
    assert!(trio.leads(2), "2 was asked to take over");
    trio.propose(2);
    trio.deliver(&WITHOUT_1);
    let committed = trio.commit(2);
    match trio.lease_read(1) {
        Some(served) => must_see(committed, served),
        None => Ok(()),
    }
}

/// Clock speeds may differ within a bound: the clock of replica 1 is the slowest allowed, and those
/// of replicas 2 and 3 are the fastest.
///
/// # Errors
///
/// If replica 1 still reads by its lease when replicas 2 and 3 may elect another leader.
pub fn with_a_slow_clock() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    let drift = f64::from(DRIFT_PPM) / 1e6;
    // Slightly longer than the lease promise, as measured by the fast clocks.
    let promised = TIMEOUT + Duration::from_millis(1);
    for id in [2, 3] {
        trio.wait(id, promised);
    }
    trio.wait(1, promised.mul_f64((1.0 - drift) / (1.0 + drift)));
    let committed = depose_1(&mut trio);
    match trio.lease_read(1) {
        Some(served) => must_see(committed, served),
        None => Ok(()),
    }
}

/// A restarted voter does not know which lease promise it had made, and must keep it all the same.
///
/// # Errors
///
/// If the voter helps to elect another leader while the first leader reads by its lease.
pub fn after_a_restart() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    for id in [2, 3] {
        trio.restart(id);
    }
    trio.campaign_until_it_leads(2, &WITHOUT_1);
    if !trio.leads(2) {
        return Ok(());
    }
    trio.propose(2);
    trio.deliver(&WITHOUT_1);
    let committed = trio.commit(2);
    match trio.lease_read(1) {
        Some(served) => must_see(committed, served),
        None => Ok(()),
    }
}
