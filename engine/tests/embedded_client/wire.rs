//! Hand-written clients and nodes that send the raw bytes of
//! `docs/internals/formats/peer-protocol.md`, and break its rules.

use super::{assert_refused, connect, metric};
use crate::kit::{REQUEST_TIMEOUT, TestCluster, eventually_async, shut_down};
use bytes::BytesMut;
use flotilla::{ConnectFailure, Consistency, Engine, Epoch, GroupId};
use flotilla_router::transport::frame::{
    Assembly, FrameLimits, ParseResult, decode_frame, encode_frame, parse,
};
use flotilla_router::transport::{ForwardedRequest, PeerMessage};
use flotilla_shard::{Answer, META_GROUP, Operation, Origin, Refusal, Write as Change};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

const FRAME_BYTES_MAX: usize = 64 << 20;

fn envelope(kind: u8, reads: u8, payload: &[u8]) -> Vec<u8> {
    let header = [&[4, 0, kind, reads], &(payload.len() as u32).to_le_bytes()[..]].concat();
    let step = |crc: u32, _| (crc >> 1) ^ if crc & 1 == 1 { 0x82f6_3b78 } else { 0 };
    let add = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), step);
    let checksum = !header.iter().chain(payload).fold(!0, add);
    [b"FLOTPEER", &header[..], &checksum.to_le_bytes(), payload].concat()
}

/// Reads a handshake message, and returns its kind.
fn read_kind(stream: &mut TcpStream) -> u8 {
    let mut header = [0; 20];
    stream.read_exact(&mut header).unwrap();
    let length = u32::from_le_bytes(header[12..16].try_into().unwrap());
    stream.read_exact(&mut vec![0; length as usize]).unwrap();
    header[10]
}

struct RawClient {
    stream: TcpStream,
    buffer: BytesMut,
}

impl RawClient {
    fn connect(address: &str) -> RawClient {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(REQUEST_TIMEOUT)).unwrap();
        stream.write_all(&envelope(11, 17, b"\r\n\r\n")).unwrap();
        assert_eq!(read_kind(&mut stream), 12);
        RawClient { stream, buffer: BytesMut::new() }
    }

    fn send(&mut self, messages: Vec<PeerMessage>) {
        let cut = FrameLimits { target_bytes: FRAME_BYTES_MAX, frame_bytes_max: FRAME_BYTES_MAX };
        let mut frame = BytesMut::new();
        encode_frame(&mut VecDeque::from(messages), cut, &mut frame, |_| {});
        self.stream.write_all(&frame).unwrap();
    }

    /// The next reply; `None` at the end of the connection.
    fn reply(&mut self) -> Option<Result<Answer, Refusal>> {
        loop {
            let mut messages = Vec::new();
            if let ParseResult::Frame(frame) = parse(&mut self.buffer, FRAME_BYTES_MAX).unwrap() {
                decode_frame(frame, &mut Assembly::new(0), &mut messages).unwrap();
            } else {
                let mut bytes = [0; 4096];
                let count = self.stream.read(&mut bytes).ok().filter(|count| *count > 0)?;
                self.buffer.extend_from_slice(&bytes[..count]);
            }
            for message in messages {
                assert!(!matches!(message, PeerMessage::Users(_)));
                if let PeerMessage::Reply { result, .. } = message {
                    return Some(result);
                }
            }
        }
    }
}

fn request(group: GroupId, operation: Operation) -> PeerMessage {
    let (consistency, origin) = (Consistency::Linearizable, Origin::default());
    let (epoch, timeout) = (Epoch::FIRST, REQUEST_TIMEOUT);
    let body = ForwardedRequest { group, epoch, operation, consistency, origin, timeout };
    PeerMessage::Request { id: 1, body }
}

#[tokio::test]
async fn an_earlier_release_is_named_as_such() {
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = port.local_addr().unwrap().to_string();
    let earlier = std::thread::spawn(move || {
        let (mut stream, _) = port.accept().unwrap();
        assert_eq!(read_kind(&mut stream), 11);
        let text = b"malformed greeting: unknown kind of message";
        let refusal = [&[9, text.len() as u8, 0, 0, 0], &text[..]].concat();
        stream.write_all(&envelope(3, 0, &refusal)).unwrap();
    });
    assert_refused(Engine::connect([address]).await, ConnectFailure::OlderRelease, "upgrade");
    earlier.join().unwrap();
}

#[tokio::test]
async fn a_client_can_do_nothing_but_use_keys() {
    let cluster = TestCluster::new(1);
    let (node, address) = (cluster.start(1).await, cluster.address(1));
    let db = connect(address).await;
    let shard = db.shards().await.unwrap()[0].id;
    let mut client = RawClient::connect(address);
    let get = |key: &'static str| Operation::Get { key: key.into() };
    for (group, operation) in [
        (META_GROUP, get("users")),
        (META_GROUP, Operation::Write(Change::Delete { keys: vec!["groups".into()] })),
        (shard, Operation::Write(Change::Reap { keys: vec!["key".into()] })),
    ] {
        client.send(vec![request(group, operation)]);
        let reply = client.reply().unwrap();
        assert!(
            matches!(&reply, Err(Refusal::Storage(it)) if it.contains("only nodes")),
            "{reply:?}"
        );
    }
    client.send(vec![request(shard, get("key"))]);
    assert_eq!(client.reply(), Some(Ok(Answer::Value(None))));
    client.send(vec![PeerMessage::Address("127.0.0.1:1".to_owned())]);
    assert_eq!(client.reply(), None);
    assert_eq!(metric(&node, "flotilla_peer_malformed_frames_total"), 1);
    shut_down([db, node]).await;
}

#[tokio::test]
async fn clients_that_read_no_replies_are_disconnected_and_others_go_on() {
    let cluster = TestCluster::new(1);
    let address = cluster.address(1);
    let node = cluster.builder(1).budget_bytes(32 << 20).start().await.unwrap();
    let db = connect(address).await;
    db.put("large", vec![7; 1 << 20]).await.unwrap();
    let shard = db.shards().await.unwrap()[0].id;
    let mut slow = [(); 5].map(|()| RawClient::connect(address));
    for client in &mut slow {
        client.send(vec![request(shard, Operation::Get { key: "large".into() }); 200]);
    }
    let held = || {
        let families = node.registry().gather();
        let family = families.iter().find(|it| it.name() == "flotilla_memory_bytes").unwrap();
        let parts = family.get_metric().iter();
        let outboxes = parts.filter(|it| it.get_label()[0].value() == "outboxes");
        outboxes.map(|it| it.get_gauge().get_value() as u64).sum::<u64>()
    };
    let mut most = 0;
    eventually_async("the slow clients are disconnected", async || {
        db.put("small", "value").await.unwrap();
        most = held().max(most);
        most > 0 && metric(&node, "flotilla_peer_clients") == 1
    })
    .await;
    assert!(most < 12 << 20, "{most}");
    assert_eq!(db.get("large").await.unwrap().unwrap().len(), 1 << 20);
    eventually_async("the outboxes are empty", async || held() == 0).await;
    shut_down([db, node]).await;
}
