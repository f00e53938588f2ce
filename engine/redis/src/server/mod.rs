//! Accepts clients, spreads them over the lanes, and closes their connections when the node stops.
//!
//! While a node starts, its [`loading`] server asks clients to retry; when the data is open, the
//! next server takes over its listeners and connections.
//!
//! `start` starts the server of an engine, `loading` that of a node that is not ready, `refusals` answers clients that are
//! not served, and `dead_peers` detects clients whose machine is gone.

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
use crate::clients::{Client, ClientCount, Clients};
use crate::commands::declared_keys::uses_only_declared_keys;
use crate::commands::serve_notifications;
use crate::connection::{Connection, MovedConnection, Shutdown};
use crate::context::{ServerContext, ServerState};
use crate::cursor::Cursors;
use crate::flow_control::large_requests::LargeRequests;
use crate::flow_control::throttle::RefusedConnections;
use crate::info::{ServerInfo, ServerStart};
use crate::lua::cache::ScriptCache;
use crate::metrics::RespMetrics;
use crate::node_questions::{ClusterMode, OwnEndpoint, QuestionResponder};
use crate::notifications::hub::Hub;
use crate::options::{KEEPALIVE_IDLE, LOGIN_GRACE, LOGIN_TIME, RespOptions, UNAUTHENTICATED_MAX};
use flotilla_router::log_limit::LogLimit;
use flotilla_router::transport::access::Protection;
use flotilla_router::transport::lobby::{Lobby, Seat};
use flotilla_router::transport::sockets::Port;
use flotilla_router::transport::tls::{Callers, Detached, Stream};
use flotilla_shard::{Budget, NodeId};
use parking_lot::Mutex;
use prometheus::IntGauge;
use refusals::{HANDSHAKE_GRACE, HANDSHAKES_MAX, PLAIN_REFUSED, TOO_MANY, refuse, refuse_surplus};
use socket2::{SockRef, TcpKeepalive};
use std::convert::Infallible;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout_at};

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
        let Handover { clients, loading, before, after, cluster_mode: mode, protection, local } =
            handover;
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

/// Detects a vanished client machine after about two minutes.
fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(Duration::from_secs(15))
        .with_retries(4)
}

/// True once a stopping server opens no more connections.
fn is_over(stop: &Shutdown) -> bool {
    matches!(stop, Shutdown::Closing | Shutdown::Last | Shutdown::Now)
}

/// Completes the TLS handshake of a new connection, if the server has certificates. The client's
/// first byte shows whether it speaks TLS.
async fn open(
    stream: TcpStream,
    server: &ServerState,
    client: &Client,
    lobby_seat: Option<&mut Seat>,
    stopping: &mut watch::Receiver<Shutdown>,
) -> io::Result<Stream> {
    let stream = tokio::net::TcpStream::from_std(stream)?;
    let tls = &server.protection.tls;
    if !tls.is_on() {
        return Ok(Stream::Plain(stream));
    }
    let stops = || io::Error::other("the server stops");
    // When the server stops, stop waiting for the first byte: serve the client in plain text where
    // that is permitted.
    let is_due = |stop: &Shutdown| {
        is_over(stop) || !tls.is_required() && !matches!(stop, Shutdown::Not | Shutdown::Move)
    };
    let is_limited = server.access.needs_login() || tls.is_required();
    let begun = tokio::select! {
        begun = tls.is_called(&stream) => begun?,
        () = client.killed() => return Err(io::ErrorKind::ConnectionAborted.into()),
        () = sleep(LOGIN_TIME.get()), if is_limited => return Err(io::ErrorKind::TimedOut.into()),
        _ = stopping.wait_for(is_due) => match tls.is_required() {
            true => return Err(stops()),
            false => false,
        },
    };
    if begun {
        lobby_seat.into_iter().for_each(Seat::note_spoken);
        return tokio::select! {
            opened = tls.shake_hands(stream, Callers::Clients) => opened,
            () = client.killed() => Err(io::ErrorKind::ConnectionAborted.into()),
            _ = stopping.wait_for(is_over) => Err(stops()),
        };
    }
    if tls.is_required() {
        tokio::select! {
            () = refuse(Stream::Plain(stream), PLAIN_REFUSED) => {}
            () = client.killed() => {}
        }
        return Err(io::Error::other("the client sends plain text"));
    }
    Ok(Stream::Plain(stream))
}

/// Counts a connection in a gauge until the guard is dropped.
struct GaugeGuard(IntGauge);

impl GaugeGuard {
    /// Counts `stream` if it has no TLS.
    fn plain(stream: &Stream, server: &ServerState) -> Option<GaugeGuard> {
        let gauge = &server.metrics.plain;
        (!stream.is_encrypted()).then(|| {
            gauge.inc();
            GaugeGuard(gauge.clone())
        })
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Accepts clients and starts their tasks.
struct Acceptor<B> {
    context: Arc<ServerContext<B>>,
    handles: Vec<Handle>,
    /// Number of clients so far, to spread them over the runtimes.
    next: AtomicUsize,
    stopping: watch::Receiver<Shutdown>,
    after: Option<mpsc::UnboundedSender<MovedConnection<Detached>>>,
    /// The clients that have not logged in.
    unauthenticated: Lobby,
    /// The clients beyond the connection limit that are getting their refusal over TLS.
    surplus: Lobby,
    /// Held by every task: when the last is dropped, all have ended.
    alive: mpsc::Sender<Infallible>,
}

impl<B: Backend> Acceptor<B> {
    async fn accept(self: Arc<Self>, port: Port) {
        let mut stopping = self.stopping.clone();
        loop {
            let (stream, address) = tokio::select! {
                arrived = port.accept() => arrived,
                changed = stopping.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
            };
            // While this waits, further clients stay in the kernel's accept queue.
            let has_room = self.make_room().await;
            match stream.into_std() {
                Ok(stream) if has_room => self.admit(stream, address),
                Ok(stream) => self.refuse(stream, address).await,
                Err(error) => tracing::warn!(%error, "a Redis client was closed when it connected"),
            }
        }
        if *stopping.borrow() != Shutdown::Soon {
            return;
        }
        // Drain the clients that the kernel has already accepted, since closing the listener would
        // reset them. Once the listener is closed, the kernel refuses new clients.
        let Ok(listener) = port.into_std() else { return };
        while let Ok((stream, address)) = listener.accept() {
            match self.is_full() {
                true => self.refuse(stream, address).await,
                false => self.admit(stream, address),
            }
        }
    }

    /// Accepts local operators on the Unix socket.
    async fn accept_local(self: Arc<Self>, listener: tokio::net::UnixListener) {
        let mut stopping = self.stopping.clone();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                _ = stopping.changed() => return,
            };
            let stream = accepted.and_then(|(stream, _)| stream.into_std());
            match stream {
                Ok(stream) => self.admit_local(stream),
                // Perhaps there are no file descriptors left.
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    fn admit_local(&self, stream: UnixStream) {
        // A connected Unix socket is read and written like a TCP socket.
        let stream = TcpStream::from(OwnedFd::from(stream));
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        let client = self.context.server.clients.enter(nowhere, nowhere);
        self.spawn(nowhere, move |context, stopping| async move {
            let stream = Stream::Plain(tokio::net::TcpStream::from_std(stream)?);
            Ok(Connection::new(context, stream, client).of_administrator().run(stopping).await)
        });
    }

    /// Frees a slot for a new client, if necessary by evicting an unauthenticated one. Returns
    /// false if the server is still full.
    async fn make_room(&self) -> bool {
        self.unauthenticated.make_room(|| self.is_full()).await
    }

    fn is_full(&self) -> bool {
        self.context.server.clients.len() >= self.context.server.options.connections_max
    }

    /// Tells a client that the connection limit is reached, and closes its connection.
    async fn refuse(&self, mut stream: TcpStream, address: SocketAddr) {
        let server = &self.context.server;
        server.metrics.connections_accepted.inc();
        server.metrics.connections_refused.inc();
        if !server.protection.tls.is_on() {
            // Written without waiting, as in Redis. The client may be gone.
            let _ = stream.set_nonblocking(true).and_then(|()| stream.write_all(TOO_MANY));
            return;
        }
        let (seat, displaced) = self.surplus.admit(address).await;
        self.spawn(address, move |context, mut stopping| async move {
            let _seat = seat;
            stream.set_nonblocking(true)?;
            let stream = tokio::net::TcpStream::from_std(stream)?;
            tokio::select! {
                biased;
                refused = refuse_surplus(stream, &context.server.protection.tls) => refused?,
                _ = displaced => {}
                _ = stopping.wait_for(is_over) => {}
            }
            Ok(None)
        });
    }

    /// Serves the clients of the previous server.
    async fn take_over(
        self: Arc<Self>,
        mut before: mpsc::UnboundedReceiver<MovedConnection<Detached>>,
    ) {
        let mut stopping = self.stopping.clone();
        loop {
            let moved = tokio::select! {
                moved = before.recv() => moved,
                _ = stopping.changed() => return,
            };
            let Some(moved) = moved else { return };
            self.context.server.clients.enter_again(moved.client().clone());
            self.spawn(moved.client().address, move |context, stopping| async move {
                let moved = moved.try_map(Detached::attach)?;
                let _plain = GaugeGuard::plain(&moved.stream, &context.server);
                Ok(Connection::resume(context, moved).run(stopping).await)
            });
        }
    }

    /// Runs the background work until the server stops: detecting vanished clients, measuring the
    /// command rate, and reporting changes of users.
    async fn watch(self: Arc<Self>) {
        let mut stopping = self.stopping.clone();
        tokio::select! {
            () = dead_peers::watch(self.context.server.clients.clone()) => {}
            () = self.context.server.metrics.measure() => {}
            () = self.watch_users() => {}
            _ = stopping.changed() => {}
        }
    }

    /// Wakes all connections whenever the users change.
    async fn watch_users(&self) {
        let mut changes = self.context.server.access.list().subscribe();
        while changes.changed().await.is_ok() {
            self.context.server.clients.call_all();
        }
    }

    /// Starts to serve a client that is within the connection limit.
    fn admit(&self, stream: TcpStream, address: SocketAddr) {
        match catch_unwind(AssertUnwindSafe(|| self.set_up_connection(stream, address))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::debug!(%address, %error, "cannot serve a new Redis connection");
            }
            // One panic must not stop the accept loop.
            Err(_) => tracing::error!(%address, "accepting a Redis client panicked"),
        }
    }

    fn set_up_connection(&self, stream: TcpStream, address: SocketAddr) -> io::Result<()> {
        let server = &self.context.server;
        server.metrics.connections_accepted.inc();
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&keepalive())?;
        // Register the client before spawning its task, so that it counts towards the connection
        // limit when the next client is accepted.
        let client = server.clients.enter(address, stream.local_addr()?);
        let mut lobby_seat = server.access.needs_login().then(|| {
            let client = client.clone();
            self.unauthenticated.enter(address, move || client.kill())
        });
        self.spawn(address, move |context, mut stopping| async move {
            match open(stream, &context.server, &client, lobby_seat.as_mut(), &mut stopping).await {
                Ok(stream) => {
                    let user = stream.user().map(str::to_owned);
                    let _plain = GaugeGuard::plain(&stream, &context.server);
                    let connection =
                        Connection::new(context, stream, client).with_lobby_seat(lobby_seat);
                    Ok(connection.of_user(user).run(stopping).await)
                }
                Err(error) => {
                    context.server.clients.leave(client.id);
                    Err(error)
                }
            }
        });
        Ok(())
    }

    /// Serves a client on the next runtime, which then owns the socket.
    fn spawn<F>(
        &self,
        address: SocketAddr,
        serve: impl FnOnce(Arc<ServerContext<B>>, watch::Receiver<Shutdown>) -> F,
    ) where
        F: Future<Output = io::Result<Option<MovedConnection<Stream>>>> + Send + 'static,
    {
        let handle = &self.handles[self.next.fetch_add(1, Ordering::Relaxed) % self.handles.len()];
        let (alive, after) = (self.alive.clone(), self.after.clone());
        let serving = serve(self.context.clone(), self.stopping.clone());
        handle.spawn(async move {
            let _alive = alive;
            let moved = match serving.await {
                Ok(Some(moved)) => moved.try_map(Stream::detach),
                Ok(None) => return,
                Err(error) => Err(error),
            };
            match (moved, after) {
                // Sending fails if the next server has already stopped; the connection is then
                // closed.
                (Ok(moved), Some(after)) => drop(after.send(moved)),
                (Ok(_), None) => {}
                (Err(error), _) => {
                    tracing::debug!(%address, %error, "cannot hand over a Redis connection");
                }
            }
        });
    }
}
