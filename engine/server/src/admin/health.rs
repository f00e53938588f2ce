//! The `health` object of `/status`, and the readiness that `/readyz` derives from it: plain data,
//! written and read as JSON.
//!
//! Ready means that clients may send requests to this node, and that other nodes may be stopped
//! without waiting for this one: it has applied what was committed, it is connected with a
//! majority, and its disk has room. Conditions that removing the node from a load balancer would
//! not improve do not count: a shard that has lost its majority must not make all nodes unavailable
//! to clients of other shards.
//!
//! Invariant: fields may be added, none is removed. Nodes of earlier releases send no `health`.

use super::verify::DifferenceView;
use super::view::{NodeView, Readiness, ShardView, WaitingShard};
use flotilla_engine::host::Host;
use flotilla_engine::{Engine, Health};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A leader change is normally over within this time. Reporting "not ready" sooner would take all
/// nodes out of service whenever a shard's leadership is transferred, although that delays requests
/// by only some milliseconds.
const CHANGE_MAX: Duration = Duration::from_secs(1);

/// An election is over within this time. A node that still knows no leader of this shard, but knows
/// those of others, cannot improve that by being taken out of service.
const ELECTION_MAX: Duration = Duration::from_secs(10);

/// The body of `/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The replicas on this node, and the node's view of the cluster.
    #[serde(flatten)]
    pub view: NodeView,
    /// Problems of the node; `None` before it has opened its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthView>,
}

impl NodeReport {
    /// Combines a node's view and its health.
    pub fn new(view: NodeView, health: Option<HealthView>) -> NodeReport {
        NodeReport { view, health }
    }

    /// The startup phase that the node is in; `None` once the node serves.
    pub(crate) fn awaits(&self) -> Option<StartupPhase> {
        let health = self.health.as_ref()?;
        // A node of a large cluster may have no replicas, and serves clients all the same.
        if !self.view.shards.is_empty() || health.open {
            return health.is_joining(&self.view).then_some(StartupPhase::Share);
        }
        Some(match (health.opening, health.joining) {
            (true, _) => StartupPhase::Data,
            (false, true) => StartupPhase::Admission,
            (false, false) => StartupPhase::Nodes,
        })
    }
}

/// The phase of a starting node that does not serve yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartupPhase {
    /// The node is opening its data.
    Data,
    /// The node waits until all nodes of a new cluster have been started.
    Nodes,
    /// The node waits for a member to admit it to the cluster.
    Admission,
    /// The node was admitted, and is receiving its share of the replicas.
    Share,
}

impl StartupPhase {
    /// All phases with their names in metrics.
    pub(crate) const ALL: [(&'static str, StartupPhase); 4] = [
        ("data", StartupPhase::Data),
        ("nodes", StartupPhase::Nodes),
        ("admission", StartupPhase::Admission),
        ("share", StartupPhase::Share),
    ];

    /// The reason in `/readyz`.
    fn reason(self) -> &'static str {
        match self {
            StartupPhase::Data => "the node is opening its data",
            StartupPhase::Nodes => super::view::NOT_BOOTSTRAPPED,
            StartupPhase::Admission => "the node is joining its cluster",
            StartupPhase::Share => {
                "the node has joined, and does not have its share of the replicas yet"
            }
        }
    }
}

/// Problems of a node: [`Health`] as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HealthView {
    /// Shards whose local replica lacks an entry that was committed a second ago or earlier.
    pub behind: Vec<LagView>,
    /// Shards led by this node, and the nodes whose replicas are behind.
    pub followers_behind: Vec<FollowersView>,
    /// Shards without a known leader.
    pub leaderless: Vec<LeaderlessView>,
    /// Shards for which no leader has been known since the node was started.
    pub never_led: Vec<u64>,
    /// Nodes that are not connected with this one in both directions.
    pub links: Vec<LinkView>,
    /// The node was started and is still opening its data.
    pub opening: bool,
    /// The node was started with an empty directory, and waits for its admission to a cluster.
    pub joining: bool,
    /// The node has opened its data. Nodes of earlier releases do not report this field.
    pub open: bool,
    /// The node is shutting down.
    pub stopping: bool,
    /// Shards led by this node whose writes are stalled until the store has merged earlier writes.
    pub stalled: Vec<u64>,
    /// The oldest lock of a transaction in the shards that this node leads, if it is a second old or more.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_lock: Option<LockView>,
    /// The node refuses new data because its disk is full.
    pub disk_full: bool,
    /// The disk is nearly full, and a snapshot of the file system holds the space that deletes would free.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_shared: bool,
    /// The node's disk is so slow that it delays the writes which need this node.
    pub disk_slow: bool,
    /// A file that was deleted or replaced while the node ran. The node stores no more writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_file: Option<String>,
    /// Shards without another voter in which a read has met a bad block.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bad_blocks: Vec<u64>,
    /// Why large shards are not converted to table files, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conversion_obstacle: Option<String>,
    /// Why the node leads no shard.
    pub leads_nothing: Vec<String>,
    /// Why the node leaves leadership to other nodes where possible.
    pub rather_follows: Vec<String>,
    /// Set if the node is probably a member of another cluster that lost its data directory: why,
    /// and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimed: Option<String>,
    /// The number of replicas that each shard gets as soon as there are enough nodes; 0: unknown.
    pub copies: usize,
    /// The zones of the nodes that have one, including this node. The zone of a node that has not
    /// been connected since this node's start is unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<NodeZoneView>,
    /// The meta group, if this node has a replica of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub meta_group: Option<MetaGroupView>,
    /// Members that have stayed unreachable and have no replicas left.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub vacated: Vec<u64>,
    /// The differences between replicas that the cluster has recorded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<DifferenceView>,
}

/// The zone of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeZoneView {
    /// The node.
    pub node_id: u64,
    /// The node's setting `placement.zone`.
    pub zone: String,
}

/// The Raft group that holds the lists of nodes and users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MetaGroupView {
    /// Incremented when the group's members change.
    pub conf_version: u64,
    /// The nodes of the group's voters.
    pub nodes: Vec<u64>,
}

/// A replica that is behind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LagView {
    /// The group.
    pub group: u64,
    /// Number of committed entries that the replica has not applied yet.
    pub entries: u64,
}

/// Replicas that are behind, as reported by their leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FollowersView {
    /// The group.
    pub group: u64,
    /// The nodes of the lagging followers.
    pub nodes: Vec<u64>,
}

/// A lock of a transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LockView {
    /// The shard that holds the lock.
    pub group: u64,
    /// How long the leader has seen the lock, in milliseconds.
    pub age_ms: u64,
    /// True if the lock should have been released long ago.
    pub stuck: bool,
}

/// A shard without a leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LeaderlessView {
    /// The group.
    pub group: u64,
    /// Time without a known leader, in milliseconds.
    pub for_ms: u64,
}

/// A node that is not connected with this one in both directions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LinkView {
    /// The other node.
    pub node_id: u64,
    /// The outbound connections to that node are established.
    pub reached: bool,
    /// The inbound connections from that node are established.
    pub heard: bool,
    /// The last error when connecting failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl From<&Health> for HealthView {
    fn from(health: &Health) -> HealthView {
        let behind = health.behind.iter();
        let followers = health.followers_behind.iter();
        let ms = |time: &Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let leaderless = health.leaderless.iter();
        let links = health.links.iter();
        HealthView {
            behind: behind
                .map(|lag| LagView { group: lag.group.0, entries: lag.entries })
                .collect(),
            followers_behind: followers
                .map(|lag| FollowersView {
                    group: lag.group.0,
                    nodes: lag.nodes.iter().map(|node| node.0).collect(),
                })
                .collect(),
            leaderless: leaderless
                .map(|(group, time)| LeaderlessView { group: group.0, for_ms: ms(time) })
                .collect(),
            never_led: health.never_led.iter().map(|group| group.0).collect(),
            links: links
                .map(|link| LinkView {
                    node_id: link.node.0,
                    reached: link.is_reached,
                    heard: link.is_heard,
                    reason: link.reason.clone(),
                })
                .collect(),
            opening: false,
            joining: false,
            open: false,
            stopping: false,
            stalled: health.stalled.iter().map(|group| group.0).collect(),
            oldest_lock: health.oldest_lock.map(|(group, age)| LockView {
                group: group.0,
                age_ms: ms(&age),
                stuck: health.has_stuck_lock(),
            }),
            disk_full: health.is_disk_full,
            disk_shared: health.is_disk_shared,
            disk_slow: health.is_disk_slow,
            lost_file: health.lost_file.as_ref().map(|path| path.display().to_string()),
            bad_blocks: health.bad_blocks.iter().map(|group| group.0).collect(),
            conversion_obstacle: health.conversion_obstacle.clone(),
            leads_nothing: health.leads_nothing.clone(),
            rather_follows: health.rather_follows.clone(),
            claimed: health.claimed.clone(),
            copies: 0,
            zones: Vec::new(),
            meta_group: None,
            vacated: Vec::new(),
            differences: health.differences.iter().map(DifferenceView::from).collect(),
        }
    }
}

/// How to free space on a full disk. `is_shared`: see [`HealthView::disk_shared`].
pub(crate) fn full_disk_remedy(is_shared: bool) -> &'static str {
    match is_shared {
        true => {
            "remove snapshots of the file system (until then deletes free nothing and are refused)"
        }
        false => "delete keys",
    }
}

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
        for shard in &report.view.shards {
            let lag = health.behind.iter().find(|lag| lag.group == shard.group);
            let lag_entries = lag.map_or(0, |lag| lag.entries);
            let reason = if report.view.suspect.contains(&shard.group) {
                super::view::LOST_CONTENT.to_owned()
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
    /// Adds the zones, the meta group and the vacated nodes. The node's own zone is given, because the engine reports it
    /// only some moments after the start.
    pub(crate) fn add_layout(&mut self, engine: &Engine, node_id: u64, zone: &str) {
        let others = Host::router(engine).cluster().survey().zones().into_iter();
        let others = others.map(|(node, zone)| (node.0, zone)).filter(|it| it.0 != node_id);
        let own = (!zone.is_empty()).then(|| (node_id, zone.to_owned()));
        self.zones = own
            .into_iter()
            .chain(others)
            .map(|(node_id, zone)| NodeZoneView { node_id, zone })
            .collect();
        let meta = engine.lanes().and_then(|lanes| lanes.meta_status());
        self.meta_group = meta.map(|meta| MetaGroupView {
            conf_version: meta.epoch.conf_version,
            nodes: meta.nodes.iter().map(|node| node.0).collect(),
        });
        self.vacated = engine.vacated_nodes().iter().map(|node| node.0).collect();
    }

    /// True if the node was admitted to its cluster, and has no share of the replicas yet.
    fn is_joining(&self, view: &NodeView) -> bool {
        let own = view.nodes.iter().find(|node| node.node_id == view.node_id);
        own.is_some_and(|own| own.state.as_deref() == Some("joining"))
    }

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
