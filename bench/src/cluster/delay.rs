//! Relays that give the links between the nodes of any store a round-trip time.
//!
//! They wait in threads, because the runtime's timers round up to whole milliseconds. A delay does not limit throughput.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::proxy::BEHIND;

/// The most bytes of one read, and the most reads that are under way in one direction.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_MAX: usize = 1024;

/// The relays of one cluster. They accept connections until this value is dropped.
#[derive(Default)]
pub(crate) struct DelayedLinks(JoinSet<()>);

impl DelayedLinks {
    /// Delays the connections to the loopback address `announced`. Returns the address on which its node must listen.
    pub(crate) async fn add(
        &mut self,
        announced: SocketAddr,
        round_trip: Duration,
    ) -> anyhow::Result<SocketAddr> {
        if round_trip.is_zero() {
            return Ok(announced);
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, announced.port())).await;
        let listener = listener.with_context(|| format!("no relay on {announced}"))?;
        let behind = SocketAddr::from((BEHIND, announced.port()));
        self.0.spawn(async move {
            while let Ok((dialer, _)) = listener.accept().await {
                // If the node does not listen, the connection is closed, as without a relay.
                let _ =
                    dialer.into_std().and_then(|dialer| connect(dialer, behind, round_trip / 2));
            }
        });
        Ok(behind)
    }
}

fn connect(dialer: TcpStream, behind: SocketAddr, delay: Duration) -> io::Result<()> {
    dialer.set_nonblocking(false)?;
    let acceptor = TcpStream::connect(behind)?;
    carry(dialer.try_clone()?, acceptor.try_clone()?, delay)?;
    carry(acceptor, dialer, delay)
}

/// Forwards one direction until either end closes the connection.
fn carry(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (chunks, queue) = sync_channel(CHUNKS_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(bytes @ 1..) = from.read(&mut buffer)
            && chunks.send((Instant::now() + delay, buffer[..bytes].to_vec())).is_ok()
        {}
    });
    std::thread::spawn(move || {
        let written = queue.iter().try_for_each(|(due, bytes)| {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        to.shutdown(Shutdown::Both).and(written)
    });
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn an_echo_takes_a_round_trip() {
        let (mut links, round_trip) = (DelayedLinks::default(), Duration::from_millis(40));
        let announced = crate::cluster::free_ports(1).unwrap()[0];
        let node =
            TcpListener::bind(links.add(announced, round_trip).await.unwrap()).await.unwrap();
        let mut dialer = tokio::net::TcpStream::connect(announced).await.unwrap();
        let (mut acceptor, begun) = (node.accept().await.unwrap().0, Instant::now());
        dialer.write_u8(7).await.unwrap();
        let byte = acceptor.read_u8().await.unwrap();
        acceptor.write_u8(byte).await.unwrap();
        assert_eq!(dialer.read_u8().await.unwrap(), 7);
        assert!(begun.elapsed() >= round_trip);
    }
}
