//! The sweep does not read living collections again and again, and still finds each one that dies.

use super::key;
use crate::common::steps::{commit, deleted, lock};
use crate::common::{Group, put};
use bytes::Bytes;
use flotilla_shard::effects::{Effects, Event};
use flotilla_shard::*;
use std::time::Duration;

const COLLECTIONS: u32 = 300;

/// Enough for one round, and far less than the time between full rounds.
const ROUND: Duration = Duration::from_secs(11);

fn write(group: &mut Group, write: Write) {
    let answer = group.answer(1, Operation::Write(write));
    assert!(
        matches!(&answer, Ok(Answer::Written(it)) if !matches!(it, WriteOutcome::Failed(_))),
        "{answer:?}"
    );
}

fn id(number: u32) -> u128 {
    pages::draw(&[&number.to_be_bytes()])
}

/// The head and the owner page of a collection.
fn collection(name: &str, number: u32) -> [(Bytes, CalledRow); 2] {
    let head = [&[pages::HAS_PAGES][..], &id(number).to_be_bytes()].concat().into();
    let row = |value, kind| CalledRow::Put { value, expires_at_ms: None, kind };
    let owner = pages::name(name.as_bytes(), id(number), pages::OWNER);
    [(key(name), row(head, Kind::Hash)), (owner, row(key(name), Kind::String))]
}

fn store(group: &mut Group, rows: impl IntoIterator<Item = (Bytes, CalledRow)>) {
    let rows = rows.into_iter().collect();
    write(group, Write::Called(Box::new(Called { rows, ..Called::default() })));
}

/// A shard with the collections `k0`, `k1` and so on, before its first sweep.
fn unswept() -> Group {
    let mut group = Group::new(1);
    group.elect();
    group.event(1, Event::RaiseFormat(FORMAT_NEWEST));
    group.settle();
    store(&mut group, (0..COLLECTIONS).flat_map(|it| collection(&format!("k{it}"), it)));
    group
}

fn reads(group: &mut Group) -> u32 {
    let registry = prometheus::Registry::new();
    group.member(1).store.metrics().register(&registry).unwrap();
    let family = registry.gather().into_iter().find(|it| it.name() == "flotilla_store_reads_total");
    family.unwrap().get_metric().iter().map(|it| it.get_counter().get_value() as u32).sum()
}

/// The numbers of the collections whose pages are gone.
fn swept(group: &mut Group) -> Vec<u32> {
    let view = group.member(1).replica.view();
    let owner = |number| view.get(&pages::name(b"k", id(number), pages::OWNER)).unwrap();
    (0..COLLECTIONS).filter(|number| owner(*number).is_none()).collect()
}

#[test]
fn every_kind_of_death_is_found_without_reading_the_living() {
    let mut group = unswept();
    group.checkpoint(1);
    group.member(1).store.release_merged_memtables();
    group.pass(ROUND);
    let before = reads(&mut group);
    assert!(before >= COLLECTIONS);

    write(&mut group, Write::Delete { keys: vec![key("k0")] });
    write(&mut group, put("k1", "a string"));
    store(&mut group, collection("k2", COLLECTIONS));
    write(&mut group, Write::Rename { from: key("k9"), to: key("k3"), only_if_absent: false });
    write(&mut group, lock(1, &["a", "k4"]));
    write(&mut group, commit(1, &[deleted("k4")], &[]));
    let (expiry, condition) = (Expiry::After(15_000), ExpireCondition::Always);
    write(&mut group, Write::Expire { key: key("k5"), expiry, condition, return_value: false });
    for _ in 0..3 {
        write(&mut group, put("trickle", "1"));
        // The last checkpoint drops the expired head, which no write has reported.
        group.checkpoint(1);
        group.pass(ROUND);
    }
    let cost = reads(&mut group) - before;
    assert_eq!(swept(&mut group), [0, 1, 2, 3, 4, 5]);
    assert!(cost < COLLECTIONS / 4, "{cost} rows were read");

    write(&mut group, Write::DeleteRange { range: KeyRange::only(&key("k3")) });
    group.pass(ROUND);
    assert_eq!(swept(&mut group), [0, 1, 2, 3, 4, 5, 9]);
}

#[test]
fn a_head_that_is_replaced_while_a_scan_reads_it_is_checked_again() {
    let mut group = unswept();
    let (now, mut effects) = (group.now_on(1), Effects::default());
    group.member(1).replica.handle(&now, Event::Reap, &mut effects);
    assert_eq!(effects.page_scans.len(), 1);
    write(&mut group, put("k7", "a string"));
    group.perform(1, effects);
    group.pass(ROUND);
    assert_eq!(swept(&mut group), [7]);
}

#[test]
fn a_restart_loses_no_dead_pages_on_a_full_disk_during_a_split() {
    let mut group = unswept();
    let (giver, range) = (group.member(1).replica.descriptor().clone(), KeyRange::new("m", None));
    let split = Handover { giver, taker: GroupId(98), range, is_downward: true };
    write(
        &mut group,
        Write::Handover(Box::new(HandoverStep::Give(split, KeyRange::new("x", None)))),
    );
    group.pass(ROUND);
    write(&mut group, put("k1", "a string"));
    write(&mut group, Write::Delete { keys: vec![key("k2")] });
    group.checkpoint(1);
    assert!(swept(&mut group).is_empty());
    group.conditions.is_disk_full = true;
    group.restart(1);
    group.elect();
    group.pass(ROUND);
    assert_eq!(swept(&mut group), [1, 2]);
}

#[test]
fn the_sweep_waits_for_memory_unless_the_disk_is_full() {
    let mut group = unswept();
    write(&mut group, put("k1", "a string"));
    group.conditions.is_memory_full = true;
    group.pass(ROUND);
    assert!(swept(&mut group).is_empty());
    group.conditions.is_disk_full = true;
    group.pass(ROUND);
    assert_eq!(swept(&mut group), [1]);
}
