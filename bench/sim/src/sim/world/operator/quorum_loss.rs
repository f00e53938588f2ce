//! Quorum loss: at the end of a run most nodes are permanently lost, and an operator forces the
//! recovery of the others.
//!
//! All replicas have all entries when the nodes are lost, so nothing that was acknowledged may be
//! missing afterwards: the clients' history continues, and its judge does not know of the loss.
//! What the clients try meanwhile may take effect or not. Two operators order the recovery at the
//! same time, and the surviving nodes crash and restart.
//!
//! The rules about logs and quorums end with the loss, because the members of groups change without
//! a majority.
//!
//! What is absent: losses that leave stale replicas (`loss_during_faults`), and lost nodes that
//! return. The transport's tests show that other nodes refuse those.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_router::Router;
use flotilla_router::cluster::forced_recovery::ForcedRecoveryError;
use flotilla_shard::effects::Event;
use flotilla_shard::forced_recovery::SKIPPED;
use flotilla_shard::{GroupId, META_GROUP, NodeId};

use super::loss_during_faults;
use super::{LossDuringFaults, Progress, QuorumLoss, RECOVERIES};
use crate::sim::clock::nanos;
use crate::sim::judges::{Rule, Violation};
use crate::sim::state::{Phase, SimEvent, name};
use crate::sim::world::planner::Placements;
use crate::sim::world::{Death, World};

/// How long an operator waits for one attempt.
const PATIENCE: Duration = Duration::from_secs(25);

/// How long the forced recovery of all groups may take.
const RECOVERED_MAX: Duration = Duration::from_secs(300);

/// Maximum number of crashes of surviving nodes.
const CRASHES_MAX: u64 = 4;

impl World {
    /// True while backups or restores are in progress that a planned quorum loss would interrupt.
    pub(crate) fn has_operator_tasks(&self) -> bool {
        let lives = |at: usize, number| {
            self.nodes[at].life.as_ref().is_some_and(|life| life.number == number)
        };
        let backup = self.backup.iter().map(|backup| (backup.rows.at, backup.rows.life));
        let restores = self.restores.restores.iter().flatten().map(|it| (it.at, it.life));
        self.sim.options.has_worst_day
            && backup.chain(restores).any(|(at, number)| lives(at, number))
    }

    /// Prepares the quorum loss, if this run has one and every replica is healthy: starts to move
    /// some replicas, so that they are in transit when the nodes are lost. Returns false if there
    /// will be no loss.
    pub(crate) fn prepare_quorum_loss(&mut self) -> bool {
        let is_rotten = self.nodes.iter().any(|node| node.is_rotten);
        let is_possible = self.sim.options.has_worst_day && self.quorum_loss.is_none();
        if !is_possible || is_rotten || !self.may_reconfigure() || self.unrecovered().is_some() {
            return false;
        }
        let last = |group| {
            let hosted = self.hosted(group).into_iter();
            let statuses = hosted.map(|(_, it)| it.status.snapshot(it.replica.descriptor()));
            (group, statuses.map(|status| status.applied_index).max().unwrap_or(0))
        };
        self.eve = Some(self.groups().into_iter().map(last).collect());
        for _ in 0..self.sim.random.below(4) {
            self.choose_places();
        }
        true
    }

    /// True if a replica of the group on a surviving node has everything up to `last`.
    fn keeps_all(&self, group: GroupId, last: u64, lost: &BTreeSet<NodeId>) -> bool {
        self.hosted(group).into_iter().filter(|(node, _)| !lost.contains(node)).any(|(_, it)| {
            let status = it.status.snapshot(it.replica.descriptor());
            let lacks = status.suspect || status.needs_snapshot || status.installing;
            !lacks && status.applied_index >= last
        })
    }

    /// Loses most nodes. Returns false, and loses none, if a group would lose acknowledged entries.
    pub(crate) fn begin_quorum_loss(&mut self) -> bool {
        let Some(eve) = self.eve.take() else { return false };
        let mut left: Vec<usize> =
            (0..self.nodes.len()).filter(|at| !self.nodes[*at].is_lost).collect();
        let count = self.sim.random.between(left.len() as u64 / 2, left.len() as u64 - 1);
        let mut lost = BTreeSet::new();
        for _ in 0..count.max(1) {
            let at = self.sim.random.below(left.len() as u64) as usize;
            lost.insert(name(left.swap_remove(at)));
        }
        // Otherwise acknowledged writes may be lost.
        if !eve.iter().all(|(group, last)| self.keeps_all(*group, *last, &lost)) {
            return false;
        }
        let mut versions = BTreeMap::new();
        for group in self.groups() {
            let Some((_, report)) = self.led(group) else { continue };
            let is_moving = self.misplaced(group).is_some();
            let voters = report.members.voters;
            if is_moving {
                self.sim.count("groups that were moving on the worst day");
                continue;
            }
            let gone = voters.iter().filter(|voter| lost.contains(&voter.node)).count();
            if voters.len() - gone <= voters.len() / 2 {
                versions.insert(group, self.version_of(group));
            }
        }
        self.sim.trace.describe(self.sim.now, format_args!("LOST {lost:?}"));
        // Include the nodes that were lost and replaced earlier: the operator cannot tell them from
        // the newly lost ones.
        lost.extend(self.nodes.iter().filter(|node| node.is_lost).map(|node| name(node.at)));
        self.sim.count("worst days");
        self.sim.add("groups without a majority", versions.len() as u64);
        self.lose(lost, versions, None);
        (0..self.nodes.len()).for_each(|at| self.send_node_list_to_survivor(at));
        for client in 0..self.clients.len() {
            self.sim.after(Duration::ZERO, SimEvent::Client(client));
        }
        true
    }

    /// Kills the `lost` nodes permanently, and begins the phase of quorum loss. `versions`: see
    /// [`QuorumLoss::versions`].
    pub(crate) fn lose(
        &mut self,
        lost: BTreeSet<NodeId>,
        versions: BTreeMap<GroupId, u64>,
        harsh: Option<LossDuringFaults>,
    ) {
        self.sim.judges.most_are_lost();
        for node in &lost {
            let at = node.0 as usize - 1;
            // Some nodes in `lost` were lost earlier, and are already down.
            self.die(at, Death::PowerLoss);
            self.nodes[at].is_lost = true;
        }
        versions.keys().for_each(|group| self.damage_one_of(*group));
        let (began, crashes_left) = (self.sim.now, self.sim.random.below(CRASHES_MAX + 1));
        let operators = [None, None];
        self.quorum_loss =
            Some(QuorumLoss { lost, began, crashes_left, operators, versions, harsh });
        self.phase = Phase::QuorumLoss;
        self.replace_earlier_releases();
    }

    /// Sometimes damages the rows of one of a group's surviving replicas, if there are several.
    pub(crate) fn damage_one_of(&mut self, group: GroupId) {
        let hosted = self.hosted(group).into_iter();
        let left: Vec<_> =
            hosted.map(|(node, it)| (node, it.replica.view().generation())).collect();
        if left.len() < 2 || !self.sim.random.permille(300) {
            return;
        }
        let (node, generation) = self.sim.random.pick(&left);
        if self.is_alone_among_removed(group, node) {
            return;
        }
        self.sim.count("damaged copies among those that are left");
        self.with_incarnation(node.0 as usize - 1, None, |life, _, _| {
            life.mailbox.put(group, Event::RowsLost { generation });
            true
        });
    }

    /// True if `node` has the only voter of `group`, and a removed replica still exists. If that voter is
    /// damaged, it keeps the removed copy for the operator, so the group may never reach its planned nodes.
    fn is_alone_among_removed(&self, group: GroupId, node: NodeId) -> bool {
        let hosted: Vec<_> = self.hosted(group).into_iter().collect();
        let mut own =
            hosted.iter().filter(|(at, _)| *at == node).map(|(_, it)| it.replica.members());
        own.any(|members| {
            members.voters.iter().chain(&members.outgoing).all(|voter| voter.node == node)
                && hosted.iter().any(|(at, _)| members.on(*at).is_none())
        })
    }

    /// The highest version of a group's rows on the surviving nodes.
    fn version_of(&self, group: GroupId) -> u64 {
        let hosted = self.hosted(group).into_iter();
        hosted.map(|(_, hosted)| hosted.replica.version()).max().unwrap_or(0)
    }

    /// Drives the forced recovery: restarts the operators' attempts that were interrupted, and
    /// crashes surviving nodes.
    pub(crate) fn drive_forced_recovery(&mut self) {
        if self.examine_copies() {
            return;
        }
        let Some(day) = &mut self.quorum_loss else { return };
        let (lost, began, harsh) = (day.lost.clone(), day.began, day.harsh);
        if day.crashes_left > 0 && self.sim.random.permille(20) {
            day.crashes_left -= 1;
            let at = self.sim.random.below(self.nodes.len() as u64) as usize;
            let how = if self.sim.random.permille(500) { Death::PowerLoss } else { Death::Kill };
            self.die(at, how);
        }
        if self.sim.now - began > nanos(RECOVERED_MAX) {
            let text = format!("without {lost:?} the groups have not gone on");
            self.sim.judges.found(Violation::new(Rule::Liveness, text));
        }
        for operator in 0..2 {
            // Poll, because nothing wakes an operator whose node died while it waited for an
            // answer.
            self.poll_recovery(operator);
            if self.phase != Phase::QuorumLoss {
                return;
            }
            // The second operator notices the loss later.
            let is_idle =
                self.quorum_loss.as_ref().is_some_and(|day| day.operators[operator].is_none());
            if is_idle && (operator == 0 || self.sim.random.permille(30)) {
                let lost = lost.clone();
                let task = match harsh {
                    Some(it) => self.send(|router, _| {
                        loss_during_faults::recover(router, lost, it.begins_empty)
                    }),
                    None => self.send(|router, _| recover(router, lost)),
                };
                if let Some(day) = &mut self.quorum_loss {
                    day.operators[operator] = task;
                }
                self.poll_recovery(operator);
            }
        }
    }

    /// Polls the recovery attempt of one of the operators.
    pub(crate) fn poll_recovery(&mut self, operator: usize) {
        let Some(day) = &mut self.quorum_loss else { return };
        let Some(task) = day.operators[operator].take() else { return };
        match self.poll_task(RECOVERIES[operator], task) {
            Progress::Waits(task) => {
                if let Some(day) = &mut self.quorum_loss {
                    day.operators[operator] = Some(task);
                }
            }
            Progress::Lost => self.sim.count("recoveries whose node died"),
            Progress::Done(Err(error)) => {
                self.sim.count("recoveries that were refused");
                self.sim.trace.describe(self.sim.now, format_args!("not recovered: {error}"));
            }
            Progress::Done(Ok(false)) => {
                self.sim.count("recoveries that left keys without a copy");
                if let Some(harsh) = self.quorum_loss.as_mut().and_then(|day| day.harsh.as_mut()) {
                    harsh.begins_empty = true;
                }
            }
            Progress::Done(Ok(true)) => {
                self.sim.count("recoveries");
                self.end_quorum_loss();
            }
        }
    }

    /// Ends the phase of quorum loss once every group is recovered, and places all replicas on the
    /// surviving nodes.
    fn end_quorum_loss(&mut self) {
        if self.phase != Phase::QuorumLoss {
            return;
        }
        let left: Vec<NodeId> =
            (0..self.nodes.len()).filter(|at| !self.nodes[*at].is_lost).map(name).collect();
        let voters = left.iter().copied().take(if left.len() < 3 { 1 } else { 3 });
        let places = Placements { voters: voters.collect(), learners: BTreeSet::new() };
        self.planner.plans.values_mut().for_each(|plans| *plans = vec![places.clone()]);
        self.end_loss_during_faults();
        self.phase = Phase::Healed;
        self.healed_at = self.sim.now;
    }
}

impl World {
    /// Checks that recovered groups do not reuse row versions that the lost voters may have
    /// assigned.
    pub(crate) fn compare_versions(&mut self) {
        let Some(day) = &self.quorum_loss else { return };
        for (group, before) in day.versions.clone() {
            let after = self.version_of(group);
            if after < before + SKIPPED / 2 {
                let text = format!(
                    "group {group} goes on with version {after}: those behind {before} may be known to clients"
                );
                self.sim.judges.found(Violation::new(Rule::Linearizability, text));
            }
        }
    }
}

async fn recover(router: Router, lost: BTreeSet<NodeId>) -> Result<bool, ForcedRecoveryError> {
    let deadline = router.environment().now() + PATIENCE;
    let remains = router.prepare_recovery(&lost, deadline).await?;
    router.go_on(&remains, |group| group == META_GROUP, deadline).await?;
    // A run without a meta group has no node list, so a router asks only the nodes of the shards
    // that it knows. A replica always survives, so the operator retries through any node.
    if remains.plan.dead().any(|(_, shard)| shard.copies.is_empty()) {
        return Err(ForcedRecoveryError::Changed);
    }
    let remains = router.prepare_recovery(&lost, deadline).await?;
    router.recover_shards(&remains, false, deadline).await.map(|_| true)
}
