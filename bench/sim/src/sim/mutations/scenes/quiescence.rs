//! Quiescent groups, kept alive by lane heartbeats. A lane's response binds the voters that it
//! covers, and covers no replica that has left. A lane that falls silent wakes its groups.
//!
//! In simulated runs, pre-vote and check-quorum hide the first two bugs.

use std::time::Duration;

use flotilla_shard::raft::{Raft, ReplicaId, Term, Time};
use flotilla_shard::{Contact, Cover, GroupId, LaneHeartbeat, Liveness, LivenessOptions, NodeId};

use super::reads::{depose_1, must_see};
use super::trio::{TIMEOUT, Trio};
use crate::sim::judges::{Rule, Violation};

/// The term in which replica 1 leads at first.
const TERM: Term = Term(1);

const GROUP: GroupId = GroupId(1);

/// Advances the clocks of all three replicas.
fn pass(trio: &mut Trio, duration: Duration) {
    for id in 1..=3 {
        trio.wait(id, duration);
    }
}

/// Replica 1 reads by its lease, if it has one, after replica 2 has tried to depose it.
fn read_after_deposing_1(trio: &mut Trio) -> Result<(), Violation> {
    let committed = depose_1(trio);
    trio.lease_read(1).map_or(Ok(()), |served| must_see(committed, served))
}

/// Replicas 2 and 3 have long received nothing from their leader, replica 1, but their lanes have
/// received its lane's heartbeats, and responded.
///
/// # Errors
///
/// If replicas 2 and 3 elect another leader while replica 1 reads by a lease that relies on these
/// responses.
pub fn who_was_answered_for_is_bound() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    for _ in 0..4 {
        pass(&mut trio, TIMEOUT / 2);
        for id in [2, 3] {
            trio.with(id, |raft, now| raft.record_leader_contact(TERM, now));
            trio.with(1, |raft, now| {
                raft.set_covered(ReplicaId(id as u64), true);
                raft.record_follower_contact(ReplicaId(id as u64), now, now);
            });
        }
    }
    assert!(trio.lease_read(1).is_some(), "1 has a lease");
    trio.campaign_until_it_leads(2, &[(2, 3), (3, 2)]);
    if trio.leads(2) { read_after_deposing_1(&mut trio) } else { Ok(()) }
}

fn lane(seed: u64) -> Liveness {
    Liveness::new(LivenessOptions::new(0, Duration::from_millis(100), TIMEOUT), seed)
}

/// Replica 3 starts to rely on the heartbeats between its lane and the leader's lane.
fn follow(leaders: &Liveness, followers: &Liveness, now: Time) -> Cover {
    let offered = leaders.offer(now, NodeId(3));
    followers.follow(NodeId(1), offered, GROUP).expect("it has received a heartbeat")
}

/// The lane of replica 1 sends a heartbeat, and the lane of replica 3 responds.
fn beat(leaders: &Liveness, followers: &Liveness, now: Time) -> LaneHeartbeat {
    leaders.offer(now, NodeId(3));
    let beats = leaders.heartbeats_due(now);
    let (_, heartbeat) = beats.first().expect("a beat is due");
    followers.receive(now, NodeId(1), heartbeat.clone()).expect("a beat is answered")
}

/// Replica 3 relied on the lane of replica 1, and now follows replica 2. Its lane still receives
/// heartbeats from the lane of 1.
///
/// # Errors
///
/// If replica 1 counts a response of that lane as a response of replica 3, and reads by a lease
/// without a quorum.
pub fn who_has_left_is_not_answered_for() -> Result<(), Violation> {
    let mut trio = Trio::under_1(true, 2);
    let (of_1, of_3) = (lane(1), lane(1 << 32));
    let now = trio.with(1, |_, now| now);
    of_1.receive(now, NodeId(3), beat(&of_1, &of_3, now));
    let joined = follow(&of_1, &of_3, now);
    let support = of_1.rely_on(NodeId(3), joined.generations().follower, GROUP);
    let support = support.expect("it has answered one");
    trio.with(1, |raft, _| raft.set_covered(ReplicaId(3), true));

    // 1 is paused before the next response arrives.
    pass(&mut trio, TIMEOUT / 2);
    let late = beat(&of_1, &of_3, trio.with(1, |_, now| now));
    pass(&mut trio, TIMEOUT * 3 / 2);
    let committed = depose_1(&mut trio);
    drop(joined);
    let now = trio.with(1, |_, now| now);
    of_1.receive(now, NodeId(3), late);
    of_1.receive(now, NodeId(3), beat(&of_1, &of_3, now));
    let Contact { sent_at, received_at } = support.contact();
    trio.with(1, |raft: &mut Raft, _| {
        raft.record_follower_contact(ReplicaId(3), sent_at, received_at)
    });
    trio.lease_read(1).map_or(Ok(()), |served| must_see(committed, served))
}

/// Replica 3 relies on the lane of replica 1, and has no timer of its own. Then that lane falls
/// silent.
///
/// # Errors
///
/// If replica 3 is not woken by the time at which it may campaign.
pub fn who_has_no_timer_is_woken() -> Result<(), Violation> {
    let (of_1, of_3, now) = (lane(1), lane(1 << 32), Time(1));
    beat(&of_1, &of_3, now);
    let _joined = follow(&of_1, &of_3, now);
    if of_3.take_woken(now + TIMEOUT, false) == [GROUP] {
        return Ok(());
    }
    Err(Violation::new(Rule::Liveness, "replica 3 sleeps although its leader's lane is silent"))
}
