//! Sleeping groups on nodes with thousands of replicas: they have no messages and no timers until
//! something wakes them.

use crate::common::{Group, put};
use crate::replica::key;
use crate::replica::quiescence::{MS, get, status, successor};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Creates a sleeping group on nodes with 10,000 replicas. Returns it, its leader's node and its
/// followers' nodes.
fn sleeping_group() -> (Group, u64, [u64; 2]) {
    let mut group = Group::new(3);
    group.attach_liveness();
    group.lanes.iter().for_each(|lane| lane.set_replicas(10_000));
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    assert_sleeping(&mut group, &[1, 2, 3]);
    (group, leader, followers)
}

/// Asserts that within seconds the replicas on `nodes` send nothing and have no timer due for
/// minutes.
fn assert_sleeping(group: &mut Group, nodes: &[u64]) {
    group.pass(SECOND * 8);
    let (before, later) = (group.delivered, group.now().time + SECOND * 200);
    group.pass(SECOND * 10);
    assert_eq!(group.delivered, before);
    for n in nodes {
        assert!(group.member(*n).replica.next_tick() > later, "node {n} has a timer");
    }
}

fn stale_read(group: &mut Group, n: u64) -> Result<Answer, Refusal> {
    let bound = Consistency::Stale { max_lag: MS * 200 };
    let get = Operation::Get { key: key("a") };
    let mut waiter = group.request_as(n, get, SECOND * 5, Origin::default(), bound);
    waiter.try_recv().expect("followers answer at once")
}

#[test]
fn a_sleeping_leader_has_its_lease_and_one_read_does_not_wake_it() {
    let (mut group, leader, _) = sleeping_group();
    let before = group.delivered;
    assert!(group.leased(leader) && get(&mut group, leader).try_recv().is_ok());
    group.pass(SECOND * 3);
    assert_eq!(group.delivered, before);
}

#[test]
fn reads_keep_a_group_busy_in_the_eyes_of_its_followers() {
    let (mut group, leader, [follower, _]) = sleeping_group();
    for reads in 0..50 {
        assert!(get(&mut group, leader).try_recv().is_ok());
        group.pass(MS * 200);
        let (_, busy_until) = group.member(follower).replica.election().expect("it has peers");
        assert!(reads < 15 || busy_until > group.now().time, "after {reads} reads");
    }
    assert_sleeping(&mut group, &[1, 2, 3]);
}

#[test]
fn a_sleeping_leader_that_is_lost_is_replaced_in_time_and_the_others_sleep_again() {
    let (mut group, old, followers) = sleeping_group();
    group.cut = vec![NodeId(old)];
    group.pass(MS * 700);
    let new = successor(&mut group, old).expect("an election");
    assert!(group.answer(new, Operation::Write(put("a", "2"))).is_ok());
    assert!(!matches!(get(&mut group, old).try_recv(), Ok(Ok(_))), "a stale read");
    assert_sleeping(&mut group, &followers);
}

#[test]
fn a_follower_that_was_away_while_its_group_slept_is_reported_and_catches_up() {
    let (mut group, leader, [away, other]) = sleeping_group();
    group.cut = vec![NodeId(away)];
    group.pass(SECOND);
    assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
    assert_sleeping(&mut group, &[leader, other]);
    let behind = |group: &mut Group| {
        let now = group.now().time;
        let replica = &group.member(leader).replica;
        replica.status().lag(now, replica.descriptor()).nodes_behind
    };
    assert_eq!(behind(&mut group), [NodeId(away)]);
    group.cut.clear();
    group.pass(MS * 500);
    assert_eq!(status(&mut group, away).applied_index, status(&mut group, leader).applied_index);
    assert_sleeping(&mut group, &[1, 2, 3]);
    assert_eq!(behind(&mut group), []);
}

#[test]
fn a_leader_does_not_sleep_without_a_quorum() {
    let (mut group, leader, [first, second]) = sleeping_group();
    group.cut = vec![NodeId(first)];
    assert_sleeping(&mut group, &[leader, second]);
    group.cut.push(NodeId(second));
    group.pass(MS * 500);
    assert_ne!(status(&mut group, leader).role, Role::Leader);
}

#[test]
fn a_write_that_a_sleeping_follower_has_not_received_fails_its_bounded_read() {
    let (mut group, leader, [follower, _]) = sleeping_group();
    let mut written = group.request(leader, Operation::Write(put("a", "2")), SECOND * 5);
    for _ in 0..30 {
        group.network.retain(|(node, _)| *node != NodeId(follower));
        group.pass(MS * 10);
        match stale_read(&mut group, follower) {
            Ok(Answer::Value(entry)) => assert_eq!(entry.map(|it| it.value), Some(key("2"))),
            other => assert!(other.is_err()),
        }
    }
    assert!(written.try_recv().is_ok() && stale_read(&mut group, follower).is_ok());
}

#[test]
fn a_leader_sleeps_only_once_its_followers_have_confirmed_the_commit_index() {
    let (mut group, leader, followers) = sleeping_group();
    assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
    // Lane heartbeats still pass, but the group's heartbeat with the commit index is lost.
    group.network_held = true;
    group.pass(MS * 500);
    group.network.clear();
    group.network_held = false;
    group.pass(SECOND * 2);
    let applied = status(&mut group, leader).applied_index;
    assert_eq!(followers.map(|n| status(&mut group, n).applied_index), [applied; 2]);
}

#[test]
fn a_leadership_moves_with_a_handful_of_messages() {
    let (mut group, leader, [heir, _]) = sleeping_group();
    let before = group.delivered;
    group.event(leader, Event::TransferIfReady(NodeId(heir)));
    assert_sleeping(&mut group, &[1, 2, 3]);
    assert_eq!(status(&mut group, heir).role, Role::Leader);
    assert!(group.delivered - before <= 40, "{} messages", group.delivered - before);
}

#[test]
fn a_sleeping_leader_learns_what_changes_on_its_followers() {
    let (mut group, leader, [follower, _]) = sleeping_group();
    group.checkpoint(leader);
    let generation = group.member(follower).replica.view().generation();
    group.event(follower, Event::RowsLost { generation });
    group.pass(SECOND * 2);
    assert!(!status(&mut group, follower).needs_snapshot, "it got no rows");
    for may_lead in [false, true] {
        group.event(follower, Event::MayLead(may_lead));
        group.pass(SECOND * 5);
    }
    group.event(leader, Event::TransferIfReady(NodeId(follower)));
    group.pass(MS * 100);
    assert_eq!(status(&mut group, follower).role, Role::Leader);
}

#[test]
fn followers_of_rows_that_expire_get_the_clock_every_few_seconds() {
    let (mut group, leader, _) = sleeping_group();
    let expiry = Expiry::At(group.now().wall_ms + 3_600_000);
    let (key, value, condition) = (key("e"), key("v"), Condition::Always);
    let put = Write::Put { key, value, condition, return_previous: false, expiry };
    assert!(group.answer(leader, Operation::Write(put)).is_ok());
    group.pass(SECOND * 2);
    for _ in 0..3 {
        let before = group.delivered;
        group.pass(SECOND * 10);
        assert!((4..=12).contains(&(group.delivered - before)), "{}", group.delivered - before);
    }
}
