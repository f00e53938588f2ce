//! One connection, in plain text or with a TLS session.
//!
//! A connection may move to another runtime: see [`Detached`].

use super::algorithms::{UNSUPPORTED_SIGNATURE, is_unsupported_signature};
use super::nodes;
use super::users::ClientVerifier;
use flotilla_shard::NodeId;
use rustls::CertificateError;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, tcp};
use tokio_rustls::TlsStream;

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// Without encryption.
    Plain(TcpStream),
    /// With a TLS session.
    Encrypted(Box<Session>),
}

/// A TLS session and its socket.
#[derive(Debug)]
pub struct Session {
    tls: TlsStream<Socket>,
    /// The node to which the peer's certificate is bound. `None` if it is valid for any node.
    node: Option<NodeId>,
    /// The user that the client's certificate names, if any.
    user: Option<String>,
}

/// A socket that can be temporarily detached from its TLS session, to move it to another runtime.
#[derive(Debug)]
pub struct Socket(Option<TcpStream>);

const ATTACHED: &str = "a socket is missing only while it moves";

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Socket {
        Socket(Some(stream))
    }
}

impl Socket {
    fn tcp(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(self.0.as_mut().expect(ATTACHED))
    }
}

impl Session {
    pub(super) fn new(tls: TlsStream<Socket>, cluster: &str) -> Session {
        let certificates = tls.get_ref().1.peer_certificates();
        let node = certificates.and_then(|chain| nodes::node_of(chain.first()?, cluster));
        let node = node.map(NodeId);
        Session { tls, node, user: None }
    }

    /// Records the user that the client's certificate names, if any.
    pub(super) fn find_user(&mut self, guests: &ClientVerifier) {
        let chain = self.tls.get_ref().1.peer_certificates();
        self.user = chain.and_then(|chain| guests.user_of(chain));
    }
}

impl From<Session> for Stream {
    fn from(session: Session) -> Stream {
        Stream::Encrypted(Box::new(session))
    }
}

impl Stream {
    /// The socket.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Encrypted(session) => session.tls.get_ref().0.0.as_ref().expect(ATTACHED),
        }
    }

    /// True if there is a TLS session.
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Stream::Encrypted(_))
    }

    /// The node to which the peer's certificate is bound. `None` if it is not bound to one node, or
    /// there is no certificate.
    pub fn certified(&self) -> Option<NodeId> {
        match self {
            Stream::Plain(_) => None,
            Stream::Encrypted(session) => session.node,
        }
    }

    /// The user whose certificate the client has presented.
    pub fn user(&self) -> Option<&str> {
        match self {
            Stream::Plain(_) => None,
            Stream::Encrypted(session) => session.user.as_deref(),
        }
    }

    /// False if the other side's certificate is for another node than `node`.
    pub fn is_for(&self, node: NodeId) -> bool {
        self.certified().is_none_or(|certified| certified == node)
    }

    /// Splits the connection into its two directions, which can be used concurrently.
    pub fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        match self {
            Stream::Plain(stream) => {
                let (read, write) = stream.split();
                (ReadHalf::Plain(read), WriteHalf::Plain(write))
            }
            Stream::Encrypted(session) => {
                let (read, write) = tokio::io::split(&mut session.tls);
                (ReadHalf::Encrypted(read), WriteHalf::Encrypted(write))
            }
        }
    }

    /// Removes the connection from the present runtime.
    ///
    /// # Errors
    ///
    /// The operating system's error.
    pub fn detach(self) -> io::Result<Detached> {
        match self {
            Stream::Plain(stream) => Ok(Detached { socket: stream.into_std()?, session: None }),
            Stream::Encrypted(mut session) => {
                let stream = session.tls.get_mut().0.0.take().expect(ATTACHED);
                Ok(Detached { socket: stream.into_std()?, session: Some(session) })
            }
        }
    }
}

/// A connection that is detached from its runtime, to be attached to another.
#[derive(Debug)]
pub struct Detached {
    socket: std::net::TcpStream,
    session: Option<Box<Session>>,
}

impl Detached {
    /// Continues the connection in the present runtime.
    ///
    /// # Errors
    ///
    /// The operating system's error.
    pub fn attach(self) -> io::Result<Stream> {
        let stream = TcpStream::from_std(self.socket)?;
        Ok(match self.session {
            None => Stream::Plain(stream),
            Some(mut session) => {
                session.tls.get_mut().0.0 = Some(stream);
                Stream::Encrypted(session)
            }
        })
    }
}

/// The receiving direction of a connection.
#[derive(Debug)]
pub enum ReadHalf<'a> {
    /// Without encryption.
    Plain(tcp::ReadHalf<'a>),
    /// With a TLS session.
    Encrypted(tokio::io::ReadHalf<&'a mut TlsStream<Socket>>),
}

/// The sending direction of a connection.
#[derive(Debug)]
pub enum WriteHalf<'a> {
    /// Without encryption.
    Plain(tcp::WriteHalf<'a>),
    /// With a TLS session.
    Encrypted(tokio::io::WriteHalf<&'a mut TlsStream<Socket>>),
}

impl WriteHalf<'_> {
    /// Sends as many bytes as possible without waiting.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if there is no room; otherwise the operating system's error.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let half = match self {
            WriteHalf::Plain(half) => return half.try_write(bytes),
            WriteHalf::Encrypted(half) => half,
        };
        let mut context = Context::from_waker(Waker::noop());
        match Pin::new(half).poll_write(&mut context, bytes) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

/// Delegates a call to the underlying plain or encrypted stream.
macro_rules! pass_on {
    ($this:expr, $plain:path, $encrypted:path, $stream:ident => $call:expr) => {
        match $this.get_mut() {
            $plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            $encrypted($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
        }
    };
}

macro_rules! writes {
    ($kind:ty, $plain:path, $encrypted:path) => {
        impl AsyncWrite for $kind {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                pass_on!(self, $plain, $encrypted, stream => stream.poll_write(context, bytes))
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                pass_on!(self, $plain, $encrypted, stream => stream.poll_write_vectored(context, slices))
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                pass_on!(self, $plain, $encrypted, stream => stream.poll_flush(context))
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                pass_on!(self, $plain, $encrypted, stream => stream.poll_shutdown(context))
            }
        }
    };
}

macro_rules! reads {
    ($kind:ty, $plain:path, $encrypted:path) => {
        impl AsyncRead for $kind {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                pass_on!(self, $plain, $encrypted, stream => stream.poll_read(context, buffer))
            }
        }
    };
}

reads!(Stream, Stream::Plain, Stream::Encrypted);
writes!(Stream, Stream::Plain, Stream::Encrypted);
reads!(ReadHalf<'_>, ReadHalf::Plain, ReadHalf::Encrypted);
writes!(WriteHalf<'_>, WriteHalf::Plain, WriteHalf::Encrypted);

impl AsyncRead for Session {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tls).poll_read(context, buffer).map_err(explain)
    }
}

impl AsyncWrite for Session {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().tls).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().tls).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tls).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut tls = Pin::new(&mut self.get_mut().tls);
        // Flush the data that the TLS session still buffers first.
        ready!(tls.as_mut().poll_flush(context))?;
        tls.poll_shutdown(context)
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().tcp().poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().tcp().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().tcp().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().tcp().poll_shutdown(context)
    }
}

/// Adds advice for the operator to a TLS error. Other errors are returned unchanged.
pub fn explain(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        // Drop the text from rustls: it warns of truncation attacks, which the node's protocols
        // detect themselves.
        return io::ErrorKind::UnexpectedEof.into();
    }
    let found = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let advice = match found {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the certificate is of another authority than those in ca.crt"
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForName)) => {
            "the certificate is for another cluster"
        }
        Some(rustls::Error::AlertReceived(_)) => {
            "the other side refuses this one's certificate: is it of the same cluster and authority, and still valid?"
        }
        Some(rustls::Error::InvalidMessage(_)) => "the other side does not speak TLS",
        Some(found) if is_unsupported_signature(found) => {
            return io::Error::new(error.kind(), UNSUPPORTED_SIGNATURE);
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{advice} ({error})"))
}
