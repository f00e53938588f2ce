//! A program that serves an engine to clients: it uses every public item of the feature `server`,
//! each with its types. `errors.rs` and `admin.rs` implement the traits.
#![allow(dead_code, deprecated, reason = "what compiles is the test, and little of it runs")]

use super::api::{future, is, kept, plain};
use bytes::Bytes;
use flotilla::server::admin::view::{
    EpochView, NodeView, PeerView, PlacementView, READY_LAG_ENTRIES_MAX, Readiness, ShardView,
    WaitingShard,
};
use flotilla::server::admin::{AdminNode, AdminServer, Response, get};
use flotilla::server::process::{
    Failure, Listeners, RunningNode, ServeArgs, SettingsArgs, Signals, bind, log_filter, serve,
    start_logging,
};
use flotilla::server::resp::{RespMetrics, RespOptions, RespServer, ServerFacts, StartError};
use flotilla::settings::{
    Invalid, Layers, LimitSettings, Loaded, Origin, PEER_ADDR_DEFAULT, Peers, PeersError,
    RaftSettings, Settings, SettingsError, Size, StorageSettings, is_loopback, load,
};
use flotilla::splits::SplitError;
use flotilla::{ClockDrift, Engine, ReadMode, Registry, ShardStatus, Status};
use serde::{Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

fn traits() {
    fn written<T: Serialize + DeserializeOwned>() {}
    fn cloned<T: Clone + Send + Sync + 'static>() {}
    fn error<T: std::error::Error + Send + Sync + 'static>() {}
    fn flags<T: clap::Args + std::fmt::Debug>() {}

    let _ = (kept::<AdminServer>(), kept::<RespServer>(), kept::<Failure>());
    let _ = (
        plain::<Response>(),
        plain::<ServerFacts>(),
        cloned::<RespOptions>(),
        cloned::<RespMetrics>(),
    );
    let _ = (plain::<NodeView>(), plain::<ShardView>(), plain::<EpochView>(), plain::<PeerView>());
    let _ = (plain::<PlacementView>(), plain::<Readiness>(), plain::<WaitingShard>());
    let _ = (
        written::<(NodeView, ShardView, EpochView, PeerView)>(),
        written::<(PlacementView, Readiness)>(),
    );
    let _ = (
        written::<WaitingShard>(),
        written::<(Settings, RaftSettings, StorageSettings, LimitSettings)>(),
    );
    let _ = (written::<(Peers, Size)>(), flags::<ServeArgs>(), flags::<SettingsArgs>());
    let _ = (plain::<Settings>(), plain::<RaftSettings>(), plain::<StorageSettings>());
    let _ = (plain::<LimitSettings>(), plain::<Peers>(), plain::<Size>(), plain::<Origin>());
    let _ = (plain::<Invalid>(), plain::<PeersError>(), cloned::<Layers>(), cloned::<Loaded>());
    let _ = (
        error::<StartError>(),
        error::<SettingsError>(),
        error::<Invalid>(),
        error::<PeersError>(),
    );
    let _: (Layers, SettingsArgs) = (Layers::default(), SettingsArgs::default());
    let _: (fn(&Failure) -> String, fn(&Origin) -> String) =
        (Failure::to_string, Origin::to_string);
    let _: fn(Invalid) -> SettingsError = SettingsError::from;
    let _: fn(io::Error) -> StartError = StartError::from;
    let _: fn(prometheus::Error) -> StartError = StartError::from;
}

fn admin(server: AdminServer, response: Response) {
    let _: fn(TcpListener, Arc<dyn AdminNode>) -> io::Result<AdminServer> = AdminServer::start;
    let _: fn(&AdminServer) -> SocketAddr = AdminServer::address;
    future::<()>(server.shutdown());
    let _: fn(&str, &str, Duration) -> io::Result<Response> = get;
    let Response { code, head, body, .. } = response;
    let _: (u16, String, Vec<u8>) = (code, head, body);
}

fn views(node: NodeView, shard: ShardView, readiness: Readiness, waiting: WaitingShard) {
    let _: fn(u64, &str) -> NodeView = NodeView::unborn;
    let _: fn(&Status) -> NodeView = NodeView::of;
    let _: fn(u64, &str, &[ShardStatus], &BTreeSet<u64>) -> NodeView = NodeView::new;
    let _: fn(&NodeView, Option<String>) -> Readiness = Readiness::of;
    let NodeView { node_id, cluster, shards, version, nodes, placement, .. } = node;
    let _: (u64, String, Vec<ShardView>, String) = (node_id, cluster, shards, version);
    let _: (Vec<PeerView>, Vec<PlacementView>) = (nodes.clone(), placement.clone());
    let _: [Vec<u64>; 4] = [node.suspect, node.damaged, node.installing, node.leased];
    let _: (u64, bool) = (nodes[0].node_id, nodes[0].connected);
    let _: (u64, &Vec<u64>) = (placement[0].group, &placement[0].nodes);
    let ShardView { start, end, epoch, role, leader, .. } = shard;
    let _: (String, String, EpochView, String, Option<u64>) = (start, end, epoch, role, leader);
    let ShardView { group, term, last_index, commit_index, applied_index, keys_estimate, .. } =
        shard;
    let _: [u64; 6] = [group, term, last_index, commit_index, applied_index, keys_estimate];
    let _: [u64; 2] = [epoch.version, epoch.conf_version];
    let Readiness { ready, failure, reason, waiting: shards, .. } = readiness;
    let _: (bool, Option<String>, Option<String>, Vec<WaitingShard>) =
        (ready, failure, reason, shards);
    let WaitingShard { group, reason, lag_entries, .. } = waiting;
    let _: (u64, String, u64) = (group, reason, lag_entries);
    const _: u64 = READY_LAG_ENTRIES_MAX;
}

fn process(settings: &Settings, listeners: Listeners, node: RunningNode, mut signals: Signals) {
    let _: fn(&str, &str) -> Result<TcpListener, Failure> = bind;
    let _: fn(&Settings) -> Result<Listeners, Failure> = Listeners::bind;
    let _: fn(Option<TcpListener>, TcpListener, TcpListener) -> Listeners = Listeners::bound;
    future::<Result<RunningNode, Failure>>(RunningNode::start(settings, listeners));
    let _: fn(&RunningNode) -> &Engine = RunningNode::engine;
    let _: fn(&RunningNode) -> SocketAddr = RunningNode::resp_address;
    let _: fn(&RunningNode) -> SocketAddr = RunningNode::admin_address;
    let _: fn(&RunningNode) -> NodeView = RunningNode::view;
    future::<String>(node.failed());
    future::<Result<(), Failure>>(node.stop());
    let _: fn() -> Result<Signals, Failure> = Signals::listen;
    future::<&'static str>(signals.next());
    let _: fn(&str) -> Result<(), Failure> = start_logging;
    let _: fn(&str) -> Result<tracing_subscriber::EnvFilter, Failure> = log_filter;
    let _: fn(&ServeArgs) -> Result<(), Failure> = serve;
    let _: fn(&SettingsArgs) -> Result<Loaded, Failure> = SettingsArgs::load;
    let _: (Failure, Failure) = (Failure::usage("words"), Failure::runtime(String::new()));
    let _: fn(&Failure) -> ExitCode = Failure::exit_code;
    match Failure::usage(1) {
        Failure::Usage(text) | Failure::Runtime(text) => is::<String>(text),
    }
}

fn resp(server: &RespServer, options: RespOptions, error: StartError) {
    let _: fn(Engine, TcpListener, usize) -> Result<RespServer, StartError> = RespServer::start;
    let _: fn(&RespServer) -> SocketAddr = RespServer::address;
    future::<()>(server.shutdown());
    let _: fn(&Registry) -> Result<RespMetrics, prometheus::Error> = RespMetrics::register;
    match error {
        StartError::Listener(error) => is::<io::Error>(error),
        StartError::Metrics(error) => is::<prometheus::Error>(error),
        StartError::NeedsNode => {}
        _ => {}
    }
    let facts: ServerFacts = ServerFacts { node_id: 1, ..ServerFacts::default() };
    let _: (u64, String) = (facts.node_id, facts.cluster_name);
    let _: [u64; 3] = [facts.shards, facts.shards_led, facts.shards_leaderless];
    let _: [u64; 3] = [facts.nodes_connected, facts.replicas_certain, facts.keys_estimate];
    let _: [usize; 6] = [
        options.connections_max,
        options.key_bytes_max,
        options.value_bytes_max,
        options.request_bytes_max,
        options.arguments_max,
        options.transaction_bytes_max,
    ];
    let _: [usize; 6] = [
        options.reply_bytes_max,
        options.pipeline_requests_max,
        options.pipeline_bytes_max,
        options.pipeline_reads_max,
        options.unread_bytes_max,
        options.cursors_max,
    ];
    let _: [Duration; 3] =
        [options.unread_timeout, options.request_timeout, options.shutdown_grace];
    let _: RespOptions = RespOptions { connections_max: 1, ..RespOptions::default() };
}

fn settings(settings: Settings) {
    let _: fn(&Settings) -> &str = Settings::peer_listen_addr;
    let _: fn(&Settings) -> Result<Option<Vec<Bytes>>, SplitError> = Settings::split_keys;
    let _: fn(&Settings) -> Result<(), Invalid> = Settings::check;
    let _: fn(&Settings) -> Vec<(&'static str, &str)> = Settings::exposed_addresses;
    let _: (fn() -> Settings, fn(&str) -> bool) = (Settings::default, is_loopback);
    let Settings { cluster_name, node_id, data_dir, peer_addr, resp_addr, admin_addr, .. } =
        settings;
    let _: (String, u64, PathBuf) = (cluster_name, node_id, data_dir);
    let _: [String; 4] = [peer_addr, resp_addr, admin_addr, settings.log];
    let Settings { peers, shards, split_at, lanes, insecure, raft, storage, limits, .. } = settings;
    let _: (Peers, Option<u32>, Vec<String>, usize, bool) =
        (peers, shards, split_at, lanes, insecure);

    let RaftSettings { election_timeout, heartbeat_interval, clock_skew_max, .. } = raft;
    let _: [Duration; 3] = [election_timeout, heartbeat_interval, clock_skew_max];
    let _: (ReadMode, ClockDrift) = (raft.reads, raft.clock_drift_max);
    let StorageSettings { memtable_bytes, merged_memtable_bytes, cache_bytes, .. } = storage;
    let StorageSettings { segment_bytes, disk_reserve, log_retain, snapshot_rate, .. } = storage;
    let _: [Size; 3] = [memtable_bytes, merged_memtable_bytes, cache_bytes];
    let _: [Size; 4] = [segment_bytes, disk_reserve, log_retain, snapshot_rate];
    let _: [Duration; 2] = [storage.checkpoint_age, storage.disk_stall_max];
    let _: bool = storage.accept_data_loss;
    let LimitSettings { key_bytes_max, value_bytes_max, budget_bytes, connections_max, .. } =
        limits;
    let _: ([Size; 3], usize) = ([key_bytes_max, value_bytes_max, budget_bytes], connections_max);
    let _: [fn() -> RaftSettings; 1] = [RaftSettings::default];
    let _: (StorageSettings, LimitSettings) = Default::default();
}

fn loading(loaded: Loaded, error: SettingsError) {
    let _: fn(&Layers) -> Result<Loaded, SettingsError> = load;
    let _: Layers = Layers {
        file: Some(PathBuf::new()),
        environment: vec![(String::new(), String::new())],
        flags: vec![("node_id", String::new())],
    };
    let _: fn(&Loaded) -> String = Loaded::to_toml;
    let Loaded { settings, origins, ignored_variables, .. } = loaded;
    let _: (Settings, BTreeMap<&'static str, Origin>, Vec<String>) =
        (settings, origins, ignored_variables);
    match Origin::Default {
        Origin::File(path) => is::<PathBuf>(path),
        Origin::Environment(name) | Origin::Flag(name) => is::<String>(name),
        _ => {}
    }
    match error {
        SettingsError::Read { path, source } => is::<(PathBuf, io::Error)>((path, source)),
        SettingsError::File { path, message } => is::<(PathBuf, String)>((path, message)),
        SettingsError::UnknownKey { path, key, known } => {
            is::<(PathBuf, String, String)>((path, key, known));
        }
        SettingsError::Variable { variable, value, message } => {
            is::<[String; 3]>([variable, value, message]);
        }
        SettingsError::Flag { flag, value, message } => is::<[String; 3]>([flag, value, message]),
        SettingsError::Invalid(Invalid { problems, .. }) => is::<Vec<String>>(problems),
        _ => {}
    }
}

fn peers(mut peers: Peers, error: PeersError) -> Result<(), PeersError> {
    let _: Peers = "1=localhost:7101".parse()?;
    let _: () = peers.insert(1, "localhost:7101")?;
    let _: fn(&Peers, u64) -> Option<&str> = Peers::get;
    let _: (fn(&Peers) -> usize, fn(&Peers) -> bool) = (Peers::len, Peers::is_empty);
    let mut listed = peers.iter();
    let _: usize = listed.len();
    let _: Option<(u64, &str)> = listed.next();
    let _: (Peers, String) = (Peers::default(), peers.to_string());
    match error {
        PeersError::Item { item } => is::<String>(item),
        PeersError::Id { id } => is::<String>(id),
        PeersError::Address { id, address } => is::<(u64, String)>((id, address)),
        PeersError::Repeated { id, first, second } => {
            is::<(u64, [String; 2])>((id, [first, second]))
        }
        PeersError::SharedAddress { first, second, address } => {
            is::<([u64; 2], String)>(([first, second], address));
        }
        _ => {}
    }
    Ok(())
}

#[test]
fn sizes_and_addresses_are_read_as_they_were() {
    const SIZE: Size = Size::mib(1);
    const BYTES: u64 = SIZE.get();
    for text in ["1MiB", "1024KiB", "1048576", "1048576B"] {
        assert_eq!(text.parse::<Size>().map(Size::get), Ok(BYTES), "{text}");
    }
    assert!(Size::kib(1) > Size::bytes(1000) && SIZE.to_string() == "1MiB");
    assert_eq!(PEER_ADDR_DEFAULT, "127.0.0.1:7101");
}
