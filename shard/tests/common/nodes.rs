//! Creation and removal of replicas on the test's nodes while the group runs.

use super::{GROUP, Group, Member, cold, member, start};
use flotilla_shard::effects::Event;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{Position, Recovered};
use flotilla_shard::replica::Replica;
use flotilla_shard::*;
use flotilla_storage::store::{Store, StoreMetrics};

impl Group {
    /// The nodes that host a replica which was not removed.
    pub fn hosts(&self) -> Vec<u64> {
        let numbered = self.members.iter().zip(1..);
        numbered.filter(|(member, _)| !member.is_dead).map(|(_, n)| n).collect()
    }

    /// Asks the leader to place voters and learners on these nodes.
    pub fn place(&mut self, leader: u64, voters: &[u64], learners: &[u64]) {
        let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let epoch = self.member(leader).replica.descriptor().epoch;
        let (voters, learners) = (nodes(voters), nodes(learners));
        self.event(leader, Event::Place(Placement { group: GROUP, epoch, voters, learners }));
        self.settle();
    }

    /// The nodes of the voters and of the learners, as applied on node `n`.
    pub fn places(&mut self, n: u64) -> (Vec<u64>, Vec<u64>) {
        let members = self.member(n).replica.members();
        assert!(!members.is_joint(), "the change has not ended: {members:?}");
        let nodes = |list: &[ReplicaDescriptor]| {
            let mut nodes: Vec<u64> = list.iter().map(|member| member.node.0).collect();
            nodes.sort_unstable();
            nodes
        };
        (nodes(&members.voters), nodes(&members.learners))
    }

    /// Lets each replica that `leader` does not list as a member ask whether it was removed, as
    /// nodes do periodically.
    pub fn question(&mut self, leader: u64) {
        let members = self.member(leader).replica.members();
        for (member, n) in self.members.iter().zip(1..) {
            if !member.is_dead && !members.contains(member.id) {
                let (replica, news) = (member.id, ReplicaNews::Question);
                let note = ReplicaNote { group: GROUP, replica, news };
                self.notes.push_back((NodeId(n), NodeId(leader), note));
            }
        }
        self.settle();
    }

    /// Node `n` loses its journal: its replica comes back as suspect.
    pub fn lose_journal(&mut self, n: u64) {
        self.event(n, Event::Suspected);
    }

    fn lifecycle(&mut self, node: NodeId) -> &mut Lifecycle {
        let founder = self.members.get(node.0 as usize - 1).map(|member| member.id);
        self.lifecycle.entry(node).or_insert_with(|| {
            let mut inventory = Inventory::default();
            founder.into_iter().for_each(|id| inventory.found(GROUP, id));
            Lifecycle::new(inventory)
        })
    }

    fn is_hosted(&self, node: NodeId) -> bool {
        self.members.get(node.0 as usize - 1).is_some_and(|member| !member.is_dead)
    }

    pub fn deliver(&mut self, node: NodeId, message: GroupMessage) {
        let sender = self.members.iter().position(|member| member.id == message.from);
        let Some(from) = sender.map(|at| NodeId(at as u64 + 1)) else { return };
        if self.is_hosted(node) {
            self.event(node.0, Event::Message(from, message));
        } else {
            let step = self.lifecycle(node).addressed(from, message.group, message.to);
            self.carry_out(node, step);
        }
    }

    /// Delivers all notes. True if there were any.
    pub(super) fn deliver_notes(&mut self) -> bool {
        let moved = !self.notes.is_empty();
        while let Some((from, to, note)) = self.notes.pop_front() {
            if self.cut.contains(&from) || self.cut.contains(&to) {
                continue;
            }
            if note.news == ReplicaNews::Gone && self.gone_lost > 0 {
                self.gone_lost -= 1;
                continue;
            }
            if self.is_hosted(to) {
                self.event(to.0, Event::Note(from, note));
            } else {
                let step = self.lifecycle(to).noted(note);
                self.carry_out(to, step);
            }
        }
        moved
    }

    pub(super) fn removed(&mut self, n: u64, replica: ReplicaId) {
        let step = self.lifecycle(NodeId(n)).removed(GROUP, replica);
        self.carry_out(NodeId(n), step);
    }

    fn carry_out(&mut self, node: NodeId, step: Option<LifecycleStep>) {
        match step {
            Some(LifecycleStep::Send(to, note)) => self.notes.push_back((node, to, note)),
            Some(LifecycleStep::End(group)) => {
                self.member(node.0).is_dead = true;
                self.lifecycle(node).journal_done(group);
                self.lifecycle(node).store_done(group);
            }
            Some(LifecycleStep::Begin { replica, meta }) => {
                let new_learner = self.new_learner(replica, *meta);
                let at = node.0 as usize - 1;
                assert!(at <= self.members.len(), "nodes join in order");
                self.members.splice(at..(at + 1).min(self.members.len()), [new_learner]);
            }
            None => {}
        }
    }

    fn new_learner(&self, id: ReplicaId, meta: ShardMeta) -> Member {
        let dir = flotilla_testkit::directory_in_memory();
        let (store, _) = Store::open(dir.path(), cold(), StoreMetrics::new()).expect("a new store");
        let shard = store.create_shard(GROUP, meta.descriptor.range.clone(), meta.encode());
        let start = start(id, meta, shard, Position::default(), Recovered::default());
        member(Replica::new(start, self.now()), id, store, dir)
    }
}
