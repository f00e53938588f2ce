//! Format upgrades: a shard changes its format at one log position, on every replica, and
//! permanently.

use crate::common::{Group, put};
use crate::replica::snapshots::{beyond_the_log, checkpoint_all};
use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::*;
use std::time::Duration;

fn formats(group: &mut Group) -> [Format; 3] {
    [1, 2, 3].map(|n| group.member(n).replica.format())
}

#[test]
fn a_leader_raises_its_shard_once_and_all_replicas_with_it() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let follower = leader % 3 + 1;
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    group.event(follower, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    assert_eq!(formats(&mut group), [FORMAT_OLDEST; 3], "only a leader can");

    let before = group.member(leader).replica.status().snapshot(&descriptor(&mut group, leader));
    for _ in 0..3 {
        group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
        group.settle();
        group.pass(Duration::from_millis(200));
    }
    assert_eq!(formats(&mut group), [FORMAT_NEWEST; 3]);
    let after = group.member(leader).replica.status().snapshot(&descriptor(&mut group, leader));
    assert_eq!(after.last_index, before.last_index + 1, "one entry is enough");

    // The format is recovered first from the log, then from a checkpoint.
    group.restart(follower);
    group.elect();
    assert!(group.answer(leader, Operation::Write(put("a", "2"))).is_ok());
    group.pass(Duration::from_millis(200));
    assert_eq!(formats(&mut group), [FORMAT_NEWEST; 3]);
    checkpoint_all(&mut group);
    group.restart(follower);
    assert_eq!(group.member(follower).replica.format(), FORMAT_NEWEST);
}

fn descriptor(group: &mut Group, n: u64) -> Descriptor {
    group.member(n).replica.descriptor().clone()
}

#[test]
fn a_raise_that_was_lost_with_its_leader_is_proposed_by_the_next() {
    let mut group = Group::new(3);
    let leader = group.elect();
    group.cut = vec![NodeId(leader)];
    group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
    group.pass(Duration::from_secs(3));
    let next =
        (1..=3).find(|n| *n != leader && group.member(*n).replica.status().role() == Role::Leader);
    let next = next.expect("the other two elect");
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    assert_eq!(formats(&mut group), [FORMAT_OLDEST; 3], "the entry was never committed");
    group.event(next, Event::RaiseFormat(FORMAT_NEWEST));
    group.pass(Duration::from_secs(1));
    assert_eq!(formats(&mut group), [FORMAT_NEWEST; 3]);
}

#[test]
fn a_snapshot_carries_the_format() {
    let mut group = Group::new(3);
    let (leader, absent) = beyond_the_log(&mut group);
    group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    // Compact the upgrade's entry away, so that only a snapshot can carry the format.
    assert_eq!(group.checkpoint(leader), 1);
    group.conditions.log_keep_bytes = 0;
    group.event(leader, Event::Trim);
    group.settle();
    group.conditions.log_keep_bytes = u64::MAX;
    assert_eq!(group.member(absent).replica.format(), FORMAT_OLDEST);
    group.cut.clear();
    group.pass(Duration::from_secs(2));
    assert_eq!(group.snapshots_sent, 1);
    assert_eq!(formats(&mut group), [FORMAT_NEWEST; 3]);
}

#[test]
fn what_has_not_risen_has_the_bytes_of_its_release() {
    let group = &mut Group::new(1);
    let mut meta = ShardMeta::new(group.member(1).replica.descriptor().clone());
    let old = meta.encode();
    assert_eq!(old[0], 2);
    assert_eq!(ShardMeta::decode(old).unwrap(), meta);
    meta.format = FORMAT_NEWEST;
    let new = meta.encode();
    assert_eq!((new[0], new[1]), (3, FORMAT_NEWEST));
    assert_eq!(ShardMeta::decode(new.clone()).unwrap(), meta);
    for (format, why) in [(FORMAT_NEWEST + 1, "newer release"), (3, "no release")] {
        let mut other = new.to_vec();
        other[1] = format;
        let error = ShardMeta::decode(Bytes::from(other)).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

/// Followers of an earlier release may have short journal segments, and an oversized entry would
/// stop their journal.
#[test]
fn entries_longer_than_a_value_need_followers_that_make_room_for_them() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let batch = |values: usize| {
        let value = Bytes::from(vec![7; 1 << 20]);
        let put = |n| BatchChange::Put { key: Bytes::from(format!("k{n}")), value: value.clone() };
        let changes = (0..values).map(put).collect();
        Operation::Write(Write::Batch { changes, if_all_absent: false })
    };
    assert!(group.answer(leader, batch(8)).is_ok());
    let refused = group.answer(leader, batch(10));
    assert!(matches!(refused, Err(Refusal::TooLarge { bytes_max: 9_437_184, .. })), "{refused:?}");
    // A compare-and-swap also carries the expected value, which counts towards the entry's size.
    let swap = || {
        let value = Bytes::from(vec![7; 5 << 20]);
        Operation::Write(Write::CompareAndSwap {
            key: Bytes::from("k"),
            expect: Expect::Value(value.clone()),
            new: Some(value),
            expiry: Expiry::Never,
        })
    };
    let refused = group.answer(leader, swap());
    assert!(matches!(refused, Err(Refusal::TooLarge { bytes_max: 9_437_184, .. })), "{refused:?}");
    group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    assert!(group.answer(leader, swap()).is_ok());
    assert!(group.answer(leader, batch(32)).is_ok());
    let refused = group.answer(leader, batch(34));
    assert!(matches!(refused, Err(Refusal::TooLarge { .. })), "{refused:?}");
    assert!(group.value(leader, "k31").is_some());
}
