//! The lifecycle of the replicas on a node: creating them, recovering them at a restart, and removing them.
//!
//! A leader adds a learner to its group and sends it messages. This node replies that it has no such replica, and the
//! leader orders its creation. A replica that learns from a member that it was removed stops, and its data are deleted.
//! [`Lifecycle`] makes these decisions, without IO.
//!
//! | file | subject |
//! | --- | --- |
//! | `service` | the thread that carries out the decisions |
//! | `inventory` | the replicas that have ever existed in a data directory |
//! | `creation_record` | the first record of a replica in the journal |
//! | `recovery` | from the data on disk to a replica that can start |
//!
//! Invariants:
//!
//! * The inventory that records a creation or a removal is durable before either is carried out.
//! * A group's next replica is created only after journal and store have reported the removal of the last one.
//!
//! What is absent: why replicas come and go (`replica::membership`).

pub mod creation_record;
pub mod inventory;
pub mod recovery;
mod service;

pub use service::{LifecycleHandle, LifecycleOptions, LifecycleService, SaveInventory};

use crate::descriptor::NodeId;
use crate::lifecycle::inventory::{Inventory, Presence};
use crate::machine::ShardMeta;
use crate::members::{ReplicaNews, ReplicaNote};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::ReplicaId;
use flotilla_storage::GroupId;
use std::collections::BTreeMap;

/// An action that the node must take about a replica: send a note, start the replica, or remove it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LifecycleStep {
    /// Send a note to a node.
    Send(NodeId, ReplicaNote),
    /// Save the inventory, then start this replica without any data.
    Begin {
        /// The replica.
        replica: ReplicaId,
        /// The shard's record.
        meta: Box<ShardMeta>,
    },
    /// Save the inventory, then stop the replica of this group and delete its data.
    End(GroupId),
}

impl LifecycleStep {
    /// True if the inventory must be durable before this step.
    pub fn needs_inventory(&self) -> bool {
        match self {
            LifecycleStep::Send(..) => false,
            LifecycleStep::Begin { .. } => !planted(Mutation::BirthBeforeInventory),
            LifecycleStep::End(_) => true,
        }
    }
}

/// The progress of a replica's removal.
#[derive(Clone, Copy, Debug, Default)]
struct PendingRemoval {
    journal_done: bool,
    store_done: bool,
}

/// Decides which replicas are created and removed on a node.
#[derive(Debug, Default)]
pub struct Lifecycle {
    inventory: Inventory,
    ending: BTreeMap<GroupId, PendingRemoval>,
}

impl Lifecycle {
    /// Begins with the inventory as of the node's start.
    pub fn new(inventory: Inventory) -> Lifecycle {
        Lifecycle { inventory, ending: BTreeMap::new() }
    }

    /// The replicas that have ever existed on this node.
    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// Handles a message from the node `from` to a replica that is not running on this node.
    pub fn addressed(
        &self,
        from: NodeId,
        group: GroupId,
        replica: ReplicaId,
    ) -> Option<LifecycleStep> {
        let news = match self.inventory.presence(group, replica) {
            _ if self.is_ending(group) => return None,
            Presence::Unborn => ReplicaNews::Unborn,
            Presence::Lost => ReplicaNews::Lost,
            Presence::Present | Presence::Occupied => return None,
        };
        Some(LifecycleStep::Send(from, ReplicaNote { group, replica, news }))
    }

    /// Handles a note about a group that has no replica on this node. An order to create a replica
    /// is followed if the inventory allows it.
    pub fn noted(&mut self, note: ReplicaNote) -> Option<LifecycleStep> {
        let ReplicaNote { group, replica, news: ReplicaNews::Birth { meta } } = note else {
            return None;
        };
        let is_possible =
            !self.is_ending(group) && self.inventory.presence(group, replica) == Presence::Unborn;
        let meta = ShardMeta::decode(meta).ok().filter(|meta| meta.descriptor.group == group);
        let meta = Box::new(meta.filter(|_| is_possible)?);
        self.inventory.begin(group, replica);
        Some(LifecycleStep::Begin { replica, meta })
    }

    /// Creates `replica` as a founder of a new group, unless this directory has ever had a replica
    /// of that group.
    pub fn founded(&mut self, replica: ReplicaId, meta: ShardMeta) -> Option<LifecycleStep> {
        let group = meta.descriptor.group;
        if self.inventory.get(group).is_some() {
            return None;
        }
        self.inventory.begin(group, replica);
        Some(LifecycleStep::Begin { replica, meta: Box::new(meta) })
    }

    /// Starts removing `replica`, which runs on this node and which its group has removed.
    pub fn removed(&mut self, group: GroupId, replica: ReplicaId) -> Option<LifecycleStep> {
        if self.ending.contains_key(&group) {
            return None;
        }
        self.inventory.found(group, replica);
        self.inventory.end(group);
        self.ending.insert(group, PendingRemoval::default());
        Some(LifecycleStep::End(group))
    }

    /// True while the removal of the group's last replica is in progress.
    fn is_ending(&self, group: GroupId) -> bool {
        self.ending.contains_key(&group) && !planted(Mutation::BirthBeforeBurial)
    }

    /// The journal has recorded the removal of the group's replica.
    pub fn journal_done(&mut self, group: GroupId) {
        self.part_done(group, |ending| ending.journal_done = true);
    }

    /// The store has deleted the group's rows.
    pub fn store_done(&mut self, group: GroupId) {
        self.part_done(group, |ending| ending.store_done = true);
    }

    fn part_done(&mut self, group: GroupId, done: impl FnOnce(&mut PendingRemoval)) {
        let Some(ending) = self.ending.get_mut(&group) else { return };
        done(ending);
        if ending.journal_done && ending.store_done {
            self.ending.remove(&group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptor::{Descriptor, Epoch, ReplicaDescriptor};
    use flotilla_storage::KeyRange;

    const GROUP: GroupId = GroupId(3);
    const LEADER: NodeId = NodeId(1);

    fn birth(replica: u64) -> ReplicaNote {
        let voter = ReplicaDescriptor { node: LEADER, replica: ReplicaId(1) };
        let descriptor = Descriptor {
            group: GROUP,
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas: vec![voter],
        };
        let meta = ShardMeta::new(descriptor).encode();
        ReplicaNote { group: GROUP, replica: ReplicaId(replica), news: ReplicaNews::Birth { meta } }
    }

    fn news(step: Option<LifecycleStep>) -> Option<ReplicaNews> {
        match step {
            Some(LifecycleStep::Send(LEADER, note)) => Some(note.news),
            None => None,
            other => panic!("no note: {other:?}"),
        }
    }

    #[test]
    fn a_successor_waits_until_its_predecessor_has_ended() {
        let mut lifecycle = Lifecycle::default();
        let ask =
            |lifecycle: &Lifecycle, id| news(lifecycle.addressed(LEADER, GROUP, ReplicaId(id)));
        assert_eq!(ask(&lifecycle, 4), Some(ReplicaNews::Unborn));
        assert!(matches!(lifecycle.noted(birth(4)), Some(LifecycleStep::Begin { .. })));
        assert_eq!(lifecycle.noted(birth(4)), None, "an order that arrives twice");
        assert_eq!((ask(&lifecycle, 4), ask(&lifecycle, 5)), (None, None), "4 lives");

        let end = Some(LifecycleStep::End(GROUP));
        assert_eq!(lifecycle.removed(GROUP, ReplicaId(4)), end);
        assert_eq!(lifecycle.removed(GROUP, ReplicaId(4)), None);
        lifecycle.journal_done(GROUP);
        assert_eq!((ask(&lifecycle, 5), lifecycle.noted(birth(5))), (None, None), "rows are left");
        lifecycle.store_done(GROUP);
        assert_eq!(ask(&lifecycle, 4), Some(ReplicaNews::Lost));
        assert_eq!(lifecycle.noted(birth(4)), None, "an order from before its removal");
        assert_eq!(ask(&lifecycle, 5), Some(ReplicaNews::Unborn));
        assert!(matches!(lifecycle.noted(birth(5)), Some(LifecycleStep::Begin { .. })));
    }
}
