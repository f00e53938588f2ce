//! A listener with a limit on connections and on their idle time.

use flotilla_shard::long_wait::LongWait;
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
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};

use flotilla_router::sockets::Port;
use flotilla_router::tls::{Callers, Stream, Tls};

/// Connections open at once; more wait in the kernel's accept queue. A scraper, a few probes and a
/// few people need far fewer.
const CONNECTIONS_MAX: usize = 64;
/// How long a connection may be idle before it is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// A request of fewer bytes must arrive within [`SHORT_REQUEST_MAX`]. Else a few clients that send a byte now and then
/// would keep out all probes.
const SHORT_REQUEST_BYTES: usize = 16 << 10;
const SHORT_REQUEST_MAX: LongWait = LongWait::from_secs(10);

/// How long a sent response may stay unacknowledged before the system closes the connection.
#[cfg(target_os = "linux")]
const UNREAD_MAX: Duration = Duration::from_secs(60);

/// One or more listeners that accept [`LimitedStream`]s.
pub(super) struct LimitedListener {
    ports: Vec<Port>,
    tls: Tls,
    slots: Arc<Semaphore>,
}

impl LimitedListener {
    /// Takes sockets that listen already; at least one. Needs a tokio runtime.
    pub(super) fn new(
        listeners: Vec<std::net::TcpListener>,
        tls: Tls,
    ) -> io::Result<LimitedListener> {
        let ports = listeners.into_iter().map(|listener| Port::open(listener, "operators"));
        let ports = ports.collect::<io::Result<_>>()?;
        Ok(LimitedListener { ports, tls, slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)) })
    }
}

impl axum::serve::Listener for LimitedListener {
    type Io = LimitedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedStream, SocketAddr) {
        let slots = Arc::clone(&self.slots);
        let slot = slots.acquire_owned().await.expect("the semaphore is never closed");
        let accepting = self.ports.iter().map(|port| Box::pin(port.accept()));
        let ((stream, peer), ..) = select_all(accepting).await;
        #[cfg(target_os = "linux")]
        if let Err(error) = SockRef::from(&stream).set_tcp_user_timeout(Some(UNREAD_MAX)) {
            tracing::debug!(%error, "a connection to the admin port may outlive its client");
        }
        let idle = Box::pin(tokio::time::sleep(IDLE_MAX));
        let (tls, opened) = (self.tls.clone(), Arc::default());
        // The handshake is part of the first read, so that no client keeps others waiting.
        let opening = Box::pin(async move { tls.accept(stream, Callers::Clients).await });
        let stream = State::Opening(opening);
        (LimitedStream { stream, opened, request: None, idle, _slot: slot }, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.ports[0].local_addr()
    }
}

/// Who sends a request.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) address: SocketAddr,
    opened: Arc<Opened>,
}

/// What is known of a connection once its first byte has arrived.
#[derive(Debug, Default)]
struct Opened {
    is_encrypted: AtomicBool,
    /// The user whose certificate the client has shown.
    user: OnceLock<String>,
}

impl Caller {
    pub(super) fn is_encrypted(&self) -> bool {
        self.opened.is_encrypted.load(Relaxed)
    }

    /// The user whose certificate was shown.
    pub(super) fn user(&self) -> Option<&str> {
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
    /// The handshake has failed. Writing goes on for a moment.
    Failed,
}

/// A connection whose reads fail after [`IDLE_MAX`] without data.
pub(super) struct LimitedStream {
    stream: State,
    opened: Arc<Opened>,
    /// When the present request began, and its bytes so far.
    request: Option<(Instant, usize)>,
    idle: Pin<Box<Sleep>>,
    _slot: OwnedSemaphorePermit,
}

impl LimitedStream {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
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

    /// Counts received bytes of the present request; an error if too few arrive.
    fn note_received(&mut self, bytes: usize) -> io::Result<()> {
        let (begun, received) = self.request.get_or_insert_with(|| (Instant::now(), 0));
        *received += bytes;
        match *received < SHORT_REQUEST_BYTES && begun.elapsed() > SHORT_REQUEST_MAX.get() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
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
        let read = this.poll_stream(context, |stream, context| stream.poll_read(context, buffer));
        if let Poll::Ready(result) = read {
            this.idle.as_mut().reset(Instant::now() + IDLE_MAX);
            let bytes = buffer.filled().len() - before;
            return Poll::Ready(result.and_then(|()| this.note_received(bytes)));
        }
        match this.idle.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // The response: the next bytes are those of another request.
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
