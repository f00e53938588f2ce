//! Starts the parts of a node, beginning with the disk.
//!
//! Invariant: no replica starts before its state is read, and before everything that monitors the node
//! runs.
//!
//! What is absent: stopping (see [`stop`](super::stop)), and the bootstrap (see
//! [`bootstrap`](super::bootstrap)).

use super::bootstrap::warn_of_many_copies;
use super::calls::{Interpreter, PassedBack};
use super::clock_skew::ClockWatch;
use super::control_plane::node_list::NodeChanges;
use super::control_plane::{ControlPlane, ControlPlaneContext, NodeTraits, PeerPort};
use super::leader_balance::LeaderBalance;
use super::other_nodes::OtherNodes;
use super::peer_port::PortOpener;
use super::scripts::Scripts;
use super::shared_settings;
use super::stop::{NodeServices, Provisional};
use super::upgrade::{UpgradeContext, UpgradeThread};
use super::{Node, NodeHandles};
use super::{block_watch, file_watch};
use crate::config::node_options::{Network, NodeOptions};
use crate::data::crash_recovery::{self, OpenStorage};
use crate::data::directory::{Directory, JOURNAL, STORE};
use crate::data::disk_forecast::with_forecast;
use crate::data::disk_monitor::{self, DiskMetrics, DiskMonitor, DiskOptions, StoreRoom};
use crate::data::lists;
use crate::data::log_growth;
use crate::data::needed_files::NeededFiles;
use crate::error::Error;
use crate::health::HealthSource;
use crate::identity::stale_directory::StaleDirectoryCheck;
use crate::options::Limits;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_router::cluster::forced_recovery::SetAsideWriter;
use flotilla_router::cluster::planner::Policy;
use flotilla_router::transport::{LocalNetwork, Transport};
use flotilla_router::{Router, RouterMetrics, RouterOptions, TransportSlot};
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::{
    Budget, Inventory, LaneOptions, Lanes, LifecycleOptions, LifecycleService, NodeId, Pace,
    ShardMetrics, SnapshotHandle, SnapshotMetrics, SnapshotOptions, Snapshots, Wiring,
};
use flotilla_storage::fs::{WatchedFolder, free_bytes};
use flotilla_storage::journal::{
    Completion, Journal, JournalError, JournalHealth, JournalMetrics, JournalOptions, JournalThread,
};
use flotilla_storage::store::{
    CheckpointCompletion, Checkpointer, ReadPool, Store, StoreMetrics, StoreOptions, WeakStore,
};
use parking_lot::Mutex;
use prometheus::Registry;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::time::Duration;
use tokio::sync::watch;

/// Reads of cached rows get a thread for each lane, and at least this many.
const CACHED_READS_MIN: usize = 2;

/// The reason why a node with a slow journal does not lead.
const DISK_SLOW: &str = "its disk is slow";

/// Starts the lanes of one of `nodes` nodes in this process.
pub(super) fn start_lanes(
    options: &NodeOptions,
    nodes: usize,
) -> Result<Provisional<Lanes>, Error> {
    let tick_interval =
        (options.heartbeat_interval / 5).clamp(Duration::from_millis(2), Duration::from_millis(20));
    Lanes::start(LaneOptions {
        lanes: options.lanes,
        tick_interval,
        heartbeat_interval: options.heartbeat_interval,
        election_timeout: options.election_timeout,
        memtable_bytes_max: options.memtable_bytes,
        checkpoint_age_max: options.checkpoint_age,
        log_retain_bytes: options.log_retain_bytes,
    })
    .inspect(|lanes| {
        lanes.accept_data_loss(options.accept_data_loss);
        lanes.limit_log_records(options.log_records_max());
        lanes.limit_watch_history(options.watch_history_bytes(nodes));
        lanes.diagnosis().slow.set_after(Some(options.slow_after));
        lanes.diagnosis().slow.set_logs_keys(options.log_keys);
    })
    .map(|lanes| Provisional::new(lanes, |lanes| lanes.stop()))
    .map_err(|error| Error::Storage(format!("the node's threads cannot be started: {error}")))
}

/// Makes the writer for rows that replicas give up, from the data directory, the cluster and the disk's reserve. Backups are built
/// on nodes, so it is passed in.
pub(crate) type SetAsideFactory =
    fn(&std::path::Path, &BootstrapRecord, u64) -> Arc<dyn SetAsideWriter>;

/// Opens the directory's data and starts all parts of the node. Stops them again if that fails.
pub(super) async fn assemble(
    options: NodeOptions,
    limits: Limits,
    mut directory: Directory,
    bootstrap: BootstrapRecord,
    lanes: Provisional<Lanes>,
    registry: Registry,
    set_aside: SetAsideFactory,
) -> Result<Node, Error> {
    let (OpenStorage { journal, store, replicas, inventory }, files, metrics) =
        open_disk(&options, &mut directory, &bootstrap, &registry)?;
    let ((fatal_sender, fatal), room) = (fatal_errors(&lanes), StoreRoom::new());
    let (to_journal, to_store) = completions(&lanes, &room);
    let (reader, syncs) = (journal.reader(), metrics.journal.clone());
    let (handle, journal) =
        JournalThread::start(log_growth::prepare(journal, &options), to_journal, metrics.journal);
    let checkpointer = start_checkpointer(&store, to_store)?;
    let pool = start_read_pool(&options, limits, &bootstrap, metrics.store)?;

    let slot = Provisional::new(TransportSlot::new(), |slot| slot.empty());
    let budget = Budget::paced(options.budget_bytes, Pace::of_budget(options.budget_bytes));
    let router = new_router(&options, &lanes, &slot, &budget, &registry)?;
    router.set_aside_with(set_aside(directory.path(), &bootstrap, options.disk_reserve_bytes));
    let (outbox, counters) = (Arc::new(slot.clone()), metrics.snapshots);
    let (snapshot_handle, snapshots) =
        start_snapshots(&options, &directory, &store, &checkpointer, &outbox, &lanes, counters)?;
    let changes = node_changes(&options, &directory, &bootstrap, &router, &slot);
    let opener = port_opener(&options, limits, &directory, changes.clone(), &lanes, &registry);
    let connected = connect(&options, &opener)?;
    let local = connected.local.clone().map(|network| (network, options.node_id));
    let lifecycle = start_lifecycle(&options, &directory, inventory, &store, &outbox, &lanes)?;
    let to_watch = DiskUsers { journal: handle.health(), syncs, store: store.clone(), room };
    let disk = watch_disk(&options, &directory, &lanes, to_watch, &registry)?;
    let files = [
        file_watch::start(options.node_id, files, &router, &lanes).map_err(failed)?,
        block_watch::start(&directory.path().join(STORE), &store, &lanes).map_err(failed)?,
    ];
    let calls = start_interpreter(&options, &router, &lanes, &registry)?;
    let wiring = Wiring {
        journal: handle,
        reader,
        checkpoints: checkpointer.handle(),
        pool: pool.clone(),
        calls: Some(calls.clone()),
        outbox,
        snapshots: snapshot_handle,
        budget,
        metrics: metrics.shard,
    };
    let clock = watch_clock(&options, &changes.others, &slot, &lanes, &registry)?;
    lanes.open(wiring, replicas).await;
    let running = Provisional::new(lanes.clone(), |lanes| lanes.halt("the node cannot start"));
    opener.stale_check.opened();
    router.learn(lanes.descriptors());
    let health = report_health(&lanes, &router, &opener.port, &disk, store, &directory, &registry)?;
    announce(&options, &bootstrap, &directory, &lanes);
    let balance =
        LeaderBalance::start(&options, opener.placement_state(), calls.clone(), &registry)
            .map_err(failed)?;
    let nodes = start_nodes(&options, &opener, &lifecycle, connected, fatal_sender)?;
    let (path, port) = (directory.path().to_owned(), opener.port.clone());
    let upgrades = start_upgrades(&options, &opener, directory)?;
    Ok(Node {
        id: options.node_id,
        router: router.clone(),
        lanes: running.keep(),
        fatal,
        scripts: Scripts(calls),
        cluster_id: bootstrap.cluster_id as u64,
        cluster_name: bootstrap.cluster_name,
        directory: path,
        port: port.clone(),
        health,
        is_temporary: options.temporary.is_some(),
        verify_bytes_per_second: options.verify_bytes_per_second,
        #[cfg(feature = "redis")]
        disk_reserve_bytes: options.disk_reserve_bytes,
        parts: Mutex::new(Some(NodeHandles { upgrade: upgrades.handle(), changes, opener })),
        running: Mutex::new(Some(NodeServices {
            router,
            lanes: lanes.keep(),
            clock,
            balance,
            disk,
            files,
            port,
            local,
            slot: slot.keep(),
            snapshots: snapshots.keep(),
            checkpointer: checkpointer.keep(),
            journal,
            pool,
            lifecycle: lifecycle.keep(),
            nodes: nodes.keep(),
            upgrades,
            temporary: options.temporary,
        })),
        ends_with_process: AtomicBool::new(false),
    })
}

/// The channel for the error that ends the node. A lane that halts sends its reason.
fn fatal_errors(lanes: &Lanes) -> (watch::Sender<Option<String>>, watch::Receiver<Option<String>>) {
    let (sender, receiver) = watch::channel(None);
    let halted = sender.clone();
    lanes.on_halt(move |reason| drop(halted.send_replace(Some(reason.to_owned()))));
    (sender, receiver)
}

fn start_checkpointer(
    store: &Store,
    completions: Vec<Arc<dyn CheckpointCompletion>>,
) -> Result<Provisional<Checkpointer>, Error> {
    let checkpointer = Checkpointer::start(store.clone(), completions).map_err(failed)?;
    Ok(Provisional::new(checkpointer, |checkpointer| {
        let store = checkpointer.store().clone();
        // The caller gets the error of the start.
        let _ = checkpointer.shutdown();
        store.close();
    }))
}

fn start_read_pool(
    options: &NodeOptions,
    limits: Limits,
    bootstrap: &BootstrapRecord,
    metrics: StoreMetrics,
) -> Result<Arc<ReadPool>, Error> {
    let nodes =
        if matches!(options.network, Network::Local(_)) { bootstrap.nodes.len() } else { 1 };
    let narrow = options.lanes.max(CACHED_READS_MIN);
    ReadPool::elastic(narrow, options.read_threads_max(nodes, limits), metrics)
        .map(Arc::new)
        .map_err(failed)
}

fn start_interpreter(
    options: &NodeOptions,
    router: &Router,
    lanes: &Lanes,
    registry: &Registry,
) -> Result<Arc<Interpreter>, Error> {
    // The cluster's limits, so that the result of a call does not depend on its leader's memory.
    let NodeOptions { key_bytes_max, value_bytes_max, .. } = *options;
    let passed_back = PassedBack::new(lanes.diagnosis().clone(), registry).map_err(failed)?;
    Ok(Interpreter::start(router, Limits { key_bytes_max, value_bytes_max }, Some(passed_back)))
}

fn new_router(
    options: &NodeOptions,
    lanes: &Lanes,
    slot: &TransportSlot,
    budget: &Budget,
    registry: &Registry,
) -> Result<Router, Error> {
    let metrics = RouterMetrics::register(registry).map_err(failed)?;
    let router = Router::new(
        router_options(options),
        lanes.clone(),
        Arc::new(slot.clone()),
        budget.clone(),
        metrics,
    );
    if options.alone.is_none() {
        router.verify_periodically(options.verify_interval, options.verify_bytes_per_second);
    }
    Ok(router)
}

/// The receivers of completion notices: all lanes for journal writes; all lanes and the disk
/// monitor for checkpoints.
fn completions(
    lanes: &Lanes,
    room: &Arc<StoreRoom>,
) -> (Vec<Arc<dyn Completion>>, Vec<Arc<dyn CheckpointCompletion>>) {
    let completions = lanes.completions();
    let to_journal = completions.iter().map(|lane| lane.clone() as Arc<dyn Completion>).collect();
    let lanes = completions.into_iter().map(|lane| lane as Arc<dyn CheckpointCompletion>);
    (to_journal, lanes.chain([room.clone() as Arc<dyn CheckpointCompletion>]).collect())
}

fn report_health(
    lanes: &Lanes,
    router: &Router,
    port: &PeerPort,
    disk: &DiskMonitor,
    store: Store,
    directory: &Directory,
    registry: &Registry,
) -> Result<HealthSource, Error> {
    let watched = lanes.clone();
    crate::metrics::register(registry, move || watched.statuses()).map_err(failed)?;
    lanes.diagnosis().register(registry).map_err(failed)?;
    let lost = directory.lost_file();
    let health = HealthSource::new(
        lanes.clone(),
        port,
        disk.speed(),
        lost,
        router.verify_status(),
        WeakStore::of(&store),
    );
    health.clone().register(registry)?;
    Ok(health)
}

fn start_snapshots(
    options: &NodeOptions,
    directory: &Directory,
    store: &Store,
    checkpointer: &Checkpointer,
    outbox: &Arc<TransportSlot>,
    lanes: &Lanes,
    metrics: SnapshotMetrics,
) -> Result<(SnapshotHandle, Provisional<Snapshots>), Error> {
    let options = snapshot_options(options, directory);
    let lanes = Arc::new(lanes.clone());
    let (store, checkpoints) = (store.clone(), checkpointer.handle());
    let started = Snapshots::start(options, store, checkpoints, outbox.clone(), lanes, metrics);
    let (handle, snapshots) = started.map_err(failed)?;
    Ok((handle, Provisional::new(snapshots, Snapshots::shutdown)))
}

/// Starts the service that creates and removes replicas.
fn start_lifecycle(
    options: &NodeOptions,
    directory: &Directory,
    inventory: Inventory,
    store: &Store,
    outbox: &Arc<TransportSlot>,
    lanes: &Lanes,
) -> Result<Provisional<LifecycleService>, Error> {
    let (lost, mut save) = (directory.lost_file(), lists::save_replicas(directory.path()));
    let lifecycle = LifecycleOptions {
        start: crash_recovery::start_options(options),
        inventory,
        // No replica begins or ends on a node that has lost files.
        save: Box::new(move |inventory| match lost.get() {
            Some(_) => Err(std::io::Error::other("files of this node were deleted or replaced")),
            None => save(inventory),
        }),
        store: store.clone(),
        outbox: outbox.clone(),
    };
    let service = LifecycleService::start(lifecycle, lanes).map_err(failed)?;
    Ok(Provisional::new(service, LifecycleService::stop))
}

fn node_changes(
    options: &NodeOptions,
    directory: &Directory,
    bootstrap: &BootstrapRecord,
    router: &Router,
    slot: &TransportSlot,
) -> NodeChanges {
    NodeChanges {
        me: options.node_id,
        record: Arc::new(bootstrap.clone()),
        copies: options.copies,
        router: router.clone(),
        transport: slot.clone(),
        others: OtherNodes::new(options.node_id, bootstrap, router.cluster().clone()),
        risen: Arc::new(AtomicU8::new(directory.marks().risen)),
    }
}

/// Builds the `PortOpener`, which opens the peer port and holds the handle for node list changes.
fn port_opener(
    options: &NodeOptions,
    limits: Limits,
    directory: &Directory,
    changes: NodeChanges,
    lanes: &Lanes,
    registry: &Registry,
) -> PortOpener {
    PortOpener {
        changes,
        incarnation: directory.incarnation(),
        boot: directory.boot(),
        marked: directory.marks().marked,
        directory: directory.path().to_owned(),
        accepts_old_copies: options.accept_old_copies,
        stale_check: Arc::new(StaleDirectoryCheck::new(
            directory.path().to_owned(),
            directory.start_history().clone(),
            lanes.clone(),
            options.accept_old_copies,
        )),
        settings: shared_settings::announced(options, limits),
        tls: options.tls.clone(),
        has_password: options.has_password,
        lanes: lanes.clone(),
        registry: registry.clone(),
        port: PeerPort::default(),
        policy: match options.alone {
            // No automatic splits or merges: the directory is a working copy that is only read.
            Some(_) => Policy { split_bytes: 0, split_load: 0, ..options.placement },
            None => options.placement,
        },
        split_bytes_grow: options.split_bytes_grow,
    }
}

fn start_upgrades(
    options: &NodeOptions,
    opener: &PortOpener,
    directory: Directory,
) -> Result<UpgradeThread, Error> {
    let NodeChanges { others, router, transport, risen, .. } = opener.changes.clone();
    let parts = UpgradeContext::of(options, others, &router, transport, &opener.lanes, risen);
    UpgradeThread::start(parts, directory, &opener.registry)
}

fn start_nodes(
    options: &NodeOptions,
    opener: &PortOpener,
    lifecycle: &LifecycleService,
    Connectivity { address, configured, seeds, .. }: Connectivity,
    fatal: watch::Sender<Option<String>>,
) -> Result<Provisional<ControlPlane>, Error> {
    let parts = ControlPlaneContext {
        changes: opener.changes.clone(),
        lanes: opener.lanes.clone(),
        stale_check: opener.stale_check.clone(),
        lifecycle: lifecycle.handle(),
        directory: opener.directory.clone(),
        port: opener.port.clone(),
        address,
        configured,
        fatal,
        seeds,
        settings: opener.settings.clone(),
        tls: opener.tls.clone(),
        incarnation: opener.incarnation,
        boot: opener.boot,
        marked: opener.marked,
    };
    let traits =
        NodeTraits { zone: options.zone.clone(), balances_leaders: options.balance_leaders };
    let stored = lists::nodes(&opener.directory)?;
    warn_of_many_copies(stored.as_ref().unwrap_or(&opener.changes.known()));
    let nodes = ControlPlane::start(parts, stored, opener.placement_state(), traits)?;
    Ok(Provisional::new(nodes, ControlPlane::stop))
}

fn watch_clock(
    options: &NodeOptions,
    others: &OtherNodes,
    slot: &TransportSlot,
    lanes: &Lanes,
    registry: &Registry,
) -> Result<ClockWatch, Error> {
    if others.get().is_empty() {
        // A node without peers has no other clocks to compare its own with.
        lanes.set_wall_clocks([0; 2]);
    }
    let transport = Arc::new(slot.clone()) as Arc<dyn Transport>;
    ClockWatch::start(options.clock_skew_max, others.clone(), transport, lanes.clone(), registry)
        .map_err(failed)
}

/// How the node is connected to others.
struct Connectivity {
    local: Option<LocalNetwork>,
    /// This node's advertised peer address, if configured.
    address: Option<String>,
    /// The addresses of other nodes that the operator has configured.
    configured: BTreeMap<NodeId, String>,
    /// The configured join addresses, at which members may be found even if they have moved.
    seeds: Vec<String>,
}

fn connect(options: &NodeOptions, opener: &PortOpener) -> Result<Connectivity, Error> {
    let router = &opener.changes.router;
    let (configured, seeds) = (BTreeMap::new(), Vec::new());
    let mut connected = Connectivity { local: None, address: None, configured, seeds };
    let cannot = |error: std::io::Error| Error::Cluster(error.to_string());
    match &options.network {
        Network::Alone => {}
        Network::Local(network) => {
            let transport = network.join(options.node_id, router.sink());
            opener.changes.transport.fill(transport);
            connected.local = Some(network.clone());
        }
        Network::Open { listener, join } => {
            connected.address.clone_from(&options.announced);
            connected.seeds.clone_from(join);
            opener.open(listener.try_clone().map_err(cannot)?, &BTreeMap::new())?;
        }
        Network::Tcp { listener, peers } => {
            connected.address = peers.get(&options.node_id).cloned();
            connected.configured.clone_from(peers);
            opener.open(listener.try_clone().map_err(cannot)?, peers)?;
        }
    }
    Ok(connected)
}

fn announce(
    options: &NodeOptions,
    bootstrap: &BootstrapRecord,
    directory: &Directory,
    lanes: &Lanes,
) {
    let text = format!("has started, with release {}", env!("CARGO_PKG_VERSION"));
    lanes.diagnosis().events.record(EventKind::Node, None, text);
    tracing::info!(
        node = options.node_id.0,
        cluster = %bootstrap.cluster_name,
        shards = bootstrap.borders().len() + 1,
        directory = %directory.path().display(),
        "the node is up"
    );
    if bootstrap.nodes.len() > 1 && matches!(options.network, Network::Alone) {
        tracing::warn!(
            nodes = bootstrap.nodes.len(),
            "this directory belongs to a cluster of several nodes, and no peers are configured: without them no shard \
             finds a leader. Set `peers` as on the other nodes"
        );
    }
}

fn failed(error: impl std::error::Error) -> Error {
    Error::Storage(error.to_string())
}

/// The options for snapshots. They may not use the disk reserve, which is kept for recovering from
/// a full disk.
fn snapshot_options(options: &NodeOptions, directory: &Directory) -> SnapshotOptions {
    let (path, reserve) = (directory.path().to_owned(), options.disk_reserve_bytes);
    let lost = directory.lost_file();
    let free = move |path: &Path| match free_bytes(path) {
        // Installing a snapshot would acknowledge its entries.
        _ if lost.get().is_some() => 0,
        Ok(free) => free.saturating_sub(reserve),
        // Unknown free space counts as enough while nothing fails.
        Err(_) => u64::MAX,
    };
    SnapshotOptions {
        bytes_per_second: options.snapshot_bytes_per_second,
        free_disk: Arc::new(move || free(&path)),
        ..SnapshotOptions::new(directory.boot())
    }
}

/// The journal and the store, as the disk monitor observes them.
struct DiskUsers {
    journal: Arc<JournalHealth>,
    syncs: JournalMetrics,
    store: Store,
    room: Arc<StoreRoom>,
}

fn watch_disk(
    options: &NodeOptions,
    directory: &Directory,
    lanes: &Lanes,
    DiskUsers { journal, syncs, store, room }: DiskUsers,
    registry: &Registry,
) -> Result<DiskMonitor, Error> {
    let disk_options = DiskOptions {
        reserve_bytes: options.disk_reserve_bytes,
        slow_after: options.disk_stall_max,
        ..DiskOptions::default()
    };
    let leading = lanes.clone();
    let slow = move |is_slow| leading.set_reluctant(is_slow, DISK_SLOW);
    let probe = disk_monitor::probe(
        directory.path(),
        journal.clone(),
        syncs,
        store.clone(),
        room,
        options.disk_reserve_bytes,
    );
    let probe = log_growth::watch(probe, options, lanes.clone(), journal.clone(), store.clone());
    let diagnosis = lanes.diagnosis().clone();
    DiskMonitor::start(
        disk_options,
        with_forecast(probe, options.disk_reserve_bytes, diagnosis, registry).map_err(failed)?,
        disk_monitor::event_sink(lanes.clone(), journal, store, slow),
        DiskMetrics::register(registry).map_err(failed)?,
        {
            let lanes = lanes.clone();
            move || lanes.halt("the disk monitor panicked")
        },
    )
    .map_err(failed)
}

struct Metrics {
    journal: JournalMetrics,
    store: StoreMetrics,
    shard: ShardMetrics,
    snapshots: SnapshotMetrics,
}

fn open_disk(
    options: &NodeOptions,
    directory: &mut Directory,
    bootstrap: &BootstrapRecord,
    registry: &Registry,
) -> Result<(OpenStorage, NeededFiles, Metrics), Error> {
    let metrics = Metrics {
        journal: JournalMetrics::new(),
        store: StoreMetrics::new(),
        shard: ShardMetrics::new(),
        snapshots: SnapshotMetrics::new(),
    };
    let taken = |error: prometheus::Error| Error::Storage(error.to_string());
    metrics.journal.register(registry).map_err(taken)?;
    metrics.store.register(registry).map_err(taken)?;
    metrics.shard.register(registry).map_err(taken)?;
    metrics.snapshots.register(registry).map_err(taken)?;
    let journal_options = JournalOptions {
        segment_bytes: options.segment_bytes,
        total_bytes_target: options.journal_bytes_target(),
        accept_lost_end: options.accept_data_loss,
        lift_marks: options.accept_old_copies,
        ..JournalOptions::default()
    };
    let path = directory.path().join(JOURNAL);
    let folder = Arc::new(WatchedFolder::new(&path).map_err(failed)?);
    let (journal, recovery) =
        Journal::open(folder.clone(), path, journal_options).map_err(journal_failed)?;
    let usual = StoreOptions::default();
    let store_options = StoreOptions {
        cache_bytes: options.cache_bytes,
        merged_bytes_max: options.merged_memtable_bytes,
        free_bytes_min: options.disk_reserve_bytes,
        piece_bytes: usual.piece_bytes.min(options.cache_bytes as u64 / 4).max(1 << 20),
        ..usual
    };
    let (store, states) = crash_recovery::open_store(
        options,
        directory,
        bootstrap,
        &recovery,
        store_options,
        &metrics.store,
    )?;
    // A merge thread buffers about 1 MiB, or two copies of a large row for each level.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    store.set_merge_threads((cores / 4).min(options.cache_bytes >> 25));
    if options.alone.is_some() {
        store.skip_conversion();
    }
    let opened =
        crash_recovery::recover(options, directory, bootstrap, journal, recovery, store, states)?;
    let files = NeededFiles::new(directory, folder, opened.store.clone()).map_err(failed)?;
    Ok((opened, files, metrics))
}

/// Converts a journal error, with advice if the disk is full: a first start on a small disk fails
/// here, before the reserve is checked.
fn journal_failed(error: JournalError) -> Error {
    match error {
        JournalError::Full { .. } => Error::Storage(format!(
            "{error}; a small disk needs smaller journal files (Builder::segment_bytes, storage.segment_bytes) and \
             a smaller reserve (Builder::disk_reserve_bytes, storage.disk_reserve)"
        )),
        other => failed(other),
    }
}

fn router_options(options: &NodeOptions) -> RouterOptions {
    let mut router = RouterOptions::new(options.node_id);
    router.holds_handovers = options.alone.is_some();
    #[cfg(feature = "test-switches")]
    {
        let switch = std::env::var_os("FLOTILLA_TEST_WITHOUT_SESSIONS");
        router.without_sessions = switch.is_some_and(|value| value == "1");
    }
    router
}
