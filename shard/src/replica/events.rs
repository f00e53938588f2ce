//! Words for what a replica does that operators ask about. Only leaders report, so that each event exists once.

use super::Replica;
use crate::descriptor::{META_GROUP, NodeId, ReplicaDescriptor};
use crate::diagnosis::EventKind;
use crate::members::Members;
use crate::replica::effects::{Effects, Happening};
use flotilla_raft::{ReplicaId, Role, RoleChange, Term};

/// How far a snapshot is.
#[derive(Clone, Copy)]
pub(super) enum SnapshotStage {
    Begun,
    Installed,
}

/// What it has noted.
#[derive(Debug)]
pub(super) struct Noted {
    /// The last leader of its group; 0, which no replica has, until one is known.
    pub(super) leader: ReplicaId,
    /// The last term in which a leader has asked this replica to take over.
    pub(super) asked_in: Option<Term>,
    /// It has damaged rows that no other replica can replace.
    pub(super) has_damage: bool,
}

impl Default for Noted {
    fn default() -> Noted {
        Noted { leader: ReplicaId(0), asked_in: None, has_damage: false }
    }
}

impl Replica {
    /// Reports why this replica leads, if it has just begun to.
    pub(super) fn note_leader(&mut self, change: &RoleChange, effects: &mut Effects) {
        let Some(leader) = change.leader else { return };
        let former = std::mem::replace(&mut self.noted.leader, leader);
        if change.role != Role::Leader
            || self.machine.descriptor().range.is_empty() && self.group != META_GROUP
        {
            return;
        }
        let was_asked = self.noted.asked_in == Some(Term(change.term.0.saturating_sub(1)));
        let reason = match (self.node_of(former), was_asked) {
            (Some(node), true) => format!("node {node} has handed it over"),
            (None, true) => "its leader has handed it over".to_owned(),
            _ if former == self.id => {
                "it was elected again, after it had lost its majority".to_owned()
            }
            (Some(node), false) => format!("it was elected when node {node} had fallen silent"),
            (None, false) => "it was elected after its start".to_owned(),
        };
        self.note(EventKind::Leader, format!("leads {}: {reason}", self.title()), effects);
    }

    /// Reports that this leader sends its rows to `follower`.
    pub(super) fn note_snapshot(
        &self,
        follower: ReplicaId,
        stage: SnapshotStage,
        effects: &mut Effects,
    ) {
        let Some(node) = self.node_of(follower) else { return };
        let is_new = self.members().learners.iter().any(|learner| learner.replica == follower);
        let reason = match is_new {
            true => "it gets a new replica",
            false => "it lacks rows that the log cannot give it any more",
        };
        let text = match stage {
            SnapshotStage::Begun => {
                format!("sends a snapshot of {} to node {node}: {reason}", self.title())
            }
            SnapshotStage::Installed => {
                format!("has brought node {node} a snapshot of {}", self.title())
            }
        };
        self.note(EventKind::Snapshot, text, effects);
    }

    /// Reports the end of a change of the voters of this leader's group.
    pub(super) fn note_members_changed(
        &self,
        before: &Members,
        now: &Members,
        effects: &mut Effects,
    ) {
        let nodes = |voters: &[ReplicaDescriptor]| voters.iter().map(|voter| voter.node).collect();
        let former = if before.is_joint() { &before.outgoing } else { &before.voters };
        let (former, voters): (Vec<NodeId>, Vec<NodeId>) = (nodes(former), nodes(&now.voters));
        let only_in = |these: &[NodeId], others: &[NodeId]| {
            let only = these.iter().filter(|node| !others.contains(node));
            only.map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ")
        };
        let (from, to, shard) =
            (only_in(&former, &voters), only_in(&voters, &former), self.title());
        let text = match (from.is_empty(), to.is_empty()) {
            // A new leader applies what the one before has reported.
            _ if now.is_joint() || !self.has_applied_past() => return,
            (true, true) => return,
            (true, false) => format!("has added a replica of {shard} on {to}"),
            (false, true) => format!("has removed the replica of {shard} on {from}"),
            (false, false) => format!("has moved a replica of {shard} from {from} to {to}"),
        };
        self.note(EventKind::Move, text, effects);
    }

    /// Reports that this replica's rows are lost.
    pub(super) fn note_damage(&self, reason: &str, effects: &mut Effects) {
        self.note(
            EventKind::Disk,
            format!("needs new rows for {}: {reason}", self.title()),
            effects,
        );
    }

    /// Reports damage of a sole replica, once.
    pub(super) fn note_lasting_damage(&mut self, effects: &mut Effects) {
        let has_damage = self.has_damage && !self.has_others();
        if !std::mem::replace(&mut self.noted.has_damage, has_damage) && has_damage {
            let text =
                format!("has damaged rows in {}, and no other replica has them", self.title());
            self.note(EventKind::Disk, text, effects);
        }
    }

    fn note(&self, kind: EventKind, text: String, effects: &mut Effects) {
        effects.happened.push(Happening { kind, group: self.group, text });
    }

    fn title(&self) -> String {
        match self.group {
            META_GROUP => "the list of nodes".to_owned(),
            group => format!("shard {}", group.0),
        }
    }
}
