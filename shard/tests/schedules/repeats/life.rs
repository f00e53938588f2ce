//! One simulated run of a group, from its first election to the final comparison of its replicas.

use std::time::Duration;

use flotilla_shard::effects::Event;
use flotilla_shard::*;

use super::backups::Backups;
use super::clients::{Client, ObservedReplies, number, tend_all};
use super::faults::{Faults, calm};
use super::scripts::Scripts;
use crate::common::{Group, Random};

/// Number of steps in the fault phase of a run.
const STEPS: u64 = 12_000;

/// Number of time jumps in the fault phase of a run with a quiescent group.
const LEAPS: u64 = 400;

/// The node whose replica leads.
pub fn leader_of(group: &Group) -> Option<u64> {
    let leads = |n: &u64| {
        let replica = &group.members[*n as usize - 1].replica;
        replica.status().role() == Role::Leader
    };
    group.hosts().into_iter().find(leads)
}

pub struct SimulatedRun {
    random: Random,
    group: Group,
    clients: Vec<Client>,
    told: ObservedReplies,
    scripts: Scripts,
    faults: Faults,
}

impl SimulatedRun {
    pub fn new(seed: u64, clients: u64) -> SimulatedRun {
        let mut group = Group::new(3);
        group.postpones = true;
        SimulatedRun {
            random: Random(seed),
            group,
            clients: (1..=clients).map(Client::new).collect(),
            told: ObservedReplies::default(),
            scripts: Scripts::new(),
            faults: Faults::default(),
        }
    }

    fn begin(&mut self) {
        let leader = self.group.elect();
        self.group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
        self.group.settle();
    }

    /// Runs the simulation. `moves` adds membership changes to the faults.
    pub fn live(mut self, moves: bool) {
        self.begin();
        let mut backups = Backups::default();
        for _ in 0..STEPS {
            let SimulatedRun { random, group, scripts, faults, .. } = &mut self;
            match random.below(250) {
                0..=1 => faults.disturb(group, random, scripts, moves),
                _ => group.step(random),
            }
            self.tend(true);
            backups.tend(&mut self.group, &mut self.random, &self.told, &self.clients);
        }
        calm(&mut self.group);
        self.group.pass(Duration::from_secs(3));
        self.end();
    }

    /// Runs the simulation with a quiescent group: bursts of faults and requests alternate with
    /// jumps in time.
    pub fn live_quietly(mut self) {
        self.group.attach_liveness();
        self.begin();
        for _ in 0..LEAPS {
            let SimulatedRun { random, group, scripts, faults, .. } = &mut self;
            if random.below(4) == 0 {
                faults.disturb(group, random, scripts, false);
            }
            for _ in 0..self.random.below(40) {
                if self.random.below(3) == 0 {
                    self.group.settle();
                }
                self.tend(true);
            }
            let ms = [1, 20, 60, 200, 1000, 4000][self.random.below(6)];
            self.group.pass(Duration::from_millis(ms));
            if self.random.below(5) == 0 {
                let n = self.random.below(3) as u64 + 1;
                self.group.checkpoint(n);
            }
        }
        calm(&mut self.group);
        self.group.pass(Duration::from_secs(5));
        self.end();
    }

    fn tend(&mut self, goes_on: bool) {
        let SimulatedRun { random, group, clients, told, scripts, .. } = self;
        scripts.step(group, random);
        tend_all(clients, group, random, told, goes_on);
    }

    /// Completes all requests, and checks that the replicas agree with each other and with the
    /// replies to clients.
    fn end(mut self) {
        self.group.elect();
        for _ in 0..200_000 {
            if self.clients.iter().all(|client| client.is_done) {
                break;
            }
            match self.random.below(20) {
                0 => self.group.pass(Duration::from_millis(10)),
                _ => self.group.step(&mut self.random),
            }
            self.tend(false);
        }
        assert!(self.clients.iter().all(|client| client.is_done), "requests without an end");
        // Drain the messages and scripts that are still in flight from earlier attempts.
        for _ in 0..2000 {
            self.group.step(&mut self.random);
            self.scripts.step(&mut self.group, &mut self.random);
        }
        self.group.pass(Duration::from_secs(7));
        self.scripts.end_all(&mut self.group);
        let leader = self.group.elect();
        let mut value =
            |key| self.group.value(leader, key).map_or(0, |value| number(value.as_bytes()));
        let (n, m) = (value("n"), value("m"));
        let ObservedReplies { numbers, yes, no } = &self.told;
        assert_eq!((n, m), (numbers.len() as i64, *yes), "written and told; {no} times no");
        self.compare(leader);
    }

    fn compare(&mut self, leader: u64) {
        self.group.pass(Duration::from_secs(2));
        self.group.question(leader);
        self.group.pass(Duration::from_secs(2));
        let own = (1..=self.clients.len()).map(|client| format!("p{client}"));
        let keys: Vec<String> = ["n", "m"].map(String::from).into_iter().chain(own).collect();
        let rows = |group: &Group, n: u64| -> Vec<_> {
            let view = group.members[n as usize - 1].replica.view();
            let rows = keys.iter().map(|key| view.get(key.as_bytes()).expect("healthy rows"));
            rows.map(|row| row.map(|row| (row.value, row.version))).collect()
        };
        let expected = rows(&self.group, leader);
        for n in self.group.hosts() {
            assert_eq!(rows(&self.group, n), expected, "nodes {n} and {leader} differ");
        }
    }
}
