//! Leaders of groups, as reported by other nodes.
//!
//! Every new leader announces itself to all nodes, and a replica that refuses a request names its
//! leader. The local replica is the better source, so these hints are used only if there is no
//! local replica, it knows no leader, or its leader did not reply.
//!
//! Invariant: a wrong hint costs a round trip, never a wrong result, because the queried replica checks. A
//! hint that failed is dropped.
//!
//! What is absent: the local replica's knowledge, and the choice of a replica without a hint.

use flotilla_shard::{GroupId, NodeId};
use parking_lot::RwLock;
use std::collections::HashMap;

/// Cached leaders, at most one per group.
#[derive(Debug, Default)]
pub struct LeaderHints {
    hints: RwLock<HashMap<GroupId, NodeId>>,
}

impl LeaderHints {
    /// Creates an empty cache.
    pub fn new() -> LeaderHints {
        LeaderHints::default()
    }

    /// The reported leader of `group`, if any.
    pub fn get(&self, group: GroupId) -> Option<NodeId> {
        self.hints.read().get(&group).copied()
    }

    /// Stores `leader` as the reported leader of `group`.
    pub fn learn(&self, group: GroupId, leader: NodeId) {
        if self.get(group) != Some(leader) {
            self.hints.write().insert(group, leader);
        }
    }

    /// Stores `leader` as the leader of all `groups`.
    pub(crate) fn learn_all(&self, groups: impl Iterator<Item = GroupId>, leader: NodeId) {
        self.hints.write().extend(groups.map(|group| (group, leader)));
    }

    /// Drops the hint for `group` if it still names `failed`.
    pub fn forget(&self, group: GroupId, failed: NodeId) {
        if self.get(group) == Some(failed) {
            let mut hints = self.hints.write();
            if hints.get(&group) == Some(&failed) {
                hints.remove(&group);
            }
        }
    }

    /// Drops all hints that name `node`, which is unreachable.
    pub fn forget_node(&self, node: NodeId) {
        self.hints.write().retain(|_, leader| *leader != node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_hint_is_forgotten_and_a_newer_one_kept() {
        let hints = LeaderHints::new();
        hints.learn(GroupId(1), NodeId(2));
        hints.learn(GroupId(1), NodeId(3));
        hints.forget(GroupId(1), NodeId(2));
        assert_eq!(hints.get(GroupId(1)), Some(NodeId(3)));
        hints.forget(GroupId(1), NodeId(3));
        assert_eq!(hints.get(GroupId(1)), None);
    }

    #[test]
    fn an_unreachable_node_leads_nothing() {
        let hints = LeaderHints::new();
        hints.learn(GroupId(1), NodeId(2));
        hints.learn(GroupId(2), NodeId(3));
        hints.forget_node(NodeId(2));
        assert_eq!((hints.get(GroupId(1)), hints.get(GroupId(2))), (None, Some(NodeId(3))));
    }
}
