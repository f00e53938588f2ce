//! The readiness that `/readyz` derives from the report of a node.
//!
//! Ready means that clients may send requests to this node, and that other nodes may be stopped
//! without waiting for this one: it has applied what was committed, it is connected with a
//! majority, and its disk has room. Conditions that removing the node from a load balancer would
//! not improve do not count: a shard that has lost its majority must not make all nodes unavailable
//! to clients of other shards.

use super::health::{HealthView, LinkView, NodeReport};
use super::view::{NodeView, Readiness, ShardView, WaitingShard};
use std::time::Duration;

/// A leader change is normally over within this time. Reporting "not ready" sooner would take all
/// nodes out of service whenever a shard's leadership is transferred, although that delays requests
/// by only some milliseconds.
const CHANGE_MAX: Duration = Duration::from_secs(1);

/// An election is over within this time. A node that still knows no leader of this shard, but knows
/// those of others, cannot improve that by being taken out of service.
const ELECTION_MAX: Duration = Duration::from_secs(10);

/// A check that a probe can exclude: `/readyz?exclude=disk`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// The node has not applied all that was committed a second ago.
    Lag,
    /// The node is not connected with a majority in both directions.
    Links,
    /// The node refuses new data because its disk is full.
    Disk,
}

impl Check {
    /// All checks with their names in queries.
    pub const ALL: [(&'static str, Check); 3] =
        [("lag", Check::Lag), ("links", Check::Links), ("disk", Check::Disk)];
}

impl Readiness {
    /// Derives readiness from a node's report, without the `excluded` checks.
    pub fn judge(report: &NodeReport, failure: Option<String>, excluded: &[Check]) -> Readiness {
        let Some(health) = &report.health else { return Readiness::of(&report.view, failure) };
        let counts = |check| !excluded.contains(&check);
        let mut waiting: Vec<WaitingShard> = Vec::new();
        let is_stuck = |group| health.damage.iter().any(|it| it.waiting && it.group == group);
        for shard in &report.view.shards {
            let lag = health.behind.iter().find(|lag| lag.group == shard.group);
            let lag_entries = lag.map_or(0, |lag| lag.entries);
            let reason = if report.view.suspect.contains(&shard.group) {
                super::view::LOST_CONTENT.to_owned()
            } else if is_stuck(shard.group) {
                // The node's sound shards must stay in service.
                if !report.view.shards.iter().all(|shard| is_stuck(shard.group)) {
                    continue;
                }
                "its log needs a row that cannot be read: see `flotilla status`".to_owned()
            } else if shard.leader.is_none() && health.is_awaited(shard, &report.view) {
                "no leader is known".to_owned()
            } else if shard.leader.is_some()
                && lag_entries > 0
                && report.view.votes(shard.group)
                && counts(Check::Lag)
            {
                "it has not applied all committed entries yet".to_owned()
            } else {
                continue;
            };
            waiting.push(WaitingShard { group: shard.group, reason, lag_entries });
        }
        let mut reasons = Vec::new();
        reasons.extend(report.awaits().map(|awaited| awaited.reason().to_owned()));
        reasons.extend(health.claimed.clone());
        if health.stopping {
            reasons.push("the node is stopping".to_owned());
        }
        if counts(Check::Links) {
            reasons.extend(health.isolation(&report.view));
        }
        if health.disk_full && counts(Check::Disk) {
            let served = if health.disk_shared { "reads" } else { "reads and deletes" };
            reasons.push(format!("the disk is full: new data is refused, {served} are served"));
        }
        if let Some(file) = &health.lost_file {
            reasons.push(format!(
                "{file} was deleted or replaced: make a backup before the node stops"
            ));
        }
        let ready = failure.is_none() && waiting.is_empty() && reasons.is_empty();
        let reason = (!reasons.is_empty()).then(|| reasons.join("; "));
        Readiness { ready, failure, reason, waiting }
    }
}

impl HealthView {
    /// True if the node should count as not ready because it knows no leader of `shard`: one may
    /// still be elected, or exists but is not connected with this node.
    fn is_awaited(&self, shard: &ShardView, view: &NodeView) -> bool {
        let time = self.leaderless.iter().find(|entry| entry.group == shard.group);
        let time = time.map_or(Duration::ZERO, |time| Duration::from_millis(time.for_ms));
        if !view.votes(shard.group) {
            return view.shards.iter().all(|shard| shard.leader.is_none());
        }
        if time < CHANGE_MAX && !self.never_led.contains(&shard.group) {
            return false;
        }
        let is_recent = time < ELECTION_MAX;
        is_recent || view.shards.iter().all(|shard| shard.leader.is_none())
    }

    /// Describes why this node is isolated; `None` if it is connected in both directions with a
    /// majority of the voters of any local shard or, without local shards, of all nodes.
    fn isolation(&self, view: &NodeView) -> Option<String> {
        let is_linked = |node: &u64| {
            !view.left.contains(node) && !self.links.iter().any(|link| link.node_id == *node)
        };
        let is_majority =
            |nodes: &[u64]| nodes.iter().filter(|node| is_linked(node)).count() > nodes.len() / 2;
        let all: Vec<u64> = view.nodes.iter().map(|node| node.node_id).collect();
        let is_connected = match &view.placement[..] {
            [] => is_majority(&all),
            placement => placement.iter().any(|shard| is_majority(&shard.nodes)),
        };
        if is_connected {
            return None;
        }
        let name = |wanted: &dyn Fn(&&LinkView) -> bool| {
            let ids = self.links.iter().filter(wanted).map(|link| link.node_id.to_string());
            ids.collect::<Vec<_>>().join(", ")
        };
        let mut text = "the node is not connected with a majority in both directions".to_owned();
        for (ids, words) in [
            (name(&|link| !link.reached), "it cannot connect to node"),
            (name(&|link| link.reached && !link.heard), "it gets no connection from node"),
        ] {
            if !ids.is_empty() {
                text.push_str(&format!("; {words} {ids}"));
            }
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::super::health::{LagView, LeaderlessView, StartupPhase};
    use super::super::view::{EpochView, PeerView, PlacementView};
    use super::*;

    fn peer(node_id: u64) -> PeerView {
        PeerView { node_id, connected: true, state: None }
    }

    /// A healthy node 1 of three, with shards 1 and 2.
    fn report() -> NodeReport {
        let mut view = NodeView::unborn(1, "test");
        view.nodes = (1..=3).map(peer).collect();
        let shard = |group| ShardView {
            group,
            start: String::new(),
            end: String::new(),
            epoch: EpochView { version: 1, conf_version: 1 },
            role: "follower".to_owned(),
            leader: Some(2),
            term: 1,
            last_index: 10_000,
            commit_index: 10_000,
            applied_index: 5_000,
            keys_estimate: 0,
        };
        view.shards = vec![shard(1), shard(2)];
        NodeReport::new(view, Some(HealthView::default()))
    }

    fn judged(report: &NodeReport) -> Readiness {
        Readiness::judge(report, None, &[])
    }

    /// Lag is judged by age, not by the number of entries in flight, which may be thousands at full
    /// load.
    #[test]
    fn entries_in_flight_are_no_lag_and_those_committed_a_second_ago_are() {
        let mut report = report();
        assert!(judged(&report).ready);
        let lag = LagView { group: 2, entries: 340_000 };
        report.health.as_mut().unwrap().behind = vec![lag];
        let readiness = judged(&report);
        assert_eq!((readiness.ready, readiness.waiting.len()), (false, 1));
        assert_eq!(readiness.waiting[0].lag_entries, 340_000);
        assert!(Readiness::judge(&report, None, &[Check::Lag]).ready);
    }

    /// A non-voting replica exists only because shards are moving, and the other replicas cover for
    /// a stopped node meanwhile.
    #[test]
    fn a_replica_that_does_not_vote_yet_does_not_take_the_node_from_its_clients() {
        let mut report = report();
        let placed = |group, nodes: &[u64]| PlacementView { group, nodes: nodes.to_vec() };
        report.view.placement = vec![placed(1, &[1, 2, 3]), placed(2, &[2, 3, 4])];
        report.health.as_mut().unwrap().behind = vec![LagView { group: 2, entries: 9 }];
        assert!(judged(&report).ready);
        report.view.shards[1].leader = None;
        report.health.as_mut().unwrap().never_led = vec![2];
        assert!(judged(&report).ready);
        report.view.shards[0].leader = None;
        assert!(!judged(&report).ready, "it does not know any leader");
    }

    #[test]
    fn one_shard_without_a_leader_does_not_take_the_node_from_the_others() {
        let mut report = report();
        report.view.shards[0].leader = None;
        let since = |for_ms| vec![LeaderlessView { group: 1, for_ms }];
        report.health.as_mut().unwrap().leaderless = since(500);
        assert!(judged(&report).ready, "the next leader is about to be known");
        report.health.as_mut().unwrap().never_led = vec![1];
        assert!(!judged(&report).ready, "it has just been started");
        report.health.as_mut().unwrap().never_led.clear();
        report.health.as_mut().unwrap().leaderless = since(1000);
        assert!(!judged(&report).ready, "an election takes long");
        report.health.as_mut().unwrap().leaderless = since(10_000);
        assert!(judged(&report).ready, "no other node could serve it either");
        report.view.shards[1].leader = None;
        report
            .health
            .as_mut()
            .unwrap()
            .leaderless
            .push(LeaderlessView { group: 2, for_ms: 60_000 });
        assert!(!judged(&report).ready, "it serves nothing");
    }

    #[test]
    fn an_isolated_node_is_not_ready_and_the_others_are() {
        let link = |node_id, reached, heard| LinkView { node_id, reached, heard, reason: None };
        let mut report = report();
        report.health.as_mut().unwrap().links = vec![link(3, false, true)];
        assert!(judged(&report).ready, "only node 3 gets no connection");
        report.health.as_mut().unwrap().links = vec![link(2, true, false), link(3, false, true)];
        let reason = judged(&report).reason.unwrap();
        assert!(
            reason.ends_with("it cannot connect to node 3; it gets no connection from node 2"),
            "{reason}"
        );
        assert!(Readiness::judge(&report, None, &[Check::Links]).ready);
    }

    /// Where nodes come and go, no node hosts all shards.
    #[test]
    fn only_the_nodes_of_its_shards_isolate_a_node() {
        let link = |node_id| LinkView { node_id, ..LinkView::default() };
        let mut report = report();
        report.view.nodes = (1..=5).map(peer).collect();
        let placed = |group, nodes: &[u64]| PlacementView { group, nodes: nodes.to_vec() };
        report.view.placement = vec![placed(1, &[1, 2, 3]), placed(2, &[1, 4, 5])];
        report.health.as_mut().unwrap().links = vec![link(3), link(4), link(5)];
        assert!(judged(&report).ready, "shard 1 has a majority");
        report.view.left = vec![2];
        assert!(!judged(&report).ready, "node 2 does not count any more");
        report.view.placement = vec![placed(1, &[1])];
        assert!(judged(&report).ready, "the others are about to get their first replicas");
    }

    #[test]
    fn a_node_without_replicas_serves_if_it_reaches_the_others() {
        let mut report = report();
        report.view.shards.clear();
        assert!(!judged(&report).ready, "it has not opened its data");
        report.health.as_mut().unwrap().joining = true;
        assert_eq!(judged(&report).reason.as_deref(), Some("the node is joining its cluster"));
        let health = HealthView { open: true, ..HealthView::default() };
        report.health = Some(health);
        assert!(judged(&report).ready);
    }

    /// Otherwise a load balancer, or a script that replaces machines, would proceed to the next
    /// node too early.
    #[test]
    fn a_new_node_is_ready_once_it_has_its_share() {
        let mut report = report();
        report.health.as_mut().unwrap().open = true;
        report.view.nodes[0].state = Some("joining".to_owned());
        for shards in [report.view.shards.clone(), Vec::new()] {
            report.view.shards = shards;
            let reason = judged(&report).reason.expect("it is not ready");
            assert!(reason.ends_with("its share of the replicas yet"), "{reason}");
            assert_eq!(report.awaits(), Some(StartupPhase::Share));
        }
        report.view.nodes[0].state = None;
        assert!(judged(&report).ready && report.awaits().is_none());
        report.view.nodes[1].state = Some("joining".to_owned());
        assert!(judged(&report).ready, "another node joins");
    }

    #[test]
    fn a_full_disk_and_a_stop_are_reported() {
        let mut report = report();
        report.health.as_mut().unwrap().disk_full = true;
        assert!(judged(&report).reason.unwrap().contains("disk is full"));
        assert!(Readiness::judge(&report, None, &[Check::Disk]).ready);
        report.health.as_mut().unwrap().stopping = true;
        assert!(!Readiness::judge(&report, None, &[Check::Disk]).ready);
    }

    #[test]
    fn a_node_that_opens_its_data_does_not_wait_for_a_bootstrap() {
        let mut report = NodeReport::new(NodeView::unborn(1, "test"), None);
        assert!(judged(&report).reason.unwrap().contains("not bootstrapped yet"));
        let health = HealthView { opening: true, ..HealthView::default() };
        report.health = Some(health);
        let readiness = judged(&report);
        assert!(!readiness.ready && readiness.reason.unwrap().contains("opening its data"));
    }

    /// The fields of the view keep their place in the JSON.
    #[test]
    fn reports_of_earlier_releases_are_read_and_new_ones_by_them() {
        let report = report();
        let text = serde_json::to_string(&report).unwrap();
        assert_eq!(serde_json::from_str::<NodeReport>(&text).unwrap(), report);
        assert_eq!(serde_json::from_str::<NodeView>(&text).unwrap(), report.view);
        let old = serde_json::to_string(&report.view).unwrap();
        assert_eq!(serde_json::from_str::<NodeReport>(&old).unwrap().health, None);
    }
}
