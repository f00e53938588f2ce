//! Health of a node: lag, connections, disk and clock.
//!
//! A node that serves requests may still be unable to take over for another node: it may lack
//! recent writes, its peers may not receive its messages, or its disk may be full. Operators check
//! this before they stop the next node.
//!
//! Invariant: a node reports only what it observes itself, and the differences that the cluster has recorded.
//!
//! What is absent: the evaluation over several nodes (`flotilla status`).

use crate::data::directory::LostFile;
use crate::data::disk_speed::DiskSpeed;
use crate::error::Error;
use crate::identity::lost_directory::LOST_DIRECTORY;
use flotilla_router::cluster::verify::{Difference, VerifyStatus};
use flotilla_router::transport::{PeerStatus, TcpTransport};
use flotilla_shard::{GroupId, Lanes, NodeId, ShardLag};
use flotilla_storage::store::WeakStore;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, Registry};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// A lock this old counts as stuck. No transaction holds one for so long unless a shard that it
/// needs is unavailable.
const LOCK_STUCK_AFTER: Duration = Duration::from_secs(20);

/// Problems of a node. Empty and `false` everywhere if it is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Shards whose replica on this node lacks an entry that was committed a second ago or earlier.
    pub behind: Vec<Lag>,
    /// Shards that this node leads and whose followers lack an entry that was committed a second ago or
    /// earlier.
    pub followers_behind: Vec<FollowersBehind>,
    /// Shards without a known leader, with the time since the last one was known.
    pub leaderless: Vec<(GroupId, Duration)>,
    /// Shards whose leader has been unknown since the node was started.
    pub never_led: Vec<GroupId>,
    /// Nodes that are not connected in both directions.
    pub links: Vec<Link>,
    /// Shards with keys that are closed because a [backup](crate::backup) is being restored.
    pub restoring: Vec<GroupId>,
    /// Shards whose writes are stalled until the store has merged earlier writes, because the disk
    /// or the CPU cannot keep up.
    pub stalled: Vec<GroupId>,
    /// Among the shards that this node leads, the one with the oldest transaction lock, and how
    /// long the node has led it with that lock. Locks younger than a second are ignored.
    pub oldest_lock: Option<(GroupId, Duration)>,
    /// True if the node refuses new data because its disk is full.
    pub is_disk_full: bool,
    /// True if the disk is nearly full, and a snapshot of the file system holds the space of the store. Deletes then
    /// free nothing, and are refused while the disk is full.
    pub is_disk_shared: bool,
    /// True if the disk is so slow that it delays the writes which need this node. False while
    /// nothing is written, since the speed is then unknown.
    pub is_disk_slow: bool,
    /// A file of the data directory that was deleted or replaced while the node ran. The node stores no more writes, and
    /// may lose its data when it stops: call [`Engine::backup_to`](crate::Engine::backup_to) first.
    pub lost_file: Option<PathBuf>,
    /// Shards without another voter in which a read has met a block that is still bad. Some keys cannot be read, and
    /// backups fail: see [`Engine::assess_damage`](crate::Engine::assess_damage).
    pub bad_blocks: Vec<GroupId>,
    /// Other damage that no replica can repair.
    pub damage: Vec<Damage>,
    /// Why large shards are not converted to table files, with the remedy. They work, but are larger and slower.
    pub conversion_obstacle: Option<String>,
    /// Reasons why the node leads no shard.
    pub leads_nothing: Vec<String>,
    /// Reasons why the node transfers its leaderships where it can.
    pub rather_follows: Vec<String>,
    /// Set, with advice for the operator, if this node is alone in its cluster but a node of
    /// another cluster takes it for a member. Its data directory was probably lost, and clients
    /// would find an empty store.
    pub claimed: Option<String>,
    /// What the latest comparison of each shard of the cluster has found: see [`Engine::verify`](crate::Engine::verify).
    pub differences: Vec<Difference>,
}

/// Damage of a shard that needs an operator, unless the disk recovers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The shard.
    pub group: GroupId,
    /// True if the shard serves nothing, because its log needs a row that cannot be read: see
    /// [`Builder::accept_data_loss`](crate::Builder::accept_data_loss).
    pub is_waiting: bool,
    /// True if the shard refuses writes, because all its reachable replicas are damaged.
    pub is_read_only: bool,
    /// What is damaged, and what to do.
    pub description: String,
}

/// A replica on this node that lags behind.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// The shard.
    pub group: GroupId,
    /// Number of committed entries that the replica has yet to apply.
    pub entries: u64,
}

/// Followers that lag behind, as seen by their leader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowersBehind {
    /// The shard.
    pub group: GroupId,
    /// Nodes of the followers.
    pub nodes: Vec<NodeId>,
}

/// A node that is not connected in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Link {
    /// The other node.
    pub node: NodeId,
    /// True if the outbound connections to that node are open.
    pub is_reached: bool,
    /// True if the inbound connections from that node are open.
    pub is_heard: bool,
    /// The error of the last failed connection, or the reason why this node refused one.
    pub reason: Option<String>,
}

impl Health {
    /// True if the oldest lock should have ended long ago: its keys cannot be used, and no backup can be made.
    pub fn has_stuck_lock(&self) -> bool {
        self.oldest_lock.is_some_and(|(_, age)| age >= LOCK_STUCK_AFTER)
    }

    /// True if the two reports differ at most in numbers.
    pub(crate) fn is_alike(&self, other: &Health) -> bool {
        let behind =
            |health: &Health| health.behind.iter().map(|lag| lag.group).collect::<Vec<_>>();
        behind(self) == behind(other)
            && self.followers_behind == other.followers_behind
            && self.links == other.links
            && self.restoring == other.restoring
            && self.stalled.is_empty() == other.stalled.is_empty()
            && self.has_stuck_lock() == other.has_stuck_lock()
            && self.is_disk_full == other.is_disk_full
            && self.is_disk_shared == other.is_disk_shared
            && self.is_disk_slow == other.is_disk_slow
            && self.lost_file == other.lost_file
            && self.bad_blocks == other.bad_blocks
            && self.damage == other.damage
            && self.conversion_obstacle.is_some() == other.conversion_obstacle.is_some()
            && self.leads_nothing == other.leads_nothing
            && self.rather_follows == other.rather_follows
            && self.claimed == other.claimed
            && self.differences == other.differences
    }

    fn of(lanes: &Lanes, speed: &DiskSpeed, peers: &[PeerStatus], claim: Option<String>) -> Health {
        let lags = lanes.lags();
        let behind = lags.iter().filter(|lag| lag.entries > 0);
        let followers = lags.iter().filter(|lag| !lag.nodes_behind.is_empty());
        let leaderless = |lag: &ShardLag| Some((lag.group, lag.leaderless_for?));
        let broken =
            peers.iter().filter(|peer| !(peer.is_connected() && peer.is_inbound_connected()));
        let damage = lanes.damage().into_iter().filter_map(|(group, report)| {
            let description = format!("shard {} {}", group.0, report.problem?);
            let (is_waiting, is_read_only) = (report.has_waiting_entry, report.is_read_only);
            Some(Damage { group, is_waiting, is_read_only, description })
        });
        Health {
            behind: behind.map(|lag| Lag { group: lag.group, entries: lag.entries }).collect(),
            followers_behind: followers
                .map(|lag| FollowersBehind { group: lag.group, nodes: lag.nodes_behind.clone() })
                .collect(),
            leaderless: lags.iter().filter_map(leaderless).collect(),
            never_led: lags.iter().filter(|lag| !lag.had_leader).map(|lag| lag.group).collect(),
            links: broken.map(Link::of).collect(),
            restoring: lanes.restoring(),
            stalled: lanes.stalled(),
            oldest_lock: lanes.oldest_lock().filter(|(_, age)| age.as_secs() > 0),
            is_disk_full: lanes.is_disk_full(),
            is_disk_shared: lanes.is_disk_shared(),
            is_disk_slow: speed.is_slow(),
            lost_file: None,
            bad_blocks: Vec::new(),
            damage: damage.collect(),
            conversion_obstacle: None,
            leads_nothing: lanes.forbidden(),
            rather_follows: lanes.reluctant(),
            differences: Vec::new(),
            claimed: claim
                .filter(|_| peers.is_empty())
                .map(|claim| format!("{claim}: {LOST_DIRECTORY}")),
        }
    }
}

impl Link {
    fn of(peer: &PeerStatus) -> Link {
        let refusal = || peer.last_refusal.as_ref().map(|refusal| refusal.text.clone());
        Link {
            node: peer.node,
            is_reached: peer.is_connected(),
            is_heard: peer.is_inbound_connected(),
            reason: peer.last_error.clone().or_else(refusal),
        }
    }
}

/// Source of a node's health.
#[derive(Clone)]
pub(crate) struct HealthSource {
    lanes: Lanes,
    /// Weak, since metrics may outlive the node.
    port: Weak<OnceLock<Arc<TcpTransport>>>,
    speed: DiskSpeed,
    lost: LostFile,
    verified: VerifyStatus,
    pub(crate) store: WeakStore,
}

impl HealthSource {
    pub(crate) fn new(
        lanes: Lanes,
        port: &Arc<OnceLock<Arc<TcpTransport>>>,
        speed: DiskSpeed,
        lost: LostFile,
        verified: VerifyStatus,
        store: WeakStore,
    ) -> HealthSource {
        HealthSource { lanes, port: Arc::downgrade(port), speed, lost, verified, store }
    }

    /// Reads the present health.
    pub(crate) fn read(&self) -> Health {
        let port = self.port.upgrade();
        let transport = port.as_ref().and_then(|port| port.get());
        let peers = transport.map_or_else(Vec::new, |transport| transport.peers());
        let claim = transport.and_then(|transport| transport.claim());
        let (differences, lost_file) = (self.verified.findings(), self.lost.get().cloned());
        let store = self.store.upgrade();
        let bad_blocks = store.iter().flat_map(|store| store.bad_blocks());
        let is_alone = |group: &GroupId| {
            self.lanes.report(*group).is_some_and(|it| it.members.voters.len() == 1)
        };
        Health {
            differences,
            lost_file,
            bad_blocks: bad_blocks.filter(is_alone).collect(),
            conversion_obstacle: store.as_ref().and_then(|store| store.conversion_obstacle()),
            ..Health::of(&self.lanes, &self.speed, &peers, claim)
        }
    }

    /// Registers metrics that read the health.
    pub(crate) fn register(self, registry: &Registry) -> Result<(), Error> {
        let failed = |error: prometheus::Error| Error::Storage(error.to_string());
        registry.register(Box::new(Gauges::new(self).map_err(failed)?)).map_err(failed)
    }
}

/// Metrics for alerts, computed on each collection.
struct Gauges {
    source: HealthSource,
    behind: IntGauge,
    restoring: IntGauge,
    links: IntGauge,
    files_lost: IntGauge,
    damaged: IntGauge,
    oldest_lock: IntGauge,
    unrepaired: IntGauge,
    rebuilt: IntGauge,
    uncompared: IntGauge,
    verified_at: IntGauge,
}

impl Gauges {
    fn new(source: HealthSource) -> Result<Gauges, prometheus::Error> {
        Ok(Gauges {
            source,
            behind: IntGauge::new(
                "flotilla_shards_behind",
                "Replicas on this node that lack an entry committed a second ago or earlier.",
            )?,
            restoring: IntGauge::new(
                "flotilla_shards_restoring",
                "Replicas on this node with keys that are closed because a backup is being restored.",
            )?,
            oldest_lock: IntGauge::new(
                "flotilla_shards_oldest_lock_age_seconds",
                "Age of the oldest lock of a transaction in the shards that this node leads; 0 without one.",
            )?,
            links: IntGauge::new(
                "flotilla_peers_unlinked",
                "Other nodes that are not connected in both directions.",
            )?,
            files_lost: IntGauge::new(
                "flotilla_disk_files_lost",
                "1 once a file that the node needs was deleted or replaced while it ran.",
            )?,
            damaged: IntGauge::new(
                "flotilla_shards_unrepairable",
                "Shards on this node with damage that no other replica can repair.",
            )?,
            unrepaired: IntGauge::new(
                "flotilla_verify_differences",
                "Differences between replicas in the cluster that are not repaired.",
            )?,
            rebuilt: IntGauge::new(
                "flotilla_verify_rebuilt_replicas",
                "Replicas in the cluster that the latest comparison of their shard has rebuilt.",
            )?,
            uncompared: IntGauge::new(
                "flotilla_verify_uncompared_shards",
                "Shards that the latest periodic comparison could not compare completely.",
            )?,
            verified_at: IntGauge::new(
                "flotilla_verify_timestamp_seconds",
                "End of the last periodic comparison of replicas, in seconds since the Unix epoch; 0: none.",
            )?,
        })
    }

    fn all(&self) -> impl Iterator<Item = &IntGauge> {
        let verify = [&self.unrepaired, &self.rebuilt, &self.uncompared, &self.verified_at];
        [
            &self.behind,
            &self.restoring,
            &self.links,
            &self.oldest_lock,
            &self.files_lost,
            &self.damaged,
        ]
        .into_iter()
        .chain(verify)
    }
}

impl Collector for Gauges {
    fn desc(&self) -> Vec<&Desc> {
        self.all().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let health = self.source.read();
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.behind.set(gauge(health.behind.len()));
        self.restoring.set(gauge(health.restoring.len()));
        self.oldest_lock.set(health.oldest_lock.map_or(0, |(_, age)| age.as_secs().cast_signed()));
        self.links.set(gauge(health.links.len()));
        self.files_lost.set(i64::from(health.lost_file.is_some()));
        let others = health.damage.iter().filter(|it| !health.bad_blocks.contains(&it.group));
        self.damaged.set(gauge(health.bad_blocks.len() + others.count()));
        let rebuilt = health.differences.iter().filter(|it| it.is_repaired()).count();
        self.rebuilt.set(gauge(rebuilt));
        self.unrepaired.set(gauge(health.differences.len() - rebuilt));
        self.uncompared.set(self.source.verified.uncompared().cast_signed());
        self.verified_at.set((self.source.verified.ended_ms() / 1000).cast_signed());
        self.all().flat_map(Collector::collect).collect()
    }
}
