//! Opens and accepts the connections of all ports: those for peers, Redis clients and operators.
//!
//! `localhost` always means both loopback addresses, whatever the machine's resolver returns:
//! clients differ in which one they try first.
//!
//! What is absent: the protocols spoken over the connections.

use socket2::SockRef;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Pause after a failed accept. Most likely there are no file descriptors left; connections in the queue are kept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Length of the accept queue, as far as the system's own limit allows (`net.core.somaxconn`). When
/// the queue is full the system drops a client's first packet, and the client retries after a
/// second.
pub const BACKLOG: i32 = 4096;

/// Attempts to find a free port that is free on all addresses of the name.
const FREE_PORTS_TRIED: usize = 16;

/// Raises a listener's accept queue above the standard library's 128.
fn widen(listener: &TcpListener) -> io::Result<()> {
    // Listening again only changes the backlog.
    SockRef::from(listener).listen(BACKLOG)
}

/// An open port.
#[derive(Debug)]
pub struct Port {
    listener: tokio::net::TcpListener,
    /// A plural noun for the port's clients, used in log messages.
    clients: &'static str,
}

impl Port {
    /// Takes a socket that listens already, in a tokio runtime.
    ///
    /// # Errors
    ///
    /// The operating system's error for the listener.
    pub fn open(listener: TcpListener, clients: &'static str) -> io::Result<Port> {
        listener.set_nonblocking(true)?;
        widen(&listener)?;
        Ok(Port { listener: tokio::net::TcpListener::from_std(listener)?, clients })
    }

    /// Accepts the next connection, and retries while the system lacks the resources for it.
    /// Cancel-safe: no connection is lost.
    pub async fn accept(&self) -> (tokio::net::TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept {}", self.clients);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// The address on which the port listens.
    ///
    /// # Errors
    ///
    /// The operating system's error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The listener without the runtime, still non-blocking.
    ///
    /// # Errors
    ///
    /// The operating system's error.
    pub fn into_std(self) -> io::Result<TcpListener> {
        self.listener.into_std()
    }
}

/// All addresses of `address`, such as `localhost:6379`.
///
/// # Errors
///
/// If the name cannot be resolved, or there is no port.
pub fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some((host, port)) = address.rsplit_once(':')
        && host.eq_ignore_ascii_case("localhost")
        && let Ok(port) = port.parse::<u16>()
    {
        return Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    }
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for found in address.to_socket_addrs()? {
        if !addresses.contains(&found) {
            addresses.push(found);
        }
    }
    if addresses.is_empty() {
        return Err(io::Error::new(ErrorKind::NotFound, "the name has no address"));
    }
    Ok(addresses)
}

/// Connects to another node, with `TCP_NODELAY` set.
///
/// # Errors
///
/// The operating system's error.
pub async fn dial(address: impl tokio::net::ToSocketAddrs) -> io::Result<tokio::net::TcpStream> {
    let stream = tokio::net::TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to the first address of `address` that accepts, each within `timeout`.
///
/// # Errors
///
/// As [`resolve`]; if no address accepts, the error of the first.
pub fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut refused = None;
    for address in resolve(address)? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    Err(refused.expect("a name has at least one address"))
}

/// Listens on all addresses of `address` that this machine has, on the same port.
///
/// # Errors
///
/// If the machine has none of the addresses, or the port is taken on any of them. Clients that use
/// that address would reach another server.
pub fn listen(address: &str) -> io::Result<Vec<TcpListener>> {
    let addresses = resolve(address)?;
    let mut tried = 0;
    loop {
        tried += 1;
        match listen_on(&addresses, TcpListener::bind) {
            Err(error)
                if error.kind() == ErrorKind::AddrInUse
                    && addresses[0].port() == 0
                    && tried < FREE_PORTS_TRIED => {}
            result => return result,
        }
    }
}

fn listen_on(
    addresses: &[SocketAddr],
    bind: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<Vec<TcpListener>> {
    let mut listeners: Vec<TcpListener> = Vec::new();
    let mut missing = None;
    for address in addresses {
        let mut address = *address;
        if let Some(first) = listeners.first()
            && address.port() == 0
        {
            address.set_port(first.local_addr()?.port());
        }
        match bind(address) {
            Ok(listener) => {
                widen(&listener)?;
                listeners.push(listener);
            }
            Err(error) if is_absent(&error) => missing = Some(error),
            Err(error) => return Err(error),
        }
    }
    match missing {
        Some(error) if listeners.is_empty() => Err(error),
        _ => Ok(listeners),
    }
}

/// True if the machine does not have the address, or not even its family.
fn is_absent(error: &io::Error) -> bool {
    let family = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    error.kind() == ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(family)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn has_v6() -> bool {
        TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }

    #[test]
    fn localhost_is_both_loopbacks() {
        for name in ["localhost:0", "LocalHost:0"] {
            let listeners = listen(name).unwrap();
            let addresses: Vec<SocketAddr> =
                listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
            assert_eq!(addresses.len(), if has_v6() { 2 } else { 1 });
            assert!(addresses.iter().all(|address| address.port() == addresses[0].port()));
            for address in addresses {
                TcpStream::connect(address).unwrap();
            }
        }
    }

    #[test]
    fn a_machine_without_ipv6_listens_all_the_same() {
        let addresses = resolve("localhost:0").unwrap();
        for missing in [
            io::Error::from(ErrorKind::AddrNotAvailable),
            io::Error::from_raw_os_error(rustix::io::Errno::AFNOSUPPORT.raw_os_error()),
        ] {
            let refuse = || io::Error::new(missing.kind(), "no IPv6");
            let refuse =
                || missing.raw_os_error().map_or_else(refuse, io::Error::from_raw_os_error);
            let bind = |address: SocketAddr| match address {
                SocketAddr::V4(_) => TcpListener::bind(address),
                SocketAddr::V6(_) => Err(refuse()),
            };
            assert_eq!(listen_on(&addresses, bind).unwrap().len(), 1);
            assert!(
                listen_on(&addresses, |_| Err(refuse())).is_err(),
                "there is nothing to listen on"
            );
        }
    }

    #[test]
    fn a_port_that_another_server_has_on_one_loopback_is_refused() {
        if !has_v6() {
            return;
        }
        let other = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).unwrap();
        let port = other.local_addr().unwrap().port();
        let error = listen(&format!("localhost:{port}")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
    }

    /// A server may listen on one loopback address only.
    #[test]
    fn a_client_tries_both_loopbacks() {
        for address in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            let Ok(server) = TcpListener::bind((address, 0)) else { continue };
            let server = server.local_addr().unwrap();
            let stream = connect(&format!("localhost:{}", server.port()), TIMEOUT).unwrap();
            assert_eq!(stream.peer_addr().unwrap().port(), server.port());
        }
    }

    /// Hundreds of clients can connect at once while the server accepts none of them.
    #[test]
    fn hundreds_of_clients_may_wait() {
        let listeners = listen("127.0.0.1:0").unwrap();
        let address = listeners[0].local_addr().unwrap();
        // The system's own limit may be lower than the requested one.
        let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").ok();
        let limit: usize = limit.and_then(|text| text.trim().parse().ok()).unwrap_or(128);
        let waiting: Vec<TcpStream> = (0..limit.min(400))
            .map(|_| TcpStream::connect_timeout(&address, TIMEOUT))
            .collect::<io::Result<_>>()
            .expect("the system has room for them");
        assert!(waiting.len() >= 128);
    }
}
