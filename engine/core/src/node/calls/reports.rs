//! Which nodes can run the calls of a shard, and so should lead it.
//!
//! A shard *needs* the names that any node has often passed back for it. Nodes ask each other before they transfer a
//! leadership, so they agree on the needs, and none undoes the transfer of another.
//!
//! Invariant: needs only narrow the candidates for a leadership, and never to none. Elections ignore them.

use bytes::Bytes;
use flotilla_router::Router;
use flotilla_router::cluster::rpc::{RpcError, Topic};
use flotilla_shard::{GroupId, NodeId, codec};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(1);

/// A node's response to [`Topic::Calls`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    /// The calls that it can run.
    pub(super) names: Vec<String>,
    /// The calls that it has often passed back, by shard.
    pub(super) missed: Vec<(GroupId, String)>,
}

codec! { struct Report { names, missed } }

/// The latest reports of the nodes.
#[derive(Default)]
pub(in crate::node) struct Reports {
    by_node: BTreeMap<NodeId, Report>,
    needs: BTreeMap<GroupId, BTreeSet<String>>,
}

impl Reports {
    /// Asks all nodes. One that is late keeps its previous report.
    pub(in crate::node) async fn ask(&mut self, router: &Router) {
        let results = router.gather_rpc(Topic::Calls, Bytes::new(), Instant::now() + TIMEOUT);
        let mut previous = std::mem::take(self).by_node;
        for (node, result) in results.await {
            let report = match result {
                Ok(bytes) => codec::from_bytes(bytes).ok(),
                Err(RpcError::Late) => previous.remove(&node),
                Err(_) => None,
            };
            report.into_iter().for_each(|report| self.add(node, report));
        }
    }

    fn add(&mut self, node: NodeId, report: Report) {
        for (group, name) in &report.missed {
            self.needs.entry(*group).or_default().insert(name.clone());
        }
        self.by_node.insert(node, report);
    }

    pub(in crate::node) fn has_needs(&self) -> bool {
        !self.needs.is_empty()
    }

    /// How many of the needs of `group` the `node` meets.
    fn met(&self, group: GroupId, node: NodeId) -> usize {
        let has =
            |name: &&String| self.by_node.get(&node).is_some_and(|it| it.names.contains(name));
        self.needs.get(&group).into_iter().flatten().filter(has).count()
    }

    /// The `candidates` that meet the most needs of `group`.
    pub(in crate::node) fn narrow(
        &self,
        group: GroupId,
        mut candidates: Vec<NodeId>,
    ) -> Vec<NodeId> {
        let most = candidates.iter().map(|node| self.met(group, *node)).max();
        candidates.retain(|node| Some(self.met(group, *node)) == most);
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(names: &[&str], missed: &[&str]) -> Report {
        Report {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            missed: missed.iter().map(|name| (GroupId(7), (*name).to_owned())).collect(),
        }
    }

    #[test]
    fn needs_that_no_node_meets_together_move_no_leader() {
        let (mut reports, all) = (Reports::default(), vec![NodeId(1), NodeId(2)]);
        reports.add(NodeId(1), report(&["a"], &["b"]));
        reports.add(NodeId(2), report(&["b"], &[]));
        assert_eq!(reports.narrow(GroupId(7), all.clone()), [NodeId(2)]);
        assert_eq!(reports.narrow(GroupId(8), all.clone()), all);
        reports.add(NodeId(2), report(&["b"], &["a"]));
        assert_eq!(reports.narrow(GroupId(7), all.clone()), all);
    }

    #[test]
    fn a_procedure_that_only_clients_have_hides_no_other_need() {
        let mut reports = Reports::default();
        reports.add(NodeId(1), report(&[], &["a", "of clients"]));
        reports.add(NodeId(2), report(&["a"], &[]));
        assert_eq!(reports.narrow(GroupId(7), vec![NodeId(1), NodeId(2)]), [NodeId(2)]);
    }

    #[test]
    fn a_report_keeps_its_bytes() {
        let bytes = b"\x01\0\0\0\x01\0\0\0a\x01\0\0\0\x07\0\0\0\0\0\0\0\x01\0\0\0b";
        assert_eq!(codec::to_bytes(&report(&["a"], &["b"])), &bytes[..]);
    }
}
