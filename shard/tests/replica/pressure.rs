//! Full disks and full memory: refused requests, and those that are still served.

use crate::common::{Group, put};
use crate::replica::key;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[test]
fn a_full_disk_refuses_what_needs_room_and_nothing_else() {
    let mut group = Group::new(3);
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    group.event(leader, Event::Freeze);
    group.settle();
    // This write is proposed but not replicated yet. It still commits, because a full disk refuses
    // no append.
    let mut in_flight = group.put(leader, "b", "2");
    group.conditions.is_disk_full = true;
    group.settle();
    assert!(in_flight.try_recv().expect("committed").is_ok());
    let refused = Err(Refusal::DiskFull);
    assert_eq!(group.answer(leader, Operation::Write(put("a", "2"))), refused);
    assert_eq!(group.answer(leader, crate::replica::add("n", 1)), refused);
    assert_eq!(group.value(leader, "a").as_deref(), Some("1"));
    let delete = Operation::Write(Write::Delete { keys: vec![key("a")] });
    assert!(group.answer(leader, delete).is_ok());
    assert_eq!(group.value(leader, "a"), None);
    group.pass(Duration::from_secs(1));
    assert_eq!(group.elect(), leader, "no leadership changes because of it");
    group.conditions.is_disk_full = false;
    assert!(group.answer(leader, Operation::Write(put("a", "3"))).is_ok());
}

#[test]
fn queued_writes_are_refused_when_the_disk_fills() {
    let mut group = Group::new(1);
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
    group.conditions.is_memory_full = true;
    let mut waiter = group.put(leader, "a", "3");
    group.settle();
    assert!(waiter.try_recv().is_err(), "memtables wait to be merged");
    group.conditions.is_disk_full = true;
    group.conditions.is_memory_full = false;
    group.pass(Duration::from_millis(20));
    assert_eq!(waiter.try_recv().expect("answered"), Err(Refusal::DiskFull));
    assert_eq!(group.value(leader, "a").as_deref(), Some("2"));
}

#[test]
fn writes_wait_while_memtables_are_full() {
    let mut group = Group::new(3);
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    group.conditions.is_memory_full = true;
    let mut waiter = group.put(leader, "a", "2");
    let late = Operation::Write(put("b", "2"));
    let mut late = group.request(leader, late, Duration::from_millis(50));
    group.pass(Duration::from_millis(100));
    assert!(waiter.try_recv().is_err(), "memtables wait to be merged");
    let refused = Err(Refusal::Timeout { maybe_committed: false });
    assert_eq!(late.try_recv().expect("its deadline has passed"), refused, "it was never proposed");
    assert_eq!(group.value(leader, "a").as_deref(), Some("1"), "reads go on");
    group.conditions.is_memory_full = false;
    group.pass(Duration::from_millis(20));
    assert!(waiter.try_recv().expect("answered").is_ok());
    assert_eq!(group.value(leader, "a").as_deref(), Some("2"));
}

/// Within a shard writes keep their order: a lock must not be released before the writes that it protects.
#[test]
fn writes_wait_for_the_account_and_deletions_have_a_part_of_their_own() {
    let mut group = Group::new(1);
    let leader = group.elect();
    let account = Arc::new(WriteAccount::default());
    group.members[0].replica.attach_account(account.clone());
    let delete = || Operation::Write(Write::Delete { keys: vec![key("lock")] });
    account.refill(Some(0));
    assert!(
        group.answer(leader, Operation::Write(put("lock", "1"))).is_ok(),
        "it overdraws the account"
    );
    assert!(group.answer(leader, delete()).is_ok());
    let mut protected = group.put(leader, "a", "2");
    let mut release = group.request(leader, delete(), Duration::from_secs(5));
    group.pass(Duration::from_millis(100));
    assert!(protected.try_recv().is_err() && release.try_recv().is_err());
    assert!(group.member(leader).replica.status().is_stalled());
    account.refill(Some(1 << 20));
    group.pass(Duration::from_millis(10));
    assert!(protected.try_recv().expect("answered").is_ok());
    assert!(release.try_recv().expect("answered").is_ok());
    // Without a throttle limit, an overdrawn write account delays nothing.
    account.refill(None);
    assert!(group.answer(leader, Operation::Write(put("a", "3"))).is_ok());
}

#[test]
fn followers_apply_nothing_while_memory_is_full_and_lose_nothing() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    let has_row = |group: &mut Group, n: u64| {
        let view = group.member(n).replica.view();
        view.get(b"a").expect("a sound store").is_some()
    };
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    assert!(
        has_row(&mut group, leader) && !has_row(&mut group, follower),
        "it is about to learn of it"
    );
    group.conditions.is_memory_full = true;
    group.pass(Duration::from_millis(500));
    assert!(!has_row(&mut group, follower));
    // Transfer leadership to the follower, which has not applied the write yet.
    group.event(leader, Event::Transfer(Some(NodeId(follower))));
    group.pass(Duration::from_millis(500));
    assert!(!has_row(&mut group, follower));
    group.conditions.is_memory_full = false;
    group.pass(Duration::from_millis(500));
    assert!(has_row(&mut group, follower));
    let next = group.elect();
    assert_eq!(group.value(next, "a").as_deref(), Some("1"));
}

/// Unapplied entries cannot be compacted, so a follower with full memory must stop accepting
/// entries at its log limit.
#[test]
fn followers_without_room_in_memory_and_log_get_entries_again_later() {
    refuse_entries_until_memory_is_free(|group| group.conditions.log_keep_bytes = 0);
    refuse_entries_until_memory_is_free(|group| group.log_budget.review([1; 2], 1, [0; 2]));
}

fn refuse_entries_until_memory_is_free(limit_log: fn(&mut Group)) {
    let mut group = Group::new(3);
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    group.conditions.is_memory_full = true;
    group.pass(Duration::from_millis(200));
    let length = |group: &mut Group| {
        (1..=3).map(|n| group.member(n).replica.log_bytes()).collect::<Vec<_>>()
    };
    let before = length(&mut group);
    // The leader has free memory while it proposes the write.
    group.conditions.is_memory_full = false;
    let mut waiter = group.put(leader, "b", "2");
    group.conditions.is_memory_full = true;
    limit_log(&mut group);
    group.pass(Duration::from_millis(500));
    assert!(waiter.try_recv().is_err(), "no other replica has it");
    let grown: Vec<bool> =
        length(&mut group).iter().zip(before).map(|(now, then)| *now > then).collect();
    assert_eq!(grown, [1, 2, 3].map(|n| n == leader));
    group.conditions.is_memory_full = false;
    group.pass(Duration::from_secs(1));
    assert!(waiter.try_recv().expect("answered").is_ok());
    assert_eq!(group.elect(), leader, "it was in touch with them all the time");
}

/// Memtables are frozen for checkpoints, restarts and snapshots; clients must not notice it.
#[test]
fn writes_go_on_while_frozen_memtables_wait_for_the_store() {
    let mut group = Group::new(3);
    let leader = group.elect();
    for n in 0..5 {
        assert!(group.answer(leader, Operation::Write(put("a", &n.to_string()))).is_ok());
        group.event(leader, Event::Freeze);
        group.settle();
    }
    assert_eq!(group.member(leader).frozen.len(), 2, "the others grow together");
    assert!(!group.member(leader).replica.status().is_stalled());
    assert!(group.answer(leader, Operation::Write(put("a", "5"))).is_ok());
    group.checkpoint(leader);
    assert_eq!(group.value(leader, "a").as_deref(), Some("5"));
}

/// The status reports a write stall, so that operators see why writes are slow.
#[test]
fn a_replica_reports_that_writes_wait_for_the_store() {
    let mut group = Group::new(1);
    let leader = group.elect();
    let is_stalled = |group: &mut Group| group.member(leader).replica.status().is_stalled();
    group.conditions.is_memory_full = true;
    group.pass(Duration::from_millis(20));
    assert!(!is_stalled(&mut group), "there are none");
    let mut waiter = group.put(leader, "a", "1");
    group.pass(Duration::from_millis(20));
    assert!(is_stalled(&mut group));
    group.conditions.is_memory_full = false;
    group.pass(Duration::from_millis(20));
    assert!(waiter.try_recv().expect("answered").is_ok());
    assert!(!is_stalled(&mut group));
}

/// A replica that does not lead cannot decide whether a write can be accepted.
#[test]
fn a_follower_names_the_leader_whatever_its_own_state() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    let elsewhere = Err(Refusal::NotLeader { leader: Some(NodeId(leader)) });
    let write = || Operation::Write(put("a", "1"));
    group.conditions.is_disk_full = true;
    assert_eq!(group.answer(follower, write()), elsewhere);
    group.conditions.is_disk_full = false;
    group.conditions.is_memory_full = true;
    assert_eq!(group.answer(follower, write()), elsewhere);
}

#[test]
fn queued_writes_are_refused_when_the_leadership_ends() {
    let mut group = Group::new(3);
    let leader = group.elect();
    group.conditions.is_memory_full = true;
    let mut waiter = group.put(leader, "a", "3");
    group.settle();
    assert!(waiter.try_recv().is_err(), "memtables wait to be merged");
    group.event(leader, Event::Transfer(None));
    group.pass(Duration::from_millis(100));
    assert_ne!(group.elect(), leader);
    let reported = waiter.try_recv().expect("answered");
    assert!(matches!(reported, Err(Refusal::NotLeader { .. })), "{reported:?}");
}

/// A program that drives replicas itself may limit each log.
#[test]
fn a_log_is_compacted_to_its_share_of_the_budget() {
    let mut group = Group::new(3);
    let leader = group.elect();
    group.cut = vec![NodeId(leader % 3 + 1)];
    let value = "v".repeat(10_000);
    for n in 0..200 {
        assert!(group.answer(leader, Operation::Write(put(&format!("k{n}"), &value))).is_ok());
    }
    group.checkpoint(leader);
    let before = group.member(leader).replica.log_bytes();
    assert!(before > 2_000_000);
    let wanted = before * 6 / 10;
    group.conditions.log_keep_bytes = wanted;
    group.event(leader, Event::Trim);
    group.settle();
    let kept = group.member(leader).replica.log_bytes();
    assert!(kept.abs_diff(wanted) < 100_000, "{kept} of {before}, wanted {wanted}");
    let base = group.member(leader).journal.base();
    assert!((60..100).contains(&base), "{base}");
    // A follower keeps a part of its share of the log budget, whatever other replicas need.
    let follower = (1..=3).find(|n| *n != leader && !group.cut.contains(&NodeId(*n)));
    let follower = follower.expect("one of three");
    group.conditions.log_keep_bytes = u64::MAX;
    group.conditions.log_share_bytes = 4_000_000;
    group.checkpoint(follower);
    let kept = group.member(follower).replica.log_bytes();
    assert!(kept.abs_diff(1_000_000) < 300_000, "a quarter of its share: {kept}");
}

/// Refusals are quick and say nothing about the node's throughput, so they must not raise the
/// admission limit.
#[test]
fn refusals_do_not_count_towards_the_pace() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    let pace =
        Pace { time_max: Duration::from_millis(500), bytes_min: 1000, requests_min: u64::MAX };
    let paced = |group: &mut Group, work: &mut dyn FnMut(&mut Group)| {
        group.budget = Budget::paced(64 << 20, pace);
        let begin = Instant::now();
        group.budget.sample(begin);
        work(group);
        group.budget.sample(begin + Duration::from_secs(1));
        assert_eq!(group.budget.used_bytes(), 0, "no request is waiting");
        group.budget.paced_bytes_max()
    };
    let get = || Operation::Get { key: key("a") };
    let refused = paced(&mut group, &mut |group| {
        for _ in 0..50 {
            assert!(group.answer(follower, Operation::Write(put("a", "1"))).is_err());
            assert!(group.answer(follower, get()).is_err());
        }
        group.conditions.is_disk_full = true;
        for _ in 0..50 {
            assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_err());
        }
        group.conditions.is_disk_full = false;
    });
    assert_eq!(refused, Some(1000));
    let served = paced(&mut group, &mut |group| {
        for _ in 0..50 {
            assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
            assert!(group.answer(leader, get()).is_ok());
        }
    });
    assert_eq!(served, Some(5000), "half of 10,000 bytes within a second");
    group.cut = vec![NodeId(leader)];
    let late = paced(&mut group, &mut |group| {
        let waiting: Vec<_> = (0..50).map(|_| group.put(leader, "a", "2")).collect();
        group.pass(Duration::from_secs(6));
        for mut waiter in waiting {
            assert!(waiter.try_recv().expect("answered").is_err());
        }
    });
    assert_eq!(late, Some(1000));
}
