//! A node with many peers or many clients.

use crate::peer::support::*;
use flotilla_router::transport::{ClientService, HandshakeRefusal, Layout, Start};
use flotilla_shard::platform::{allow_many_files, open_files_max};
use flotilla_shard::{Budget, FRAMES_NEWEST, NodeId};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

// The kinds of handshake messages.
const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const INQUIRY: u8 = 7;
const FINDING: u8 = 8;
const CLIENT_HELLO: u8 = 11;
const CLIENT_WELCOME: u8 = 12;

/// Admits every client, and leads no shard.
#[derive(Debug)]
struct OpenService(Budget);

impl ClientService for OpenService {
    fn admit(&self, _: bool) -> Result<(), HandshakeRefusal> {
        Ok(())
    }

    fn layout(&self) -> Layout {
        Layout::default()
    }

    fn budget(&self) -> &Budget {
        &self.0
    }
}

#[tokio::test]
async fn a_node_with_enough_files_admits_more_than_1024_clients() {
    allow_many_files().unwrap();
    if open_files_max().is_some_and(|files| files < 18_000) {
        return eprintln!("skipped: the system allows too few open files");
    }
    let mut options = options(1, &[]);
    options.clients = Some(Arc::new(OpenService(Budget::new(1 << 20))));
    let one = start(options, listen().0);
    let hello = envelope_of(VERSION, CLIENT_HELLO, FRAMES_NEWEST, b"\r\n\r\n");
    let mut clients = Vec::new();
    for _ in 0..1100 {
        let (stream, (kind, text)) = greet(one.transport.local_address(), &hello).await;
        assert_eq!(kind, CLIENT_WELCOME, "{}", String::from_utf8_lossy(&text));
        clients.push(stream);
    }
}

/// Starts node 1, which has met the first start of each of its `peers`.
fn acquainted_with(peers: impl Iterator<Item = u64>) -> Node {
    let peers: Vec<_> = peers.map(|node| (node, "")).collect();
    let options = options(1, &peers);
    for (node, _) in peers {
        options.starts.record(NodeId(node), Start { number: 1, nonce: 1 });
    }
    start(options, listen().0)
}

/// The hello of the second start of `node`.
fn restarted(node: u64) -> Vec<u8> {
    let hello = Hello { from: (node, incarnation(node), 2 << 32 | 1), ..Hello::good(node, 1) };
    envelope_of(VERSION, HELLO, FRAMES_NEWEST, &hello.payload())
}

#[tokio::test]
async fn peers_that_restart_together_do_not_displace_each_other() {
    let one = acquainted_with(2..=100);
    let mut waiting = Vec::new();
    for node in 2..=100 {
        let (stream, (kind, _)) = greet(one.transport.local_address(), &restarted(node)).await;
        assert_eq!(kind, INQUIRY);
        waiting.push(stream);
    }
    let no_conflict = envelope(VERSION, FINDING, &[1, 0, 0, 0, 0, 0, 0, 0, 0]);
    for mut stream in waiting {
        stream.write_all(&no_conflict).await.unwrap();
        let answer = within("a welcome", read_envelope(&mut stream)).await;
        assert_eq!(answer.expect("the connection is still open").0, WELCOME);
    }
}

#[tokio::test]
async fn the_handshakes_of_one_peer_are_bounded() {
    let one = acquainted_with(2..=2);
    let mut waiting = Vec::new();
    for _ in 0..80 {
        let mut stream = TcpStream::connect(one.transport.local_address()).await.unwrap();
        stream.write_all(&restarted(2)).await.unwrap();
        waiting.push(stream);
    }
    flotilla_testkit::eventually_async("the surplus is displaced", async || {
        metric(&one.metrics, "flotilla_peer_rejected_handshakes_total") >= f64::from(80 - 64 - 3)
    })
    .await;
}
