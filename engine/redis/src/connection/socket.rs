//! The interface between a connection and its stream.

use flotilla_router::transport::tls::Stream;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// A stream that can detect whether a slow client reads at all.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {
    /// Writes as many bytes as the kernel accepts now.
    ///
    /// The kernel reports a socket as writable only when a third of its send buffer is free. That
    /// buffer grows to 4 MiB, so a client that reads 400 KB/s seems to read nothing for three
    /// seconds at a time.
    ///
    /// # Errors
    ///
    /// The error of the system call; [`io::ErrorKind::WouldBlock`] if the kernel accepts no bytes.
    fn write_now(&mut self, bytes: &[u8]) -> io::Result<usize>;

    /// True if the stream must be shut down explicitly: a TLS peer treats a close without
    /// `close_notify` as a truncation attack.
    fn needs_farewell(&self) -> bool {
        false
    }
}

impl Socket for Stream {
    #[cfg(target_os = "linux")]
    fn write_now(&mut self, bytes: &[u8]) -> io::Result<usize> {
        use rustix::net::{SendFlags, send};
        match self {
            Stream::Plain(stream) => {
                Ok(send(&*stream, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
            }
            // Bypassing TLS is impossible: its session has already buffered some of the bytes.
            Stream::Encrypted(_) => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn write_now(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn needs_farewell(&self) -> bool {
        self.is_encrypted()
    }
}

/// This stream always reports free space.
#[cfg(test)]
impl Socket for tokio::io::DuplexStream {
    fn write_now(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}
