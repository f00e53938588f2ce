//! A node runs, and a copy of its data directory is started elsewhere.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use flotilla_router::transport::{
    Inbound, PeerAddress, PeerMessage, PeerMetrics, Start, TcpTransport, Transport,
    TransportOptions,
};
use flotilla_shard::NodeId;
use tokio::runtime::{Builder, Handle};
use tokio::time::{sleep, timeout};

use crate::sim::judges::{Rule, Violation};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

struct DeafHandler;

impl Inbound for DeafHandler {
    fn receive(&self, _: NodeId, _: Vec<PeerMessage>) {}
    fn connected(&self, _: NodeId) {}
    fn disconnected(&self, _: NodeId) {}
}

/// Starts the transport of node `me` with the start number `boot`. `other` is the other node's
/// address.
fn start(me: NodeId, boot: u32, listener: TcpListener, other: &str) -> Arc<TcpTransport> {
    let mut options = TransportOptions::new(me, me.0, boot.into(), 7);
    options.start = Some(Start { number: boot, nonce: boot });
    let other_node = if me == ONE { TWO } else { ONE };
    let peer = PeerAddress { address: other.to_owned(), incarnation: other_node.0 };
    options.peers = BTreeMap::from([(other_node, peer)]);
    let runtimes = vec![Handle::current()];
    TcpTransport::start(options, listener, Arc::new(DeafHandler), runtimes, PeerMetrics::new())
        .expect("a free port")
}

/// A copy of node 2 connects while the original runs. If it were accepted, both would vote as
/// node 2.
///
/// # Errors
///
/// If node 1 accepts the copy.
pub fn a_copy_calls_beside_its_original() -> Result<(), Violation> {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let address =
            |listener: &TcpListener| listener.local_addr().expect("it listens").to_string();
        let (first, second) = (address(&listeners[0]), address(&listeners[1]));
        let [one, two, three] = listeners;
        let one = start(ONE, 1, one, &second);
        let two = start(TWO, 1, two, &first);
        let met = async {
            while !one.is_connected(TWO) || !two.is_connected(ONE) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), met).await.expect("the nodes meet");
        let copy = start(TWO, 9, three, &first);
        let answered = async {
            while !copy.is_connected(ONE) && copy.peers()[0].last_error.is_none() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), answered).await.expect("node 1 answers");
        match copy.is_connected(ONE) {
            true => {
                Err(Violation::new(Rule::OneLife, "node 1 has accepted node 2 twice".to_owned()))
            }
            false => Ok(()),
        }
    })
}
