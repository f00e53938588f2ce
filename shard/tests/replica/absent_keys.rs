//! Transactions on keys that were absent when they were watched: they fail if the key was written
//! since, whichever replica leads.

use crate::common::{Group, put};
use crate::replica::bundles::write_all;
use crate::replica::{key, ready};
use flotilla_shard::*;
use std::time::Duration;

/// Watches the key `name`, and returns the version for a transaction's guard.
fn watch(group: &mut Group, n: u64, name: &str) -> u64 {
    match group.answer(n, Operation::Watch { keys: vec![key(name)] }) {
        Ok(Answer::Values(versions)) => {
            versions[0].as_ref().expect("a leader knows since when").version
        }
        other => panic!("not versions: {other:?}"),
    }
}

/// A transaction that puts a value under `name` if the key is unchanged since `version`.
fn transaction(name: &str, version: u64) -> Operation {
    let guards = vec![Guard { key: key(name), version }];
    Operation::Write(Write::Atomic { guards, steps: vec![Step::Write(put(name, "mine"))] })
}

fn took_effect(answer: Result<Answer, Refusal>) -> bool {
    match answer {
        Ok(Answer::Written(WriteOutcome::Atomic { outcomes, .. })) => outcomes.is_some(),
        other => panic!("not the outcome of a transaction: {other:?}"),
    }
}

fn expiring(name: &str) -> Write {
    Write::Put {
        key: key(name),
        value: key("v"),
        condition: Condition::Always,
        return_previous: false,
        expiry: Expiry::After(50),
    }
}

/// A watched absent key counts as changed even if the put shares its log entry with other puts.
#[test]
fn a_put_that_shares_its_entry_ends_an_absence() {
    let (mut group, leader) = ready();
    let version = watch(&mut group, leader, "a");
    let writes = ["b", "a"].map(|name| (Origin::default(), Operation::Write(put(name, "v"))));
    write_all(&mut group, leader, writes.into());
    group.settle();
    let delete = Write::Delete { keys: vec![key("a")] };
    assert!(group.answer(leader, Operation::Write(delete)).is_ok());
    assert!(!took_effect(group.answer(leader, transaction("a", version))));
}

#[test]
fn a_key_that_was_written_and_is_absent_again_has_changed() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let delete = |name| Write::Delete { keys: vec![key(name)] };
    let take = |name| Write::Take { key: key(name) };
    let flush = || Write::DeleteRange { range: KeyRange::whole() };
    let rename = |name| Write::Rename { from: key(name), to: key("else"), only_if_absent: false };
    let only_present = |name| match put(name, "v") {
        Write::Put { key, value, return_previous, expiry, .. } => {
            Write::Put { key, value, condition: Condition::IfPresent, return_previous, expiry }
        }
        _ => unreachable!("a put is a put"),
    };
    let cases = [
        ("deleted", vec![put("deleted", "v"), delete("deleted")], false),
        ("taken", vec![put("taken", "v"), take("taken")], false),
        ("flushed", vec![put("flushed", "v"), flush()], false),
        ("renamed", vec![put("renamed", "v"), rename("renamed")], false),
        ("expired", vec![expiring("expired")], false),
        ("untouched", vec![put("other", "v"), delete("other"), flush()], true),
        ("never there", vec![delete("never there"), only_present("never there")], true),
    ];
    // Run the cases with the rows in memory, then with the rows on disk.
    for _ in 0..2 {
        for (name, writes, lasts) in &cases {
            let version = watch(&mut group, leader, name);
            for write in writes {
                assert!(group.answer(leader, Operation::Write(write.clone())).is_ok());
            }
            group.pass(Duration::from_millis(60));
            assert_eq!(group.value(leader, name), None);
            let answer = group.answer(leader, transaction(name, version));
            assert_eq!(took_effect(answer), *lasts, "{name}");
            let version = watch(&mut group, leader, name);
            assert!(took_effect(group.answer(leader, transaction(name, version))), "{name} again");
            assert!(group.answer(leader, Operation::Write(delete(name))).is_ok());
        }
        for n in 1..=3 {
            group.checkpoint(n);
        }
    }
}

/// A write that is proposed but not committed when the watch begins may still create and delete the
/// key.
#[test]
fn writes_in_flight_come_before_the_reply_or_count() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let delete = Operation::Write(Write::Delete { keys: vec![key("a")] });
    group.network_held = true;
    let mut writes = vec![group.put(leader, "a", "v"), group.ask(leader, delete.clone())];
    let mut watched = group.ask(leader, Operation::Watch { keys: vec![key("a")] });
    writes.extend([group.put(leader, "a", "v"), group.ask(leader, delete)]);
    group.network_held = false;
    group.settle();
    assert!(writes.iter_mut().all(|write| matches!(write.try_recv(), Ok(Ok(_)))));
    let Ok(Ok(Answer::Values(versions))) = watched.try_recv() else { panic!("not versions") };
    let version = versions[0].as_ref().unwrap().version;
    let seen_at = Guard { key: key("a"), version }.absent_at().unwrap();
    let replica = &group.member(leader).replica;
    let applied = replica.status().snapshot(replica.descriptor()).applied_index;
    // The last two log entries are the second put and its deletion.
    let has_seen_both_puts = seen_at.0 >= applied - 1;
    assert_eq!(took_effect(group.answer(leader, transaction("a", version))), has_seen_both_puts);
    let version = watch(&mut group, leader, "b");
    assert!(took_effect(group.answer(leader, transaction("b", version))));
}

#[test]
fn a_new_leader_counts_on_nothing_that_it_has_not_seen() {
    let mut group = Group::new(3);
    let old = group.elect();
    let version = watch(&mut group, old, "a");
    let done = watch(&mut group, old, "done");
    let origin = Origin { session: 5, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };
    let named = |group: &mut Group, n| {
        let (timeout, current) = (Duration::from_secs(5), Consistency::Linearizable);
        let mut waiter = group.request_as(n, transaction("done", done), timeout, origin, current);
        group.settle();
        took_effect(waiter.try_recv().expect("an answer"))
    };
    assert!(named(&mut group, old));
    group.cut = vec![NodeId(old)];
    let new = group.elect();
    // A client that lost the reply retries, and gets the reply of the first attempt.
    assert!(named(&mut group, new), "it took effect");
    assert_eq!(group.value(new, "done").as_deref(), Some("mine"));
    assert!(group.answer(new, Operation::Write(put("a", "v"))).is_ok());
    assert!(group.answer(new, Operation::Write(Write::Take { key: key("a") })).is_ok());
    assert!(!took_effect(group.answer(new, transaction("a", version))));
    let version = watch(&mut group, new, "a");
    assert!(took_effect(group.answer(new, transaction("a", version))), "the second try");
}
