//! One node with its servers: binds, starts, watches, stops. `serve` runs one, `demo` several.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Instant, SystemTime};

use flotilla_router::Removal;
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::task::JoinHandle;

use super::Failure;
use super::limits::fitting_connections;
use crate::admin::health::{HealthView, NodeReport, full_disk_remedy};
use crate::admin::nodes::NodesView;
use crate::admin::telemetry::cluster_gauges::ClusterGauges;
use crate::admin::telemetry::node_gauges::AdminGauges;
use crate::admin::upgrade::UpgradeView;
use crate::admin::view::NodeView;
use crate::admin::{AdminNode, AdminServer};
use crate::local;
use crate::settings::{Settings, Size, flag_of};
use flotilla_engine::host::Owner;
use flotilla_engine::host::check_not_removed;
use flotilla_engine::host::{self, Host};
use flotilla_engine::{Engine, Error, NodeOrder, UpgradeOrder};
use flotilla_redis::{
    AccessControl, ClientCount, ClusterMode, LoadingServer, RespOptions, RespServer, ServerFacts,
    ServerInfo, informed,
};
use flotilla_router::transport::access::Protection;
use flotilla_router::transport::sockets::listen;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::diagnosis::EventKind;

/// The sockets of a node, bound before anything is started, so that a port in use is reported
/// before the data directory is touched.
pub struct Listeners {
    /// The listener for other nodes.
    peer: Option<TcpListener>,
    /// Why the peer port is not open, and how to open it. `None` if the port is open, or the node
    /// is meant to have none.
    closed: Option<String>,
    resp: Vec<TcpListener>,
    admin: Vec<TcpListener>,
}

impl Listeners {
    /// Binds the addresses in `settings`. Blocks while a previous node of the same data directory
    /// shuts down. A single node still starts if its peer port is taken.
    ///
    /// # Errors
    ///
    /// As [`bind`].
    pub fn bind(settings: &Settings) -> Result<Listeners, Failure> {
        let directory = &settings.data_dir;
        let address = settings.peer_listen_addr();
        let owner = Owner::of(directory).map_err(Failure::runtime)?;
        let needs_others = settings.peers.len() > 1
            || !settings.join.is_empty()
            || !settings.founders.is_empty()
            || owner.is_some_and(|owner| owner.has_others);
        let (peer, closed) = match host::bind(directory, address) {
            Err(error) if !needs_others => {
                let how = "to let nodes join, restart this one with a free address for them (--peer-addr)";
                (
                    None,
                    Some(format!(
                        "no other node can join: cannot listen on {address}: {error}; {how}"
                    )),
                )
            }
            bound => (Some(explain("peer_addr", address, bound)?), None),
        };
        let bind_all = |key, address: &str| {
            explain(key, address, host::take_port(directory, address, || listen(address)))
        };
        Ok(Listeners {
            peer,
            closed,
            resp: bind_all("resp_addr", &settings.resp_addr)?,
            admin: bind_all("admin_addr", &settings.admin_addr)?,
        })
    }

    /// Uses sockets that the caller has bound.
    pub fn bound(peer: Option<TcpListener>, resp: TcpListener, admin: TcpListener) -> Listeners {
        Listeners { peer, closed: None, resp: vec![resp], admin: vec![admin] }
    }
}

/// Binds one address.
///
/// # Errors
///
/// If the address cannot be bound; the failure names the setting and suggests a remedy.
pub fn bind(key: &str, address: &str) -> Result<TcpListener, Failure> {
    explain(key, address, TcpListener::bind(address))
}

fn explain<T>(key: &str, address: &str, bound: io::Result<T>) -> Result<T, Failure> {
    bound.map_err(|error| {
        let advice = match error.kind() {
            io::ErrorKind::AddrInUse => {
                // `key` may already be a flag.
                let flag = if key.starts_with("--") { key.to_owned() } else { flag_of(key) };
                format!(
                    "; another process uses it: stop that one, or choose another port with {flag}"
                )
            }
            io::ErrorKind::PermissionDenied => "; ports below 1024 need privileges".to_owned(),
            io::ErrorKind::AddrNotAvailable => {
                "; no network interface of this machine has this address".to_owned()
            }
            _ => String::new(),
        };
        Failure::runtime(format!("cannot listen on {key} {address}: {error}{advice}"))
    })
}

/// The node as the admin server sees it: starting, and then with its engine.
struct NodeAccess {
    /// The node's id, or 0 while the node is joining a cluster that will assign it an id.
    node_id: u64,
    /// The id of a founder that has no cluster yet, and its directory.
    founder: Option<(u64, PathBuf)>,
    cluster: String,
    /// Set once, when the engine runs.
    engine: OnceLock<Engine>,
    /// The metrics registry that is used until the engine runs.
    starting: Registry,
    is_stopping: AtomicBool,
    /// The time of the last backup, and when it was reported.
    last_backup: Mutex<Option<(SystemTime, Instant)>>,
    /// The data directory held a journal when the node was started.
    had_data: bool,
    /// Advice about the start, for `/status`.
    hint: Option<String>,
    protection: Protection,
    /// The users, once the engine runs.
    users: OnceLock<Arc<AccessControl>>,
    /// The users stored in the data directory, used until the engine runs.
    former: Arc<AccessControl>,
    /// Lists the Redis clients, once their server runs.
    clients: OnceLock<Box<dyn Fn() -> Vec<ClientCount> + Send + Sync>>,
    /// Counts the commands that this server has refused.
    refusals: OnceLock<Box<dyn Fn() -> Refusals + Send + Sync>>,
    zone: String,
}

/// The number of refused Redis commands for each kind of error.
type Refusals = Vec<(&'static str, u64)>;

impl NodeAccess {
    fn new(settings: &Settings, hint: Option<String>, protection: Protection) -> NodeAccess {
        let users = host::former_users(&settings.data_dir);
        let former = AccessControl::new(users, protection.password.clone());
        NodeAccess {
            node_id: if joins(settings) { 0 } else { settings.node_id },
            founder: settings
                .founder_id()
                .filter(|_| joins(settings))
                .map(|id| (id, settings.data_dir.clone())),
            cluster: settings.cluster_name.clone(),
            engine: OnceLock::new(),
            starting: Registry::new(),
            is_stopping: AtomicBool::new(false),
            last_backup: Mutex::default(),
            had_data: settings.data_dir.join(flotilla_engine::host::JOURNAL).is_dir(),
            hint,
            users: OnceLock::new(),
            clients: OnceLock::new(),
            refusals: OnceLock::new(),
            zone: settings.placement.zone.clone(),
            former: Arc::new(former.while_starting()),
            protection,
        }
    }

    /// The node's id until its engine runs. A founder uses its founder id, unless it has asked to
    /// join an existing cluster.
    fn starting_id(&self) -> u64 {
        let founding = self.founder.as_ref().filter(|(_, it)| !host::has_asked_to_join(it));
        founding.map_or(self.node_id, |(id, _)| *id)
    }

    /// Connects the running engine and its Redis server to the admin server, and registers the
    /// cluster metrics.
    fn open(self: &Arc<Self>, engine: &Engine, resp: &RespServer) -> Result<(), prometheus::Error> {
        self.clients.get_or_init(|| Box::new(resp.counter()));
        self.refusals.get_or_init(|| Box::new(resp.refusal_counter()));
        ClusterGauges::register(engine.registry(), Arc::downgrade(self) as Weak<dyn AdminNode>)?;
        assert!(self.engine.set(engine.clone()).is_ok(), "the engine is set here only");
        Ok(())
    }
}

/// True if the node gets its id at this start: from the cluster that it joins, or from the list of founders.
fn joins(settings: &Settings) -> bool {
    // An unreadable directory is reported when it is opened.
    if !settings.founders.is_empty() {
        return host::has_cluster(&settings.data_dir).is_ok_and(|has_cluster| !has_cluster);
    }
    !settings.join.is_empty() && Owner::of(&settings.data_dir).is_ok_and(|owner| owner.is_none())
}

impl AdminNode for NodeAccess {
    fn view(&self) -> NodeView {
        let Some(engine) = self.engine.get() else {
            return NodeView::unborn(self.starting_id(), &self.cluster);
        };
        let status = engine.status();
        let mut view = NodeView::of(&status);
        view.hints.extend(self.hint.clone());
        let reserve = engine.disk_reserve_bytes().filter(|_| status.health.is_disk_full);
        let remedy = full_disk_remedy(status.health.is_disk_shared);
        let full = reserve.map(|bytes| {
            format!(
                "its disk must have more free than the reserve of {} (storage.disk_reserve): {remedy}, enlarge the \
                 volume, or use the settings for small ones in docs/operate/run.md#small-volumes",
                Size::bytes(bytes)
            )
        });
        let own = full.into_iter().chain(self.certificate_warnings());
        view.hints.extend(own.map(|hint| format!("node {}: {hint}", status.node_id)));
        view
    }

    fn health(&self) -> Option<HealthView> {
        let Some(engine) = self.engine.get() else {
            let joining = self.starting_id() == 0;
            return Some(HealthView { opening: self.had_data, joining, ..HealthView::default() });
        };
        let status = engine.status();
        let mut health = HealthView::from(&status.health);
        (health.open, health.copies) = (true, status.copies);
        health.stopping = self.is_stopping.load(Relaxed);
        health.add_layout(engine, status.node_id.0, &self.zone);
        Some(health)
    }

    fn failure(&self) -> Option<String> {
        self.engine.get().and_then(Engine::failure)
    }

    fn registry(&self) -> Registry {
        self.engine.get().map_or_else(|| self.starting.clone(), |engine| engine.registry().clone())
    }

    fn access(&self) -> Option<Arc<AccessControl>> {
        let Some(engine) = self.engine.get() else { return Some(self.former.clone()) };
        let users = Host::router(engine).cluster().users();
        let password = || self.protection.password.clone();
        let new = || Arc::new(AccessControl::new(users.clone(), password()));
        Some(self.users.get_or_init(new).clone())
    }

    fn clients(&self) -> Vec<ClientCount> {
        self.clients.get().map(|list| list()).unwrap_or_default()
    }

    fn refusals(&self) -> Refusals {
        self.refusals.get().map(|count| count()).unwrap_or_default()
    }

    fn upgrade(&self) -> Option<UpgradeView> {
        Some(self.engine.get()?.upgrade_status().into_iter().next()?.into())
    }

    fn order_upgrade(&self, order: UpgradeOrder) -> Result<UpgradeView, String> {
        let engine = self.engine.get().ok_or("the node has not opened its data yet")?;
        let statuses = engine.upgrade(order).map_err(|error| error.to_string())?;
        let status = statuses.into_iter().next().ok_or("the node is stopping")?;
        Ok(status.into())
    }

    fn engine(&self) -> Option<Engine> {
        self.engine.get().filter(|_| !self.is_stopping.load(Relaxed)).cloned()
    }

    fn backed_up(&self, moment: SystemTime) {
        *self.last_backup.lock() = Some((moment, Instant::now()));
        if let Some(lanes) = self.engine.get().and_then(Host::lanes) {
            let text =
                format!("has given a backup as of {}", humantime::format_rfc3339_seconds(moment));
            lanes.diagnosis().events.record(EventKind::Backup, None, text);
        }
    }

    fn last_backup(&self) -> Option<SystemTime> {
        // A clock that was ahead, and has been corrected, must not keep the backup young.
        let (moment, reported) = (*self.last_backup.lock())?;
        Some(moment.min(SystemTime::now() - reported.elapsed()))
    }

    fn certificate_end(&self) -> Option<SystemTime> {
        self.protection.tls.expires()
    }

    fn certificate_warnings(&self) -> Vec<String> {
        self.protection.tls.warnings()
    }

    fn nodes(&self) -> Option<NodesView> {
        let nodes = self.engine.get()?.blocking().nodes().ok()?;
        Some(NodesView::of(self.engine.get()?.status().node_id, &nodes))
    }

    fn order_node(&self, order: NodeOrder) -> Result<NodesView, String> {
        let engine = self.engine.get().ok_or("the node has not opened its data yet")?;
        let nodes = engine.blocking().order_node(order).map_err(|error| match error {
            Error::Cluster(text) => text,
            other => other.to_string(),
        })?;
        Ok(NodesView::of(engine.status().node_id, &nodes))
    }
}

/// A node that serves clients.
pub struct RunningNode {
    engine: Engine,
    resp: RespServer,
    admin: AdminServer,
    access: Arc<NodeAccess>,
    /// The data directory, which has the local admin socket.
    directory: PathBuf,
    /// The task that reloads the password file.
    watching: Option<JoinHandle<()>>,
}

impl RunningNode {
    /// Opens the data directory, bootstraps the cluster with the peers if it is new, and serves.
    /// Until then `/readyz` reports that the node is not ready, and Redis clients get `LOADING`
    /// errors.
    ///
    /// # Errors
    ///
    /// If the engine or one of the servers does not start.
    pub async fn start(settings: &Settings, listeners: Listeners) -> Result<RunningNode, Failure> {
        if let Some(closed) = &listeners.closed {
            tracing::info!("{closed}");
        }
        let protection = super::files::prepare_start(settings)?;
        let access = NodeAccess::new(settings, listeners.closed, protection.clone());
        let access = Arc::new(access);
        let exposed = !settings.open_addresses().is_empty();
        let register = |registry: &Registry| {
            let node = Arc::downgrade(&access) as Weak<dyn AdminNode>;
            flotilla_engine::host::register_insecure(registry, exposed)?;
            AdminGauges::register(registry, node)
        };
        let unregistered = |error| Failure::runtime(format!("cannot register metrics: {error}"));
        flotilla_engine::host::register_process(&access.starting).map_err(unregistered)?;
        register(&access.starting).map_err(unregistered)?;
        let hosts = settings.admin_names();
        let admin = AdminServer::start_named(
            listeners.admin,
            access.clone(),
            protection.clone(),
            &hosts,
        )
        .map_err(|error| Failure::runtime(format!("cannot serve the admin port: {error}")))?;
        let connections_max = fitting_connections(settings.limits.connections_max, settings.lanes);
        let loading = start_loading(settings, listeners.resp, connections_max, &protection)
            .map_err(|error| Failure::runtime(format!("cannot serve Redis clients: {error}")))?;

        let engine = match start_engine(settings, listeners.peer, protection.tls.clone()).await {
            Ok(engine) => engine,
            Err(failure) => {
                admin.shutdown().await;
                return Err(failure);
            }
        };
        informed(&engine).await;
        let loading =
            loading.with_local(listen_locally(settings)).with_full_order(settings.resp_full_order);
        register(engine.registry()).map_err(unregistered)?;
        let cluster_mode = settings.resp_cluster.then(|| ClusterMode {
            announced: settings.resp_announced().map(|(host, port)| (host.to_owned(), port)),
        });
        let resp = RespServer::start_after(loading, engine.clone(), connections_max, cluster_mode)
            .map_err(|error| Failure::runtime(format!("cannot serve Redis clients: {error}")))?;
        access.open(&engine, &resp).map_err(unregistered)?;
        admin.answer_peers(&engine);
        let watching = protection.password.map(|password| tokio::spawn(password.watch()));
        let directory = settings.data_dir.clone();
        Ok(RunningNode { engine, resp, admin, access, directory, watching })
    }

    /// The engine.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The address for Redis clients.
    pub fn resp_address(&self) -> SocketAddr {
        self.resp.address()
    }

    /// The address of the admin server.
    pub fn admin_address(&self) -> SocketAddr {
        self.admin.address()
    }

    /// The replicas on this node, and the cluster as it sees it.
    pub fn view(&self) -> NodeView {
        NodeView::of(&self.engine.status())
    }

    /// The body of `/status`.
    pub fn report(&self) -> NodeReport {
        NodeReport::new(self.view(), self.access.health())
    }

    /// Waits until the node stops itself, if ever; returns the reason.
    pub async fn failed(&self) -> String {
        self.engine.failed().await
    }

    /// When the node was removed from its cluster; `None` while it belongs to it.
    pub(super) fn removal(&self) -> Option<Removal> {
        Host::router(&self.engine).removal()
    }

    /// Stops the Redis server, then the engine, then the admin server. The process should end next: until then the
    /// data directory may stay in use.
    ///
    /// # Errors
    ///
    /// If the engine does not close cleanly.
    pub async fn stop(self) -> Result<(), Failure> {
        self.access.is_stopping.store(true, Relaxed);
        self.watching.iter().for_each(JoinHandle::abort);
        if self.engine.is_halted() {
            // Fail pending requests now: they would wait for the halted node until their deadlines,
            // and their clients can use another node.
            Host::router(&self.engine).shutdown();
        }
        // Held until all servers have stopped.
        let _ending = Host::announce_end(&self.engine);
        Host::ends_with_process(&self.engine);
        self.resp.shutdown().await;
        // Remove the socket first: the next node may use the directory as soon as the engine ends.
        local::remove(&self.directory);
        let stopped = self.engine.shutdown().await;
        self.admin.shutdown().await;
        stopped.map_err(|error| Failure::runtime(format!("the node stopped, but: {error}")))
    }
}

/// Opens the Unix socket for local administrators. The node also serves without it.
fn listen_locally(settings: &Settings) -> Option<std::os::unix::net::UnixListener> {
    let listening = local::listen(&settings.data_dir);
    let cannot =
        "`flotilla acl` needs --addr and a login: there is no socket in the data directory";
    listening.inspect_err(|error| tracing::warn!(%error, "{cannot}")).ok()
}

/// Starts the server that answers Redis clients with `LOADING` until the engine runs.
fn start_loading(
    settings: &Settings,
    listeners: Vec<TcpListener>,
    connections_max: usize,
    protection: &Protection,
) -> std::io::Result<LoadingServer> {
    let others: Vec<String> = settings
        .peers
        .iter()
        .filter(|(id, _)| *id != settings.node_id)
        .map(|(id, address)| format!("{id}={address}"))
        .collect();
    let reason = match others.is_empty() {
        true if joins(settings) && settings.founder_id().is_some() => format!(
            "the node waits until all founders are up, or joins their cluster: {}; try again soon",
            settings.founders.join(", ")
        ),
        true if joins(settings) => "the node joins a cluster; try again soon".to_owned(),
        true => "the node opens its data; try again soon".to_owned(),
        false => format!(
            "the node opens its data, or, in a new cluster, waits until these nodes are up: {}; try again soon",
            others.join(", ")
        ),
    };
    let limits = &settings.limits;
    let options = RespOptions::within(
        limits.key_bytes_max.get(),
        limits.value_bytes_max.get(),
        connections_max,
    );
    let facts = ServerFacts {
        node_id: settings.node_id,
        cluster_name: settings.cluster_name.clone(),
        ..ServerFacts::default()
    };
    let users = host::former_users(&settings.data_dir);
    LoadingServer::start(listeners, options, protection.clone(), (facts, users), reason)
}

async fn start_engine(
    settings: &Settings,
    peer: Option<TcpListener>,
    tls: Tls,
) -> Result<Engine, Failure> {
    check_not_removed(&settings.data_dir).map_err(|error| match error {
        Error::Cluster(notice) => Failure::usage(notice),
        other => Failure::runtime(other),
    })?;
    let mut builder =
        settings.configure(Engine::builder(&settings.data_dir)).map_err(Failure::usage)?;
    builder = host::protect(builder, tls, !settings.password_file.as_os_str().is_empty());
    let joins = joins(settings);
    if !joins {
        builder = builder.node_id(settings.node_id);
    }
    match peer {
        Some(listener) if settings.peers.is_empty() => {
            builder =
                builder.join(&settings.join).founders(&settings.founders).peer_listener(listener);
            if !settings.peer_announce.is_empty() || !settings.founders.is_empty() {
                builder = builder.announce(settings.peer_public_addr());
            }
        }
        Some(listener) => builder = builder.peers(settings.peers.iter()).peer_listener(listener),
        None => {}
    }
    builder.start().await.map_err(|error| match joins {
        true => Failure::runtime(format!("this node cannot start: {error}")),
        false => Failure::runtime(format!("node {} cannot start: {error}", settings.node_id)),
    })
}
