//! Bundles: writes that are queued together share a log entry, but otherwise behave like separate
//! writes.

use crate::common::{Group, Waiter, put};
use crate::replica::{add, key, last_index, ready};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

fn named(sequence: u64) -> Origin {
    Origin { session: 7, session_born_ms: 1, sequence, lowest_unacknowledged: 1 }
}

/// Passes all writes to node `n` at once.
pub fn write_all(group: &mut Group, n: u64, writes: Vec<(Origin, Operation)>) -> Vec<Waiter> {
    let timeout = Duration::from_secs(5);
    let made = writes
        .into_iter()
        .map(|(origin, write)| group.made(write, timeout, origin, Consistency::Linearizable));
    let (requests, waiters): (Vec<_>, Vec<_>) = made.unzip();
    group.events(n, requests.into_iter().map(Event::Request).collect());
    waiters
}

fn version(waiter: &mut Waiter) -> u64 {
    match waiter.try_recv().expect("answered") {
        Ok(Answer::Written(WriteOutcome::Put { version, written: true, previous: None })) => {
            version
        }
        other => panic!("no put: {other:?}"),
    }
}

#[test]
fn puts_that_wait_together_share_an_entry() {
    let (mut group, leader) = ready();
    let before = last_index(&mut group, leader);
    let write = |sequence, key, value| (named(sequence), Operation::Write(put(key, value)));
    // The third write is a retry of the first: it changes nothing and gets the same outcome.
    let writes =
        vec![write(1, "a", "1"), write(2, "b", "2"), write(1, "a", "0"), write(3, "a", "3")];
    let mut waiters = write_all(&mut group, leader, writes);
    assert_eq!(last_index(&mut group, leader), before + 1);
    group.settle();
    let versions: Vec<_> = waiters.iter_mut().map(version).collect();
    let first = versions[0];
    assert_eq!(versions, [first, first + 1, first, first + 2]);

    // Every replica has all writes of the bundle, also after a restart.
    group.pass(Duration::from_millis(200));
    for n in 1..=3 {
        group.restart(n);
        group.pass(Duration::from_secs(1));
        let view = group.member(n).replica.view();
        let value = |text| view.get(&key(text)).unwrap().map(|row| row.value);
        assert_eq!([value("a"), value("b")], [Some(key("3")), Some(key("2"))], "node {n}");
    }
}

#[test]
fn a_write_that_needs_the_row_before_it_has_an_entry_of_its_own() {
    let (mut group, leader) = ready();
    let before = last_index(&mut group, leader);
    let put = |key, value| (Origin::default(), Operation::Write(put(key, value)));
    let writes = vec![
        put("a", "1"),
        put("n", "5"),
        (Origin::default(), add("n", 2)),
        put("a", "2"),
        put("b", "2"),
    ];
    let mut waiters = write_all(&mut group, leader, writes);
    assert_eq!(last_index(&mut group, leader), before + 3);
    group.settle();
    assert!(waiters.iter_mut().all(|waiter| waiter.try_recv().expect("answered").is_ok()));
    assert_eq!(group.value(leader, "n").as_deref(), Some("7"));
}

/// Memtables do not copy large values, so a large value in a bundle would keep the whole entry in
/// memory.
#[test]
fn a_large_value_has_an_entry_of_its_own() {
    let (mut group, leader) = ready();
    let before = last_index(&mut group, leader);
    let large = "v".repeat(20_000);
    let values = ["1", "2", &large, "3"];
    let write = |value: &str| (Origin::default(), Operation::Write(put("a", value)));
    write_all(&mut group, leader, values.map(write).into());
    assert_eq!(last_index(&mut group, leader), before + 3);
}

/// Replicas of earlier releases cannot apply bundles, so none are proposed before the format
/// upgrade.
#[test]
fn each_write_has_an_entry_before_the_shard_has_risen() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let before = last_index(&mut group, leader);
    let writes = ["a", "b"].map(|key| (Origin::default(), Operation::Write(put(key, "1"))));
    write_all(&mut group, leader, writes.into());
    assert_eq!(last_index(&mut group, leader), before + 2);
}

#[test]
fn a_lost_entry_refuses_all_its_writes() {
    let (mut group, leader) = ready();
    group.cut = vec![NodeId(leader)];
    let writes = ["a", "b", "c"].map(|key| (Origin::default(), Operation::Write(put(key, "1"))));
    let mut waiters = write_all(&mut group, leader, writes.into());
    group.pass(Duration::from_secs(3));
    let next = (1..=3)
        .find(|n| *n != leader && group.member(*n).replica.status().role() == Role::Leader)
        .expect("the other two elect");
    assert!(group.answer(next, Operation::Write(put("a", "2"))).is_ok());
    group.cut.clear();
    group.pass(Duration::from_secs(1));
    for waiter in &mut waiters {
        let refused = waiter.try_recv().expect("answered");
        assert!(matches!(refused, Err(Refusal::NotLeader { .. })), "{refused:?}");
    }
    assert_eq!(group.value(next, "b"), None);
}

/// A watched absent key can be watched again after writes to it were refused together.
#[test]
fn a_refused_bundle_does_not_block_watching() {
    let (mut group, leader) = ready();
    let watch = || Operation::Watch { keys: vec![key("a")] };
    assert!(group.answer(leader, watch()).is_ok());
    // Start a leadership transfer that fails because its target is cut off.
    let other = (1..=3).find(|n| *n != leader).unwrap();
    group.cut = vec![NodeId(other)];
    group.event(leader, Event::Transfer(Some(NodeId(other))));
    let writes = ["a", "b"].map(|key| (Origin::default(), Operation::Write(put(key, "1"))));
    let mut waiters = write_all(&mut group, leader, writes.into());
    group.settle();
    for waiter in &mut waiters {
        let refused = waiter.try_recv().expect("answered");
        assert!(matches!(refused, Err(Refusal::NotLeader { .. })), "{refused:?}");
    }
    // The transfer times out, and the two connected replicas continue.
    group.pass(Duration::from_secs(2));
    let now_leader =
        (1..=3).find(|n| group.member(*n).replica.status().role() == Role::Leader).unwrap();
    assert_eq!(now_leader, leader, "the transfer failed");
    let mut watched = group.ask(leader, watch());
    group.pass(Duration::from_secs(2));
    let answered = watched.try_recv();
    assert!(matches!(answered, Ok(Ok(_))), "{answered:?}");
}
