//! The `health` object of `/status`: plain data, written and read as JSON.
//!
//! Invariant: fields may be added, none is removed. Nodes of earlier releases send no `health`.

use super::verify::DifferenceView;
use super::view::NodeView;
use flotilla_engine::host::Host;
use flotilla_engine::{Engine, Health};
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub use super::readiness::Check;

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
    pub(super) fn reason(self) -> &'static str {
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
    /// Other damage that no replica can repair.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damage: Vec<DamageView>,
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

/// Damage of a shard that needs an operator, unless the disk recovers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DamageView {
    /// The shard.
    pub group: u64,
    /// The shard serves nothing, because its log needs a row that cannot be read.
    pub waiting: bool,
    /// The shard refuses writes, because all its reachable replicas are damaged.
    pub read_only: bool,
    /// What is damaged, and what to do.
    pub description: String,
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
            damage: Vec::from_iter(health.damage.iter().map(|it| DamageView {
                group: it.group.0,
                waiting: it.is_waiting,
                read_only: it.is_read_only,
                description: it.description.clone(),
            })),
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
}
