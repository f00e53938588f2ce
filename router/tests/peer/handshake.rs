//! Every refusal of the handshake, from both sides, with its text.

use crate::peer::support::*;
use flotilla_router::cluster::upgrade::Report;
use flotilla_router::transport::{
    PeerMessage, PeerMetrics, RefusalReason, TcpTransport, Transport, TransportTiming,
};
use flotilla_shard::{Call, NodeId, Operation, Write};
use flotilla_testkit::eventually_async;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;

/// Sends a greeting to node 1, whose peers are nodes 2 and 3, and returns reason and text of its refusal.
async fn refused(greeting: Vec<u8>) -> (u8, String) {
    refused_with_count(greeting, 1.0).await
}

/// Like `refused`, but expects the metric of refused handshakes to reach `count`.
async fn refused_with_count(greeting: Vec<u8>, count: f64) -> (u8, String) {
    let (listener, _) = listen();
    let one = start(options(1, &[(2, ""), (3, "")]), listener);
    let (mut stream, answer) = greet(one.transport.local_address(), &greeting).await;
    let mut rest = Vec::new();
    within("the end", stream.read_to_end(&mut rest)).await.unwrap();
    assert!(rest.is_empty());
    drop(stream);
    until_metric(&one.metrics, "flotilla_peer_rejected_handshakes_total", count).await;
    refusal(answer)
}

fn says(refusal: &(u8, String), reason: u8, words: &[&str]) {
    assert_eq!(refusal.0, reason, "{refusal:?}");
    for word in words {
        assert!(refusal.1.contains(word), "{word:?} is not in {refusal:?}");
    }
}

#[tokio::test]
async fn another_protocol_version() {
    let hello = Hello::good(2, 1);
    for other in [1, VERSION + 1] {
        let refusal = refused(envelope(other, 1, &hello.payload())).await;
        says(
            &refusal,
            1,
            &[&format!("protocol {VERSION}"), &format!("the caller {other}"), "run releases"],
        );
    }
}

#[tokio::test]
async fn another_cluster() {
    let refusal = refused(Hello { cluster: 7, ..Hello::good(2, 1) }.bytes()).await;
    says(&refusal, 2, &["cluster", "00000007", "correct the peer addresses"]);
}

#[tokio::test]
async fn an_unknown_node_that_is_early_and_raises_no_alarm() {
    let refusal = refused_with_count(Hello::good(9, 1).bytes(), 0.0).await;
    says(&refusal, 8, &["node 1 does not know node 9 yet", "newest list of nodes"]);
}

#[tokio::test]
async fn a_wiped_directory_of_the_caller() {
    let refusal = refused(Hello { from: (2, 999, 1), ..Hello::good(2, 1) }.bytes()).await;
    says(&refusal, 4, &["node 2", "wiped or replaced", "vote twice", "restore", "--join to add"]);
}

#[tokio::test]
async fn a_wiped_directory_of_the_called() {
    let refusal = refused(Hello { to: (1, 999), ..Hello::good(2, 1) }.bytes()).await;
    says(&refusal, 4, &["node 2 expects node 1", "wiped or replaced", "restore"]);
}

#[tokio::test]
async fn the_address_of_another_node() {
    let refusal = refused(Hello { to: (3, 300), ..Hello::good(2, 1) }.bytes()).await;
    says(&refusal, 6, &["this is node 1, not node 3", "correct the address"]);
}

#[tokio::test]
async fn two_nodes_of_one_id() {
    let refusal = refused(Hello { from: (1, 555, 1), ..Hello::good(1, 1) }.bytes()).await;
    says(&refusal, 7, &["two nodes", "same id"]);
}

#[tokio::test]
async fn a_malformed_greeting() {
    let mut changed = Hello::good(2, 1).bytes();
    *changed.last_mut().unwrap() ^= 1;
    says(&refused(changed).await, 9, &["checksum"]);
    says(&refused(envelope(VERSION, 77, b"")).await, 9, &["unknown kind"]);
}

/// A load balancer may check the port with or without a request. That does not count as a refused node.
#[tokio::test]
async fn checks_of_the_port_are_no_refusals() {
    let (foreign, rejected) =
        ("flotilla_peer_foreign_connections_total", "flotilla_peer_rejected_handshakes_total");
    let (listener, _) = listen();
    let one = start(options(1, &[(2, "")]), listener);
    let address = one.transport.local_address();
    let connect = || async { tokio::net::TcpStream::connect(address).await.unwrap() };
    drop(connect().await);
    for count in [1.0, 2.0] {
        let mut check = connect().await;
        check.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        until_metric(&one.metrics, foreign, count).await;
    }
    assert_eq!(metric(&one.metrics, rejected), 0.0);
    // The caller neither reads the refusal nor closes the connection.
    let mut refused = connect().await;
    let hello = Hello { cluster: 7, ..Hello::good(9, 1) };
    refused.write_all(&hello.bytes()).await.unwrap();
    until_metric(&one.metrics, rejected, 1.0).await;
    assert_eq!(metric(&one.metrics, foreign), 2.0);
}

#[tokio::test]
async fn a_greeting_that_never_ends() {
    let (listener, _) = listen();
    let mut options = options(1, &[]);
    options.timing =
        TransportTiming { handshake_timeout: Duration::from_millis(50), ..Default::default() };
    let one = start(options, listener);
    let mut stream = tokio::net::TcpStream::connect(one.transport.local_address()).await.unwrap();
    let mut rest = Vec::new();
    within("the end", stream.read_to_end(&mut rest)).await.unwrap();
    assert_eq!(rest, b"");
    assert_eq!(metric(&one.metrics, "flotilla_peer_rejected_handshakes_total"), 0.0);
}

#[tokio::test]
async fn silent_connections_keep_no_peer_out() {
    let (listener, _) = listen();
    let one = start(options(1, &[(2, "")]), listener);
    let address = one.transport.local_address();
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(tokio::net::TcpStream::connect(address).await.unwrap());
    }
    let (_stream, (kind, _)) = greet(address, &Hello::good(2, 1).bytes()).await;
    assert_eq!(kind, 2, "a welcome");
}

/// Waits until the node reports why it cannot connect to `peer`.
async fn complaint(transport: &TcpTransport, peer: u64) -> String {
    eventually_async("the dialer reports an error", async || {
        transport.peers().into_iter().find(|status| status.node == NodeId(peer)).unwrap().last_error
    })
    .await
}

#[tokio::test]
async fn a_node_that_reaches_itself_says_so() {
    let (listener, address) = listen();
    let one = start(options(1, &[(2, &address)]), listener);
    let error = complaint(&one.transport, 2).await;
    assert!(error.contains("reached itself") && error.contains("node 2"), "{error}");
}

#[tokio::test]
async fn a_dialer_names_the_node_that_it_reached_instead() {
    let ((first, _), (third, third_address)) = (listen(), listen());
    let _three = start(options(3, &[(1, "")]), third);
    let one = start(options(1, &[(2, &third_address)]), first);
    let error = complaint(&one.transport, 2).await;
    assert!(error.contains("this is node 3, not node 2"), "{error}");
}

#[tokio::test]
async fn a_dialer_learns_why_its_own_directory_is_refused() {
    let ((first, first_address), (second, second_address)) = (listen(), listen());
    let one = start(options(1, &[(2, &second_address)]), first);
    let mut wiped = options(2, &[(1, &first_address)]);
    wiped.incarnation = 999;
    let two = start(wiped, second);
    let error = complaint(&two.transport, 1).await;
    assert!(error.contains("vote twice"), "{error}");
    // The other side records which node it refused, and why.
    let refusal = one.transport.peers()[0].last_refusal.clone().unwrap();
    assert_eq!(refusal.reason, RefusalReason::WrongIncarnation);
}

#[tokio::test]
async fn a_dialer_recognizes_other_programs() {
    let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = other.local_addr().unwrap().to_string();
    let (listener, _) = listen();
    let one = start(options(1, &[(2, &address)]), listener);
    let (mut stream, _) = within("a dialer", other.accept()).await.unwrap();
    stream.write_all(b"-ERR unknown command\r\n").await.unwrap();
    let error = complaint(&one.transport, 2).await;
    assert!(error.contains("not a Flotilla peer port"), "{error}");
}

#[tokio::test]
async fn contradictory_options_do_not_start() {
    let start = |options| {
        let (inbound, _events) = recorder();
        let runtimes = vec![Handle::current()];
        let metrics = PeerMetrics::new();
        let started = TcpTransport::start(options, listen().0, inbound, runtimes, metrics);
        started.err().expect("refused").to_string()
    };
    let mut other = options(1, &[(1, "")]);
    other.incarnation = 5;
    assert!(start(other).contains("listed with data directory"));
}

#[tokio::test]
async fn a_release_that_reads_less_than_the_cluster_has_risen_to() {
    let (peer, address) = FakePeer::new(2).await;
    let (listener, _) = listen();
    let options = options(1, &[(2, &address)]);
    options.format_risen.store(2, Relaxed);
    let one = start(options, listener);
    // Older releases send 0 instead of the highest format that they read.
    let greeting = Hello::good(2, 1).bytes();
    let (_stream, answer) = greet(one.transport.local_address(), &greeting).await;
    says(
        &refusal(answer),
        10,
        &["was upgraded to format 2", "node 2 reads up to 1", "newer release"],
    );
    let _welcomed = peer.welcome().await;
    eventually_async("the dialer reports the format", async || {
        one.transport.peers()[0].last_error.as_ref().is_some_and(|it| it.contains("upgraded"))
    })
    .await;
}

/// A request that only newer releases read.
fn call(id: u64) -> PeerMessage {
    let mut message = request(id, 1);
    if let PeerMessage::Request { body, .. } = &mut message {
        let call = Call { keys: vec!["a".into()], guards: Vec::new(), body: "script".into() };
        body.operation = Operation::Write(Write::Call(Box::new(call)));
    }
    message
}

/// A refused request is rerouted or retried by its sender. If it were dropped silently, the client
/// would wait until its deadline.
#[tokio::test]
async fn requests_are_refused_while_the_release_of_the_peer_is_unknown() {
    let (listener, _) = listen();
    let one = start(options(1, &[(2, "")]), listener);
    let report = one.transport.send(NodeId(2), vec![call(7), request(8, 1)]);
    assert_eq!(report.refused_requests, [7, 8]);
}

/// An older release would treat unknown messages as corruption and close the connection.
#[tokio::test]
async fn older_releases_get_no_messages_that_they_cannot_read() {
    let (peer, address) = FakePeer::new(2).await;
    let (listener, _) = listen();
    let one = start(options(1, &[(2, &address)]), listener);
    let [liveness, data, _bulk] = peer.welcome_all().await;
    until_all_connected(&one.transport).await;
    assert_eq!(one.transport.reads(NodeId(2)), Some(1));
    let newer = [
        PeerMessage::Question { id: 1, question: "who".into() },
        PeerMessage::Answer { id: 1, answer: "me".into() },
        PeerMessage::CursorLookup { cursor: 7 },
        PeerMessage::CursorPosition { cursor: 7, next: None },
    ];
    let mut watch = request(1, 9);
    if let PeerMessage::Request { body, .. } = &mut watch {
        body.operation = Operation::Watch { keys: vec!["a".into()] };
    }
    let report = one.transport.send(NodeId(2), vec![call(10)]);
    assert_eq!(report.refused_requests, [10]);
    one.transport.send(NodeId(2), [newer.to_vec(), vec![watch]].concat());
    let mut frames = FrameReader::new(data);
    let received = frames.next().await.expect("a frame");
    let [PeerMessage::Request { body, .. }] = &received[..] else { panic!("{received:?}") };
    // Only the request arrives, converted to an operation that the older release knows.
    assert_eq!(body.operation, Operation::GetMany { keys: vec!["a".into()] });
    let report = Report { serial: 7, ..Report::default() };
    one.transport.send(NodeId(2), vec![PeerMessage::Formats(report), heartbeat(9)]);
    let mut frames = FrameReader::new(liveness);
    assert_eq!(frames.next().await.map(|messages| ids(&messages)), Some(vec![9]));
}
