//! Collects the status reports of all nodes of a cluster: directly from the nodes that the user
//! named, and through them from the rest.
//!
//! Invariants:
//!
//! * A named node is always queried directly. If it does not respond, that is a problem, whatever
//!   other nodes report.
//! * A member without a report is a problem too, unless it has left the cluster, or has no replicas
//!   and was drained or stays absent. If an earlier release prevents the query, the verdict rests
//!   on the other nodes' reports, as in that release, and the output says so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla::server::admin::Verdict;
use flotilla::server::admin::cluster::Gathered;
use flotilla::server::admin::health::NodeReport;
use flotilla::server::process::Failure;
use flotilla_router::printable;
use flotilla_server::{AdminError, Assessment, call_admin};
use serde_json::{Value, json};

/// The status reports of a cluster's nodes, and the errors of the nodes that sent none.
pub struct NodeReports<'a> {
    /// The status reports, beginning with the nodes that the user named.
    pub reports: Vec<NodeReport>,
    /// Named addresses without a report, and why.
    pub unreachable: Vec<(&'a String, String)>,
    /// Members without a report, and why.
    pub silent: BTreeMap<u64, String>,
    /// Running members that none of the nodes at the given addresses can query, because one side
    /// runs an earlier release.
    pub unasked: Vec<u64>,
    pub verdict: Verdict,
    /// The problems of running nodes that the verdict does not explain, a line each.
    pub notes: Vec<String>,
}

impl NodeReports<'_> {
    pub fn is_healthy(&self) -> bool {
        self.unreachable.is_empty() && self.silent.is_empty() && self.verdict.is_healthy()
    }

    /// Prints a line for each node without a report, or one for a whole absent zone.
    pub fn say_absent(&self) {
        for (address, reason) in &self.unreachable {
            say!("no answer from {address}: {}", printable::line(reason));
        }
        self.verdict.absences.iter().for_each(|finding| say!("{}", printable::line(finding)));
        let is_explained = |node: &u64| self.verdict.missing_nodes.contains(node);
        for (node, reason) in self.silent.iter().filter(|(node, _)| !is_explained(node)) {
            say!("no report from node {node}: {}", printable::line(reason));
        }
        for node in &self.unasked {
            say!(
                "node {node} was not asked: nodes of earlier releases neither ask nor answer others, so name its admin address too"
            );
        }
    }

    /// Adds the nodes without a report to a command's JSON result.
    pub fn add_absent(&self, result: &mut Value) {
        let unreachable = self.unreachable.iter();
        result["unreachable"] = unreachable
            .map(|(address, reason)| json!({ "admin_addr": address, "reason": reason }))
            .collect();
        let silent = self.silent.iter();
        result["silent"] =
            silent.map(|(node, reason)| json!({ "node_id": node, "reason": reason })).collect();
        result["unasked_nodes"] = json!(self.unasked);
    }
}

/// Queries the status of the nodes at `addresses`, and through them of the other members. Fails if
/// they belong to different clusters.
pub fn ask_all(addresses: &[String], timeout: Duration) -> Result<NodeReports<'_>, Failure> {
    let (mut reports, mut answered, mut unreachable) = (Vec::new(), Vec::new(), Vec::new());
    for address in addresses {
        match call_admin::<NodeReport>(address, "/status", None, timeout) {
            Ok(report) => {
                reports.push(report);
                answered.push(address);
            }
            Err(error) => unreachable.push((address, error.to_string())),
        }
    }
    let reasons =
        add_others(&mut reports, |at| call_admin(answered[at], "/cluster/status", None, timeout));
    if let Some(other) = reports.iter().find(|one| one.view.cluster != reports[0].view.cluster) {
        return Err(Failure::usage(format!(
            "the nodes belong to different clusters: {} and {}",
            reports[0].view.cluster, other.view.cluster
        )));
    }
    Ok(judge(reports, unreachable, reasons))
}

/// Why a member has no report, by node id. `None`: the member, or the nodes that should relay the
/// query, run an earlier release.
type Reasons = BTreeMap<u64, Option<String>>;

/// Collects missing reports through each node in `reports` that is connected to a member without a
/// report.
fn add_others(
    reports: &mut Vec<NodeReport>,
    mut gather: impl FnMut(usize) -> Result<Gathered<NodeReport>, AdminError>,
) -> Reasons {
    let mut reasons = Reasons::new();
    for at in 0..reports.len() {
        let wanted = unreported(reports, &reports[at..=at]);
        if wanted.is_empty() {
            continue;
        }
        match gather(at) {
            Ok(gathered) => {
                for answer in gathered.answers {
                    if !has_report(reports, answer.body.view.node_id) {
                        reports.push(answer.body);
                    }
                }
                reasons.extend(gathered.silent.into_iter().map(|silent| {
                    (silent.node_id, Some(silent.reason).filter(|_| !silent.is_earlier_release))
                }));
            }
            Err(AdminError::UnknownPath(_)) => {
                wanted.into_iter().for_each(|node| _ = reasons.entry(node).or_default());
            }
            Err(error) => {
                let reason = format!("node {} cannot ask it: {error}", reports[at].view.node_id);
                reasons.extend(wanted.into_iter().map(|node| (node, Some(reason.clone()))));
            }
        }
    }
    reasons
}

fn judge(
    reports: Vec<NodeReport>,
    unreachable: Vec<(&String, String)>,
    mut reasons: Reasons,
) -> NodeReports<'_> {
    let assessment = Assessment::of(&reports);
    let (notes, verdict) = (assessment.notes(), assessment.verdict);
    // The verdict's missing nodes exclude nodes that have left, and nodes on which nothing depends.
    let missing = verdict.missing_nodes.iter().filter(|node| !has_report(&reports, **node));
    let mut absent = unreported(&reports, &reports);
    absent.extend(missing);
    let (mut silent, mut unasked) = (BTreeMap::new(), Vec::new());
    for node in absent {
        match reasons.remove(&node) {
            Some(None) => unasked.push(node),
            reason => {
                silent.insert(node, reason.flatten().unwrap_or_else(|| "not connected".to_owned()));
            }
        }
    }
    NodeReports { reports, unreachable, silent, unasked, verdict, notes }
}

fn has_report(reports: &[NodeReport], node: u64) -> bool {
    reports.iter().any(|report| report.view.node_id == node)
}

/// The members without a report to which one of `witnesses` is connected.
pub fn unreported(reports: &[NodeReport], witnesses: &[NodeReport]) -> BTreeSet<u64> {
    let has_left = |node: &u64| reports.iter().any(|report| report.view.left.contains(node));
    let peers = witnesses.iter().flat_map(|report| &report.view.nodes);
    let connected = peers.filter(|peer| peer.connected).map(|peer| peer.node_id);
    connected.filter(|node| !has_report(reports, *node) && !has_left(node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status report of one of the nodes 1 to 3, which hold one shard. `fourth` is its entry
    /// for node 4.
    fn report(node: u64, fourth: &Value) -> Value {
        let mut nodes: Vec<Value> =
            (1..=3).map(|node| json!({ "node_id": node, "connected": true })).collect();
        nodes.extend(Some(fourth.clone()).filter(|fourth| !fourth.is_null()));
        let left: &[u64] = if fourth["state"] == "lost" { &[4] } else { &[] };
        json!({
            "node_id": node, "cluster": "a", "nodes": nodes, "left": left, "health": {},
            "placement": [{ "group": 1, "nodes": [1, 2, 3] }],
            "shards": [{
                "group": 1, "start": "", "end": "", "epoch": { "version": 1, "conf_version": 1 },
                "role": if node == 1 { "leader" } else { "follower" }, "leader": 1, "term": 1,
                "last_index": 1, "commit_index": 1, "applied_index": 1, "keys_estimate": 0,
            }],
        })
    }

    /// How a mock node at one of the given addresses responds to `/cluster/status`.
    #[derive(Clone, Copy)]
    enum Relay {
        Reaches(&'static [u64]),
        /// The node reaches only itself, because the other nodes run an earlier release.
        IsOnlyNew,
        IsOld,
        Fails,
    }

    fn asked(named: &[(u64, Relay)], fourth: &Value) -> NodeReports<'static> {
        let own = named.iter().map(|(node, _)| serde_json::from_value(report(*node, fourth)));
        let mut reports = own.collect::<Result<_, _>>().expect("reports");
        let reasons = add_others(&mut reports, |at| {
            let relay = named[at].1;
            let is_only_new = matches!(relay, Relay::IsOnlyNew);
            let reached = match relay {
                Relay::Reaches(reached) => reached,
                Relay::IsOnlyNew => std::slice::from_ref(&named[at].0),
                Relay::IsOld => return Err(AdminError::UnknownPath("not found".to_owned())),
                Relay::Fails => return Err(AdminError::Gateway("timeout".to_owned())),
            };
            let answer = |node: &u64| json!({ "node_id": node, "body": report(*node, fourth) });
            let silent = (1..=4).filter(|node| !reached.contains(node));
            let silent: Vec<_> = silent
                .map(|it| json!({ "node_id": it, "reason": "", "is_earlier_release": is_only_new }))
                .collect();
            let answers: Vec<_> = reached.iter().map(answer).collect();
            let gathered = json!({ "answers": answers, "silent": silent });
            Ok(serde_json::from_value(gathered).expect("answers"))
        });
        judge(reports, Vec::new(), reasons)
    }

    #[test]
    fn a_running_node_without_a_report_is_not_healthy() {
        let all = asked(&[(2, Relay::Reaches(&[1, 2, 3]))], &Value::Null);
        let nodes: Vec<u64> = all.reports.iter().map(|report| report.view.node_id).collect();
        assert!(all.is_healthy() && nodes == [2, 1, 3], "{nodes:?}");
        for named in [
            &[(1, Relay::Reaches(&[1, 2]))][..],
            &[(1, Relay::Fails)],
            &[(1, Relay::Reaches(&[1])), (2, Relay::IsOld)],
            &[(2, Relay::IsOld), (1, Relay::Reaches(&[1]))],
        ] {
            let asked = asked(named, &Value::Null);
            assert!(asked.verdict.is_healthy() && !asked.is_healthy());
            assert!(asked.silent.contains_key(&3));
        }
    }

    #[test]
    fn nodes_of_earlier_releases_count_by_their_own_addresses() {
        let mixed = asked(&[(1, Relay::Reaches(&[1, 2])), (3, Relay::IsOld)], &Value::Null);
        assert!(mixed.is_healthy() && mixed.unasked.is_empty());
        let one = asked(&[(3, Relay::IsOld)], &Value::Null);
        assert!(one.is_healthy() && one.unasked == [1, 2]);
        // Existing scripts for rolling upgrades wait for health in this way.
        let first = asked(&[(1, Relay::IsOnlyNew)], &Value::Null);
        assert!(first.is_healthy() && first.unasked == [2, 3]);
    }

    #[test]
    fn only_nodes_that_have_left_or_were_drained_may_be_silent() {
        for (state, connected, is_healthy) in [
            (json!("lost"), false, true),
            (json!("draining"), false, true),
            (json!("draining"), true, false),
            (json!("joining"), true, false),
            (Value::Null, false, false),
        ] {
            let fourth = json!({ "node_id": 4, "connected": connected, "state": state });
            let asked = asked(&[(1, Relay::Reaches(&[1, 2, 3]))], &fourth);
            assert_eq!(asked.is_healthy(), is_healthy, "{fourth}");
            assert_eq!(asked.silent.is_empty(), is_healthy, "{fourth}");
        }
    }
}
