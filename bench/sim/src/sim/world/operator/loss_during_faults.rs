//! Quorum loss with data loss: nodes are lost in the middle of the faults, while keys move and
//! locks are held, and other nodes return that were down for some seconds. Shards may be left with
//! a stale replica, or with none.
//!
//! The clients' history is judged up to the loss. Afterwards the surviving replicas determine which
//! permanent keys must exist. The final checks are as strict as in any other run: all keys are
//! served, no lock is left, and a backup works.
//!
//! What is absent: the operators' retries and the crashes during the recovery, which are in
//! `quorum_loss`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flotilla_router::Router;
use flotilla_router::cluster::forced_recovery::{
    ForcedRecoveryError, SetAsideOutcome, SetAsideWriter,
};
use flotilla_router::cluster::membership::{ListedNode, MemberState, NodeList};
use flotilla_shard::forced_recovery::PinnedCopy;
use flotilla_shard::{META_GROUP, NodeId};
use tokio::sync::oneshot;

use super::{FillStage, LossDuringFaults, QuorumLoss};
use crate::sim::clock::nanos;
use crate::sim::judges::{Group, Replica, SurvivingCopy};
use crate::sim::node::HostedReplica;
use crate::sim::observers::replica::keys_of;
use crate::sim::state::{Phase, SimEvent, name};
use crate::sim::world::{Death, World};

/// Maximum downtime of a node before the quorum loss, and after the loss.
const AWAY_BEFORE_MAX: Duration = Duration::from_secs(8);
const AWAY_AFTER_MAX: Duration = Duration::from_secs(3);

/// For how long after the loss the surviving replicas are examined, and no operator acts. By then
/// all surviving nodes run.
const EXAMINED_FOR: Duration = Duration::from_secs(9);

/// How long an operator waits for one attempt.
const PATIENCE: Duration = Duration::from_secs(60);

impl World {
    fn has_harsh_day(&self) -> bool {
        self.sim.options.combined.is_some_and(|combined| combined.has_harsh_day)
    }

    /// Schedules the nodes that go down shortly before the loss.
    pub(crate) fn schedule_absences(&mut self) {
        if !self.has_harsh_day() {
            return;
        }
        for _ in 0..self.sim.random.pick(&[0, 1, 1, 1, 1, 1, 2]) {
            let before = self.sim.random.duration(Duration::ZERO, AWAY_BEFORE_MAX);
            self.sim.after(self.sim.options.life.saturating_sub(before), SimEvent::Absence);
        }
    }

    /// A node dies, and stays down until the faults have ended.
    pub(crate) fn begin_absence(&mut self) {
        let at = self.sim.random.below(self.nodes.len() as u64) as usize;
        if self.phase == Phase::Faults && !self.nodes[at].is_lost {
            self.die(at, Death::Kill);
            self.nodes[at].is_away = true;
        }
    }

    /// Schedules the restart of the nodes that were kept down until the end of the faults.
    pub(crate) fn end_absences(&mut self) {
        for at in 0..self.nodes.len() {
            if std::mem::take(&mut self.nodes[at].is_away) {
                let delay = self.sim.delay(AWAY_AFTER_MAX);
                self.sim.after(delay, SimEvent::Reopen(at));
            }
        }
    }

    /// Permanently loses nodes in the middle of the fault phase, if this run's options ask for that
    /// and the data formats allow a forced recovery. Returns true if nodes were lost.
    pub(crate) fn begin_loss_during_faults(&mut self) -> bool {
        if !self.has_harsh_day() || !self.may_reconfigure() || !self.keys.keep_time {
            return false;
        }
        let lost = self.choose_lost();
        if lost.is_empty() {
            return false;
        }
        self.sim.trace.describe(self.sim.now, format_args!("LOST {lost:?}"));
        self.sim.count("harsh days");
        let returned = self.history_clock.stamp(self.sim.now);
        let calls = self.clients.iter().filter_map(|client| client.call.as_ref());
        for line in calls.flat_map(|call| call.unfinished_lines(returned)) {
            self.history.push((self.history.len() + 1, line));
        }
        self.programs.before_loss = Some(self.programs.history.transactions());
        self.sim.judges.history_is_lost();
        let begins_empty = self.sim.random.permille(300);
        let judged = (self.history.len(), self.ledger.len());
        self.lose(lost, BTreeMap::new(), Some(LossDuringFaults { judged, begins_empty }));
        self.heal_all();
        (0..self.nodes.len()).for_each(|at| self.send_node_list_to_survivor(at));
        for group in self.groups() {
            if self.sim.random.permille(200) {
                self.damage_one_of(group);
            }
        }
        true
    }

    /// Chooses the lost nodes: those that were lost before, and some that are not being kept down.
    /// Mostly these are all voters of the shard whose range has changed last.
    fn choose_lost(&mut self) -> BTreeSet<NodeId> {
        let nodes = || self.nodes.iter();
        let mut lost: BTreeSet<_> = nodes().filter(|it| it.is_lost).map(|it| name(it.at)).collect();
        let mut present: Vec<usize> =
            nodes().filter(|it| !it.is_lost && !it.is_away).map(|it| it.at).collect();
        let most = (self.nodes.len() - lost.len() - 1).min(present.len()) as u64;
        let latest = self.led_shards().into_iter().max_by_key(|shard| shard.epoch.version);
        let random = &mut self.sim.random;
        if let Some(shard) = latest.filter(|_| random.permille(600)) {
            let voters = present.into_iter().map(name).filter(|it| shard.replica_on(*it).is_some());
            lost.extend(voters.take(most as usize));
            return lost;
        }
        let count = random.between(2.min(most), most).min(random.between(2.min(most), most));
        for _ in 0..count {
            lost.insert(name(present.swap_remove(random.below(present.len() as u64) as usize)));
        }
        lost
    }

    /// The state of the quorum loss, if the loss happened in the middle of the fault phase.
    pub(crate) fn loss_during_faults(&self) -> Option<&QuorumLoss> {
        self.quorum_loss.as_ref().filter(|day| day.harsh.is_some())
    }

    /// Gives a running survivor the node list, so that its recovery also queries nodes on which the
    /// survivor knows of no replica.
    pub(crate) fn send_node_list_to_survivor(&mut self, at: usize) {
        let (Some(loss), Some(life)) = (&self.quorum_loss, &self.nodes[at].life) else { return };
        // A recovery concludes from a node list that there is a meta group.
        if loss.harsh.is_none() && !self.groups().contains(&META_GROUP) {
            return;
        }
        let listed = |is_lost| ListedNode {
            incarnation: 1,
            address: String::new(),
            state: if is_lost { MemberState::Lost } else { MemberState::Member },
            is_founder: true,
        };
        let nodes = self.nodes.iter().map(|node| (name(node.at), listed(node.is_lost))).collect();
        life.router.cluster().receive_nodes(NodeList { version: 1, nodes, copies: None });
        if loss.harsh.is_some() {
            life.router.set_aside_with(Arc::new(SetAsideKeys(self.lasting.set_aside.clone())));
            self.examine_copies();
        }
    }

    /// Reports the surviving replicas to the judges. Returns false once the time for that is over.
    pub(crate) fn examine_copies(&mut self) -> bool {
        if self
            .loss_during_faults()
            .is_none_or(|day| self.sim.now > day.began + nanos(EXAMINED_FOR))
        {
            return false;
        }
        for life in self.nodes.iter().filter_map(|node| node.life.as_ref()) {
            for (group, hosted) in &life.replicas {
                let copy = examine(name(life.at), hosted, &self.lasting.keys);
                self.sim.judges.replica_survives(Group(group.0), Replica(hosted.id.0), copy);
            }
            let left = life.replicas.iter().map(|(group, it)| (Group(group.0), Replica(it.id.0)));
            self.sim.judges.copies_are_left(name(life.at).0, &left.collect());
        }
        true
    }

    /// Tells the judges that the forced recovery is complete: from now on each key has one owner
    /// again.
    pub(crate) fn end_loss_during_faults(&mut self) {
        if self.loss_during_faults().is_none() {
            return;
        }
        let mut owners = BTreeMap::new();
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        for (group, hosted) in lives.flat_map(|life| &life.replicas) {
            let shard = hosted.replica.descriptor();
            if *group != META_GROUP && hosted.is_leader() {
                owners.insert(Group(group.0), (shard.epoch.version, keys_of(&shard.range)));
            }
        }
        self.sim.judges.ranges_are_mended(owners);
        // A stale replica may have brought back the data that filled the disks, so delete it again.
        if self.sim.options.combined.is_some_and(|combined| combined.ballast.is_some()) {
            (self.filling.stage, self.filling.task) = (FillStage::Deletes, None);
        }
    }

    /// Forgets the plans for groups of which nothing is left after the recovery.
    pub(crate) fn forget_vanished_groups(&mut self) {
        let are_up = self.nodes.iter().all(|node| node.is_lost || node.life.is_some());
        if self.loss_during_faults().is_none() || self.phase == Phase::QuorumLoss || !are_up {
            return;
        }
        for group in self.groups() {
            if self.hosted(group).is_empty() {
                self.planner.plans.remove(&group);
            }
        }
    }
}

/// Records the keys of the rows that a forced recovery sets aside.
#[derive(Default)]
pub(crate) struct SetAsideKeys(Arc<Mutex<BTreeSet<Bytes>>>);

impl SetAsideWriter for SetAsideKeys {
    fn write(&self, copy: PinnedCopy) -> oneshot::Receiver<SetAsideOutcome> {
        let parts = copy.parts.into_iter().map(|(range, rows)| rows.keys(range, 1 << 20));
        let outcome = match parts.collect::<Result<Vec<_>, _>>() {
            Ok(parts) => {
                let mut keys = self.0.lock().expect("no thread panics while holding it");
                keys.extend(parts.into_iter().flatten().map(|(key, _)| key));
                SetAsideOutcome::Written("aside".to_owned())
            }
            Err(error) => SetAsideOutcome::Failed(error.to_string()),
        };
        let (sender, written) = oneshot::channel();
        let _ = sender.send(outcome);
        written
    }
}

fn examine(node: NodeId, hosted: &HostedReplica, lasting: &[Bytes]) -> SurvivingCopy {
    let (view, is_usable) = (hosted.replica.view(), hosted.is_whole());
    let has_row = |key: &&Bytes| is_usable && view.get(key).is_ok_and(|row| row.is_some());
    let applied = hosted.status.snapshot(hosted.replica.descriptor()).applied_index;
    SurvivingCopy { node: node.0, applied, keys: lasting.iter().filter(has_row).cloned().collect() }
}

/// Runs the steps of `flotilla recover --apply`. Returns false if keys without a replica are left,
/// which need `--begin-empty`.
pub(crate) async fn recover(
    router: Router,
    lost: BTreeSet<NodeId>,
    begins_empty: bool,
) -> Result<bool, ForcedRecoveryError> {
    let (deadline, is_meta) = (router.environment().now() + PATIENCE, |it| it == META_GROUP);
    let first = router.prepare_recovery(&lost, deadline).await?;
    router.go_on(&first, is_meta, deadline).await?;
    router.begin_anew(&first.plan, is_meta, deadline).await?;
    let remains = router.prepare_recovery(&lost, deadline).await?;
    let mended = router.recover_shards(&remains, begins_empty, deadline).await?.plan;
    Ok(begins_empty || mended.missing().is_empty() && mended.superseded.is_empty())
}
