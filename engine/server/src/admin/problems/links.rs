//! Detects broken connections between running nodes. Connections to a node that is down are
//! reported as part of its outage.

use std::collections::{BTreeMap, BTreeSet};

use super::{Problem, Verdict, runs_unreported};
use crate::admin::health::NodeReport;

pub(super) fn detect(reports: &[NodeReport], verdict: &Verdict) -> Vec<Problem> {
    let is_blamed =
        |node: &u64| verdict.unlinked_nodes.contains(node) || verdict.missing_nodes.contains(node);
    let runs = |node: u64| {
        let has_report = reports.iter().any(|report| report.view.node_id == node);
        let has_left = reports.iter().any(|report| report.view.left.contains(&node));
        !has_left && (has_report || runs_unreported(node, reports, verdict))
    };
    let mut problems = Vec::new();
    // For each node that is cut off: from which peers, and why.
    let mut cut_off: BTreeMap<u64, (BTreeSet<u64>, BTreeSet<String>)> = BTreeMap::new();
    for report in reports {
        let (node, links) = (report.view.node_id, report.health.iter().flat_map(|it| &it.links));
        // A node with an inbound connection is running, even if it cannot be dialed and nothing
        // else shows that it runs.
        for link in links.filter(|link| link.heard || runs(link.node_id)) {
            let (peer, reason) = (link.node_id, link.reason.clone());
            match (link.reached, link.heard) {
                (false, false) => {
                    let mut pair = [node, peer];
                    pair.sort_by_key(|node| (is_blamed(node), *node));
                    let (peers, reasons) = cut_off.entry(pair[1]).or_default();
                    peers.insert(pair[0]);
                    reasons.extend(reason);
                }
                (false, true) => problems.push(Problem::CannotConnect { node, peer, reason }),
                (true, _) => problems.push(Problem::NotCalled { node, peer, reason }),
            }
        }
    }
    for (node, (peers, reasons)) in cut_off {
        problems.push(Problem::CutOff { node, peers, reasons });
    }
    problems
}
