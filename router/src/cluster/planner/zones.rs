//! Which nodes share a zone.

use super::LoadStats;
use flotilla_shard::NodeId;
use std::collections::BTreeMap;

/// The zone of each node that has one, as a number. A node without a zone shares a zone with no
/// other node.
#[derive(Debug, Default)]
pub(super) struct Zones {
    of: BTreeMap<NodeId, usize>,
}

impl Zones {
    pub(super) fn new(figures: &LoadStats) -> Zones {
        let mut numbers: BTreeMap<&str, usize> = BTreeMap::new();
        let mut of = BTreeMap::new();
        for (node, figures) in figures.nodes.iter().filter(|(_, it)| !it.zone.is_empty()) {
            let next = numbers.len();
            of.insert(*node, *numbers.entry(&figures.zone).or_insert(next));
        }
        Zones { of }
    }

    pub(super) fn are_used(&self) -> bool {
        !self.of.is_empty()
    }

    /// How many of the `others` are in the zone of `node`.
    pub(super) fn shared(&self, node: NodeId, others: impl Iterator<Item = NodeId>) -> usize {
        let Some(zone) = self.of.get(&node) else { return 0 };
        others.filter(|other| self.of.get(other) == Some(zone)).count()
    }

    /// Picks from `nodes` one node per zone, and one node without a zone.
    pub(super) fn one_of_each(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let by_zone: BTreeMap<_, _> = nodes.iter().map(|node| (self.of.get(node), *node)).collect();
        by_zone.into_values().collect()
    }
}
