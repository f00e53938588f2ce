//! The node's limit on the journal records of each log.

use crate::common::{Group, put};
use crate::replica::snapshots::{after_a_long_snapshot, retain_nothing, write_and_trim};
use flotilla_shard::{NodeId, Operation};

#[test]
fn a_leader_keeps_all_for_an_absent_follower_until_the_limit_and_nothing_from_then_on() {
    let mut group = Group::new(3);
    let leader = group.elect();
    group.cut = vec![NodeId(leader % 3 + 1)];
    group.records_max = 50;
    assert!(write_and_trim(&mut group, leader, 40) < 5);
    assert!(write_and_trim(&mut group, leader, 10) >= 50);
    assert!(write_and_trim(&mut group, leader, 10) >= 60);
}

#[test]
fn a_follower_keeps_a_quarter_of_its_share() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    group.records_max = 80;
    write_and_trim(&mut group, leader, 100);
    group.checkpoint(follower);
    let base = group.member(follower).journal.base();
    assert!((80..85).contains(&base), "{base}");
}

#[test]
fn the_log_behind_a_snapshot_outlasts_the_limit() {
    let (mut group, leader, _, index) = after_a_long_snapshot(|group| group.records_max = 4);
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
    group.records_max = 50;
    assert!(write_and_trim(&mut group, leader, 0) > index);
}

#[test]
fn a_full_disk_applies_the_limit_to_the_log_behind_a_snapshot() {
    let (mut group, leader, _, index) = after_a_long_snapshot(|group| group.records_max = 4);
    group.conditions.is_disk_full = true;
    assert_eq!(write_and_trim(&mut group, leader, 0), index + 20);
}
