//! A sole voter replays its log over a row that cannot be read.

use crate::common::{Group, put};
use crate::replica::damage::{DAMAGED, answer_reads_with_damage, group_with_counter, transact};
use crate::replica::snapshots::local_text;
use bytes::Bytes;
use flotilla_shard::*;
use std::time::Duration;

const N: Bytes = Bytes::from_static(b"n");
const Z: Bytes = Bytes::from_static(b"z");
const ADD: Write = Write::Add { key: N, delta: 1 };

fn write(group: &mut Group, write: Write) {
    group.answer(1, Operation::Write(write)).unwrap();
}

fn put_n(condition: Condition, expiry: Expiry) -> Write {
    Write::Put { key: N, value: "5".into(), condition, return_previous: false, expiry }
}

fn if_absent(keys: [Bytes; 2]) -> Write {
    let changes = keys.map(|key| BatchChange::Put { key, value: "3".into() }).into();
    Write::Batch { changes, if_all_absent: true }
}

/// Each kind of write that reads `n`.
fn readers() -> Vec<Write> {
    let (expiry, condition) = (Expiry::After(1_000_000), ExpireCondition::Always);
    let steps = || vec![Step::Write(ADD), Step::Write(put("z", "1"))];
    vec![
        ADD,
        put_n(Condition::IfAbsent, Expiry::Never),
        put_n(Condition::IfPresent, Expiry::Keep),
        Write::CompareAndSwap { key: N, expect: Expect::Absent, new: Some("4".into()), expiry },
        Write::Expire { key: N, expiry, condition, return_value: false },
        Write::Append { key: N, value: "0".into() },
        Write::Delete { keys: vec![N] },
        Write::Take { key: N },
        Write::Rename { from: N, to: Z, only_if_absent: false },
        Write::Copy { from: N, to: Z, replace: true },
        if_absent([Z, N]),
        Write::Atomic { guards: Vec::new(), steps: steps() },
        Write::Atomic { guards: vec![Guard { key: N, version: 0 }], steps: steps() },
    ]
}

fn restart_with_damage(group: &mut Group, accepts_loss: bool) {
    group.restart(1);
    if accepts_loss {
        group.member(1).replica.accept_data_loss();
    }
    group.member(1).reads_held = true;
    for _ in 0..20 {
        group.pass(Duration::from_millis(50));
        answer_reads_with_damage(group, 1, "n");
    }
    group.member(1).reads_held = false;
}

fn refusal(group: &mut Group) -> Refusal {
    group.answer(1, Operation::Get { key: "y".into() }).unwrap_err()
}

/// The row was intact when the log was written: present, deleted, or expired.
#[test]
fn transactions_outlast_a_row_that_is_damaged_before_a_restart() {
    let states = [ADD, Write::Delete { keys: vec![N] }, put_n(Condition::Always, Expiry::After(1))];
    for (state, reader) in
        states.iter().flat_map(|state| readers().into_iter().map(move |it| (state, it)))
    {
        let (mut group, scene) = (group_with_counter(false), format!("{reader:?} after {state:?}"));
        write(&mut group, state.clone());
        group.pass(Duration::from_millis(10));
        group.checkpoint(1);
        [reader, ADD, put("x", "1")].into_iter().for_each(|it| write(&mut group, it));
        transact(&mut group, 1);
        let values = |group: &mut Group| ["n", "y", "z"].map(|key| group.value(1, key));
        let acknowledged = values(&mut group);

        restart_with_damage(&mut group, false);
        assert!(
            matches!(refusal(&mut group), Refusal::Corrupt(text) if text.contains("--accept-data-loss"))
        );
        group.pass(Duration::from_secs(5));
        assert_eq!(values(&mut group), acknowledged, "the error has passed: {scene}");

        for _ in 0..2 {
            restart_with_damage(&mut group, true);
            assert!(
                matches!(refusal(&mut group), Refusal::Busy { .. }),
                "a checkpoint comes first"
            );
        }
        let guess = group.member(1).replica.status().damage().guess.unwrap();
        group.checkpoint(1);
        group.restart(1);
        group.elect();
        let [n, y, z] = values(&mut group);
        assert!(n.is_none() && guess.unknown.contains(&N) && y == acknowledged[1], "{scene}");
        let is_named = guess.doubtful.contains(&Z) || z.is_none() && guess.unknown.contains(&Z);
        assert!(z == acknowledged[2] || is_named, "{scene}: {guess:?}");
    }
}

#[test]
fn a_key_that_is_overwritten_unread_survives_a_guess_and_later_members_get_the_same_rows() {
    let mut group = group_with_counter(false);
    let copy = Write::Copy { from: N, to: Z, replace: true };
    [copy, put("n", "7"), ADD].into_iter().for_each(|it| write(&mut group, it));
    restart_with_damage(&mut group, true);
    group.checkpoint(1);
    group.pass(Duration::from_secs(1));
    write(&mut group, Write::Add { key: Z, delta: 5 });
    group.place(1, &[1], &[2]);
    group.pass(Duration::from_secs(3));
    assert_eq!(["n", "z"].map(|key| local_text(&mut group, 2, key)), ["8", "5"]);
}

#[test]
fn a_shard_with_a_learner_never_guesses() {
    let mut group = group_with_counter(true);
    write(&mut group, ADD);
    restart_with_damage(&mut group, true);
    assert!(matches!(refusal(&mut group), Refusal::Corrupt(text) if text.contains("other copy")));
}

/// While `z` exists, the second write would stop before it reads `n`.
#[test]
fn a_write_that_may_read_a_damaged_row_is_not_logged() {
    let mut group = group_with_counter(false);
    write(&mut group, put("z", "1"));
    group.member(1).reads_held = true;
    let [_deleted, mut refused] = [Write::Delete { keys: vec![Z] }, if_absent([Z, N])]
        .map(|it| group.request(1, Operation::Write(it), Duration::from_secs(5)));
    answer_reads_with_damage(&mut group, 1, "n");
    assert_eq!(refused.try_recv().unwrap(), DAMAGED);
    assert_eq!(group.value(1, "z"), None);
}
