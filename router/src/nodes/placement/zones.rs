//! Which nodes may fail together.

use crate::nodes::figures::Figures;
use flotilla_shard::NodeId;
use std::collections::BTreeMap;

/// The zones of the nodes that have one, as numbers. A node without one shares none.
#[derive(Debug, Default)]
pub(super) struct Zones {
    of: BTreeMap<NodeId, usize>,
}

impl Zones {
    pub(super) fn new(figures: &Figures) -> Zones {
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

    /// One of `nodes` for each zone among them, and one without a zone.
    pub(super) fn one_of_each(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let by_zone: BTreeMap<_, _> = nodes.iter().map(|node| (self.of.get(node), *node)).collect();
        by_zone.into_values().collect()
    }
}
