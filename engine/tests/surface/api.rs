//! A program that embeds the engine: it uses every public item that is available without the
//! feature `server`, each with its types. Deprecated items must remain.
#![allow(dead_code, deprecated, reason = "what compiles is the test, and little of it runs")]

use flotilla::backup::{
    self, BackupError, BackupFile, BackupInfo, BackupOptions, BackupStream, Cancelled, Progress,
    RestoreOptions,
};
use flotilla::metrics::register_insecure;
use flotilla::splits::{SHARDS_MAX, SplitError, check_splits, escape_key, even_splits, parse_key};
use flotilla::{
    BlockingEngine, BlockingScan, BlockingSession, BlockingTransaction, Builder, Bytes, Cas,
    ClockDrift, ClusterNode, ClusterNodes, Consistency, Engine, EngineCollector, Entry, Epoch,
    Error, Expect, GroupId, KEY_BYTES_MAX, KeyRange, KeyValue, Limits, MemberState, NodeId,
    NodeOrder, NodeState, PutCondition, PutExpiry, PutOptions, REQUEST_TIMEOUT, ReadMode,
    ReadOptions, Registry, Role, Scan, Session, SessionName, ShardStatus, Status, Transaction,
    VALUE_BYTES_MAX, Version, WriteBatch, WriteName,
};
use futures_core::Stream;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroU64;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// Accepts only a value of this type.
pub fn is<T>(_: T) {}

/// Accepts only a future that can be polled on any thread, with this output.
pub fn future<T>(_: impl Future<Output = T> + Send) {}

/// Accepts only types that a program can store anywhere and print.
pub fn kept<T: Debug + Send + Sync + Unpin + 'static>() {}

/// Accepts only types that can also be cloned and compared.
pub fn plain<T: Debug + Send + Sync + Unpin + 'static + Clone + PartialEq + Eq>() {}

fn copied<T: Copy>() {}

fn traits() {
    fn cloned<T: Clone + Debug + Send + Sync + Unpin + 'static>() {}
    fn is_id<T: Copy + Ord + Hash + Display>() {}
    fn read_from_text<T: FromStr<Err = String> + Display + Default + Copy>() {}
    fn stream<T: Stream<Item = Result<KeyValue, Error>> + Debug + Send + Unpin + 'static>() {}
    fn rows<T: Iterator<Item = Result<KeyValue, Error>> + Debug + Send + 'static>() {}
    fn error<T: std::error::Error + Clone + Send + Sync + 'static>() {}

    let _ = (cloned::<Engine>(), cloned::<BlockingEngine>(), cloned::<Session>());
    let _ = (cloned::<BlockingSession>(), cloned::<Status>(), cloned::<ShardStatus>());
    let _ = (cloned::<Registry>(), kept::<Builder>(), kept::<EngineCollector>());
    let _ = (plain::<NodeState>(), plain::<ClusterNodes>(), plain::<ClusterNode>());
    let _ = (plain::<NodeOrder>(), plain::<MemberState>(), copied::<(NodeOrder, MemberState)>());
    let _ = (
        plain::<WriteBatch>(),
        kept::<Transaction>(),
        kept::<BlockingTransaction>(),
        plain::<Cas>(),
        plain::<Entry>(),
        plain::<KeyValue>(),
    );
    let _ =
        (plain::<Expect<'static>>(), plain::<Version>(), plain::<Error>(), plain::<SplitError>());
    let _ = (plain::<Consistency>(), plain::<Epoch>(), plain::<GroupId>(), plain::<KeyRange>());
    let _ = (plain::<NodeId>(), plain::<Role>(), plain::<ClockDrift>(), plain::<ReadMode>());
    let _ =
        (plain::<Limits>(), plain::<PutCondition>(), plain::<PutExpiry>(), plain::<PutOptions>());
    let _ = (plain::<ReadOptions>(), plain::<SessionName>(), plain::<WriteName>());
    let _ = (
        copied::<Version>(),
        copied::<Expect<'static>>(),
        copied::<Consistency>(),
        copied::<Epoch>(),
    );
    let _ = (copied::<Role>(), copied::<Limits>(), copied::<PutCondition>(), copied::<PutExpiry>());
    let _ = (copied::<PutOptions>(), copied::<ReadOptions>(), copied::<SessionName>());
    let _ = (copied::<WriteName>(), is_id::<GroupId>(), is_id::<NodeId>());
    let _ = (read_from_text::<ReadMode>(), read_from_text::<ClockDrift>());
    let _ = (stream::<Scan>(), rows::<BlockingScan>(), error::<Error>(), error::<SplitError>());
    let _: fn(SplitError) -> Error = Error::from;
    let _: (Consistency, PutCondition) = (Consistency::default(), PutCondition::default());
    let _: (PutExpiry, PutOptions, GroupId) =
        (PutExpiry::default(), PutOptions::default(), GroupId::default());
    let _: (ReadOptions, SessionName, WriteBatch) =
        (ReadOptions::default(), SessionName::default(), WriteBatch::default());
    fn hashed<T: Hash>() {}
    fn ordered<T: Ord>() {}
    let _ = (hashed::<(Version, KeyRange, Epoch)>(), ordered::<(Epoch, ClockDrift)>());
}

fn engine(db: &Engine, directory: &Path) {
    future::<Result<Engine, Error>>(Engine::open(directory));
    let _: Builder = Engine::builder(directory);
    future::<Result<Engine, Error>>(Engine::temporary());
    let _: fn() -> Builder = Builder::temporary;
    let _: fn() -> Result<BlockingEngine, Error> = BlockingEngine::temporary;
    let _: fn(&Engine) -> Limits = Engine::limits;
    let _: fn(&Engine) -> Duration = Engine::request_timeout;
    let _: fn(&Engine) -> BlockingEngine = Engine::blocking;
    let _: fn(&Engine) -> Status = Engine::status;
    let _: fn(&Engine) -> Vec<Status> = Engine::statuses;
    let _: fn(&Engine) -> watch::Receiver<Status> = Engine::subscribe;
    let _: fn(&Engine) -> &Registry = Engine::registry;
    let _: fn(&Engine) -> Vec<&Registry> = Engine::registries;
    let _: fn(&Engine) -> Option<String> = Engine::failure;
    let _: fn(&Engine, SessionName) -> Session = Engine::session;
    let _: EngineCollector = db.collector("name");
    future::<Result<ClusterNodes, Error>>(db.nodes());
    backups(db, directory);
    future::<Result<ClusterNodes, Error>>(db.order_node(NodeOrder::Copies(3)));
    placement(db);
    shards(db);
    let _: fn(&Engine, SocketAddr) -> Result<SocketAddr, Error> = Engine::listen;
    future::<String>(db.failed());
    future::<Result<(), Error>>(db.shutdown());
}

fn reads<K: AsRef<[u8]> + Copy + Send + Sync>(
    db: &Engine,
    key: K,
    range: impl RangeBounds<Vec<u8>>,
    options: &ReadOptions,
) {
    future::<Result<Option<Bytes>, Error>>(db.get(key));
    future::<Result<Option<Entry>, Error>>(db.get_with(key, options));
    future::<Result<Vec<Option<Bytes>>, Error>>(db.get_many::<K>([key]));
    future::<Result<Vec<Option<Entry>>, Error>>(db.get_many_with::<K>(vec![key], options));
    let mut scan: Scan = db.scan(range);
    future::<Option<Result<KeyValue, Error>>>(scan.next());
    let _: Scan = db.scan_prefix(key);
    let _: fn(Scan, u64) -> Scan = Scan::limit;
    let _: fn(Scan) -> Scan = Scan::reverse;
    let _: fn(Scan, Duration) -> Scan = Scan::timeout;
    let _: fn(Scan, Consistency) -> Scan = Scan::consistency;
}

fn writes<K: AsRef<[u8]> + Copy + Send + Sync>(
    db: &Engine,
    key: K,
    range: impl RangeBounds<Vec<u8>> + Send,
    options: &PutOptions,
) {
    let bytes = Bytes::new;
    future::<Result<Version, Error>>(db.put(key, key));
    future::<Result<Version, Error>>(db.put_bytes(bytes(), bytes()));
    future::<Result<flotilla::Loaded, flotilla::LoadError>>(db.load([("key", "value")], |_| {}));
    let rows = futures_util::stream::iter([("key", "value")]);
    future::<Result<flotilla::Loaded, flotilla::LoadError>>(db.load_stream(rows, |_| {}));
    future::<Result<Option<Version>, Error>>(db.put_with(key, key, options));
    future::<Result<bool, Error>>(db.delete(key));
    future::<Result<(), Error>>(db.delete_range(range));
    future::<Result<bool, Error>>(db.expire(key, Duration::ZERO));
    future::<Result<bool, Error>>(db.expire_at(key, SystemTime::now()));
    future::<Result<bool, Error>>(db.persist(key));
    future::<Result<Cas, Error>>(db.compare_and_swap(key, Expect::Absent, Some(bytes())));
    future::<Result<Version, Error>>(db.write(WriteBatch::new()));
    let mut changes = 0;
    let change = |entry: Option<&Entry>| {
        changes += 1;
        entry.map(|entry| entry.value.clone())
    };
    future::<Result<Option<Version>, Error>>(db.read_modify_write(key, change));
    future::<Result<Vec<Option<Bytes>>, Error>>(db.transaction(|tx: Transaction| async move {
        future::<Result<Option<Bytes>, Error>>(tx.get(key));
        future::<Result<Vec<Option<Bytes>>, Error>>(tx.get_many([key]));
        future::<Result<Vec<(Bytes, Bytes)>, Error>>(tx.scan(.., 1));
        future::<Result<Vec<(Bytes, Bytes)>, Error>>(tx.scan_prefix(key, 1));
        tx.put(key, key);
        tx.delete(key);
        tx.write(WriteBatch::new());
        tx.get_many([key]).await
    }));
    future::<Result<flotilla::Snapshot, Error>>(db.snapshot(..));
}

fn sessions<K: AsRef<[u8]> + Copy + Send + Sync>(session: &Session, key: K, options: &PutOptions) {
    let name = WriteName { sequence: 1, lowest_unacknowledged: 1 };
    let _: fn() -> SessionName = SessionName::new;
    let _: SessionName = SessionName { id: NonZeroU64::MIN, born: SystemTime::UNIX_EPOCH };
    let _: fn(&Session) -> SessionName = Session::name;
    future::<Result<Version, Error>>(session.put(name, key, key));
    future::<Result<Option<Version>, Error>>(session.put_with(name, key, key, options));
    future::<Result<bool, Error>>(session.delete(name, key));
    future::<Result<Version, Error>>(session.write(name, WriteBatch::new()));
    future::<Result<Cas, Error>>(session.compare_and_swap(name, key, Expect::Absent, None));
}

fn blocking<K: AsRef<[u8]> + Copy>(
    db: &BlockingEngine,
    key: K,
    range: impl RangeBounds<Vec<u8>> + Clone,
    (reading, writing): (&ReadOptions, &PutOptions),
) -> Result<(), Error> {
    let _: BlockingEngine = BlockingEngine::open(PathBuf::new())?;
    let _: fn(&BlockingEngine) -> &Engine = BlockingEngine::engine;
    let _: Option<Bytes> = db.get(key)?;
    let _: Option<Entry> = db.get_with(key, reading)?;
    let _: Vec<Option<Bytes>> = db.get_many::<K>([key])?;
    let _: Vec<Option<Entry>> = db.get_many_with::<K>([key], reading)?;
    let _: Version = db.put(key, key)?;
    let _: Version = db.put_bytes(Bytes::new(), Bytes::new())?;
    let _: flotilla::Loaded = db.load([("key", "value")], |_| {})?;
    let _: Option<Version> = db.put_with(key, key, writing)?;
    let _: bool = db.delete(key)?;
    let _: () = db.delete_range(range.clone())?;
    let _: bool = db.expire(key, Duration::ZERO)?;
    let _: bool = db.expire_at(key, SystemTime::now())?;
    let _: bool = db.persist(key)?;
    let _: Option<Version> = db.read_modify_write(key, |_: Option<&Entry>| None)?;
    let _: Option<Bytes> = db.transaction(|tx: BlockingTransaction| {
        tx.put(key, key);
        tx.delete(key);
        tx.write(WriteBatch::new());
        let _: Vec<Option<Bytes>> = tx.get_many([key])?;
        tx.get(key)
    })?;
    let _: Cas = db.compare_and_swap(key, Expect::Absent, None)?;
    let _: Version = db.write(WriteBatch::new())?;
    let _: BlockingScan = db.scan(range);
    let _: BlockingScan = db.scan_prefix(key);
    let _: fn(BlockingScan, u64) -> BlockingScan = BlockingScan::limit;
    let _: fn(BlockingScan) -> BlockingScan = BlockingScan::reverse;
    let _: fn(BlockingScan, Duration) -> BlockingScan = BlockingScan::timeout;
    let _: fn(BlockingScan, Consistency) -> BlockingScan = BlockingScan::consistency;
    let _: fn(&BlockingEngine) -> Result<ClusterNodes, Error> = BlockingEngine::nodes;
    let _: fn(&BlockingEngine, NodeOrder) -> Result<ClusterNodes, Error> =
        BlockingEngine::order_node;
    let _: fn(&BlockingEngine, SocketAddr) -> Result<SocketAddr, Error> = BlockingEngine::listen;
    let _: fn(&BlockingEngine) -> Status = BlockingEngine::status;
    let _: fn(&BlockingEngine) -> watch::Receiver<Status> = BlockingEngine::subscribe;
    let _: fn(&BlockingEngine) -> Result<(), Error> = BlockingEngine::shutdown;

    let session: BlockingSession = db.session(SessionName::new());
    let name = WriteName { sequence: 1, lowest_unacknowledged: 1 };
    let _: Version = session.put(name, key, key)?;
    let _: Option<Version> = session.put_with(name, key, key, writing)?;
    let _: bool = session.delete(name, key)?;
    let _: Version = session.write(name, WriteBatch::new())?;
    let _: Cas = session.compare_and_swap(name, key, Expect::Absent, None)?;
    Ok(())
}

fn builder<A: Into<String>, K: Into<Bytes>>(builder: Builder, peer: A, key: K) {
    let _: fn(Builder, u64) -> Builder = Builder::replicas;
    let _: fn(Builder, u64) -> Builder = Builder::node_id;
    let _: fn(Builder, SocketAddr) -> Builder = Builder::listen;
    let _: fn(Builder, TcpListener) -> Builder = Builder::peer_listener;
    let _: fn(Builder, u8) -> Builder = Builder::copies;
    let _: fn(Builder, [String; 1]) -> Builder = Builder::join;
    let _: fn(Builder, u32) -> Builder = Builder::shards;
    let _: fn(Builder, usize) -> Builder = Builder::lanes;
    let _: fn(Builder, Duration) -> Builder = Builder::request_timeout;
    let _: fn(Builder, u64) -> Builder = Builder::budget_bytes;
    let _: fn(Builder, u64) -> Builder = Builder::memtable_bytes;
    let _: fn(Builder, u64) -> Builder = Builder::merged_memtable_bytes;
    let _: fn(Builder, usize) -> Builder = Builder::cache_bytes;
    let _: fn(Builder, Duration) -> Builder = Builder::checkpoint_age;
    let _: fn(Builder, u64) -> Builder = Builder::segment_bytes;
    let _: fn(Builder, Duration) -> Builder = Builder::election_timeout;
    let _: fn(Builder, Duration) -> Builder = Builder::heartbeat_interval;
    let _: fn(Builder, u64) -> Builder = Builder::key_bytes_max;
    let _: fn(Builder, u64) -> Builder = Builder::value_bytes_max;
    let _: fn(Builder, u64) -> Builder = Builder::disk_reserve_bytes;
    let _: fn(Builder, Duration) -> Builder = Builder::disk_stall_max;
    let _: fn(Builder, Duration) -> Builder = Builder::slow_after;
    let _: fn(Builder, bool) -> Builder = Builder::log_keys;
    let _: fn(Builder, u64) -> Builder = Builder::log_retain_bytes;
    let _: fn(Builder, u64) -> Builder = Builder::snapshot_bytes_per_second;
    let _: fn(Builder, Duration) -> Builder = Builder::clock_skew_max;
    let _: fn(Builder, bool) -> Builder = Builder::accept_data_loss;
    let _: fn(Builder, ReadMode) -> Builder = Builder::reads;
    let _: fn(Builder, ClockDrift) -> Builder = Builder::clock_drift_max;
    let _: fn(Builder) -> Result<BlockingEngine, Error> = Builder::start_blocking;
    let builder: Builder =
        builder.peers::<A>([(1, peer)]).split_at::<K>([key]).cluster_name("name");
    future::<Result<Engine, Error>>(builder.start());
}

fn client<A: Into<String> + Copy + Send>(address: A, error: Error) {
    use flotilla::{ClientBuilder, ConnectFailure};
    future::<Result<Engine, Error>>(Engine::connect([address]));
    is::<Result<BlockingEngine, Error>>(BlockingEngine::connect([address]));
    let client: ClientBuilder = Engine::client([address]).cluster_name("shop").certs("folder");
    future::<Result<Engine, Error>>(client.clone().request_timeout(Duration::MAX).connect());
    is::<Result<BlockingEngine, Error>>(client.connect_blocking());
    let _ = (kept::<ClientBuilder>(), plain::<ConnectFailure>(), copied::<ConnectFailure>());
    is::<[ConnectFailure; 6]>([
        ConnectFailure::Unreachable,
        ConnectFailure::NotAPeerPort,
        ConnectFailure::OlderRelease,
        ConnectFailure::Tls,
        ConnectFailure::OtherCluster,
        ConnectFailure::Refused,
    ]);
    match error {
        Error::Connect { cause, problem } => is::<(ConnectFailure, String)>((cause, problem)),
        Error::NeedsNode { command } => is::<Option<&'static str>>(command),
        _ => {}
    }
}

fn options() {
    let _: fn() -> ReadOptions = ReadOptions::new;
    let _: fn(ReadOptions, Duration) -> ReadOptions = ReadOptions::timeout;
    let _: fn(ReadOptions, Consistency) -> ReadOptions = ReadOptions::consistency;
    let ReadOptions { timeout, consistency, .. } = ReadOptions::new();
    let _: (Option<Duration>, Consistency) = (timeout, consistency);
    match consistency {
        Consistency::Linearizable | Consistency::Local => {}
        Consistency::Stale { max_lag } => is::<Duration>(max_lag),
    }

    let _: fn() -> PutOptions = PutOptions::new;
    let _: fn(PutOptions) -> PutOptions = PutOptions::if_absent;
    let _: fn(PutOptions) -> PutOptions = PutOptions::if_present;
    let _: fn(PutOptions, Duration) -> PutOptions = PutOptions::expires_in;
    let _: fn(PutOptions, SystemTime) -> PutOptions = PutOptions::expires_at;
    let _: fn(PutOptions) -> PutOptions = PutOptions::keep_expiry;
    let _: fn(PutOptions, Duration) -> PutOptions = PutOptions::timeout;
    let PutOptions { condition, expiry, timeout, .. } = PutOptions::new();
    let _: Option<Duration> = timeout;
    match condition {
        PutCondition::Always | PutCondition::IfAbsent | PutCondition::IfPresent => {}
    }
    match expiry {
        PutExpiry::At(time) => is::<SystemTime>(time),
        PutExpiry::In(ttl) => is::<Duration>(ttl),
        PutExpiry::Never | PutExpiry::Keep => {}
        _ => {}
    }
    let _: (ReadMode, ReadMode) = (ReadMode::Lease, ReadMode::ReadIndex);
    let _: fn(ReadMode) -> &'static str = ReadMode::as_str;
    const DRIFT: ClockDrift = ClockDrift::from_ppm(1);
    const _: u32 = DRIFT.ppm();
}

fn values(batch: &mut WriteBatch, entry: Entry, row: KeyValue, cas: Cas, limits: Limits) {
    let _: &mut WriteBatch =
        batch.put("key", vec![0]).put_bytes(Bytes::new(), Bytes::new()).delete("key");
    let _: fn(&WriteBatch) -> usize = WriteBatch::len;
    let _: fn(&WriteBatch) -> bool = WriteBatch::is_empty;
    let Entry { value, version, expires_at, .. } = entry;
    let _: (Bytes, Version, Option<SystemTime>) = (value, version, expires_at);
    let KeyValue { key, value, version, expires_at, .. } = row;
    let _: (Bytes, Bytes, Version, Option<SystemTime>) = (key, value, version, expires_at);
    let _: fn(&Cas) -> bool = Cas::is_swapped;
    match cas {
        Cas::Swapped { version } => is::<Version>(version),
        Cas::Mismatch { current } => is::<Option<Entry>>(current),
    }
    match Expect::Version(version) {
        Expect::Absent => {}
        Expect::Value(value) => is::<&[u8]>(value),
        Expect::Version(version) => is::<Version>(version),
    }
    let Limits { key_bytes_max, value_bytes_max, .. } = limits;
    let _: (u64, u64) = (key_bytes_max, value_bytes_max);
}

fn status(status: Status, shard: ShardStatus) {
    let _: fn(&Status) -> bool = Status::is_ready;
    let _: fn(&Status) -> usize = Status::shards_led;
    let _: fn(&Status) -> Vec<String> = Status::hints;
    let Status { node_id, cluster_name, shards, connected, state, .. } = status;
    let _: fn(&NodeState) -> bool = NodeState::is_over;
    match state {
        NodeState::Failed { reason, .. } => is::<String>(reason),
        NodeState::Running | NodeState::Stopping | NodeState::Stopped => {}
        _ => {}
    }
    let _: (NodeId, String, Vec<ShardStatus>, Vec<NodeId>) =
        (node_id, cluster_name, shards, connected);
    let ShardStatus { group, range, epoch, role, leader, nodes, .. } = shard;
    let _: (GroupId, KeyRange, Epoch, Role, Option<NodeId>, Vec<NodeId>) =
        (group, range, epoch, role, leader, nodes);
    let ShardStatus { term, last_index, commit_index, applied_index, persisted_index, .. } = shard;
    let _: [u64; 6] =
        [term, last_index, commit_index, applied_index, persisted_index, shard.keys_estimate];
    let _: [bool; 4] = [shard.suspect, shard.needs_snapshot, shard.installing, shard.leased];
    match role {
        Role::Leader | Role::Follower | Role::Candidate => {}
    }
    let _: fn(Role) -> &'static str = Role::as_str;
    let (GroupId(group), NodeId(node)) = (GroupId(1), NodeId(1));
    let _: (u64, u64) = (group, node);
    const _: Epoch = Epoch::FIRST;
    let Epoch { version, conf_version } = Epoch { version: 1, conf_version: 1 };
    let _: (u64, u64) = (version, conf_version);
}

fn nodes(nodes: ClusterNodes, status: Status) {
    let _: Vec<(NodeId, MemberState)> = status.nodes;
    let ClusterNodes { nodes, copies, unchangeable, .. } = nodes;
    let _: (usize, Option<String>) = (copies, unchangeable);
    for node in nodes {
        let ClusterNode { id, address, state, is_connected, waits_for, .. } = node;
        let _: (NodeId, String, bool, Option<String>) = (id, address, is_connected, waits_for);
        let _: [usize; 4] = [node.replicas, node.learners, node.leaders, node.left_to_move];
        let _: fn(MemberState) -> &'static str = MemberState::as_str;
        match state {
            MemberState::Joining | MemberState::Member | MemberState::Draining => {}
            MemberState::Lost | MemberState::Removed => {}
            _ => {}
        }
    }
    let node = NodeId(1);
    let _ = [NodeOrder::Drain(node), NodeOrder::Undrain(node), NodeOrder::Remove(node)];
    let _ = [NodeOrder::Replace { node, accept_data_loss: false }, NodeOrder::Copies(3)];
}

fn shards(db: &Engine) {
    future::<Result<Vec<flotilla::ClusterShard>, Error>>(db.shards());
    future::<Result<GroupId, Error>>(db.split("key"));
    future::<Result<GroupId, Error>>(db.split_in_halves(GroupId(1)));
    future::<Result<GroupId, Error>>(db.merge(GroupId(1), GroupId(2)));
    let _ = |db: &BlockingEngine| -> Result<GroupId, Error> {
        let flotilla::ClusterShard { id, range, voters, leader, .. } = db.shards()?.remove(0);
        let _: (Vec<NodeId>, Option<NodeId>) = (voters, leader);
        db.merge(db.split(range.start)?, db.split_in_halves(id)?)
    };
}

fn damage(db: &Engine, loss: &flotilla::DataLoss) {
    future::<Result<Option<flotilla::DataLoss>, Error>>(db.assess_damage(loss.shard));
    future::<Result<flotilla::DataLoss, Error>>(db.discard_damage(loss));
    let _: Vec<flotilla::ReplayLoss> = db.replay_losses();
}

fn placement(db: &Engine) {
    future::<Result<flotilla::PlacementPlan, Error>>(db.placement_plan());
    future::<Result<(), Error>>(db.pause_placement());
    future::<Result<(), Error>>(db.resume_placement());
    future::<Result<(), Error>>(db.prefer_leaders(flotilla::LeaderPreference::None));
    future::<Result<flotilla::VerifyReport, Error>>(db.verify());
    future::<Result<(), Error>>(db.trust_replica(flotilla::GroupId(1), NodeId(1)));
    let on_progress = |_: flotilla::VerifyProgress| {};
    future::<Result<flotilla::VerifyReport, Error>>(db.verify_with(on_progress));
    let _: fn(&BlockingEngine) -> Result<flotilla::PlacementPlan, Error> =
        BlockingEngine::placement_plan;
    let _: [fn(&BlockingEngine) -> Result<(), Error>; 2] =
        [BlockingEngine::pause_placement, BlockingEngine::resume_placement];
    let _: [fn(Builder, u64) -> Builder; 2] = [Builder::split_bytes, Builder::split_load];
    let _: [fn(Builder, Duration) -> Builder; 3] =
        [Builder::load_period, Builder::merge_after, Builder::replace_after];
    let _: fn(Builder, String) -> Builder = Builder::zone;
    let _: fn(Builder, u8) -> Builder = Builder::split_idle_percent;
    let _ = |plan: flotilla::PlacementPlan, step: flotilla::PlacementStep| {
        let _: (bool, Vec<NodeId>, Option<String>) = (plan.is_paused, plan.dead, plan.waits_for);
        let _: u64 = plan.split_bytes;
        let _: (Vec<_>, GroupId, String, String) =
            (plan.steps, step.shard, step.action, step.reason);
    };
}

fn backups(db: &Engine, target: &Path) {
    future::<Result<BackupStream, BackupError>>(db.backup());
    let options = BackupOptions::default().full(true).replacing(false);
    future::<Result<BackupFile, BackupError>>(db.backup_to(target, options));
    future::<Result<BackupInfo, BackupError>>(db.restore_backup(target, "prefix"));
    future::<Result<Cancelled, BackupError>>(db.cancel_restore());
    let _: fn(&Path) -> Result<Vec<BackupFile>, BackupError> = backup::list;
    let _: fn(&Path) -> Result<Vec<BackupFile>, BackupError> = backup::verify;
    let options = RestoreOptions::default().split_at(Vec::new()).cluster_name(String::new());
    let on_progress: &mut dyn FnMut(&Progress) = &mut |progress| is::<u64>(progress.keys);
    let restored = backup::restore_from(target, target, &options, on_progress);
    if let Ok(BackupInfo { id, base, cluster_name, created, shards, keys, bytes, .. }) = restored {
        let _: (u64, Option<u64>, String, SystemTime) = (id, base, cluster_name, created);
        let _: (usize, u64, u64) = (shards, keys, bytes);
    }
}

fn ranges<K: Into<Bytes>>(start: K, prefix: K) {
    let KeyRange { start, end } = KeyRange::new(start, None);
    let _: KeyRange = KeyRange { start, end };
    let _: KeyRange = KeyRange::prefix(prefix);
    let _: fn() -> KeyRange = KeyRange::whole;
    let _: fn(&[u8]) -> Bytes = KeyRange::successor;
    let _: fn(&KeyRange, &[u8]) -> bool = KeyRange::contains;
    let _: fn(&KeyRange) -> bool = KeyRange::is_whole;
    let _: fn(&KeyRange) -> bool = KeyRange::is_empty;
    let _: fn(&KeyRange, &KeyRange) -> bool = KeyRange::covers;
    let _: fn(&KeyRange, &KeyRange) -> Option<KeyRange> = KeyRange::clip;
    let _: fn(&KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) = KeyRange::bounds;

    let _: fn(u32) -> Result<Vec<Bytes>, SplitError> = even_splits;
    let _: fn(&str) -> Result<Bytes, SplitError> = parse_key;
    let _: fn(&[u8]) -> String = escape_key;
    let _: fn(&[Bytes]) -> Result<(), SplitError> = check_splits;
    match SplitError::Empty {
        SplitError::Shards { shards } => is::<u32>(shards),
        SplitError::Escape { text, position } => is::<(String, usize)>((text, position)),
        SplitError::Order { left, right } => is::<(String, String)>((left, right)),
        SplitError::Empty => {}
        _ => {}
    }
    let _: fn(&Registry, bool) -> Result<(), prometheus::Error> = register_insecure;
}

fn errors(error: Error) {
    let _: fn(&Error) -> bool = Error::maybe_committed;
    let _: fn(&Error) -> bool = Error::is_retryable;
    let _: fn(&Error) -> Option<std::io::ErrorKind> = Error::io_kind;
    match error {
        Error::Timeout { maybe_committed } => is::<bool>(maybe_committed),
        Error::NoLeader { shard } => is::<Option<GroupId>>(shard),
        Error::Busy { retry_after } => is::<Duration>(retry_after),
        Error::Partial { cause } => is::<Box<Error>>(cause),
        Error::InvalidKey { bytes, bytes_max } | Error::TooLarge { bytes, bytes_max } => {
            is::<(u64, u64)>((bytes, bytes_max));
        }
        Error::Conflict { attempts } => is::<u32>(attempts),
        Error::Forgotten { why } => is::<String>(why),
        Error::BadSequence { sequence, lowest_unacknowledged } => {
            is::<(u64, u64)>((sequence, lowest_unacknowledged));
        }
        Error::FutureSession { ahead_ms } => is::<u64>(ahead_ms),
        Error::Storage(text) | Error::Corrupt(text) => is::<String>(text),
        Error::Options(text) | Error::Cluster(text) => is::<String>(text),
        Error::DataLost { losses } => is::<Vec<String>>(losses),
        Error::TooManyOpenFiles { limit, problem, .. } => {
            is::<(Option<u64>, String)>((limit, problem))
        }
        Error::DirectoryInUse { directory } => is::<PathBuf>(directory),
        Error::Directory { directory, problem } => is::<(PathBuf, String)>((directory, problem)),
        #[allow(deprecated)]
        Error::CrossShard => {}
        Error::Unmet { key } => is::<Bytes>(key),
        Error::OutsideSnapshot | Error::SnapshotOver | Error::EmptyBatch | Error::NameTaken => {}
        Error::DiskFull | Error::Shutdown => {}
        _ => {}
    }
}

/// Checks that the programs of this folder use every public future. Their helpers accept only
/// `Send` futures, so a future that they omit might not be `Send`.
#[test]
fn every_future_is_polled_by_any_thread() {
    let used: Vec<&str> =
        concat!(include_str!("api.rs"), include_str!("embedding.rs"), include_str!("own_logic.rs"))
            .lines()
            .filter(|line| line.contains("future::<"))
            .collect();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("core/src");
    let files = [
        "connect.rs",
        "keyspace.rs",
        "lock.rs",
        "scan.rs",
        "session.rs",
        "start.rs",
        "view.rs",
        "watch.rs",
    ]
    .map(|name| source.join(name));
    let folders = ["engine", "engine/transaction", "procedure", "replicated", "typed"];
    let entries = folders.iter().flat_map(|name| std::fs::read_dir(source.join(name)).unwrap());
    let mut offered = std::collections::BTreeMap::new();
    for file in entries.map(|entry| entry.unwrap().path()).filter(|it| it.is_file()).chain(files) {
        let text = std::fs::read_to_string(file).unwrap();
        let text = text.replace("#[doc(hidden)]\n    pub async", "");
        for function in text.split("pub async fn ").skip(1) {
            let name = function.split(['(', '<']).next().unwrap().to_owned();
            *offered.entry(name).or_insert(0) += 1;
        }
    }
    assert!(offered.len() >= 20, "{offered:?}");
    for (name, count) in offered {
        let calls = [format!(".{name}("), format!(".{name}::<"), format!("::{name}(")];
        let is_called = |line: &&&str| calls.iter().any(|call| line.contains(call));
        assert!(used.iter().filter(is_called).count() >= count, "{name} is not called above");
    }
}

#[test]
fn limits_do_not_shrink_and_text_forms_are_parsed_again() {
    let (key, value, timeout): (u64, u64, Duration) =
        (KEY_BYTES_MAX, VALUE_BYTES_MAX, REQUEST_TIMEOUT);
    assert!(key >= 4 << 10 && value >= 8 << 20 && timeout >= Duration::from_secs(5));
    assert!(SHARDS_MAX >= 4096_u32 && ClockDrift::MAX.ppm() >= 500_000);
    for (mode, word) in [(ReadMode::Lease, "lease"), (ReadMode::ReadIndex, "read_index")] {
        assert_eq!((mode.as_str(), word.parse()), (word, Ok(mode)));
    }
    for text in ["1%", "0.01"] {
        assert_eq!(text.parse(), Ok(ClockDrift::from_ppm(10_000)));
    }
    for (role, word) in
        [(Role::Leader, "leader"), (Role::Follower, "follower"), (Role::Candidate, "candidate")]
    {
        assert_eq!(role.as_str(), word);
    }
    assert_eq!((GroupId(7).to_string(), NodeId(7).to_string()), ("g7".to_owned(), "7".to_owned()));
    assert_eq!(parse_key("a\\x00\\\\").unwrap(), Bytes::from_static(b"a\0\\"));
}
