//! A simulated cluster: its leaders carry out placements as they do in production, in part or whole, and
//! each step is checked against the rules of placement.

use crate::cluster::membership::ChangeContext;
use crate::cluster::planner::{PlanView, plan, settled};
use crate::metadata::node_list::{ListedNode, META_GROUP, MemberState, NodeList};
use bytes::Bytes;
use flotilla_shard::{
    Descriptor, Epoch, GroupId, KeyRange, Members, NodeId, Placement, ReplicaDescriptor, ReplicaId,
    ShardReport,
};
use std::collections::{BTreeMap, BTreeSet};

/// A cluster whose leaders only change members.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub list: NodeList,
    pub shards: BTreeMap<GroupId, ShardReport>,
    /// The nodes that do not respond.
    pub down: BTreeSet<NodeId>,
    /// Learners that have caught up with their leaders.
    filled: BTreeSet<(GroupId, ReplicaId)>,
}

/// Converts numbers to node ids.
pub fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

impl Cluster {
    /// A cluster of `founders` members, which have all replicas, and `others` joining nodes.
    pub fn new(founders: u64, others: u64, shards: u64) -> Cluster {
        let listed = |id: u64| ListedNode {
            incarnation: id,
            address: format!("host{id}:7"),
            state: if id <= founders { MemberState::Member } else { MemberState::Joining },
            is_founder: id <= founders,
        };
        let nodes = (1..=founders + others).map(|id| (NodeId(id), listed(id))).collect();
        let list = NodeList { version: 1, nodes, copies: None };
        let voters: Vec<u64> = (1..=founders).collect();
        let shards =
            (0..=shards).map(|group| (GroupId(group), report(group, shards, &voters, &[])));
        let (shards, down) = (shards.collect(), BTreeSet::new());
        Cluster { list, shards, down, filled: BTreeSet::new() }
    }

    /// Replaces the members of a shard.
    pub fn set(&mut self, group: u64, voters: &[u64], learners: &[u64]) {
        let shards = self.shards.len() as u64 - 1;
        self.shards.insert(GroupId(group), report(group, shards, voters, learners));
    }

    pub fn state(&mut self, node: u64, state: MemberState) {
        self.list.nodes.get_mut(&NodeId(node)).expect("listed").state = state;
    }

    pub fn reachable(&self) -> BTreeSet<NodeId> {
        self.list.nodes.keys().copied().filter(|node| !self.down.contains(node)).collect()
    }

    pub fn facts(&self) -> ChangeContext {
        ChangeContext::of(&self.list, &self.shards, self.reachable())
    }

    /// Calls `look` with the current view of the cluster.
    pub fn view<T>(&self, look: impl FnOnce(&PlanView<'_>) -> T) -> T {
        let (nodes, shards, reachable) = (&self.list, &self.shards, &self.reachable());
        look(&PlanView { nodes, shards, reachable, catching_up: 0 })
    }

    /// The number of replicas on `node`.
    pub fn replicas(&self, node: NodeId) -> usize {
        self.shards.values().filter(|report| report.members.on(node).is_some()).count()
    }

    fn is_usable(&self, node: NodeId) -> bool {
        self.list.nodes[&node].state.is_usable()
    }

    fn is_live(&self, node: NodeId) -> bool {
        !self.list.nodes[&node].state.has_left() && !self.down.contains(&node)
    }

    fn live(&self, voters: &[NodeId]) -> usize {
        voters.iter().filter(|node| self.is_live(**node)).count()
    }

    /// Plans, and checks each placement.
    pub fn plan(&self, limit: usize) -> Vec<Placement> {
        let placements = self.view(|view| plan(view, limit));
        assert!(placements.len() <= limit);
        assert_eq!(
            placements,
            self.view(|view| plan(view, limit)),
            "a plan depends on the view only"
        );
        for placement in &placements {
            self.check(placement);
        }
        placements
    }

    fn check(&self, placement: &Placement) {
        let report = &self.shards[&placement.group];
        let before: Vec<NodeId> = report.members.voters.iter().map(|voter| voter.node).collect();
        let after = &placement.voters;
        let all: BTreeSet<NodeId> = after.iter().chain(&placement.learners).copied().collect();
        let context = format!("{placement:?} for {report:?}");
        assert_eq!(placement.epoch, report.descriptor.epoch, "{context}");
        assert_eq!(
            all.len(),
            after.len() + placement.learners.len(),
            "on one node twice: {context}"
        );

        let new: Vec<&NodeId> = after.iter().filter(|node| !before.contains(node)).collect();
        let old = before.iter().filter(|node| !after.contains(node)).count();
        assert!(new.len() <= 1 || old == 0, "moves several replicas: {context}");
        for node in all.iter().filter(|node| report.members.on(**node).is_none()) {
            assert!(self.is_live(*node) && self.is_usable(*node), "bad target {node}: {context}");
        }
        let wanted = self.list.copies_wanted();
        let shrinks = after.len() < before.len();
        let fewest = if shrinks { after.len().min(self.live(&before)) } else { self.live(&before) };
        assert!(self.live(after) >= fewest, "loses live voters: {context}");
        assert!(self.live(after) > after.len() / 2, "loses its majority: {context}");
        if placement.group != META_GROUP {
            assert!(!shrinks || after.len() == wanted, "fewer than wanted: {context}");
        }
        let grows_even = after.len() > before.len() && after.len().is_multiple_of(2);
        assert!(!grows_even || after.len() == wanted, "grows to an even number: {context}");
    }

    /// Takes the next step of a shard's leader towards `placement`. Returns false if there is none.
    pub fn step(&mut self, placement: &Placement) -> bool {
        let group = placement.group;
        let report = &self.shards[&group];
        let voters: Vec<NodeId> = report.members.voters.iter().map(|voter| voter.node).collect();
        let outgoing: Vec<NodeId> =
            report.members.outgoing.iter().map(|voter| voter.node).collect();
        let has_majority =
            |nodes: &[NodeId]| nodes.is_empty() || self.live(nodes) > nodes.len() / 2;
        if !has_majority(&voters) || !has_majority(&outgoing) {
            return false;
        }
        let mut members = report.members.clone();
        if members.is_joint() {
            members.outgoing.clear();
            return self.change(group, members);
        }
        if report.descriptor.epoch != placement.epoch {
            return false;
        }
        let targets = placement.voters.iter().chain(&placement.learners);
        for node in targets.copied().filter(|node| report.members.on(*node).is_none()) {
            members.learners.push(ReplicaDescriptor { node, replica: members.next_replica });
            members.next_replica = ReplicaId(members.next_replica.0 + 1);
        }
        if members != report.members {
            return self.change(group, members);
        }
        let promoted = members.learners.iter().filter(|l| placement.voters.contains(&l.node));
        let unfilled = promoted.clone().find(|l| !self.filled.contains(&(group, l.replica)));
        if let Some(learner) = unfilled.copied() {
            return self.is_live(learner.node) && self.filled.insert((group, learner.replica));
        }
        if placement.voters.iter().collect::<BTreeSet<_>>() != voters.iter().collect() {
            let kept = members.voters.iter().filter(|v| placement.voters.contains(&v.node));
            let mut next: Vec<ReplicaDescriptor> = kept.chain(promoted).copied().collect();
            next.sort_by_key(|voter| voter.replica);
            members.learners.retain(|learner| !next.contains(learner));
            members.outgoing = std::mem::replace(&mut members.voters, next);
            return self.change(group, members);
        }
        let unwanted = |l: &ReplicaDescriptor| !placement.learners.contains(&l.node);
        let Some(at) = members.learners.iter().position(unwanted) else { return false };
        members.learners.remove(at);
        self.change(group, members)
    }

    /// Installs the new members of a shard, and asserts that a leader would accept them.
    fn change(&mut self, group: GroupId, members: Members) -> bool {
        members.configuration().expect("valid for Raft");
        let nodes: BTreeSet<NodeId> = members.all().iter().map(|member| member.node).collect();
        assert_eq!(nodes.len(), members.all().len(), "two replicas on one node: {members:?}");
        let report = self.shards.get_mut(&group).expect("known");
        report.descriptor.epoch.conf_version += 1;
        report.descriptor.replicas = members.voters.clone();
        report.members = members;
        true
    }

    /// Plans and carries out everything until nothing is left to do.
    pub fn finish(&mut self, limit: usize) {
        let mut steps = 0;
        loop {
            let placements = self.plan(limit);
            let settled = self.view(settled);
            if placements.is_empty() && settled.is_empty() {
                return;
            }
            for node in settled {
                self.list = self.list.settled(node).expect("listed").expect("is joining");
            }
            let moved = placements.iter().filter(|placement| self.step(placement)).count();
            assert!(moved > 0 || placements.is_empty(), "no progress with {placements:?}");
            steps += moved;
            let most = 40 * self.shards.len() * self.list.nodes.len() + 10;
            assert!(steps < most, "does not end: {placements:?}");
        }
    }

    /// Checks that all replicas are where they should be. To be called when all nodes respond.
    pub fn check_finished(&self) {
        let usable: BTreeSet<NodeId> = self.list.usable().collect();
        let wanted = self.list.copies_wanted();
        for (group, report) in &self.shards {
            let members = report.members.all();
            let placed = members.iter().filter(|member| usable.contains(&member.node)).count();
            let voters = report.members.voters.len();
            let context = format!("{report:?} with {:?}", self.list);
            assert!(!report.members.is_joint(), "{context}");
            assert!(
                placed == members.len() || placed == usable.len(),
                "on a wrong node: {context}"
            );
            if *group == META_GROUP {
                assert!(placed >= wanted.max(3).min(usable.len()), "{context}");
            } else {
                assert_eq!(placed, wanted.min(usable.len()), "{context}");
                assert!(voters == wanted || usable.len() < wanted, "{context}");
            }
        }
        assert!(self.list.nodes.values().all(|node| node.state != MemberState::Joining));
    }
}

/// A report of one of `shards` shards, which share the keys evenly.
fn report(group: u64, shards: u64, voters: &[u64], learners: &[u64]) -> ShardReport {
    let key = |number: u64| Bytes::from(format!("{number:08}"));
    let range = match group {
        0 => KeyRange::whole(),
        _ => KeyRange {
            start: if group == 1 { Bytes::new() } else { key(group) },
            end: (group < shards).then(|| key(group + 1)),
        },
    };
    let at = |node: &u64| ReplicaDescriptor { node: NodeId(*node), replica: ReplicaId(*node) };
    let mut members = Members::of_voters(voters.iter().map(at).collect());
    members.learners = learners.iter().map(at).collect();
    members.next_replica = ReplicaId(1000);
    let (epoch, replicas) = (Epoch::FIRST, members.voters.clone());
    ShardReport {
        descriptor: Descriptor { group: GroupId(group), range, epoch, replicas },
        members,
    }
}
