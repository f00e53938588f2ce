//! Accepts clients within the connection limit, completes their TLS handshakes, and starts their tasks.

use super::dead_peers;
use super::refusals::{PLAIN_REFUSED, TOO_MANY, refuse, refuse_surplus};
use crate::backend::Backend;
use crate::clients::Client;
use crate::connection::{Connection, MovedConnection, Shutdown};
use crate::context::{ServerContext, ServerState};
use crate::options::{KEEPALIVE_IDLE, LOGIN_TIME};
use flotilla_router::transport::lobby::{Lobby, Seat};
use flotilla_router::transport::sockets::Port;
use flotilla_router::transport::tls::{Callers, Detached, Stream};
use prometheus::IntGauge;
use socket2::{SockRef, TcpKeepalive};
use std::convert::Infallible;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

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
pub(super) struct Acceptor<B> {
    pub(super) context: Arc<ServerContext<B>>,
    pub(super) handles: Vec<Handle>,
    /// Number of clients so far, to spread them over the runtimes.
    pub(super) next: AtomicUsize,
    pub(super) stopping: watch::Receiver<Shutdown>,
    pub(super) after: Option<mpsc::UnboundedSender<MovedConnection<Detached>>>,
    /// The clients that have not logged in.
    pub(super) unauthenticated: Lobby,
    /// The clients beyond the connection limit that are getting their refusal over TLS.
    pub(super) surplus: Lobby,
    /// Held by every task: when the last is dropped, all have ended.
    pub(super) alive: mpsc::Sender<Infallible>,
}

impl<B: Backend> Acceptor<B> {
    pub(super) async fn accept(self: Arc<Self>, port: Port) {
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
    pub(super) async fn accept_local(self: Arc<Self>, listener: tokio::net::UnixListener) {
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
    pub(super) async fn take_over(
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
    pub(super) async fn watch(self: Arc<Self>) {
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
