//! The Redis server of a running node: it uses the node's limits, threads and status.

use super::loading::LoadingServer;
use super::{Handover, RespServer, Wiring};
use crate::commands::table;
use crate::info::ServerInfo;
use crate::metrics::RespMetrics;
use crate::node_questions::ClusterMode;
use crate::options::RespOptions;
use flotilla_router::Router;
use prometheus::Registry;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The maximum wait of [`informed`]. The other nodes report about once a second.
const INFORMED_MAX: Duration = Duration::from_secs(5);

/// How often `informed` polls.
const INFORMED_PAUSE: Duration = Duration::from_millis(10);

/// A running node, such as an engine, whose data a server offers.
pub trait ServedNode: ServerInfo {
    /// The parts of the node that the server uses.
    fn access(&self) -> NodeAccess;

    /// False for a client without data. It does not know the users of its cluster, so no server can
    /// start on it.
    fn is_node(&self) -> bool {
        true
    }
}

/// The parts of a node that its Redis server uses.
pub struct NodeAccess {
    /// Executes the requests.
    pub router: Router,
    /// The registry for the server's metrics.
    pub registry: Registry,
    /// The runtimes for the server's tasks.
    pub handles: Vec<Handle>,
    /// Limit for the length of a key.
    pub key_bytes_max: u64,
    /// Limit for the length of a value.
    pub value_bytes_max: u64,
    /// The timeout of a request.
    pub request_timeout: Duration,
}

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The listener cannot be used.
    #[error("cannot use the listener for Redis clients: {0}")]
    Listener(#[from] io::Error),
    /// The engine already has a Redis server.
    #[error("cannot register the metrics of a RESP server, is there one already? {0}")]
    Metrics(#[from] prometheus::Error),
    /// The engine is a client without data.
    #[error("a client without data cannot serve Redis clients: start the server on a node")]
    NeedsNode,
}

impl RespServer {
    /// Serves the Redis clients of `listener` from `engine`, on the engine's own threads, with the
    /// engine's limits on keys, values and time. Clients beyond `connections_max` are refused.
    ///
    /// Shut the server down before the engine, so that requests in flight are completed.
    ///
    /// # Errors
    ///
    /// [`StartError`].
    pub fn start(
        engine: impl ServedNode,
        listener: TcpListener,
        connections_max: usize,
    ) -> Result<RespServer, StartError> {
        start(engine, vec![listener], connections_max, Handover::default())
    }

    /// As [`RespServer::start`], but also serves Redis Cluster clients, which take the addresses of
    /// several nodes and ask for the cluster's slots: see `docs/redis/commands.md`.
    ///
    /// # Errors
    ///
    /// [`StartError`].
    pub fn start_in_cluster_mode(
        engine: impl ServedNode,
        listener: TcpListener,
        connections_max: usize,
        mode: ClusterMode,
    ) -> Result<RespServer, StartError> {
        let handover = Handover { cluster_mode: Some(mode), ..Handover::default() };
        start(engine, vec![listener], connections_max, handover)
    }

    /// As [`RespServer::start`], but takes over the listeners and clients of `before`.
    ///
    /// # Errors
    ///
    /// [`StartError`].
    pub fn start_after(
        before: LoadingServer,
        engine: impl ServedNode,
        connections_max: usize,
        cluster_mode: Option<ClusterMode>,
    ) -> Result<RespServer, StartError> {
        let LoadingServer { server, listeners, clients, moving, protection, local, has_full_order } =
            before;
        let before = Some(moving);
        let handover = Handover {
            clients,
            before,
            cluster_mode,
            protection,
            local,
            has_full_order,
            ..Handover::default()
        };
        let mut next = start(engine, listeners, connections_max, handover)?;
        server.succeeded_by(&mut next);
        Ok(next)
    }
}

/// Waits until the node knows whether the cluster has databases 1 to 15. Gives up after
/// [`INFORMED_MAX`], which means that no other node is reachable.
pub async fn informed(node: &impl ServerInfo) {
    let until = Instant::now() + INFORMED_MAX;
    while !node.has_databases() && !node.is_informed() && Instant::now() < until {
        tokio::time::sleep(INFORMED_PAUSE).await;
    }
}

impl RespMetrics {
    /// Creates the counters and registers them.
    ///
    /// # Errors
    ///
    /// If `registry` already has counters of these names.
    pub fn register(registry: &Registry) -> Result<RespMetrics, prometheus::Error> {
        let names = table::all().iter().map(|command| command.name);
        RespMetrics::register_for(registry, names)
    }
}

fn start(
    engine: impl ServedNode,
    listeners: Vec<TcpListener>,
    connections_max: usize,
    handover: Handover,
) -> Result<RespServer, StartError> {
    if !engine.is_node() {
        return Err(StartError::NeedsNode);
    }
    start_on(engine.access(), Arc::new(engine), listeners, connections_max, handover)
}

/// Not generic, so that the whole server is compiled once, here, and not in each crate that starts one.
fn start_on(
    access: NodeAccess,
    info: Arc<dyn ServerInfo>,
    listeners: Vec<TcpListener>,
    connections_max: usize,
    handover: Handover,
) -> Result<RespServer, StartError> {
    let options = RespOptions {
        request_timeout: access.request_timeout,
        ..RespOptions::within(access.key_bytes_max, access.value_bytes_max, connections_max)
    };
    let metrics = RespMetrics::register(&access.registry)?;
    let budget = access.router.budget().clone();
    let wiring = Wiring { options, handles: access.handles, info, metrics, budget };
    Ok(RespServer::serve_all(listeners, access.router, wiring, handover)?)
}
