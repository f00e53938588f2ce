//! The decisions that outlast a plan: the cells, and where an operator wants the leaders.
//!
//! What is absent: storing them, which the engine does in the meta group.

use crate::metadata::cells::Cell;
use crate::metadata::load_stats::NodeStats;
use flotilla_shard::{NodeId, codec};
use std::collections::BTreeMap;

/// Where replicas and leaders belong. With the default they may be anywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The result of [`PlannerInput::cells`](super::PlannerInput::cells).
    pub cells: Vec<Cell>,
    /// The nodes that should lead.
    pub preference: LeaderPreference,
}

/// The nodes that should lead the shards of which they have a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaderPreference {
    /// Leaders are spread over all nodes.
    #[default]
    None,
    /// Leaders are spread over the nodes of this zone.
    Zone(String),
    /// This node leads.
    Node(NodeId),
}

codec! {
    enum LeaderPreference, unknown "an unknown preference for leaders" {
        [0] => None,
        [1] => Zone(zone),
        [2] => Node(node),
    }
}

impl LeaderPreference {
    /// True if `node` is preferred. `nodes` has the zones.
    pub fn names(&self, node: NodeId, nodes: &BTreeMap<NodeId, NodeStats>) -> bool {
        match self {
            LeaderPreference::None => false,
            LeaderPreference::Zone(zone) => nodes.get(&node).is_some_and(|it| it.zone == *zone),
            LeaderPreference::Node(preferred) => *preferred == node,
        }
    }

    /// Those of a shard's available `voters` that should lead it: the preferred ones, or all if none is
    /// preferred. `nodes` has their zones.
    pub fn candidates(
        &self,
        mut voters: Vec<NodeId>,
        nodes: &BTreeMap<NodeId, NodeStats>,
    ) -> Vec<NodeId> {
        let is_preferred = |voter: &NodeId| self.names(*voter, nodes);
        if voters.iter().any(is_preferred) {
            voters.retain(is_preferred);
        }
        voters
    }
}
