//! Spreads replicas over zones, and over nodes by their writes, bytes and number.
//!
//! Each of the three quantities has an upper limit above the mean of the nodes. The number of
//! replicas also has a lower limit. A replica moves
//!
//! 1. out of a zone that has more voters of its shard than another zone would have,
//! 2. from a node above a limit, if it contributes at least as much of that quantity as the node's
//!    average replica,
//! 3. or from a node with more replicas than the mean to a node below the lower limit.
//!
//! Rules 2 and 3 never put more voters into one zone, and never lift a node above a limit. The
//! exception is a replica that moves because of its writes or bytes: it may exceed the limit on the
//! number, since a light replica can move away afterwards. So each move reduces one of the
//! following, and increases none listed before it: voters that share a zone, writes and bytes above
//! their limits, replicas above their limit, replicas missing below the lower limit. Therefore the
//! moves converge.
//!
//! With cells, rule 1 instead moves each shard that is outside all cells to one, and rules 2 and 3
//! move shards only to cells. The limits then hold for every node that gains or loses a replica.
//!
//! A move in progress shows as a learner that its shard does not need. Each plan decides anew which
//! voter it replaces.

use super::Cell;
use super::balance::{PlannerInput, StableShard};
use super::state::Planner;
use super::step::{Action, Reason, Step};
use super::voter_sets::{added, dropped, mix, replaced, voters};
use crate::metadata::node_list::META_GROUP;
use flotilla_shard::{GroupId, NodeId, Placement, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// The weight that a replica adds to its node: writes, bytes, and a replica count of one.
type Weights = [u64; 3];
const WRITES: usize = 0;
const BYTES: usize = 1;
const COUNT: usize = 2;

/// Writes and bytes are counted in units of the split limit divided by this. Smaller differences do
/// not justify moving a replica.
const UNITS: u64 = 32;

/// Maximum number of concurrent replica moves to a node, and likewise away from it.
const MOVES_MAX: usize = 2;

/// Only this many of the emptiest nodes are considered as targets of a move, which bounds the
/// planning time.
const TARGETS_MAX: usize = 32;

/// A responding node, as it will be after all moves in progress.
#[derive(Default)]
struct Host {
    total: Weights,
    arriving: usize,
    leaving: usize,
}

/// The distribution of replicas over the nodes, from which balancing moves are planned.
pub(super) struct Spread<'p, 'v> {
    outlook: &'p PlannerInput<'v>,
    planner: &'p Planner<'p>,
    hosts: BTreeMap<NodeId, Host>,
    /// A node's upper limits for writes, bytes and number of replicas.
    lines: Weights,
    /// How far a node must exceed a limit before replicas leave it. Writes fluctuate, and a node
    /// that was filled to the limit should not give replicas back.
    slack: Weights,
    /// The mean number of replicas per node, rounded down. `count_min` is the lower limit.
    count_mean: u64,
    count_min: u64,
    moved: BTreeSet<GroupId>,
}

impl<'p, 'v> Spread<'p, 'v> {
    /// Counts the replicas as they will be after the `repairs`.
    pub(super) fn new(
        outlook: &'p PlannerInput<'v>,
        planner: &'p Planner<'p>,
        repairs: &[Step],
    ) -> Self {
        let hosts = planner.ready.iter().map(|node| (*node, Host::default())).collect();
        let (lines, slack, moved) = (Weights::default(), Weights::default(), BTreeSet::new());
        let mut spread =
            Spread { outlook, planner, hosts, lines, slack, count_mean: 0, count_min: 0, moved };
        let repaired: BTreeMap<GroupId, &Action> =
            repairs.iter().map(|step| (step.group, &step.action)).collect();
        let (mut sum, mut heaviest) = (Weights::default(), Weights::default());
        for (group, report) in outlook.view.shards {
            let weights = spread.weights(*group);
            heaviest = std::array::from_fn(|at| heaviest[at].max(weights[at]));
            let mut count = |node: NodeId| {
                let Some(host) = spread.hosts.get_mut(&node) else { return };
                host.total = plus(host.total, weights);
                host.arriving += usize::from(!voters(report).any(|voter| voter == node));
                sum = plus(sum, weights);
            };
            match repaired.get(group) {
                Some(Action::Place(placement)) => placement.voters.iter().copied().for_each(count),
                _ => voters(report).for_each(&mut count),
            }
        }
        let nodes = spread.hosts.len().max(1) as u64;
        let mean = sum.map(|sum| sum / nodes);
        // Set the limits so that a node at the mean can take any replica.
        spread.lines = std::array::from_fn(|at| mean[at] + heaviest[at].max(mean[at] / 10));
        spread.slack[WRITES] = mean[WRITES] / 20;
        (spread.count_mean, spread.count_min) = (mean[COUNT], mean[COUNT] - mean[COUNT] / 10);
        spread
    }

    /// Continues the move for which the shard has a learner, or abandons it if it no longer helps
    /// any node.
    pub(super) fn finish(&mut self, report: &ShardReport) -> Step {
        let (group, to) = (report.descriptor.group, report.members.learners[0].node);
        let weights = self.weights(group);
        let fullness = |node: NodeId| {
            let relieved = (0..3).any(|at| self.relieves(node, weights, at));
            (relieved, self.hosts[&node].total[COUNT])
        };
        let relief = |cell: &&Cell| {
            let sources = || dropped(report, cell).map(fullness);
            (sources().any(|(relieved, _)| relieved), sources().map(|(_, count)| count).min())
        };
        if let Some(cell) = self.planner.cells_ahead(report).max_by_key(relief) {
            return self.step(report, cell.clone(), Reason::Unfinished);
        }
        if self.has_cells() && group != META_GROUP {
            return placed(report, voters(report).collect(), Reason::Surplus);
        }
        let source = |from: NodeId| {
            let gain = self.zone_gain(report, from, to)?;
            let (old, new) = (&self.hosts[&from].total, &self.hosts[&to].total);
            let relieved = (0..3).find(|at| self.relieves(from, weights, *at));
            // This test is weaker than the rules that start a move, so that small changes do not
            // waste a replica that was already copied.
            let evened = (0..3).rfind(|at| weights[*at] > 0 && old[*at] > new[*at] + weights[*at]);
            let reason = match (relieved, evened) {
                _ if gain > 0 => Reason::Zone(from),
                (None, Some(COUNT)) => Reason::Few(to),
                (Some(at), _) | (None, Some(at)) => too_much(from, at),
                (None, None) => return None,
            };
            Some(((gain, relieved.is_some(), old[COUNT]), from, reason))
        };
        match voters(report).filter_map(source).max_by_key(|(rank, ..)| *rank) {
            Some((_, from, reason)) => self.step(report, replaced(report, from, to), reason),
            None => placed(report, voters(report).collect(), Reason::Surplus),
        }
    }

    /// Starts as many new moves as the nodes accept concurrently.
    pub(super) fn begin(&mut self, steady: &[StableShard<'v>]) -> Vec<Step> {
        let movable = steady.iter().map(|shard| shard.report);
        let movable: Vec<&ShardReport> =
            movable.filter(|it| self.planner.is_complete(it)).collect();
        let mut steps = match self.has_cells() {
            true => [self.spread_over_zones(&[]), self.gather(&movable)].concat(),
            false => self.spread_over_zones(&movable),
        };
        let has_poor = self.hosts.values().any(|host| host.total[COUNT] < self.count_min);
        let gives = |host: &Host| {
            (0..3).any(|at| self.is_above(&host.total, at))
                || has_poor && host.total[COUNT] > self.count_mean
        };
        let sources = self.hosts.iter().filter(|(_, host)| gives(host));
        let mut sources: BTreeMap<NodeId, Vec<(&ShardReport, Weights)>> =
            sources.map(|(node, _)| (*node, Vec::new())).collect();
        for report in movable {
            for node in voters(report) {
                let Some(replicas) = sources.get_mut(&node) else { continue };
                replicas.push((report, self.weights(report.descriptor.group)));
            }
        }
        let mut sources: Vec<_> = sources.into_iter().collect();
        sources.sort_by_key(|(node, _)| std::cmp::Reverse(self.hosts[node].total[COUNT]));
        for (from, mut replicas) in sources {
            // Shards adjacent in key order are often busy together, so they should not all move to
            // one node.
            replicas.sort_unstable_by_key(|(report, _)| mix(report.descriptor.group, from));
            while self.hosts[&from].leaving < MOVES_MAX
                && let Some((report, to, reason)) = self.next_move(from, &replicas)
            {
                steps.push(self.step(report, to, reason));
            }
        }
        steps
    }

    fn has_cells(&self) -> bool {
        !self.planner.cells.is_empty()
    }

    /// Moves each shard that is outside all cells to one of those that have most of its voters.
    fn gather(&mut self, movable: &[&'v ShardReport]) -> Vec<Step> {
        let (planner, mut steps) = (self.planner, Vec::new());
        for report in movable {
            let cells = || voters(report).flat_map(|node| planner.cells_of(node));
            if cells().any(|cell| added(report, cell).next().is_none()) {
                continue;
            }
            let cost = |cell: &&Cell| {
                let counts = added(report, cell).map(|node| self.hosts[&node].total[COUNT]);
                (added(report, cell).count(), !self.can_begin(report, cell), counts.max())
            };
            let best = cells().filter(|cell| planner.accepts(cell, report)).min_by_key(cost);
            if let Some(cell) = best.filter(|cell| self.can_begin(report, cell)) {
                steps.push(self.step(report, cell.clone(), Reason::Cell));
            }
        }
        steps
    }

    /// True if all nodes that a move of the shard to `nodes` concerns can take part in it now.
    fn can_begin(&self, report: &ShardReport, nodes: &[NodeId]) -> bool {
        self.planner.accepts(nodes, report)
            && added(report, nodes).all(|node| self.hosts[&node].arriving < MOVES_MAX)
            && dropped(report, nodes).all(|node| self.hosts[&node].leaving < MOVES_MAX)
    }

    /// The voters that the shard may have after a move from `from` to `to`, the cheapest first.
    fn destinations(&self, report: &ShardReport, from: NodeId, to: NodeId) -> Vec<Vec<NodeId>> {
        if !self.has_cells() {
            return Vec::from_iter(
                self.zone_gain(report, from, to).map(|_| replaced(report, from, to)),
            );
        }
        let cells = self.planner.cells_of(to).filter(|cell| !cell.contains(&from));
        let mut cells: Vec<Cell> = cells.filter(|it| self.can_begin(report, it)).cloned().collect();
        cells.sort_by_key(|cell| added(report, cell).count());
        cells
    }

    fn spread_over_zones(&mut self, movable: &[&'v ShardReport]) -> Vec<Step> {
        let (planner, mut steps) = (self.planner, Vec::new());
        if !planner.zones.are_used() {
            return steps;
        }
        let meta = self.outlook.view.shards.get(&META_GROUP);
        let meta = meta.filter(|meta| planner.is_complete(meta) && planner.is_at_rest(meta));
        let mut open = self.open(COUNT);
        let mut zones = planner.zones.one_of_each(&open);
        for report in meta.into_iter().chain(movable.iter().copied()) {
            let crowded = voters(report).filter(|from| {
                let gains = |to: &NodeId| self.zone_gain(report, *from, *to) > Some(0);
                planner.zones.shared(*from, voters(report)) > 1
                    && self.hosts[from].leaving < MOVES_MAX
                    && zones.iter().any(gains)
            });
            let Some(from) = crowded.max_by_key(|from| self.hosts[from].total[COUNT]) else {
                continue;
            };
            let free = open.iter().copied().filter(|to| !voters(report).any(|voter| voter == *to));
            let best = free.rev().max_by_key(|to| self.zone_gain(report, from, *to));
            if let Some(to) = best.filter(|to| self.zone_gain(report, from, *to) > Some(0)) {
                steps.push(self.step(report, replaced(report, from, to), Reason::Zone(from)));
                open = self.open(COUNT);
                zones = planner.zones.one_of_each(&open);
            }
        }
        steps
    }

    /// The next of these `replicas` that should leave `from`, its new voters, and the reason.
    fn next_move<'r>(
        &self,
        from: NodeId,
        replicas: &[(&'r ShardReport, Weights)],
    ) -> Option<(&'r ShardReport, Vec<NodeId>, Reason)> {
        // No node that has only `floor` replicas loses one.
        let first =
            |targets: Vec<NodeId>, at: usize, floor: u64, helps: &dyn Fn(Weights) -> bool| {
                let helping: Vec<_> =
                    replicas.iter().filter(|(_, weights)| helps(*weights)).collect();
                let mut lines = self.lines;
                lines[COUNT] += if at == COUNT { 0 } else { MOVES_MAX as u64 };
                targets.into_iter().take(TARGETS_MAX).find_map(|to| {
                    helping.iter().find_map(|(report, weights)| {
                        let fits = |node: NodeId| {
                            let total = plus(self.hosts[&node].total, *weights);
                            (0..3).all(|at| weights[at] == 0 || total[at] <= lines[at])
                        };
                        if !fits(to)
                            || voters(report).any(|voter| voter == to)
                            || self.moved.contains(&report.descriptor.group)
                        {
                            return None;
                        }
                        let spares = |node: NodeId| self.hosts[&node].total[COUNT] > floor;
                        let mut all = self.destinations(report, from, to).into_iter();
                        let nodes = all.find(|it| {
                            added(report, it).all(fits) && dropped(report, it).all(spares)
                        })?;
                        Some((*report, to, nodes))
                    })
                })
            };
        let total = self.hosts[&from].total;
        for at in (0..3).filter(|at| self.is_above(&total, *at)) {
            // If only the number of replicas is too high, move replicas that are no heavier than
            // the average.
            let is_light = |it: Weights| (0..3).all(|at| it[at] * total[COUNT] <= total[at]);
            let helps = |it| self.relieves(from, it, at) && (at != COUNT || is_light(it));
            if let Some((report, _, nodes)) = first(self.open(at), at, 0, &helps) {
                return Some((report, nodes, too_much(from, at)));
            }
        }
        if total[COUNT] <= self.count_mean {
            return None;
        }
        let mut poor = self.open(COUNT);
        poor.retain(|node| self.hosts[node].total[COUNT] < self.count_min);
        let (report, to, nodes) = first(poor, COUNT, self.count_min, &|_| true)?;
        Some((report, nodes, Reason::Few(to)))
    }

    /// The nodes that accept another replica now, in ascending order of the quantity at index `at`.
    fn open(&self, at: usize) -> Vec<NodeId> {
        let open = self.hosts.iter().filter(|(node, host)| {
            host.arriving < MOVES_MAX && self.outlook.figures.nodes[node].takes_replicas
        });
        let mut open: Vec<_> = open.map(|(node, host)| (host.total[at], *node)).collect();
        open.sort_unstable();
        open.into_iter().map(|(_, node)| node).collect()
    }

    /// True if `node` exceeds its limit for quantity `at`, and a replica with `weights` contributes
    /// at least as much of it as the node's average replica. Without the second condition, a node
    /// with one hot shard would lose all its cold shards.
    fn relieves(&self, node: NodeId, weights: Weights, at: usize) -> bool {
        let total = &self.hosts[&node].total;
        self.is_above(total, at) && weights[at] * total[COUNT] >= total[at]
    }

    fn is_above(&self, total: &Weights, at: usize) -> bool {
        total[at] > self.lines[at] + self.slack[at]
    }

    /// By how much a move from `from` to `to` reduces the number of voters in the replica's zone.
    /// `None` if it would increase that number.
    fn zone_gain(&self, report: &ShardReport, from: NodeId, to: NodeId) -> Option<usize> {
        let shared =
            |node| self.planner.zones.shared(node, voters(report).filter(|it| *it != from));
        shared(from).checked_sub(shared(to))
    }

    fn weights(&self, group: GroupId) -> Weights {
        let mut weights = Weights::default();
        weights[COUNT] = u64::from(group != META_GROUP);
        if let Some(figures) = self.outlook.figures.shards.get(&group) {
            let policy = self.outlook.policy;
            let units = |of: u64, limit: u64| of.checked_div(limit.div_ceil(UNITS)).unwrap_or(0);
            weights[WRITES] = units(figures.writes, policy.split_load);
            weights[BYTES] = units(figures.bytes, policy.split_bytes);
        }
        weights
    }

    /// Returns the step for a move, and updates the nodes' totals as if it were complete.
    fn step(&mut self, report: &ShardReport, nodes: Vec<NodeId>, reason: Reason) -> Step {
        let weights = self.weights(report.descriptor.group);
        for from in dropped(report, &nodes) {
            self.hosts.entry(from).and_modify(|host| {
                host.total = std::array::from_fn(|at| host.total[at] - weights[at]);
                host.leaving += 1;
            });
        }
        for to in added(report, &nodes) {
            self.hosts.entry(to).and_modify(|host| {
                host.total = plus(host.total, weights);
                host.arriving += 1;
            });
        }
        self.moved.insert(report.descriptor.group);
        placed(report, nodes, reason)
    }
}

fn plus(one: Weights, other: Weights) -> Weights {
    std::array::from_fn(|at| one[at] + other[at])
}

fn too_much(node: NodeId, at: usize) -> Reason {
    match at {
        WRITES => Reason::Writes(node),
        BYTES => Reason::Bytes(node),
        _ => Reason::Many(node),
    }
}

fn placed(report: &ShardReport, mut voters: Vec<NodeId>, reason: Reason) -> Step {
    voters.sort_unstable();
    let (group, epoch) = (report.descriptor.group, report.descriptor.epoch);
    let placement = Placement { group, epoch, voters, learners: Vec::new() };
    Step { group, action: Action::Place(placement), reason }
}
