//! A replica that restarts from an old copy of its disk lacks entries that it has acknowledged.

use flotilla_shard::raft::{Event, ReplicaId};

use super::trio::{EVERYWHERE, TIMEOUT, Trio};
use crate::sim::judges::{Rule, Violation};

/// Replicas 1 and 2 have committed an entry that replica 3 lacks. Then an old copy of the disk of 2
/// is restored, and 1 sends it one more message.
///
/// # Errors
///
/// If replica 2 still votes for replica 3, which loses the committed entry.
pub fn helps_a_leader_that_lacks_what_it_acknowledged() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    let before = trio.commit(1);
    trio.propose(1);
    trio.lose(1, 3);
    trio.deliver(&[(1, 2), (2, 1)]);
    let committed = trio.commit(1);
    assert!(committed > before, "1 and 2 are enough");
    let acknowledged = trio.with(1, |raft, _| raft.acknowledged_by(ReplicaId(2)));
    trio.restore(2, before.0 as usize);
    if trio.with(2, |raft, _| raft.has_lost(acknowledged.expect("1 leads"))) {
        // Replica 2 has noticed its loss: from here on it is suspect and sends nothing.
        return Ok(());
    }
    for id in [2, 3] {
        trio.wait(id, TIMEOUT * 2);
    }
    let without_1 = [(2, 3), (3, 2)];
    trio.campaign_until_it_leads(3, &without_1);
    if !trio.leads(3) {
        return Ok(());
    }
    let text = format!("3 leads although it lacks {committed}, which 1 and 2 have committed");
    Err(Violation::new(Rule::LeaderCompleteness, text))
}

/// All replicas have committed an entry. Then replicas 2 and 3 are started from old copies that
/// lack it, which their operator accepts, and replica 1 needs some seconds to reach them.
///
/// # Errors
///
/// If replica 2 or 3 leads, which loses the committed entry.
pub fn elect_each_other_before_they_reach_the_newest() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 2);
    let before = trio.commit(1);
    trio.propose(1);
    trio.deliver_all();
    let committed = trio.commit(1);
    assert!(committed > before, "all are alive");
    trio.restart(1);
    [2, 3].into_iter().for_each(|id| trio.accept_old_copy(id, before.0 as usize));
    let without_1 = &[(2, 3), (3, 2)][..];
    for round in 0..20 {
        let connected = if round < 10 { without_1 } else { &EVERYWHERE };
        for id in 1..=3 {
            trio.wait(id, TIMEOUT);
            trio.step(id, Event::Tick);
            trio.deliver(connected);
            if trio.leads(1) {
                return Ok(());
            }
            if trio.leads(2) || trio.leads(3) {
                let text = format!("a copy leads although it lacks {committed}, which 1 has");
                return Err(Violation::new(Rule::LeaderCompleteness, text));
            }
        }
        EVERYWHERE.iter().for_each(|(from, to)| trio.lose(*from, *to));
    }
    Err(Violation::new(Rule::Liveness, "1 reaches 2 and 3, and never leads"))
}
