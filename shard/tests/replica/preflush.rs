//! A shard is ready for a gift only when all its voters have little left to flush.

use crate::common::{Group, Waiter};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

fn elected(size: u64, format: Format) -> (Group, u64) {
    let mut group = Group::new(size);
    let leader = group.elect();
    group.event(leader, Event::RaiseFormat(format));
    group.pass(Duration::from_millis(100));
    (group, leader)
}

fn is_ready(group: &mut Group, leader: u64) -> bool {
    let query = || Operation::Handover(HandoverQuery::Summary { checkpoints: true });
    // The first query makes the leader ask its followers.
    group.answer(leader, query()).unwrap();
    match group.answer(leader, query()) {
        Ok(Answer::Handover(HandoverAnswer::Summary(summary))) => !summary.is_merging,
        other => panic!("{other:?}"),
    }
}

/// Sends 16 writes of 512 KiB, lets 100 ms pass, and returns those that still wait.
fn flood(group: &mut Group) -> Vec<Waiter> {
    let value = "v".repeat(512 << 10);
    let mut waiters = Vec::new();
    for _ in 0..16 {
        waiters.push(group.put(1, "key", &value));
        group.settle();
    }
    group.pass(Duration::from_millis(100));
    waiters.retain_mut(|it| it.try_recv().map(Result::unwrap).is_err());
    waiters
}

#[test]
fn a_gift_waits_for_the_checkpoints_of_followers_that_can_report_them() {
    for format in [FORMAT_20, FORMAT_21] {
        let (mut group, leader) = elected(3, format);
        let slow = leader % 3 + 1;
        assert!(!is_ready(&mut group, leader));
        (1..=3).filter(|n| *n != slow).for_each(|n| assert_eq!(group.checkpoint(n), 1));
        assert_eq!(is_ready(&mut group, leader), format == FORMAT_20);
        assert_eq!(group.checkpoint(slow), 1);
        assert!(is_ready(&mut group, leader));
    }
}

#[test]
fn writers_that_refill_the_memtable_are_slowed_until_little_is_left() {
    let (mut group, _) = elected(1, FORMAT_21);
    let mut waiting = Vec::new();
    while !is_ready(&mut group, 1) {
        assert!(waiting.len() < 4, "the rounds do not end");
        group.checkpoint(1);
        waiting.push(flood(&mut group));
    }
    assert!(waiting[0].is_empty() && !waiting[1].is_empty());
    // The split is abandoned.
    group.pass(Duration::from_secs(2));
    assert!(waiting.iter_mut().flatten().all(|it| matches!(it.try_recv(), Ok(Ok(_)))));
    assert!(flood(&mut group).is_empty());
}
