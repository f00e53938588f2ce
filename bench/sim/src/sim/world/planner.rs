//! The simulation's planner: where replicas should be, and the nodes that join and are lost.
//!
//! Now and then a group gets a new placement, a node joins with an empty disk, or a disk is
//! permanently lost and a new node takes its place. The product's leaders change the members. A
//! plan is sent repeatedly until it is reached, since a new leader does not know it. Nodes report
//! the shards that they lead to all other nodes.
//!
//! A disk is lost only if every group can tolerate that: a majority must stay intact in each
//! configuration that may prevail, and in each placement that may still reach a leader.
//!
//! What is absent: the choice of good placements, which is up to the product's planner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_router::transport::{PeerMessage, Transport};
use flotilla_shard::effects::Event;
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_19, FORMAT_NEWEST, Format, GroupId, Members, NodeId, Placement,
    ReplicaDescriptor, Role, ShardReport,
};

use super::{Death, World};
use crate::sim::judges::{Group, Replica};
use crate::sim::node::{HostedReplica, NEWEST, Node};
use crate::sim::options::Options;
use crate::sim::random::Random;
use crate::sim::state::{Phase, SimEvent, name};

/// The share of plans and reports that do not reach a node during the faults, in thousandths.
const LOST: u64 = 300;

impl World {
    /// True if members may change, and shards split and merge.
    pub(super) fn may_reconfigure(&self) -> bool {
        self.have_all_risen_to(FORMAT_19)
    }

    fn have_all_risen_to(&self, format: Format) -> bool {
        self.nodes.iter().all(|node| node.is_lost || node.marks.risen >= format)
    }

    /// A random change of members or nodes.
    pub(super) fn change(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        if self.may_reconfigure() {
            match self.planner.random.below(6) {
                // No node joins before the upgrade is complete, because only the initial nodes take
                // part in the simulated agreement on a format.
                _ if !self.have_all_risen_to(FORMAT_NEWEST) => self.choose_places(),
                0 if self.planner.joins_left > 0 => {
                    self.planner.joins_left -= 1;
                    self.join();
                }
                1 | 2 if self.planner.losses_left > 0 => self.lose_disk(),
                _ => self.choose_places(),
            }
        }
        let interval = self.sim.options.changes.interval_max;
        let next = self.planner.random.duration(interval / 10, interval);
        self.sim.after(next, SimEvent::Change);
    }

    /// A node joins with an empty disk; returns its id.
    fn join(&mut self) -> NodeId {
        let at = self.nodes.len();
        let mut node = Node::new(at, &mut self.sim);
        node.marks = NEWEST;
        self.nodes.push(node);
        self.network.add(at);
        self.sim.count("nodes that joined");
        self.sim.trace.describe(self.sim.now, format_args!("node {} joins", name(at)));
        self.open(at);
        name(at)
    }

    /// Permanently loses the disk of a random node, if every group can tolerate that, and lets a
    /// new node take its place.
    fn lose_disk(&mut self) {
        let at = self.planner.random.below(self.nodes.len() as u64) as usize;
        if self.nodes[at].is_lost || !self.can_spare(at) {
            return;
        }
        self.planner.losses_left -= 1;
        self.sim.count("disks lost for ever");
        self.sim.trace.describe(self.sim.now, format_args!("node {} loses its disk", name(at)));
        let hosted = self.nodes[at].life.iter().flat_map(|life| &life.replicas);
        let gone: Vec<_> = hosted.map(|(group, hosted)| (*group, hosted.id)).collect();
        self.die(at, Death::PowerLoss);
        self.nodes[at].is_lost = true;
        for (group, id) in gone {
            self.sim.judges.lost(Group(group.0), Replica(id.0));
        }
        let new = self.join();
        for plans in self.planner.plans.values_mut() {
            let mut next = plans.last().expect("a group has a plan").clone();
            next.replace(name(at), new);
            if plans.last() != Some(&next) {
                plans.push(next);
            }
        }
    }

    /// False if the disk of node `at` is lost, or may be damaged.
    pub(super) fn is_reliable(&self, at: usize) -> bool {
        !self.nodes[at].is_lost && (self.sim.options.faults.bit_rot == 0 || at != self.rotten)
    }

    /// True if every group keeps a quorum of intact replicas without the disk of the node `at`.
    fn can_spare(&self, at: usize) -> bool {
        let is_known = |node: &Node| node.is_lost || node.life.is_some();
        let stays = |node: &NodeId| {
            let other = node.0 as usize - 1;
            other != at && self.is_reliable(other)
        };
        let bears = |nodes: &BTreeSet<NodeId>| {
            nodes.iter().filter(|node| stays(node)).count() > nodes.len() / 2
        };
        self.nodes.iter().all(is_known)
            && self.planner.plans.values().flatten().all(|places| bears(&places.voters))
            && self.handovers.iter().all(Option::is_none)
            && self.unplanned_groups().is_empty()
            && self.groups().into_iter().all(|group| self.group_can_spare(group, &stays))
    }

    fn group_can_spare(&self, group: GroupId, stays: &impl Fn(&NodeId) -> bool) -> bool {
        let hosted = self.hosted(group);
        let latest = hosted.iter().flat_map(|(_, it)| it.book.latest_members());
        let Some((newest, _)) = latest.max_by_key(|(index, _)| *index) else { return false };
        let is_intact = |member: &ReplicaDescriptor| {
            let mut found =
                hosted.iter().filter(|(node, it)| (*node, it.id) == (member.node, member.replica));
            stays(&member.node) && found.any(|(_, it)| it.is_whole())
        };
        let bears = |list: &[ReplicaDescriptor]| {
            list.is_empty() || list.iter().filter(|it| is_intact(it)).count() > list.len() / 2
        };
        // Skip replicas that were removed without learning of it: the old configurations in their
        // logs cannot prevail.
        let may_prevail = |it: &HostedReplica| {
            let latest = it.book.latest_members();
            latest.last().is_some_and(|(index, _)| index == newest) || {
                let counts = |(_, known): &&(NodeId, &HostedReplica)| {
                    let latest = known.book.latest_members();
                    latest.last().is_some_and(|(index, _)| index == newest)
                        && latest.iter().any(|(_, members)| members.contains(it.id))
                };
                hosted.iter().any(|known| counts(&known))
            }
        };
        let logs = hosted.iter().filter(|(_, it)| may_prevail(it));
        let mut all = logs.flat_map(|(_, it)| it.book.latest_members());
        all.all(|(_, members)| bears(&members.voters) && bears(&members.outgoing))
    }

    /// The running replicas of `group`, with their nodes.
    pub(super) fn hosted(&self, group: GroupId) -> Vec<(NodeId, &HostedReplica)> {
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        lives.filter_map(|life| Some((name(life.at), life.replicas.get(&group)?))).collect()
    }

    /// Gives a random group a random placement.
    pub(super) fn choose_places(&mut self) {
        let present = (0..self.nodes.len()).filter(|at| !self.nodes[*at].is_lost);
        let mut nodes: Vec<usize> = present.collect();
        let groups = self.groups();
        let random = &mut self.planner.random;
        for at in 1..nodes.len() {
            nodes.swap(at, random.below(at as u64 + 1) as usize);
        }
        let size = random.pick(&[1, 3, 3, 3, 5]);
        let learners = if random.permille(250) { random.below(3) as usize } else { 0 };
        let group = random.pick(&groups);
        if size > nodes.len() || size == 1 && !self.is_reliable(nodes[0]) {
            return;
        }
        let places = Placements {
            voters: nodes[..size].iter().copied().map(name).collect(),
            learners: nodes[size..].iter().take(learners).copied().map(name).collect(),
        };
        self.sim.count("placements");
        self.sim.trace.describe(self.sim.now, format_args!("group {group} to {places:?}"));
        self.planner.plans.get_mut(&group).expect("a group has a plan").push(places);
        self.send_plan(group);
    }

    /// Sends the plans that are not reached yet, and the reports about shards, again.
    pub(super) fn plan(&mut self) {
        self.forget_vanished_groups();
        self.follow_groups();
        self.groups().into_iter().for_each(|group| self.send_plan(group));
        self.report_shards();
        self.sim.after(PLAN_INTERVAL, SimEvent::Plan);
    }

    /// The latest report of a group's leader; `None` if there is no leader.
    pub(super) fn led(&self, group: GroupId) -> Option<(NodeId, ShardReport)> {
        let leads = |(_, it): &(NodeId, &HostedReplica)| it.is_leader();
        let leaders = self.hosted(group).into_iter().filter(leads);
        let latest = leaders.max_by_key(|(_, it)| it.status.snapshot(it.replica.descriptor()).term);
        latest.map(|(node, it)| (node, it.replica.report()))
    }

    /// Sends a group's plan to all nodes that host it.
    fn send_plan(&mut self, group: GroupId) {
        if !self.may_reconfigure() {
            return;
        }
        let Some((_, report)) = self.led(group) else { return };
        let plans = self.planner.plans.get_mut(&group).expect("a group has a plan");
        let last = plans.last().expect("a group has a plan").clone();
        if last.is_reached_by(&report.members) {
            *plans = vec![last];
            return;
        }
        let placement = Placement {
            group,
            epoch: report.descriptor.epoch,
            voters: last.voters.into_iter().collect(),
            learners: last.learners.into_iter().collect(),
        };
        for at in 0..self.nodes.len() {
            let is_lost = self.phase == Phase::Faults && self.planner.random.permille(LOST);
            if is_lost {
                continue;
            }
            self.with_incarnation(at, None, |life, _, _| {
                if life.replicas.contains_key(&group) {
                    life.mailbox.put(group, Event::Place(placement.clone()));
                }
                true
            });
        }
    }

    /// Makes every node report the shards that it leads to all other nodes, if they have changed.
    /// Replicas that a newer configuration omits ask whether they were removed.
    fn report_shards(&mut self) {
        for at in 0..self.nodes.len() {
            let others: Vec<NodeId> = (0..self.nodes.len())
                .filter(|other| *other != at)
                .filter(|_| self.phase != Phase::Faults || !self.planner.random.permille(LOST))
                .map(name)
                .collect();
            self.with_incarnation(at, None, |life, _, _| {
                let led = life.replicas.values().filter(|hosted| hosted.is_leader());
                let reports: Vec<ShardReport> = led
                    .map(|hosted| hosted.replica.report())
                    .filter(|report| report.descriptor.epoch != Epoch::FIRST)
                    .collect();
                if !reports.is_empty() {
                    life.router.cluster().receive_shards(reports.clone());
                    for other in others {
                        let message = PeerMessage::Shards(reports.clone());
                        let _ = Transport::send(&life.mailbox, other, vec![message]);
                    }
                }
                let shards = life.router.cluster().shards();
                life.lifecycle.ask_about_removals(&life.mailbox, &shards);
                true
            });
        }
    }

    /// True if the replicas of a group are in place, and no earlier plan can still reach its leader.
    pub(super) fn is_placed_for_good(&self, group: GroupId) -> bool {
        self.planner.plans.get(&group).is_some_and(|plans| plans.len() == 1)
            && self.misplaced(group).is_none()
    }

    /// Describes how a group's replicas still differ from its planned placement; `None` if they do
    /// not.
    pub(super) fn misplaced(&self, group: GroupId) -> Option<String> {
        let Some((_, report)) = self.led(group) else {
            let hosted = self.hosted(group).into_iter();
            let statuses = hosted
                .map(|(at, hosted)| (at, hosted.status.snapshot(hosted.replica.descriptor())));
            let statuses: Vec<_> = statuses.collect();
            return Some(format!("group {group} has no leader: {statuses:?}"));
        };
        let places = self.planner.plans.get(&group)?.last()?;
        if self.may_reconfigure() && !places.is_reached_by(&report.members) {
            let members = report.members;
            return Some(format!("group {group} has {members:?} instead of {places:?}"));
        }
        let hosted = self.hosted(group);
        let is_listed =
            |(node, it): &&(NodeId, &HostedReplica)| report.members.on(*node) == Some(it.id);
        if let Some((node, it)) = hosted.iter().find(|it| !is_listed(it)) {
            return Some(format!("replica {} of group {group} is left on node {node}", it.id));
        }
        let is_hosted = |it: &ReplicaDescriptor| {
            hosted.iter().any(|(node, hosted)| (*node, hosted.id) == (it.node, it.replica))
        };
        let missing = report.members.all().into_iter().find(|member| !is_hosted(member));
        missing.map(|member| format!("group {group} lacks {member:?}"))
    }
}

impl HostedReplica {
    /// True if the replica leads its group.
    pub fn is_leader(&self) -> bool {
        self.status.role() == Role::Leader
    }

    /// True if the replica has its log and its rows.
    pub fn is_whole(&self) -> bool {
        let status = self.status.snapshot(self.replica.descriptor());
        !status.suspect && !status.needs_snapshot && !status.installing
    }
}

/// Interval at which plans and reports are repeated.
pub const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes that should host a group's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placements {
    /// The nodes that should host voters.
    pub voters: BTreeSet<NodeId>,
    /// The nodes that should host learners.
    pub learners: BTreeSet<NodeId>,
}

impl Placements {
    /// True if `members` has exactly this placement, and is not in joint consensus.
    pub fn is_reached_by(&self, members: &Members) -> bool {
        let nodes = |list: &[ReplicaDescriptor]| -> BTreeSet<NodeId> {
            list.iter().map(|member| member.node).collect()
        };
        !members.is_joint()
            && nodes(&members.voters) == self.voters
            && nodes(&members.learners) == self.learners
    }

    /// The node `new` takes the place of `lost`.
    pub fn replace(&mut self, lost: NodeId, new: NodeId) {
        for nodes in [&mut self.voters, &mut self.learners] {
            if nodes.remove(&lost) {
                nodes.insert(new);
            }
        }
    }
}

/// The plans for all groups.
pub struct Planner {
    /// The planner's source of randomness.
    pub random: Random,
    /// The placements of each group. The last one counts, but a leader may still know the earlier
    /// ones.
    pub plans: BTreeMap<GroupId, Vec<Placements>>,
    /// How many more nodes may join.
    pub joins_left: u64,
    /// How many more disks may be lost.
    pub losses_left: u64,
}

impl Planner {
    /// A planner whose plans are the cluster's initial placement.
    pub fn new(options: &Options, descriptors: &[Descriptor]) -> Planner {
        let places = |descriptor: &Descriptor| {
            let voters = descriptor.replicas.iter().map(|replica| replica.node).collect();
            (descriptor.group, vec![Placements { voters, learners: BTreeSet::new() }])
        };
        Planner {
            // A separate random sequence, so that the planner does not affect runs without
            // membership changes.
            random: Random::new(options.seed.rotate_left(32)),
            plans: descriptors.iter().map(places).collect(),
            joins_left: options.changes.joins_max,
            losses_left: options.changes.losses_max,
        }
    }
}
