//! Starting and removing replicas on a running lane, and the events that a lane passes on for the decisions about that:
//! messages for replicas that do not exist here, and replicas that their groups have removed.
//!
//! Invariants:
//!
//! * A replica's creation record precedes all its other records in the journal, and the record of its removal follows them.
//! * A group gets a new replica only after journal and store have reported the removal of the former one, so that no late
//!   report can reach the successor.
//!
//! What is absent: the decisions ([`crate::lifecycle`]).

use super::Lane;
use crate::descriptor::{Descriptor, NodeId};
use crate::lanes::lane::actor::Close;
use crate::lanes::lane::inbox::REMOVAL_TICKET;
use crate::members::ReplicaNote;
use crate::replica::ReplicaStart;
use bytes::Bytes;
use flotilla_raft::ReplicaId;
use flotilla_storage::GroupId;
use flotilla_storage::journal::{Change, Write};
use std::rc::Rc;

/// Receives the events that decide whether replicas are created or removed on this node. Called on
/// lanes, so it must not block.
pub(crate) trait LifecycleEvents: Send + Sync {
    /// `from` has sent a Raft message to a replica that this node does not host.
    fn addressed(&self, from: NodeId, group: GroupId, replica: ReplicaId);
    /// The node `from` has sent a note about a group that has no replica on this node.
    fn noted(&self, from: NodeId, note: ReplicaNote);
    /// A new group is to be created, with its only replica on this node.
    fn founded(&self, descriptor: Descriptor);
    /// The group has removed its replica on this node.
    fn removed(&self, group: GroupId, replica: ReplicaId);
    /// The journal has recorded the removal of the group's replica.
    fn journal_done(&self, group: GroupId);
    /// The store has removed the rows of the group.
    fn store_done(&self, group: GroupId);
}

impl Lane {
    /// Starts a newly created replica, with `record` as its first record in the journal.
    pub(super) fn start_replica(self: &Rc<Self>, record: Bytes, start: ReplicaStart) {
        let group = start.meta.descriptor.group;
        if self.closed.get() || self.is_halted() || self.slots.borrow().contains_key(&group) {
            return;
        }
        self.with_effects(|effects| {
            effects.journal.push(Write {
                group,
                ticket: 0,
                change: Change::Birth { meta: record },
            });
        });
        self.host(vec![start]);
    }

    /// Reports that the removal of the group's replica is durable in the journal.
    pub(super) fn journal_has_removed(&self, group: GroupId) {
        self.shared
            .lifecycle_events()
            .inspect(|lifecycle_events| lifecycle_events.journal_done(group));
    }

    /// The store has deleted the group's rows.
    pub(super) fn store_has_removed(&self, group: GroupId) {
        self.shared
            .lifecycle_events()
            .inspect(|lifecycle_events| lifecycle_events.store_done(group));
    }

    /// Stops the replica of `group`, and deletes its data.
    pub(super) fn remove_replica(self: &Rc<Self>, group: GroupId) {
        let slot = self.slots.borrow_mut().remove(&group);
        self.shared.withdraw(group);
        let lane = self.clone();
        actix::spawn(async move {
            if let Some(slot) = slot {
                let address = slot.address.borrow_mut().take();
                if let Some(address) = address {
                    // Fails only if the actor died, which has halted the node already.
                    let _ = address.send(Close).await;
                }
                lane.forget(&slot);
            }
            // Everything that the replica still had to write precedes its removal record.
            lane.with_effects(|effects| {
                effects.journal.push(Write {
                    group,
                    ticket: REMOVAL_TICKET,
                    change: Change::Death,
                });
                effects.removed.push(group);
            });
        });
    }
}
