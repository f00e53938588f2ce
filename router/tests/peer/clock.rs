//! Nodes measure the difference between their clocks and those of their peers.

use crate::peer::support::{Event, FakePeer, listen, metric, options, start, within};
use bytes::BytesMut;
use flotilla_router::transport::Transport;
use flotilla_router::transport::frame::{
    Assembly, FrameContent, Keepalive, ParseResult, decode_frame, encode_keepalive, parse,
};
use flotilla_shard::NodeId;
use flotilla_testkit::eventually_async;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TWO: NodeId = NodeId(2);

fn wall_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as u64
}

/// Responds to the next keepalive with a clock that is `offset_us` ahead.
async fn answer(liveness: &mut TcpStream, offset_us: i64) {
    let mut buffer = BytesMut::new();
    let token = loop {
        match parse(&mut buffer, 1 << 20).unwrap() {
            ParseResult::Frame(frame) => {
                let mut messages = Vec::new();
                let decoded = decode_frame(frame, &mut Assembly::new(0), &mut messages).unwrap();
                if let FrameContent::Keepalive(sign) = decoded {
                    break sign.token;
                }
            }
            ParseResult::Missing(_) => {
                let read = liveness.read_buf(&mut buffer);
                assert!(within("a keepalive", read).await.unwrap() > 0);
            }
        }
    };
    assert_ne!(token, 0, "a dialer's token is not 0");
    let mut reply = BytesMut::new();
    let wall_us = wall_us().saturating_add_signed(offset_us);
    encode_keepalive(&mut reply, Keepalive { token, wall_us });
    liveness.write_all(&reply).await.unwrap();
}

#[tokio::test]
async fn a_peer_whose_clock_is_ahead_is_seen() {
    let (peer, address) = FakePeer::new(2).await;
    let (listener, _) = listen();
    let mut one = start(options(1, &[(2, &address)]), listener);
    let [mut liveness, _data, _bulk] = peer.welcome_all().await;
    one.events.until(Event::Connected(TWO)).await;
    assert!(one.transport.clock_offsets().is_empty(), "no clock was compared yet");
    // The node ignores a response that took more than a second, so a single response may not be
    // enough.
    eventually_async("the offset is known", async || {
        answer(&mut liveness, 5_000_000).await;
        !one.transport.clock_offsets().is_empty()
    })
    .await;
    let offset_ms = one.transport.clock_offsets()[&TWO];
    assert!((4000..=5500).contains(&offset_ms), "{offset_ms} ms");
    let gauge = metric(&one.metrics, "flotilla_peer_clock_offset_seconds");
    assert!((gauge * 1000.0 - offset_ms as f64).abs() < 2.0, "{gauge} s");
    assert_eq!(one.transport.peers()[0].clock_offset_us.map(|us| us / 1000), Some(offset_ms));

    // A node without a connection has no clock offset.
    drop(liveness);
    eventually_async("the offset is forgotten", async || one.transport.clock_offsets().is_empty())
        .await;
}

#[tokio::test]
async fn two_nodes_of_one_machine_agree() {
    let (one_listener, one_address) = listen();
    let (two_listener, two_address) = listen();
    let peers = [(1, one_address.as_str()), (2, two_address.as_str())];
    let one = start(options(1, &peers), one_listener);
    let two = start(options(2, &peers), two_listener);
    eventually_async("both have compared their clocks", async || {
        [&one, &two].iter().all(|node| !node.transport.clock_offsets().is_empty())
    })
    .await;
    let offset_ms = one.transport.clock_offsets()[&TWO];
    assert!(offset_ms.abs() < 500, "{offset_ms} ms on one machine");
}
