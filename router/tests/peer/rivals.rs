//! Nodes on copied data directories that connect to the peers of their originals.

use crate::peer::support::*;
use bytes::Bytes;
use flotilla_router::transport::{
    OwnStartHistory, RefusalReason, Start, Starts, Transport, TransportOptions,
};
use flotilla_shard::{FRAMES_NEWEST, NodeId};
use flotilla_testkit::eventually_async;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// A start history that reports a stale directory for the first `questions_left` inquiries, and a
/// valid directory afterwards.
#[derive(Default)]
struct Memory {
    questions_left: AtomicUsize,
    asked: Mutex<Vec<Vec<Start>>>,
}

impl OwnStartHistory for Memory {
    fn continues(&self, met: &[Start]) -> bool {
        self.asked.lock().unwrap().push(met.to_vec());
        let left = self.questions_left.load(Relaxed);
        self.questions_left.store(left.saturating_sub(1), Relaxed);
        left == 0
    }
}

/// Options of a node whose directory remembers all starts that other nodes have seen. Its
/// keepalives are frequent.
fn quick(me: u64, boot: u32, peers: &[(u64, &str)]) -> TransportOptions {
    let mut options = options(me, peers);
    options.timing.keep_alive = Duration::from_millis(100);
    options.start = Some(Start { number: boot, nonce: 1000 + boot });
    options.lineage = Some(Arc::new(Memory::default()));
    options
}

/// Options of a node that decides whether to admit a new start. It waits a little longer than
/// `keep_alive` for activity or a response, and then admits the new start anyway. The interval of
/// [`quick`] is too short for that on a busy machine.
fn patient(keep_alive: Duration, mut options: TransportOptions) -> TransportOptions {
    options.timing.keep_alive = keep_alive;
    options
}

fn address(node: &Node) -> String {
    node.transport.local_address().to_string()
}

async fn until_outranked(node: &mut Node) -> String {
    loop {
        if let Event::Outranked(reason) = node.events.next().await {
            return reason;
        }
    }
}

/// Nodes 1 and 2, connected in both directions, and the socket that keeps node 2's port reserved
/// after that node has stopped.
async fn pair() -> (Node, Node, TcpSocket) {
    let ((first, first_address), (reserved, second_address)) = (listen(), reserve_port());
    let second = std::net::TcpListener::bind(&second_address).unwrap();
    let one = start(patient(Duration::from_secs(10), quick(1, 1, &[(2, &second_address)])), first);
    let two = start(quick(2, 1, &[(1, &first_address)]), second);
    until_all_connected(&one.transport).await;
    until_all_connected(&two.transport).await;
    (one, two, reserved)
}

/// The copy has been started more often than the original.
#[tokio::test]
async fn a_copy_ends_and_its_living_original_is_not_disturbed() {
    let (mut one, mut two, _reserved) = pair().await;
    let one_address = address(&one);
    let mut copy = start(quick(2, 9, &[(1, &one_address)]), listen().0);
    let reason = until_outranked(&mut copy).await;
    assert!(reason.contains("another start of node 2 is alive"), "{reason}");
    assert!(reason.contains("restore a backup"), "{reason}");
    let refusal = one.transport.peers()[0].last_refusal.clone().expect("a refusal");
    assert_eq!(refusal.reason, RefusalReason::Rival);
    one.transport.send(TWO, vec![append(7, Bytes::new())]);
    two.transport.send(ONE, vec![append(8, Bytes::new())]);
    assert_eq!(ids(&two.events.received(ONE).await), [7]);
    assert_eq!(ids(&one.events.received(TWO).await), [8]);
    while let Some(event) = one.events.try_next() {
        assert_ne!(event, Event::Disconnected(TWO));
    }
}

/// A service manager restarts the copy again and again, so that its start number overtakes the
/// original's.
#[tokio::test]
async fn an_original_returns_however_often_its_copy_was_started() {
    let (mut one, two, _reserved) = pair().await;
    let one_address = address(&one);
    for boot in 2..22 {
        let hello = Hello { from: (2, incarnation(2), boot << 32 | 5), ..Hello::good(2, 1) };
        let (_, answer) = greet(one.transport.local_address(), &hello.bytes()).await;
        assert_eq!(refusal(answer).0, 13, "start {boot}");
    }
    within("the end", two.transport.shutdown()).await;
    one.events.until(Event::Disconnected(TWO)).await;
    let mut again = start(quick(2, 2, &[(1, &one_address)]), listen().0);
    again.events.until(Event::Connected(ONE)).await;
    again.transport.send(ONE, vec![append(8, Bytes::new())]);
    assert_eq!(ids(&one.events.received(TWO).await), [8]);
}

/// Node 1 was restarted, and has not reached the original yet.
#[tokio::test]
async fn others_know_that_the_original_is_alive() {
    let ((second, second_address), (third, third_address)) = (listen(), listen());
    let two = start(quick(2, 1, &[(3, &third_address)]), second);
    let three = start(patient(Duration::from_secs(1), quick(3, 1, &[(2, &second_address)])), third);
    until_all_connected(&two.transport).await;
    until_all_connected(&three.transport).await;
    let mut returned = quick(1, 2, &[(2, ""), (3, &third_address)]);
    let met = BTreeMap::from([(TWO, Start { number: 1, nonce: 1001 })]);
    returned.starts = Arc::new(Starts::new(met, Box::new(|_| Ok(()))));
    let one = start(patient(Duration::from_secs(10), returned), listen().0);
    let mut copy = start(quick(2, 9, &[(1, &address(&one))]), listen().0);
    let reason = until_outranked(&mut copy).await;
    assert!(reason.contains(&second_address), "where the original is: {reason}");
}

/// Node 3 observes its connections for longer than node 1 waits for an unreachable node.
#[tokio::test]
async fn a_late_answer_of_a_living_node_counts() {
    let ((second, second_address), (third, third_address)) = (listen(), listen());
    let (first, first_address) = listen();
    let two = start(quick(2, 1, &[(3, &third_address)]), second);
    let slow = quick(3, 1, &[(1, &first_address), (2, &second_address)]);
    let three = start(patient(Duration::from_secs(2), slow), third);
    let mut returned = quick(1, 2, &[(2, ""), (3, &third_address)]);
    let met = BTreeMap::from([(TWO, Start { number: 1, nonce: 1001 })]);
    returned.starts = Arc::new(Starts::new(met, Box::new(|_| Ok(()))));
    let one = start(patient(Duration::from_secs(1), returned), first);
    until_all_connected(&two.transport).await;
    until_all_connected(&three.transport).await;
    let copy = Hello { from: (2, incarnation(2), 9 << 32 | 5), ..Hello::good(2, 1) }.bytes();
    let greeted = tokio::spawn(async move { greet(first_address.parse().unwrap(), &copy).await.1 });
    eventually_async("node 1 has decided", async || {
        three.transport.send(ONE, vec![append(8, Bytes::new())]);
        greeted.is_finished()
    })
    .await;
    assert_eq!(refusal(greeted.await.unwrap()).0, 13);
    assert!(!one.transport.is_connected(TWO));
}

/// After a power failure the connections of the former start are open, and nothing arrives.
#[tokio::test]
async fn a_silent_connection_is_no_sign_of_life() {
    let one = start(quick(1, 1, &[(2, "")]), listen().0);
    let one_address = address(&one);
    let (mut lost, (kind, _)) =
        greet(one.transport.local_address(), &Hello::good(2, 1).bytes()).await;
    assert_eq!(kind, 2);
    let mut again = start(quick(2, 2, &[(1, &one_address)]), listen().0);
    again.events.until(Event::Connected(ONE)).await;
    // Data that the node's former start sends from now on is not accepted.
    eventually_async("the former connection is closed", async || {
        lost.write_all(&[0; 64]).await.is_err()
    })
    .await;
}

#[tokio::test]
async fn an_old_copy_is_admitted_once_nothing_depends_on_what_it_has_forgotten() {
    let (mut one, two, _reserved) = pair().await;
    within("the end", two.transport.shutdown()).await;
    one.events.until(Event::Disconnected(TWO)).await;
    let mut old = quick(2, 2, &[(1, &address(&one))]);
    let memory = Arc::new(Memory { questions_left: AtomicUsize::new(3), ..Memory::default() });
    old.lineage = Some(memory.clone());
    let mut old = start(old, listen().0);
    old.events.until(Event::Connected(ONE)).await;
    let asked = memory.asked.lock().unwrap();
    assert!(asked.len() > 3, "{asked:?}");
    assert!(asked.iter().all(|met| *met == [Start { number: 1, nonce: 1001 }]), "{asked:?}");
}

/// Earlier releases cannot answer inquiries about their starts.
#[tokio::test]
async fn numbers_decide_about_earlier_releases() {
    let one = start(quick(1, 1, &[(2, "")]), listen().0);
    let mut greeted = Vec::new();
    for (start, answer) in [(5, 2), (4, 3), (6, 2)] {
        let hello = Hello { from: (2, incarnation(2), start << 32 | 7), ..Hello::good(2, 1) };
        let (stream, (kind, payload)) = greet(one.transport.local_address(), &hello.bytes()).await;
        drop(stream);
        greeted.push(kind);
        assert_eq!(kind, answer, "start {start}: {payload:?}");
        if kind == 3 {
            let (reason, text) = refusal((kind, payload));
            assert_eq!(reason, 11);
            assert!(text.contains("is an old copy"), "{text}");
        }
    }
    assert_eq!(greeted, [2, 3, 2]);
}

/// Earlier releases refuse a hello message that has any additional bytes.
#[tokio::test]
async fn a_hello_is_readable_to_earlier_releases() {
    let peer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer_address = peer.local_addr().unwrap().to_string();
    let _one = start(quick(1, 3, &[(2, &peer_address)]), listen().0);
    let (mut stream, _) = within("a dialer", peer.accept()).await.unwrap();
    let (kind, hello) = within("a hello", read_envelope(&mut stream)).await.unwrap();
    assert_eq!(kind, 1);
    let good =
        Hello { class: hello[0], from: (1, incarnation(1), 3 << 32 | 1003), ..Hello::good(1, 2) };
    assert_eq!(hello, good.payload());
}

/// One start of node 2 hangs while node 1 decides whether to admit it. Then another start connects
/// to node 3, which sends node 1 an inquiry.
#[tokio::test]
async fn a_start_that_was_given_up_is_no_rival_of_the_next_one() {
    let (first, first_address) = listen();
    let met = || {
        let met = BTreeMap::from([(TWO, Start { number: 1, nonce: 1001 })]);
        Arc::new(Starts::new(met, Box::new(|_| Ok(()))))
    };
    let mut options = quick(1, 1, &[(2, ""), (3, "")]);
    options.starts = met();
    // Node 1 must send its inquiry within this time.
    options.timing.handshake_timeout = Duration::from_secs(2);
    let _one = start(options, first);
    let mut options = quick(3, 1, &[(1, &first_address), (2, "")]);
    options.starts = met();
    let three = start(options, listen().0);
    eventually_async("node 3 is connected", async || three.transport.is_connected(ONE)).await;
    let hello = Hello { from: (2, incarnation(2), 9 << 32 | 5), ..Hello::good(2, 1) };
    let greeting = envelope_of(VERSION, 1, FRAMES_NEWEST, &hello.payload());
    let mut hung = tokio::net::TcpStream::connect(&first_address).await.unwrap();
    hung.write_all(&greeting).await.unwrap();
    let (kind, _) = within("a question", read_envelope(&mut hung)).await.unwrap();
    assert!(kind > 3, "neither a welcome nor a refusal: {kind}");
    // Node 1 gets no response, and closes the connection.
    let closed = async { while read_envelope(&mut hung).await.is_ok() {} };
    within("the end of the handshake", closed).await;
    let mut again = start(quick(2, 2, &[(3, &address(&three))]), listen().0);
    again.events.until(Event::Connected(NodeId(3))).await;
}
