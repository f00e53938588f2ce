//! Scripted forced recoveries, and the judge of the keys that they must keep.

use std::collections::BTreeSet;

use flotilla_bench::sim::forgotten_merges;
use flotilla_bench::sim::judges::{Configuration, Group, Judges, Replica, SurvivingCopy};

#[test]
fn a_shard_whose_copy_has_missed_its_end_is_revived() {
    assert_eq!(forgotten_merges::stale_copies_are_left(), Ok(()));
}

#[test]
fn the_keys_of_an_ended_shard_go_to_a_neighbour_that_begins_empty() {
    assert_eq!(forgotten_merges::no_copy_is_left(), Ok(()));
}

#[test]
fn ended_shards_begin_empty_if_no_other_is_known() {
    assert_eq!(forgotten_merges::all_known_shards_have_ended(), Ok(()));
}

/// Judges a loss after which a learner has the key `new`, and a stale voter the key `old`.
fn accepts(is_removed: bool, is_deleted: bool, found: &'static str) -> bool {
    let (mut judges, group) = (Judges::new(), Group(1));
    let (voter, learner) = (Replica(1), Replica(2));
    judges.members(group, &[voter]);
    judges.hard_state(group, voter, 1, Some(1));
    judges.term(group, voter, 1);
    judges.leads(group, voter, 1);
    for (index, learners) in [(1, None), (2, Some(vec![learner])), (3, Some(Vec::new()))] {
        judges.entry(group, voter, index, 1, index);
        if let Some(learners) = learners {
            let (voters, outgoing) = (vec![voter], Vec::new());
            let members = Configuration { voters, outgoing, learners, next_replica: 3 };
            judges.configured(group, voter, index, members);
        }
        judges.wrote(group, voter, index);
        judges.synced(group, voter, index);
        if index < 3 || is_removed {
            judges.committed(group, voter, index, 1);
        }
    }
    assert_eq!(judges.verdict(), Ok(()));
    judges.most_are_lost();
    judges.history_is_lost();
    for (replica, applied, key) in [(voter, 1, "old"), (learner, 2, "new")] {
        let copy = SurvivingCopy { node: replica.0, applied, keys: vec![key.into()] };
        judges.replica_survives(group, replica, copy);
    }
    judges.copies_are_left(1, &[(group, voter)].into());
    judges.copies_are_left(2, &BTreeSet::from_iter((!is_deleted).then_some((group, learner))));
    judges.all_keys_read(&[found.into()].into());
    judges.verdict().is_ok()
}

#[test]
fn a_copy_is_no_survivor_only_if_it_was_both_removed_and_deleted() {
    assert!(accepts(true, true, "old"));
    assert!(!accepts(true, true, "new"), "the next best copy counts");
    assert!(!accepts(true, false, "old") && !accepts(false, true, "old"));
}
