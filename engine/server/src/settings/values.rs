//! The settings with their defaults, and what each sets in the engine.

use super::peers::Peers;
use super::ports::PEER_ADDR_DEFAULT;
use super::size::Size;
use super::text_values;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use flotilla_engine::host::{NodeOptions, Sizes};
use flotilla_engine::{Builder, ClockDrift, NodeId, ReadMode, splits};

/// The settings of one node. The fields have the names of the keys in the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Settings {
    /// The name of the cluster. Nodes of clusters with another name are refused. Cannot change later.
    #[serde(deserialize_with = "text_values::text")]
    pub cluster_name: String,
    /// This node's id, from 1. Cannot change later. If it is not given, it is that of the data directory; a
    /// node that joins a cluster gets it there.
    #[serde(with = "text_values::number")]
    pub node_id: u64,
    /// The directory for all data of this node. Only one process can use it at a time.
    #[serde(deserialize_with = "text_values::text")]
    pub data_dir: PathBuf,
    /// The address on which to listen for other nodes: `host:port`. Empty: the address of this node in
    /// `peers`, or `127.0.0.1:7101` if there is none.
    #[serde(deserialize_with = "text_values::text")]
    pub peer_addr: String,
    /// The address under which other nodes reach this one: `host:port`. Empty: its address in
    /// `peers`, or else its listen address.
    #[serde(deserialize_with = "text_values::text")]
    pub peer_announce: String,
    /// The address on which to listen for Redis clients: `host:port`. Port 0 chooses a free one.
    #[serde(deserialize_with = "text_values::text")]
    pub resp_addr: String,
    /// Answers `CLUSTER SLOTS` and similar commands, for cluster-aware Redis clients. Use the same
    /// value on all nodes.
    #[serde(deserialize_with = "text_values::switch")]
    pub resp_cluster: bool,
    /// Executes all commands of a Redis connection in their order, also those on different keys.
    #[serde(deserialize_with = "text_values::switch")]
    pub resp_full_order: bool,
    /// The address under which cluster-aware Redis clients reach this node: `host:port`. Empty: its
    /// listen address, or the host of its peer address.
    #[serde(deserialize_with = "text_values::text")]
    pub resp_announce: String,
    /// The address on which to serve `/healthz`, `/readyz`, `/metrics` and `/status`: `host:port`. Port 0
    /// chooses a free one.
    #[serde(deserialize_with = "text_values::text")]
    pub admin_addr: String,
    /// Public host names under which the admin port answers requests that have neither TLS nor a password.
    /// `*.example.com` stands for all below that name, and `*` for any.
    #[serde(deserialize_with = "text_values::host_names")]
    pub admin_hosts: Vec<String>,
    /// All nodes of the cluster, this one included, with their peer addresses. Empty: a cluster of this
    /// node alone.
    pub peers: Peers,
    /// Members of the cluster that a node with an empty directory joins, each `host:port` of its peer port.
    /// Without effect once the directory belongs to a cluster.
    #[serde(deserialize_with = "text_values::peer_addresses")]
    pub join: Vec<String>,
    /// The peer addresses of the nodes that create the cluster, the same on all nodes. With an empty directory a node
    /// founds the cluster with them, or joins it. Instead of `peers` and `node_id`.
    #[serde(deserialize_with = "text_values::peer_addresses")]
    pub founders: Vec<String>,
    /// The number of replicas of each shard of a new cluster. `None`: as many as `peers` lists, at least
    /// three as soon as there are three nodes. Without effect on an existing cluster.
    #[serde(
        deserialize_with = "text_values::optional_number",
        skip_serializing_if = "Option::is_none"
    )]
    pub copies: Option<u8>,
    /// The number of shards of a new cluster, divided evenly by the first two key bytes. `None`:
    /// one, or as `split_at` says. For an existing cluster it must match the number at creation.
    #[serde(
        deserialize_with = "text_values::optional_number",
        skip_serializing_if = "Option::is_none"
    )]
    pub shards: Option<u32>,
    /// The first key of each shard but the first, with `\xNN` escapes; instead of `shards`.
    #[serde(deserialize_with = "text_values::list_or_text")]
    pub split_at: Vec<String>,
    /// Number of threads for shards and connections. 0: half of the cores.
    #[serde(with = "text_values::number")]
    pub lanes: usize,
    /// The log filter, such as `info` or `warn,flotilla_router=debug`.
    #[serde(deserialize_with = "text_values::text")]
    pub log: String,
    /// The folder with this node's certificate (`tls.crt`), its key (`tls.key`), and the authorities that it trusts
    /// (`ca.crt`). All ports use TLS then.
    #[serde(deserialize_with = "text_values::text")]
    pub certs: PathBuf,
    /// A file with the password of the user `default`. Empty: that user needs no password.
    #[serde(deserialize_with = "text_values::text")]
    pub password_file: PathBuf,
    /// The file to which refused logins and requests, and the orders of administrators, are
    /// appended. Empty: none.
    #[serde(deserialize_with = "text_values::text")]
    pub audit_log: PathBuf,
    /// Permits plain text, and listening on addresses other than loopback without TLS and a password.
    #[serde(deserialize_with = "text_values::switch")]
    pub insecure: bool,
    /// How long all members must have supported a newer data format before the cluster is upgraded
    /// to it. After the upgrade, older releases can no longer open the data directories.
    #[serde(with = "text_values::period")]
    pub upgrade_after: Duration,
    /// Settings of consensus.
    pub raft: RaftSettings,
    /// Settings of the journal and the store.
    pub storage: StorageSettings,
    /// When shards split, merge and move by themselves.
    pub placement: PlacementSettings,
    /// Limits for clients.
    pub limits: LimitSettings,
    /// Settings for the diagnostic data that is recorded for operators.
    pub diagnosis: DiagnosisSettings,
}

/// Settings of consensus: `[raft]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RaftSettings {
    /// A follower that gets no message from its leader for this long, at random up to twice as long, starts
    /// an election. The same on all nodes.
    #[serde(with = "text_values::duration")]
    pub election_timeout: Duration,
    /// Interval of the leaders' heartbeats. At most a fifth of `election_timeout`.
    #[serde(with = "text_values::duration")]
    pub heartbeat_interval: Duration,
    /// A node whose clock differs by more than this from the median of all nodes' clocks leads no
    /// shard.
    #[serde(with = "text_values::duration")]
    pub clock_skew_max: Duration,
    /// How linearizable reads prove that they are current: `lease` or `read_index`.
    #[serde(with = "text_values")]
    pub reads: ReadMode,
    /// Maximum deviation of the clocks' speed from true time, as a ratio. Leases depend on it. The same on
    /// all nodes.
    #[serde(with = "text_values")]
    pub clock_drift_max: ClockDrift,
    /// Transfers leaderships back to nodes that have returned from a restart or a failure.
    #[serde(deserialize_with = "text_values::switch")]
    pub balance_leaders: bool,
}

/// Settings of the journal and the store: `[storage]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct StorageSettings {
    /// Memtables are merged into the store when those of all shards reach this size. 0: 1/32 of the
    /// memory, clamped to between 64 and 256 MiB, but at most an eighth of the memory.
    pub memtable_bytes: Size,
    /// Size of merged memtables that stay in memory for faster reads. 0 keeps none.
    pub merged_memtable_bytes: Size,
    /// Size of the cache of the store file. 0: an eighth of the memory.
    pub cache_bytes: Size,
    /// Size of one journal file.
    pub segment_bytes: Size,
    /// Memtables older than this are merged even when small, which limits the log that a restart replays.
    #[serde(with = "text_values::duration")]
    pub checkpoint_age: Duration,
    /// New data is refused if less than this is free on the disk; reads and deletions still work.
    pub disk_reserve: Size,
    /// A journal write that takes longer moves leaderships to other nodes.
    #[serde(with = "text_values::duration")]
    pub disk_stall_max: Duration,
    /// Log that all shards together keep for followers that lag behind. Followers that need older entries
    /// get a snapshot.
    pub log_retain: Size,
    /// Whether `log_retain` was given. It then does not grow with the data.
    #[serde(skip)]
    pub(super) log_retain_given: Given,
    /// Bandwidth limit for sending snapshots, in bytes per second.
    pub snapshot_rate: Size,
    /// How often the replicas of all shards are compared. 0 turns that off. The same on all nodes.
    #[serde(with = "text_values::period")]
    pub verify_interval: Duration,
    /// How fast a comparison reads each replica, in bytes per second.
    pub verify_rate: Size,
    /// Starts without data that cannot be read and that no other replica has. Check first what is lost, and
    /// set this to false again afterwards.
    #[serde(deserialize_with = "text_values::switch")]
    pub accept_data_loss: bool,
    /// Trusts stale copies of data directories as they are. Use it only if nothing else is left:
    /// writes that only some nodes had may be lost.
    #[serde(deserialize_with = "text_values::switch")]
    pub accept_old_copies: bool,
}

/// When shards split, merge and move by themselves: `[placement]`. All but `zone` are the same on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct PlacementSettings {
    /// The rack or data centre of this node. The replicas of a shard lie in different zones. Empty: none.
    #[serde(deserialize_with = "text_values::text")]
    pub zone: String,
    /// A shard with more bytes of keys and values than this is split. 0 disables splits by size,
    /// and merges. If it is not set, the limit grows from this default with the data, up to 2 GiB.
    /// On a lone node it is then 32 GiB.
    pub split_bytes: Size,
    /// Whether `split_bytes` was given. Its default value then holds like any other.
    #[serde(skip)]
    pub(super) split_bytes_given: Given,
    /// A shard in which more keys than this are read or written per second is split. 0 disables
    /// splits and moves by load.
    #[serde(with = "text_values::number")]
    pub split_load: u64,
    /// No shard is split by load while all nodes have less than this percentage of idle CPU time.
    #[serde(with = "text_values::number")]
    pub split_idle_percent: u8,
    /// The time over which load is measured.
    #[serde(with = "text_values::duration")]
    pub load_period: Duration,
    /// Neighbouring shards that have stayed below a quarter of `split_bytes` and of `split_load`
    /// for this long are merged.
    #[serde(with = "text_values::duration")]
    pub merge_after: Duration,
    /// The replicas of a node that has been unreachable for this long are replaced.
    #[serde(with = "text_values::duration")]
    pub replace_after: Duration,
}

/// Whether a file, variable or flag has set a key. Like the origins of all values, this does not count when
/// settings are compared.
#[derive(Debug, Clone, Copy, Default, Eq)]
pub(super) struct Given(pub(super) bool);

impl PartialEq for Given {
    fn eq(&self, _: &Given) -> bool {
        true
    }
}

/// Settings for the diagnostic data that is recorded for operators: `[diagnosis]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DiagnosisSettings {
    /// A request that takes this long is recorded as slow.
    #[serde(with = "text_values::duration")]
    pub slow_after: Duration,
    /// Include the keys of slow requests in the log.
    #[serde(deserialize_with = "text_values::switch")]
    pub log_keys: bool,
}

impl Default for DiagnosisSettings {
    fn default() -> Self {
        DiagnosisSettings { slow_after: flotilla_shard::diagnosis::SLOW_AFTER, log_keys: false }
    }
}

/// Limits for clients: `[limits]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitSettings {
    /// Maximum length of a key. The same on all nodes.
    pub key_bytes_max: Size,
    /// Maximum length of a value. The same on all nodes.
    pub value_bytes_max: Size,
    /// Memory for requests in flight. Further requests wait, and are refused with `BUSY` if they
    /// would miss their deadline.
    pub budget_bytes: Size,
    /// Maximum number of Redis clients.
    #[serde(with = "text_values::number")]
    pub connections_max: usize,
}

/// All keys with their sections, in the order in which they are printed.
pub(super) const KEYS: [&str; 56] = [
    "cluster_name",
    "node_id",
    "data_dir",
    "peer_addr",
    "peer_announce",
    "resp_addr",
    "resp_cluster",
    "resp_full_order",
    "resp_announce",
    "admin_addr",
    "admin_hosts",
    "peers",
    "join",
    "founders",
    "copies",
    "shards",
    "split_at",
    "lanes",
    "log",
    "certs",
    "password_file",
    "audit_log",
    "insecure",
    "upgrade_after",
    "raft.election_timeout",
    "raft.heartbeat_interval",
    "raft.clock_skew_max",
    "raft.reads",
    "raft.clock_drift_max",
    "raft.balance_leaders",
    "storage.memtable_bytes",
    "storage.merged_memtable_bytes",
    "storage.cache_bytes",
    "storage.segment_bytes",
    "storage.checkpoint_age",
    "storage.disk_reserve",
    "storage.disk_stall_max",
    "storage.log_retain",
    "storage.snapshot_rate",
    "storage.verify_interval",
    "storage.verify_rate",
    "storage.accept_data_loss",
    "storage.accept_old_copies",
    "placement.zone",
    "placement.split_bytes",
    "placement.split_load",
    "placement.split_idle_percent",
    "placement.load_period",
    "placement.merge_after",
    "placement.replace_after",
    "limits.key_bytes_max",
    "limits.value_bytes_max",
    "limits.budget_bytes",
    "limits.connections_max",
    "diagnosis.slow_after",
    "diagnosis.log_keys",
];

impl Default for Settings {
    fn default() -> Self {
        Settings {
            cluster_name: "flotilla".to_owned(),
            node_id: 1,
            data_dir: PathBuf::from("flotilla-data"),
            peer_addr: String::new(),
            peer_announce: String::new(),
            resp_addr: "127.0.0.1:7001".to_owned(),
            resp_cluster: false,
            resp_full_order: false,
            resp_announce: String::new(),
            admin_addr: "127.0.0.1:7201".to_owned(),
            admin_hosts: Vec::new(),
            peers: Peers::default(),
            join: Vec::new(),
            founders: Vec::new(),
            copies: None,
            shards: None,
            split_at: Vec::new(),
            lanes: 0,
            log: "info".to_owned(),
            certs: PathBuf::new(),
            password_file: PathBuf::new(),
            audit_log: PathBuf::new(),
            insecure: false,
            upgrade_after: Duration::from_secs(24 * 60 * 60),
            raft: RaftSettings::default(),
            storage: StorageSettings::default(),
            placement: PlacementSettings::default(),
            limits: LimitSettings::default(),
            diagnosis: DiagnosisSettings::default(),
        }
    }
}

/// The engine's default options, which the server's settings share with programs that embed the
/// engine.
fn engine_defaults() -> NodeOptions {
    NodeOptions::new(NodeId(1), PathBuf::new())
}

impl Default for RaftSettings {
    fn default() -> Self {
        let engine = engine_defaults();
        RaftSettings {
            election_timeout: engine.election_timeout,
            heartbeat_interval: engine.heartbeat_interval,
            clock_skew_max: engine.clock_skew_max,
            reads: engine.reads,
            clock_drift_max: engine.clock_drift_max,
            balance_leaders: engine.balance_leaders,
        }
    }
}

impl StorageSettings {
    /// The size of the cache; `None` leaves it to the engine.
    fn chosen_cache_bytes(&self) -> Option<u64> {
        match self.cache_bytes.get() {
            0 => Some(Sizes::server_cache_bytes()),
            // Files of earlier releases spell out this default, and rely on it to shrink with the memory.
            bytes if bytes == Sizes::USUAL.cache_bytes => None,
            bytes => Some(bytes),
        }
    }
}

impl Default for StorageSettings {
    fn default() -> Self {
        let engine = engine_defaults();
        StorageSettings {
            memtable_bytes: Size::bytes(0),
            merged_memtable_bytes: Size::bytes(Sizes::USUAL.merged_memtable_bytes),
            cache_bytes: Size::bytes(0),
            segment_bytes: Size::bytes(engine.segment_bytes),
            checkpoint_age: engine.checkpoint_age,
            disk_reserve: Size::bytes(engine.disk_reserve_bytes),
            disk_stall_max: engine.disk_stall_max,
            log_retain: Size::bytes(engine.log_retain_bytes),
            log_retain_given: Given(false),
            snapshot_rate: Size::bytes(engine.snapshot_bytes_per_second),
            verify_interval: engine.verify_interval,
            verify_rate: Size::bytes(engine.verify_bytes_per_second),
            accept_data_loss: engine.accept_data_loss,
            accept_old_copies: engine.accept_old_copies,
        }
    }
}

impl Default for PlacementSettings {
    fn default() -> Self {
        let engine = engine_defaults();
        PlacementSettings {
            zone: engine.zone,
            split_bytes: Size::bytes(engine.placement.split_bytes),
            split_bytes_given: Given(false),
            split_load: engine.placement.split_load,
            split_idle_percent: engine.placement.idle_percent,
            load_period: engine.placement.period,
            merge_after: engine.placement.merge_after,
            replace_after: engine.placement.replace_after,
        }
    }
}

impl StorageSettings {
    pub(super) fn is_log_retain_set(&self) -> bool {
        self.log_retain_given.0 || self.log_retain != StorageSettings::default().log_retain
    }
}

impl PlacementSettings {
    /// True if `split_bytes` is a fixed limit, and not the start of a growing one.
    pub(super) fn is_split_bytes_set(&self) -> bool {
        self.split_bytes_given.0 || self.split_bytes != PlacementSettings::default().split_bytes
    }
}

impl Default for LimitSettings {
    fn default() -> Self {
        let engine = engine_defaults();
        LimitSettings {
            key_bytes_max: Size::bytes(engine.key_bytes_max),
            value_bytes_max: Size::bytes(engine.value_bytes_max),
            budget_bytes: Size::bytes(Sizes::USUAL.budget_bytes),
            connections_max: 10_000,
        }
    }
}

impl Settings {
    /// The address on which this node listens for its peers, from `peer_addr`, `peer_announce`, `peers` or the default.
    pub fn peer_listen_addr(&self) -> &str {
        let given = [&self.peer_addr, &self.peer_announce].into_iter().find(|it| !it.is_empty());
        given.map(String::as_str).or(self.peers.get(self.node_id)).unwrap_or(PEER_ADDR_DEFAULT)
    }

    /// The id that this node gets if it founds the cluster; `None` unless `founders` lists it.
    pub fn founder_id(&self) -> Option<u64> {
        let is_own = |address: &String| address.eq_ignore_ascii_case(self.peer_public_addr());
        self.founders.iter().position(is_own).map(|at| at as u64 + 1)
    }

    /// The peer address that is advertised to other nodes, unless `peers` has it: `peer_announce`,
    /// or else the listen address.
    pub fn peer_public_addr(&self) -> &str {
        if self.peer_announce.is_empty() { self.peer_listen_addr() } else { &self.peer_announce }
    }

    /// The first keys of a new cluster's shards, ascending. `None` if neither `shards` nor `split_at` is
    /// set; then an existing cluster's shards are accepted as they are.
    ///
    /// # Errors
    ///
    /// [`splits::SplitError`] for an invalid escape, number or order, which [`Settings::check`] refuses
    /// too.
    pub fn split_keys(&self) -> Result<Option<Vec<Bytes>>, splits::SplitError> {
        if !self.split_at.is_empty() {
            let keys: Vec<Bytes> = self
                .split_at
                .iter()
                .map(|text| splits::parse_key(text))
                .collect::<Result<_, _>>()?;
            splits::check_splits(&keys)?;
            return Ok(Some(keys));
        }
        self.shards.map(splits::even_splits).transpose()
    }

    /// Applies the settings of the node itself to `builder`, but not those about its place in the
    /// cluster.
    pub(crate) fn configure(&self, builder: Builder) -> Result<Builder, String> {
        let mut builder = self
            .configure_memory(builder)?
            .cluster_name(&self.cluster_name)
            .election_timeout(self.raft.election_timeout)
            .heartbeat_interval(self.raft.heartbeat_interval)
            .segment_bytes(self.storage.segment_bytes.get())
            .checkpoint_age(self.storage.checkpoint_age)
            .key_bytes_max(self.limits.key_bytes_max.get())
            .value_bytes_max(self.limits.value_bytes_max.get())
            .disk_reserve_bytes(self.storage.disk_reserve.get())
            .disk_stall_max(self.storage.disk_stall_max)
            .snapshot_bytes_per_second(self.storage.snapshot_rate.get())
            .verify_interval(self.storage.verify_interval)
            .verify_bytes_per_second(self.storage.verify_rate.get())
            .clock_skew_max(self.raft.clock_skew_max)
            .reads(self.raft.reads)
            .clock_drift_max(self.raft.clock_drift_max)
            .balance_leaders(self.raft.balance_leaders)
            .slow_after(self.diagnosis.slow_after)
            .log_keys(self.diagnosis.log_keys)
            .zone(&self.placement.zone)
            .split_load(self.placement.split_load)
            .split_idle_percent(self.placement.split_idle_percent)
            .load_period(self.placement.load_period)
            .merge_after(self.placement.merge_after)
            .replace_after(self.placement.replace_after)
            .upgrade_after(self.upgrade_after)
            .accept_data_loss(self.storage.accept_data_loss)
            .accept_old_copies(self.storage.accept_old_copies);
        if self.storage.is_log_retain_set() {
            builder = builder.log_retain_bytes(self.storage.log_retain.get());
        }
        if self.placement.is_split_bytes_set() {
            builder = builder.split_bytes(self.placement.split_bytes.get());
        }
        if self.lanes > 0 {
            builder = builder.lanes(self.lanes);
        }
        if let Some(keys) = self.split_keys().map_err(|error| error.to_string())? {
            builder = builder.split_at(keys);
        }
        if let Some(copies) = self.copies {
            builder = builder.copies(copies);
        }
        Ok(builder)
    }

    /// Applies the memory sizes to `builder`, except those left at their defaults, which the engine
    /// lowers if there is little memory.
    fn configure_memory(&self, mut builder: Builder) -> Result<Builder, String> {
        let (storage, usual) = (&self.storage, StorageSettings::default());
        builder = builder.memtable_bytes(storage.memtable_bytes.get());
        if storage.merged_memtable_bytes != usual.merged_memtable_bytes {
            builder = builder.merged_memtable_bytes(storage.merged_memtable_bytes.get());
        }
        if let Some(bytes) = storage.chosen_cache_bytes() {
            let bytes = usize::try_from(bytes)
                .map_err(|_| "storage.cache_bytes is more than this machine can address")?;
            builder = builder.cache_bytes(bytes);
        }
        if self.limits.budget_bytes != LimitSettings::default().budget_bytes {
            builder = builder.budget_bytes(self.limits.budget_bytes.get());
        }
        Ok(builder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_follows_the_memory_unless_it_is_set() {
        let usual = StorageSettings::default;
        let chosen = |cache_bytes| StorageSettings { cache_bytes, ..usual() }.chosen_cache_bytes();
        assert_eq!(usual().chosen_cache_bytes(), Some(Sizes::server_cache_bytes()));
        assert_eq!([chosen(Size::mib(8)), chosen(Size::mib(128))], [Some(8 << 20), None]);
    }
}
