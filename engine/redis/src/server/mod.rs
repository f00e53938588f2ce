//! Accepts clients, spreads them over the lanes, and closes their connections when the node stops.
//!
//! While a node starts, its [`loading`] server asks clients to retry; when the data is open, the
//! next server takes over its listeners and connections.
//!
//! `start` starts the server of an engine, `loading` that of a node that is not ready, `acceptor` admits clients,
//! `refusals` answers those that are not served, and `dead_peers` detects clients whose machine is gone.

mod acceptor;
mod dead_peers;
mod loading;
mod refusals;
mod start;

pub use loading::LoadingServer;
pub use start::{NodeAccess, ServedNode, StartError, informed};

use crate::acl::AccessControl;
use crate::backend::Backend;
use crate::clients::slowlog::SlowCommands;
use crate::clients::transaction::QueueMemory;
use crate::clients::{ClientCount, Clients};
use crate::commands::declared_keys::uses_only_declared_keys;
use crate::commands::serve_notifications;
use crate::connection::{MovedConnection, Shutdown};
use crate::context::{ServerContext, ServerState};
use crate::cursor::Cursors;
use crate::flow_control::large_requests::LargeRequests;
use crate::flow_control::throttle::RefusedConnections;
use crate::info::{ServerInfo, ServerStart};
use crate::lua::cache::ScriptCache;
use crate::metrics::RespMetrics;
use crate::node_questions::{ClusterMode, OwnEndpoint, QuestionResponder};
use crate::notifications::hub::Hub;
use crate::options::{LOGIN_GRACE, RespOptions, UNAUTHENTICATED_MAX};
use acceptor::Acceptor;
use flotilla_router::log_limit::LogLimit;
use flotilla_router::transport::access::Protection;
use flotilla_router::transport::lobby::Lobby;
use flotilla_router::transport::sockets::Port;
use flotilla_router::transport::tls::Detached;
use flotilla_shard::{Budget, NodeId};
use parking_lot::Mutex;
use refusals::{HANDSHAKE_GRACE, HANDSHAKES_MAX};
use socket2::SockRef;
use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout_at;

/// Size of a connection's receive buffer in the kernel. By default it would grow to several
/// megabytes each when the server is overloaded: seconds of work outside any budget, and most of it
/// for clients that have timed out meanwhile. One full window of this size per round trip is enough
/// for large values over a local network.
const RECEIVE_BUFFER_BYTES: usize = 128 << 10;

/// The shutdown phases of connections, each with the fraction of the shutdown grace at which it
/// ends. With a grace of five seconds, requests are executed for 0.4 seconds and refused for one,
/// so that clients learn of the shutdown from a reply that guarantees no effect.
const STAGES: [(Shutdown, f64); 4] = [
    (Shutdown::Soon, 0.08),
    (Shutdown::Late, 0.28),
    (Shutdown::Closing, 0.7),
    (Shutdown::Last, 1.0),
];

/// Parameters of a server besides its data.
pub struct Wiring {
    /// Limits and timeouts.
    pub options: RespOptions,
    /// The runtimes on which the server's tasks run.
    pub handles: Vec<Handle>,
    /// Provides the node's state for `INFO`.
    pub info: Arc<dyn ServerInfo>,
    /// The server's counters.
    pub metrics: RespMetrics,
    /// The node's memory budget.
    pub budget: Budget,
}

/// State that the servers of one node hand over: first the [`loading`] server, then the one with
/// the data.
#[derive(Default)]
struct Handover {
    /// The client list. Both servers share it, so that client ids stay the same.
    clients: Arc<Clients>,
    /// Why the node is not ready; `None` if it is.
    loading: Option<String>,
    /// Connections of the previous server.
    before: Option<mpsc::UnboundedReceiver<MovedConnection<Detached>>>,
    /// Hands connections over to the next server.
    after: Option<mpsc::UnboundedSender<MovedConnection<Detached>>>,
    /// Set to serve Redis Cluster clients.
    cluster_mode: Option<ClusterMode>,
    /// See [`ServerState::has_full_order`].
    has_full_order: bool,
    /// The password and TLS settings that clients must satisfy.
    protection: Protection,
    /// The Unix socket for local operators, who need no login.
    local: Option<UnixListener>,
}

/// A running RESP server.
///
/// Dropping it closes all connections at once; [`RespServer::shutdown`] lets requests finish.
#[derive(Debug)]
pub struct RespServer {
    local_address: SocketAddr,
    stop: watch::Sender<Shutdown>,
    /// Closed when every task of the server has ended.
    ended: Mutex<Option<mpsc::Receiver<Infallible>>>,
    handle: Handle,
    shutdown_grace: Duration,
    /// The previous server, whose clients have not read all of its replies yet.
    before: Option<Box<RespServer>>,
    clients: Arc<Clients>,
    metrics: RespMetrics,
}

impl RespServer {
    /// Serves the clients of `listener` from `backend`, in tasks spread over the given runtimes.
    ///
    /// # Errors
    ///
    /// The operating system's error for the listener.
    ///
    /// # Panics
    ///
    /// If there are no runtimes.
    pub fn serve<B: Backend>(
        listener: TcpListener,
        backend: B,
        wiring: Wiring,
    ) -> io::Result<RespServer> {
        RespServer::serve_all(vec![listener], backend, wiring, Handover::default())
    }

    /// As [`RespServer::serve`], on several listeners; the first one determines the server's
    /// address.
    fn serve_all<B: Backend>(
        listeners: Vec<TcpListener>,
        backend: B,
        wiring: Wiring,
        handover: Handover,
    ) -> io::Result<RespServer> {
        let Wiring { options, handles, info, metrics, budget } = wiring;
        let handle = handles.first().expect("a server runs on at least one runtime").clone();
        for listener in &listeners {
            // Accepted connections inherit the buffer size.
            SockRef::from(listener).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        }
        let local_address =
            listeners.first().expect("a server has at least one listener").local_addr()?;
        let nonce: u64 = rand::random();
        let run_id = format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>());
        let shutdown_grace = options.shutdown_grace;
        let node = NodeId(info.facts().node_id);
        let cursors = Arc::new(Cursors::new(node, nonce, options.cursors_max));
        backend.share_positions(cursors.clone());
        let subscriptions = info.subscriptions();
        let Handover {
            clients, loading, before, after, cluster_mode: mode, protection, local, ..
        } = handover;
        let access = AccessControl::new(info.users(), protection.password.clone())
            .counting(metrics.anonymous.clone());
        let access = if loading.is_some() { access.while_starting() } else { access };
        let endpoint = OwnEndpoint { mode, local: local_address, info: info.clone() };
        let endpoint = Arc::new(endpoint);
        let notifications = Arc::<Hub>::default();
        clients.count_for(node);
        backend.answer_questions(Arc::new(QuestionResponder {
            notifications: notifications.clone(),
            subscriptions: subscriptions.clone(),
            endpoint: Arc::downgrade(&endpoint),
        }));
        let server = ServerState {
            has_full_order: handover.has_full_order,
            queue_memory: QueueMemory::new(&budget, &options),
            cursors,
            options,
            protection,
            access,
            refused_logins: LogLimit::default(),
            http_requests: LogLimit::default(),
            metrics: metrics.clone(),
            clients: clients.clone(),
            loading,
            slow_commands: SlowCommands::new(info.diagnosis()),
            info,
            start: ServerStart { started: Instant::now(), run_id },
            key_counter: Arc::default(),
            local_address,
            large_requests: Arc::new(LargeRequests::new(&budget)),
            budget,
            slow_requests: Arc::new(Semaphore::new(1)),
            subscriptions,
            notifications,
            endpoint,
            scripts: ScriptCache::new(uses_only_declared_keys),
            refused: Arc::new(RefusedConnections::new(handles.len())),
        };
        let context = Arc::new(ServerContext { backend, server });
        context.server.info.call_cursors().attach(context.clone(), handle.clone());
        let (stop, stopping) = watch::channel(Shutdown::Not);
        let (alive, ended) = mpsc::channel(1);
        let acceptor = Arc::new(Acceptor {
            context,
            handles,
            next: AtomicUsize::new(0),
            stopping,
            after,
            unauthenticated: Lobby::new(UNAUTHENTICATED_MAX, LOGIN_GRACE),
            surplus: Lobby::new(HANDSHAKES_MAX, HANDSHAKE_GRACE),
            alive,
        });
        for listener in listeners {
            let port = {
                let _on_runtime = handle.enter();
                Port::open(listener, "Redis clients")?
            };
            handle.spawn(acceptor.clone().accept(port));
        }
        if let Some(local) = local {
            let local = {
                let _on_runtime = handle.enter();
                local.set_nonblocking(true)?;
                tokio::net::UnixListener::from_std(local)?
            };
            handle.spawn(acceptor.clone().accept_local(local));
        }
        handle.spawn(acceptor.clone().watch());
        handle.spawn(notify(acceptor.context.clone(), acceptor.stopping.clone()));
        if let Some(before) = before {
            handle.spawn(acceptor.take_over(before));
        }
        let (ended, before) = (Mutex::new(Some(ended)), None);
        Ok(Self { local_address, stop, ended, handle, shutdown_grace, before, clients, metrics })
    }

    /// The address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.local_address
    }

    /// Returns a function that lists the server's clients, with the number of commands that each
    /// has sent so far.
    pub fn counter(&self) -> impl Fn() -> Vec<ClientCount> + Send + Sync + use<> {
        let clients = self.clients.clone();
        move || clients.counts()
    }

    /// Returns a function that counts the valid commands that have failed so far, by the kind of
    /// their error.
    pub fn refusal_counter(&self) -> impl Fn() -> Vec<(&'static str, u64)> + Send + Sync + use<> {
        let metrics = self.metrics.clone();
        move || metrics.refusals()
    }

    /// Hands all connections over to `next`. This server keeps running for those that cannot move
    /// yet.
    pub(super) fn succeeded_by(self, next: &mut RespServer) {
        self.stop.send_replace(Shutdown::Move);
        next.before = Some(Box::new(self));
    }

    /// Stops accepting clients and closes all connections. Requests are still executed for a
    /// moment, and then refused with an error that makes clients use another node. Connections are
    /// closed once all clients have had a second to see that error, or have left. Any that are
    /// still busy when `shutdown_grace` ends are closed too. Calling this again has no effect.
    pub async fn shutdown(&self) {
        let Some(mut ended) = self.ended.lock().take() else { return };
        if let Some(before) = &self.before {
            before.stop.send_replace(Shutdown::Now);
        }
        let (stop, grace) = (self.stop.clone(), self.shutdown_grace);
        // On the server's own runtime: the caller's may lack timers.
        let waiting = self.handle.spawn(async move {
            let begun = tokio::time::Instant::now();
            for (stage, end) in STAGES {
                stop.send_replace(stage);
                if timeout_at(begun + grace.mul_f64(end), ended.recv()).await.is_ok() {
                    stop.send_replace(Shutdown::Now);
                    return;
                }
            }
            tracing::warn!(?grace, "closing Redis connections with requests in flight");
            stop.send_replace(Shutdown::Now);
            ended.recv().await;
        });
        if let Err(error) = waiting.await {
            tracing::warn!(%error, "the RESP server's runtime ended before its connections");
        }
    }
}

/// Runs the feed of key changes as long as clients are served. Clients with caches rely on it
/// during a shutdown too.
async fn notify<B: Backend>(
    context: Arc<ServerContext<B>>,
    mut stopping: watch::Receiver<Shutdown>,
) {
    tokio::select! {
        () = serve_notifications(&context) => {}
        _ = stopping.wait_for(|stop| matches!(stop, Shutdown::Now | Shutdown::Move)) => {}
    }
}
