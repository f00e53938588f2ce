//! Heartbeats pass but entries do not: a stalled data connection, or a path whose real MTU is
//! smaller than announced.

use flotilla_consensus::Message;

use crate::timed::Timed;

fn is_data(message: &Message) -> bool {
    matches!(message, Message::Append { entries, .. } if !entries.is_empty())
}

#[test]
fn a_leader_whose_entries_do_not_arrive_steps_down() {
    for count in [3, 5] {
        for write_ms in [1, 600] {
            let mut group = Timed::new(count, write_ms);
            group.disks(&vec![write_ms; count as usize]);
            group.loses = |from, _, message| from == 1 && is_data(message);
            let took_ms = group.run_until(60_000, |group| group.leader() != Some(1));
            assert!(took_ms < 15_000, "it led for {took_ms} ms");
            let commit = group.commit();
            group.run(30_000);
            assert!(group.commit() > commit + 100, "its successor commits");
            assert_eq!(group.changes, 2, "and it continues to lead");
        }
    }
}

/// A leader whose entries reach one of its two followers still has a quorum.
#[test]
fn a_leader_that_reaches_a_quorum_stays() {
    let mut group = Timed::new(3, 1);
    group.loses = |from, to, message| (from, to) == (1, 2) && is_data(message);
    group.run(60_000);
    assert_eq!((group.leader(), group.changes), (Some(1), 1));
}

/// One follower gets no entries and the other is dead, so no other replica could be elected.
#[test]
fn a_leader_without_a_possible_successor_stays() {
    let mut group = Timed::new(3, 1);
    group.loses = |from, _, message| from == 1 && is_data(message);
    group.kill(3);
    group.run(60_000);
    assert_eq!((group.leader(), group.changes), (Some(1), 1));
}

/// Entries that have arrived and are being written slowly count as delivered.
#[test]
fn a_leader_whose_followers_write_slowly_stays() {
    let mut group = Timed::new(3, 1);
    group.disks(&[1, 50_000, 50_000]);
    group.run(120_000);
    assert_eq!((group.leader(), group.changes), (Some(1), 1));
}

/// If the entries of every leader are lost, leaders change less and less often.
#[test]
fn leaders_change_rarely_if_no_entries_arrive_from_any() {
    let mut group = Timed::new(3, 1);
    group.loses = |_, _, message| is_data(message);
    group.run(600_000);
    let changes = group.changes;
    assert!(changes < 15, "{changes} leaders in ten minutes");
    group.run(600_000);
    assert!(group.changes < changes + 5, "{} leaders in twenty minutes", group.changes);
    group.loses = |_, _, _| false;
    let commit = group.commit();
    group.run(5_000);
    assert!(group.commit() > commit + 10, "it commits as soon as entries arrive");
}
