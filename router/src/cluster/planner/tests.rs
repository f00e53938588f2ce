//! Table-driven tests for each placement rule, and randomized runs of whole clusters.

mod automatic;
pub mod cluster;

use super::*;
use crate::metadata::node_list::{META_GROUP, MemberState};
use MemberState::{Draining, Lost, Member, Removed};
use cluster::{Cluster, nodes};
use proptest::prelude::*;

/// A shard's voters and learners, and the voters and learners that the plan should give it; `None`
/// if nothing changes.
type Case<'c> = (&'c [u64], &'c [u64], Option<(&'c [u64], &'c [u64])>);

/// Checks the placement of shard 1, whose members are given by each case.
fn check(cluster: &Cluster, cases: &[Case<'_>]) {
    for (voters, learners, expected) in cases {
        let mut cluster = cluster.clone();
        cluster.set(1, voters, learners);
        let placements = cluster.plan(100);
        let found = placements.iter().find(|placement| placement.group == GroupId(1));
        let found = found.map(|found| (found.voters.clone(), found.learners.clone()));
        let expected = expected.map(|(voters, learners)| (nodes(voters), nodes(learners)));
        assert_eq!(found, expected, "voters {voters:?}, learners {learners:?}");
    }
}

/// A cluster in which all nodes are in the state `Member`.
fn members(founders: u64, nodes: u64) -> Cluster {
    let mut cluster = Cluster::new(founders, nodes - founders, 2);
    (1..=nodes).for_each(|node| cluster.state(node, Member));
    cluster
}

#[test]
fn voters_grow_to_odd_numbers() {
    check(&members(1, 1), &[(&[1], &[], None)]);
    check(&members(1, 2), &[(&[1], &[], Some((&[1], &[2]))), (&[1], &[2], None)]);
    check(
        &members(1, 3),
        &[
            (&[1], &[], Some((&[1, 2, 3], &[]))),
            (&[1], &[2], Some((&[1, 2, 3], &[]))),
            (&[1, 2, 3], &[], None),
        ],
    );
    check(&members(2, 2), &[(&[1, 2], &[], None)]);
    check(&members(2, 3), &[(&[1, 2], &[], Some((&[1, 2, 3], &[])))]);
    check(
        &members(4, 4),
        &[(&[1, 2, 3, 4], &[], None), (&[1, 2, 3], &[4], Some((&[1, 2, 3, 4], &[])))],
    );
    check(&members(4, 6), &[(&[1, 2, 3, 4], &[], None)]);
    let mut five = members(3, 4);
    five.list.copies = Some(5);
    check(&five, &[(&[1, 2, 3], &[], Some((&[1, 2, 3], &[4])))]);
    five = members(3, 5);
    five.list.copies = Some(5);
    check(&five, &[(&[1, 2, 3], &[], Some((&[1, 2, 3, 4, 5], &[])))]);
}

#[test]
fn an_unreachable_node_gets_nothing_new_and_keeps_what_it_has() {
    let mut cluster = members(1, 3);
    cluster.down = nodes(&[2]).into_iter().collect();
    check(&cluster, &[(&[1], &[], Some((&[1], &[3]))), (&[1], &[2, 3], None), (&[2], &[], None)]);
    let mut cluster = members(3, 5);
    cluster.down = nodes(&[3]).into_iter().collect();
    check(&cluster, &[(&[1, 2, 3], &[], None)]);
    // A learner that does not respond is replaced by another.
    cluster.state(2, Lost);
    cluster.down = nodes(&[4]).into_iter().collect();
    check(&cluster, &[(&[1, 2, 3], &[4], Some((&[1, 3, 5], &[])))]);
}

#[test]
fn lost_and_draining_nodes_are_emptied_one_replica_at_a_time() {
    for state in [Lost, Removed, Draining] {
        let mut cluster = members(3, 4);
        cluster.state(3, state);
        check(
            &cluster,
            &[
                (&[1, 2, 3], &[], Some((&[1, 2, 4], &[]))),
                (&[1, 2, 3], &[4], Some((&[1, 2, 4], &[]))),
                (&[1, 2, 4], &[3], Some((&[1, 2, 4], &[]))),
                (&[1, 2, 4], &[], None),
            ],
        );
        // No node is free: voters stay, learners go.
        cluster.state(4, state);
        check(&cluster, &[(&[1, 2, 3], &[], None), (&[1, 2, 3], &[4], Some((&[1, 2, 3], &[])))]);
    }
    let mut cluster = members(5, 7);
    cluster.state(2, Draining);
    cluster.state(5, Lost);
    check(&cluster, &[(&[1, 2, 3, 4, 5], &[6], Some((&[1, 2, 3, 4, 6], &[])))]);
    check(&cluster, &[(&[1, 2, 3, 4, 6], &[], Some((&[1, 3, 4, 6, 7], &[])))]);
}

#[test]
fn a_shard_without_a_majority_waits_and_takes_no_place() {
    let mut cluster = members(3, 5);
    cluster.state(3, Lost);
    cluster.down = nodes(&[2]).into_iter().collect();
    cluster.set(2, &[1, 4, 3], &[]);
    check(&cluster, &[(&[1, 2, 3], &[], None)]);
    let groups: Vec<u64> = cluster.plan(1).iter().map(|placement| placement.group.0).collect();
    assert_eq!(groups, [2]);
}

#[test]
fn fewer_copies_leave_those_that_respond() {
    let mut cluster = members(5, 5);
    cluster.list.copies = Some(3);
    cluster.state(1, Draining);
    cluster.down = nodes(&[2]).into_iter().collect();
    check(&cluster, &[(&[1, 2, 3, 4, 5], &[], Some((&[3, 4, 5], &[])))]);
    cluster.list.copies = Some(1);
    check(&cluster, &[(&[1, 2, 3], &[], Some((&[3], &[]))), (&[1], &[4], Some((&[4], &[])))]);
}

#[test]
fn group_0_has_up_to_five_voters() {
    for (founders, count, copies, before, after) in [
        (3, 4, None, &[1, 2, 3][..], None),
        (3, 5, None, &[1, 2, 3], Some(&[1, 2, 3, 4, 5][..])),
        (7, 7, None, &[1, 2, 3, 4, 5, 6, 7], None),
        (7, 7, Some(3), &[1, 2, 3, 4, 5], None),
        (3, 3, Some(1), &[1, 2, 3], None),
    ] {
        let mut cluster = members(founders, count);
        cluster.list.copies = copies;
        cluster.set(0, before, &[]);
        let placements = cluster.plan(100);
        let found = placements.iter().find(|placement| placement.group == META_GROUP);
        assert_eq!(found.map(|found| found.voters.clone()), after.map(nodes));
    }
    // The meta group shrinks to let a node drain if no other node is free.
    let mut cluster = members(3, 5);
    cluster.set(0, &[1, 2, 3, 4, 5], &[]);
    cluster.state(2, Draining);
    let placements = cluster.plan(100);
    let found = placements.iter().find(|placement| placement.group == META_GROUP);
    let voters = &found.expect("it changes").voters;
    assert!(voters.len() == 3 && !voters.contains(&NodeId(2)), "{voters:?}");
}

#[test]
fn a_shard_on_the_move_is_finished_first() {
    let mut cluster = Cluster::new(3, 2, 8);
    cluster.set(8, &[1, 2, 5], &[]);
    cluster.state(4, Member);
    cluster.state(3, Draining);
    cluster.state(5, Draining);
    cluster.set(0, &[1, 2, 4], &[]);
    let first = cluster.plan(2);
    for (placement, group) in first.iter().zip(1..) {
        assert_eq!((placement.group, &placement.voters), (GroupId(group), &nodes(&[1, 2, 4])));
        assert!(cluster.step(placement));
    }
    // A lost replica is more urgent than a drain, but does not interrupt the moves that have begun.
    cluster.state(5, Lost);
    let mut second = cluster.plan(3);
    assert_eq!(second.pop().map(|placement| placement.group), Some(GroupId(8)));
    for (placement, first) in second.iter_mut().zip(&first) {
        assert_eq!(placement.epoch.conf_version, first.epoch.conf_version + 1);
        placement.epoch = first.epoch;
    }
    assert_eq!(second, first);
    cluster.finish(2);
    cluster.check_finished();
}

#[test]
fn no_replica_is_added_while_enough_are_catching_up() {
    let mut cluster = Cluster::new(1, 1, 8);
    let planned = |cluster: &Cluster, catching_up| {
        cluster.view(|view| plan(&PlanView { catching_up, ..*view }, 3).len())
    };
    assert_eq!([0, 2, 3, 9].map(|catching_up| planned(&cluster, catching_up)), [3, 3, 0, 0]);
    cluster.finish(3);
    cluster.list.copies = Some(1);
    assert_eq!(planned(&cluster, 9), 3, "fewer copies need not wait");
}

/// Node 4 has no free disk space and declines all snapshots. Node 5 has space.
#[test]
fn shards_that_cannot_move_do_not_stop_all_others() {
    let mut cluster = Cluster::new(3, 2, 40);
    (1..=5).for_each(|node| cluster.state(node, Member));
    cluster.state(3, Lost);
    // The same limit as the engine uses.
    const MOVING_MAX: usize = 16;
    (1..=16).for_each(|group| cluster.set(group, &[1, 2, 3], &[4]));
    let placements = cluster.plan(MOVING_MAX);
    let moves = |placement: &Placement| placement.group > GroupId(16);
    assert!(placements.iter().any(moves), "24 shards never replace their lost replica");
}

#[test]
fn joining_nodes_get_their_share_from_the_fullest() {
    for (founders, joining, shards) in [(3, 1, 8), (3, 2, 8), (3, 7, 40), (5, 3, 9), (4, 1, 3)] {
        let mut cluster = Cluster::new(founders, joining, shards);
        cluster.finish(2);
        cluster.check_finished();
        let replicas: Vec<usize> =
            cluster.list.nodes.keys().map(|node| cluster.replicas(*node)).collect();
        let (old, new) = replicas.split_at(founders as usize);
        let floor = replicas.iter().sum::<usize>() / replicas.len();
        assert!(replicas.iter().all(|replicas| *replicas >= floor), "{replicas:?}");
        assert!(new.iter().all(|replicas| *replicas <= floor + 1), "{replicas:?}");
        let spread = old.iter().max().zip(old.iter().min()).map(|(most, least)| most - least);
        assert!(spread <= Some(1), "{replicas:?}");
    }
}

#[test]
fn nodes_do_not_settle_before_all_shards_have_reported() {
    let mut cluster = Cluster::new(3, 1, 8);
    cluster.shards.retain(|group, _| *group == META_GROUP);
    assert_eq!((cluster.plan(9), cluster.view(settled)), (Vec::new(), Vec::new()));
}

#[test]
fn a_large_cluster_is_planned_as_a_whole() {
    let mut cluster = large_cluster();
    assert_eq!(cluster.view(|view| plan(view, 100)), Vec::new());
    cluster.state(500, Lost);
    cluster.state(900, Draining);
    cluster.state(1000, MemberState::Joining);
    let placements = cluster.view(|view| plan(view, 100));
    assert_eq!(placements.len(), 100);
    assert!(placements.iter().all(|placement| !placement.voters.contains(&NodeId(500))));
}

/// 1,000 nodes with 100,000 shards.
fn large_cluster() -> Cluster {
    let mut cluster = Cluster::new(3, 997, 100_000);
    (4..=1000).for_each(|node| cluster.state(node, Member));
    cluster.set(0, &[1, 2, 3, 4, 5], &[]);
    for group in 1..=100_000 {
        let first = group % 1000;
        cluster.set(group, &[first + 1, (first + 331) % 1000 + 1, (first + 667) % 1000 + 1], &[]);
    }
    cluster
}

/// A random cluster event, and a number that selects the node that it concerns.
fn event() -> impl Strategy<Value = (u8, u64)> {
    (0..14u8, any::<u64>())
}

/// Applies an event to the cluster, if an operator could cause it.
fn happen(cluster: &mut Cluster, kind: u8, choice: u64) {
    let ids: Vec<NodeId> = cluster.list.nodes.keys().copied().collect();
    let node = ids[(choice % ids.len() as u64) as usize];
    let list = &cluster.list;
    let next = match kind {
        0 | 1 if list.usable().count() < 8 => {
            let incarnation = 100 + ids.len() as u64;
            list.admit(incarnation, &format!("new{incarnation}:7")).map(|(next, _)| Some(next))
        }
        2 | 3 => list.drain(node, &cluster.facts()),
        4 => list.undrain(node),
        5 => {
            let mut facts = cluster.facts();
            facts.reachable.remove(&node);
            list.replace(node, &facts)
        }
        6 => list.remove(node, &cluster.facts()),
        7 => list.set_copies([1, 3, 5][(choice / 64 % 3) as usize]),
        8 => {
            cluster.down.insert(node);
            Ok(None)
        }
        _ => {
            cluster.down.clear();
            Ok(None)
        }
    };
    if let Ok(Some(next)) = next {
        cluster.list = next;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(120))]

    #[test]
    fn clusters_that_change_at_random_end_in_order(
        founders in 1..6u64,
        shards in 1..12u64,
        limit in 1..5usize,
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut cluster = Cluster::new(founders, 0, shards);
        for (kind, choice) in events {
            happen(&mut cluster, kind, choice);
            for round in 0..choice / 7 % 6 {
                let placements = cluster.plan(limit);
                for (at, placement) in placements.iter().enumerate() {
                    // Some placements are lost, others take effect in part.
                    for _ in 0..(choice >> (8 + (at as u64 + round) % 48)) % 4 {
                        cluster.step(placement);
                    }
                }
                for node in cluster.view(settled) {
                    let next = cluster.list.settled(node).unwrap();
                    cluster.list = next.unwrap();
                }
            }
        }
        cluster.down.clear();
        cluster.finish(limit);
        cluster.check_finished();
    }
}
