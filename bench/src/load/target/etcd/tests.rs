//! Tests a session against a mock server that sends scripted replies and then closes the
//! connection.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, Response};
use tokio::net::TcpListener;

use super::session::EtcdSession;
use crate::load::target::testing::{complete, get, put};
use crate::load::target::{Operation, Outcome};

/// The reply of etcd 3.4.23 to `etcdctl get k` after `put k v`.
const FOUND: &[u8] =
    b"\0\0\0\0,\n\x1a\x08\xaa\xf4\xe5\xf5\x99\xf3\xeb\xe7\xd1\x01\x10\x8d\xf2\xf4\x8e\xc1\xf7\xa6\xd7\
    \xbd\x01\x18\x02 \x02\x12\x0c\n\x01k\x10\x02\x18\x02 \x01*\x01v \x01";

/// The reply to one request.
#[derive(Clone, Copy)]
enum Reply {
    /// A message in two pieces, then the status 0.
    Message(&'static [u8]),
    /// A failure reply that consists of headers only.
    Failure(&'static str),
    /// No reply: the connection is closed after all requests were received.
    Nothing,
}

/// A server with one list of replies per connection, in the order of the requests.
async fn serve(connections: Vec<Vec<Reply>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for replies in connections {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let hangs_up = replies.iter().any(|reply| matches!(reply, Reply::Nothing));
            let mut unanswered = Vec::new();
            for reply in replies {
                let (request, respond) = connection.accept().await.unwrap().unwrap();
                assert_eq!(request.headers()["te"], "trailers");
                match send(reply, respond) {
                    Some(respond) => unanswered.push((request, respond)),
                    None => drop(request),
                }
            }
            if !hangs_up {
                // Keep the connection open until the client closes it.
                while connection.accept().await.is_some() {}
            }
        }
    });
    address
}

fn send(reply: Reply, mut respond: SendResponse<Bytes>) -> Option<SendResponse<Bytes>> {
    let head = || Response::builder().header("content-type", "application/grpc");
    match reply {
        Reply::Message(message) => {
            let mut body = respond.send_response(head().body(()).unwrap(), false).unwrap();
            let (one, other) = message.split_at(message.len() / 2);
            body.send_data(Bytes::from_static(one), false).unwrap();
            body.send_data(Bytes::from_static(other), false).unwrap();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", "0".parse().unwrap());
            body.send_trailers(trailers).unwrap();
            None
        }
        Reply::Failure(status) => {
            let head = head().header("grpc-status", status).header("grpc-message", "refused");
            respond.send_response(head.body(()).unwrap(), true).unwrap();
            None
        }
        Reply::Nothing => Some(respond),
    }
}

#[tokio::test]
async fn replies_are_matched_to_requests_and_failures_are_distinguished() {
    const EMPTY: &[u8] = b"\0\0\0\0\0";
    let replies = [
        Reply::Message(FOUND),
        Reply::Message(EMPTY),
        Reply::Failure("8"),
        Reply::Failure("14"),
        Reply::Failure("14"),
        Reply::Message(EMPTY),
    ];
    let address = serve(vec![replies.to_vec()]).await;
    let mut session = EtcdSession::open(vec![address], 0).await.unwrap();
    let outcomes =
        complete(&mut session, vec![get("k"), put("k"), put("k"), put("k"), get("k"), get("k")])
            .await;
    let reason = || "refused".into();
    assert_eq!(
        outcomes,
        [
            Outcome::read(Some(Bytes::from_static(b"v"))),
            Outcome::WRITTEN,
            Outcome::NoEffect(reason()),
            Outcome::Unknown(reason()),
            Outcome::NoEffect(reason()),
            Outcome::read(None),
        ]
    );
}

#[tokio::test]
async fn a_read_modify_write_writes_after_its_read() {
    let replies = vec![Reply::Message(FOUND), Reply::Message(b"\0\0\0\0\0")];
    let address = serve(vec![replies]).await;
    let mut session = EtcdSession::open(vec![address], 0).await.unwrap();
    let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(b"w"));
    let outcomes = complete(&mut session, vec![Operation::ReadModifyWrite { key, value }]).await;
    assert_eq!(outcomes, [Outcome::read(Some(Bytes::from_static(b"v")))]);
}

#[tokio::test]
async fn a_lost_connection_completes_all_operations_in_flight_and_is_replaced() {
    let first = vec![Reply::Nothing, Reply::Nothing, Reply::Message(FOUND)];
    let address = serve(vec![first, vec![Reply::Message(FOUND)]]).await;
    let mut session = EtcdSession::open(vec![address], 0).await.unwrap();
    let outcomes = complete(&mut session, vec![get("k"), put("k"), get("k")]).await;
    assert!(matches!(outcomes[0], Outcome::NoEffect(_)), "{outcomes:?}");
    assert!(matches!(outcomes[1], Outcome::Unknown(_)), "{outcomes:?}");
    // The third reply may have been lost with the connection.
    assert!(!matches!(outcomes[2], Outcome::Unknown(_)), "{outcomes:?}");
    let outcomes = complete(&mut session, vec![get("k")]).await;
    assert_eq!(outcomes, [Outcome::read(Some(Bytes::from_static(b"v")))]);
}
