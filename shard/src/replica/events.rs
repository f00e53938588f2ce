//! Events for operators: elections, snapshots, membership changes and damage, each as a sentence with its reason.
//!
//! Events about the group are reported by its leader only, so that the cluster records each of them once.

use super::effects::{Effects, OperatorEvent};
use super::membership::Membership;
use crate::descriptor::{Descriptor, META_GROUP, NodeId, ReplicaDescriptor};
use crate::diagnosis::EventKind;
use crate::members::Members;
use flotilla_raft::{ReplicaId, Role, RoleChange, Term};
use flotilla_storage::GroupId;

/// Formats a replica's events for operators, and keeps the state needed to give their reasons and
/// avoid repeats.
#[derive(Debug)]
pub(super) struct ReportedEvents {
    group: GroupId,
    id: ReplicaId,
    /// The last known leader of the group; 0, which no replica has, until there is one.
    leader: ReplicaId,
    /// The last term in which a leader has asked this replica to take over.
    transfer_term: Option<Term>,
    /// Damage that no other replica can repair was reported, and persists.
    has_damage: bool,
}

impl ReportedEvents {
    /// The event state of the replica `id` of `group`.
    pub(super) fn new(group: GroupId, id: ReplicaId) -> ReportedEvents {
        ReportedEvents { group, id, leader: ReplicaId(0), transfer_term: None, has_damage: false }
    }

    /// The leader of `term` has sent `TimeoutNow`.
    pub(super) fn transfer_requested(&mut self, term: Term) {
        self.transfer_term = Some(term);
    }

    /// Reports why this replica leads, if it has just been elected.
    pub(super) fn role_changed(
        &mut self,
        change: &RoleChange,
        descriptor: &Descriptor,
        membership: &Membership,
        effects: &mut Effects,
    ) {
        let Some(leader) = change.leader else { return };
        let former = std::mem::replace(&mut self.leader, leader);
        if change.role != Role::Leader || descriptor.range.is_empty() && self.group != META_GROUP {
            return;
        }
        let was_transferred = self.transfer_term == Some(Term(change.term.0.saturating_sub(1)));
        let reason = match (membership.node_of(former), was_transferred) {
            (Some(node), true) => format!("node {node} has handed it over"),
            (None, true) => "its leader has handed it over".to_owned(),
            _ if former == self.id => {
                "it was elected again, after it had lost its majority".to_owned()
            }
            (Some(node), false) => format!("it was elected when node {node} had fallen silent"),
            (None, false) => "it was elected after its start".to_owned(),
        };
        self.report(EventKind::Leader, format!("leads {}: {reason}", self.title()), effects);
    }

    /// Reports that this leader has begun to send a snapshot to the replica on `node`.
    pub(super) fn snapshot_begun(&self, node: NodeId, is_learner: bool, effects: &mut Effects) {
        let reason = match is_learner {
            true => "it gets a new replica",
            false => "it lacks rows that the log cannot give it any more",
        };
        let text = format!("sends a snapshot of {} to node {node}: {reason}", self.title());
        self.report(EventKind::Snapshot, text, effects);
    }

    /// Reports that the replica on `node` has installed this leader's snapshot.
    pub(super) fn snapshot_installed(&self, node: NodeId, effects: &mut Effects) {
        let text = format!("has brought node {node} a snapshot of {}", self.title());
        self.report(EventKind::Snapshot, text, effects);
    }

    /// Reports a change of the voters once it has left joint consensus.
    pub(super) fn members_changed(&self, before: &Members, now: &Members, effects: &mut Effects) {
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
            _ if now.is_joint() => return,
            (true, true) => return,
            (true, false) => format!("has added a replica of {shard} on {to}"),
            (false, true) => format!("has removed the replica of {shard} on {from}"),
            (false, false) => format!("has moved a replica of {shard} from {from} to {to}"),
        };
        self.report(EventKind::Move, text, effects);
    }

    /// Reports that a split stays unfinished, because `nodes` have not adopted their gifts.
    pub(super) fn adoption_overdue(&self, nodes: &[NodeId], effects: &mut Effects) {
        let nodes = nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>();
        let text = format!(
            "waits for {} to finish the split of {}: until then both halves keep the disk space \
             of the whole",
            nodes.join(" and "),
            self.title()
        );
        self.report(EventKind::Split, text, effects);
    }

    /// Reports that this replica's rows are lost, and have to be replaced by a snapshot.
    pub(super) fn rows_lost(&self, reason: &str, effects: &mut Effects) {
        self.report(
            EventKind::Disk,
            format!("needs new rows for {}: {reason}", self.title()),
            effects,
        );
    }

    /// Reports that an operator's acceptance of a loss takes effect.
    pub(super) fn data_given_up(&self, effects: &mut Effects) {
        let text =
            format!("has given up unreadable rows of {}: its log names the keys", self.title());
        self.report(EventKind::Disk, text, effects);
    }

    /// Sets whether the replica has damage that no other replica can repair, and reports an event
    /// when such damage first appears.
    pub(super) fn set_unrepairable(&mut self, has_damage: bool, effects: &mut Effects) {
        if !std::mem::replace(&mut self.has_damage, has_damage) && has_damage {
            let text =
                format!("has damaged rows in {}, and no other replica has them", self.title());
            self.report(EventKind::Disk, text, effects);
        }
    }

    fn report(&self, kind: EventKind, text: String, effects: &mut Effects) {
        effects.happened.push(OperatorEvent { kind, group: self.group, text });
    }

    fn title(&self) -> String {
        match self.group {
            META_GROUP => "the list of nodes".to_owned(),
            group => format!("shard {}", group.0),
        }
    }
}
