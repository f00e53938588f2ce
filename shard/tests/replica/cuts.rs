//! Backup points: writes are held back briefly, rows are pinned, and a deposed leader does not
//! confirm.

use crate::common::{Group, Waiter, put};
use crate::replica::add;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use flotilla_storage::store::rows_of;
use std::time::Duration;

const MOMENT: u64 = 7;

fn ask(group: &mut Group, n: u64, cut: u64, step: CutStep) -> Waiter {
    let operation = Operation::Cut { cut, range: KeyRange::whole(), step };
    group.request(n, operation, Duration::from_secs(5))
}

fn answered(group: &mut Group, n: u64, step: CutStep) -> CutAnswer {
    let mut waiter = ask(group, n, MOMENT, step);
    group.settle();
    match waiter.try_recv().expect("the group has settled") {
        Ok(Answer::Cut(answer)) => answer,
        other => panic!("not an answer to a step: {other:?}"),
    }
}

/// The keys that the replica on node `n` has pinned for the backup.
fn keys(group: &mut Group, n: u64) -> Vec<String> {
    let step = CutStep::Chunk { after: None, since: 0, bytes_max: 1 << 20 };
    let CutAnswer::Chunk(chunk) = answered(group, n, step) else { panic!("it is over") };
    let rows = rows_of(&chunk.rows).unwrap();
    rows.into_iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect()
}

#[test]
fn writes_wait_until_the_moment_is_confirmed_and_are_not_in_it() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let under_way = group.put(leader, "before", "1");
    assert!(matches!(answered(&mut group, leader, CutStep::Pin), CutAnswer::Pinned(_)));
    assert!({ under_way }.try_recv().is_ok(), "it was proposed before");
    let mut held = group.put(leader, "after", "1");
    group.settle();
    assert!(held.try_recv().is_err(), "written between the two steps");
    assert_eq!(group.value(leader, "before").as_deref(), Some("1"), "reads go on");
    assert_eq!(answered(&mut group, leader, CutStep::Confirm), CutAnswer::Done);
    group.settle();
    assert!(held.try_recv().expect("writes go on").is_ok());
    assert_eq!(keys(&mut group, leader), ["before"]);
    assert_eq!(answered(&mut group, leader, CutStep::Release), CutAnswer::Done);
    assert_eq!(answered(&mut group, leader, CutStep::Keep), CutAnswer::Over);
}

/// The router retries the `Pin` step if the connection breaks, and the first attempt may arrive
/// much later.
#[test]
fn a_first_step_that_arrives_again_changes_nothing() {
    let mut group = Group::new(3);
    let leader = group.elect();
    assert!(group.answer(leader, Operation::Write(put("before", "1"))).is_ok());
    let first = answered(&mut group, leader, CutStep::Pin);
    assert!(matches!(first, CutAnswer::Pinned(_)));
    assert_eq!(answered(&mut group, leader, CutStep::Pin), first);
    assert_eq!(answered(&mut group, leader, CutStep::Confirm), CutAnswer::Done);
    assert!(group.answer(leader, Operation::Write(put("later", "1"))).is_ok());
    assert_eq!(answered(&mut group, leader, CutStep::Pin), CutAnswer::Over);
    assert_eq!(keys(&mut group, leader), ["before"]);
    let mut write = group.put(leader, "not held", "1");
    group.settle();
    assert!(write.try_recv().is_ok());
}

#[test]
fn a_leader_that_was_replaced_does_not_confirm() {
    let mut group = Group::new(3);
    let old = group.elect();
    assert!(group.answer(old, add("n", 1)).is_ok());
    assert!(matches!(answered(&mut group, old, CutStep::Pin), CutAnswer::Pinned(_)));
    (group.cut, group.suspended) = (vec![NodeId(old)], Some(old));
    let new = old % 3 + 1;
    let leads = |group: &Group, n: u64| {
        group.members[n as usize - 1].replica.status().role() == Role::Leader
    };
    let mut waited = Duration::ZERO;
    while !leads(&group, new) {
        group.pass(Duration::from_millis(10));
        group.event(new, Event::Raft(raft::Event::Campaign));
        waited += Duration::from_millis(10);
    }
    // The old leader must not have stepped down by itself yet, or the test proves nothing.
    assert!(leads(&group, old) && waited < Duration::from_millis(450), "{waited:?}");
    assert!(group.answer(new, add("n", 1)).is_ok());
    let mut confirmation = ask(&mut group, old, MOMENT, CutStep::Confirm);
    group.settle();
    let early = confirmation.try_recv();
    assert!(early.is_err() || early.is_ok_and(|it| it != Ok(Answer::Cut(CutAnswer::Done))));
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    if let Ok(late) = confirmation.try_recv() {
        assert_ne!(late, Ok(Answer::Cut(CutAnswer::Done)), "another one wrote meanwhile");
    }
}

#[test]
fn writes_go_on_by_themselves_when_the_backup_is_gone() {
    let mut group = Group::new(3);
    let leader = group.elect();
    assert!(matches!(answered(&mut group, leader, CutStep::Pin), CutAnswer::Pinned(_)));
    let mut other = ask(&mut group, leader, MOMENT + 1, CutStep::Pin);
    assert!(matches!(other.try_recv(), Ok(Err(Refusal::Busy { .. }))), "one at a time");
    let mut held = group.put(leader, "a", "1");
    group.pass(Duration::from_millis(400));
    assert!(held.try_recv().is_err());
    group.pass(Duration::from_millis(200));
    assert!(held.try_recv().expect("half a second is over").is_ok());
    assert_eq!(answered(&mut group, leader, CutStep::Confirm), CutAnswer::Over);
}

#[test]
fn rows_are_kept_while_they_are_asked_for_and_there_is_room() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let take = |group: &mut Group| {
        assert!(matches!(answered(group, leader, CutStep::Pin), CutAnswer::Pinned(_)));
        assert_eq!(answered(group, leader, CutStep::Confirm), CutAnswer::Done);
    };
    assert!(group.answer(leader, Operation::Write(put("a", "1"))).is_ok());
    take(&mut group);
    for _ in 0..4 {
        group.pass(Duration::from_secs(30));
        assert_eq!(answered(&mut group, leader, CutStep::Keep), CutAnswer::Done);
    }
    let CutAnswer::Record(record) = answered(&mut group, leader, CutStep::Record) else {
        panic!("it is over")
    };
    assert!(machine::ShardMeta::decode(record).is_ok());
    group.pass(Duration::from_secs(62));
    assert_eq!(answered(&mut group, leader, CutStep::Keep), CutAnswer::Over);

    take(&mut group);
    group.conditions.is_disk_scarce = true;
    group.pass(Duration::from_secs(2));
    assert_eq!(answered(&mut group, leader, CutStep::Keep), CutAnswer::Over);
    let mut refused = ask(&mut group, leader, MOMENT, CutStep::Pin);
    assert_eq!(refused.try_recv().unwrap(), Err(Refusal::DiskFull));
    assert!(group.answer(leader, Operation::Write(put("b", "1"))).is_ok(), "writes go on");
}

#[test]
fn a_backup_keeps_its_half_of_a_split_whenever_it_has_pinned() {
    for (steps_before, expected) in [(0, &["a", "x"][..]), (1, &["a"][..]), (2, &["a"][..])] {
        let (mut group, leader) = super::ready();
        // No gift is made before the first search for legacy keys.
        group.pass(Duration::from_millis(100));
        for key in ["a", "x"] {
            assert!(group.answer(leader, Operation::Write(put(key, "1"))).is_ok());
        }
        let (giver, range) =
            (group.member(leader).replica.descriptor().clone(), KeyRange::new("m", None));
        let split = Handover { giver, taker: GroupId(98), range, is_downward: true };
        let take = |group: &mut Group, step: &HandoverStep| {
            let write = Operation::Write(Write::Handover(Box::new(step.clone())));
            let Ok(Answer::Written(outcome)) = group.answer(leader, write) else {
                panic!("{step:?}")
            };
            assert_eq!(outcome, WriteOutcome::Handover(HandoverOutcome::Done));
        };
        let steps = [HandoverStep::GiveWhole(split.clone()), HandoverStep::Finish(split)];
        steps[..steps_before].iter().for_each(|step| take(&mut group, step));
        let range = group.member(leader).replica.descriptor().range.clone();
        let ask = |group: &mut Group, step| match group
            .answer_in_epoch(leader, Operation::Cut { cut: MOMENT, range: range.clone(), step })
        {
            Ok(Answer::Cut(answer)) => answer,
            other => panic!("{other:?}"),
        };
        assert!(matches!(ask(&mut group, CutStep::Pin), CutAnswer::Pinned(_)));
        assert_eq!(ask(&mut group, CutStep::Confirm), CutAnswer::Done);
        steps[steps_before..].iter().for_each(|step| take(&mut group, step));
        assert_eq!(keys(&mut group, leader), expected);
    }
}
