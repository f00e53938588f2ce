//! The node's limit on the journal records of each log.

use crate::common::{Group, put};
use crate::replica::snapshots::{after_a_long_snapshot, retain_nothing, write_and_trim};
use flotilla_shard::{NodeId, Operation};

#[test]
fn a_leader_keeps_more_than_its_share_for_an_absent_follower_but_not_more_than_the_limit() {
    let mut group = Group::new(3);
    let leader = group.elect();
    group.cut = vec![NodeId(leader % 3 + 1)];
    group.record_limits.set(10, 50);
    assert!(write_and_trim(&mut group, leader, 40) < 5);
    let base = write_and_trim(&mut group, leader, 60);
    assert!((50..55).contains(&base), "{base}");
}

#[test]
fn a_follower_keeps_a_quarter_of_its_share() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    group.record_limits.set(80, u64::MAX);
    write_and_trim(&mut group, leader, 100);
    group.checkpoint(follower);
    let base = group.member(follower).journal.base();
    assert!((80..85).contains(&base), "{base}");
}

#[test]
fn the_log_behind_a_snapshot_outlasts_the_limit() {
    let (mut group, leader, _, index) =
        after_a_long_snapshot(|group| group.record_limits.set(4, 4));
    assert_eq!(write_and_trim(&mut group, leader, 15), index);
    assert!(write_and_trim(&mut group, leader, 15) >= index + 45);
}

#[test]
fn small_writes_behind_a_snapshot_are_given_up_only_beyond_the_limit() {
    let (mut group, leader, _, index) = after_a_long_snapshot(retain_nothing);
    for _ in 0..50 {
        assert!(group.answer(leader, Operation::Write(put("load", "v"))).is_ok());
    }
    assert_eq!(write_and_trim(&mut group, leader, 0), index);
    group.record_limits.set(50, 50);
    assert!(write_and_trim(&mut group, leader, 0) > index);
}

#[test]
fn a_full_disk_applies_the_limit_to_the_log_behind_a_snapshot() {
    let (mut group, leader, _, index) =
        after_a_long_snapshot(|group| group.record_limits.set(4, 4));
    group.conditions.is_disk_full = true;
    assert_eq!(write_and_trim(&mut group, leader, 0), index + 20 - 4);
}
