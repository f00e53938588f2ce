//! The replicas that have ever existed in a data directory, and which replicas may be created in
//! it.
//!
//! A directory creates only replicas whose ids are above all that it has had in that group. An
//! order to create one may arrive long after the replica was removed, and a replica that started
//! again under its old id would have forgotten its votes. The journal says which replicas exist
//! now; this list is kept beside it, so that a damaged journal cannot make a replica look as if it
//! had never existed.
//!
//! Invariant: an id is durably in the list before the replica's creation record is in the journal.
//!
//! What is absent: the file (the engine's), and the data of replicas.

use crate::codec;
use crate::descriptor::{Descriptor, META_GROUP, NodeId};
use crate::lifecycle::creation_record::CreationRecord;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::ReplicaId;
use flotilla_storage::GroupId;
use flotilla_storage::journal::Recovery;
use std::collections::BTreeMap;

/// The replicas of a data directory, by group: the latest of each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    replicas: BTreeMap<GroupId, LatestReplica>,
}

codec! { pub struct Inventory { replicas } }

/// The latest replica of a group in this directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatestReplica {
    /// The replica's id.
    pub replica: ReplicaId,
    /// The replica was removed from its group, and its data are deleted or being deleted.
    pub is_dead: bool,
}

codec! { struct LatestReplica { replica, is_dead } }

/// The state, in a data directory, of a replica that another node has addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The replica exists in this data directory.
    Present,
    /// The replica has never existed in this data directory, which now has no replica of the group:
    /// the replica may be created.
    Unborn,
    /// The replica existed in this data directory, or must have, and its state is lost.
    Lost,
    /// An earlier replica of the group still exists in this data directory, and must be removed
    /// first.
    Occupied,
}

impl Inventory {
    /// The state of `replica` of `group` in this data directory.
    pub fn presence(&self, group: GroupId, replica: ReplicaId) -> Presence {
        match self.replicas.get(&group) {
            Some(known) if known.replica == replica && !known.is_dead => Presence::Present,
            Some(known) if known.replica == replica && planted(Mutation::ReviveReplica) => {
                Presence::Unborn
            }
            Some(known) if known.replica >= replica => Presence::Lost,
            Some(known) if !known.is_dead => Presence::Occupied,
            _ => Presence::Unborn,
        }
    }

    /// The latest replica of `group` in this data directory.
    pub fn get(&self, group: GroupId) -> Option<LatestReplica> {
        self.replicas.get(&group).copied()
    }

    /// All groups with their latest replicas.
    pub fn iter(&self) -> impl Iterator<Item = (GroupId, LatestReplica)> + '_ {
        self.replicas.iter().map(|(group, latest)| (*group, *latest))
    }

    /// Records the creation of `replica`.
    ///
    /// # Panics
    ///
    /// If the replica may not be created here.
    pub fn begin(&mut self, group: GroupId, replica: ReplicaId) {
        assert_eq!(self.presence(group, replica), Presence::Unborn, "a second life of {replica}");
        self.replicas.insert(group, LatestReplica { replica, is_dead: false });
    }

    /// Records a replica that predates the inventory, such as one from the cluster's bootstrap. No
    /// effect if the group is listed.
    pub fn found(&mut self, group: GroupId, replica: ReplicaId) {
        self.replicas.entry(group).or_insert(LatestReplica { replica, is_dead: false });
    }

    /// Marks the latest replica of `group` as removed.
    pub fn end(&mut self, group: GroupId) {
        if let Some(latest) = self.replicas.get_mut(&group) {
            latest.is_dead = true;
        }
    }

    /// Lets `founder` create its founding replica of the meta group again, if it stopped before the
    /// creation record was durable. That replica has never voted, and if too many were lost that
    /// way, the group could never elect a leader. Call this before [`Inventory::compare`].
    ///
    /// A founding replica has the id of its node. On a node that joined later, a replica can have
    /// that id by chance, so this is for the founders of the cluster only.
    pub fn forget_interrupted_founding(
        &mut self,
        founder: NodeId,
        journal: &Recovery,
        is_stored: bool,
    ) {
        let founding = LatestReplica { replica: ReplicaId(founder.0), is_dead: false };
        let has_traces = is_stored || journal.groups.contains_key(&META_GROUP);
        if self.get(META_GROUP) == Some(founding) && journal.corrupt.is_empty() && !has_traces {
            self.replicas.remove(&META_GROUP);
        }
    }

    /// Keeps `node` from founding the meta group again, after a damaged inventory was rebuilt from
    /// the journal. A replica of that group may have existed here even if the journal knows none.
    /// This is for founders only: a node that joined later would refuse all replica ids up to its own.
    pub fn distrust(&mut self, node: NodeId) {
        let dead = LatestReplica { replica: ReplicaId(node.0), is_dead: true };
        self.replicas.entry(META_GROUP).or_insert(dead);
    }
}

/// The groups with data in a directory, divided into those to start and those to delete.
#[derive(Debug, Default)]
pub struct StoredGroups {
    /// The replicas that exist in the data directory, ordered by group.
    pub present: Vec<LocalReplica>,
    /// Groups whose data are to be deleted: their replicas were removed, or nothing is left of them.
    pub ended: Vec<GroupId>,
}

/// A replica that exists in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalReplica {
    /// The replica's id.
    pub replica: ReplicaId,
    /// The shard's descriptor from the creation record, or from the last checkpoint if that record
    /// is lost.
    pub descriptor: Descriptor,
}

impl Inventory {
    /// Compares the inventory with the journal at the start of `node`. `founded` are the shards of
    /// the cluster's bootstrap that `node` has hosted from the beginning; `stored` returns the
    /// descriptor of a group from its last checkpoint.
    ///
    /// A listed replica of which the journal has lost everything still counts as present: it
    /// restarts as suspect, and its group replaces it.
    pub fn compare(
        &mut self,
        node: NodeId,
        founded: Vec<Descriptor>,
        journal: &Recovery,
        stored: impl Fn(GroupId) -> Option<Descriptor>,
    ) -> StoredGroups {
        let mut described: BTreeMap<GroupId, LocalReplica> = BTreeMap::new();
        for (group, recovered) in &journal.groups {
            let present = match CreationRecord::decode(recovered.birth.clone()) {
                Ok(CreationRecord { replica: None, .. }) => continue,
                Ok(CreationRecord { replica: Some(replica), meta }) => {
                    Some(LocalReplica { replica, descriptor: meta.descriptor })
                }
                // The creation record is lost, and the group is suspect.
                Err(_) => stored(*group).and_then(|descriptor| {
                    Some(LocalReplica { replica: descriptor.replica_on(node)?, descriptor })
                }),
            };
            if let Some(present) = present {
                // Only has an effect if the inventory was lost.
                self.found(*group, present.replica);
                described.insert(*group, present);
            }
        }
        // Bootstrap replicas come second: if a shard has left this node and returned, its bootstrap
        // replica was removed.
        for descriptor in founded {
            if let Some(replica) = descriptor.replica_on(node) {
                self.found(descriptor.group, replica);
                let founder = LocalReplica { replica, descriptor };
                described.entry(founder.descriptor.group).or_insert(founder);
            }
        }
        let mut found = StoredGroups::default();
        for (group, latest) in &mut self.replicas {
            let replica = latest.replica;
            let born = described.remove(group).filter(|present| present.replica == replica);
            let present =
                born.or_else(|| Some(LocalReplica { replica, descriptor: stored(*group)? }));
            match present.filter(|_| !latest.is_dead) {
                Some(present) => found.present.push(present),
                None => {
                    latest.is_dead = true;
                    found.ended.push(*group);
                }
            }
        }
        let unknown = journal.groups.keys().filter(|group| !self.replicas.contains_key(group));
        found.ended.extend(unknown);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Reader, Writer};
    use crate::descriptor::{Epoch, ReplicaDescriptor};
    use crate::machine::ShardMeta;
    use bytes::BytesMut;
    use flotilla_storage::KeyRange;
    use flotilla_storage::journal::{Corruption, RecoveredGroup};

    const GROUP: GroupId = GroupId(3);
    const NODE: NodeId = NodeId(2);

    fn descriptor(group: u64) -> Descriptor {
        let replicas = vec![ReplicaDescriptor { node: NODE, replica: ReplicaId(2) }];
        let group = GroupId(group);
        Descriptor { group, range: KeyRange::whole(), epoch: Epoch::FIRST, replicas }
    }

    fn journal(births: &[(u64, Option<u64>)]) -> Recovery {
        let mut recovery = Recovery::default();
        for (group, replica) in births {
            let meta = ShardMeta::new(descriptor(*group));
            let birth = CreationRecord { replica: replica.map(ReplicaId), meta }.encode();
            let recovered = RecoveredGroup { birth, ..RecoveredGroup::default() };
            recovery.groups.insert(GroupId(*group), recovered);
        }
        recovery
    }

    #[test]
    fn the_disk_says_what_lives_here() {
        let founded = || vec![descriptor(1), descriptor(2), descriptor(3)];
        let groups = |found: &StoredGroups| {
            let present: Vec<u64> = found.present.iter().map(|it| it.descriptor.group.0).collect();
            (present, found.ended.iter().map(|group| group.0).collect::<Vec<u64>>())
        };
        // A directory without an inventory, whose journal has lost group 3.
        let old = journal(&[(1, None), (2, None)]);
        let mut inventory = Inventory::default();
        let found = inventory.compare(NODE, founded(), &old, |_| None);
        assert_eq!(groups(&found), (vec![1, 2, 3], vec![]));

        // Group 1 was removed; 2 was removed and has another replica; 4 to 6 came later, and the
        // journal has lost 5 and 6.
        for group in [1, 2] {
            inventory.end(GroupId(group));
        }
        for (group, replica) in [(2, 7), (4, 8), (5, 9), (6, 9)] {
            inventory.begin(GroupId(group), ReplicaId(replica));
        }
        let later = journal(&[(1, None), (2, Some(7)), (3, None), (4, Some(8))]);
        let stored = |group| Some(descriptor(6)).filter(|it| it.group == group);
        let found = inventory.compare(NODE, founded(), &later, stored);
        assert_eq!(groups(&found), (vec![2, 3, 4, 6], vec![1, 5]));
        assert_eq!(found.present[0].replica, ReplicaId(7));
        assert_eq!(inventory.presence(GroupId(5), ReplicaId(9)), Presence::Lost);

        // A lost inventory is rebuilt from the creation records.
        let mut inventory = Inventory::default();
        let found = inventory.compare(NODE, vec![], &journal(&[(4, Some(8))]), |_| None);
        assert_eq!(groups(&found).0, [4]);
        assert_eq!(inventory.presence(GroupId(4), ReplicaId(7)), Presence::Lost);
    }

    /// The inventory is saved before the creation record is in the journal, and the node may stop
    /// in between.
    #[test]
    fn a_founder_begins_again_only_if_it_has_never_begun() {
        let meta_group = |inventory: &Inventory| inventory.get(META_GROUP);
        let mut inventory = Inventory::default();
        inventory.begin(META_GROUP, ReplicaId(NODE.0));
        let alive = inventory.clone();
        inventory.forget_interrupted_founding(NODE, &journal(&[]), false);
        let found = inventory.compare(NODE, vec![], &journal(&[]), |_| None);
        assert!(found.present.is_empty() && found.ended.is_empty());
        assert_eq!(meta_group(&inventory), None);

        let dead = Some(LatestReplica { replica: ReplicaId(NODE.0), is_dead: true });
        let mut damaged = journal(&[]);
        damaged.corrupt.push(Corruption { segment: None, batch: 1, group: None, harmful: true });
        let mut inventory = alive.clone();
        inventory.compare(NODE, vec![], &journal(&[]), |_| None);
        assert_eq!(meta_group(&inventory), dead, "a joined node has its id by chance");
        let mut inventory = alive.clone();
        inventory.forget_interrupted_founding(NODE, &damaged, false);
        inventory.compare(NODE, vec![], &damaged, |_| None);
        assert_eq!(meta_group(&inventory), dead, "it may have voted");
        let mut inventory = alive;
        inventory.end(META_GROUP);
        inventory.forget_interrupted_founding(NODE, &journal(&[]), false);
        inventory.compare(NODE, vec![], &journal(&[]), |_| None);
        assert_eq!(meta_group(&inventory), dead, "it was removed");
        let mut inventory = Inventory::default();
        inventory.distrust(NODE);
        assert_eq!(meta_group(&inventory), dead);
    }

    #[test]
    fn no_id_lives_twice() {
        let mut inventory = Inventory::default();
        let presence = |inventory: &Inventory, id| inventory.presence(GROUP, ReplicaId(id));
        assert_eq!(presence(&inventory, 2), Presence::Unborn);
        inventory.found(GROUP, ReplicaId(2));
        inventory.found(GROUP, ReplicaId(9));
        assert_eq!(
            [1, 2, 5].map(|id| presence(&inventory, id)),
            [Presence::Lost, Presence::Present, Presence::Occupied]
        );
        inventory.end(GROUP);
        assert_eq!([2, 5].map(|id| presence(&inventory, id)), [Presence::Lost, Presence::Unborn]);
        inventory.begin(GROUP, ReplicaId(5));
        inventory.end(GROUP);
        assert_eq!([5, 6].map(|id| presence(&inventory, id)), [Presence::Lost, Presence::Unborn]);

        let mut buffer = BytesMut::new();
        inventory.encode(&mut Writer::new(&mut buffer));
        let mut input = Reader::new(buffer.freeze());
        assert_eq!(Inventory::decode(&mut input), Ok(inventory));
    }

    /// A bootstrap shard has left this node and returned under a new replica id. Then the inventory
    /// is lost.
    #[test]
    fn the_journal_knows_a_returned_replica_whose_list_was_lost() {
        let returned = journal(&[(2, Some(7))]);
        for stored in [None, Some(descriptor(2))] {
            let mut inventory = Inventory::default();
            let stored = |_| stored.clone();
            let found = inventory.compare(NODE, vec![descriptor(2)], &returned, stored);
            assert!(found.ended.is_empty(), "its data would be deleted");
            assert_eq!(found.present[0].replica, ReplicaId(7));
            assert_eq!(inventory.presence(GroupId(2), ReplicaId(7)), Presence::Present);
            inventory.end(GroupId(2));
            assert_eq!(
                inventory.presence(GroupId(2), ReplicaId(7)),
                Presence::Lost,
                "a late order"
            );
        }
    }

    /// The creation record identifies the replica. Even without it the rows must be kept: they may
    /// be the last copy.
    #[test]
    fn a_lost_list_and_a_lost_birth_end_no_replica_with_rows() {
        let mut damaged = journal(&[(5, Some(2))]);
        let group = damaged.groups.get_mut(&GroupId(5)).expect("it was just added");
        (group.birth, group.suspect) = (bytes::Bytes::new(), true);
        let mut inventory = Inventory::default();
        let found = inventory.compare(NODE, vec![], &damaged, |_| Some(descriptor(5)));
        assert_eq!((found.present.len(), found.ended), (1, vec![]));
        let found = Inventory::default().compare(NODE, vec![], &damaged, |_| None);
        assert_eq!((found.present.len(), found.ended), (0, vec![GroupId(5)]), "nothing is left");
    }
}
