//! A leader reads rows only when one may have expired, and misses none.

use crate::common::Group;
use crate::replica::key;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

/// Longer than the pause between two passes.
const LONG: Duration = Duration::from_secs(40);

/// A group whose rows take ten searches for a pass, and its leader.
fn filled(size: u64) -> (Group, u64) {
    let mut group = Group::new(size);
    let leader = group.elect();
    group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    (0..20).for_each(|n| put(&mut group, leader, &format!("k{n}"), Expiry::Never));
    (group, leader)
}

fn put(group: &mut Group, n: u64, name: &str, expiry: Expiry) {
    let (key, value, condition) = (key(name), key("v"), Condition::Always);
    let write = Write::Put { key, value, condition, return_previous: false, expiry };
    group.answer(n, Operation::Write(write)).unwrap();
}

/// Causes one pass, which finds nothing, and returns in the middle of it.
fn begin_pass(group: &mut Group, n: u64) {
    put(group, n, "k0", Expiry::After(10));
    put(group, n, "k0", Expiry::Never);
    group.pass(Duration::from_millis(1060));
    assert!((2..9).contains(&group.member(n).searches));
}

fn stores(group: &mut Group, n: u64, name: &str) -> bool {
    group.member(n).replica.view().at(0).get(name.as_bytes()).unwrap().is_some()
}

#[test]
fn no_row_is_read_before_the_first_expiry_or_after_the_last() {
    let (mut group, _) = filled(1);
    put(&mut group, 1, "a", Expiry::After(50_000));
    group.pass(LONG);
    assert_eq!(group.member(1).searches, 0);
    group.pass(LONG);
    assert!(!stores(&mut group, 1, "a"));
    group.member(1).searches = 0;
    group.pass(LONG);
    assert_eq!(group.member(1).searches, 0);
}

#[test]
fn an_expiry_that_is_written_behind_a_running_pass_is_swept() {
    let (mut group, _) = filled(1);
    begin_pass(&mut group, 1);
    put(&mut group, 1, "a", Expiry::After(1000));
    group.pass(LONG);
    assert!(!stores(&mut group, 1, "a"));
}

#[test]
fn one_pass_after_a_restart_finds_the_next_expiry() {
    let (mut group, _) = filled(1);
    put(&mut group, 1, "k5", Expiry::After(50_000));
    group.checkpoint(1);
    group.restart(1);
    group.pass(LONG);
    assert_eq!(group.member(1).searches, 10);
    group.pass(LONG);
    assert!(!stores(&mut group, 1, "k5"));
}

#[test]
fn a_new_leader_sweeps_what_it_has_applied_as_a_follower() {
    let (mut group, first) = filled(3);
    put(&mut group, first, "a", Expiry::After(5000));
    group.cut = vec![NodeId(first)];
    let next = group.elect();
    group.pass(LONG);
    assert!(!stores(&mut group, next, "a"));
}

#[test]
fn keys_that_return_from_a_handover_are_swept() {
    let (mut group, _) = filled(1);
    put(&mut group, 1, "z", Expiry::After(5000));
    let (giver, range) = (group.member(1).replica.descriptor().clone(), KeyRange::new("m", None));
    let handover = Handover { giver, taker: GroupId(8), range: range.clone(), is_downward: true };
    let step = |step| Operation::Write(Write::Handover(Box::new(step)));
    group.answer(1, step(HandoverStep::Give(handover.clone(), range))).unwrap();
    group.pass(LONG);
    assert!(stores(&mut group, 1, "z"));
    let nothing = Handover { range: KeyRange::empty(), ..handover };
    group.answer(1, step(HandoverStep::Finish(nothing))).unwrap();
    group.pass(LONG);
    assert!(!stores(&mut group, 1, "z"));
}

/// A group whose 48 MiB expire after half a minute. Some seconds ago, a small row has expired beside each large one.
fn large() -> Group {
    let (mut group, _) = filled(1);
    for n in 0..96 {
        put(&mut group, 1, &format!("{n:02}"), Expiry::After(10));
        let (key, value, condition) =
            (key(&format!("{n:02}x")), vec![0; 512 << 10].into(), Condition::Always);
        let write = Write::Put {
            key,
            value,
            condition,
            return_previous: false,
            expiry: Expiry::After(30_000),
        };
        group.answer(1, Operation::Write(write)).unwrap();
    }
    group.checkpoint(1);
    group.pass(Duration::from_secs(5));
    group
}

fn left(group: &mut Group) -> usize {
    (0..96).filter(|n| stores(group, 1, &format!("{n:02}"))).count()
}

#[test]
fn a_search_is_slow_while_little_has_expired_and_fast_once_much_has() {
    let mut group = large();
    assert!((70..85).contains(&left(&mut group)));
    group.pass(Duration::from_secs(35));
    assert!((0..96).all(|n| !stores(&mut group, 1, &format!("{n:02}x"))));
}

#[test]
fn a_search_does_not_rest_on_a_scarce_disk() {
    for state in [(true, false), (false, true)] {
        let mut group = large();
        (group.conditions.is_disk_scarce, group.conditions.is_disk_full) = state;
        group.pass(Duration::from_secs(10));
        assert_eq!(left(&mut group), 0, "{state:?}");
    }
}
