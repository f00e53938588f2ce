//! Keeps a client connected to all nodes of its cluster.
//!
//! One task runs for each address: the seed addresses from the application, and the addresses in
//! the newest node list. The handshake shows which node is at an address, so nodes may move, and a
//! host name may resolve to a different node each time.
//!
//! Invariants:
//!
//! * A node has one connection, and only while it belongs to the cluster that answered first.
//! * The end of a connection is reported to the router before the next one to that node opens: all tasks run on one thread.

use super::dial::{ConnectError, ConnectFailure, Opened, dial};
use super::links::Links;
use crate::router::Router;
use crate::transport::tls::Tls;
use crate::transport::{
    Allowance, CloseReason, Inbound, PeerMessage, Queue, Side, Transport, exchange, node_name,
};
use flotilla_shard::{NodeId, supervise};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Minimum and maximum of the exponential backoff for reconnecting.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// The memory allowance of each connection, whose queue uses 64 MiB of it like a node's outbox. The
/// router's budget bounds the total.
const ALLOWANCE_BYTES: usize = 256 << 20;

/// Keeps a client connected to all nodes of its cluster, with one task per address.
pub(super) struct Connector {
    pub(super) router: Router,
    pub(super) sink: Arc<dyn Inbound>,
    pub(super) links: Arc<Links>,
    pub(super) tls: Tls,
    pub(super) cluster_id: u128,
    pub(super) seeds: BTreeSet<String>,
    /// The addresses that have a task. The value is the reason why the node there refuses the
    /// client, if it does.
    pub(super) addresses: Mutex<BTreeMap<String, Option<String>>>,
    /// Notified after each report from a node.
    pub(super) news: watch::Sender<()>,
}

impl Connector {
    /// Runs a task for each address, starting with the connections that are already `opened`. Never
    /// returns.
    pub(super) async fn run(self: Arc<Self>, mut opened: BTreeMap<String, Opened>) {
        let mut news = self.news.subscribe();
        loop {
            for address in self.wanted() {
                let mut addresses = self.addresses.lock();
                if !addresses.contains_key(&address) {
                    addresses.insert(address.clone(), None);
                    let (first, sink) = (opened.remove(&address), self.sink.clone());
                    let task = self.clone().keep(address, first);
                    tokio::spawn(supervise(task, move || sink.panicked("a connection")));
                }
            }
            // Cannot fail: `self` owns the sender.
            let _ = news.changed().await;
        }
    }

    fn wanted(&self) -> BTreeSet<String> {
        let list = self.router.cluster().nodes();
        let nodes = list.iter().flat_map(|list| list.nodes.values());
        let nodes = nodes.filter(|node| !node.state.has_left() && !node.address.is_empty());
        nodes.map(|node| node.address.clone()).chain(self.seeds.iter().cloned()).collect()
    }

    /// Keeps reconnecting to `address` while it is a seed or in the node list.
    async fn keep(self: Arc<Self>, address: String, mut first: Option<Opened>) {
        let mut pause = PAUSES[0];
        while self.wanted().contains(&address) {
            let opened = match first.take() {
                Some(opened) => Ok(opened),
                None => dial(&self.tls, &address, Duration::ZERO).await,
            };
            let opened = opened.and_then(|opened| self.check(&address, opened));
            self.note(&address, opened.as_ref().err());
            if let Ok(opened) = opened {
                let (node, since) = (opened.welcome.node, Instant::now());
                self.serve(opened).await;
                // Wait while the same node is connected through another address.
                while self.links.is_connected(node) {
                    sleep(PAUSES[1]).await;
                }
                if since.elapsed() > PAUSES[1] {
                    pause = PAUSES[0];
                }
            }
            sleep(self.router.core.jittered(pause)).await;
            pause = PAUSES[1].min(pause * 2);
        }
        self.addresses.lock().remove(&address);
    }

    /// Refuses a node that belongs to another cluster or has left this one.
    fn check(&self, address: &str, opened: Opened) -> Result<Opened, ConnectError> {
        let (node, found, expected) =
            (opened.welcome.node, opened.welcome.cluster_id, self.cluster_id);
        let problem = if found != expected {
            format!(
                "{address}: the node belongs to cluster {found:032x}, and this client has connected to \
                 {expected:032x}: connect again if the cluster was replaced"
            )
        } else if self.has_left(node) {
            format!("{address}: {} has left the cluster", node_name(node))
        } else {
            return Ok(opened);
        };
        Err(ConnectError { cause: ConnectFailure::OtherCluster, problem })
    }

    /// True if `node` has left the cluster. Nodes declared lost may still be running, and may form
    /// a majority of the former cluster.
    fn has_left(&self, node: NodeId) -> bool {
        let list = self.router.cluster().nodes();
        list.is_some_and(|list| list.nodes.get(&node).is_some_and(|it| it.state.has_left()))
    }

    /// Records the result of a connection attempt. While all addresses refuse the client, requests
    /// fail immediately with the reason.
    fn note(&self, address: &str, error: Option<&ConnectError>) {
        let refusal = error.filter(|error| error.cause != ConnectFailure::Unreachable);
        let refusal = refusal.map(|error| error.problem.clone());
        let mut addresses = self.addresses.lock();
        let before = addresses.insert(address.to_owned(), refusal.clone()).flatten();
        if let Some(problem) = &refusal
            && before != refusal
        {
            tracing::warn!(problem, "the client cannot use a node");
        }
        self.router.set_unfit(refusal.filter(|_| addresses.values().all(Option::is_some)));
    }

    /// Serves the connection until it closes. Returns immediately if its node already has a
    /// connection.
    async fn serve(&self, Opened { mut stream, welcome, reads }: Opened) {
        let (node, queue) =
            (welcome.node, Queue::new(reads, Allowance::new(ALLOWANCE_BYTES, None)));
        if !self.links.open(node, &queue) {
            return;
        }
        let receive = |messages| self.receive(node, messages);
        let ended = tokio::select! {
            ended = exchange(&mut stream, &queue, Side::Client, receive) => ended,
            () = self.left(node) => CloseReason::Unwanted("it has left the cluster".to_owned()),
        };
        tracing::debug!(%node, %ended, "the connection to a node ended");
        self.links.close(node);
        self.sink.unsent(node, queue.close());
        self.sink.disconnected(node);
    }

    async fn left(&self, node: NodeId) {
        let mut news = self.news.subscribe();
        while !self.has_left(node) {
            let _ = news.changed().await;
        }
    }

    fn receive(&self, node: NodeId, messages: Vec<PeerMessage>) -> Result<(), CloseReason> {
        let (mut for_router, mut has_news) = (Vec::with_capacity(messages.len()), false);
        for message in messages {
            has_news |= !matches!(message, PeerMessage::Reply { .. });
            match message {
                PeerMessage::Reply { .. } | PeerMessage::Nodes(_) | PeerMessage::Shards(_) => {
                    for_router.push(message);
                }
                PeerMessage::Leading { risen, is_rising, groups } => {
                    self.router.cluster().note_risen(risen);
                    self.router.cluster().note_rising(is_rising);
                    self.links.note_led(node, groups);
                }
                _ => return Err(CloseReason::Misplaced),
            }
        }
        self.sink.receive(node, for_router);
        if has_news {
            self.news.send_replace(());
        }
        Ok(())
    }
}
