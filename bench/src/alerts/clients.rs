//! Clients that keep a cluster busy, regardless of the cluster's replies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::load::connection::{Connection, WriteResult};

/// Longer than the servers' request timeout, so that the server decides how a request ends.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// A write that took this long counts as timed out. Slightly less than the servers' timeout.
const TIMED_OUT: Duration = Duration::from_millis(4500);

/// Running clients; they end when this is dropped.
#[must_use]
pub(super) struct Clients {
    _tasks: JoinSet<()>,
    has_timed_out: Arc<AtomicBool>,
}

impl Clients {
    /// True if a write has timed out with an unknown outcome.
    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out.load(Ordering::Relaxed)
    }
}

/// The load that the clients generate.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    /// Connections to each server.
    pub(super) clients: usize,
    pub(super) value_bytes: usize,
    /// Number of keys per client.
    pub(super) keys: u64,
    /// Pause after each pair of a write and a read.
    pub(super) pause: Duration,
}

impl Traffic {
    /// Just enough traffic to keep every rate metric above zero.
    pub(super) const LIGHT: Traffic =
        Traffic { clients: 1, value_bytes: 100, keys: 260, pause: Duration::from_millis(20) };

    /// Starts clients that send this traffic to `servers`.
    pub(super) fn send(self, servers: &[SocketAddr]) -> Clients {
        let has_timed_out = Arc::default();
        let servers = servers.iter().cycle().take(servers.len() * self.clients).enumerate();
        let tasks = servers.map(|(client, to)| self.run(client, *to, Arc::clone(&has_timed_out)));
        Clients { _tasks: tasks.collect(), has_timed_out }
    }

    async fn run(self, client: usize, server: SocketAddr, has_timed_out: Arc<AtomicBool>) {
        let value = vec![b'v'; self.value_bytes];
        let mut numbers = (0..self.keys).cycle();
        loop {
            if let Ok(mut connection) = Connection::open(server, REPLY_TIMEOUT).await {
                while let (false, Some(number)) = (connection.is_broken(), numbers.next()) {
                    // Vary the first letter, so that the keys reach all shards.
                    let key =
                        format!("{}/{client}/{number}", char::from(b'a' + (number % 26) as u8));
                    let began = Instant::now();
                    if let WriteResult::InDoubt(_) = connection.set(key.as_bytes(), &value).await {
                        has_timed_out.fetch_or(began.elapsed() >= TIMED_OUT, Ordering::Relaxed);
                    }
                    connection.get(key.as_bytes()).await;
                    tokio::time::sleep(self.pause).await;
                }
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }
}
