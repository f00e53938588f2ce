//! A connection to one of several servers that moves to the next one after a failure.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use crate::load::connection::Connection;

/// A list of servers' addresses. Clones share it.
#[derive(Clone, Debug)]
pub struct Servers(Arc<RwLock<Vec<SocketAddr>>>);

impl Servers {
    /// Creates a server list from `addresses`.
    ///
    /// # Panics
    ///
    /// If `addresses` is empty.
    pub fn new(addresses: &[SocketAddr]) -> Servers {
        assert!(!addresses.is_empty(), "clients need a server");
        Servers(Arc::new(RwLock::new(addresses.to_vec())))
    }

    /// Replaces the list. A client of a server that is no longer listed moves on after its
    /// operation in flight.
    ///
    /// # Panics
    ///
    /// If `addresses` is empty.
    pub fn set(&self, addresses: &[SocketAddr]) {
        assert!(!addresses.is_empty(), "clients need a server");
        *self.0.write().expect("no holder panics") = addresses.to_vec();
    }

    /// The address at index `number`, modulo the length of the list.
    pub fn get(&self, number: usize) -> SocketAddr {
        let addresses = self.0.read().expect("no holder panics");
        addresses[number % addresses.len()]
    }

    /// True if `address` is in the list.
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.0.read().expect("no holder panics").contains(&address)
    }
}

/// A connection to one server at a time, which moves to the next server after a failure.
pub struct RotatingConnection {
    servers: Servers,
    /// Number of the current server.
    server: usize,
    reply_timeout: Duration,
    /// The open connection and its server's address.
    connection: Option<(SocketAddr, Connection)>,
}

impl RotatingConnection {
    /// Connects on first use, to server number `first` modulo the number of servers.
    pub fn new(servers: Servers, first: usize, reply_timeout: Duration) -> RotatingConnection {
        RotatingConnection { servers, server: first, reply_timeout, connection: None }
    }

    /// The open connection, or a new one if there is none, it is broken, or its server is no longer listed.
    ///
    /// # Errors
    ///
    /// If the server cannot be reached; the next call tries the next one.
    pub async fn get(&mut self) -> io::Result<&mut Connection> {
        let is_over = |(server, open): &mut (SocketAddr, Connection)| {
            open.is_broken() || !self.servers.contains(*server)
        };
        if self.connection.take_if(is_over).is_some() {
            self.server += 1;
        }
        if self.connection.is_none() {
            let address = self.servers.get(self.server);
            let opened = Connection::open(address, self.reply_timeout).await;
            self.connection = Some((address, opened.inspect_err(|_| self.server += 1)?));
        }
        Ok(&mut self.connection.as_mut().expect("it was opened above").1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn it_moves_on_after_failures_only() {
        // Bound and not listening: connections are refused, and the port stays reserved.
        let gone = TcpSocket::new_v4().unwrap();
        gone.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (gone, live_address) = (gone.local_addr().unwrap(), live.local_addr().unwrap());
        let servers = Servers::new(&[gone, live_address]);
        let mut connection = RotatingConnection::new(servers.clone(), 2, Duration::from_secs(20));
        assert!(connection.get().await.is_err());
        assert!(!connection.get().await.unwrap().is_broken());
        let (accepted, _) = live.accept().await.unwrap();
        connection.get().await.unwrap();
        drop(accepted);
        assert!(connection.get().await.unwrap().increment(b"k").await.1.is_none());
        assert!(connection.get().await.is_err(), "the first server is still gone");

        assert!(!connection.get().await.unwrap().is_broken());
        let (_accepted, _) = live.accept().await.unwrap();
        servers.set(&[gone]);
        assert!(connection.get().await.is_err(), "it leaves a server that is no longer listed");
    }
}
