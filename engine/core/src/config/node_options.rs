//! Options of one node: each with its default, and the method of [`Builder`] that sets it.
//!
//! What is absent: options that depend on the machine or on other nodes (`builder`), and those of single calls
//! (`options`).

use super::bounds::BYTES_PER_SECOND;
use super::builder::Builder;
use super::memory_sizes::Sizes;
use super::read_mode::{ClockDrift, ReadMode};
use super::temporary::TemporaryDirectory;
use crate::options::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use bytes::Bytes;
use flotilla_router::cluster::planner::Policy;
use flotilla_router::transport::LocalNetwork;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::{GroupId, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The minimum and maximum of `load_period`. The first is also the minimum of `replace_after`.
pub const LOAD_PERIODS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3600)];

/// Maximum length of a zone name.
pub const ZONE_BYTES_MAX: usize = 64;

/// How a node connects to the other nodes of its cluster.
pub enum Network {
    /// A single node: one replica per shard, no sockets.
    Alone,
    /// All nodes run in this process.
    Local(LocalNetwork),
    /// The nodes are connected over TCP.
    Tcp {
        /// The socket that accepts connections from other nodes.
        listener: TcpListener,
        /// All nodes with their addresses, including the local node.
        peers: BTreeMap<NodeId, String>,
    },
    /// The node has a peer port, but no list of peers: a single node that others can join, or one that has
    /// joined a cluster, or will.
    Open {
        /// The socket that accepts connections from other nodes.
        listener: TcpListener,
        /// Members of the cluster to join, each `host:port`. Empty: none.
        join: Vec<String>,
    },
}

/// The default of `log_retain_bytes`. Only this value grows with the data, since [`NodeOptions`] can take no further field.
pub(crate) const LOG_RETAIN_BYTES_GROWING: u64 = 1 << 30;

/// Options of one node.
pub struct NodeOptions {
    /// The node's id in its cluster, at least 1.
    pub node_id: NodeId,
    /// The data directory; created if missing.
    pub directory: PathBuf,
    /// The name of the cluster. Nodes of clusters with another name are refused.
    pub cluster_name: String,
    /// The connection to the other nodes.
    pub network: Network,
    /// The peer address advertised to other nodes; `None`: this node's address in the list of
    /// peers, or that of the listener.
    pub announced: Option<String>,
    /// The peer addresses of the nodes that create the cluster. If set, the node decides by itself
    /// whether to found or to join.
    pub founders: Vec<String>,
    /// Protects the connections to other nodes.
    pub tls: Tls,
    /// The node's servers require a password, so clients on the peer port need a certificate.
    pub has_password: bool,
    /// The first keys of a new cluster's shards; `None`: as created, or one shard.
    pub split_keys: Option<Vec<Bytes>>,
    /// The number of voters of a new cluster's shards; `None`: as [`NodeList::copies`] describes.
    ///
    /// [`NodeList::copies`]: flotilla_router::cluster::membership::NodeList::copies
    pub copies: Option<u8>,
    /// Number of threads that run shards.
    pub lanes: usize,
    /// This node's share of [`Builder::memory_bytes`]; in a builder that has not started, all of it.
    pub memory_bytes: Option<u64>,
    /// Memory for requests in flight, in bytes.
    pub budget_bytes: u64,
    /// Size of the memtables that starts a checkpoint.
    pub memtable_bytes: u64,
    /// Maximum size of merged memtables that stay in memory for reads.
    pub merged_memtable_bytes: u64,
    /// Size of the store's page cache.
    pub cache_bytes: usize,
    /// Age of the oldest write in the memtables that starts a checkpoint.
    pub checkpoint_age: Duration,
    /// Size of one journal file.
    pub segment_bytes: u64,
    /// Minimum time without a heartbeat until an election; the actual time is random, up to twice as long.
    pub election_timeout: Duration,
    /// Interval of the leaders' heartbeats.
    pub heartbeat_interval: Duration,
    /// Maximum length of a key.
    pub key_bytes_max: u64,
    /// Maximum length of a value.
    pub value_bytes_max: u64,
    /// New data is refused if less than this is free on the disk.
    pub disk_reserve_bytes: u64,
    /// A journal write that takes longer moves leaderships to nodes with faster disks.
    pub disk_stall_max: Duration,
    /// A request that takes this long is recorded as slow.
    pub slow_after: Duration,
    /// Include the keys of slow requests in the log.
    pub log_keys: bool,
    /// Log that is kept for followers that lag behind, over all shards.
    pub log_retain_bytes: u64,
    /// Bandwidth limit for sending snapshots, in bytes per second.
    pub snapshot_bytes_per_second: u64,
    /// Interval between automatic comparisons of the replicas; zero: none.
    pub verify_interval: Duration,
    /// How fast a comparison reads each replica, in bytes per second.
    pub verify_bytes_per_second: u64,
    /// A node whose clock differs by more than this from the median of all nodes' clocks leads no
    /// shard.
    pub clock_skew_max: Duration,
    /// How linearizable reads prove that they are current.
    pub reads: ReadMode,
    /// Maximum deviation of the clocks' speed from true time.
    pub clock_drift_max: ClockDrift,
    /// Transfers the leadership of shards back to their preferred nodes once those nodes are up
    /// again.
    pub balance_leaders: bool,
    /// When shards split, merge and move by themselves.
    pub placement: Policy,
    /// True if the size at which shards split grows with the data, because nobody has set it.
    pub split_bytes_grow: bool,
    /// The node's failure domain, shared by the nodes that may fail together with it; empty: none.
    pub zone: String,
    /// How long all members must have supported a newer data format before the cluster is upgraded
    /// to it.
    pub upgrade_after: Duration,
    /// Starts without rows that cannot be read and that no other replica has.
    pub accept_data_loss: bool,
    /// Trusts stale copies of data directories, on this node and on other nodes.
    pub accept_old_copies: bool,
    /// Set if the other nodes are lost and the directory is a private copy: each replica then
    /// continues as the only voter of its group. The start stores here what data it found.
    pub alone: Option<Arc<Mutex<Remaining>>>,
    /// A temporary directory, which is removed once all nodes that use it have stopped.
    pub temporary: Option<Arc<TemporaryDirectory>>,
}

/// The data that a node started with `NodeOptions::alone` has of its lost cluster.
#[derive(Debug, Default)]
pub struct Remaining {
    /// The shards that have rows on this node.
    pub shards: BTreeSet<GroupId>,
    /// The time of the newest write, in milliseconds since the Unix epoch.
    pub newest_write_ms: u64,
    /// Descriptions of the damage that was accepted with `accept_data_loss`.
    pub damage: Vec<String>,
}

impl NodeOptions {
    /// The default options of a single node.
    pub fn new(node_id: NodeId, directory: PathBuf) -> NodeOptions {
        let sizes = Sizes::here(1);
        NodeOptions {
            node_id,
            directory,
            cluster_name: "flotilla".to_owned(),
            network: Network::Alone,
            announced: None,
            founders: Vec::new(),
            tls: Tls::default(),
            has_password: false,
            split_keys: None,
            copies: None,
            lanes: default_lanes(1),
            memory_bytes: None,
            budget_bytes: sizes.budget_bytes,
            memtable_bytes: sizes.memtable_bytes,
            merged_memtable_bytes: sizes.merged_memtable_bytes,
            cache_bytes: usize::try_from(sizes.cache_bytes).unwrap_or(usize::MAX),
            // Limits the log that a restart has to replay, and the share of the journal that idle shards
            // occupy.
            checkpoint_age: Duration::from_secs(60),
            segment_bytes: 64 << 20,
            // A failover starts after 0.3 to 0.6 seconds; a lost heartbeat or a slow sync does not cause
            // one.
            election_timeout: Duration::from_millis(300),
            heartbeat_interval: Duration::from_millis(60),
            key_bytes_max: KEY_BYTES_MAX,
            value_bytes_max: VALUE_BYTES_MAX,
            disk_reserve_bytes: 256 << 20,
            disk_stall_max: Duration::from_secs(1),
            slow_after: flotilla_shard::diagnosis::SLOW_AFTER,
            log_keys: false,
            log_retain_bytes: LOG_RETAIN_BYTES_GROWING,
            snapshot_bytes_per_second: 64 << 20,
            verify_interval: Duration::from_secs(7 * 24 * 60 * 60),
            verify_bytes_per_second: 16 << 20,
            clock_skew_max: Duration::from_secs(2),
            reads: ReadMode::Lease,
            clock_drift_max: ClockDrift::default(),
            balance_leaders: true,
            placement: Policy::default(),
            split_bytes_grow: true,
            zone: String::new(),
            upgrade_after: Duration::from_secs(24 * 60 * 60),
            accept_data_loss: false,
            accept_old_copies: false,
            alone: None,
            temporary: None,
        }
    }

    /// Target size of all journal files: the retained log and a quarter more, at least six segments.
    pub fn journal_bytes_target(&self) -> u64 {
        let log_and_slack = self.log_retain_bytes.saturating_add(self.log_retain_bytes / 4);
        log_and_slack.max(self.segment_bytes.saturating_mul(6))
    }
}

/// The smallest journal file that holds an entry with the largest value. An entry may be one MiB longer
/// than its value, and the journal adds less than another MiB. An entry that does not fit into a file would
/// stop this node and its peers.
pub fn segment_bytes_min(value_bytes_max: u64) -> u64 {
    value_bytes_max.saturating_add(2 << 20)
}

/// Half of the cores, divided among the `nodes` of this process, and at least one. The journal,
/// checkpoints, cold reads and the kernel's network stack use the rest. On two cores, three nodes with one
/// lane each needed half the CPU time per request of nodes with two lanes, because every message between
/// lanes wakes a thread.
pub(crate) fn default_lanes(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / 2 / nodes.max(1)).max(1)
}

impl Builder {
    /// Sets how many replicas each shard of a new cluster has as soon as there are enough nodes: 1, 3, 5 or
    /// 7. Give all its nodes the same number. It has no effect on an existing cluster, which
    /// [`NodeOrder::Copies`](crate::NodeOrder::Copies) changes. Default: as many as [`Builder::peers`] lists, at
    /// least three. Set it for more than five founders, or each of them stores every write.
    pub fn copies(mut self, copies: u8) -> Builder {
        self.options.copies = Some(copies);
        self
    }

    /// Sets the name of the cluster. Nodes of clusters with another name are refused. Default: `flotilla`.
    pub fn cluster_name(mut self, name: impl Into<String>) -> Builder {
        self.options.cluster_name = name.into();
        self
    }

    /// Sets the age of the memtables at which they are merged into the store. Default: 60 seconds.
    pub fn checkpoint_age(mut self, age: Duration) -> Builder {
        self.options.checkpoint_age = age;
        self
    }

    /// Sets the size of journal files: at least 2 MiB more than the largest value. Default: 64 MiB.
    pub fn segment_bytes(mut self, bytes: u64) -> Builder {
        self.options.segment_bytes = bytes;
        self
    }

    /// Sets the time without a heartbeat after which a new leader is elected. The actual time is random, up
    /// to twice as long. Default: 300 ms.
    pub fn election_timeout(mut self, timeout: Duration) -> Builder {
        self.options.election_timeout = timeout;
        self
    }

    /// Sets the interval of the leaders' heartbeats: at most half of the election timeout. More than a
    /// fifth gets a warning, because one late heartbeat can then start an election. Default: 60 ms.
    pub fn heartbeat_interval(mut self, interval: Duration) -> Builder {
        self.options.heartbeat_interval = interval;
        self
    }

    /// Sets the maximum length of keys. Default: 4 KiB.
    pub fn key_bytes_max(mut self, bytes: u64) -> Builder {
        self.options.key_bytes_max = bytes;
        self
    }

    /// Sets the maximum length of values. Default: 8 MiB, or less with [`memory_bytes`](Builder::memory_bytes).
    pub fn value_bytes_max(mut self, bytes: u64) -> Builder {
        self.options.value_bytes_max = bytes;
        self.is_value_bytes_max_set = true;
        self
    }

    /// Refuses new data with [`Error::DiskFull`](crate::Error::DiskFull) while less than this is free on the disk. Reads and
    /// deletions still work. Default: 256 MiB.
    pub fn disk_reserve_bytes(mut self, bytes: u64) -> Builder {
        self.options.disk_reserve_bytes = bytes;
        self
    }

    /// Transfers this node's leaderships to nodes with faster disks when a journal write takes longer than
    /// this. Default: 1 second.
    pub fn disk_stall_max(mut self, stall: Duration) -> Builder {
        self.options.disk_stall_max = stall;
        self
    }

    /// Counts requests that take this long as slow. They are counted in a metric, some are logged,
    /// and `SLOWLOG` shows the latest. Default: 100 milliseconds.
    pub fn slow_after(mut self, time: Duration) -> Builder {
        self.options.slow_after = time;
        self
    }

    /// Includes the keys of slow requests in the log. Default: false.
    pub fn log_keys(mut self, log_keys: bool) -> Builder {
        self.options.log_keys = log_keys;
        self
    }

    /// Sets how much log a node keeps for followers that lag behind, over all its shards. Followers that
    /// need older entries get a snapshot. Default: 1 GiB, or 1/128 of the node's data if that is more, up to
    /// 8 GiB and a quarter of the free disk.
    ///
    /// The log's index is in memory, so a node also keeps only about 4,000 batches of writes for each MiB
    /// of [`cache_bytes`](Builder::cache_bytes), which [`memory_bytes`](Builder::memory_bytes) lowers, and
    /// 1,000 for each shard. A cache below 4 MiB counts as 4 MiB.
    pub fn log_retain_bytes(mut self, bytes: u64) -> Builder {
        self.options.log_retain_bytes = bytes - u64::from(bytes == LOG_RETAIN_BYTES_GROWING);
        self
    }

    /// Limits the bandwidth for sending snapshots, in bytes per second. Default: 64 MiB.
    pub fn snapshot_bytes_per_second(mut self, bytes: u64) -> Builder {
        self.options.snapshot_bytes_per_second = bytes;
        self
    }

    /// Sets how often the replicas of all shards are compared, as by [`Engine::verify`](crate::Engine::verify). Zero
    /// turns that off. Use the same value on all nodes. Default: one week.
    pub fn verify_interval(mut self, interval: Duration) -> Builder {
        self.options.verify_interval = interval;
        self
    }

    /// Limits how fast a comparison that this node drives reads each replica, in bytes per second: at least 1 MiB.
    /// Default: 16 MiB.
    pub fn verify_bytes_per_second(mut self, bytes: u64) -> Builder {
        self.options.verify_bytes_per_second = bytes.max(*BYTES_PER_SECOND.start());
        self
    }

    /// Leads no shard while this node's clock differs by more than this from the median of all nodes'
    /// clocks. Default: 2 seconds.
    pub fn clock_skew_max(mut self, skew: Duration) -> Builder {
        self.options.clock_skew_max = skew;
        self
    }

    /// Keeps leaders spread evenly: once a node has returned from a restart or a failure, the shards that
    /// it should lead are transferred back to it, one by one. Default: true.
    pub fn balance_leaders(mut self, balance: bool) -> Builder {
        self.options.balance_leaders = balance;
        self
    }

    /// Names the rack or data centre of this node. The replicas of a shard lie in different zones as far as there are
    /// enough. Default: none.
    pub fn zone(mut self, zone: impl Into<String>) -> Builder {
        self.options.zone = zone.into();
        self
    }

    /// Splits shards whose keys and values exceed this many bytes. 0 disables splits by size, and
    /// merges. Use the same value on all nodes. Default: 32 GiB on a lone node, 2 GiB with at most one
    /// node more than copies, and otherwise from 256 MiB to 2 GiB, growing with the
    /// data once there are two shards for each lane of the cluster.
    pub fn split_bytes(mut self, bytes: u64) -> Builder {
        self.options.placement.split_bytes = bytes;
        self.options.split_bytes_grow = false;
        self
    }

    /// Splits shards in which more keys than this are read or written per second, if other threads
    /// or nodes can take part of the load. 0 disables splits and moves by load. Use the same value
    /// on all nodes. Default: 20,000.
    pub fn split_load(mut self, keys_per_second: u64) -> Builder {
        self.options.placement.split_load = keys_per_second;
        self
    }

    /// Suspends splits by load while all nodes have less than this percentage of idle CPU time:
    /// more shards would only make each request more expensive. 0 disables this check. Default: 25.
    pub fn split_idle_percent(mut self, percent: u8) -> Builder {
        self.options.placement.idle_percent = percent;
        self
    }

    /// Sets the time over which the load of shards is measured: from a second to an hour. Default: 10 seconds.
    pub fn load_period(mut self, period: Duration) -> Builder {
        self.options.placement.period = period;
        self
    }

    /// Merges neighbouring shards that have stayed below a quarter of [`Builder::split_bytes`] and
    /// of [`Builder::split_load`] for this long. Use the same value on all nodes. Default: one
    /// hour.
    pub fn merge_after(mut self, after: Duration) -> Builder {
        self.options.placement.merge_after = after;
        self
    }

    /// Replaces the replicas of a node that has been unreachable for this long, at least a second.
    /// The node may still return. Use the same value on all nodes. Default: 10 minutes.
    pub fn replace_after(mut self, after: Duration) -> Builder {
        self.options.placement.replace_after = after;
        self
    }

    /// Starts without data that cannot be read and that no other replica has, instead of failing with
    /// [`Error::DataLost`](crate::Error::DataLost). Check first what that error lists. A shard whose log needs an
    /// unreadable row goes on without it: see [`Engine::replay_losses`](crate::Engine::replay_losses). Set this for one
    /// start only, since a passing read error costs keys too. Default: false.
    pub fn accept_data_loss(mut self, accept: bool) -> Builder {
        self.options.accept_data_loss = accept;
        self
    }

    /// Trusts a stale copy of the data directory, on this node and on the others. Normally the
    /// replicas in a stale copy stay passive until the other nodes have replaced them, because they
    /// have forgotten what they acknowledged. If only stale copies are left, start each node once
    /// with this option: writes that only some nodes had may be lost. Default: false.
    pub fn accept_old_copies(mut self, accept: bool) -> Builder {
        self.options.accept_old_copies = accept;
        self
    }

    /// Sets how linearizable reads prove that they are current. Default: [`ReadMode::Lease`].
    pub fn reads(mut self, mode: ReadMode) -> Builder {
        self.options.reads = mode;
        self
    }

    /// Sets the maximum deviation of the clocks' speed, on which leases depend. Default: 10 %.
    pub fn clock_drift_max(mut self, drift: ClockDrift) -> Builder {
        self.options.clock_drift_max = drift;
        self
    }

    /// Sets how long all members must have supported a newer data format before the cluster is
    /// upgraded to it. Until then the previous release can still open the directory. Zero upgrades
    /// as soon as all members support the format. New clusters start with the newest format.
    /// Default: one day. See [`Engine::upgrade_status`](crate::Engine::upgrade_status).
    pub fn upgrade_after(mut self, after: Duration) -> Builder {
        self.options.upgrade_after = after;
        self
    }
}
