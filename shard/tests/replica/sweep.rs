//! The sweep of dead pages continues during handovers and restores, and spares the pages that they
//! need.

use super::key;
use crate::common::{Group, rows_on_disk};
use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

/// The only replica of a shard that has one page of a deleted collection.
fn with_dead_page() -> Group {
    let mut group = Group::new(1);
    group.elect();
    group.event(1, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    store_first_page(&mut group, "a", 1);
    group
}

/// Like `with_dead_page`, after a split that leaves only the keys below `m`.
fn after_split() -> Group {
    let mut group = with_dead_page();
    let (giver, range) = (group.member(1).replica.descriptor().clone(), KeyRange::new("m", None));
    let split = Handover { giver, taker: GroupId(98), range: range.clone(), is_downward: true };
    step(&mut group, HandoverStep::Give(split.clone(), range));
    step(&mut group, HandoverStep::Finish(split));
    group
}

fn write(group: &mut Group, write: Write) -> WriteOutcome {
    match group.answer(1, Operation::Write(write)) {
        Ok(Answer::Written(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

fn step(group: &mut Group, step: HandoverStep) {
    let outcome = write(group, Write::Handover(Box::new(step)));
    assert_eq!(outcome, WriteOutcome::Handover(HandoverOutcome::Done));
}

/// The first page of a collection, without its head.
fn first_page(owner: &str, number: u128) -> (Bytes, Row) {
    let row = Row { version: 1, flags: 0, expires_at_ms: None, value: key(owner) };
    (pages::name(owner.as_bytes(), number, pages::OWNER), row)
}

fn store_first_page(group: &mut Group, owner: &str, number: u128) {
    let (name, Row { value, .. }) = first_page(owner, number);
    let rows = vec![(name, CalledRow::Put { value, expires_at_ms: None, kind: Kind::String })];
    write(group, Write::Called(Box::new(Called { rows, ..Called::default() })));
}

/// Runs one round of the sweep, and returns the number of rows that are left.
fn sweep(group: &mut Group) -> u64 {
    group.pass(Duration::from_secs(11));
    group.event(1, Event::Reap);
    group.settle();
    group.checkpoint(1);
    rows_on_disk(&group.member(1).store)
}

#[test]
fn a_giver_sweeps_all_but_the_keys_that_it_has_given() {
    let mut group = after_split();
    // The head rows of these pages may have expired in the source shard and still be in transit to
    // the destination.
    store_first_page(&mut group, "k", 2);
    store_first_page(&mut group, "e", 3);
    let giver = group.member(1).replica.descriptor().clone();
    let range = KeyRange::new("d", Some(key("m")));
    let handover = Handover { giver, taker: GroupId(99), range: range.clone(), is_downward: true };
    step(&mut group, HandoverStep::Give(handover.clone(), KeyRange::new("j", Some(key("m")))));
    assert_eq!(sweep(&mut group), 1);
    step(&mut group, HandoverStep::Give(handover.clone(), range));
    step(&mut group, HandoverStep::Finish(handover));
    assert_eq!(sweep(&mut group), 0);
}

#[test]
fn a_taker_sweeps_all_but_the_pages_that_have_come_ahead() {
    let mut group = after_split();
    let own = group.member(1).replica.descriptor().clone();
    let range = KeyRange::new("m", None);
    let giver = Descriptor { group: GroupId(99), range: range.clone(), ..own };
    let handover = Handover { giver, taker: own.group, range, is_downward: false };
    step(&mut group, HandoverStep::Expect(handover.clone()));
    let piece = HandedPiece {
        range: KeyRange::empty(),
        rows: vec![first_page("x", 2)],
        sessions: Bytes::new(),
        rows_version: 1,
        range_version: 2,
        latest_restore: 0,
        clock_ms: 0,
        ahead_ms: 0,
    };
    step(&mut group, HandoverStep::Take(handover.clone(), piece));
    assert_eq!(sweep(&mut group), 1);
    step(&mut group, HandoverStep::Withdraw(handover));
    assert_eq!(sweep(&mut group), 0, "their head will never come");
}

#[test]
fn a_restore_keeps_only_its_own_keys_from_the_sweep() {
    let mut group = with_dead_page();
    let range = KeyRange::new("h", Some(key("m")));
    let begin = RestoreStep::Begin { backup: 1, range: range.clone() };
    for step in [begin, RestoreStep::Rows(vec![first_page("k", 2)])] {
        let restore = Write::Restore { restore: 1, range: range.clone(), step: Box::new(step) };
        assert_eq!(write(&mut group, restore), WriteOutcome::Restored);
    }
    assert_eq!(sweep(&mut group), 1);
}

/// An upgraded shard with 2,000 user keys of an earlier release in the key range of pages. `more`
/// can add another key for each, also before the upgrade.
fn with_earlier_keys(more: impl Fn(&Bytes) -> Option<Bytes>) -> Group {
    let mut group = Group::new(1);
    group.elect();
    group.event(1, Event::RaiseFormat(FORMAT_10));
    group.settle();
    let keys = (0..2000_u32).map(|n| [&pages::range().start[..], &[0], &n.to_be_bytes()].concat());
    let keys = keys.map(Bytes::from).flat_map(|key| more(&key).into_iter().chain([key]));
    let changes = keys.map(|key| BatchChange::Put { key, value: Bytes::from("old") }).collect();
    write(&mut group, Write::Batch { changes, if_all_absent: false });
    group.event(1, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    group
}

#[test]
fn keys_of_an_earlier_release_leave_only_when_all_are_renamed() {
    let mut group = with_earlier_keys(|_| None);
    let (giver, range) = (group.member(1).replica.descriptor().clone(), KeyRange::new("m", None));
    let split = Handover { giver, taker: GroupId(98), range: range.clone(), is_downward: true };
    let give = HandoverStep::Give(split, range);
    let outcome = write(&mut group, Write::Handover(Box::new(give.clone())));
    assert_eq!(outcome, WriteOutcome::Handover(HandoverOutcome::Later));
    for _ in 0..3 {
        sweep(&mut group);
    }
    let count = group.answer(1, Operation::Count { range: KeyRange::whole() });
    assert_eq!(count, Ok(Answer::Count(2000)));
    step(&mut group, give);
}

#[test]
fn keys_that_cannot_be_renamed_do_not_stop_the_sweep() {
    let mut group = with_earlier_keys(|key| pages::renamed(key));
    store_first_page(&mut group, "a", u128::MAX);
    assert_eq!(sweep(&mut group), 2 * 2000);
}

#[test]
fn a_reservation_does_not_keep_other_pages_of_its_key() {
    let mut group = with_dead_page();
    let mut reserve = || {
        let step = HandoverStep::Reserve { key: key("k"), is_incoming: false };
        write(&mut group, Write::Handover(Box::new(step)))
    };
    let [WriteOutcome::Handover(HandoverOutcome::Reserved(number)), _] = [reserve(), reserve()]
    else {
        panic!()
    };
    write(&mut group, Write::Handover(Box::new(HandoverStep::Unreserve { number })));
    assert_eq!(sweep(&mut group), 1, "only the owner page of the living reservation is left");
}

#[test]
fn a_leader_ends_a_reservation_that_gets_no_pieces_even_in_an_idle_shard() {
    let mut group = with_dead_page();
    let reserve = HandoverStep::Reserve { key: key("k"), is_incoming: false };
    let outcome = write(&mut group, Write::Handover(Box::new(reserve)));
    let WriteOutcome::Handover(HandoverOutcome::Reserved(number)) = outcome else { panic!() };
    for serial in 0..8 {
        assert_eq!(sweep(&mut group), 1);
        let empty = StagedPages { number, serial, pages: Vec::new(), removed: Vec::new() };
        let renewal = Write::Handover(Box::new(HandoverStep::Stage(empty)));
        assert_eq!(write(&mut group, renewal), outcome);
    }
    let left: Vec<_> = (0..9).map(|_| sweep(&mut group)).collect();
    assert_eq!((left[4], left[8]), (1, 0), "{left:?}");
}

#[test]
fn a_shard_counts_as_sweeping_from_a_split_to_the_end_of_the_next_round() {
    let is_sweeping = |group: &mut Group| match group
        .answer(1, Operation::Handover(HandoverQuery::Summary { checkpoints: false }))
    {
        Ok(Answer::Handover(HandoverAnswer::Summary(summary))) => summary.is_sweeping,
        other => panic!("{other:?}"),
    };
    let mut group = with_dead_page();
    sweep(&mut group);
    store_first_page(&mut group, "x", 2);
    assert!(!is_sweeping(&mut group), "ordinary garbage does not count");
    let (giver, range) = (group.member(1).replica.descriptor().clone(), KeyRange::new("m", None));
    let split = Handover { giver, taker: GroupId(98), range, is_downward: true };
    step(&mut group, HandoverStep::GiveWhole(split.clone()));
    step(&mut group, HandoverStep::Finish(split));
    assert!(is_sweeping(&mut group));
    sweep(&mut group);
    assert!(!is_sweeping(&mut group));
}
