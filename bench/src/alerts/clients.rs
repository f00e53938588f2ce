//! Clients that keep a cluster busy, whatever it replies.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::load::connection::Connection;

/// Longer than the servers' own timeout, so that they decide how a request ends.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// What clients send.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    /// Connections to each server.
    pub(super) clients: usize,
    pub(super) value_bytes: usize,
    /// Keys of each client.
    pub(super) keys: u64,
    /// After each write and read.
    pub(super) pause: Duration,
}

impl Traffic {
    /// Enough for every rate to be above zero.
    pub(super) const LIGHT: Traffic =
        Traffic { clients: 1, value_bytes: 100, keys: 260, pause: Duration::from_millis(20) };

    /// Sends it to `servers` until the result is dropped.
    #[must_use]
    pub(super) fn send(self, servers: &[SocketAddr]) -> JoinSet<()> {
        let servers = servers.iter().cycle().take(servers.len() * self.clients);
        servers.enumerate().map(|(client, server)| self.run(client, *server)).collect()
    }

    async fn run(self, client: usize, server: SocketAddr) {
        let value = vec![b'v'; self.value_bytes];
        let mut numbers = (0..self.keys).cycle();
        loop {
            if let Ok(mut connection) = Connection::open(server, REPLY_TIMEOUT).await {
                while let (false, Some(number)) = (connection.is_broken(), numbers.next()) {
                    // By their first letters the keys reach all shards.
                    let key =
                        format!("{}/{client}/{number}", char::from(b'a' + (number % 26) as u8));
                    connection.set(key.as_bytes(), &value).await;
                    connection.get(key.as_bytes()).await;
                    tokio::time::sleep(self.pause).await;
                }
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }
}
