//! Membership changes while replicas restart and lose their journals, and messages are delayed or
//! lost.

use super::{add, number};
use crate::common::{Group, Random, Waiter};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::collections::BTreeSet;
use std::time::Duration;

/// The most nodes that ever have replicas.
const NODES: usize = 5;

/// The clients' observations of a counter that only grows.
#[derive(Default)]
struct Clients {
    writes: Vec<Waiter>,
    /// Pending reads, each with the highest acknowledged value when it began.
    reads: Vec<(Waiter, i64)>,
    acknowledged: BTreeSet<i64>,
}

impl Clients {
    fn highest(&self) -> i64 {
        self.acknowledged.last().copied().unwrap_or(0)
    }

    fn ask(&mut self, group: &mut Group, n: u64, writes: bool) {
        let highest = self.highest();
        match writes {
            true => self.writes.push(group.ask(n, add("n", 1))),
            false => {
                let read = Operation::Get { key: "n".into() };
                self.reads.push((group.ask(n, read), highest));
            }
        }
    }

    fn check(&mut self) {
        let acknowledged = &mut self.acknowledged;
        self.writes.retain_mut(|waiter| match waiter.try_recv() {
            Ok(Ok(answer)) => {
                let value = number(Ok(answer));
                assert!(acknowledged.insert(value), "two writes made it {value}");
                false
            }
            Ok(Err(_)) => false,
            Err(_) => true,
        });
        self.reads.retain_mut(|(waiter, highest)| match waiter.try_recv() {
            Ok(Ok(Answer::Value(entry))) => {
                let value = entry.map_or(0, |entry| text(&entry.value));
                assert!(value >= *highest, "a read returned {value} after {highest}");
                false
            }
            Ok(_) => false,
            Err(_) => true,
        });
    }
}

fn text(value: &[u8]) -> i64 {
    std::str::from_utf8(value).expect("digits").parse().expect("a number")
}

/// Nodes of a random placement: an odd number of voters, and sometimes a learner.
fn nodes(random: &mut Random, known: usize) -> (Vec<u64>, Vec<u64>) {
    // The test's nodes join in order.
    let mut all: Vec<u64> = (1..=(known + 1).min(NODES) as u64).collect();
    for at in (1..all.len()).rev() {
        all.swap(at, random.below(at + 1));
    }
    let voters = if all.len() >= 3 && random.below(4) > 0 { 3 } else { 1 };
    let learners = random.below(2).min(all.len() - voters);
    (all[..voters].to_vec(), all[voters..voters + learners].to_vec())
}

fn disturb(group: &mut Group, random: &mut Random) {
    let hosts = group.hosts();
    let n = hosts[random.below(hosts.len())];
    match random.below(10) {
        0..=1 => group.restart(n),
        2 => group.cut = vec![NodeId(n)],
        3..=4 => group.cut.clear(),
        5 => lose_journal(group, n),
        _ => {
            let leader = hosts
                .iter()
                .find(|n| group.members[**n as usize - 1].replica.status().role() == Role::Leader);
            let Some(leader) = leader.copied() else { return };
            let (voters, learners) = nodes(random, group.members.len());
            let epoch = group.member(leader).replica.descriptor().epoch;
            let list = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect();
            let (voters, learners) = (list(voters), list(learners));
            let group_id = crate::common::GROUP;
            let placement = Placement { group: group_id, epoch, voters, learners };
            group.event(leader, Event::Place(placement));
        }
    }
}

/// Loses the journal of node `n`, but only if the group survives that: it has three voters, and the
/// others are healthy.
fn lose_journal(group: &mut Group, n: u64) {
    let hosts = group.hosts();
    let members = group.member(n).replica.members();
    let is_calm = hosts.iter().all(|n| {
        let replica = &group.member(*n).replica;
        let status = replica.status().snapshot(replica.descriptor());
        // Unapplied entries may contain a configuration in which this replica is the only voter.
        let is_current = status.last_index == status.applied_index;
        !status.suspect && is_current && replica.members() == members
    });
    if is_calm && members.voters.len() == 3 && !members.is_joint() && group.cut.is_empty() {
        group.lose_journal(n);
    }
}

fn run(seed: u64) {
    let mut random = Random(seed);
    let mut group = Group::new(if seed.is_multiple_of(2) { 1 } else { 3 });
    let leader = group.elect();
    group.event(leader, Event::RaiseFormat(FORMAT_10));
    group.settle();
    let mut clients = Clients::default();
    for _ in 0..8000 {
        match random.below(200) {
            0..=1 => disturb(&mut group, &mut random),
            2..=13 => {
                let hosts = group.hosts();
                let n = hosts[random.below(hosts.len())];
                clients.ask(&mut group, n, random.below(2) == 0);
            }
            _ => group.step(&mut random),
        }
        clients.check();
    }
    group.cut.clear();
    group.pass(Duration::from_secs(3));
    let leader = group.elect();
    clients.check();
    group.place(leader, &[1, 2, 3], &[]);
    group.pass(Duration::from_secs(5));
    let leader = group.elect();
    let value = group.value(leader, "n").map_or(0, |value| text(value.as_bytes()));
    assert!(value >= clients.highest(), "{value} after {}", clients.highest());
    assert_eq!(group.places(leader), (vec![1, 2, 3], vec![]));
    group.question(leader);
    assert_eq!(group.hosts(), [1, 2, 3]);
}

/// `CHURN_SEEDS=100..200` tries other schedules.
#[test]
fn a_counter_survives_whatever_happens_to_its_replicas() {
    let seeds = std::env::var("CHURN_SEEDS").ok().and_then(|seeds| {
        let (from, to) = seeds.split_once("..")?;
        Some(from.parse().ok()?..to.parse().ok()?)
    });
    for seed in seeds.unwrap_or(0..8) {
        println!("seed {seed}");
        run(seed);
    }
}
