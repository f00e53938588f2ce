//! A listener with limits on connections, on their idle time, and on what they send before a login.
//!
//! A new connection starts in a [`Lobby`] of unauthenticated connections, where newer ones can
//! displace it, so that a health probe always gets in. It leaves the lobby with its first permitted
//! request. If there are too many authenticated connections, it is served from the lobby.

use flotilla_shard::process::long_wait::LongWait;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use futures_util::future::select_all;
use parking_lot::Mutex;
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};

use flotilla_router::transport::lobby::{Displaced, Lobby, Seat};
use flotilla_router::transport::sockets::Port;
use flotilla_router::transport::tls::{Callers, Stream, Tls};

/// Maximum number of unauthenticated connections, including health probes. `UNAUTHENTICATED_GRACE` is the
/// least time that each keeps its place while others wait. At this rate a probe behind a thousand
/// connections in the kernel's accept queue gets in within half a second.
const UNAUTHENTICATED_MAX: usize = 128;
const UNAUTHENTICATED_GRACE: Duration = Duration::from_millis(50);
/// Maximum number of authenticated connections that are safe from displacement. A scraper and a few
/// people need far fewer.
const OPERATORS_MAX: usize = 64;
/// Maximum bytes read of a request before authentication: enough for its request line and headers,
/// including browser cookies.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// How long a connection may be idle before it is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// How long a new connection may take to begin its first request, including the TLS handshake.
const FIRST_REQUEST_MAX: LongWait = LongWait::from_secs(10);

/// A request of fewer bytes must arrive within [`SHORT_REQUEST_MAX`]. Otherwise a client that
/// trickles single bytes would never count as idle.
const SHORT_REQUEST_BYTES: usize = 16 << 10;
const SHORT_REQUEST_MAX: LongWait = LongWait::from_secs(10);

/// How long a sent response may stay unacknowledged before the system closes the connection.
#[cfg(target_os = "linux")]
const UNREAD_MAX: Duration = Duration::from_secs(60);

/// One or more listeners that accept [`LimitedStream`]s.
pub(crate) struct LimitedListener {
    ports: Vec<Port>,
    tls: Tls,
    strangers: Lobby,
    operators: Arc<Semaphore>,
}

impl LimitedListener {
    /// Takes at least one socket that is already listening. Needs a tokio runtime.
    pub(crate) fn new(
        listeners: Vec<std::net::TcpListener>,
        tls: Tls,
    ) -> io::Result<LimitedListener> {
        let ports = listeners.into_iter().map(|listener| Port::open(listener, "operators"));
        let ports = ports.collect::<io::Result<_>>()?;
        let strangers = Lobby::new(UNAUTHENTICATED_MAX, UNAUTHENTICATED_GRACE);
        Ok(LimitedListener {
            ports,
            tls,
            strangers,
            operators: Arc::new(Semaphore::new(OPERATORS_MAX)),
        })
    }
}

impl axum::serve::Listener for LimitedListener {
    type Io = LimitedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedStream, SocketAddr) {
        let accepting = self.ports.iter().map(|port| Box::pin(port.accept()));
        let ((stream, peer), ..) = select_all(accepting).await;
        let (seat, displaced) = self.strangers.admit(peer).await;
        #[cfg(target_os = "linux")]
        if let Err(error) = SockRef::from(&stream).set_tcp_user_timeout(Some(UNREAD_MAX)) {
            tracing::debug!(%error, "a connection to the admin port may outlive its client");
        }
        let idle = Box::pin(tokio::time::sleep(FIRST_REQUEST_MAX.get()));
        let opened = Arc::new(ConnectionState {
            is_encrypted: AtomicBool::new(false),
            user: OnceLock::new(),
            has_logged_in: AtomicBool::new(false),
            place: Mutex::new(ConnectionPool::Lobby(seat)),
            operators: self.operators.clone(),
        });
        let (tls, shared) = (self.tls.clone(), opened.clone());
        // The TLS handshake runs as part of the first read, so that a slow client does not block
        // the accept loop.
        let opening = Box::pin(async move {
            stream.peek(&mut [0]).await?;
            if let ConnectionPool::Lobby(seat) = &mut *shared.place.lock() {
                seat.note_spoken();
            }
            tls.accept(stream, Callers::Clients).await
        });
        let stream = State::Opening(opening);
        (LimitedStream { stream, opened, request: None, idle, displaced }, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.ports[0].local_addr()
    }
}

/// The client that sends a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    opened: Arc<ConnectionState>,
}

/// The state that a connection shares with the guard middleware.
#[derive(Debug)]
struct ConnectionState {
    is_encrypted: AtomicBool,
    /// The user whose certificate the client has shown.
    user: OnceLock<String>,
    has_logged_in: AtomicBool,
    place: Mutex<ConnectionPool>,
    operators: Arc<Semaphore>,
}

/// The limit towards which a connection counts.
#[derive(Debug)]
enum ConnectionPool {
    Lobby(Seat),
    Operators { _permit: OwnedSemaphorePermit },
}

impl Caller {
    /// Records that a request was permitted: the connection may send long bodies, and leaves the lobby if it can.
    pub(crate) fn admit(&self) {
        self.opened.has_logged_in.store(true, Relaxed);
        let mut place = self.opened.place.lock();
        if matches!(*place, ConnectionPool::Lobby(_))
            && let Ok(_permit) = self.opened.operators.clone().try_acquire_owned()
        {
            *place = ConnectionPool::Operators { _permit };
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.opened.is_encrypted.load(Relaxed)
    }

    /// The user whose certificate was shown.
    pub(crate) fn user(&self) -> Option<&str> {
        self.opened.user.get().map(String::as_str)
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Caller {
        Caller { address: *stream.remote_addr(), opened: stream.io().opened.clone() }
    }
}

enum State {
    Opening(Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>),
    Open(Stream),
    /// The TLS handshake has failed, or the client stayed silent. The server may still try to write for a moment.
    Failed,
}

/// A connection whose reads fail after [`IDLE_MAX`] without data.
pub(crate) struct LimitedStream {
    stream: State,
    opened: Arc<ConnectionState>,
    /// When the current request began, and its bytes so far.
    request: Option<(Instant, usize)>,
    idle: Pin<Box<Sleep>>,
    displaced: Displaced,
}

impl LimitedStream {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        if Pin::new(&mut self.displaced).poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if let State::Opening(opening) = &mut self.stream {
            let opened = ready!(opening.as_mut().poll(context));
            // A future must not be polled again after its end.
            self.stream = State::Failed;
            let stream = opened?;
            self.opened.is_encrypted.store(stream.is_encrypted(), Relaxed);
            if let Some(user) = stream.user() {
                self.opened.user.get_or_init(|| user.to_owned());
            }
            self.stream = State::Open(stream);
        }
        Poll::Ready(match &mut self.stream {
            State::Open(stream) => Ok(Pin::new(stream)),
            State::Opening(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    /// Counts received bytes of the current request. Fails if they arrive too slowly.
    fn note_received(&mut self, bytes: usize) -> io::Result<()> {
        let (begun, received) = self.request.get_or_insert_with(|| (Instant::now(), 0));
        *received += bytes;
        match *received < SHORT_REQUEST_BYTES && begun.elapsed() > SHORT_REQUEST_MAX.get() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }

    /// Reads into `buffer`; before a login only up to [`HEAD_BYTES_MAX`] of the present request.
    fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.opened.has_logged_in.load(Relaxed) {
            return self.poll_stream(context, |stream, context| stream.poll_read(context, buffer));
        }
        let left = HEAD_BYTES_MAX.saturating_sub(self.request.map_or(0, |(_, bytes)| bytes));
        if left == 0 {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let room = left.min(buffer.remaining());
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        ready!(self.poll_stream(context, |stream, context| stream.poll_read(context, &mut part)))?;
        let bytes = part.filled().len();
        buffer.advance(bytes);
        Poll::Ready(Ok(()))
    }

    fn poll_stream<T>(
        &mut self,
        context: &mut Context<'_>,
        call: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let stream = ready!(self.poll_open(context))?;
        call(stream, context)
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        if let Poll::Ready(result) = this.poll_bytes(context, buffer) {
            this.idle.as_mut().reset(Instant::now() + IDLE_MAX);
            let bytes = buffer.filled().len() - before;
            return Poll::Ready(result.and_then(|()| this.note_received(bytes)));
        }
        ready!(this.idle.as_mut().poll(context));
        // The server flushes a connection before it drops it, which would wait for the opening without a limit.
        if matches!(this.stream, State::Opening(_)) {
            this.stream = State::Failed;
        }
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // Writing the response ends the request: the next bytes read belong to a new one.
        this.request = None;
        this.poll_stream(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.request = None;
        this.poll_stream(context, |stream, context| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_stream(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_stream(context, |stream, context| stream.poll_shutdown(context))
    }
}
