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
use super::key_ownership::{HeldKeys, divide, ranges_outside};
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

/// The plan of a forced recovery: what survives of each shard, and what becomes of it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The lost nodes.
    pub lost: BTreeSet<NodeId>,
    /// The surviving nodes.
    pub left: BTreeSet<NodeId>,
    /// The shards and the meta group. Includes an ended shard if it has the newest rows of some
    /// keys, if no other shard is left, or if its recovery began before its end was known.
    pub shards: BTreeMap<GroupId, ShardPlan>,
    /// Key ranges for which no replica has rows and no shard is known.
    pub unowned: Vec<KeyRange>,
    /// Groups that were created for a split on a lost node, and have taken no keys as far as the
    /// survivors know. They are not in `shards`. Any keys lost with them are in `unowned`.
    pub stillborn: Vec<GroupId>,
    /// Shards without a usable replica, whose keys other shards all have in an older state. They
    /// are not in `shards`, and the recovery ends them. A shard with unusable replicas is ended
    /// only if the operator lets shards restart empty.
    pub superseded: BTreeMap<GroupId, ShardPlan>,
    /// A group id above all ids that the surviving nodes know.
    pub(super) next_group: u64,
    /// The highest range version that any surviving node knows.
    pub(super) highest_version: u64,
    /// True if a known shard has ended. After a restart this may be the only sign of a merge.
    has_ended_shards: bool,
    /// The format to which the cluster is upgraded. A leaderless shard may not have applied the
    /// upgrade yet.
    risen: Format,
    /// The time since any surviving node was last connected to a lost node.
    silence: Duration,
}

/// The surviving replicas of one shard, and the recovery plan for the shard.
#[derive(Clone, Debug)]
pub struct ShardPlan {
    /// The shard's key range after the recovery.
    pub range: KeyRange,
    /// The shard's newest known members.
    pub members: Members,
    /// The replicas on the surviving nodes.
    pub copies: Vec<Survivor>,
    /// The outcome of the forced recovery for this shard.
    pub fate: Fate,
    /// Ranges that the shard had handed over and serves again, in the state in which it last had
    /// them, because no newer copy survived.
    pub returning: Vec<KeyRange>,
    /// Ranges whose rows the shard stores but has to give up.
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
            has_ended_shards: false,
        };
        let unreported = unreported_meta(&inventories).filter(|_| !plan.is_older_format());
        let mut shards = known_shards(inventories);
        let meta = shards.remove(&META_GROUP).or(unreported);
        plan.shards.extend(meta.map(|meta| (META_GROUP, meta)));
        shards.retain(|group, _| !(planted(Mutation::ForgetEndedCopies) && has_ended(*group)));
        plan.divide_keys(shards, has_ended);
        plan
    }

    /// Adds `shards` to the plan, replacing their newest known ranges with the ranges that follow
    /// from the surviving replicas.
    fn divide_keys(
        &mut self,
        shards: BTreeMap<GroupId, ShardPlan>,
        has_ended: impl Fn(GroupId) -> bool,
    ) {
        self.highest_version = shards.values().map(|it| it.epoch.version).max().unwrap_or(0);
        self.next_group = shards.keys().map(|group| group.0 + 1).fold(self.next_group, u64::max);
        self.has_ended_shards = shards.keys().any(|group| has_ended(*group));
        let living = || shards.iter().filter(|(group, _)| !has_ended(**group));
        let known = RangeMap::new().learn(living().map(|(group, it)| it.descriptor(*group)));
        let without_copy = living().filter(|(_, shard)| shard.fate.has_no_copy());
        let holdings: Vec<HeldKeys<'_>> = shards.values().filter_map(ShardPlan::holding).collect();
        let mut ranges =
            divide(&holdings, without_copy.map(|(group, it)| it.descriptor(*group)).collect());
        if ranges.is_empty() {
            // No neighbour could take the missing keys, so they return to the ended shards.
            let lost = shards.iter().filter(|(_, shard)| shard.fate.has_no_copy());
            ranges = divide(&[], lost.map(|(group, it)| it.descriptor(*group)).collect());
        }
        if self.risen >= FORMAT_19 {
            self.unowned = KeyRange::gaps_between(ranges.values());
        }
        let known = known.unwrap_or_default();
        for (group, mut shard) in shards {
            match ranges.remove(&group) {
                // Drop an ended group, unless it has unusable replicas: these may hold the only
                // remaining rows of their keys.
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

    /// The key ranges for which no usable replica has rows.
    pub fn missing(&self) -> Vec<KeyRange> {
        let closed =
            self.dead().filter(|(group, it)| *group != META_GROUP && it.fate.has_no_copy());
        closed.map(|(_, shard)| &shard.range).chain(&self.unowned).cloned().collect()
    }

    /// Checks that every key missing in this plan was already missing in the `earlier` plan.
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

    /// Corrects this plan to what was actually carried out. The logs may have contained handover
    /// steps that no replica had applied at planning time. `mended` is the plan taken after the
    /// ranges were repaired.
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

    /// True if a split or merge has ever begun, so that the shard ranges may overlap or leave gaps.
    pub(super) fn has_handovers(&self) -> bool {
        self.highest_version > Epoch::FIRST.version
            || self.has_ended_shards
            || !self.stillborn.is_empty()
    }

    /// True if the meta group may list ended shards, although nothing else shows a handover.
    pub(super) fn may_have_missed_merges(&self) -> bool {
        !self.has_handovers() && self.risen >= FORMAT_19 && self.shards.contains_key(&META_GROUP)
    }

    /// For each shard with a usable replica, the descriptor of the range whose rows that replica
    /// stores.
    pub(super) fn stored(&self) -> impl Iterator<Item = &Descriptor> {
        let shards = self.shards.iter().filter(|(group, _)| **group != META_GROUP);
        shards.filter_map(|(_, shard)| Some(shard.holding()?.stored))
    }

    /// Finds a shard that would lose more data than in the `earlier` plan.
    pub fn worse_than(&self, earlier: &Plan) -> Option<GroupId> {
        let is_worse = |(group, shard): &(GroupId, &ShardPlan)| match earlier.shards.get(group) {
            Some(earlier) => shard.is_worse_than(earlier),
            // In a new cluster, the meta group may have been created since the earlier plan.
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

    /// The shards that have lost their quorum.
    pub fn dead(&self) -> impl Iterator<Item = (GroupId, &ShardPlan)> {
        let all = self.shards.iter().map(|(group, shard)| (*group, shard));
        all.filter(|(_, shard)| shard.fate != Fate::Serves)
    }

    pub(super) fn is_older_format(&self) -> bool {
        self.risen == FORMAT_OLDEST
    }

    /// The shortest of these times: since a lost node was last connected, and since a shard to be
    /// recovered last had a leader. `None` if there is nothing to recover.
    pub(super) fn silence(&self) -> Option<Duration> {
        let of = |shard: &ShardPlan| match shard.chosen() {
            Some(copy) => self.silence.min(Duration::from_millis(copy.leaderless_ms)),
            None => self.silence,
        };
        let of_nodes = (!self.is_whole()).then_some(self.silence);
        self.dead().map(|(_, shard)| of(shard)).chain(of_nodes).min()
    }
}

/// A plan for the meta group with its founding members and no surviving replica. Needed because
/// nodes without a meta replica forget the group on restart, and there may be no leader to report
/// it.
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

/// All groups that any surviving node knows, each with the newest known range and members.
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
        // Some nodes know only the voters of an epoch, so prefer the more detailed membership.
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
    /// The keys of the replica that has applied the most handovers. `None` if no replica is usable.
    fn holding(&self) -> Option<HeldKeys<'_>> {
        let copies = self.copies.iter().filter(|_| !self.fate.has_no_copy());
        let newest = copies.max_by_key(|it| (is_whole(it), it.descriptor.epoch.version))?;
        Some(HeldKeys { stored: newest.stored(), served: &newest.descriptor.range })
    }

    /// Assigns `range` to the shard. `known` has the newest known ranges of all shards that have
    /// not ended.
    fn assign(&mut self, group: GroupId, range: KeyRange, known: &RangeMap) {
        if let Some(HeldKeys { stored, .. }) = self.holding() {
            self.set_aside = ranges_outside(&stored.range, &range);
            let has_left = |part: &KeyRange| {
                known.lookup_bound(&part.start).is_none_or(|piece| piece.descriptor.group != group)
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

    /// The replica with which the shard continues, if any.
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
