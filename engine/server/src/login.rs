//! Credentials for programs that connect to nodes: the certificate authorities and the password
//! that the user has given.
//!
//! A program logs in once, for all of its connections to nodes.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flotilla_engine::host::protection;
use flotilla_router::transport::{sockets, tls};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::process::Failure;

/// The default user name.
pub const USER: &str = "default";

static LOGIN: OnceLock<Login> = OnceLock::new();

#[derive(Default)]
struct Login {
    tls: Option<Arc<ClientConfig>>,
    user: Option<String>,
    password: Option<Vec<u8>>,
}

/// Uses TLS with the authorities in the folder `certs`, and the first password in `password_file`, for all later
/// connections of this process. Only the first call counts.
///
/// # Errors
///
/// If a file cannot be read.
pub fn log_in(certs: Option<&Path>, password_file: Option<&Path>) -> Result<(), Failure> {
    log_in_as(None, certs, password_file)
}

/// As [`log_in`], but as another user than [`USER`].
///
/// # Errors
///
/// As [`log_in`].
pub fn log_in_as(
    user: Option<String>,
    certs: Option<&Path>,
    password_file: Option<&Path>,
) -> Result<(), Failure> {
    let trust = |folder: &Path| {
        let contents = protection::of_client(folder)?;
        tls::client_with(&contents).map_err(|error| protection::explain(folder, &error))
    };
    let tls = certs.map(trust).transpose().map_err(Failure::usage)?;
    let read = |file: &Path| {
        let lines = protection::password_lines(file).map_err(|error| {
            Failure::usage(format!("cannot read the password in {}: {error}", file.display()))
        })?;
        Ok(lines.into_iter().next())
    };
    let password = password_file.map(read).transpose()?.flatten();
    LOGIN.get_or_init(|| Login { tls, user, password });
    Ok(())
}

/// The secret in a file, with which backups and exports are encrypted.
///
/// # Errors
///
/// If the file cannot be read, is empty, or is world-readable.
pub fn secret(file: &Path) -> Result<Vec<u8>, Failure> {
    let cannot =
        |error| Failure::usage(format!("cannot read the secret in {}: {error}", file.display()));
    protection::secret(file).map_err(cannot)
}

/// The name of the user.
pub fn user() -> &'static str {
    LOGIN.get().and_then(|login| login.user.as_deref()).unwrap_or(USER)
}

/// The password, if one was given.
pub fn password() -> Option<&'static [u8]> {
    LOGIN.get()?.password.as_deref()
}

/// A blocking connection to a node.
#[derive(Debug)]
pub enum NodeStream {
    /// Without encryption.
    Plain(TcpStream),
    /// With a TLS session.
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl NodeStream {
    /// Connects to the node at `address`, with TLS if [`log_in`] was given certificates.
    ///
    /// # Errors
    ///
    /// As [`sockets::connect`]. A wrong certificate is reported by the first read or write.
    pub fn connect(address: &str, timeout: Duration) -> io::Result<NodeStream> {
        let stream = sockets::connect(address, timeout)?;
        let Some(config) = LOGIN.get().and_then(|login| login.tls.clone()) else {
            return Ok(NodeStream::Plain(stream));
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let session = ClientConnection::new(config, host).map_err(io::Error::other)?;
        Ok(NodeStream::Encrypted(Box::new(StreamOwned::new(session, stream))))
    }

    /// The socket, to set its timeouts.
    pub fn socket(&self) -> &TcpStream {
        match self {
            NodeStream::Plain(stream) => stream,
            NodeStream::Encrypted(session) => &session.sock,
        }
    }
}

impl Read for NodeStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            NodeStream::Plain(stream) => stream.read(buffer),
            NodeStream::Encrypted(session) => session.read(buffer).map_err(tls::explain),
        }
    }
}

impl Write for NodeStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            NodeStream::Plain(stream) => stream.write(bytes),
            NodeStream::Encrypted(session) => session.write(bytes).map_err(tls::explain),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            NodeStream::Plain(stream) => stream.flush(),
            NodeStream::Encrypted(session) => session.flush().map_err(tls::explain),
        }
    }
}
