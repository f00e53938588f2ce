//! The members that a replica knows, and where they should be.

use crate::command::MembersChange;
use crate::descriptor::NodeId;
use crate::machine::ShardMeta;
use crate::members::Members;
use crate::replica::membership::next::Goal;
use flotilla_raft::{Index, ReplicaId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The members that a replica knows, and a leader's plan for them.
#[derive(Default)]
pub struct Membership {
    /// The node of each replica that was ever named here: a replica never moves.
    pub nodes: BTreeMap<ReplicaId, NodeId>,
    pub goal: Option<Goal>,
    /// Members that have reported the loss of their state to this leader.
    pub lost: BTreeSet<ReplicaId>,
    pub next_step_at: Time,
    /// The applied members are final and do not include this replica.
    pub is_removed: bool,
    /// It has ended, and only waits for its lane to drop it.
    pub has_died: bool,
    /// The highest version of members that was ever in the log.
    pub version: u64,
    /// The last members that came into the log, and their index. Another leader may have removed the entry.
    pub logged: Option<(Index, Members)>,
    /// The commit index at the previous look; `None` if this leader has not looked since it got its plan.
    pub committed_before: Option<Index>,
}

impl Membership {
    /// What replica `id` knows of the members of `meta`, and of those in later entries of the log.
    pub fn new(id: ReplicaId, meta: &ShardMeta, later: &[MembersChange]) -> Membership {
        let members = meta.current_members();
        let mut membership =
            Membership { is_removed: members.has_removed(id), ..Membership::default() };
        membership.learn(&members);
        later.iter().for_each(|change| membership.learn_change(change));
        membership
    }

    pub fn learn_change(&mut self, change: &MembersChange) {
        self.version = self.version.max(change.conf_version);
        self.learn(&change.members);
        self.logged = Some((change.at, change.members.clone()));
    }

    /// Notes where these members are.
    pub fn learn(&mut self, members: &Members) {
        self.nodes.extend(members.all().into_iter().map(|member| (member.replica, member.node)));
    }

    /// A message has shown where a replica is. The log may have had another one of this id, whose
    /// addition was never committed.
    pub fn learn_node(&mut self, replica: ReplicaId, node: NodeId) {
        self.nodes.insert(replica, node);
    }

    /// When the next step of a leader, or the next question of a removed replica, is due.
    pub fn next_tick(&self) -> Time {
        let has_plan = self.goal.is_some() || !self.lost.is_empty();
        if has_plan || self.is_removed { self.next_step_at } else { Time::NEVER }
    }
}
