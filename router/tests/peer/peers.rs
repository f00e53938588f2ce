//! Peers that come, go and move while the transport runs.

use crate::peer::support::*;
use bytes::Bytes;
use flotilla_router::transport::{PeerAddress, SendReport, Transport};
use flotilla_shard::NodeId;
use flotilla_testkit::eventually_async;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
/// Longer than any test.
const NEVER: Duration = Duration::from_secs(3600);

fn listed(peers: &[(u64, &str)]) -> BTreeMap<NodeId, PeerAddress> {
    options(99, peers).peers
}

fn address(node: &Node) -> String {
    node.transport.local_address().to_string()
}

async fn until_connections(node: &Node, count: f64) {
    until_metric(&node.metrics, "flotilla_peer_connections", count).await;
}

#[tokio::test]
async fn a_lone_node_gets_peers_later() {
    let mut one = start(options(1, &[]), listen().0);
    assert_eq!(one.transport.send(TWO, vec![request(1, 1)]).refused_requests, [1]);
    let mut two = start(options(2, &[(1, &address(&one))]), listen().0);
    one.transport.set_peers(listed(&[(1, &address(&one)), (2, &address(&two))]));
    one.events.until(Event::Connected(TWO)).await;
    two.events.until(Event::Connected(ONE)).await;
    assert_eq!(one.transport.peers().len(), 1, "without itself");
    assert_eq!(one.transport.send(TWO, vec![append(3, Bytes::new())]), SendReport::default());
    assert_eq!(two.transport.send(ONE, vec![append(4, Bytes::new())]), SendReport::default());
    assert_eq!(ids(&two.events.received(ONE).await), [3]);
    assert_eq!(ids(&one.events.received(TWO).await), [4]);
}

#[tokio::test]
async fn a_removed_peer_is_disconnected_and_its_requests_are_reported() {
    let (peer, peer_address) = FakePeer::new(2).await;
    let mut one = start(options(1, &[(2, &peer_address)]), listen().0);
    let [_liveness, mut data, _bulk] = peer.welcome_all().await;
    until_all_connected(&one.transport).await;
    one.events.until(Event::Connected(TWO)).await;
    let (mut caller, (kind, _)) =
        greet(one.transport.local_address(), &Hello::good(2, 1).bytes()).await;
    assert_eq!(kind, 2, "a connection of the peer, too");
    until_connections(&one, 4.0).await;
    // More than the buffers of the socket hold.
    for id in 0..40 {
        assert_eq!(one.transport.send(TWO, vec![request(id, 1 << 20)]), SendReport::default());
    }

    one.transport.set_peers(BTreeMap::new());
    assert_eq!(one.transport.send(TWO, vec![request(50, 1)]).refused_requests, [50]);
    assert!(!one.transport.is_connected(TWO) && one.transport.peers().is_empty());
    let mut unsent = Vec::new();
    while unsent.is_empty() {
        if let Event::Unsent(TWO, requests) = one.events.next().await {
            unsent = requests;
        }
    }
    assert!(unsent.contains(&39) && unsent.len() > 5, "{unsent:?}");
    one.events.until(Event::Disconnected(TWO)).await;
    until_connections(&one, 0.0).await;
    assert_eq!(metric(&one.metrics, "flotilla_peer_outbox_bytes"), 0.0);
    let mut rest = Vec::new();
    let _ = within("the end of its connection", caller.read_to_end(&mut rest)).await;
    let _ = within("the end of ours", data.read_to_end(&mut rest)).await;

    let hello = Hello::good(2, 1).bytes();
    let (_, answer) = greet(one.transport.local_address(), &hello).await;
    let (reason, text) = refusal(answer);
    let wanted = "node 2 was removed from the cluster: start it with an empty data directory and \
                  --join to add this machine again";
    assert!(reason == 3 && text.starts_with(wanted), "{reason}: {text}");
    assert!(text.contains("Keep the old directory"), "{text}");
}

#[tokio::test]
async fn another_incarnation_replaces_the_peer() {
    let two = start(options(2, &[(1, "")]), listen().0);
    let mut one = start(options(1, &[(2, &address(&two))]), listen().0);
    one.events.until(Event::Connected(TWO)).await;
    let mut wiped_options = options(2, &[(1, &address(&one))]);
    (wiped_options.incarnation, wiped_options.boot) = (999, 2);
    let mut wiped = start(wiped_options, listen().0);

    let now = PeerAddress { address: address(&wiped), incarnation: 999 };
    one.transport.set_peers(BTreeMap::from([(TWO, now)]));
    // The events must come in this order, or the new connection would look lost.
    one.events.until(Event::Disconnected(TWO)).await;
    one.events.until(Event::Connected(TWO)).await;
    wiped.events.until(Event::Connected(ONE)).await;
    one.transport.send(TWO, vec![append(7, Bytes::new())]);
    assert_eq!(ids(&wiped.events.received(ONE).await), [7]);
    let (_, answer) = greet(one.transport.local_address(), &Hello::good(2, 1).bytes()).await;
    assert_eq!(refusal(answer).0, 4);
}

/// The reconnect backoff is endless here, so only the new address can end it.
#[tokio::test]
async fn a_new_address_is_dialed_at_once() {
    let two = start(options(2, &[(1, "")]), listen().0);
    let mut one_options = options(1, &[(2, &address(&two))]);
    (one_options.timing.reconnect_min, one_options.timing.reconnect_max) = (NEVER, NEVER);
    one_options.timing.handshake_timeout = NEVER;
    let mut one = start(one_options, listen().0);
    until_all_connected(&one.transport).await;
    two.transport.shutdown().await;
    one.events.until(Event::Disconnected(TWO)).await;

    // Accepts connections and never answers.
    let (_silent, silent_address) = listen();
    one.transport.set_peers(listed(&[(2, &silent_address)]));
    let moved_options = |boot| {
        let mut options = options(2, &[(1, "")]);
        options.boot = boot;
        options
    };
    let mut moved = start(moved_options(2), listen().0);
    one.transport.set_peers(listed(&[(2, &address(&moved))]));
    one.events.until(Event::Connected(TWO)).await;
    until_all_connected(&one.transport).await;
    one.transport.send(TWO, vec![append(7, Bytes::new())]);
    assert_eq!(ids(&moved.events.received(ONE).await), [7]);

    // An open connection survives a change of the address. The new address applies to the next
    // connection.
    let mut again = start(moved_options(3), listen().0);
    one.transport.set_peers(listed(&[(2, &address(&again))]));
    one.transport.send(TWO, vec![append(8, Bytes::new())]);
    assert_eq!(ids(&moved.events.received(ONE).await), [8]);
    moved.transport.shutdown().await;
    one.events.until(Event::Disconnected(TWO)).await;
    one.events.until(Event::Connected(TWO)).await;
    one.transport.send(TWO, vec![append(9, Bytes::new())]);
    assert_eq!(ids(&again.events.received(ONE).await), [9]);
}

#[tokio::test]
async fn a_peer_without_an_address_connects_by_itself() {
    let mut one = start(options(1, &[(2, ""), (3, "")]), listen().0);
    let mut two = start(options(2, &[(1, &address(&one))]), listen().0);
    two.events.until(Event::Connected(ONE)).await;
    two.transport.send(ONE, vec![append(1, Bytes::new())]);
    assert_eq!(ids(&one.events.received(TWO).await), [1]);
    let status = &one.transport.peers()[0];
    assert!(!status.is_connected() && status.last_error.is_none(), "it was dialed: {status:?}");

    one.transport.set_peers(listed(&[(2, &address(&two)), (3, "")]));
    one.events.until(Event::Connected(TWO)).await;
    // A list in which the address is missing again does not make the peer unreachable.
    one.transport.set_peers(listed(&[(2, ""), (3, "")]));
    assert_eq!(one.transport.peers()[0].address, address(&two));
}

/// The list changes all the time, from several threads, while messages flow.
#[tokio::test]
async fn messages_to_the_others_flow_while_peers_change() {
    const COUNT: u64 = 20_000;
    let mut three = start(options(3, &[(1, "")]), listen().0);
    let two = start(options(2, &[(1, "")]), listen().0);
    let mut one = start(options(1, &[(3, &address(&three))]), listen().0);
    one.events.until(Event::Connected(NodeId(3))).await;
    let with_two = listed(&[(2, &address(&two)), (3, &address(&three))]);
    let without_two = listed(&[(3, &address(&three))]);
    // Each thread changes the list once for each batch that arrives.
    let threads = [with_two.clone(), without_two].map(|peers| {
        let (arrived, batches) = mpsc::channel();
        let transport = one.transport.clone();
        let thread = std::thread::spawn(move || {
            for () in batches {
                transport.set_peers(peers.clone());
                transport.send(TWO, vec![request(1, 1000), heartbeat(1)]);
            }
        });
        (arrived, thread)
    });
    let (mut sent, mut expected) = (0, 0);
    while expected < COUNT {
        if sent < COUNT && sent < expected + 1000 {
            let batch = (sent..sent + 100).map(|id| append(id, Bytes::new())).collect();
            assert_eq!(one.transport.send(NodeId(3), batch), SendReport::default());
            sent += 100;
            continue;
        }
        for id in ids(&three.events.received(ONE).await) {
            assert_eq!(id, expected);
            expected += 1;
        }
        threads.iter().for_each(|(arrived, _)| arrived.send(()).unwrap());
    }
    for (arrived, thread) in threads {
        drop(arrived);
        thread.join().unwrap();
    }
    while let Some(event) = one.events.try_next() {
        assert_ne!(event, Event::Disconnected(NodeId(3)));
    }
    one.transport.set_peers(with_two);
    until_all_connected(&one.transport).await;
    within("the end of all tasks", one.transport.shutdown()).await;
    assert_eq!(metric(&one.metrics, "flotilla_peer_connections"), 0.0);
}

#[tokio::test]
async fn nothing_starts_after_the_end() {
    let one = start(options(1, &[]), listen().0);
    within("the end", one.transport.shutdown()).await;
    let (_peer, peer_address) = FakePeer::new(2).await;
    one.transport.set_peers(listed(&[(2, &peer_address)]));
    assert!(one.transport.peers().is_empty());
    within("the end again", one.transport.shutdown()).await;
}

/// The address of node 3 leads to a copy of node 3, whose cluster has removed node 1.
#[tokio::test]
async fn a_node_ends_when_most_others_say_that_it_was_removed() {
    let quick = |me: u64, peers: &[(u64, &str)]| {
        let mut options = options(me, peers);
        options.timing.keep_alive = Duration::from_millis(20);
        options.timing.reconnect_min = Duration::from_millis(1);
        options.timing.reconnect_max = Duration::from_millis(5);
        options
    };
    let (first, first_address) = listen();
    let two = start(quick(2, &[(1, &first_address)]), listen().0);
    let copy = start(quick(3, &[]), listen().0);
    copy.transport.set_nodes(BTreeMap::new(), &BTreeSet::from([ONE]));
    let mut one = start(quick(1, &[(2, &address(&two)), (3, &address(&copy))]), first);
    one.events.until(Event::Connected(TWO)).await;
    let refused = || metric(&copy.metrics, "flotilla_peer_rejected_handshakes_total");
    eventually_async("the copy has refused node 1 a hundred times", async || refused() >= 100.0)
        .await;
    while let Some(event) = one.events.try_next() {
        assert!(!matches!(event, Event::Removed(_)), "node 2 accepts it: {event:?}");
    }
    two.transport.set_nodes(BTreeMap::new(), &BTreeSet::from([ONE]));
    while !matches!(one.events.next().await, Event::Removed(_)) {}
}
