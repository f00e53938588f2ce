//! Disks that are slow but working: writing a vote takes longer than an election timeout.

use crate::timed::Timed;

/// Every combination of slow and fast disks for `count` replicas, as write times in milliseconds.
fn choices(count: u32, write_ms: u64) -> impl Iterator<Item = Vec<u64>> {
    let write_ms = move |slow: u32, at| if slow >> at & 1 == 1 { write_ms } else { 1 };
    (0..1 << count).map(move |slow| (0..count).map(|at| write_ms(slow, at)).collect())
}

fn slow_count(disks: &[u64]) -> usize {
    disks.iter().filter(|write_ms| **write_ms > 1).count()
}

/// While slow disks would have to write the votes for another leader, the leader stays: its group
/// serves reads all the time, and commits at the pace of the disks.
#[test]
fn a_leader_stays_while_too_few_fast_disks_could_elect_another() {
    for count in [3, 5] {
        for write_ms in [350, 600, 1100, 2500] {
            let most = |disks: &Vec<u64>| slow_count(disks) > disks.len() / 2;
            for disks in choices(count, write_ms).filter(most) {
                let mut group = Timed::new(u64::from(count), write_ms);
                let (commit, leased_ms) = (group.commit(), group.leased_ms);
                group.disks(&disks);
                group.run(10_000);
                assert_eq!(group.changes, 1, "{disks:?}: another leader");
                assert_eq!(
                    group.leased_ms,
                    leased_ms + 10_000,
                    "{disks:?}: a time without a lease"
                );
                assert!(group.commit() > commit + 50, "{disks:?}: {}", group.commit() - commit);
            }
        }
    }
}

/// A leader with a slow disk hands over once, to a replica with a fast one.
#[test]
fn a_leader_with_a_slow_disk_hands_over_once_if_a_fast_quorum_can_elect() {
    for count in [3, 5] {
        let few = |disks: &Vec<u64>| disks[0] > 1 && slow_count(disks) <= disks.len() / 2;
        for disks in choices(count, 1500).filter(few) {
            let mut group = Timed::new(u64::from(count), 7);
            group.disks(&disks);
            group.run(20_000);
            let leader = group.leader().expect("there is a leader");
            assert_eq!(disks[leader - 1], 1, "{disks:?}: {leader} leads");
            assert_eq!(group.changes, 2, "{disks:?}: the leader keeps changing");
        }
    }
}

/// However slow the remaining disks are, a leader is elected: late votes count, and candidates do
/// not disturb each other for as long as votes take.
#[test]
fn a_group_elects_a_leader_whatever_disks_are_slow() {
    for (count, write_ms, seed) in
        [(3, 300, 1), (3, 600, 2), (3, 2000, 3), (5, 450, 4), (5, 1100, 5)]
    {
        for disks in choices(count, write_ms) {
            let mut group = Timed::new(u64::from(count), seed);
            group.disks(&disks);
            group.run(5_000);
            group.kill(group.leader().expect("there is a leader"));
            let took_ms = group.run_until(60_000, |group| group.leader().is_some());
            // Allow for two consecutive disk writes, each queued behind a write in flight, and for
            // a second election after a split vote.
            assert!(took_ms <= 1000 + 10 * write_ms, "{disks:?}: no leader for {took_ms} ms");
            let commit = group.commit();
            group.run(10_000 + 4 * write_ms);
            assert!(group.commit() > commit, "{disks:?}: the new leader commits nothing");
        }
    }
}
