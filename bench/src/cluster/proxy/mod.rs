//! Proxies between the nodes of a cluster that close connections, drop frames, and delay or limit
//! the traffic according to a [`LinkQuality`].
//!
//! Every node has a proxy and announces the proxy's address, so the cluster knows no other. A proxy
//! recognizes the dialer by its greeting. Cutting a link closes its connections, and the nodes dial
//! again. A dropped frame is lost without either end noticing: the connection stays open, and the
//! frame's content never arrives.
//!
//! A link quality applies to one direction between two nodes, independent of which node dialed the
//! connection.
//!
//! The proxies know only the greetings and the lengths of frames in the peer protocol
//! (`docs/internals/formats/peer-protocol.md`).
//!
//! What is absent: support for nodes that join. They announce their real listening address, which
//! bypasses the proxies.

mod direction;

pub use direction::LinkQuality;

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use direction::{Direction, read_greeting};

/// Counts of injected faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Closed connections.
    pub cut: u64,
    /// Dropped frames.
    pub dropped: u64,
}

/// The address on which nodes behind proxies listen. A proxy has the same port at [`Ipv4Addr::LOCALHOST`],
/// because a node refuses to announce another port than its own.
pub const BEHIND: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// One direction of the link between two nodes: the ids of sender and receiver.
pub type Link = (u64, u64);

/// The proxies of all links of a cluster. Dropping this value closes them.
pub struct Proxies {
    links: Arc<BTreeMap<Link, ProxyLink>>,
    _tasks: JoinSet<()>,
}

struct ProxyLink {
    state: LinkState,
    /// From the dialer to the acceptor.
    forward: Arc<Direction>,
    /// From the acceptor to the dialer.
    back: Arc<Direction>,
}

/// State shared by the connections of a link.
struct LinkState {
    /// Incremented to close all current connections.
    generation: watch::Sender<u64>,
    cut: AtomicU64,
}

impl Proxies {
    /// Creates a proxy for each node. `nodes` maps each node id to the port on which the node
    /// listens at [`BEHIND`].
    ///
    /// # Errors
    ///
    /// If a port is taken.
    pub async fn before(nodes: &BTreeMap<u64, u16>) -> anyhow::Result<Proxies> {
        let pairs = nodes.keys().flat_map(|from| nodes.keys().map(move |to| (*from, *to)));
        let directions: BTreeMap<(u64, u64), Arc<Direction>> = pairs
            .filter(|(from, to)| from != to)
            .map(|(from, to)| ((from, to), Arc::new(Direction::new(from << 32 | to))))
            .collect();
        let link = |(&(from, to), forward): (&(u64, u64), &Arc<Direction>)| {
            let state = LinkState { generation: watch::Sender::new(0), cut: AtomicU64::new(0) };
            let (forward, back) = (Arc::clone(forward), Arc::clone(&directions[&(to, from)]));
            ((from, to), ProxyLink { state, forward, back })
        };
        let links = Arc::new(directions.iter().map(link).collect());
        let mut tasks = JoinSet::new();
        for (node, port) in nodes {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).await;
            let listener = listener.with_context(|| format!("no proxy on port {port}"))?;
            tasks.spawn(accept(listener, *node, *port, Arc::clone(&links)));
        }
        Ok(Proxies { links, _tasks: tasks })
    }

    /// All links.
    pub fn links(&self) -> Vec<Link> {
        self.links.keys().copied().collect()
    }

    /// Closes the connections from `from` to `to`.
    pub fn cut(&self, link: Link) {
        self.links[&link].state.generation.send_modify(|generation| *generation += 1);
    }

    /// Drops the next `count` frames from `from` to `to`.
    pub fn drop_frames(&self, link: Link, count: u64) {
        self.links[&link].forward.drop_frames(count);
    }

    /// Sets the quality of `link`.
    pub fn set_quality(&self, link: Link, quality: LinkQuality) {
        self.links[&link].forward.set_quality(quality);
    }

    /// Removes all faults.
    pub fn heal(&self) {
        for link in self.links.values() {
            link.forward.stop_dropping();
            link.forward.set_quality(LinkQuality::PERFECT);
        }
    }

    /// Counts since the start.
    pub fn counts(&self) -> FaultCounts {
        let cut = self.links.values().map(|link| link.state.cut.load(Ordering::Relaxed)).sum();
        FaultCounts { cut, dropped: self.links.values().map(|link| link.forward.dropped()).sum() }
    }
}

async fn accept(
    listener: TcpListener,
    node: u64,
    port: u16,
    links: Arc<BTreeMap<Link, ProxyLink>>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((stream, _)) = accepted {
                let links = Arc::clone(&links);
                // An error means that an end has closed the connection.
                connections.spawn(async move { drop(forward(stream, node, port, &links).await) });
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Forwards one connection to `node` until either end closes it, or it is cut.
async fn forward(
    mut dialer: TcpStream,
    node: u64,
    port: u16,
    links: &BTreeMap<Link, ProxyLink>,
) -> io::Result<()> {
    let (greeting, from) = read_greeting(&mut dialer).await?;
    match from.and_then(|from| links.get(&(from, node))) {
        Some(link) => link.forward_connection(dialer, port, greeting).await,
        // No faults are injected into connections that belong to no known link, such as those of
        // cluster bootstrap.
        None => {
            let mut acceptor = TcpStream::connect((BEHIND, port)).await?;
            acceptor.write_all(&greeting).await?;
            tokio::io::copy_bidirectional(&mut dialer, &mut acceptor).await.map(drop)
        }
    }
}

impl ProxyLink {
    async fn forward_connection(
        &self,
        dialer: TcpStream,
        port: u16,
        greeting: Vec<u8>,
    ) -> io::Result<()> {
        let mut generation = self.state.generation.subscribe();
        generation.mark_unchanged();
        let connected = async {
            // While the link is held, dialing takes effect later or never.
            self.forward.pass().await;
            TcpStream::connect((BEHIND, port)).await
        };
        let acceptor = tokio::select! {
            // If the node does not listen, the connection is closed, as without a proxy.
            connected = connected => connected?,
            _ = generation.changed() => return Ok(()),
        };
        let _ = (dialer.set_nodelay(true), acceptor.set_nodelay(true));
        let (dialer_reads, dialer_writes) = dialer.into_split();
        let (acceptor_reads, acceptor_writes) = acceptor.into_split();
        tokio::select! {
            ended = self.forward.forward_frames(greeting, dialer_reads, acceptor_writes) => ended,
            ended = self.back.forward_bytes(acceptor_reads, dialer_writes) => ended,
            _ = generation.changed() => {
                self.state.cut.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::proxy::direction::HELLO;
    use std::net::SocketAddr;
    use tokio::io::AsyncReadExt;

    /// A `HELLO` greeting from node 1.
    fn greeting() -> Vec<u8> {
        let payload = [&[0; 17][..], &1_u64.to_le_bytes(), b"more"].concat();
        let mut bytes = b"FLOTPEER".to_vec();
        bytes.extend_from_slice(&[1, 0, HELLO, 0]);
        bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&payload);
        bytes
    }

    fn frame(payload: &[u8]) -> Vec<u8> {
        let mut bytes = (payload.len() as u32).to_le_bytes().to_vec();
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(payload);
        bytes
    }

    /// Fails if something has arrived on `stream`.
    async fn assert_silent(stream: &TcpStream) {
        // A proxy that wrongly forwards needs time to do so.
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        let early = stream.try_read(&mut [0; 1]);
        assert_eq!(early.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }

    /// Returns proxies for two nodes, the address of node 2's proxy, and the listener behind that
    /// proxy.
    async fn link() -> (Proxies, SocketAddr, TcpListener) {
        loop {
            let listener = TcpListener::bind((BEHIND, 0)).await.unwrap();
            let spare = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
            let nodes = BTreeMap::from([(1, port(&spare)), (2, port(&listener))]);
            drop(spare);
            // Another test may have the same port at the proxy's address.
            if let Ok(proxies) = Proxies::before(&nodes).await {
                return (proxies, (Ipv4Addr::LOCALHOST, nodes[&2]).into(), listener);
            }
        }
    }

    #[tokio::test]
    async fn whole_frames_are_swallowed_and_nothing_else() {
        let (proxies, address, listener) = link().await;
        let mut dialer = TcpStream::connect(address).await.unwrap();
        dialer.write_all(&greeting()).await.unwrap();
        let (mut acceptor, _) = listener.accept().await.unwrap();
        let mut seen = vec![0; greeting().len()];
        acceptor.read_exact(&mut seen).await.unwrap();
        assert_eq!(seen, greeting());
        proxies.drop_frames((1, 2), 1);
        dialer.write_all(&frame(b"lost in the network")).await.unwrap();
        dialer.write_all(&frame(b"kept")).await.unwrap();
        let mut seen = vec![0; frame(b"kept").len()];
        acceptor.read_exact(&mut seen).await.unwrap();
        assert_eq!(seen, frame(b"kept"));
        assert_eq!(proxies.counts(), FaultCounts { cut: 0, dropped: 1 });
    }

    #[tokio::test]
    async fn a_cut_closes_both_ends_and_later_connections_work() {
        let (proxies, address, listener) = link().await;
        for cut in 1..=2 {
            let mut dialer = TcpStream::connect(address).await.unwrap();
            dialer.write_all(&greeting()).await.unwrap();
            let (mut acceptor, _) = listener.accept().await.unwrap();
            acceptor.read_exact(&mut vec![0; greeting().len()]).await.unwrap();
            proxies.cut((1, 2));
            assert!(!matches!(dialer.read(&mut [0; 8]).await, Ok(1..)));
            assert!(!matches!(acceptor.read(&mut [0; 8]).await, Ok(1..)));
            assert_eq!(proxies.counts().cut, cut);
        }
    }

    #[tokio::test]
    async fn held_frames_arrive_when_the_link_is_released() {
        let (proxies, address, listener) = link().await;
        let mut dialer = TcpStream::connect(address).await.unwrap();
        dialer.write_all(&greeting()).await.unwrap();
        let (mut acceptor, _) = listener.accept().await.unwrap();
        acceptor.read_exact(&mut vec![0; greeting().len()]).await.unwrap();
        proxies.set_quality((1, 2), LinkQuality { held: true, ..LinkQuality::PERFECT });
        dialer.write_all(&frame(b"late")).await.unwrap();
        // Only one direction is held, so replies on the same connection still pass.
        acceptor.write_all(b"reply!").await.unwrap();
        let mut reply = [0; 6];
        dialer.read_exact(&mut reply).await.unwrap();
        assert_eq!(&reply, b"reply!");
        let mut seen = vec![0; frame(b"late").len()];
        assert_silent(&acceptor).await;
        proxies.set_quality((1, 2), LinkQuality::PERFECT);
        acceptor.read_exact(&mut seen).await.unwrap();
        assert_eq!(seen, frame(b"late"));
    }

    #[tokio::test]
    async fn replies_are_held_with_their_own_direction() {
        let (proxies, address, listener) = link().await;
        let mut dialer = TcpStream::connect(address).await.unwrap();
        dialer.write_all(&greeting()).await.unwrap();
        let (mut acceptor, _) = listener.accept().await.unwrap();
        acceptor.read_exact(&mut vec![0; greeting().len()]).await.unwrap();
        proxies.set_quality((2, 1), LinkQuality { held: true, ..LinkQuality::PERFECT });
        acceptor.write_all(b"reply!").await.unwrap();
        dialer.write_all(&frame(b"question")).await.unwrap();
        let mut seen = vec![0; frame(b"question").len()];
        acceptor.read_exact(&mut seen).await.unwrap();
        assert_silent(&dialer).await;
        proxies.heal();
        let mut reply = [0; 6];
        dialer.read_exact(&mut reply).await.unwrap();
        assert_eq!(&reply, b"reply!");
    }

    #[tokio::test]
    async fn with_full_loss_every_frame_is_dropped_and_the_greeting_is_not() {
        let (proxies, address, listener) = link().await;
        proxies.set_quality((1, 2), LinkQuality { lost_per_mille: 1000, ..LinkQuality::PERFECT });
        let mut dialer = TcpStream::connect(address).await.unwrap();
        dialer.write_all(&greeting()).await.unwrap();
        let (mut acceptor, _) = listener.accept().await.unwrap();
        acceptor.read_exact(&mut vec![0; greeting().len()]).await.unwrap();
        dialer.write_all(&frame(b"lost")).await.unwrap();
        dialer.shutdown().await.unwrap();
        assert_eq!(acceptor.read(&mut [0; 8]).await.unwrap(), 0);
        assert_eq!(proxies.counts(), FaultCounts { cut: 0, dropped: 1 });
    }
}
