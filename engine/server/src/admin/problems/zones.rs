//! Whether the cluster survives the loss of a zone, and what to do if it does not.
//!
//! The cluster survives the loss of a zone if every Raft group, including the meta group, keeps a
//! majority of working voters elsewhere. As in the planner, a node without a zone is its own
//! failure domain.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A zone of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ZoneVerdict {
    /// The zone's name: the setting `placement.zone` of its nodes.
    pub name: String,
    /// The zone's nodes, ascending, without those that were lost or removed.
    pub nodes: Vec<u64>,
    /// True if none of the zone's nodes is reachable. Never true for the only zone.
    pub is_down: bool,
    /// Whether every group keeps a quorum without this zone; `None` if it is the only zone.
    pub survives_loss: Option<bool>,
}

/// Groups that would lose their quorum if one zone failed.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::admin) struct ZoneDependency {
    /// The zones that must not fail.
    pub(super) zones: Vec<String>,
    /// The number of shards that would lose their quorum if one of `zones` failed.
    pub(super) shards: usize,
    pub(super) all_shards: usize,
    /// True if the meta group would also lose its quorum if one of `zones` failed.
    pub(super) has_meta_group: bool,
    pub(super) remedy: ZoneRemedy,
}

/// The remedy that removes a [`ZoneDependency`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum ZoneRemedy {
    /// There are enough nodes and zones: placement will spread the voters.
    AwaitPlacement,
    StartZone,
    /// There are only two zones.
    AddZone,
    /// Add a node: there are too few nodes outside the zones on which quorums depend.
    AddNode,
}

/// The voters of a Raft group.
pub(super) struct Voters {
    pub(super) all: Vec<u64>,
    /// The voters that count towards a quorum now.
    pub(super) ready: Vec<u64>,
}

/// Where the nodes and the voters of a cluster are.
pub(super) struct Layout<'c> {
    /// The nodes that have a zone, and have not left.
    pub(super) zones: BTreeMap<u64, &'c str>,
    pub(super) shards: Vec<Voters>,
    pub(super) meta: Option<Voters>,
    /// The nodes that are not reached.
    pub(super) away: &'c BTreeSet<u64>,
    /// The nodes to which replicas can move.
    pub(super) hosts: Vec<u64>,
}

impl Layout<'_> {
    /// The verdict for each zone, ordered by name.
    pub(super) fn judge(&self) -> Vec<ZoneVerdict> {
        let mut zones: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (node, zone) in &self.zones {
            zones.entry(zone).or_default().push(*node);
        }
        let are_several = zones.len() > 1;
        let judge = |(name, nodes): (&str, Vec<u64>)| {
            let keeps_majority = |group: &Voters| {
                group.ready.iter().filter(|node| !nodes.contains(node)).count()
                    > group.all.len() / 2
            };
            ZoneVerdict {
                name: name.to_owned(),
                is_down: are_several && nodes.iter().all(|node| self.away.contains(node)),
                survives_loss: are_several.then(|| self.groups().all(keeps_majority)),
                nodes,
            }
        };
        zones.into_iter().map(judge).collect()
    }

    /// Detects groups that would lose their quorum with one zone even if all their voters work,
    /// because too many of the voters are in that zone.
    pub(super) fn dependency(&self, zones: &[ZoneVerdict]) -> Option<ZoneDependency> {
        let needs_a_zone = |group: &&Voters| {
            let has_most = |zone: &ZoneVerdict| {
                group.all.iter().filter(|node| !zone.nodes.contains(node)).count()
                    <= group.all.len() / 2
            };
            // A group with fewer than three voters does not survive the loss of a node either, which the verdict says.
            group.all.len() >= 3 && zones.iter().any(has_most)
        };
        let crowded: Vec<&Voters> = self.groups().filter(needs_a_zone).collect();
        if zones.len() < 2 || crowded.is_empty() {
            return None;
        }
        let shards = self.shards.iter().filter(needs_a_zone).count();
        let remedy = if crowded.iter().all(|group| self.can_spread(group.all.len())) {
            ZoneRemedy::AwaitPlacement
        } else if zones.iter().any(|zone| zone.is_down) {
            ZoneRemedy::StartZone
        } else if zones.len() == 2 {
            ZoneRemedy::AddZone
        } else {
            ZoneRemedy::AddNode
        };
        Some(ZoneDependency {
            zones: needed(zones),
            shards,
            all_shards: self.shards.len(),
            has_meta_group: crowded.len() > shards,
            remedy,
        })
    }

    fn groups(&self) -> impl Iterator<Item = &Voters> {
        self.shards.iter().chain(&self.meta)
    }

    /// True if this many voters can be placed on the nodes with only a minority in each zone.
    fn can_spread(&self, voters: usize) -> bool {
        let mut sizes: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        for node in &self.hosts {
            *sizes.entry(self.zones.get(node).copied()).or_default() += 1;
        }
        let minority = (voters - 1) / 2;
        let room =
            sizes.into_iter().map(|(zone, nodes)| zone.map_or(nodes, |_| nodes.min(minority)));
        room.sum::<usize>() >= voters
    }
}

/// The names of the running zones whose loss the cluster would not survive.
pub(super) fn needed(zones: &[ZoneVerdict]) -> Vec<String> {
    let needed = zones.iter().filter(|zone| zone.survives_loss == Some(false) && !zone.is_down);
    needed.map(|zone| zone.name.clone()).collect()
}
