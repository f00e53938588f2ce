//! Shards of the simulated cluster split and merge, by the product's router, while faults happen.
//!
//! Runs with handovers have a meta group, which assigns the numbers of groups. Once a new group has
//! a leader, it gets as many voters as the largest group.
//!
//! What is absent: the choice of good splits and merges, which is up to the product's planner.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use flotilla_router::cluster::handover::{HandoverError, SplitAt};
use flotilla_shard::{Descriptor, GroupId, HandoverRole, KeyRange, META_GROUP};

use super::{HANDOVERS, Progress};
use crate::sim::clients::embedded::table;
use crate::sim::clock::nanos;
use crate::sim::judges::Group;
use crate::sim::node::Node;
use crate::sim::state::{Phase, SimEvent, name};
use crate::sim::world::World;
use crate::sim::world::planner::Placements;

/// How long an operator waits for a split or merge to end.
const PATIENCE: Duration = Duration::from_secs(8);

/// The longest pause of a transaction's coordinator whose anchor is about to move.
const PAUSE_MAX: Duration = Duration::from_millis(1500);

/// With this many shards or more, a shard merges with its chosen neighbour instead of splitting.
const SHARDS_MAX: usize = 9;

/// With more shards than this, none splits in a run with `saves_merges`.
const SHARDS_SAVING: usize = 4;

impl World {
    /// The groups that exist, and have had a leader.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.planner.plans.keys().copied().collect()
    }

    /// The shards with keys, in key order, according to their leaders.
    pub(crate) fn led_shards(&self) -> Vec<Descriptor> {
        let led = self.groups().into_iter().filter_map(|group| self.led(group));
        let shards = led.map(|(_, report)| report.descriptor);
        let mut shards: Vec<_> =
            shards.filter(|it| it.group != META_GROUP && !it.range.is_empty()).collect();
        shards.sort_by(|one, other| one.range.start.cmp(&other.range.start));
        shards
    }

    /// Begins a split or a merge through a random node, unless both operators already have a
    /// handover in progress.
    pub(crate) fn hand_over(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        let pause = self.sim.delay(self.sim.options.handover_interval_max);
        self.sim.after(pause, SimEvent::HandOver);
        (0..HANDOVERS.len()).for_each(|at| self.poll_handover(at));
        if let Some(at) = self.handovers.iter().position(Option::is_none) {
            self.begin_handover(at);
        }
    }

    /// Makes one of the operators order a random split or merge.
    pub(crate) fn begin_handover(&mut self, operator: usize) {
        let shards = self.led_shards();
        if shards.is_empty() || !self.may_reconfigure() {
            return;
        }
        let (counters, values) = self.keys.all();
        let saves_merges = self.sim.options.combined.is_some_and(|it| it.saves_merges);
        let mut keys = match saves_merges {
            true => self.keys.bank.keys().to_vec(),
            false => [&counters, &values, self.keys.bank.keys()].concat(),
        };
        if self.sim.options.embedding.has_programs() {
            keys.extend(table::KEYS.map(Bytes::from));
        }
        let random = &mut self.sim.random;
        let (at, key) = (
            random.below(shards.len() as u64) as usize,
            keys[random.below(keys.len() as u64) as usize].clone(),
        );
        let (group, is_middle) = (shards[at].group, random.permille(300));
        let neighbour = shards.get(if random.permille(500) { at + 1 } else { at.wrapping_sub(1) });
        let taker = neighbour
            .map(|it| it.group)
            .filter(|_| shards.len() >= SHARDS_MAX || random.permille(450));
        let holder =
            shards.iter().find(|shard| shard.range.contains(&key)).map_or(group, |it| it.group);
        let (group, taker) = match self.merge_under_transaction(&shards) {
            Some((giver, taker)) => (giver, Some(taker)),
            None if saves_merges && (operator > 0 || shards.len() > SHARDS_SAVING) => return,
            None if saves_merges => (group, None),
            None => (group, taker),
        };
        let task = self.send(move |router, now| {
            let deadline = now.instant + PATIENCE;
            async move {
                match taker {
                    Some(taker) => router.merge(group, taker, deadline).await.map(|()| "merges"),
                    None if is_middle => {
                        router.split(group, SplitAt::Middle, deadline).await.map(|_| "splits")
                    }
                    None => {
                        router.split(holder, SplitAt::Key(key), deadline).await.map(|_| "splits")
                    }
                }
            }
        });
        // Avoid a node whose disk may be damaged: the only replica of a new group would not survive
        // that.
        self.handovers[operator] = task.filter(|task| self.is_reliable(task.at));
        self.poll_handover(operator);
    }

    /// In combined runs, sometimes chooses a merge during a transaction: from the shard with its
    /// anchor into a neighbour in which it has locks too. Coordinators that run slow calls may be
    /// paused meanwhile.
    fn merge_under_transaction(&mut self, shards: &[Descriptor]) -> Option<(GroupId, GroupId)> {
        self.sim.options.combined?;
        let is_busy = |node: &Node| node.life.as_ref().is_some_and(|it| it.interpreter.is_busy());
        if !self.nodes.iter().any(is_busy) {
            return None;
        }
        // Mostly wait until the lock on the anchor itself has expired.
        let (inspections, is_early) = (&self.sim.inspections, self.sim.random.permille(30));
        let has_anchor = |(giver, taker): &(&Descriptor, &Descriptor)| {
            let locked = inspections.anchors_in(giver.group);
            let is_due =
                |it: &Bytes| giver.range.contains(it) && (is_early || !locked.contains(it));
            inspections.anchors_in(taker.group).iter().any(is_due)
        };
        let mut pairs = shards.windows(2).flat_map(|it| [(&it[0], &it[1]), (&it[1], &it[0])]);
        let (giver, taker) = pairs.find(has_anchor)?;
        self.sim.count("merges ordered under a transaction");
        for node in &mut self.nodes {
            if is_busy(node) && self.sim.random.permille(150) {
                let pause = self.sim.random.duration(Duration::ZERO, PAUSE_MAX);
                node.paused_until = node.paused_until.max(self.sim.now + nanos(pause));
                self.sim.count("coordinators paused");
            }
        }
        Some((giver.group, taker.group))
    }

    /// Polls the split or merge of one of the operators.
    pub(crate) fn poll_handover(&mut self, operator: usize) {
        let Some(task) = self.handovers[operator].take() else { return };
        match self.poll_task(HANDOVERS[operator], task) {
            Progress::Waits(task) => self.handovers[operator] = Some(task),
            Progress::Lost => self.sim.count("handovers whose operator died"),
            Progress::Done(Ok(kind)) => self.sim.count(kind),
            Progress::Done(Err(HandoverError::Unfinished(_))) => {
                self.sim.count("handovers that outlasted their operator")
            }
            Progress::Done(Err(error)) => {
                self.sim.trace.describe(self.sim.now, format_args!("no handover: {error}"));
                self.sim.count("handovers that were refused");
            }
        }
    }

    /// The groups that have a replica on a running node but no placement plan: they are new, or
    /// have ended.
    pub(crate) fn unplanned_groups(&self) -> BTreeSet<GroupId> {
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        let hosted = lives.flat_map(|life| life.replicas.keys().copied());
        hosted.filter(|group| !self.planner.plans.contains_key(group)).collect()
    }

    /// Plans the placement of new groups, and forgets the groups that have ended.
    pub(crate) fn follow_groups(&mut self) {
        let judges = &self.sim.judges;
        self.planner.plans.retain(|group, _| !judges.has_ended(Group(group.0)));
        for group in self.unplanned_groups() {
            let Some((founder, _)) =
                self.led(group).filter(|_| !self.sim.judges.has_ended(Group(group.0)))
            else {
                continue;
            };
            let voters_of =
                |plans: &Vec<Placements>| plans.last().map_or(0, |places| places.voters.len());
            let wanted = self.planner.plans.values().map(voters_of).max().unwrap_or(1);
            let present = self.nodes.iter().filter(|node| !node.is_lost && !node.is_away);
            let mut others: Vec<_> =
                present.map(|node| name(node.at)).filter(|node| *node != founder).collect();
            let turn = self.planner.random.below(others.len().max(1) as u64) as usize;
            others.rotate_left(turn);
            let voters = [founder].into_iter().chain(others).take(wanted).collect();
            self.planner
                .plans
                .insert(group, vec![Placements { voters, learners: BTreeSet::new() }]);
        }
    }

    /// Describes an unfinished handover; `None` if there is none, and each key is in exactly one
    /// shard.
    pub(crate) fn unfinished_handover(&self) -> Option<String> {
        if let Some(group) = self.unplanned_groups().first() {
            return Some(format!("group {group} is new, or has ended and left a replica"));
        }
        for group in self.groups() {
            for (_, hosted) in self.hosted(group).into_iter().filter(|(_, it)| it.is_leader()) {
                let role = hosted.replica.handover_role();
                if *role != HandoverRole::Idle || hosted.replica.descriptor().range.is_empty() {
                    return Some(format!(
                        "group {group} has {:?}: {role:?}",
                        hosted.replica.descriptor()
                    ));
                }
            }
        }
        for life in self.nodes.iter().filter_map(|node| node.life.as_ref()) {
            if let Some(taker) = life.lifecycle.gifts().first() {
                return Some(format!("node {} keeps a gift for group {taker}", name(life.at)));
            }
        }
        let shards = self.led_shards();
        let all = shards.iter().try_fold(KeyRange::empty(), |all, shard| all.adjoin(&shard.range));
        (!all.is_some_and(|all| all.is_whole()))
            .then(|| format!("the shards do not have each key once: {shards:?}"))
    }
}
