//! The plan of a forced recovery: what becomes of each shard, as a pure function of the surviving nodes' inventories.
//!
//! This file merges the inventories, assigns the keys, and compares plans. [`fate()`] chooses the replica with which a
//! shard continues, and `orders` derives what the nodes are told.
//!
//! What is absent: asking the nodes, and carrying the plan out.

mod fate;
mod orders;
#[cfg(test)]
mod tests;

pub use fate::{Fate, fate};

use self::fate::is_whole;
use super::error::ForcedRecoveryError;
use super::key_ownership::{HeldKeys, beside, divide};
use super::wire::NodeInventory;
use crate::metadata::node_list::META_GROUP;
use crate::route::map::RangeMap;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::forced_recovery::{ForcedReconfiguration, Survivor};
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_19, FORMAT_OLDEST, Format, GroupId, KeyRange, Members, NodeId,
    ReplicaDescriptor, ReplicaId, ShardReport,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The orders for each node.
pub(super) type Orders = BTreeMap<NodeId, Vec<(GroupId, ForcedReconfiguration)>>;

/// What is left of all shards.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The lost nodes.
    pub lost: BTreeSet<NodeId>,
    /// The nodes that are left.
    pub left: BTreeSet<NodeId>,
    /// The shards, and the meta group. A shard that has ended is among them if it has the newest rows of some keys.
    pub shards: BTreeMap<GroupId, ShardPlan>,
    /// Keys of which no copy has rows, and no shard is known.
    pub unowned: Vec<KeyRange>,
    /// Groups that were founded for a split on a lost node, and have taken no key that the others know of. They are not
    /// among the shards: nothing is lost with them, or else `unowned` has it.
    pub stillborn: Vec<GroupId>,
    /// Shards without a usable copy, all of whose keys others have as they were earlier. They are not among the shards. They
    /// end, those with unusable copies only if shards are to begin empty.
    pub superseded: BTreeMap<GroupId, ShardPlan>,
    /// No node that is left knows a group with this number, or a higher one.
    pub(super) next_group: u64,
    /// The highest version of a range that a node knows.
    pub(super) highest_version: u64,
    /// The format to which the cluster has risen. A shard without a leader may not have applied that yet.
    risen: Format,
    /// No node that is left has had a connection to a lost one for so long.
    silence: Duration,
}

/// What is left of a shard.
#[derive(Clone, Debug)]
pub struct ShardPlan {
    /// Its keys from now on.
    pub range: KeyRange,
    /// Its newest known members.
    pub members: Members,
    /// The replicas on the nodes that are left.
    pub copies: Vec<Survivor>,
    /// What becomes of it.
    pub fate: Fate,
    /// Keys that had left it, and that it serves again as it last had them: no newer copy of them is left.
    pub returning: Vec<KeyRange>,
    /// Keys whose rows it has and gives up.
    pub set_aside: Vec<KeyRange>,
    pub(crate) epoch: Epoch,
}

impl Plan {
    pub(super) fn of(
        lost: &BTreeSet<NodeId>,
        inventories: BTreeMap<NodeId, NodeInventory>,
        has_ended: impl Fn(GroupId) -> bool,
    ) -> Plan {
        let formats =
            inventories.values().flat_map(|inventory| &inventory.survivors).map(|copy| copy.format);
        let risen = inventories.values().map(|inventory| inventory.risen).chain(formats).max();
        let silent_ms =
            inventories.values().map(|inventory| inventory.silent_ms).min().unwrap_or(0);
        let mut plan = Plan {
            lost: lost.clone(),
            left: inventories.keys().copied().collect(),
            shards: BTreeMap::new(),
            unowned: Vec::new(),
            stillborn: Vec::new(),
            superseded: BTreeMap::new(),
            risen: risen.unwrap_or(0).max(FORMAT_OLDEST),
            silence: Duration::from_millis(silent_ms),
            next_group: inventories
                .values()
                .filter_map(|inventory| inventory.next_group)
                .max()
                .unwrap_or(0),
            highest_version: 0,
        };
        let unreported = unreported_meta(&inventories).filter(|_| !plan.is_older_format());
        let mut shards = known_shards(inventories);
        let meta = shards.remove(&META_GROUP).or(unreported);
        plan.shards.extend(meta.map(|meta| (META_GROUP, meta)));
        shards.retain(|group, _| !(planted(Mutation::ForgetEndedCopies) && has_ended(*group)));
        plan.divide_keys(shards, has_ended);
        plan
    }

    /// Adds the `shards`, whose ranges are the newest that are known, with those that follow from the copies.
    fn divide_keys(
        &mut self,
        shards: BTreeMap<GroupId, ShardPlan>,
        has_ended: impl Fn(GroupId) -> bool,
    ) {
        self.highest_version = shards.values().map(|it| it.epoch.version).max().unwrap_or(0);
        self.next_group = shards.keys().map(|group| group.0 + 1).fold(self.next_group, u64::max);
        let living = || shards.iter().filter(|(group, _)| !has_ended(**group));
        let known = RangeMap::new().learn(living().map(|(group, it)| it.descriptor(*group)));
        let without_copy = living().filter(|(_, shard)| shard.fate.has_no_copy());
        let holdings: Vec<HeldKeys<'_>> = shards.values().filter_map(ShardPlan::holding).collect();
        let mut ranges =
            divide(&holdings, without_copy.map(|(group, it)| it.descriptor(*group)).collect());
        if self.risen >= FORMAT_19 {
            self.unowned = KeyRange::gaps_between(ranges.values());
        }
        let known = known.unwrap_or_default();
        for (group, mut shard) in shards {
            match ranges.remove(&group) {
                // Its unusable copies may be all that is left of their keys.
                None if has_ended(group) && shard.fate != Fate::Unusable => {}
                None if shard.fate.has_no_copy() && shard.range.is_empty() && !has_ended(group) => {
                    self.stillborn.push(group);
                }
                None if shard.fate.has_no_copy() => drop(self.superseded.insert(group, shard)),
                range => {
                    shard.assign(group, range.unwrap_or_else(KeyRange::empty), &known);
                    self.shards.insert(group, shard);
                }
            }
        }
    }

    /// The keys of which no usable copy has rows.
    pub fn missing(&self) -> Vec<KeyRange> {
        let closed =
            self.dead().filter(|(group, it)| *group != META_GROUP && it.fate.has_no_copy());
        closed.map(|(_, shard)| &shard.range).chain(&self.unowned).cloned().collect()
    }

    /// Checks that no key is missing that was not by the `earlier` plan.
    ///
    /// # Errors
    ///
    /// [`ForcedRecoveryError::MoreMissing`].
    pub fn check_gaps(&self, earlier: &Plan) -> Result<(), ForcedRecoveryError> {
        let kept = KeyRange::gaps_between(earlier.missing().iter());
        match self.missing().iter().any(|gap| kept.iter().any(|it| it.clip(gap).is_some())) {
            true => Err(ForcedRecoveryError::MoreMissing),
            false => Ok(()),
        }
    }

    /// This plan as it was carried out: logs may have had steps of handovers that no copy had applied when it was made. `mended`
    /// is what was left once the ranges fitted together.
    pub(super) fn corrected_by(mut self, mended: Plan) -> Plan {
        self.shards.retain(|group, shard| *group == META_GROUP || !shard.fate.has_no_copy());
        for (group, now) in mended.shards {
            match self.shards.get_mut(&group) {
                Some(shard) => {
                    shard.returning =
                        shard.returning.iter().filter_map(|it| it.clip(&now.range)).collect();
                    shard.range = now.range;
                }
                None => drop(self.shards.insert(group, now)),
            }
        }
        Plan { unowned: mended.unowned, superseded: mended.superseded, ..self }
    }

    /// True if the ranges of the shards may not fit together.
    pub(super) fn has_handovers(&self) -> bool {
        self.highest_version > Epoch::FIRST.version || !self.stillborn.is_empty()
    }

    /// For each shard that has a usable copy, the keys whose rows that has.
    pub(super) fn stored(&self) -> impl Iterator<Item = &Descriptor> {
        let shards = self.shards.iter().filter(|(group, _)| **group != META_GROUP);
        shards.filter_map(|(_, shard)| Some(shard.holding()?.stored))
    }

    /// A shard that would lose more than by the `earlier` plan.
    pub fn worse_than(&self, earlier: &Plan) -> Option<GroupId> {
        let is_worse = |(group, shard): &(GroupId, &ShardPlan)| match earlier.shards.get(group) {
            Some(earlier) => shard.is_worse_than(earlier),
            // That of a young cluster may have been founded meanwhile.
            None => *group != META_GROUP,
        };
        self.dead().find(is_worse).map(|(group, _)| group)
    }

    /// True if all shards have a majority, and each key is in one of them.
    pub fn is_whole(&self) -> bool {
        let keeps_range = |shard: &ShardPlan| {
            shard.returning.is_empty()
                && shard.holding().is_none_or(|it| shard.range.covers(it.served))
        };
        self.dead().next().is_none()
            && self.shards.values().all(keeps_range)
            && self.unowned.is_empty()
            && self.stillborn.is_empty()
            && self.superseded.is_empty()
    }

    /// The shards that cannot go on by themselves.
    pub fn dead(&self) -> impl Iterator<Item = (GroupId, &ShardPlan)> {
        let all = self.shards.iter().map(|(group, shard)| (*group, shard));
        all.filter(|(_, shard)| shard.fate != Fate::Serves)
    }

    pub(super) fn is_older_format(&self) -> bool {
        self.risen == FORMAT_OLDEST
    }

    /// How long the lost nodes have been silent, and the shards that are to go on without a leader; the shortest time.
    /// `None`: all shards have a majority.
    pub(super) fn silence(&self) -> Option<Duration> {
        let of = |shard: &ShardPlan| match shard.chosen() {
            Some(copy) => self.silence.min(Duration::from_millis(copy.leaderless_ms)),
            None => self.silence,
        };
        let of_nodes = (!self.is_whole()).then_some(self.silence);
        self.dead().map(|(_, shard)| of(shard)).chain(of_nodes).min()
    }
}

/// The meta group as it was founded, and without a copy. Nodes that host none of its replicas forget it when they restart,
/// and no leader may be left to report it.
fn unreported_meta(inventories: &BTreeMap<NodeId, NodeInventory>) -> Option<ShardPlan> {
    let list = inventories.values().find_map(|inventory| inventory.nodes.as_ref())?;
    let founders = list.nodes.iter().filter(|(_, listed)| listed.is_founder);
    let replica =
        |(node, _): (&NodeId, _)| ReplicaDescriptor { node: *node, replica: ReplicaId(node.0) };
    Some(ShardPlan {
        range: KeyRange::whole(),
        members: Members::of_voters(founders.map(replica).collect()),
        copies: Vec::new(),
        fate: Fate::Lost,
        returning: Vec::new(),
        set_aside: Vec::new(),
        epoch: Epoch::FIRST,
    })
}

/// All groups that a node knows of, with the newest range and members that any knows.
fn known_shards(inventories: BTreeMap<NodeId, NodeInventory>) -> BTreeMap<GroupId, ShardPlan> {
    let mut shards: BTreeMap<GroupId, ShardPlan> = BTreeMap::new();
    let mut learn = |descriptor: &Descriptor, conf_version, members: &Members, copy| {
        let shard = shards.entry(descriptor.group).or_insert_with(|| ShardPlan {
            range: descriptor.range.clone(),
            members: members.clone(),
            copies: Vec::new(),
            fate: Fate::Lost,
            returning: Vec::new(),
            set_aside: Vec::new(),
            epoch: Epoch { conf_version, ..descriptor.epoch },
        });
        if shard.epoch.version < descriptor.epoch.version {
            (shard.range, shard.epoch.version) =
                (descriptor.range.clone(), descriptor.epoch.version);
        }
        // Some know only the voters of an epoch.
        let rank = |conf_version: u64, it: &Members| (conf_version, it.is_joint(), it.next_replica);
        if rank(shard.epoch.conf_version, &shard.members) < rank(conf_version, members) {
            (shard.members, shard.epoch.conf_version) = (members.clone(), conf_version);
        }
        shard.copies.extend::<Option<Survivor>>(copy);
    };
    for inventory in inventories.values() {
        for ShardReport { descriptor, members } in &inventory.reports {
            learn(descriptor, descriptor.epoch.conf_version, members, None);
        }
        for copy in &inventory.survivors {
            learn(&copy.descriptor, copy.conf_version, &copy.members, Some(copy.clone()));
        }
    }
    shards.values_mut().for_each(|shard| shard.fate = fate(&shard.members, &shard.copies));
    shards
}

impl ShardPlan {
    /// The keys of the copy that has applied the most handovers; `None` if no copy can go on.
    fn holding(&self) -> Option<HeldKeys<'_>> {
        let copies = self.copies.iter().filter(|_| !self.fate.has_no_copy());
        let newest = copies.max_by_key(|it| (is_whole(it), it.descriptor.epoch.version))?;
        Some(HeldKeys { stored: newest.stored(), served: &newest.descriptor.range })
    }

    /// Gives it `range`. Of the shards that have not ended, `known` has the newest ranges that any node knows.
    fn assign(&mut self, group: GroupId, range: KeyRange, known: &RangeMap) {
        if let Some(HeldKeys { stored, .. }) = self.holding() {
            self.set_aside = beside(&stored.range, &range);
            let has_left = |part: &KeyRange| {
                known.lookup(&part.start).is_none_or(|piece| piece.descriptor.group != group)
            };
            let parts: Vec<KeyRange> = known.split(&range).into_iter().filter(has_left).collect();
            self.returning = KeyRange::joined(&parts);
        }
        self.range = range;
    }

    fn descriptor(&self, group: GroupId) -> Descriptor {
        let mut replicas = self.members.voters.clone();
        replicas.sort_by_key(|replica| replica.node);
        Descriptor { group, range: self.range.clone(), epoch: self.epoch, replicas }
    }

    /// The copy that goes on.
    pub fn chosen(&self) -> Option<&Survivor> {
        let Fate::GoesOn { node, .. } = self.fate else { return None };
        self.copies.iter().find(|copy| copy.node == node)
    }

    fn is_worse_than(&self, earlier: &ShardPlan) -> bool {
        let is_complete =
            |it: &ShardPlan| matches!(it.fate, Fate::GoesOn { is_complete: true, .. });
        match (earlier.chosen(), self.chosen()) {
            (Some(then), Some(now)) => {
                !now.has(then.last) || (is_complete(earlier) && !is_complete(self))
            }
            (Some(_), None) => true,
            (None, _) => earlier.fate == Fate::Serves,
        }
    }
}
