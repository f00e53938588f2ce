//! Tests a session against a mock server that sends scripted replies and then closes the
//! connection.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::session::{NatsSession, Subjects};
use crate::load::target::testing::{complete, get, put};
use crate::load::target::{Operation, Outcome};

const STORED: &str = r#"{"stream":"KV_bench", "seq":5}"#;
const FOUND: &str = r#"{"type":"t","message":{"subject":"$KV.bench.aw","seq":1,"data":"dg=="}}"#;

/// A server with one list of replies per connection. It replies to the last request first, and
/// closes the connection if a reply is `None`.
async fn serve(connections: Vec<Vec<Option<&'static str>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for replies in connections {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = BufReader::new(stream);
            stream
                .write_all(b"INFO {\"version\":\"2.9.10\",\"jetstream\":true}\r\n")
                .await
                .unwrap();
            let mut inboxes = Vec::new();
            while inboxes.len() < replies.len() {
                let mut line = String::new();
                stream.read_line(&mut line).await.unwrap();
                let words: Vec<&str> = line.split_whitespace().collect();
                match words[0] {
                    "PING" => stream.write_all(b"PONG\r\n").await.unwrap(),
                    "PUB" => {
                        let mut payload = vec![0; words[3].parse::<usize>().unwrap() + 2];
                        stream.read_exact(&mut payload).await.unwrap();
                        inboxes.push(words[2].to_owned());
                    }
                    word => assert!(["CONNECT", "SUB"].contains(&word), "{line}"),
                }
            }
            for (inbox, reply) in inboxes.iter().zip(&replies).rev() {
                if let Some(reply) = reply {
                    // Between the replies the server checks that the client is alive.
                    let frame = format!("MSG {inbox} 1 {}\r\n{reply}\r\nPING\r\n", reply.len());
                    stream.write_all(frame.as_bytes()).await.unwrap();
                }
            }
            if replies.iter().all(Option::is_some) {
                // Keep the connection open until the client closes it.
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        }
    });
    address
}

async fn open(address: SocketAddr) -> NatsSession {
    NatsSession::open(vec![address], Arc::new(Subjects::of("bench")), 0).await.unwrap()
}

#[tokio::test]
async fn replies_in_any_order_are_matched_to_requests() {
    let address = serve(vec![vec![Some(FOUND), Some(STORED)]]).await;
    let mut session = open(address).await;
    let outcomes = complete(&mut session, vec![get("k"), put("k")]).await;
    assert_eq!(outcomes, [Outcome::read(Some(Bytes::from_static(b"v"))), Outcome::WRITTEN]);
}

#[tokio::test]
async fn unsupported_operations_are_refused_without_a_request() {
    let address = serve(vec![vec![Some(FOUND)]]).await;
    let mut session = open(address).await;
    let scan = Operation::Scan { start: Bytes::new(), limit: 10 };
    let outcomes = complete(&mut session, vec![scan]).await;
    assert!(matches!(outcomes[0], Outcome::NoEffect(_)), "{outcomes:?}");
}

#[tokio::test]
async fn a_lost_connection_completes_all_operations_in_flight_and_is_replaced() {
    let address = serve(vec![vec![None, None], vec![Some(FOUND)]]).await;
    let mut session = open(address).await;
    let outcomes = complete(&mut session, vec![get("k"), put("k")]).await;
    assert!(matches!(outcomes[0], Outcome::NoEffect(_)), "{outcomes:?}");
    assert!(matches!(outcomes[1], Outcome::Unknown(_)), "{outcomes:?}");
    let outcomes = complete(&mut session, vec![get("k")]).await;
    assert_eq!(outcomes, [Outcome::read(Some(Bytes::from_static(b"v")))]);
}
