//! Findings about nodes that are away: one for each cause, with what to do.
//!
//! Every node reports its own broken connection to a dead one. Operators need to read about the dead node once, and about
//! a dead zone once.

use std::collections::{BTreeMap, BTreeSet};

use super::wording::listed;
use super::zones::ZoneVerdict;

/// The nodes that are away, by what they mean for the cluster.
pub(super) struct Absences<'c> {
    /// Nodes without a report that the cluster misses.
    pub(super) missed: Vec<u64>,
    /// Members that stay away, and nodes that were drained and stopped. Neither have replicas.
    pub(super) unneeded: Vec<u64>,
    /// Nodes that were given up, and still have replicas.
    pub(super) given_up: &'c [u64],
    /// Why others cannot connect to each node.
    pub(super) reasons: &'c BTreeMap<u64, BTreeSet<String>>,
    /// Nodes cannot be replaced while shards lack a majority.
    pub(super) is_available: bool,
}

impl Absences<'_> {
    /// `shards_on` counts the shards with a voter on one of the given nodes.
    pub(super) fn findings(
        &self,
        zones: &[ZoneVerdict],
        shards_on: impl Fn(&[u64]) -> usize,
    ) -> Vec<String> {
        let (mut findings, mut single) = (Vec::new(), self.missed.clone());
        let replicas = |nodes: &[u64]| match shards_on(nodes) {
            1 => "it has replicas of 1 shard".to_owned(),
            shards => format!("it has replicas of {shards} shards"),
        };
        for zone in zones.iter().filter(|zone| zone.is_down) {
            let nodes: Vec<u64> = single.extract_if(.., |node| zone.nodes.contains(node)).collect();
            if !nodes.is_empty() {
                findings.push(format!(
                    "Zone {} is down: no answer from node {} ({}); {}.{}",
                    zone.name,
                    listed(&nodes),
                    self.reason(&nodes),
                    replicas(&nodes),
                    self.remedy(&nodes)
                ));
            }
        }
        findings.extend(single.into_iter().map(|node| {
            let (reason, replicas, remedy) =
                (self.reason(&[node]), replicas(&[node]), self.remedy(&[node]));
            format!("Node {node} does not answer ({reason}); {replicas}.{remedy}")
        }));
        if !self.given_up.is_empty() {
            findings.push(format!(
                "The replicas of node {} are lost and not all replaced yet: `flotilla node list` says what they wait for.",
                listed(self.given_up)
            ));
        }
        findings.extend(self.unneeded.iter().map(|node| {
            format!(
                "Node {node} is away and has no replicas left, so nothing depends on it. Start it again, or end its \
                 membership with `flotilla node remove {node}`."
            )
        }));
        findings
    }

    fn reason(&self, nodes: &[u64]) -> &str {
        let mut reasons = nodes.iter().filter_map(|node| self.reasons.get(node)).flatten();
        reasons.next().map_or("not connected", String::as_str)
    }

    fn remedy(&self, nodes: &[u64]) -> String {
        match nodes {
            _ if !self.is_available => String::new(),
            [node] => {
                format!(" Start it; if it is lost for good, run `flotilla node replace {node}`.")
            }
            _ => {
                " Start its nodes; if they are lost for good, run `flotilla node replace` for each."
                    .to_owned()
            }
        }
    }
}
