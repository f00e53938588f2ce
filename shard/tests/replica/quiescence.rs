//! Quiescent groups: few messages, with the same safety, and failures noticed as quickly as ever.

use crate::common::{Group, Waiter, arrived, put};
use crate::replica::{add, key, unread};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

pub const MS: Duration = Duration::from_millis(1);

/// A quiescent group whose lanes send heartbeats for it, and its leader.
fn quiescent_group() -> (Group, u64) {
    let mut group = Group::new(3);
    group.attach_liveness();
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    // Wait until all replicas have applied the write and rely on lane heartbeats.
    group.pass(MS * 500);
    (group, leader)
}

pub fn get(group: &mut Group, n: u64) -> Waiter {
    group.request(n, Operation::Get { key: key("a") }, Duration::from_secs(5))
}

pub fn status(group: &mut Group, n: u64) -> ShardStatus {
    let replica = &group.member(n).replica;
    replica.status().snapshot(replica.descriptor())
}

/// The leader among the other replicas, if there is one.
pub fn successor(group: &mut Group, old: u64) -> Option<u64> {
    (1..=3).filter(|n| *n != old).find(|n| status(group, *n).role == Role::Leader)
}

#[test]
fn an_idle_group_is_quiescent_and_keeps_its_lease() {
    let (mut group, leader) = quiescent_group();
    let (term, before) = (status(&mut group, leader).term, group.delivered);
    for _ in 0..1000 {
        group.pass(MS * 10);
        assert!(get(&mut group, leader).try_recv().is_ok(), "a round was needed");
    }
    // Once a second the leader sends heartbeats of its own, with two replies. Without quiescence it
    // would be 20 times as often.
    let delivered = group.delivered - before;
    assert!((20..=60).contains(&delivered), "{delivered} messages in ten seconds");
    assert_eq!(status(&mut group, leader).term, term, "a replica campaigned");
}

#[test]
fn a_write_wakes_it_and_its_followers_learn_of_the_commit() {
    let (mut group, leader) = quiescent_group();
    group.pass(MS * 730);
    assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
    let applied = status(&mut group, leader).applied_index;
    group.pass(MS * 400);
    for n in 1..=3 {
        assert_eq!(status(&mut group, n).applied_index, applied, "node {n}");
    }
}

#[test]
fn an_append_that_is_lost_is_sent_again_soon() {
    let (mut group, leader) = quiescent_group();
    group.pass(MS * 730);
    let mut written = group.request(leader, Operation::Write(put("a", "2")), MS * 5000);
    assert!(!group.network.is_empty());
    group.network.clear();
    group.pass(MS * 250);
    assert!(written.try_recv().is_ok(), "the leader rested while an append was lost");
}

#[test]
fn a_quiescent_leader_that_is_lost_is_replaced_and_serves_no_stale_read() {
    let (mut group, old) = quiescent_group();
    group.pass(MS * 950);
    group.cut = vec![NodeId(old)];
    let (mut served, mut written_after) = (0, None);
    for passed in 1..=100 {
        group.pass(MS * 10);
        let answer = get(&mut group, old).try_recv();
        if answer.is_ok_and(|answer| answer.is_ok()) {
            assert_eq!(written_after, None, "a stale read");
            served += 1;
        }
        if let Some(new) = successor(&mut group, old)
            && group.answer(new, Operation::Write(put("a", "2"))).is_ok()
        {
            written_after.get_or_insert(passed * 10);
        }
    }
    assert!(served >= 10, "{served} reads were served while the lease held");
    assert!(written_after.is_some_and(|ms| ms <= 800), "{written_after:?} ms without a leader");
}

/// A replica that has stepped down must not be followed forever because the lane of its node is
/// still alive.
#[test]
fn a_leader_that_steps_down_is_replaced_although_its_lane_is_alive() {
    let (mut group, old) = quiescent_group();
    for n in (1..=3).filter(|n| *n != old) {
        group.event(n, Event::MayLead(false));
    }
    group.event(old, Event::MayLead(false));
    group.pass(MS * 1000);
    assert_ne!(status(&mut group, old).role, Role::Leader, "it must not lead");
    let heir = old % 3 + 1;
    group.event(heir, Event::MayLead(true));
    group.pass(MS * 1000);
    assert_eq!(status(&mut group, heir).role, Role::Leader, "the missing leader was not noticed");
}

#[test]
fn a_follower_with_bounded_reads_soon_knows_how_current_it_is() {
    let (mut group, leader) = quiescent_group();
    let follower = leader % 3 + 1;
    let stale = |group: &mut Group| {
        let bound = Consistency::Stale { max_lag: MS * 200 };
        let get = Operation::Get { key: key("a") };
        let mut waiter = group.request_as(follower, get, MS * 5000, Origin::default(), bound);
        waiter.try_recv().expect("followers answer at once")
    };
    group.pass(MS * 730);
    assert!(stale(&mut group).is_err(), "it has had no heartbeat of its leader itself");
    group.pass(MS * 200);
    for _ in 0..50 {
        group.pass(MS * 10);
        assert!(stale(&mut group).is_ok());
    }
}

#[test]
fn a_voter_that_restarts_joins_again() {
    let (mut group, leader) = quiescent_group();
    let follower = leader % 3 + 1;
    group.restart(follower);
    group.pass(MS * 1500);
    let before = group.delivered;
    group.pass(MS * 2000);
    let delivered = group.delivered - before;
    assert!(delivered <= 12, "{delivered} messages in two seconds");
    assert_eq!(status(&mut group, leader).role, Role::Leader);
}

/// The lane of a suspect leader still sends heartbeats for healthy groups. Its followers must not
/// count them as contact with their leader.
#[test]
fn a_leader_that_becomes_suspect_is_replaced_though_its_lane_leads_others() {
    let (mut group, old) = quiescent_group();
    group.event(old, Event::Suspected);
    for _ in 0..80 {
        group.pass(MS * 10);
        // Another group on the same lane, with followers on the same nodes.
        for other in (1..=3).filter(|n| *n != old) {
            group.lanes[old as usize - 1].offer(group.now().time, NodeId(other));
        }
    }
    assert!(successor(&mut group, old).is_some(), "the missing leader was not noticed");
}

/// A lane starts a new generation when one of its leaders steps down, for example when a shard is
/// transferred. The other leaders had contact until then, and stay, however long they have been
/// quiescent.
#[test]
fn a_leader_stays_when_another_one_on_its_lane_steps_down() {
    let (mut group, leader) = quiescent_group();
    let term = status(&mut group, leader).term;
    for _ in 0..20 {
        group.pass(MS * 1130);
        let lane = group.lanes[leader as usize - 1].clone();
        drop(lane.lead(GroupId(99)));
    }
    group.pass(MS * 1000);
    let now = status(&mut group, leader);
    assert_eq!((now.role, now.term), (Role::Leader, term), "there was an election");
}

#[test]
fn after_a_broken_connection_a_write_waits_for_a_lane_heartbeat_only() {
    let (mut group, leader) = quiescent_group();
    // Break the connections at varying times between two of the group's own heartbeats.
    for _ in 0..20 {
        group.pass(MS * 130);
        for n in (1..=3).filter(|n| *n != leader) {
            group.event(leader, Event::Unreachable(NodeId(n)));
        }
        let mut written = group.request(leader, Operation::Write(put("a", "2")), MS * 5000);
        group.pass(MS * 100);
        assert!(written.try_recv().is_ok(), "it rested while its followers had to be asked");
    }
}

/// A timestamp is logged only when a client reads a row that may have expired, so expiring rows do
/// not wake the leader.
#[test]
fn a_leader_whose_rows_expire_rests_as_long_as_others() {
    let (mut group, leader) = quiescent_group();
    let longest = |group: &mut Group| {
        let rests = (0..400).map(|_| {
            group.pass(MS * 10);
            let now = group.now().time;
            group.member(leader).replica.next_tick().since(now)
        });
        rests.max().expect("some")
    };
    assert!(longest(&mut group) > MS * 900, "it has nothing to look after");
    let expiry = Expiry::At(group.now().wall_ms + 3_600_000);
    let (key, value, condition) = (key("e"), key("v"), Condition::Always);
    let put = Write::Put { key, value, condition, return_previous: false, expiry };
    assert!(group.answer(leader, Operation::Write(put)).is_ok());
    assert!(longest(&mut group) > MS * 900);
    group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
    assert!(longest(&mut group) > MS * 900, "once a second it compares clocks");
}

/// A heartbeat may overtake the append with the entry that the heartbeat commits. A follower that
/// lacked the entry when the heartbeat arrived has not committed it.
#[test]
fn a_commit_index_that_arrived_too_early_is_repeated() {
    let (mut group, leader) = quiescent_group();
    let late = leader % 3 + 1;
    let mut written = group.request(leader, Operation::Write(put("a", "2")), MS * 5000);
    let at = group.network.iter().position(|(node, _)| *node == NodeId(late));
    let (_, append) = group.network.remove(at.expect("an append")).expect("it is there");
    group.pass(MS * 60);
    assert!(written.try_recv().is_ok(), "two are enough");
    group.event(late, arrived(append));
    let applied = status(&mut group, leader).applied_index;
    group.pass(MS * 400);
    assert_eq!(status(&mut group, late).applied_index, applied);
}

/// A restart applies the entries after the last checkpoint in batches: each must follow the
/// previous one at once, not with the leader's next heartbeat.
#[test]
fn a_long_log_is_applied_at_once_after_a_restart() {
    let (mut group, leader) = quiescent_group();
    let value = "v".repeat(200 << 10);
    for n in 0..50 {
        assert!(group.answer(leader, Operation::Write(put(&format!("k{n}"), &value))).is_ok());
    }
    (1..=3).for_each(|n| group.restart(n));
    let leader = group.elect();
    group.pass(MS * 100);
    let last = status(&mut group, leader).last_index;
    for n in 1..=3 {
        assert_eq!(status(&mut group, n).applied_index, last, "node {n}");
    }
}

/// Reading a row again must not wait for the leader's next heartbeat.
#[test]
fn a_quiescent_follower_retries_a_failed_row_read() {
    let (mut group, leader) = quiescent_group();
    let follower = leader % 3 + 1;
    assert!(group.answer(leader, add("n", 5)).is_ok());
    group.pass(MS * 500);
    group.checkpoint(follower);
    group.member(follower).reads_held = true;
    assert!(group.answer(leader, add("n", 1)).is_ok());
    group.pass(MS * 500);
    let read = group.member(follower).held_reads.pop().expect("a row was asked for");
    group.event(follower, unread(&read, "EIO"));
    group.member(follower).reads_held = false;
    group.pass(MS * 50);
    assert_eq!(group.member(follower).replica.queued_to_apply(), 0, "it goes on applying");
}

/// A follower that campaigned while it was cut off must match its log with the leader's again
/// before it can commit further entries.
#[test]
fn a_follower_that_comes_back_learns_of_the_commit_before_the_leader_rests() {
    for away_ms in [350, 450, 550, 650, 750] {
        let (mut group, leader) = quiescent_group();
        let follower = leader % 3 + 1;
        assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
        group.cut = vec![NodeId(follower)];
        group.pass(MS * away_ms);
        group.cut.clear();
        group.pass(MS * 400);
        let last = status(&mut group, leader).last_index;
        assert_eq!(status(&mut group, follower).applied_index, last, "away for {away_ms} ms");
    }
}

/// A follower starts to rely on lane heartbeats when it replies to its leader, and stops in the
/// same turn because of a bounded-staleness read. Replies that the lane sent until then still count
/// for the leader's lease.
#[test]
fn a_follower_that_joins_and_leaves_in_one_turn_is_bound_by_its_lanes_replies() {
    for offset_ms in [0, 20, 40] {
        for away_ms in (100..150).step_by(10) {
            assert_no_stale_read(offset_ms, away_ms);
        }
    }
}

/// Asserts that no read is stale when the leader is cut off while its lease depends only on replica
/// 3, whose disk was stalled for `away_ms`.
fn assert_no_stale_read(offset_ms: u32, away_ms: u32) {
    let mut group = Group::new(3);
    group.member(3).journal.stalled = true;
    let leader = group.elect();
    let other = 3 - leader;
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    // Lanes send their heartbeats `offset_ms` after the leader's heartbeats.
    while group.member(leader).replica.next_tick() > group.now().time {
        group.pass(MS * 10);
    }
    group.pass(MS * offset_ms);
    group.attach_liveness();
    group.pass(MS * 200);
    group.cut = vec![NodeId(other)];
    group.pass(MS * away_ms);

    // Replica 3's replies were held back until term and vote were durable. They are sent in the
    // turn in which the read arrives.
    group.member(3).journal.stalled = false;
    let ticket = group.member(3).journal.sync().expect("term and vote");
    let bound = Consistency::Stale { max_lag: MS * 10 };
    let get_a = Operation::Get { key: key("a") };
    let (request, _waiter) = group.made(get_a, MS * 5000, Origin::default(), bound);
    group.events(
        3,
        vec![Event::Raft(raft::Event::Persisted(raft::Ticket(ticket))), Event::Request(request)],
    );

    group.cut = vec![NodeId(leader)];
    group.settle();
    let mut is_overwritten = false;
    for _ in 0..60 {
        group.pass(MS * 10);
        group.event(other, Event::Raft(raft::Event::Campaign));
        group.settle();
        if !is_overwritten && status(&mut group, other).role == Role::Leader {
            is_overwritten = group.answer(other, Operation::Write(put("a", "2"))).is_ok();
        }
        let read = get(&mut group, leader).try_recv();
        let is_old = matches!(read, Ok(Ok(Answer::Value(Some(entry)))) if entry.value == "1");
        assert!(!is_old || !is_overwritten, "a stale read: offset {offset_ms}, away {away_ms} ms");
    }
    assert!(is_overwritten, "no leader was elected: the scenario proves nothing");
}
