//! Followers that need a snapshot, and crashes while rows are replaced.

use crate::common::{GROUP, Group, Installs, arrived, put};
use crate::replica::{add, key, number};
use flotilla_shard::effects::{Event, SnapshotOrder};
use flotilla_shard::raft::{Index, Position, Term};
use flotilla_shard::snapshot::{SnapshotEvent, TransferId};
use flotilla_shard::*;
use std::time::Duration;

/// The generation of rows that no snapshot has replaced.
pub const FIRST: u64 = 0;

pub const SESSION: Origin =
    Origin { session: 9, session_born_ms: 999_000, sequence: 1, lowest_unacknowledged: 1 };

/// Disconnects one follower in a group of three while the leader compacts the entries that this
/// follower needs. Returns the nodes of leader and follower.
pub fn beyond_the_log(group: &mut Group) -> (u64, u64) {
    let leader = group.elect();
    let absent = leader % 3 + 1;
    group.cut = vec![NodeId(absent)];
    for n in 0..30 {
        let write = put(&format!("k{n}"), &n.to_string());
        assert!(group.answer(leader, Operation::Write(write)).is_ok());
    }
    assert_eq!(number(retry(group, leader)), 5, "the session's write");
    assert_eq!(group.checkpoint(leader), 1);
    assert!(group.member(leader).journal.base() < 5, "the node can afford to keep the log");
    group.conditions.log_keep_bytes = 0;
    group.event(leader, Event::Trim);
    group.settle();
    assert!(group.member(leader).journal.base() > 30, "the node cannot afford it any more");
    group.conditions.log_keep_bytes = u64::MAX;
    (leader, absent)
}

/// Checkpoints all replicas, after waiting for the heartbeat that lets followers apply the
/// committed entries.
pub fn checkpoint_all(group: &mut Group) {
    group.pass(Duration::from_millis(200));
    for n in 1..=3 {
        group.checkpoint(n);
    }
}

/// Sends a fixed write with a fixed request id, so that every call after the first is a retry.
pub fn retry(group: &mut Group, n: u64) -> Result<Answer, Refusal> {
    let timeout = Duration::from_secs(5);
    let consistency = Consistency::Linearizable;
    let mut waiter = group.request_as(n, add("counter", 5), timeout, SESSION, consistency);
    group.settle();
    waiter.try_recv().expect("a settled group has answered")
}

pub fn local(group: &mut Group, n: u64, name: &str) -> Result<Answer, Refusal> {
    let operation = Operation::Get { key: key(name) };
    let timeout = Duration::from_secs(5);
    let mut waiter = group.request_as(n, operation, timeout, Origin::default(), Consistency::Local);
    waiter.try_recv().expect("no other replica is queried")
}

pub fn local_text(group: &mut Group, n: u64, name: &str) -> String {
    match local(group, n, name) {
        Ok(Answer::Value(Some(entry))) => String::from_utf8(entry.value.to_vec()).expect("text"),
        other => panic!("not a value: {other:?}"),
    }
}

pub fn applied(group: &mut Group, n: u64) -> u64 {
    let descriptor = group.member(n).replica.descriptor().clone();
    group.member(n).replica.status().snapshot(&descriptor).applied_index
}

/// Asserts that the `repaired` replica has all data, as follower and as leader, and that it
/// deduplicates a retry.
pub fn assert_whole(group: &mut Group, leader: u64, repaired: u64) {
    for n in 0..30 {
        assert_eq!(local_text(group, repaired, &format!("k{n}")), n.to_string());
    }
    assert_eq!(applied(group, repaired), applied(group, leader));
    group.event(leader, Event::Transfer(Some(NodeId(repaired))));
    group.pass(Duration::from_millis(500));
    assert_eq!(group.member(repaired).replica.status().role(), Role::Leader);
    assert_eq!(number(retry(group, repaired)), 5, "the sessions came with the rows");
    assert_eq!(group.value(repaired, "counter").as_deref(), Some("5"));
    assert!(group.answer(repaired, Operation::Write(put("after", "1"))).is_ok());
}

#[test]
fn a_follower_beyond_the_log_gets_a_snapshot_with_the_sessions() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.cut.clear();
    group.pass(Duration::from_secs(2));
    assert_eq!(group.snapshots_sent, 1);
    assert!(group.member(absent).journal.base() > 30, "its log begins after the snapshot");
    assert_whole(&mut group, leader, absent);
}

/// The slot for a second frozen memtable is reserved for writes. The next attempt to send a
/// snapshot uses the checkpoint in progress.
#[test]
fn a_snapshot_freezes_nothing_while_a_memtable_is_merged() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    assert!(group.answer(leader, Operation::Write(put("k30", "30"))).is_ok());
    group.event(leader, Event::Freeze);
    group.settle();
    assert!(group.answer(leader, Operation::Write(put("k31", "31"))).is_ok());
    group.cut.clear();
    group.pass(Duration::from_secs(2));
    assert_eq!(group.snapshots_sent, 1);
    assert_eq!(group.member(leader).frozen.len(), 1, "none was frozen for the snapshot");
    assert_whole(&mut group, leader, absent);
}

#[test]
fn a_crash_between_intent_and_swap_is_harmless() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.installs = Installs::Held;
    group.cut.clear();
    group.pass(Duration::from_secs(2));
    assert!(group.has_held_install(absent), "the intent is durable");
    assert_eq!(local(&mut group, absent, "k1"), Err(Refusal::Damaged), "not read meanwhile");
    group.event(absent, Event::Freeze);
    assert!(group.member(absent).frozen.is_empty(), "not frozen meanwhile");
    group.restart(absent);
    group.installs = Installs::Done;
    group.pass(Duration::from_secs(3));
    assert_eq!(group.snapshots_sent, 2, "the first was lost with the crash");
    assert_whole(&mut group, leader, absent);
}

#[test]
fn a_crash_between_swap_and_journal_is_harmless() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.installs = Installs::CrashAfterSwap;
    group.cut.clear();
    group.pass(Duration::from_secs(2));
    assert_eq!(group.snapshots_sent, 1, "the rows had arrived");
    assert!(group.member(absent).journal.base() > 30);
    assert_whole(&mut group, leader, absent);
}

/// The group keeps committing while a follower's installation of a snapshot is held.
#[test]
fn entries_that_come_while_rows_are_replaced_are_applied_after() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.installs = Installs::Held;
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    assert!(group.has_held_install(absent));
    let before = applied(&mut group, absent);
    for n in 30..60 {
        let write = put(&format!("k{n}"), &n.to_string());
        assert!(group.answer(leader, Operation::Write(write)).is_ok());
    }
    group.pass(Duration::from_secs(1));
    assert_eq!(applied(&mut group, absent), before, "nothing is applied meanwhile");
    group.release_installs();
    group.pass(Duration::from_secs(1));
    assert_eq!(local_text(&mut group, absent, "k59"), "59");
    assert_whole(&mut group, leader, absent);
}

/// If the leader compacted the log after a snapshot in flight, the follower would need another
/// snapshot right after installing the first.
#[test]
fn the_log_behind_a_snapshot_that_is_being_sent_is_kept() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.installs = Installs::Held;
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    let base = group.member(leader).journal.base();
    for n in 0..10 {
        assert!(group.answer(leader, Operation::Write(put("x", &n.to_string()))).is_ok());
    }
    group.checkpoint(leader);
    group.conditions.log_keep_bytes = 0;
    group.event(leader, Event::Trim);
    group.settle();
    assert_eq!(group.member(leader).journal.base(), base, "pinned");
    group.release_installs();
    group.pass(Duration::from_secs(1));
    assert_eq!(group.snapshots_sent, 1);
    group.event(leader, Event::Trim);
    group.settle();
    assert!(group.member(leader).journal.base() > base, "no longer pinned");
    group.conditions.log_keep_bytes = u64::MAX;
    assert_whole(&mut group, leader, absent);
}

/// A snapshot does not show the outcome of an entry that it covers, so the replica cannot report
/// that the proposal had no effect.
#[test]
fn a_proposal_within_a_snapshot_ends_in_doubt() {
    let mut group = Group::new(3);
    let old = group.elect();
    group.cut = vec![NodeId(old)];
    let write = Operation::Write(put("lost", "1"));
    let mut waiter = group.request(old, write, Duration::from_secs(60));
    let new = group.elect();
    for n in 0..30 {
        let write = put(&format!("k{n}"), &n.to_string());
        assert!(group.answer(new, Operation::Write(write)).is_ok());
    }
    assert_eq!(number(retry(&mut group, new)), 5);
    group.checkpoint(new);
    group.conditions.log_keep_bytes = 0;
    group.event(new, Event::Trim);
    group.settle();
    group.conditions.log_keep_bytes = u64::MAX;
    group.cut.clear();
    group.pass(Duration::from_secs(2));
    assert_eq!(group.snapshots_sent, 1);
    assert_eq!(
        waiter.try_recv().expect("the outcome stays unknown"),
        Err(Refusal::Timeout { maybe_committed: true })
    );
    assert_whole(&mut group, new, old);
}

/// The follower's log begins after the leader's last checkpoint. No write triggers a newer
/// checkpoint, so the request for a snapshot must.
#[test]
fn an_idle_group_makes_a_checkpoint_that_its_follower_can_take() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let damaged = leader % 3 + 1;
    for n in 0..60 {
        let write = put(&format!("k{n}"), &n.to_string());
        assert!(group.answer(leader, Operation::Write(write)).is_ok());
        if n == 29 {
            assert_eq!(group.checkpoint(leader), 1);
        }
    }
    assert_eq!(number(retry(&mut group, leader)), 5);
    group.pass(Duration::from_millis(200));
    assert_eq!(group.checkpoint(damaged), 1);
    group.conditions.log_keep_bytes = 0;
    group.event(damaged, Event::Trim);
    group.settle();
    group.conditions.log_keep_bytes = u64::MAX;
    assert!(group.member(damaged).journal.base() > 60);
    group.event(damaged, Event::RowsLost { generation: FIRST });
    group.pass(Duration::from_secs(2));
    assert_eq!(local(&mut group, damaged, "k1"), Err(Refusal::Damaged), "too old for its log");
    assert_eq!(group.member(leader).frozen.len(), 1, "a newer checkpoint was called for");
    group.checkpoint(leader);
    group.pass(Duration::from_secs(2));
    assert_eq!(local_text(&mut group, damaged, "k59"), "59");
    assert_whole(&mut group, leader, damaged);
}

/// A snapshot may be much older than the rows that it replaces, so the freshness of the replaced
/// rows does not carry over.
#[test]
fn rows_of_an_older_snapshot_are_not_taken_for_current() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let damaged = leader % 3 + 1;
    assert!(group.answer(leader, Operation::Write(put("a", "old"))).is_ok());
    assert_eq!(number(group.answer(leader, add("counter", 1))), 1);
    assert_eq!(group.checkpoint(leader), 1);
    assert_eq!(number(group.answer(leader, add("counter", 1))), 2);
    assert!(group.answer(leader, Operation::Write(put("a", "new"))).is_ok());
    group.pass(Duration::from_secs(3));
    assert_eq!(local_text(&mut group, damaged, "a"), "new");
    // Applying the entries after the snapshot waits for a row.
    group.member(damaged).reads_held = true;
    group.event(damaged, Event::RowsLost { generation: FIRST });
    group.pass(Duration::from_millis(500));
    assert_eq!(local_text(&mut group, damaged, "a"), "old", "the snapshot's");
    let consistency = Consistency::Stale { max_lag: Duration::from_secs(2) };
    let read = Operation::Get { key: key("a") };
    let timeout = Duration::from_secs(5);
    let mut waiter = group.request_as(damaged, read, timeout, Origin::default(), consistency);
    let answer = waiter.try_recv().expect("no other replica is queried");
    assert_eq!(answer, Err(Refusal::NotLeader { leader: Some(NodeId(leader)) }));
}

/// The event that reports the last checkpoint of `leader` as a received snapshot.
fn received(group: &mut Group, leader: u64) -> SnapshotEvent {
    let state = group.member(leader).store.state(GROUP).expect("it was checkpointed");
    let (index, term) = state.applied;
    SnapshotEvent::Received {
        group: GROUP,
        transfer: TransferId { boot: 1, number: 9 },
        from: NodeId(leader),
        position: Position { index: Index(index), term: Term(term) },
    }
}

/// A local read must not wait for rows that may take minutes to arrive.
#[test]
fn a_read_that_meets_a_snapshot_is_sent_elsewhere_at_once() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.orders_held = true;
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    let received = received(&mut group, leader);
    let read = Operation::Get { key: key("k1") };
    let timeout = Duration::from_secs(5);
    let (request, mut waiter) = group.made(read, timeout, Origin::default(), Consistency::Local);
    group.events(absent, vec![Event::Request(request), Event::Snapshot(Box::new(received))]);
    assert_eq!(waiter.try_recv().expect("at once"), Err(Refusal::Damaged));
}

/// Rows that were frozen before a failed installation must still reach the store: later memtables
/// would be recorded without them.
#[test]
fn a_refused_install_leaves_no_gap_in_the_rows() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let absent = leader % 3 + 1;
    // Stall the journal, so that one sync covers both the entries of the frozen memtable and the
    // install intent.
    group.member(absent).journal.stalled = true;
    assert!(group.answer(leader, Operation::Write(put("frozen", "1"))).is_ok());
    group.pass(Duration::from_millis(100));
    group.event(absent, Event::Freeze);
    assert!(group.member(absent).frozen.is_empty(), "it waits for the journal");
    assert!(group.answer(leader, Operation::Write(put("later", "1"))).is_ok());
    group.pass(Duration::from_millis(100));
    assert_eq!(local_text(&mut group, absent, "later"), "1");
    group.cut = vec![NodeId(absent)];
    assert!(group.answer(leader, Operation::Write(put("missed", "1"))).is_ok());
    group.checkpoint(leader);
    group.cut.clear();
    group.orders_held = true;
    let mut position = Position::default();
    for _ in 0..20 {
        // Offer the snapshot as soon as the follower has the commit index, before the leader
        // repeats that index.
        group.pass(Duration::from_millis(10));
        let received = received(&mut group, leader);
        if let SnapshotEvent::Received { position: end, .. } = received {
            position = end;
        }
        group.event(absent, Event::Snapshot(Box::new(received)));
        if local(&mut group, absent, "later").is_err() {
            break;
        }
    }
    group.member(absent).journal.stalled = false;
    group.settle();
    let ordered = |order: &(u64, SnapshotOrder)| matches!(order.1, SnapshotOrder::Install { .. });
    assert!(group.orders.iter().any(ordered), "the intent is durable");
    group.orders.clear();
    group.orders_held = false;
    let failed = SnapshotEvent::InstallFailed { group: GROUP, position };
    group.event(absent, Event::Snapshot(Box::new(failed)));
    group.settle();
    group.checkpoint(absent);
    group.restart(absent);
    group.pass(Duration::from_secs(1));
    assert_eq!(local_text(&mut group, absent, "later"), "1");
    assert_eq!(local_text(&mut group, absent, "frozen"), "1");
}

/// A message may be in flight for any time: its arrival does not prove that old rows are current.
#[test]
fn a_delayed_heartbeat_makes_no_rows_current() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    group.pass(Duration::from_millis(200));
    let descriptor = group.member(leader).replica.descriptor().clone();
    let status = group.member(leader).replica.status().snapshot(&descriptor);
    let late = |answered| GroupMessage {
        group: GROUP,
        from: ReplicaId(leader),
        to: ReplicaId(follower),
        generations: flotilla_shard::LaneGenerations::default(),
        piggyback: None,
        message: flotilla_shard::raft::Message::Heartbeat {
            term: Term(status.term),
            commit: Index(status.commit_index),
            round: flotilla_shard::raft::Round(0),
            answered: flotilla_shard::raft::Round(answered),
        },
    };
    group.cut = vec![NodeId(follower)];
    assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
    group.pass(Duration::from_secs(3));
    assert!(group.answer(leader, Operation::Write(put("a", "3"))).is_ok());
    for answered in 0..10 {
        group.event(follower, arrived(late(answered)));
        let consistency = Consistency::Stale { max_lag: Duration::from_millis(200) };
        let read = Operation::Get { key: key("a") };
        let timeout = Duration::from_secs(5);
        let mut waiter = group.request_as(follower, read, timeout, Origin::default(), consistency);
        let answer = waiter.try_recv().expect("no other replica is queried");
        assert!(answer.is_err(), "three seconds old: {answer:?}");
    }
}

/// Writes `count` values of 1,000 bytes, and lets the leader compact what it may. Returns the base of its log.
pub fn write_and_trim(group: &mut Group, leader: u64, count: u64) -> u64 {
    for _ in 0..count {
        assert!(group.answer(leader, Operation::Write(put("load", &"v".repeat(1000)))).is_ok());
    }
    group.checkpoint(leader);
    group.trim(leader);
    group.settle();
    group.member(leader).journal.base()
}

pub fn retain_nothing(group: &mut Group) {
    group.conditions.log_keep_bytes = 0;
}

/// A group whose logs are limited by `limit`. A follower has just installed a snapshot, during which 20 values were
/// written, and is cut off. Returns the nodes of leader and follower, and the snapshot's index.
pub fn after_a_long_snapshot(limit: fn(&mut Group)) -> (Group, u64, u64, u64) {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    (group.cut, group.orders_held) = (Vec::new(), true);
    group.pass(Duration::from_millis(500));
    let Some((_, SnapshotOrder::Send { to: (_, to), term, .. })) = group.orders.pop_front() else {
        panic!("no snapshot was ordered");
    };
    let position = Position { index: Index(applied(&mut group, leader)), term };
    group.cut = vec![NodeId(absent)];
    limit(&mut group);
    let tell = |group: &mut Group, event| group.event(leader, Event::Snapshot(Box::new(event)));
    tell(&mut group, SnapshotEvent::Pinned { group: GROUP, position });
    write_and_trim(&mut group, leader, 20);
    tell(&mut group, SnapshotEvent::Sent { group: GROUP, to, position });
    tell(&mut group, SnapshotEvent::Unpinned { group: GROUP });
    (group, leader, absent, position.index.0)
}

#[test]
fn the_log_behind_a_snapshot_stays_until_the_follower_lacks_twice_as_much() {
    let (mut group, leader, _, index) = after_a_long_snapshot(retain_nothing);
    assert_eq!(write_and_trim(&mut group, leader, 15), index);
    assert!(write_and_trim(&mut group, leader, 15) >= index + 45);
}

#[test]
fn the_log_behind_a_snapshot_yields_to_a_full_disk() {
    let (mut group, leader, _, index) = after_a_long_snapshot(retain_nothing);
    group.conditions.is_disk_full = true;
    assert!(write_and_trim(&mut group, leader, 0) > index);
}

#[test]
fn a_leader_waits_two_minutes_for_a_follower_that_needs_the_log_behind_its_snapshot() {
    let (mut group, leader, absent, index) = after_a_long_snapshot(retain_nothing);
    let other = 6 - leader - absent;
    for (seconds, is_awaited) in [(100, true), (30, false)] {
        group.pass(Duration::from_secs(seconds));
        assert_eq!(write_and_trim(&mut group, leader, 0) == index, is_awaited);
        group.event(leader, Event::TransferIfReady(NodeId(other)));
        group.pass(Duration::from_millis(500));
        assert_eq!(group.member(leader).replica.status().role() == Role::Leader, is_awaited);
    }
}

#[test]
fn a_follower_catches_up_although_two_checkpoints_fall_between_an_export_and_its_pin() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    (group.cut, group.orders_held) = (Vec::new(), true);
    group.pass(Duration::from_millis(500));
    let Some((_, SnapshotOrder::Send { to: (_, to), term, .. })) = group.orders.pop_front() else {
        panic!("no snapshot was ordered")
    };
    let position = Position { index: Index(applied(&mut group, leader)), term };
    write_and_trim(&mut group, leader, 20);
    assert!(write_and_trim(&mut group, leader, 20) > position.index.0);
    for event in [
        SnapshotEvent::Pinned { group: GROUP, position },
        SnapshotEvent::Sent { group: GROUP, to, position },
        SnapshotEvent::Unpinned { group: GROUP },
    ] {
        group.event(leader, Event::Snapshot(Box::new(event)));
        write_and_trim(&mut group, leader, 1);
    }
    group.orders_held = false;
    group.pass(Duration::from_secs(2));
    assert_eq!(applied(&mut group, absent), applied(&mut group, leader));
}
